"""A link: one TCP connection between two nodes, from the dial to its end.

A Link owns a socket, decides which waiting frame leaves next, and notices a silent
peer. node/wire.py turns its bytes into frames. It does not know what frames mean,
except for BYE and for which ones may wait. Nothing here blocks.

Invariants (D14)
1. A stranger holds one socket, for HANDSHAKE_S at most. After a proof of the cookie,
   TLS has DEAD_S more, since a comrade may have to start its relay.
2. A peer that reads nothing costs a bounded queue.
3. A heartbeat waits only for bytes that are already being sent.

IPv6 is not supported.
"""

from __future__ import annotations

import errno
import os
import re
import socket
import sys
from collections import deque
from contextlib import suppress
from enum import Enum, auto
from itertools import chain, count
from typing import Callable, Iterable

from node.loop import NO_NEWS, Loop, news_in
from node.tls.cookie_keys import SessionKeys
from node.version import PROTOCOL
from node.wire import (
    Closed,
    Codec,
    Fields,
    Frame,
    LinkEnd,
    LinkProblem,
    PeerHello,
    encode,
)
from records.compat import NamedTuple, Protocol

# A link's owner needs no other import: the types in these signatures are included.
__all__ = ["Handover", "Link", "LinkOwner", "Mismatch", "adopt", "dial", "flush"]
__all__ += ["Codec", "LinkEnd", "Fields", "Frame", "PeerHello", "LinkProblem"]

DEAD_S = 4.8  # a peer that sends no frame for this long is dead
DIAL_S = 2.0  # to connect and prove the cookie; a lost SYN is sent again after 1 s
HANDSHAKE_S = 3.0  # for an incoming proof, in total, however its bytes trickle in

PIECE_BYTES = 16 << 10  # sent at once: 2 s at 64 kbit/s, which does not look like death
SEND_BUFFER_BYTES = 64 << 10  # fills 100 Mbit/s with a round trip of 5 ms
WAITING_BYTES_MAX = 4 << 20  # a peer further behind is dropped, and catches up later
SMALL_BYTES = 1000  # a stream's answer up to this size does not wait behind files
EARLY_BYTES = 160 << 10  # of a stream go before later parts; a view's chunk fits
READ_BYTES = 576 << 10  # at a time; a stream's longest piece fits
# Before Linux 4.19, a socket that waits for more than its buffer holds may not wake.
_LINUX = [int(number) for number in re.findall("[0-9]+", os.uname().release)[:2]]
WAKE_BYTES_MAX = READ_BYTES if _LINUX >= [4, 19] else 1

# Pythons that were built for old systems, such as conda's, lack these names.
TCP_USER_TIMEOUT, TCP_NOTSENT_LOWAT = 18, 25
MIN_RTT = slice(148, 152)  # of struct tcp_info, in microseconds
# A heartbeat has to wait for whatever the kernel holds unsent.
SEND_LIMITS = (
    (socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES),
    (socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, PIECE_BYTES),
)
OPTIONS = (
    *SEND_LIMITS,
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.IPPROTO_TCP, TCP_USER_TIMEOUT, int(DEAD_S * 1000)),
    # A tunnel, or a switch without jumbo frames, may silently drop large packets. So
    # segments are as small as QUIC's.
    (socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1200),
)
ENDS = {
    errno.ECONNREFUSED: LinkEnd.REFUSED,
    errno.ECONNRESET: LinkEnd.EOF,
}  # others: SILENT

_link_numbers = count(1)


class LinkOwner(Protocol):
    """Whoever has links. It also calls `flush` at the end of each turn of the loop."""

    def on_peer(self, link: Link) -> None:
        """The other end has authenticated, and the link is encrypted."""

    def on_frame(self, link: Link, kind: str, fields: Fields) -> object:
        """A frame has arrived. This may return NO_NEWS."""

    def on_ended(self, link: Link) -> None:
        """The link or the dial has ended. This is called once."""


class Mismatch(Enum):
    """What another node has that keeps it apart from this one."""

    NEWER_PROTOCOL = auto()
    OLDER_PROTOCOL = auto()
    COOKIE = auto()


class Handover(NamedTuple):
    """What another process needs, besides the socket, to continue a link."""

    name: str
    address: str
    peer: PeerHello
    keys: SessionKeys


class Link:
    """A connection to one node: dial, handshake, then frames in both directions.

    `node` and `writer` are set once the other end has authenticated and TLS is up. From
    then on, what `send` is given leaves at the next `flush`: heartbeats first, then
    other frames in order, and last the bulk data of streams, one piece at a time. The
    early part of a stream overtakes the rest, so a short answer waits for no long file.
    An end without data waits only for its own stream, so a comrade learns that a
    ghost's caller has hung up before it gets that caller's next command.
    """

    is_expendable = True  # a bug in handling its frames closes the link, nothing more

    def __init__(
        self,
        loop: Loop,
        owner: LinkOwner,
        sock: socket.socket,
        address: str,
        codec: Codec,
    ) -> None:
        self.address = address  # the other end's
        self.here = ""  # this end's address, once authenticated
        self.name = "link%d" % next(_link_numbers)
        self.codec = codec
        self.is_dialled = codec.is_client
        self.node = self.writer = ""
        # Called between the proof and TLS, the only moment for a `handover`.
        self.on_proof: Callable[[Link, PeerHello], object] = lambda link, peer: None
        self.ended: LinkEnd | None = None
        self.bulk: deque[Frame] = deque()
        self._early: deque[Frame] = deque()
        self._loop = loop
        self._owner = owner
        self._sock = sock
        self._is_leaving = False
        self._waiting: deque[tuple[str, bytes]] = deque()
        self._waiting_bytes = 0
        self._wire = b""  # sealed, so it must leave in this order
        self._wake_bytes = 1  # The socket counts as readable once it has so many.
        proof_s = DIAL_S if self.is_dialled else HANDSHAKE_S
        self._expect_within(DEAD_S if codec.peer else proof_s)
        sock.setblocking(False)
        for option in OPTIONS:
            sock.setsockopt(*option)
        self.watch()

    @property
    def owes(self) -> bool:
        """Whether frames wait to be sent, apart from bulk data that has not begun."""
        return self.ended is None and bool(self._wire or self._waiting)

    @property
    def round_trip_s(self) -> float:
        """The shortest recent round trip; 0 if the kernel does not tell."""
        try:
            info = self._sock.getsockopt(
                socket.IPPROTO_TCP, socket.TCP_INFO, MIN_RTT.stop
            )
        except OSError:
            return 0.0
        return max(int.from_bytes(info[MIN_RTT], sys.byteorder, signed=True), 0) / 1e6

    @property
    def why(self) -> LinkProblem:
        """Why it ended, as a message for a user."""
        problem, remedy = (self.ended or LinkEnd.CLOSED).value
        theirs = self.codec.version
        older = "this" if theirs > PROTOCOL else "that"
        return LinkProblem(problem.format(theirs, PROTOCOL), remedy.format(older))

    @property
    def mismatch(self) -> Mismatch | None:
        """How the other end differs, if that is why it ended."""
        if self.ended is not LinkEnd.WRONG_VERSION:
            return Mismatch.COOKIE if self.ended is LinkEnd.WRONG_COOKIE else None
        is_newer = self.codec.version > PROTOCOL
        return Mismatch.NEWER_PROTOCOL if is_newer else Mismatch.OLDER_PROTOCOL

    @property
    def how(self) -> str:
        """How it ended, in one word: stopping, eof, silent, refused, ..."""
        return (self.ended or LinkEnd.CLOSED).name.lower()

    # --- sending ----------------------------------------------------------------------

    def send(self, kind: str, fields: Fields) -> None:
        """Queue a frame, unless it is too long. A BYE ends the link."""
        if not self.node or self.ended is not None or self._is_leaving:
            return
        reach = fields["at"] + len(fields["body"]) if kind in ("DATA", "END") else 0
        if reach > SMALL_BYTES and (fields["body"] or self._has_pieces_of(fields)):
            (self.bulk if reach > EARLY_BYTES else self._early).append((kind, fields))
            self.watch()
            return
        try:
            payload = encode(fields)
        except ValueError as error:  # such as a peer's record that is slightly too long
            self._loop.log("%s cannot be sent: %s" % (kind, error))
            return
        self._waiting_bytes += len(payload)
        if kind == "HEARTBEAT":
            self._waiting.appendleft((kind, payload))
        else:
            self._waiting.append((kind, payload))
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self.close()
        elif kind == "BYE":
            self._is_leaving = True
            self.flush()
        elif kind in ("DATA", "MORE"):  # A stream moves without turns of the loop.
            self.flush()

    def _has_pieces_of(self, fields: Fields) -> bool:
        """Return whether data of a frame's stream is still waiting here."""
        return any(
            all(piece.get(name) == fields.get(name) for name in ("n", "to", "by"))
            for _, piece in chain(self._early, self.bulk)
        )

    def bye(self) -> None:
        """Say that we are leaving, and close once that is sent."""
        self.send("BYE", {"why": "closing"})

    def flush(self, is_writable: bool = False) -> None:
        """Send as much as the kernel takes now; the loop sends the rest later."""
        if self.ended is not None:
            return
        self._wire += self.codec.out  # the handshake
        self.codec.out = b""
        while self._waiting and len(self._wire) < PIECE_BYTES:
            kind, payload = self._waiting.popleft()
            self._waiting_bytes -= len(payload)
            self._wire += self.codec.seal(kind, payload)
        pieces = self._early or self.bulk
        if pieces and is_writable and not (self._wire or self._is_leaving):
            kind, fields = pieces.popleft()
            head = encode({**fields, "body": b""})
            self._wire = self.codec.seal(kind, head, fields["body"])
        # An error does not end the link here, because a BYE may be waiting to be read.
        with suppress(OSError):
            is_long = is_writable and len(self._wire) > SEND_BUFFER_BYTES // 2
            send = self._send_beyond_limits if is_long else self._sock.send
            self._wire = self._wire[send(self._wire) :]
        if self._is_leaving and not self.owes:
            self.close()
        else:
            self.watch()

    def _send_beyond_limits(self, data: bytes) -> int:
        """Hand the kernel a long frame at once, since waking up costs more than bytes.

        Nothing could overtake the frame anyway. The socket is writable again only when
        it is within its limits.
        """
        for level, option, limit in SEND_LIMITS:
            self._sock.setsockopt(level, option, limit + len(data))
        try:
            return self._sock.send(data)
        finally:
            for usual in SEND_LIMITS:
                self._sock.setsockopt(*usual)

    def _on_writable(self) -> object:
        self.flush(is_writable=True)
        return NO_NEWS if self.ended is None else None

    def watch(self) -> None:
        """Have the loop watch the socket, also for writing if something is waiting."""
        pieces = self._early or self.bulk
        has_more = self._wire or self._waiting or self.codec.out or pieces
        on_write = self._on_writable if has_more else None
        self._loop.watch(self._sock.fileno(), self.on_readable, on_write)

    # --- receiving --------------------------------------------------------------------

    def on_readable(self) -> object:
        """Handle the bytes that have arrived."""
        was_proved = self.codec.peer is not None
        try:
            data = self._sock.recv(READ_BYTES if was_proved else self.codec.needs)
            if not data:
                raise Closed(LinkEnd.EOF)
            frames = self.codec.feed(data)
            self._await_rest_of_frame()
        except BlockingIOError:
            return NO_NEWS
        except OSError as error:
            self.close(ENDS.get(error.errno or 0, LinkEnd.SILENT))
        except Closed as closed:
            if not self.node:  # The other end learns why the handshake has failed.
                self.flush()
            self.close(closed.end)
        else:
            if self.node:
                return self._deliver(frames)
            self._continue_handshake(was_proved)
            self._deliver(frames)
        return None

    def _await_rest_of_frame(self) -> None:
        """Sleep until a long frame is complete, and not only until its next packet."""
        size = min(max(self.codec.lacking, 1), WAKE_BYTES_MAX)
        if size != self._wake_bytes:
            self._wake_bytes = size
            self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)

    def _continue_handshake(self, was_proved: bool) -> None:
        self.flush()
        peer = self.codec.peer
        if peer is not None and not was_proved:
            self._expect_within(DEAD_S)
            self.on_proof(self, peer)
        elif peer is not None and self.codec.is_up:
            self.node, self.writer = peer
            self.here = self._sock.getsockname()[0]
            self._expect_within(DEAD_S)
            self._owner.on_peer(self)

    def _deliver(self, frames: list[Frame]) -> object:
        results = []
        if frames and self.ended is None and not self._is_leaving:
            self._expect_within(DEAD_S)
        for kind, fields in frames:
            if kind == "BYE":
                is_stopping = fields.get("why") == "stopping"
                self.close(LinkEnd.STOPPING if is_stopping else LinkEnd.CLOSED)
            elif self.ended is None and not self._is_leaving:
                results.append(self._owner.on_frame(self, kind, fields))
                self._loop.end_step()
        return news_in(results) if self.ended is None else None

    # --- the end ----------------------------------------------------------------------

    def _expect_within(self, seconds: float) -> None:
        """Close the link unless the other end sends something within this time."""
        self._loop.timers[self._close_if_silent] = self._loop.clock() + seconds

    def _close_if_silent(self) -> None:
        """A peer is not silent if this process was too busy to read its frames."""
        if self.node:
            self.on_readable()
        if self._close_if_silent not in self._loop.timers:
            self.close()

    def close(self, end: LinkEnd = LinkEnd.SILENT) -> None:
        """Close at once, and tell the owner. The first reason is kept."""
        if self.ended is None:
            self.detach().close()
            self.ended = end
            self._owner.on_ended(self)

    def detach(self) -> socket.socket:
        """End the link without telling the owner, and return its open socket."""
        self.ended = LinkEnd.CLOSED
        self._loop.timers.pop(self._close_if_silent, None)
        self._loop.unwatch(self._sock.fileno())
        return self._sock

    def handover(self) -> Handover:
        """Return what `adopt` needs. Call it from `on_proof`."""
        assert self.codec.peer is not None
        return Handover(self.name, self.address, self.codec.peer, self.codec.keys)


def adopt(
    loop: Loop, owner: LinkOwner, sock: socket.socket, handover: Handover
) -> Link:
    """Continue a link whose peer has proved the cookie to another process."""
    codec = Codec.after_proof(handover.peer, handover.keys)
    link = Link(loop, owner, sock, handover.address, codec)
    link.name = handover.name
    return link


def flush(links: Iterable[Link]) -> None:
    """Send whatever can be sent at once."""
    for link in [link for link in links if link.owes]:
        link.flush()


def dial(
    loop: Loop, owner: LinkOwner, address: str, port: int, codec: Codec, own: str = ""
) -> Link:
    """Start to connect, from `own` if given. OSError: no descriptor is free."""
    sock = socket.socket()
    link = Link(loop, owner, sock, address, codec)
    with suppress(OSError):  # It is in progress, or has failed, which a read will show.
        sock.bind((own, 0))
        sock.connect((address, port))
    return link
