"""Joins a Python pool's script to one of its warm workers, on any two nodes.

    script --pool_accept--> its node <==stream== the worker's node <--pool_join-- worker

Each node answers with the line J, takes over its client's socket, and from then on
passes bytes between the socket and the stream without looking at them. When either
end closes or is lost, so is the other.

If the stream breaks, the script repeats the worker's calls elsewhere. That makes the
worker's run void, so that its files do not come home beside those of the repeat.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Callable

from commands.port.call import Call
from commands.port.errors import Refused
from node.futures import NEVER, LoopFuture
from node.links.services import pool_service
from records.ended import Lack

if TYPE_CHECKING:
    from node.links.streams import Stream
    from node.loop import Loop

JOINED = b"J\n"
HUNG_UP = "its client has closed the connection"
CUT_OFF = "its connection to the script broke"
READ_BYTES = 1 << 20
RETRY_WRITE_S = 0.01  # the loop cannot watch a socket for writing alone


async def pool_accept(call: Call) -> None:
    """leoronic_pool_accept ID: wait for the warm worker that runs as this task.

    Prints this node's id, which the worker gives to leoronic_pool_join.
    """
    _, (task,) = call.parse(1, 1)
    handlers = call.role.streams.handlers
    service = pool_service(task)
    arrival: LoopFuture[Stream] = LoopFuture()

    async def on_worker(stream: Stream) -> None:
        arrival.resolve(stream)

    handlers[service] = on_worker
    try:
        call.line(call.core.me.node_id)
        stream = await arrival
    finally:
        handlers.pop(service, None)
    stream.patience = NEVER
    Splice(call.role.loop, call.take_socket(), stream)


async def pool_join(call: Call) -> None:
    """leoronic_pool_join NODE ID [RUN]: connect a warm worker to its script at NODE.

    Once the worker's RUN is void, nothing more that it sends reaches the script.
    """
    _, (node, task, *run) = call.parse(2, 3)
    try:
        is_void = call.role.sandbox.void_test(run[0]) if run else bool
    except KeyError:
        raise Refused(f"{task} is not running here") from None

    def on_break() -> None:
        for batch in filter(None, map(call.role.sandbox.runs.get, run)):
            batch.watch.note(CUT_OFF, Lack.SERVER)

    sock = call.take_socket()
    stream = call.role.streams.open(node, pool_service(task), NEVER)
    Splice(call.role.loop, sock, stream, is_void, on_break)


class Splice:
    """Copies both ways, each no faster than the receiver reads."""

    is_expendable = True  # A bug here costs this connection, not the node.

    def __init__(
        self,
        loop: Loop,
        sock: socket.socket,
        stream: Stream,
        is_void: Callable[[], bool] = bool,
        on_break: Callable[[], None] = lambda: None,
    ) -> None:
        self._loop = loop
        self._socket = sock
        self._stream = stream
        self._is_void = is_void
        self._on_break = on_break
        self._has_received = False
        self._unsent = memoryview(JOINED)  # to the socket
        self._may_read = True  # the stream has taken all that was read from the socket
        self._is_open = True
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._write()

    def _watch(self) -> None:
        if not self._is_open:
            return
        if self._may_read:
            on_write = self._write if self._unsent else None
            self._loop.watch(self._socket.fileno(), self._read, on_write)
            return
        self._loop.unwatch(self._socket.fileno())
        if self._unsent:
            self._loop.timers[self._write] = self._loop.clock() + RETRY_WRITE_S

    def _read(self) -> None:
        try:
            data = self._socket.recv(READ_BYTES) if self._is_open else b""
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data or self._is_void():
            self.close()
            return
        self._may_read = False
        self._stream.write(data, self._on_taken)
        self._watch()

    def _on_taken(self) -> None:
        self._may_read = True
        self._watch()

    def _on_data(self, data: bytes) -> None:
        self._unsent = memoryview(data)
        if data:
            self._has_received = True
            self._write()
            return
        if self._has_received and self._stream.error != HUNG_UP:
            self._on_break()
        self.close()

    def _write(self) -> None:
        if not (self._is_open and self._unsent):
            return
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            self.close()
            return
        self._watch()
        if not self._unsent:
            self._stream.read_to(self._on_data)

    def close(self) -> None:
        """Close the socket and the stream."""
        if self._is_open:
            self._is_open = False
            self._loop.unwatch(self._socket.fileno())
            self._loop.timers.pop(self._write, None)
            self._socket.close()
            self._stream.close(HUNG_UP)
