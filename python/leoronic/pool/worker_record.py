"""The script's record of a warm worker."""

from __future__ import annotations

import asyncio
import time
from typing import NamedTuple

from ..calls import Future
from ..inputs.call_files import Manners, View
from ..messages import Hello, Report, Sight, encode
from ..pickling.uses import Blob
from .file_checks import Basis


class WorkerRecord:
    """The script's record of one worker."""

    def __init__(
        self, task: str, view: View | None, needs: str, manners: Manners = frozenset()
    ) -> None:
        self.task, self.needs, self.manners = task, needs, manners
        self.added_at = time.monotonic()  # Its copies of files are no older.
        self.sight = Sight.PLAIN  # until it has reported
        self.basis = Basis()
        self.view = view  # None: it is a child of the script, in the same directory
        self.hello = Hello("", "")
        self.writer: asyncio.StreamWriter | None = None  # None until it has connected
        self.is_leaving = False  # it gets no more calls
        self.is_stopped = False  # the pool has ended it in the middle of a call
        self.calls: dict[str, Future] = {}  # that it is running
        self.calls_given = 0  # in its whole life
        self.blobs: dict[str, Blob] = {}  # that those may ask for
        self.held: list[tuple[Report, list[Future]]] = []  # until its files are home
        self.connected_at = self.busy_at = self.idle_at = self.held_at = 0.0
        self.unanswered_s = 0.0  # since it last got a batch or sent a result

    @property
    def is_serving(self) -> bool:
        """Whether it has connected and is to stay."""
        return self.writer is not None and not self.is_leaving

    @property
    def is_idle(self) -> bool:
        """Whether it is ready for a batch."""
        return self.is_serving and not self.calls

    def has_files_for(self, call: Future) -> bool:
        """Return whether all that it has used so far is still right for a call."""
        if call.submitted_at < self.added_at:
            return True
        if self.basis.is_incomplete and call.files.uses_files:
            return False
        return self.basis.suits(call.files.view, call.submitted_at)

    def unfinished(self) -> list[Future]:
        """Return the open calls whose results would be lost with it."""
        held = [call for _, calls in self.held for call in calls]
        return [call for call in (*held, *self.calls.values()) if call.is_open]

    def send(self, message: object) -> None:
        """Send a message."""
        assert self.writer is not None
        if not self.writer.is_closing():
            self.writer.write(encode(message))


class BlobCopy(NamedTuple):
    """A large blob that a worker has, or is receiving."""

    worker: WorkerRecord
    path: asyncio.Future[str]
