"""Streams: bytes both ways between any two nodes, beside everything else.

    opener                               server
      OPEN verb args  -----------------> verbs[verb](stream, **args)
      DATA ... END  -------------------> read
      read  <--------------------------- DATA ... END: that was all, or why it isn't
      MORE: so much is read  <---------> MORE

Whatever is large, or concerns two nodes alone, goes this way: files, outputs, working
directories, the calls of utilities on a ghost's machine. Nodes between the two pass the
frames on: a ghost's clairvoyant, a comrade that has links to both.

Rules. Knows no verb's meaning. A frame names both ends (`to`, `by`; '' is the comrade
that one is, or goes through) and the opener's number, which the server turns negative.

How it works. An end sends what its window allows beyond what the other end has read.
The window is one small piece at first, and grows while all of it is read in a moment;
pieces grow with it. So a slow line, wherever it is on the way, carries heartbeats
between two pieces. In each link pieces wait behind everything else. A thread that
moves a file waits for the stream as it does for its disk: `pieces` and `send`.

Invariants
1. Memory holds two windows of a stream: who reads slowly is sent no more.
2. All bytes come, once and in order, or both ends are told that it broke off. It does
   when the link at either end is lost, or nothing is heard for the stream's patience.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Any, Callable, Iterator

import net
from net import Fields
from node.loop import NEVER, Loop, Steps, Then, clock, follow, words

PIECE_BYTES = 16 << 10  # 2 s at 64 kbit/s: a silence that makes nobody suspect
PIECE_BYTES_MAX = 256 << 10  # on a line that has shown 20 Mbit/s
AHEAD_BYTES = 1 << 20  # of small pieces, gathered for one trip to the loop
WINDOW_BYTES_MAX = 4 << 20  # fills 1 Gbit/s also where a busy node answers in 30 ms
QUICK_S = 0.2  # a window that took less grows
SERVER_WAIT_S = 3600.0  # the opener says when it gives up, if it can
LOOK_S = 1.0  # while there are streams, it is looked so often whether they go on

UNREACHABLE = "it can't be reached"
CUT = "the link to it broke"
GAP = "some of it was lost on the way"


class Stream:
    """One end. `error` is None while more may come, then '' or why it broke off."""

    def __init__(self, streams: Streams, to: str, me: str, n: int, patience: float):
        self.to, self.me, self.n = to, me, n
        self.error: str | None = None
        self.patience = patience
        self.heard = clock()
        self._way = streams.way_to(to)
        self._streams, self._loop = streams, streams.loop
        self._came: list[bytes] = []  # and isn't read yet
        self._reader: Then | None = None
        self.out = memoryview(b"")  # waits for the window
        self._writer: Then | None = None
        self._got = self._sent = self._taken = 0  # bytes; taken: by the other end
        self._is_open = True
        self._is_ending = False  # END follows `out`
        self._window = PIECE_BYTES
        self._full: tuple[int, float] | None = None  # where and when the window was
        self._look()

    # --- for whoever has it -------------------------------------------------------

    def read(self, then: Then) -> None:
        """Give `then` what comes next; b'' at the end: `error` says how that was."""
        self._reader = then
        self._hand_over()

    def receive(self, take: Callable[[bytes], object]) -> Steps[None]:
        """Hand all that comes to `take`; OSError: it broke off."""
        data = yield self.read
        while data:
            take(data)
            data = yield self.read
        if self.error:
            raise OSError(self.error)

    def read_all(self) -> Steps[bytes]:
        """Give all that comes, once it has; OSError: it broke off."""
        came: list[bytes] = []
        yield from self.receive(came.append)
        return b"".join(came)

    def pieces(self) -> Iterator[bytes]:
        """In a thread: give all that comes; OSError: it broke off."""
        yield from iter(partial(self._loop.wait, self.read), b"")
        if self.error:
            raise OSError(self.error)

    def write(self, data: bytes, then: Then | None = None) -> None:
        """Send bytes. The next may follow once `then` is called: `out` is empty."""
        self.out, self._writer = memoryview(data), then
        self._flush()

    def send(self, pieces: Iterator[bytes]) -> None:
        """In a thread: send these pieces, and the end."""
        for data in iter(partial(_some, pieces), b""):
            self._loop.wait(partial(self.write, data))
            if not self._is_open:
                break
        self._loop.call_soon(self.end)

    def end(self, data: bytes = b"") -> None:
        """Send the last bytes."""
        self._is_ending = True
        self.write(data)

    def close(self, error: str = CUT) -> None:
        """Break it off, and tell the other end why; no harm once it is over."""
        if self._is_open:
            self._tell("END", at=self._sent, error=error, body=b"")
            self._finish(error)

    # --- for Streams --------------------------------------------------------------

    def _finish(self, error: str) -> None:
        """Know that nothing more comes or goes."""
        self._is_open = False
        self._streams.ends.pop((self.to, self.n), None)
        self.error = self.error or error
        self._flush()  # It lets the writer go on.
        self._hand_over()

    def _look(self) -> None:
        """End it if it doesn't go on."""
        if self._streams.way_to(self.to) != self._way:
            self.close()
        elif clock() >= self.heard + self.patience:
            self.close("it doesn't answer")
        elif self._is_open:
            self._loop.timers[self._look] = clock() + LOOK_S

    def on_frame(self, kind: str, fields: Fields) -> None:
        """Take a frame of the other end."""
        self.heard = clock()
        if kind == "MORE":
            self._taken = fields["taken"]
            if self._full is not None and self._taken >= self._full[0]:
                if clock() < self._full[1] + QUICK_S:
                    self._window = min(2 * self._window, WINDOW_BYTES_MAX)
                self._full = None
            self._flush()
        elif fields.get("error"):
            self._finish(str(fields["error"]))
        elif fields["at"] != self._got:
            self.close(GAP)
        else:
            self._got += len(fields["body"])
            self._came += filter(None, [fields["body"]])
            self.error = "" if kind == "END" else None
            if kind == "END" and self.n > 0:
                self._finish("")
            else:
                self._hand_over()

    def _hand_over(self) -> None:
        if self._reader is not None and (self._came or self.error is not None):
            data = b"".join(self._came)
            self._came.clear()
            if self.error is None:
                self._tell("MORE", taken=self._got)
            reader, self._reader = self._reader, None
            reader(data)

    def _flush(self) -> None:
        size = min(max(self._window // 4, PIECE_BYTES), PIECE_BYTES_MAX)
        while self._is_open and (self.out or self._is_ending):
            if self._sent >= self._taken + self._window:
                self._full = self._full or (self._sent, clock())
                break
            body, self.out = bytes(self.out[:size]), self.out[size:]
            if self.out or not self._is_ending:
                self._tell("DATA", at=self._sent, body=body)
                self._sent += len(body)
                continue
            self._is_ending = False
            self._tell("END", at=self._sent, error="", body=body)
            if self.n < 0:
                self._finish("")
        if self._writer is not None and not (self.out and self._is_open):
            writer, self._writer = self._writer, None
            writer()

    def _tell(self, kind: str, **fields: Any) -> None:
        self._streams.on_frame("", kind, dict(fields, to=self.to, by=self.me, n=self.n))


def _some(pieces: Iterator[bytes]) -> bytes:
    """Give the next pieces as one, if they are small: each trip to the loop costs."""
    some: list[bytes] = []
    size, until = 0, clock() + QUICK_S
    for piece in pieces:
        some.append(piece)
        size += len(piece)
        if size >= AHEAD_BYTES or (size and clock() >= until):
            break
    return b"".join(some)


class Streams:
    """All streams of a node, and those that pass through it.

    Its owner has `way_to(node)`, which gives the peer that leads there, '' for this
    node, or None; `send(peer, kind, fields)`, `links` are its links, by peer.
    """

    def __init__(
        self, me: str, loop: Loop, links: dict[str, net.Link], owner: Any
    ) -> None:
        # Each gives an answer to `ask`, or steps; these may end with one, too.
        self.verbs: dict[str, Callable[..., Fields | Steps[Any]]] = {}
        self.loop = loop
        self._me, self._links, self._owner = me, links, owner
        self.ends: dict[tuple[str, int], Stream] = {}  # that are open
        # Random, since answers to a former process may still come.
        self._count = int.from_bytes(os.urandom(4), "big")

    def open(self, to: str, verb: str, wait_s: float, **args: Any) -> Stream:
        """Ask a node for something, which may be silent for so long."""
        n = self._count = self._count + 1
        stream = self.ends[to, n] = Stream(self, to, self._me, n, wait_s)
        stream._tell("OPEN", verb=verb, args=args)
        return stream

    def ask(self, to: str, verb: str, wait_s: float, **args: Any) -> Steps[Fields]:
        """Ask a node something small; give its answer, or {}: there is none."""
        try:
            answer = yield from self.open(to, verb, wait_s, **args).read_all()
            return net.decode(answer)
        except (OSError, net.Closed):
            return {}

    def on_frame(self, peer: str, kind: str, fields: Fields) -> None:
        """Take a frame of a peer, or of this node (''), or pass it on.

        KeyError, TypeError, ValueError: it is none.
        """
        way = self._owner.way_to(fields["to"])
        if way == "" and peer == "":
            self.loop.call_soon(partial(self._take, kind, fields))
        elif way == "":
            self._take(kind, fields)
        elif way is not None and way != peer:
            self._owner.send(way, kind, fields)
        elif kind != "END":
            back = {"to": fields["by"], "by": fields["to"], "n": -fields["n"], "at": 0}
            self.on_frame("", "END", dict(back, error=UNREACHABLE, body=b""))

    def _take(self, kind: str, fields: Fields) -> None:
        ends = by, n = fields["by"], -fields["n"]
        if kind == "OPEN":
            stream = self.ends[ends] = Stream(self, by, fields["to"], n, SERVER_WAIT_S)
            follow(self._serve(stream, fields["verb"], fields["args"]))
        elif ends in self.ends:
            self.ends[ends].on_frame(kind, fields)

    def _serve(self, stream: Stream, verb: str, args: Fields) -> Steps[None]:
        try:
            found = self.verbs[verb](stream, **args)
            answer = found if isinstance(found, dict) else (yield from found)
            if answer is not None:
                stream.end(net.encode(answer, NEVER))
        except (KeyError, OSError, TypeError, ValueError) as problem:
            stream.close(words(problem))

    def way_to(self, node: str) -> tuple[str | None, net.Link | None]:
        """Give the peer that leads to a node, and the link to it."""
        peer = self._owner.way_to(node)
        return peer, self._links.get(peer)
