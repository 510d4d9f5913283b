"""Cluster: the concurrent.futures.Executor interface."""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
import threading
import time
import weakref
from collections import deque
from concurrent import futures
from functools import partial
from html import escape
from typing import Callable, Dict, Iterable, Iterator, List, Sequence, cast

from . import settings
from .calls import Captured, Future
from .inputs.call_files import DIRECT, check_sendable
from .messages import Setup, digest_of, dumps
from .pickling import logs, process_state
from .pool import pool_options
from .pool.capture import Arguments, Capturer
from .pool.forks import Forks
from .pool.open_calls import OpenCalls
from .pool.pool_options import PathLike
from .pool.progress_bar import ProgressBar
from .pool.session import Session
from .pool.status import PoolStatus
from .shared.control import ask
from .source import PYTHON

# Iterating over these runs none of the user's code.
PLAIN_ITERABLES = (list, tuple, range, itertools.repeat)


class Table(List[Dict[str, object]]):
    """A list of dicts, which a notebook shows as a table."""

    def _repr_html_(self) -> str:
        rows = [*self[:1], *(row.values() for row in self)]
        lines = ("".join(f"<td>{escape(str(cell))}" for cell in row) for row in rows)
        return "<table><tr>%s</table>" % "<tr>".join(lines)


class Cluster(futures.Executor):
    """Runs calls on the nodes of a cluster. This machine must be one: bash leoronic.

    name          With a name, calls go on after the script has ended, and another run
                  of the script gets their results. Without, they end with the pool.
    send          Files and directories to send ahead. Calls fetch any other when they
                  use it, and files that they write come back here.
    max_workers   At most this many calls run at once. By default, one for each core.
    initializer   Is called with `initargs` in each process, before its first call.
    max_tasks_per_child
                  A process is replaced after this many calls.
    mp_context    With "spawn", calls need not inherit the settings of libraries.
    requirements  Arguments for pip. Each node builds a virtual environment from them.
    python        The interpreter on the nodes. By default the script's, or python3.
    progress      Show a progress bar on stderr.

    Other options are those of leoronic_run, such as cores=2, memory="1G", on="old1",
    alone=True or timeout="10m".
    """

    def __init__(
        self,
        name: str | int | None = "",
        send: PathLike | Iterable[PathLike] = (),
        *,
        max_workers: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[object] = (),
        max_tasks_per_child: int | None = None,
        mp_context: object = None,
        requirements: PathLike | Iterable[PathLike] = (),
        python: PathLike = "",
        progress: bool = False,
        **run_options: object,
    ) -> None:
        if isinstance(name, int):  # as in ProcessPoolExecutor(4)
            max_workers = name
            name = None
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        self._options = pool_options.parse(
            name or "", send, max_workers, python, requirements, run_options
        ).with_calls_per_process(max_tasks_per_child)
        self._initializer = initializer
        self._initargs = tuple(initargs)
        method = getattr(mp_context, "get_start_method", lambda: mp_context)()
        self._is_spawning = method in ("spawn", "forkserver")
        start = partial(initializer, *self._initargs) if initializer else int
        self._forks = Forks(partial(_serve_in_fork, start), self._options.variables)
        self._backlog = OpenCalls(ProgressBar() if progress else None, self._forks)
        self._backlog.manners = (
            DIRECT if "direct" in self._options.given else frozenset()
        )
        self._session = Session(self._options, self._backlog)
        weakref.finalize(self, self._session.shut)
        self._capturer = Capturer(self._options, self._forks)
        self._setup_lock = threading.Lock()
        self._setup: tuple[Setup, Captured | None] | None = None

    @property
    def _max_workers(self) -> int:
        """How many calls can run at once now. dask asks for this by name."""
        known = self._options.max_workers or self._session.slots
        if known:
            return known
        status = PoolStatus(self._options)
        status.update(ask("pool_status"))
        return status.slots

    def submit(*args: object, **kwargs: object) -> Future:  # type: ignore[override]
        """Schedule a call, fn(*args, **kwargs), and return its Future."""
        if len(args) < 2:
            raise TypeError("submit needs a function")
        self, function = cast("Cluster", args[0]), args[1]  # kwargs may have a `self`
        return self._submit(function, [(args[2:], kwargs)], is_stable=True)[0]

    def map(  # type: ignore[override]
        self,
        fn: Callable[..., object],
        *iterables: Iterable[object],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[object]:
        """Yield the results in order. Short calls go together, whatever chunksize is.

        With `buffersize`, the iterables are read only that far ahead of the results.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        deadline = None if timeout is None else time.monotonic() + timeout
        calls: Iterator[Arguments] = ((args, {}) for args in zip(*iterables))
        is_stable = all(type(iterable) in PLAIN_ITERABLES for iterable in iterables)
        first = self._submit(fn, itertools.islice(calls, buffersize), is_stable)
        return self._results(fn, deque(first), calls if buffersize else None, deadline)

    def _results(
        self,
        function: Callable[..., object],
        submitted: deque[Future],
        later: Iterator[Arguments] | None,
        deadline: float | None,
    ) -> Iterator[object]:
        try:
            while submitted:
                following = list(itertools.islice(later, 1)) if later else []
                if following and not self._session.is_shut:
                    submitted.extend(self._submit(function, following, is_stable=True))
                submitted[0].exception(deadline and deadline - time.monotonic())
                yield submitted.popleft().result()  # No reference to it stays here.
        finally:
            if not self._options.name:
                for future in submitted:
                    future.cancel()

    def shell(self, command: str, send: PathLike | Iterable[PathLike] = ()) -> Future:
        """Schedule a line for bash. The result is a subprocess.CompletedProcess.

        A failure raises CalledProcessError. Both hold the output. `send` names files
        and directories that the command needs; what it writes comes back.
        """
        kwargs = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "check": True}
        call: Arguments = ((["bash", "-c", command],), dict(kwargs))
        paths = [check_sendable(path) for path in pool_options.as_paths(send)]
        return self._submit(subprocess.run, [call], True, paths, command)[0]

    def _submit(
        self,
        function: object,
        calls: Iterable[Arguments],
        is_stable: bool,
        send: Sequence[str] = (),
        command: str = "",
    ) -> list[Future]:
        self._session.check_open()
        with self._setup_lock:
            if self._setup is None:
                self._setup = self._capture_setup()
        paths = [*self._options.send, *send]
        is_burst = bool(self._backlog.open)
        captured = self._capturer.capture(
            function, calls, paths, is_burst, is_stable, command
        )
        return self._session.add(captured, *self._setup)

    def _capture_setup(self) -> tuple[Setup, Captured | None]:
        """Note the state that a process pool would fork with at its first call."""
        variables = process_state.assigned_variables()
        context = self._options.outcome_words()
        self._capturer.context = digest_of(
            *context, *map(repr, sorted(variables.items()))
        )
        plain, initializer = self._capturer.capture_setup(
            self._initializer, self._initargs, self._is_spawning
        )
        self._forks.settings = settings.current()
        # A worker that has had an initializer, or is the only one, should also do for
        # calls with files. Only in a view can a call be undone.
        self._backlog.prefers_views = (
            self._initializer is not None
            or self._options.max_workers == 1
            or self._capturer.may_need_fork
            or not self._options.may_run_in_place
        )
        has_first_call = not (self._options.name or initializer)
        first = settings.of_first_call() if has_first_call else ()
        setup = Setup(
            argv=list(sys.argv),
            python=PYTHON,
            interpreter=self._options.interpreter,
            requirements=self._options.requirements,
            path=[path for path in map(str, sys.path) if path.startswith("/")],
            recursion_limit=sys.getrecursionlimit(),
            warning_filters=process_state.warning_filters(),
            variables=process_state.without_secrets(variables),
            settings=plain,
            loggers=logs.loggers(),
            initializer=initializer.request if initializer else None,
            known_variables=process_state.known_variables(),
            secret_variables=process_state.secrets(),
            first_settings=[(each.package, dumps(each)) for each in first],
        )
        return setup, initializer

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Take no more calls, and wait until the open ones have finished."""
        self._session.shut()
        if cancel_futures:
            running = {
                str(row["id"]) for row in self.queue() if row["state"] == "running"
            }
            self._session.cancel_waiting(running, self._max_workers)
        if wait:
            self._session.join()
            if not self._backlog.open:  # as it may be in a callback
                self._forks.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: object, traceback: object
    ) -> None:
        """Wait. After Ctrl-C, a named pool's calls go on and the others are stopped."""
        is_interrupted = kind is not None and not issubclass(kind, Exception)
        self._session.is_interrupted = is_interrupted
        try:
            self.shutdown(wait=not is_interrupted)
        except KeyboardInterrupt:
            self._session.is_interrupted = True
            raise

    def queue(self) -> Table:
        """Return the tasks of the cluster."""
        return Table(json.loads(ask("get_queue", "--json")))

    def nodes(self) -> Table:
        """Return the nodes of the cluster."""
        return Table(json.loads(ask("nodes", "--json")))


def _serve_in_fork(start: Callable[[], object], descriptor: int) -> None:
    from .on_node.warm_worker import serve_locally

    serve_locally(descriptor, start)
