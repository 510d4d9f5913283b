"""A submitted call, its Future, and the errors that a pool itself can raise."""

from __future__ import annotations

import os
import socket
import sys
import time
from abc import ABC, abstractmethod
from concurrent import futures
from concurrent.futures.process import BrokenProcessPool
from typing import TYPE_CHECKING, Callable, Iterable, NamedTuple, TextIO

from .inputs.call_files import LikelyFiles
from .messages import Need, Request, Result
from .pickling.uses import Blob

if TYPE_CHECKING:
    BaseFuture = futures.Future[object]
else:
    BaseFuture = futures.Future

# The cause that a process pool gives to a call's exception; some tools look for it.
RemoteTraceback = getattr(futures.process, "_RemoteTraceback", Exception)


class TaskDied(BrokenProcessPool):
    """A call's process ended early, or the call or its result can't be unpickled."""


class NoFitNode(TaskDied, ImportError):
    """No node has the packages or the version of Python that a call needs."""


class Forking(ABC):
    """A template of pool/forks.py."""

    @abstractmethod
    def fork(self, link: socket.socket) -> int:
        """Start a worker that talks over a socket, and return its pid."""


class Captured(NamedTuple):
    """A call as it was at submit, with everything that it needs."""

    request: Request
    name: str  # of the function, for the queue and for estimating durations
    blobs: dict[str, Blob]
    needs: str  # equal for calls that the same nodes can run
    files: LikelyFiles
    need: tuple[Need, str] | None = None  # that is known at submit, with its reason
    template: Forking | None = None  # of the forks that can run it


class Future(BaseFuture):
    """A call and its outcome; see concurrent.futures.Future."""

    def __init__(self, captured: Captured, withdraw: Callable[[Future], bool]) -> None:
        super().__init__()
        self.id = captured.request.id
        self.name = captured.name
        self.needs = captured.needs
        self.files = captured.files
        self.need = captured.need
        self.template = captured.template
        self.request = captured.request
        self.blobs = captured.blobs
        self.submitted_at = time.monotonic()
        # Older copies of files must be checked. An earlier run may have left some here.
        self.files_since = self.submitted_at
        self.task = ""  # that has been given the call
        self.is_open = True  # False once its outcome has been decided
        self.runs_alone = False  # it was in a batch whose process died
        self.losses = 0  # how often a node was lost while running it
        self.failures = 0  # on warm workers, for the option `retries`
        self.avoids: tuple[str, ...] = ()  # the nodes of those failures
        self.uses_nodes_programs = False  # It has failed with those of the script.
        self.first_failure: Result | None = None  # counts if no node does better
        self._withdraw = withdraw

    def own_bytes(self, below: int) -> int:
        """Return the size of its request, with the blobs smaller than `below`."""
        sizes = (
            len(blob.data)
            for d, blob in self.blobs.items()
            if d != self.request.definitions
        )
        return len(self.request.data) + sum(size for size in sizes if size < below)

    def running(self) -> bool:
        """Return whether the cluster has the call and has not finished it."""
        return bool(self.task) and not self.done()

    def cancel(self) -> bool:
        """Cancel the call, even if it is running. Return False if it has finished."""
        if self._withdraw(self) and super().cancel():
            self.set_running_or_notify_cancel()
        return self.cancelled()


def explain(error: BaseException, traceback: str) -> BaseException:
    """Attach the node's traceback to a call's exception, with a hint if one applies."""
    path = getattr(error, "filename", None)
    if isinstance(error, FileNotFoundError) and isinstance(path, str):
        if os.path.exists(path) and not os.path.relpath(path).startswith("../"):
            remedy = f"Cluster(send=[{os.path.relpath(path)!r}])"
            traceback += f"{path} exists here but was not sent. Use {remedy}\n"
    error.__cause__ = RemoteTraceback(f'\n"""\n{traceback}"""')
    return error


def show_output(stdout: bytes, stderr: bytes) -> None:
    """Print what calls have printed."""
    _write(sys.stdout, stdout)
    _write(sys.stderr, stderr)


def show_notes(notes: Iterable[str]) -> None:
    """Print messages of the node, such as that a result had to be renamed."""
    _write(sys.stderr, os.fsencode("".join(f"leoronic: {note}\n" for note in notes)))


def _write(stream: TextIO | None, data: bytes) -> None:
    if not data or stream is None:
        return
    try:
        if hasattr(stream, "buffer"):
            stream.flush()
            stream.buffer.write(data)
        else:  # such as a notebook's
            stream.write(data.decode("utf-8", "replace"))
        stream.flush()
    except (OSError, ValueError):
        pass  # A closed stream must not cost the results.
