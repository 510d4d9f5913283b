"""Noticing that a run reads its standard input, when the caller's was not sent.

The task gets a pipe whose only buffer holds one byte. Reading that makes room in the
pipe, which the node sees. The pipe stays open, so the task never takes it for empty.
"""

from __future__ import annotations

import fcntl
import os
import select

from node.loop import Loop
from node.running.interfaces import LackRecorder, RunWay
from node.running.output_capture import F_SETPIPE_SZ
from node.runs.given_input import GivenInput
from records.ended import Lack

WAS_READ = (
    "it reads standard input, which was not sent. To send it, add -i; to give the task "
    "none, add -n"
)


class UnsentInput(GivenInput):
    """A run's way, with a standard input that fails the task if it is read."""

    def __init__(self, way: RunWay, loop: Loop, recorder: LackRecorder) -> None:
        super().__init__(way)
        self._loop = loop
        self._recorder = recorder
        self._pipe: tuple[int, int] | None = None

    def _open(self) -> int:
        reader, writer = self._pipe = os.pipe()
        fcntl.fcntl(writer, F_SETPIPE_SZ, 1)  # The kernel rounds that up to one buffer.
        os.write(writer, b"\0")
        self._loop.watch(writer, self.drain, self.drain)
        return reader

    def drain(self) -> None:
        """Report what the run has lacked."""
        super().drain()
        if self._pipe is not None and _has_room(self._pipe[1]):
            self._loop.unwatch(self._pipe[1])
            self._recorder.note(WAS_READ, Lack.INPUT)

    def _close(self) -> None:
        for fd in self._pipe or ():
            self._loop.unwatch(fd)
            os.close(fd)
        self._pipe = None


def _has_room(writer: int) -> bool:
    poll = select.poll()
    poll.register(writer, select.POLLOUT)
    return bool(poll.poll(0))
