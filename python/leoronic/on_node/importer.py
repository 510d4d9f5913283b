"""On a node: imports the user's modules from the source that was sent."""

from __future__ import annotations

import contextlib
import io
import linecache
import os
import sys
import time
import types
from importlib.machinery import ModuleSpec
from typing import Iterator, Sequence

from .. import restore
from ..messages import Source
from .import_guard import ImportGuard

IMPORT_GAP_S = 0.25  # imports that begin this close together are taken to be nested
_GUARD = ImportGuard()


class Importer:
    """A finder and loader for sys.meta_path.

    `workspace` is where modules appear to be, so that they find the data beside them.
    If it is "", they appear where they are on the script's machine.
    """

    def __init__(self, workspace: str) -> None:
        self._failures: list[str] = []  # of imports that the script had completed
        self._seconds = 0.0  # spent on imports; for installed modules, an estimate
        self._import_began = 0.0
        self._module_count = 0
        self._workspace = workspace
        self._sources: dict[str, Source] = {}

    def begin(self) -> None:
        """Take over imports. The script's functions are put into an empty module."""
        sys.meta_path.insert(0, self)
        self._entry_point = sys.modules["__main__"]  # must stay alive
        sys.modules["__main__"] = sys.modules["__mp_main__"] = types.ModuleType(
            "__main__"
        )

    def update(self, sources: dict[str, Source]) -> None:
        """Learn the script's current modules."""
        for name, source in sources.items():
            old = self._sources.get(name)
            if old is not None and not old.is_loaded and old.text != source.text:
                sys.modules.pop(name, None)  # The script would import the new text.
        self._sources.update(sources)
        if sources["__main__"].path:
            sys.modules["__main__"].__file__ = self._file_of(sources["__main__"])

    def take_seconds(self) -> float:
        """Return the time that imports have taken since this was last called."""
        seconds = self._seconds
        self._seconds = 0.0
        self._import_began = 0.0
        count = self._module_count
        self._module_count = len(sys.modules)
        return seconds if self._module_count > count else 0.0  # Failed ones recur.

    def _file_of(self, source: Source) -> str:
        if not self._workspace:
            return source.path
        return os.path.join(self._workspace, source.place)

    def find_spec(
        self,
        name: str,
        path: Sequence[str] | None = None,
        target: types.ModuleType | None = None,
    ) -> ModuleSpec | None:
        """Claim the modules that were sent, even if this node has one of that name."""
        now = time.perf_counter()
        if now < self._import_began + IMPORT_GAP_S:
            self._seconds += now - self._import_began
        self._import_began = now
        source = self._sources.get(name)
        if source is None:
            return None
        file = self._file_of(source)
        spec = ModuleSpec(name, self, origin=file)  # type: ignore[arg-type]
        spec.has_location = bool(source.path)
        if source.is_package:
            spec.submodule_search_locations = [os.path.dirname(file)]
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        """Use the default kind of module."""

    def get_source(self, name: str) -> str:
        """Return a module's text, for tracebacks and for pools inside calls."""
        return self._sources[name].text

    def get_data(self, path: str) -> bytes:
        """Read a file beside a module, for pkgutil.get_data."""
        with open(path, "rb") as file:
            return file.read()

    def exec_module(self, module: types.ModuleType) -> None:
        """Run a module's source."""
        before = self._seconds
        began = time.perf_counter()
        try:
            self._run_module(module)
        finally:
            self._seconds = before + time.perf_counter() - began
            self._import_began = 0

    def _run_module(self, module: types.ModuleType) -> None:
        source = self._sources[module.__name__]
        if not source.is_loaded:
            _execute(source, module)
            return
        self._repeat(source, module)

    def _repeat(self, source: Source, module: types.ModuleType) -> None:
        """Run a module that the script has run to its end, or raise ImportError.

        It also fails if it has caught the failure of another such module, because it
        has then taken a different course than in the script.
        """
        count = len(self._failures)
        try:
            with _without_side_effects(), _keeping_received_values(), _GUARD:
                _execute(source, module)
        except (Exception, SystemExit) as problem:
            name = module.__name__
            kind = type(problem).__name__
            self._failures.append(f"importing {name} raised {kind}: {problem}")
        if self._failures[count:]:
            raise ImportError(self._failures[count])


def _execute(source: Source, module: types.ModuleType) -> None:
    filename = source.path or f"<{module.__name__}>"
    linecache.cache[filename] = (0, None, source.text.splitlines(True), filename)
    exec(compile(source.text, filename, "exec", dont_inherit=True), vars(module))


@contextlib.contextmanager
def _keeping_received_values() -> Iterator[None]:
    """Keep a late import from putting back values that the script has replaced."""
    settings = sys.modules.get("leoronic.settings")  # if any have been applied
    in_force = settings.in_force() if settings else []
    bound = []
    for key in restore.context.versions:
        module, _, name = key.partition(":")
        namespace = getattr(sys.modules.get(module), "__dict__", {})
        if name in namespace:
            bound.append((namespace, name, namespace[name]))
    try:
        yield
    finally:
        for namespace, name, value in bound:
            namespace[name] = value
        for setting in in_force:
            setting.function(*setting.arguments)


@contextlib.contextmanager
def _without_side_effects() -> Iterator[None]:
    """Keep a repeated import from printing again or seeding all workers alike."""
    import random

    state = random.getstate()
    numpy = sys.modules.get("numpy.random")
    numpy_state = numpy.get_state() if numpy else None
    sys.stdout.flush()
    saved = os.dup(1)
    with io.FileIO(os.devnull, "w") as nowhere:
        os.dup2(nowhere.fileno(), 1)
    try:
        yield
    finally:
        sys.stdout.flush()
        os.dup2(saved, 1)
        os.close(saved)
        random.setstate(state)
        if numpy:
            numpy.set_state(numpy_state)
        elif "numpy.random" in sys.modules:
            sys.modules["numpy.random"].seed()
