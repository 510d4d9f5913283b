"""The node's end of a view's server (view_server.py)."""

from __future__ import annotations

import os
import signal
import socket
import time
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Awaitable, Callable, Sequence, cast, overload

import node
from node.futures import LoopFuture
from node.kernel import processes
from node.loop import Loop
from node.version import VERSION
from node.view import abilities
from node.view.view_frames import Head, framed, take_messages

if TYPE_CHECKING:
    from node.view.server_messages import (
        BeginAnswer,
        BeginRequest,
        CallerAnswer,
        EmptyAnswer,
        EndAnswer,
        EndRequest,
        ErrorAnswer,
        Hint,
        LeaveAnnouncement,
        LendRequest,
        NodeRequest,
        PingRequest,
        ReadyAnnouncement,
        ServerEvent,
        TraceAnswer,
        TraceRequest,
    )

RECEIVE_BYTES = 1 << 16
PING_S, PINGS_MISSED_MAX = 3.0, 3  # Pings are counted, since a machine may be asleep.
REAP_S = 0.01
CANNOT_START = "the view's server cannot start; see the log"
ENDED = "the view's server has ended"


class ViewProcess:
    """The process of one view server, and the socket to it.

    `on_message` gets the messages that the server sends unasked, and None when it ends.
    """

    def __init__(
        self,
        loop: Loop,
        arguments: Sequence[str],
        on_message: Callable[[ServerEvent | None], None],
    ) -> None:
        """Start the process; raise OSError if that is impossible."""
        self.ready: LoopFuture[str] = LoopFuture()  # why it cannot mount, or ''
        self.is_open = True
        self.has_exited = False
        self._loop = loop
        self._on_message = on_message
        self._received = bytearray()
        self._unsent = bytearray()
        self._answers: dict[object, LoopFuture[Head]] = {}
        self._ids = count()
        self._missed = 0
        self._cpu_s = 0.0
        self._socket, theirs = socket.socketpair()
        self._errors, errors = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        argv = [*node.command("node.view.server.view_server"), VERSION, *arguments]
        try:
            fds = theirs.fileno(), errors, errors
            self.pid = processes.spawn(argv[0], argv, os.environ, fds)
        except OSError:
            self._socket.close()
            os.close(self._errors)
            raise
        finally:
            theirs.close()
            os.close(errors)
        self._socket.setblocking(False)
        loop.watch(self._socket.fileno(), self.receive)
        loop.timers[self._ping] = loop.clock() + PING_S

    @overload
    def ask(self, request: BeginRequest) -> LoopFuture[BeginAnswer | ErrorAnswer]: ...
    @overload
    def ask(self, request: LendRequest) -> LoopFuture[EmptyAnswer]: ...
    @overload
    def ask(self, request: EndRequest) -> LoopFuture[EndAnswer]: ...
    @overload
    def ask(self, request: TraceRequest) -> LoopFuture[TraceAnswer]: ...
    def ask(self, request: NodeRequest) -> Awaitable[object]:
        """Send a request and await its answer. Raises OSError if the server ends."""
        answer: LoopFuture[Head] = LoopFuture()
        if self.is_open:
            number = next(self._ids)
            self._answers[number] = answer
            self._write({**request, "id": number})
        else:
            answer.fail(OSError(ENDED))
        return answer

    def send(
        self, message: Hint | LeaveAnnouncement | PingRequest, body: bytes = b""
    ) -> None:
        """Send a message without awaiting an answer."""
        self._write(message, body)

    def send_answer(self, number: int, answer: Head, body: bytes) -> None:
        """Pass on the caller's answer to the CallerRequest with this number."""
        added: CallerAnswer = {"do": "answer", "id": number}
        self._write({**answer, **added}, body)

    def _write(self, head: Head, body: bytes = b"") -> None:
        if self.is_open:
            self._unsent += framed(head, body)
            self._flush()

    def _flush(self) -> None:
        with suppress(BlockingIOError):
            try:
                del self._unsent[: self._socket.send(self._unsent)]
            except ConnectionError:  # `receive` will find its end.
                self._unsent.clear()
        on_write = self._flush if self._unsent else None
        self._loop.watch(self._socket.fileno(), self.receive, on_write)

    def receive(self) -> None:
        """Handle all that has arrived."""
        while self.is_open:
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            if not data:
                return self.close()
            self._received += data
            self._missed = 0
            for head, _ in take_messages(self._received):
                if "ready" in head:
                    self.ready.resolve(cast("ReadyAnnouncement", head)["ready"])
                elif "id" not in head:
                    self._on_message(cast("ServerEvent", head))
                elif head["id"] in self._answers:
                    self._answers.pop(head["id"]).resolve(head)
            if len(data) < RECEIVE_BYTES:
                return

    def _ping(self) -> None:
        """A task that waits for a frozen server could not even be killed."""
        self._missed += 1
        process = None if self.ready.is_done else processes.read_process(self.pid)
        if process is not None and process.cpu_s > self._cpu_s:  # It is still starting.
            self._missed = 0
            self._cpu_s = process.cpu_s
        if self._missed > PINGS_MISSED_MAX:
            processes.send_signal(self.pid, signal.SIGKILL)
            self.close()
        else:
            self.send({"do": "ping", "id": -1})
            self._loop.timers[self._ping] = self._loop.clock() + PING_S

    def close(self) -> None:
        """Make the server clean up and exit."""
        if not self.is_open:
            return
        self.is_open = False
        self._loop.timers.pop(self._ping, None)
        self._loop.unwatch(self._socket.fileno())
        self._socket.close()
        processes.send_signal(self.pid, signal.SIGCONT)
        said = b""
        with suppress(BlockingIOError):
            said = os.read(self._errors, RECEIVE_BYTES)
        os.close(self._errors)
        if said:
            self._loop.log("the view's server said: " + os.fsdecode(said))
        self._reap()
        self._on_message(None)
        fault = abilities.NO_CTYPES if b"ctypes" in said else CANNOT_START
        self.ready.resolve(fault if said else ENDED)
        for answer in self._answers.values():
            answer.fail(OSError(ENDED))

    def _reap(self) -> None:
        self.has_exited = self.has_exited or os.waitpid(self.pid, os.WNOHANG)[0] != 0
        if not self.has_exited:
            self._loop.timers[self._reap] = self._loop.clock() + REAP_S

    def await_exit(self, deadline: float) -> None:
        """After `close`: block until it has exited, or kill it at the deadline."""
        while not self.has_exited and self._loop.clock() < deadline:
            time.sleep(REAP_S)
            self._reap()
        if not self.has_exited:
            processes.send_signal(self.pid, signal.SIGKILL)
