"""Workers that are forks of the script, for calls that need what only it has.

A *template* is forked at a submit, and does nothing but fork workers. So a worker that
starts late has the state of that moment too. A worker still gets the script's later
values of all globals that can be pickled.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from multiprocessing import reduction, util
from typing import Callable, Mapping, Sequence

from .. import classes, modules, restore
from ..calls import Forking
from ..messages import IN_CALL
from ..pickling.reachable import Reachable
from ..settings import Setting

PID_BYTES = 20


class Forks:
    """The templates of one pool. `serve` makes a fork work over a descriptor."""

    def __init__(
        self, serve: Callable[[int], object], variables: Mapping[str, str]
    ) -> None:
        self.is_used = False  # Once it is, all calls that have not started go to forks.
        self.latest: ScriptTemplate | None = None  # for calls without their own
        self.settings: Sequence[Setting] = ()  # at the first submit, for a later fork
        self._serve = serve
        self._variables = variables  # of the option `env`
        self._lock = threading.Lock()

    def template_for(self, snapshots: Sequence[Reachable]) -> ScriptTemplate:
        """Return a template that has what some calls could not be sent."""
        with self._lock:
            if self.latest is None or not all(map(self.latest.has, snapshots)):
                self.latest = ScriptTemplate(
                    lambda: self._prepare(snapshots), self._serve
                )
            return self.latest

    def _prepare(self, snapshots: Sequence[Reachable]) -> None:
        """In a template: let the inherited objects stand for those that are sent."""
        os.environ.update(self._variables)
        os.environ[IN_CALL] = "1"
        for setting in self.settings:  # Some belong to the thread that made the submit.
            setting.function(*setting.arguments)
        context = restore.context
        for snapshot in snapshots:
            context.versions.update(snapshot.versions())
            context.values.update(
                (b.identity, b.value) for b in snapshot.bindings.values()
            )

    def close(self) -> None:
        """Wait for the end of the workers."""
        if self.latest is not None:
            self.latest.close()


class ScriptTemplate(Forking):
    """A process that forks workers. It ends when this object is dropped."""

    def __init__(
        self, prepare: Callable[[], None], serve: Callable[[int], object]
    ) -> None:
        own = ["__main__", *modules.loaded_own_modules()]
        values = [v for name in own for v in vars(sys.modules[name]).copy().values()]
        for cls in [value for value in values if issubclass(type(value), type)]:
            classes.token_of(cls)
            values += vars(cls).values()
        self._values = {id(value): value for value in values}
        self._orders, theirs = socket.socketpair()
        for end in self._orders, theirs:
            end.settimeout(None)  # The script may have set a default.
        with theirs:
            arguments = self._orders, theirs, prepare, serve
            context = multiprocessing.get_context("fork")
            self._process = context.Process(target=_keep_forking, args=arguments)
            self._process.start()
        self._hang_up = util.Finalize(self, _hang_up, [self._orders], exitpriority=1)

    def has(self, snapshot: Reachable) -> bool:
        """Return whether it has inherited the values that a snapshot has left out."""
        return all(id(value) in self._values for value in snapshot.unsent)

    def fork(self, link: socket.socket) -> int:
        """Start a worker that talks over a socket, and return its pid."""
        reduction.sendfds(self._orders, [link.fileno()])
        return int(self._orders.recv(PID_BYTES))

    def close(self) -> None:
        """End it, and wait for its workers."""
        self._hang_up()
        self._process.join()


def _hang_up(orders: socket.socket) -> None:
    """Closing would not do, since later forks of the script have a copy."""
    with orders:
        orders.shutdown(socket.SHUT_RDWR)


def _keep_forking(
    scripts_end: socket.socket,
    orders: socket.socket,
    prepare: Callable[[], None],
    serve: Callable[[int], object],
) -> None:
    def work(descriptor: int) -> None:
        orders.close()
        signal.signal(signal.SIGINT, on_interrupt)
        if "numpy.random" in sys.modules:  # Otherwise all would draw alike.
            sys.modules["numpy.random"].seed()
        serve(descriptor)

    scripts_end.close()
    on_interrupt = signal.signal(signal.SIGINT, signal.SIG_IGN) or signal.SIG_DFL
    prepare()
    _leave_threads_of_openmp()
    with suppress(EOFError, OSError):
        while True:
            (descriptor,) = reduction.recvfds(orders, 1)
            context = multiprocessing.get_context("fork")
            worker = context.Process(target=work, args=[descriptor])
            worker.start()
            os.close(descriptor)
            orders.sendall(str(worker.pid).encode())


def _leave_threads_of_openmp() -> None:
    """GNU's library would wait for ever for the threads that a fork has lost."""
    with open("/proc/self/maps", errors="surrogateescape") as file:
        paths = {line[line.find("/") : -1] for line in file if "/libgomp" in line}
    for path in paths:
        with suppress(AttributeError, ImportError, OSError):
            import ctypes

            ctypes.CDLL(path).omp_set_num_threads(1)
