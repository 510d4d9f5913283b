"""The two directions of a call: what waits to be sent to a client, and what it sent.

Both buffers are bounded. A verb that prints faster than its client reads has to wait,
and so does a client that uploads faster than its verb reads. control.py describes the
protocol and moves the bytes.
"""

from __future__ import annotations

import os
import re
import socket
from typing import Callable

from node.futures import Callback, LoopFuture

BUFFER_BYTES = 1 << 20  # in either direction; then the writer waits
# Bash reads a line from a socket byte by byte, and forks to copy raw bytes. Lines are
# quicker up to about this size, but only plain ASCII survives them in every bash.
LINE_BYTES_MAX = 600
PLAIN_LINES = re.compile(rb"(?:[\t -~]*\n)+")
AS_LINE = {"O": "L", "R": "E"}
PART_HEAD = re.compile(rb"[OR] ([0-9]+)\n|.*\n")  # of a raw block, or a whole line

Detach = Callable[[], socket.socket]


class UnsentAnswer:
    """The part of an answer that the client has not been sent yet."""

    def __init__(self, call_soon: Callable[[Callback], object]) -> None:
        self.is_ended = False  # nothing more will be added
        self._call_soon = call_soon
        self._encoded = bytearray()
        # Consecutive raw output is sent as one block, which costs the client one fork.
        self._block = bytearray()
        self._block_kind = "O"
        self._writers: list[LoopFuture[None]] = []

    def __len__(self) -> int:
        return len(self._encoded) + len(self._block)

    def is_full(self) -> bool:
        """Return whether a writer should wait for the client."""
        return len(self._encoded) + len(self._block) >= BUFFER_BYTES

    def put_line(self, kind: str, text: str) -> None:
        """Add a line of the protocol. The text must not contain a newline."""
        self.put_encoded(os.fsencode(f"{kind} {text}\n"))

    def put_raw(self, kind: str, data: bytes) -> None:
        """Add arbitrary bytes for the client's stdout ("O") or stderr ("R")."""
        if self.is_ended:
            return
        if kind != self._block_kind:
            self._encode_block()
            self._block_kind = kind
        self._block += data

    def put_encoded(self, data: bytes) -> None:
        """Add bytes that are already in the protocol's format."""
        if not self.is_ended:
            self._encode_block()
            self._encoded += data

    def _encode_block(self) -> None:
        block = self._block
        kind = self._block_kind
        if not block:
            return
        if len(block) <= LINE_BYTES_MAX and PLAIN_LINES.fullmatch(block):
            prefix = f"{AS_LINE[kind]} ".encode()
            self._encoded += b"".join(prefix + x for x in block.splitlines(True))
        else:
            self._encoded += f"{kind} {len(block)}\n".encode() + block
        block.clear()

    def peek(self, limit: int) -> bytes:
        """Return the next bytes to send, without removing them."""
        if not self._encoded:
            self._encode_block()
        return bytes(self._encoded[:limit])

    def consume(self, count: int) -> None:
        """Remove bytes that have been sent."""
        del self._encoded[:count]
        if len(self) <= BUFFER_BYTES // 2:
            while self._writers:
                self._call_soon(self._writers.pop().settle)

    def take(self) -> bytes:
        """Remove and return everything."""
        self._encode_block()
        data = bytes(self._encoded)
        self.consume(len(data))
        return data

    def room(self) -> LoopFuture[None]:
        """Wait for the event loop's next turn, and until there is room for more."""
        future: LoopFuture[None] = LoopFuture()
        if not self.is_full():
            self._call_soon(future.settle)
        else:
            self._writers.append(future)
        return future


class WholeParts:
    """Holds back the incomplete last line or raw block of an answer from another node.

    If the answer breaks off, an error must not be read as the rest of that part.
    """

    def __init__(self) -> None:
        self._held = bytearray()

    def feed(self, data: bytes) -> bytes:
        """Take the next bytes, and return the parts that they complete."""
        held = self._held
        end = 0
        held += data
        head = PART_HEAD.match(held)
        while head and head.end() + int(head[1] or 0) <= len(held):
            end = head.end() + int(head[1] or 0)
            head = PART_HEAD.match(held, end)
        whole = bytes(held[:end])
        del held[:end]
        return whole


class Channel:
    """Both directions of one call, and where its client is."""

    def __init__(self, outbox: UnsentAnswer, ghost: str, detach: Detach | None) -> None:
        self.outbox = outbox
        self.inbox = Inbox()
        self.ghost = ghost  # the id of the ghost that the client is at; "": this node
        self.detach = detach  # ends the call and returns its socket, if it has one


class Inbox:
    """What the client has sent after its request: replies to the verb's questions."""

    def __init__(self) -> None:
        self.on_room: Callback = lambda: None  # called when it stops being full
        self._data = bytearray()
        self._reader: LoopFuture[None] = LoopFuture()

    @property
    def is_full(self) -> bool:
        """Whether the connection should stop reading from the client."""
        return len(self._data) >= BUFFER_BYTES

    def put(self, data: bytes) -> None:
        """Add bytes from the client."""
        self._data += data
        self._reader.settle()

    async def read(self) -> bytes:
        """Wait for bytes, and return all that have arrived."""
        while not self._data:
            self._reader = LoopFuture()
            await self._reader
        was_full = self.is_full
        data = bytes(self._data)
        self._data.clear()
        if was_full:
            self.on_room()
        return data
