"""On a node: prepares this process for a call, runs it, and reports on it."""

from __future__ import annotations

import faulthandler
import importlib
import os
import pickle
import sys
import time
import traceback
from collections import deque
from contextlib import suppress
from typing import Callable, Mapping, Sequence, Tuple, cast

from .. import restore
from ..messages import (
    FIRST_CALL,
    OUTSIDE,
    PROTOCOL,
    Definitions,
    Plan,
    Report,
    Request,
    Result,
    Root,
    Seen,
    Source,
    identity_of,
)
from ..pickling.process_state import ProcessState, adopt_variables
from ..source import PYTHON
from .file_watch import FileWatch
from .importer import Importer
from .observers import DescriptorCapture, flush_streams, open_scratch
from .own_reading import unobserved
from .segments import AsChild
from .surroundings import Surroundings

Call = Tuple[Callable[..., object], Sequence[object], Mapping[str, object]]
DEFINITIONS_MAX = 100  # that are remembered, so that switching between them is quick


class UnfitError(Exception):
    """This node cannot run a call."""


class InitializerError(Exception):
    """The pool's initializer failed; the text is its traceback."""


class Runner:
    """Runs the calls of one process.

    `problem` says why this process can run nothing at all. In a fork of the script,
    `start` calls the initializer that it has inherited.
    """

    def __init__(
        self,
        plan: Plan,
        here: Surroundings,
        read_blob: Callable[[str], bytes],
        problem: str = "",
        start: Callable[[], object] | None = None,
    ) -> None:
        self.setup_seconds = time.process_time()  # Python's own start
        self._setup = plan.setup
        self._here = here
        self._problem = problem
        self._start = start
        # "" if the script's paths need no translation.
        self._workspace = "" if here.sight.has_real_paths else here.top
        self.stdout = DescriptorCapture(1, here.scratch)
        self.stderr = DescriptorCapture(2, here.scratch)
        faulthandler.enable(self.stderr.original)
        self._process_state = ProcessState(plan.setup)
        self._importer = Importer(self._workspace)
        if start is None:
            self._process_state.begin()
            here.arrange_imports(plan.setup.path)
            sys.meta_path.insert(0, AsChild())
            self._importer.begin()
        self.watch = FileWatch(here, plan, open_scratch(here.scratch))
        self._has_reported = False
        restore.context.read_blob = read_blob
        self._definitions: dict[str, Definitions] = {}  # without their bulky parts
        self._current = ""  # the digest of those that are in force
        self._node_variables: dict[str, str | None] = {}  # that the script's replace
        self._originals: dict[str, str] = {}  # mirror -> the script's directory
        self._is_initialized = plan.setup.initializer is None and start is None
        self._logged: deque[bytes] = deque()

    # --- before a call ----------------------------------------------------------------

    def _initialize(self, request: Request | None) -> None:
        began = _own_seconds()
        if request is not None:
            self._apply(request.definitions)
        try:
            if self._start is not None:
                self._start()
            elif request is not None:
                function, args, _ = cast("Call", restore.loads(request.data))
                function(*args)
        except ImportError as problem:
            raise UnfitError(str(problem)) from problem
        except BaseException as problem:
            raise InitializerError(_traceback()) from problem
        self._is_initialized = True
        self.watch.end_initializer()
        self.setup_seconds += _own_seconds() - began

    def _apply(self, digest: str) -> None:
        """Make the script's functions and globals current in this process."""
        definitions = self._definitions.get(digest)
        applied = restore.context.versions.items()
        if definitions is None or not definitions.versions.items() <= applied:
            definitions = pickle.loads(restore.context.read_blob(digest))
            assert definitions is not None
        self._current = ""
        self._set_variables(definitions.variables)
        self._importer.update(
            {n: self._placed(s) for n, s in definitions.sources.items()}
        )
        self._process_state.defer_settings()
        try:
            is_inherited = self._start and definitions.versions.items() <= applied
            if definitions.bindings and not is_inherited:
                self._load(definitions)
            self._process_state.apply_settings()
        except (Exception, SystemExit) as problem:
            raise UnfitError(str(problem) or repr(problem)) from problem
        for module, name in definitions.absent:
            restore.unbind(module, name)
        if self._setup.loggers and not self._definitions:
            from ..pickling import logs

            logs.imitate(self._setup.loggers, self._logged)
        if len(self._definitions) >= DEFINITIONS_MAX:
            del self._definitions[next(iter(self._definitions))]
        self._definitions[digest] = definitions._replace(bindings=b"")
        self._current = digest

    def _placed(self, source: Source) -> Source:
        """The script's own machine needs no mirror of other directories."""
        if self._here.sight.has_scripts_machine and source.place.startswith(OUTSIDE):
            return source._replace(place=source.path)
        return source

    def _load(self, definitions: Definitions) -> None:
        if definitions.python not in ("", PYTHON):
            raise ImportError(f"it needs Python {definitions.python}, not {PYTHON}")
        if self._workspace:
            self._map(definitions.roots)
        for package in definitions.packages:
            importlib.import_module(package)
        if definitions.is_for_forks and self._start is None:
            raise ImportError("it needs a value that only the script has")
        restore.loads(definitions.bindings)

    @unobserved()
    def _map(self, roots: Sequence[Root]) -> None:
        """Note where the script's directories are in the workspace."""
        if self._here.root:
            self._originals[self._here.root] = ""
        for root in roots:
            mirror = os.path.normpath(os.path.join(self._workspace, root.place))
            if mirror != root.path:  # unlike in a directory view
                self._originals[mirror] = root.path.rstrip("/")
                is_top = mirror == self._workspace and self._here.way  # even at home
                if is_top or identity_of(root.path) != root.identity:
                    restore.context.moved[root.path] = mirror

    def _set_variables(self, variables: dict[str, str]) -> None:
        for name in self._node_variables.keys() - variables.keys():
            own = self._node_variables.pop(name)
            if own is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = own
        for name in variables:
            self._node_variables.setdefault(name, os.environ.get(name))
        adopt_variables(variables)

    # --- the call ---------------------------------------------------------------------

    def _prepare(self, request: Request) -> None:
        if self._problem:
            raise UnfitError(self._problem)
        if not self._is_initialized:
            self._initialize(self._setup.initializer)
        if request.definitions != self._current:
            began = _own_seconds()
            is_first = not self._definitions
            self._apply(request.definitions)
            applying = _own_seconds() - began
            importing = self._importer.take_seconds()
            self.setup_seconds += applying if is_first else min(applying, importing)

    def rehearse(self, request: Request) -> None:
        """Do the imports that a call will need. Raises the same errors as `run`."""
        self._prepare(request)
        began = _own_seconds()
        if self._here.has_scripts_packages:
            for name in self._definitions[self._current].late_imports:
                with suppress(Exception, SystemExit):  # The call will meet it itself.
                    importlib.import_module(name)
        self.setup_seconds += _own_seconds() - began

    def run(self, request: Request) -> Result:
        """Run a call. Raises UnfitError or InitializerError without starting it."""
        self._prepare(request)
        began = time.perf_counter()
        self._importer.take_seconds()
        is_loaded = False
        if request.id == FIRST_CALL:
            self._process_state.add_first_settings()
        try:
            function, args, kwargs = cast("Call", restore.loads(request.data))
            is_loaded = True
            self._process_state.apply_settings()
            self.watch.call_began = time.monotonic()
            data = self._dump(function(*args, **kwargs))
            stack = ""
        except BaseException as problem:  # Even SystemExit belongs to the caller.
            if isinstance(problem, (ImportError, SyntaxError)) and not is_loaded:
                raise UnfitError(str(problem)) from problem
            stack = _traceback()
            self.watch.note_error(problem)
            if not is_loaded:
                from ..calls import TaskDied

                problem = TaskDied(f"the call can't be unpickled: {problem!r}")
            data = self._dump_error(problem)
        self.watch.call_began = 0.0
        importing = self._importer.take_seconds()  # The next call will not need this.
        self.setup_seconds += importing
        seconds = max(0.0, time.perf_counter() - began - importing)
        return Result(request.id, data, stack, seconds)

    def _dump(self, value: object) -> bytes:
        try:
            data = pickle.dumps(value, PROTOCOL)
            marker = os.fsencode(self._here.marker)
            if not self._originals or marker not in data:
                return data
        except (AttributeError, TypeError, pickle.PicklingError):
            pass  # It may be a lambda, or an instance of a local class.
        from ..pickling.result_pickler import ResultPacker

        return ResultPacker(self._originals).pack(value)

    def _dump_error(self, error: BaseException) -> bytes:
        try:
            data = self._dump(error)
            restore.loads(data)  # Some exceptions can be pickled but not loaded.
            return data
        except Exception:
            return self._dump(RuntimeError(f"{type(error).__name__}: {error}"))

    def report(
        self, results: list[Result], is_quiet: bool, checks_files: bool = True
    ) -> Report:
        """Describe what is new. `is_quiet` means that no call is running."""
        flush_streams()
        looks = self.watch.take_looks(bool(results)) if checks_files else []
        seen = None
        if checks_files and (looks or not self._has_reported):
            seen = Seen(os.environ.get("LEORONIC_NODE", ""), self._here.sight, looks)
            self._has_reported = True
        return Report(
            results=results,
            stdout=self.stdout.take(is_quiet),
            stderr=self.stderr.take(is_quiet),
            files_read={},
            originals_read={},
            has_written=bool(results) and self.watch.has_written(),
            setup_seconds=self.setup_seconds,
            logged=tuple(self._logged.popleft() for _ in range(len(self._logged))),
            seen=seen,
        )


def _traceback() -> str:
    """Describe the current exception, and the node on which it was raised."""
    return f"On {os.environ.get('LEORONIC_NODE', 'a node')}:\n{traceback.format_exc()}"


def _own_seconds() -> float:
    """Read a clock that stands still while this thread waits for a processor."""
    try:
        with open("/proc/thread-self/schedstat") as file:
            return time.perf_counter() - int(file.read().split()[1]) / 1e9
    except (OSError, IndexError):
        return time.perf_counter()
