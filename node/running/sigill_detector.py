"""The node's end of sigill_tracer.py, which notices illegal instructions in one slot.

Only a machine that lacks some processor features of a task's submitter has one.
"""

from __future__ import annotations

import os
import socket
import sys
from contextlib import suppress

from node import program
from node.futures import LoopFuture
from node.kernel import processes
from node.loop import Loop
from node.running.interfaces import LackRecorder
from records.ended import Lack

READ_BYTES = 1 << 16
BOOTSTRAP = "import os; exec(os.read(0, 1 << 16))"  # as in slots.py, and for its reason
SOURCE = program.source_of("node/kernel/sigill_tracer.py").encode()


class SigillDetector:
    """A running sigill_tracer.py. What it reports goes to `recorder`."""

    def __init__(self, loop: Loop, parent: int, level: int) -> None:
        """Start it for a parent process that is ready. Raises OSError."""
        self.is_watching: LoopFuture[bool] = LoopFuture()
        self.recorder: LackRecorder | None = None
        self._loop = loop
        self._received = b""
        self._socket, theirs = socket.socketpair()
        argv = [sys.executable, "-ISX", "utf8", "-c", BOOTSTRAP, "leoronic-sigill"]
        argv += str(parent), str(level)
        try:
            with theirs:
                self._socket.sendall(SOURCE)
                self.pid = processes.spawn(
                    argv[0], argv, os.environ, [theirs.fileno()] * 3
                )
        except OSError:
            self._socket.close()
            raise
        self._socket.setblocking(False)
        loop.watch(self._socket.fileno(), self.drain)

    def drain(self) -> None:
        """Handle all that it has reported so far."""
        with suppress(BlockingIOError):
            while self._socket.fileno() >= 0:
                self._receive()

    def _receive(self) -> None:
        try:
            data = self._socket.recv(READ_BYTES)
        except ConnectionError:
            data = b""
        if not data:
            self._loop.unwatch(self._socket.fileno())
            self._socket.close()
            self.is_watching.resolve(False)
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            kind, _, text = line.decode("utf-8", "replace").partition(" ")
            self._dispatch(kind, text)

    def _dispatch(self, kind: str, text: str) -> None:
        if kind == "watching":
            self.is_watching.resolve(True)
        elif kind == "illegal" and self.recorder is not None:
            self.recorder.note(text, Lack.PROCESSOR)
        elif kind == "set-id" and self.recorder is not None:
            self.recorder.note(f"it runs the set-id program {text}", Lack.HOME)
