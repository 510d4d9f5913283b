"""Giving a run its piece of a file (--pipepart), whatever its way is.

A thread copies the piece into a pipe: at home from the user's file, elsewhere from the
store. It is a pipe everywhere, since programs such as wc treat a file differently.
The task sees the end of its input only after the last byte, or once its run is void.
"""

from __future__ import annotations

import os
from contextlib import suppress

from node.contents.disk_presence import DiskAway
from node.errors import FileChanged, words
from node.futures import spawn
from node.running.interfaces import LackRecorder, RunWay
from node.runs.given_input import GivenInput
from node.runs.lacks import void_by_touch
from node.workspace.run_files import RunFiles
from records.ended import INPUT_CHANGED, Lack, Void
from records.needs import File
from records.record import Record


class PipedInput(GivenInput):
    """A run's way, with a piece as its standard input."""

    def __init__(
        self,
        way: RunWay,
        files: RunFiles,
        record: Record,
        piece: File,
        recorder: LackRecorder,
    ) -> None:
        super().__init__(way)
        self._files = files
        self._recorder = recorder
        self._record = record
        self._piece = piece
        self._reader: int | None = None  # of the pipe, until the run is over

    def _open(self) -> int:
        self._reader, writer = os.pipe()
        spawn(self._feed(writer))
        return self._reader

    async def _feed(self, writer: int) -> None:
        try:
            await self._files.loop.in_thread(self._copy, writer)
        except Exception as error:  # Whatever it is, the input is incomplete.
            if self._reader is not None:
                void = self._void_by(error)
                self._recorder.note(void.what, void.kind)
        finally:
            os.close(writer)

    def _copy(self, writer: int) -> None:
        """In a thread: write the piece, or as much of it as the task reads."""
        size = 0
        with suppress(BrokenPipeError):
            for data in self._files.contents.pieces(self._piece.digest):
                size += len(data)
                rest = memoryview(data)
                while rest:
                    rest = rest[os.write(writer, rest) :]
            if size != self._piece.size:
                raise OSError("the stored copy is incomplete")

    def _void_by(self, error: Exception) -> Void:
        name = self._piece.name
        if isinstance(error, FileChanged):
            return Void(Lack.VERSION, INPUT_CHANGED.format(name))
        if isinstance(error, DiskAway):
            return Void(Lack.DISK, words(error))
        if isinstance(error, BlockingIOError):
            return void_by_touch(name, self._record)
        return Void(Lack.VERSION, f"its piece of {name} is unreadable: {words(error)}")

    def _close(self) -> None:
        if self._reader is not None:
            os.close(self._reader)
        self._reader = None
