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
from typing import Callable, Mapping, Sequence, Tuple, cast

from .. import restore
from ..messages import (
    PROGRAM,
    PROTOCOL,
    Definitions,
    Plan,
    Report,
    Request,
    Result,
    identity_of,
)
from ..pickling.process_state import Ambience
from ..source import PYTHON
from .importer import Importer
from .observers import DescriptorCapture, FileWatch, flush_streams

Call = Tuple[Callable[..., object], Sequence[object], Mapping[str, object]]
DEFINITIONS_MAX = 100  # that are remembered, so that switching between them is quick


class UnfitError(Exception):
    """This node cannot run a call."""


class InitializerError(Exception):
    """The pool's initializer failed; the text is its traceback."""


class Runner:
    """Runs the calls of one process.

    `workspace` is "" in a child of the script, which shares the script's directory.
    `problem` says why this process can run nothing at all.
    """

    def __init__(
        self,
        plan: Plan,
        workspace: str,
        read_blob: Callable[[str], bytes],
        problem: str = "",
    ) -> None:
        self.setup_seconds = time.process_time()  # Python's own start
        self._setup, self._workspace, self._problem = plan.setup, workspace, problem
        scratch = os.path.join(workspace, PROGRAM) if workspace else _temporary_folder()
        self.scratch = scratch
        self.stdout, self.stderr = (
            DescriptorCapture(1, scratch),
            DescriptorCapture(2, scratch),
        )
        faulthandler.enable(self.stderr.original)
        self._watch = FileWatch(workspace, plan) if workspace else None
        self._importer = Importer(workspace)
        sys.meta_path.insert(0, self._importer)
        restore.context.read_blob = read_blob
        self._definitions: dict[str, Definitions] = {}  # without their bulky parts
        self._current = ""  # the digest of those that are in force
        self._node_variables: dict[str, str | None] = {}  # that the script's replace
        self._originals: dict[str, str] = {}  # mirror -> the script's directory
        self._is_initialized = plan.setup.initializer is None
        self._ambience = Ambience(plan.setup)
        self._logged: deque[bytes] = deque()

    # --- before a call ----------------------------------------------------------------

    def _initialize(self, request: Request) -> None:
        began = _own_seconds()
        self._apply(request.definitions)
        try:
            function, args, _ = cast("Call", restore.loads(request.data))
            function(*args)
        except ImportError as problem:
            raise UnfitError(str(problem)) from problem
        except BaseException as problem:
            raise InitializerError(_traceback()) from problem
        self._is_initialized = True
        if self._watch is not None:
            self._watch.forgive_writes()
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
        self._importer.update(definitions.sources)
        self._ambience.defer_settings()
        try:
            if definitions.bindings:
                self._load(definitions)
            self._ambience.apply_settings()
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

    def _load(self, definitions: Definitions) -> None:
        if definitions.python not in ("", PYTHON):
            raise ImportError(f"it needs Python {definitions.python}, not {PYTHON}")
        if self._workspace:
            for root in definitions.roots:
                mirror = os.path.normpath(os.path.join(self._workspace, root.place))
                self._originals[mirror] = root.path.rstrip("/")
                if identity_of(root.path) != root.identity:
                    restore.context.moved[root.path] = mirror
        for package in definitions.packages:
            importlib.import_module(package)
        if definitions.runs_script:
            self._importer.run_script()
        restore.loads(definitions.bindings)

    def _set_variables(self, variables: dict[str, str]) -> None:
        for name in self._node_variables.keys() - variables.keys():
            own = self._node_variables.pop(name)
            if own is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = own
        for name in variables:
            self._node_variables.setdefault(name, os.environ.get(name))
        os.environ.update(variables)

    # --- the call ---------------------------------------------------------------------

    def run(self, request: Request) -> Result:
        """Run a call. Raises UnfitError or InitializerError without starting it."""
        if self._problem:
            raise UnfitError(self._problem)
        if not self._is_initialized and self._setup.initializer is not None:
            self._initialize(self._setup.initializer)
        if request.definitions != self._current:
            began, is_first = _own_seconds(), not self._definitions
            self._apply(request.definitions)
            applying, importing = _own_seconds() - began, self._importer.take_seconds()
            self.setup_seconds += applying if is_first else min(applying, importing)
        began = time.perf_counter()
        self._importer.take_seconds()
        is_loaded = False
        try:
            function, args, kwargs = cast("Call", restore.loads(request.data))
            is_loaded = True
            self._ambience.apply_settings()
            data, trace = self._dump(function(*args, **kwargs)), ""
        except BaseException as problem:  # Even SystemExit belongs to the caller.
            if isinstance(problem, (ImportError, SyntaxError)) and not is_loaded:
                raise UnfitError(str(problem)) from problem
            trace = _traceback()
            if not is_loaded:
                from ..calls import TaskDied

                problem = TaskDied(f"the call can't be unpickled: {problem!r}")
            data = self._dump_error(problem)
        importing = self._importer.take_seconds()  # The next call will not need this.
        self.setup_seconds += importing
        seconds = max(0.0, time.perf_counter() - began - importing)
        return Result(request.id, data, trace, seconds)

    def _dump(self, value: object) -> bytes:
        try:
            data = pickle.dumps(value, PROTOCOL)
            marker = os.fsencode(os.path.basename(self._workspace))
            if not marker or marker not in data:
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
        watch = self._watch if checks_files else None
        return Report(
            results=results,
            stdout=self.stdout.take(is_quiet),
            stderr=self.stderr.take(is_quiet),
            files_read=watch.newly_read() if watch else {},
            originals_read=watch.originals_read() if watch and is_quiet else {},
            has_written=watch.has_written() if watch else False,
            setup_seconds=self.setup_seconds,
            logged=tuple(self._logged.popleft() for _ in range(len(self._logged))),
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


def _temporary_folder() -> str:
    import tempfile

    return tempfile.gettempdir()
