"""The script's record of a warm worker."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from ..calls import Future
from ..inputs.call_files import View
from ..messages import Hello, Report, encode
from ..pickling.uses import Blob


class WorkerRecord:
    """The script's record of one worker."""

    def __init__(self, task: str, view: View | None, needs: str) -> None:
        self.task, self.needs = task, needs
        self.view = view  # None: it is a child of the script, in the same directory
        self.hello = Hello("", "")
        self.writer: asyncio.StreamWriter | None = None  # None until it has connected
        self.is_leaving = False  # it gets no more calls
        self.is_stopped = False  # the pool has ended it in the middle of a call
        self.calls: dict[str, Future] = {}  # that it is running
        self.calls_given = 0  # in its whole life
        self.blobs: dict[str, Blob] = {}  # that those may ask for
        self.held: list[tuple[Report, list[Future]]] = []  # until its files are home
        self.files_read: dict[str, str] = {}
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
