"""Streams: bytes in both directions between any two nodes, beside all other traffic.

    opener                               server
      OPEN service args  --------------> handlers[service](stream, **args)
      DATA ... END  -------------------> read
      read  <--------------------------- DATA ... END, with an error if it failed
      MORE: so much was read  <--------> MORE

Whatever is large or concerns only two nodes goes this way: files, outputs, working
directories, and calls made on a ghost's machine. Nodes in between forward the frames.
services.py lists the services; this module knows the meaning of none. A frame names
both ends (`to` and `by`; '' is the nearest comrade) and carries the opener's number,
which the server negates. OPEN names the service in its field `verb`.

Flow control: an end sends at most one *window* beyond what the other end has read. The
window starts at one small piece and doubles whenever all of it is read within QUICK_S,
and pieces grow with it. A slow link anywhere on the way therefore still carries
heartbeats between two pieces. The next stream to the same node starts with the window
that the last one reached. A thread that moves a file waits for the stream as it does
for its disk, through `pieces` and `send`. Its pieces cost no turn of the event loop.

Speed: the time until a burst of bytes has been read shows that the link is at least so
fast. The best recent figure counts, since a busy node or a shared link only lowers it.

Invariants
1. A stream holds at most two windows in memory: a slow reader is sent no more.
2. All bytes arrive once and in order, or both ends learn that the stream broke. It
   breaks when the link at either end is lost, or after `patience` seconds of silence.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Awaitable, Callable, Iterator, Mapping, Optional

import net
from net import Fields
from node import wire
from node.errors import words
from node.futures import NEVER, LoopFuture, from_callback, spawn
from node.links.services import ServiceName
from node.loop import NO_NEWS, Loop, clock
from records.compat import NamedTuple, Protocol

PIECE_BYTES = 16 << 10  # 2 s at 64 kbit/s: a silence that makes no node suspect
# Half of a block, in a window that shows 10 Mbit/s. Streams usually share their link.
PIECE_BYTES_MAX, FAST_WINDOW_BYTES = 513 << 10, 512 << 10
AHEAD_BYTES = 1 << 20  # of small pieces, gathered for one trip to the event loop
# This fills 1 Gbit/s even if a busy node answers after 30 ms.
WINDOW_BYTES_MAX = 8 * PIECE_BYTES_MAX
QUICK_S = 0.2  # a window that was read in less time grows
WINDOW_MEMORY_S = 30.0  # how long a window that was reached is trusted
# A smaller and quicker burst may have fitted a buffer, and says nothing about the link.
BURST_BYTES_MIN, BURST_S_MIN = 256 << 10, 0.05
USUAL_BYTES_S = 11.9e6  # 100 Mbit/s, for a link that has not been timed
SPEED_MEMORY_S = 30.0  # how long the best speed is trusted
PROOF_MEMORY_S = 600.0  # the same for placing tasks; then a slow link is tried again
SPEEDS_MAX = 1000  # nodes; a ghost has a new id at each start
TIMING_S = 1.0  # a link that was timed longer ago is worth timing again
SERVER_WAIT_S = 3600.0  # the opener says when it gives up, if it can
WATCH_S = 1.0  # how often an open stream checks its link and its patience

UNREACHABLE = "it can't be reached"  # The other end never heard of the stream.
CUT = "the link to it broke"
GAP = "some of it was lost on the way"
SILENT = "it doesn't answer"

# A coroutine function that takes the stream and the opener's arguments. If it returns
# fields, they are the answer to `ask`.
Handler = Callable[..., Awaitable[Optional[Fields]]]


class StreamHost(Protocol):
    """What streams need from the node that they belong to."""

    def way_to(self, node: str) -> str | None:
        """Return the peer that leads to a node; '' for this node, None if none does."""

    def send(self, peer: str, kind: str, fields: Fields) -> None:
        """Send a frame to a peer."""


class ByteMark(NamedTuple):
    """A number of bytes, and when it was reached."""

    size: int
    at: float


class Burst(NamedTuple):
    """The bytes between two offsets of a stream, which were sent at one time."""

    start: int
    end: int
    at: float


class LinkSpeed:
    """How fast the way to one node is."""

    def __init__(self) -> None:
        self.bytes_s = USUAL_BYTES_S
        self.timed_at = self._best_at = -NEVER
        self._proven = ByteMark(0, -NEVER)  # the best of the bursts that were long

    @property
    def proven_bytes_s(self) -> int:
        """A figure that a node's slow answer has not distorted, or 0."""
        return self._proven.size if clock() < self._proven.at + PROOF_MEMORY_S else 0

    def note(self, size: int, seconds: float) -> None:
        """Take the time in which a burst was read."""
        if size >= BURST_BYTES_MIN and size > seconds * self.proven_bytes_s and seconds:
            self._proven = ByteMark(int(size / seconds), clock())
        if seconds > 0 and (size >= BURST_BYTES_MIN or seconds >= BURST_S_MIN):
            now = self.timed_at = clock()
            if size / seconds > self.bytes_s or now > self._best_at + SPEED_MEMORY_S:
                self.bytes_s = size / seconds
                self._best_at = now


UNTIMED = LinkSpeed()


class Stream:
    """One end of a stream. `error` is None while more may come, then '' or a reason."""

    def __init__(self, streams: Streams, to: str, me: str, n: int, patience: float):
        self.to = to
        self.me = me
        self.n = n
        self.error: str | None = None
        self.patience = patience
        self.out = memoryview(b"")  # written, and waiting for the window
        # Called with the number of bytes that the other end has newly read.
        self.on_progress: Callable[[int], object] = lambda size: None
        self._streams = streams
        self._loop = streams.loop
        self._way = streams.way_to(to)
        self._heard_at = clock()
        self._unread: list[bytes] = []
        self._reader: Callable[[bytes], object] | None = None
        self._writer: Callable[[], object] | None = None
        self._received = self._sent = self._acknowledged = 0  # bytes
        self._is_open = True
        self._is_ending = False  # END follows `out`
        self._by_thread: set[str] = set()  # the kinds of frames that only wake a thread
        self._window = streams.first_window(to)
        self._full: ByteMark | None = None  # what had been sent when the window filled
        self._burst: Burst | None = None  # the one that is being timed
        self._awaited = 0  # the writer waits until so many bytes have been read
        self._watch()

    @property
    def link_bytes_s(self) -> float:
        """The speed of the way to the other end. Any thread may ask."""
        return self._streams.speeds.get(self.to, UNTIMED).bytes_s

    @property
    def needs_timing(self) -> bool:
        """Whether `link_bytes_s` is not recent. Any thread may ask."""
        return clock() > self._streams.speeds.get(self.to, UNTIMED).timed_at + TIMING_S

    # --- reading ----------------------------------------------------------------------

    def read(self) -> LoopFuture[bytes]:
        """Wait for the next bytes; b'' at the end, when `error` says how it ended."""
        return from_callback(self.read_to)

    def read_to(self, then: Callable[[bytes], object]) -> None:
        """Like `read`, with a callback."""
        self._reader = then
        self._deliver()

    async def receive(self, take: Callable[[bytes], object]) -> None:
        """Pass all that arrives to `take`; raise OSError if the stream breaks."""
        data = await self.read()
        while data:
            take(data)
            data = await self.read()
        if self.error:
            raise OSError(self.error)

    async def read_all(self) -> bytes:
        """Return everything that arrives; raise OSError if the stream breaks."""
        pieces: list[bytes] = []
        await self.receive(pieces.append)
        return b"".join(pieces)

    def pieces(self) -> Iterator[bytes]:
        """In a thread: yield what arrives; raise OSError if the stream breaks."""
        yield from iter(partial(self._loop.wait, self._read_for_thread), b"")
        if self.error:
            raise OSError(self.error)

    def _read_for_thread(self, then: Callable[[bytes], object]) -> object:
        self._by_thread.add("DATA")
        self.read_to(then)
        return NO_NEWS

    # --- writing ----------------------------------------------------------------------

    def write(self, data: bytes, then: Callable[[], object] | None = None) -> None:
        """Send bytes. More may follow once `then` is called, when `out` is empty."""
        self.out = memoryview(data)
        self._writer = then
        self._flush()

    def send(self, pieces: Iterator[bytes]) -> None:
        """In a thread: send these pieces, then the end."""
        for data in iter(partial(_gather, pieces), b""):
            self._loop.wait(partial(self._write_from_thread, data))
            if not self._is_open:
                break
        self._loop.call_soon(self.end)

    def _write_from_thread(self, data: bytes, then: Callable[[None], object]) -> object:
        self._by_thread.add("MORE")
        self.write(data, partial(then, None))
        return NO_NEWS

    def wait_until_read(self, total: int) -> None:
        """In a thread: wait until so many of the bytes that were written are read."""
        self._awaited = total
        self._loop.wait(partial(self._write_from_thread, b""))

    def end(self, data: bytes = b"") -> None:
        """Send the last bytes."""
        self._is_ending = True
        self._by_thread.discard("MORE")
        self.write(data)

    def close(self, error: str = CUT) -> None:
        """Break the stream and tell the other end why. Harmless once it has ended."""
        if self._is_open:
            self._send_frame("END", at=self._sent, error=error, body=b"")
            self._finish(error)

    # --- the protocol -----------------------------------------------------------------

    def open(self, service: ServiceName, args: Mapping[str, object]) -> None:
        """Send the first frame."""
        self._send_frame("OPEN", verb=str(service), args=args)

    def on_frame(self, kind: str, fields: Fields) -> object:
        """Handle a frame from the other end."""
        self._heard_at = clock()
        if kind == "MORE":
            self._on_acknowledged(fields["taken"])
        elif fields.get("error"):
            self._finish(str(fields["error"]))
        elif fields["at"] != self._received:
            self.close(GAP)
        else:
            self._on_data(fields["body"], is_last=kind == "END")
        return NO_NEWS if kind in self._by_thread and self._is_open else None

    def _on_acknowledged(self, total: int) -> None:
        self.on_progress(total - self._acknowledged)
        self._acknowledged = total
        if self._burst is not None and total >= self._burst.end:
            (start, end, at), self._burst = self._burst, None
            self._streams.note_speed(self.to, end - start, clock() - at)
        if self._full is not None and total >= self._full.size:
            if clock() < self._full.at + QUICK_S:
                self._window = min(2 * self._window, WINDOW_BYTES_MAX)
                self._streams.remember_window(self.to, self._window)
            self._full = None
        self._flush()

    def _on_data(self, body: bytes, is_last: bool) -> None:
        self._received += len(body)
        Streams.received_bytes += len(body)
        if body:
            self._unread.append(body)
        if is_last:
            self.error = ""
        if is_last and self.n > 0:  # The server's end closes both directions.
            self._finish("")
        else:
            self._deliver()

    def _deliver(self) -> None:
        """Give a waiting reader what has arrived, or the end."""
        if self._reader is None or (not self._unread and self.error is None):
            return
        data = b"".join(self._unread)
        self._unread.clear()
        if self.error is None:
            self._send_frame("MORE", taken=self._received)
        reader = self._reader
        self._reader = None
        reader(data)

    def _flush(self) -> None:
        """Send as much of `out` as the window allows."""
        window = self._window
        is_fast = window >= FAST_WINDOW_BYTES
        size = PIECE_BYTES_MAX if is_fast else max(window // 2, PIECE_BYTES)
        start = self._sent
        began = clock()
        while self._is_open and (self.out or self._is_ending):
            if self._sent >= self._acknowledged + window:
                if self._full is None:
                    self._full = ByteMark(self._sent, clock())
                break
            body = bytes(self.out[:size])
            self.out = self.out[size:]
            if self.out or not self._is_ending:
                self._send_frame("DATA", at=self._sent, body=body)
                self._sent += len(body)
            else:
                self._is_ending = False
                self._send_frame("END", at=self._sent, error="", body=body)
                if self.n < 0:
                    self._finish("")
        if self._burst is None and self._sent >= start + PIECE_BYTES:
            self._burst = Burst(start, self._sent, began)
        is_held = self.out or self._acknowledged < self._awaited
        if self._writer is not None and not (is_held and self._is_open):
            writer = self._writer
            self._writer = None
            writer()

    def _finish(self, error: str) -> None:
        """Note that nothing more comes or goes, and wake the reader and the writer."""
        self._is_open = False
        self._streams.ends.pop((self.to, self.n), None)
        self._loop.timers.pop(self._watch, None)
        self.error = self.error or error
        self._flush()
        self._deliver()

    def _watch(self) -> None:
        if self._streams.way_to(self.to) != self._way:
            self.close()
        elif clock() >= self._heard_at + self.patience:
            self.close(SILENT)
        elif self._is_open:
            self._loop.timers[self._watch] = clock() + WATCH_S

    def _send_frame(self, kind: str, **fields: object) -> None:
        self._streams.on_frame("", kind, dict(fields, to=self.to, by=self.me, n=self.n))


def _gather(pieces: Iterator[bytes]) -> bytes:
    """Return the next pieces as one, since each trip to the event loop has a cost.

    An empty piece means that the next one may take a while, so it ends the gathering.
    """
    gathered: list[bytes] = []
    size = 0
    until = clock() + QUICK_S
    for piece in pieces:
        gathered.append(piece)
        size += len(piece)
        if size >= AHEAD_BYTES or (size and (not piece or clock() >= until)):
            break
    return b"".join(gathered)


class Streams:
    """All streams of a node, and those that pass through it."""

    received_bytes = 0  # by this process, including a ghost's direct links

    def __init__(
        self, me: str, loop: Loop, links: Mapping[str, net.Link], router: StreamHost
    ) -> None:
        self.handlers: dict[ServiceName, Handler] = {}
        self.loop = loop
        # On a ghost: finds a way to another that spares their clairvoyant.
        self.direct_link_to: Callable[[str], Awaitable[Streams]] | None = None
        self.ends: dict[tuple[str, int], Stream] = {}  # open ones, by node and number
        self.speeds: dict[str, LinkSpeed] = {}  # by node; the latest timed is last
        self._me = me
        self._links = links
        self._router = router
        self._windows: dict[str, ByteMark] = {}  # the latest reached, by node
        # Random, because answers to a previous process may still arrive.
        self._count = int.from_bytes(os.urandom(4), "big")

    def open(
        self, to: str, service: ServiceName, wait_s: float, **args: object
    ) -> Stream:
        """Open a stream to a node, which may be silent for `wait_s` at a time."""
        self._count += 1
        stream = Stream(self, to, self._me, self._count, wait_s)
        self.ends[to, self._count] = stream
        stream.open(service, args)
        return stream

    async def shortest_to(self, node: str) -> Streams:
        """Return the streams over which to fetch contents and chunks from a worker."""
        return await self.direct_link_to(node) if self.direct_link_to else self

    async def ask(
        self, to: str, service: ServiceName, wait_s: float, **args: object
    ) -> Fields:
        """Ask a node a small question; return its answer, or {} if there is none."""
        try:
            return wire.decode(await self.open(to, service, wait_s, **args).read_all())
        except (OSError, wire.Closed):
            return {}

    def on_frame(self, peer: str, kind: str, fields: Fields) -> object:
        """Handle or forward a frame from a peer, or from this node ('').

        A malformed frame raises KeyError, TypeError or ValueError.
        """
        way = self._router.way_to(fields["to"])
        if way == "" and peer == "":
            self.loop.call_soon(partial(self._handle, kind, fields))
        elif way == "":
            return self._handle(kind, fields)
        elif way is not None and way != peer:
            self._router.send(way, kind, fields)
        elif kind != "END":
            back = {"to": fields["by"], "by": fields["to"], "n": -fields["n"], "at": 0}
            error = UNREACHABLE if kind == "OPEN" else CUT
            self.on_frame("", "END", dict(back, error=error, body=b""))
        return None

    def _handle(self, kind: str, fields: Fields) -> object:
        sender = fields["by"]
        number = -fields["n"]
        if kind == "OPEN":
            stream = Stream(self, sender, fields["to"], number, SERVER_WAIT_S)
            self.ends[sender, number] = stream
            spawn(self._serve(stream, fields["verb"], fields["args"]))
        elif (sender, number) in self.ends:
            return self.ends[sender, number].on_frame(kind, fields)
        return None

    async def _serve(self, stream: Stream, service: ServiceName, args: Fields) -> None:
        try:
            answer = await self.handlers[service](stream, **args)
            if answer is not None:
                stream.end(wire.encode(answer, NEVER))
        except (KeyError, OSError, TypeError, ValueError) as problem:
            stream.close(words(problem))

    def way_to(self, node: str) -> tuple[str | None, net.Link | None]:
        """Return the peer that leads to a node, and the link to that peer."""
        peer = self._router.way_to(node)
        return peer, self._links.get(peer or "")

    def first_window(self, node: str) -> int:
        """Return the window that a new stream to a node starts with."""
        reached = self._windows.get(node)
        if reached is None or clock() > reached.at + WINDOW_MEMORY_S:
            self._windows.pop(node, None)
            return PIECE_BYTES
        return max(reached.size // 2, PIECE_BYTES)  # the last that was read quickly

    def note_speed(self, node: str, size: int, seconds: float) -> None:
        """Note how long a node took to read a burst."""
        speed = self.speeds[node] = self.speeds.pop(node, LinkSpeed())
        speed.note(size, seconds)
        if len(self.speeds) > SPEEDS_MAX:
            del self.speeds[next(iter(self.speeds))]

    def remember_window(self, node: str, size: int) -> None:
        """Note that a stream to a node has grown its window to this size."""
        self._windows[node] = ByteMark(size, clock())
