"""What nodes say to each other, and one connection over which they say it.

    Codec   bytes to frames and back: no socket, no clock
    Link    one connection: its socket, what waits to be sent, how it ended

Rules. How frames are made and sealed is written here and nowhere else. Nothing here
knows what a frame is for, but BYE and which ones may wait. Nothing blocks.

A link gets the loop and an owner, and tells that what happens: `on_peer(link)` once the
other end has proved itself, `on_frame(link, kind, fields)`, `on_ended(link)` once. The
owner calls `flush` at the end of each turn.

Handshake (client C, server S; | joins; sizes are fixed):
    1  C  hello_c: magic version cluster node writer nonce
    2  S  hello_s
    3  C  MAC("client" | hello_c | hello_s), keyed with the cookie
    4  S  MAC("server" | hello_c | hello_s)
Frame: length u32, kind u8, payload, seal. The seal is a MAC of all frames so far, with
a key of this direction of this link. Payload: a JSON object; the field `body`, if there
is one, follows behind a NUL, as bytes.

Invariants (D14). What a stranger sends has a fixed size, and costs one socket for
HANDSHAKE_S. No frame is taken twice, out of order, or from another link; the first bad
one ends the link. A peer that reads nothing costs a bounded queue. A heartbeat waits
for what is on the wire already, never for what waits.

Not done: secrecy (the LAN can read all but the cookie), IPv6.
"""

from __future__ import annotations

import errno
import json
import os
import socket
import struct
from _blake2 import blake2b  # hashlib loads OpenSSL: 3.5 MiB
from collections import deque
from contextlib import suppress
from enum import Enum
from itertools import count
from typing import Any, Dict, Iterable, NamedTuple, Sequence, Tuple

DEAD_S = 4.8  # without a frame; also TCP_USER_TIMEOUT: 5 s with what follows
DIAL_S = 2.0  # to connect and prove oneself; a lost SYN is sent again after 1 s
HANDSHAKE_S = 3.0  # for who connects, in all: a drip of bytes gains nothing

FRAME_BYTES_MAX = 1 << 20  # a record with the longest command, escaped, fits
PIECE_BYTES = 16 << 10  # on its way at once: 2 s at 64 kbit/s don't look like death
SEND_BUFFER_BYTES = 64 << 10  # fills 100 Mbit/s at 5 ms
WAITING_BYTES_MAX = 4 << 20  # a peer so far behind is closed; comparing makes it good
SMALL_BYTES = 1000  # of a stream's answer that needn't wait behind files
READ_BYTES = 120 << 10  # at a time; from 128 KiB on, malloc asks the kernel each time

OPTIONS = (
    (socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES),
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(DEAD_S * 1000)),
    # What the kernel holds unsent is all that a heartbeat waits for.
    (socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, PIECE_BYTES),
    # A switch without jumbo frames, or a tunnel, may drop what is large, and tell
    # nobody (FIELD F19). So segments are as small as QUIC's.
    (socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1200),
)

Fields = Dict[str, Any]
Frame = Tuple[str, Fields]  # its kind, and what it says

# The kinds of frames, by their numbers; a change needs a new VERSION. What each says
# and means stands in cluster/README.md.
KINDS = (
    "HEARTBEAT MEMBER RECORDS GOT PURGED TREE LEAF MARK MARKED OFFER NEWS BYE"
    " OUTPUT OPEN DATA MORE END"
).split()
STREAMS = frozenset(["OPEN", "DATA", "MORE", "END"])  # not the core's


class End(Enum):
    """How a dial, a handshake or a link ended; the value is the words for a user."""

    REFUSED = "it refuses connections: no Leoronic runs there"
    SILENT = "it doesn't answer: is it on, and Leoronic's port open in its firewall?"
    NOT_OURS = "what answers there is not Leoronic"
    WRONG_VERSION = (
        "it speaks version {} of Leoronic's protocol, this node version {}; "
        "update {} node: copy the newer folder to it and start it again"
    )
    WRONG_COOKIE = "it has another cookie; copy one machine's cookie file to the others"
    SELF = "it is this very process"
    COPY = "its state directory is a copy; remove it there, and start that node again"
    STOPPING = "it is being stopped"
    EOF = "it hung up"  # its process has ended, or is too busy for a stranger
    CLOSED = "the link was closed"  # it said so, or it is closed here


ENDS = {errno.ECONNREFUSED: End.REFUSED, errno.ECONNRESET: End.EOF}  # others: SILENT


# --- the codec ------------------------------------------------------------------------

MAGIC = b"Leoronic"
VERSION = 9  # of all this; versions that differ don't talk to each other
HELLO = struct.Struct("!8sH16s8s8s32s")  # the same in every version
HEAD = struct.Struct("!IB")
PROOF_BYTES, SEAL_BYTES = 32, 16

_to_json = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode
_from_json = json.JSONDecoder().decode


class Closed(Exception):
    """What came ends the link, as the End says that it has; nothing of it happened."""


class Hello(NamedTuple):
    """Who speaks: 16 lower-case hexadecimal digits each, the same ones for a ghost."""

    node: str
    writer: str


def mac(cookie: bytes, *parts: bytes) -> bytes:
    """Give the code that only who has the cookie can make."""
    key = blake2b(cookie).digest()  # a cookie may be longer than a key
    return bytes(blake2b(b"".join(parts), key=key, digest_size=PROOF_BYTES).digest())


def fingerprint(cookie: bytes) -> bytes:
    """Give the cluster's public name, which doesn't give the cookie away."""
    return mac(cookie, b"cluster")[:16]


def encode(fields: Fields, most: float = FRAME_BYTES_MAX) -> bytes:
    """Give a frame's payload; ValueError: it is too long."""
    text = _to_json({name: x for name, x in fields.items() if name != "body"})
    body = [fields["body"]] if "body" in fields else []
    payload = b"\0".join([text.encode("ascii"), *body])
    if len(payload) > most:
        raise ValueError("a frame of %d bytes" % len(payload))
    return payload


def decode(payload: bytes) -> Fields:
    """Give the fields of an authentic payload, or raise Closed."""
    text, has_body, body = payload.partition(b"\0")
    try:
        fields = {**_from_json(text.decode("ascii"))}
    except (RecursionError, TypeError, ValueError):
        raise Closed(End.CLOSED) from None
    if has_body:
        fields["body"] = body
    return fields


class Codec:
    """One end of a connection. It takes bytes by `feed`; `out` is to be sent at once.

    `peer` is set when both ends have proved that they have the cookie. From then on
    `feed` gives frames, and `seal` makes the bytes of one.
    """

    def __init__(self, cookie: bytes, me: Hello, is_client: bool) -> None:
        self.is_client = is_client
        self.peer: Hello | None = None
        self.version = VERSION  # the peer's
        self.keys: Sequence[bytes] = ()  # for sending, for receiving
        self._cookie, self._cluster, self._me = cookie, fingerprint(cookie), me
        ids = bytes.fromhex(me.node), bytes.fromhex(me.writer)
        self._hello = HELLO.pack(MAGIC, VERSION, self._cluster, *ids, os.urandom(32))
        self.out = self._hello if is_client else b""
        self._hellos = b""  # both, the client's first
        self._claimed = me
        self._in = bytearray()

    @property
    def needs(self) -> int:
        """How many bytes of a stranger may be read: what follows may be frames."""
        return (PROOF_BYTES if self._hellos else HELLO.size) - len(self._in)

    def feed(self, data: bytes) -> list[Frame]:
        """Take bytes (of a stranger at most `needs`); give whole frames. Or Closed."""
        self._in += data
        if self.peer is not None:
            return self._frames()
        if not self.needs:
            take = self._on_proof if self._hellos else self._on_hello
            take(bytes(self._in))
        return []

    def _on_hello(self, hello: bytes) -> None:
        magic, self.version, cluster, node, writer, _ = HELLO.unpack(hello)
        if magic != MAGIC:
            raise Closed(End.NOT_OURS)
        if not self.is_client:
            self.out = self._hello  # in any case, so that the other end can judge, too
        if self.version != VERSION:
            raise Closed(End.WRONG_VERSION)
        self._claimed = Hello(node.hex(), writer.hex())
        if cluster != self._cluster:
            raise Closed(End.WRONG_COOKIE)
        pair = (self._hello, hello) if self.is_client else (hello, self._hello)
        self._hellos = b"".join(pair)
        self._in.clear()
        if self.is_client:
            self.out, _ = self._codes(b"proof")

    def _on_proof(self, proof: bytes) -> None:
        # Time tells nothing of a wrong guess: the next one has another hello to prove.
        ours, theirs = self._codes(b"proof")
        if proof != theirs:
            raise Closed(End.WRONG_COOKIE)
        if not self.is_client:
            self.out = ours
        if self._claimed.writer == self._me.writer:
            raise Closed(End.SELF)
        if self._claimed.node == self._me.node:
            raise Closed(End.COPY)
        self.begin(self._claimed, self._codes(b"key"))

    def _codes(self, what: bytes) -> list[bytes]:
        """Give what only the two ends of this handshake can know: our code, theirs."""
        sides = [b"client", b"server"] if self.is_client else [b"server", b"client"]
        return [mac(self._cookie, what, side, self._hellos) for side in sides]

    def begin(self, peer: Hello, keys: Sequence[bytes]) -> None:
        """Go on with frames; the keys are for sending and for receiving."""
        self.peer, self.keys = peer, keys
        self._in.clear()
        self._said = blake2b(key=keys[0], digest_size=SEAL_BYTES)
        self._heard = blake2b(key=keys[1], digest_size=SEAL_BYTES)

    def seal(self, kind: str, payload: bytes) -> bytes:
        """Give the next frame's bytes; they must be sent in this very order."""
        frame = HEAD.pack(len(payload), KINDS.index(kind)) + payload
        self._said.update(frame)
        return frame + bytes(self._said.digest())

    def _frames(self) -> list[Frame]:
        """Take the frames that are whole."""
        data, at, frames = self._in, 0, []
        while len(data) >= at + HEAD.size:
            size, number = HEAD.unpack_from(data, at)
            if size > FRAME_BYTES_MAX or number >= len(KINDS):
                raise Closed(End.CLOSED)
            end = at + HEAD.size + size
            if len(data) < end + SEAL_BYTES:
                break
            frame = bytes(memoryview(data)[at:end])
            self._heard.update(frame)
            if self._heard.digest() != data[end : end + SEAL_BYTES]:
                raise Closed(End.CLOSED)
            frames.append((KINDS[number], decode(frame[HEAD.size :])))
            at = end + SEAL_BYTES
        del self._in[:at]
        return frames


# --- one connection -------------------------------------------------------------------

NUMBERS = count(1)


class Link:
    """A connection to one node: dialling, handshake, then frames both ways.

    `node` and `writer` say who is there once it has proved itself; `ended` is set once
    all is over. What `send` gets leaves at the next `flush`: heartbeats, then all else
    in its order, and last the bytes of streams, a piece at a time.
    """

    is_expendable = True  # a bug in handling what it says costs the link, no more

    def __init__(
        self, loop: Any, owner: Any, sock: socket.socket, address: str, codec: Codec
    ) -> None:
        self.address = address  # the other end's
        self.here = ""  # this end's, once it is authenticated
        self.name = "link%d" % next(NUMBERS)  # no other one's
        self.codec, self.is_dialled = codec, codec.is_client
        self.node, self.writer = codec.peer or ("", "")
        self.ended: End | None = None
        self.bulk: deque[Frame] = deque()
        self._loop, self._owner, self._sock = loop, owner, sock
        self._is_leaving = False
        self._waiting: deque[tuple[str, bytes]] = deque()
        self._waiting_bytes = 0
        self._wire = bytearray()  # what is on it must go in this order
        self._wait(DIAL_S if self.is_dialled else HANDSHAKE_S)
        sock.setblocking(False)
        for option in OPTIONS:
            sock.setsockopt(*option)
        self.watch()

    @property
    def owes(self) -> bool:
        """Whether frames are on their way out, bulk that hasn't begun not counted."""
        return self.ended is None and bool(self._wire or self._waiting)

    @property
    def why(self) -> str:
        """Why it has ended, in words for a user."""
        theirs, words = self.codec.version, str((self.ended or End.CLOSED).value)
        return words.format(theirs, VERSION, "this" if theirs > VERSION else "that")

    @property
    def how(self) -> str:
        """How it has ended, in one word: stopping, eof, silent, refused, ..."""
        return (self.ended or End.CLOSED).name.lower()

    # --- sending ----------------------------------------------------------------------

    def send(self, kind: str, fields: Fields) -> None:
        """Queue a frame, unless it is too long. A BYE ends the link."""
        if self.ended is not None or self._is_leaving:
            return
        if kind in ("DATA", "END") and fields["at"] + len(fields["body"]) > SMALL_BYTES:
            self.bulk.append((kind, fields))
            return self.watch()
        try:
            payload = encode(fields)
        except ValueError as problem:  # the record of a peer, a little too long
            self._loop.log("%s can't be sent: %s" % (kind, problem))
            return
        self._waiting_bytes += len(payload)
        put = self._waiting.appendleft if kind == "HEARTBEAT" else self._waiting.append
        put((kind, payload))
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self.close()
        elif kind == "BYE":
            self._is_leaving = True
            self.flush()

    def bye(self) -> None:
        """Say that we leave, and close once that is sent."""
        self.send("BYE", {"why": "closing"})

    def flush(self) -> None:
        """Send what the kernel takes now; the loop sends the rest as it takes more."""
        if self.ended is not None:
            return
        self._wire += self.codec.out  # the handshake's
        self.codec.out = b""
        while self._waiting and len(self._wire) < PIECE_BYTES:
            kind, payload = self._waiting.popleft()
            self._waiting_bytes -= len(payload)
            self._wire += self.codec.seal(kind, payload)
        if self.bulk and not (self._wire or self._is_leaving):
            kind, fields = self.bulk.popleft()
            self._wire += self.codec.seal(kind, encode(fields))
        # An error ends nothing here: there may be a BYE to be read before the end.
        with suppress(OSError):
            del self._wire[: self._sock.send(self._wire)]
        if self._is_leaving and not self.owes:
            self.close()
        else:
            self.watch()

    def watch(self) -> None:
        """Have the loop look after it, for writing where something waits."""
        waits = self._wire or self._waiting or self.codec.out or self.bulk
        on_write = self.flush if waits else None
        self._loop.watch(self._sock.fileno(), self.on_readable, on_write)

    # --- receiving --------------------------------------------------------------------

    def on_readable(self) -> None:
        """Take what has come."""
        try:
            data = self._sock.recv(READ_BYTES if self.node else self.codec.needs)
            if not data:
                raise Closed(End.EOF)
            frames = self.codec.feed(data)
        except BlockingIOError:
            return
        except OSError as problem:
            return self.close(ENDS.get(problem.errno or 0, End.SILENT))
        except Closed as closed:
            self.flush()
            return self.close(*closed.args)
        if self.node:
            return self._take(frames)
        self.flush()
        if self.codec.peer is not None:
            self.node, self.writer = self.codec.peer
            self.here = self._sock.getsockname()[0]
            self._wait(DEAD_S)
            self._owner.on_peer(self)

    def _take(self, frames: list[Frame]) -> None:
        if frames and not self._is_leaving:
            self._wait(DEAD_S)
        for kind, fields in frames:
            if kind == "BYE":
                is_stopping = fields.get("why") == "stopping"
                self.close(End.STOPPING if is_stopping else End.CLOSED)
            elif self.ended is None and not self._is_leaving:
                self._owner.on_frame(self, kind, fields)

    # --- the end ----------------------------------------------------------------------

    def _wait(self, seconds: float) -> None:
        """Let the other end say something within so long, or be taken for dead."""
        self._loop.timers[self.close] = self._loop.clock() + seconds

    def close(self, end: End = End.SILENT) -> None:
        """Close at once, and tell the owner; the first reason given stays."""
        if self.ended is None:
            self.give()[0].close()
            self.ended = end
            self._owner.on_ended(self)

    def give(self) -> tuple[socket.socket, Any]:
        """Give away a link that has just begun: its socket, and what `adopt` needs.

        The owner isn't told of an end; here the socket is to be closed by who got it.
        """
        self.ended = End.CLOSED
        self._loop.timers.pop(self.close, None)
        self._loop.unwatch(self._sock.fileno())
        return self._sock, (self.name, self.address, self.codec.peer, self.codec.keys)


def adopt(loop: Any, owner: Any, sock: socket.socket, ticket: Any) -> Link:
    """Go on with a link that another process has begun (`Link.give`)."""
    name, address, peer, keys = ticket
    codec = Codec(b"", peer, False)
    codec.begin(peer, keys)
    link = Link(loop, owner, sock, address, codec)
    link.name = name
    return link


def flush(links: Iterable[Link]) -> None:
    """Send what can be sent at once."""
    for link in [link for link in links if link.owes]:
        link.flush()


def dial(
    loop: Any, owner: Any, address: str, port: int, codec: Codec, own: str = ""
) -> Link:
    """Start to connect, from `own` if given. OSError: no descriptor is free."""
    sock = socket.socket()
    link = Link(loop, owner, sock, address, codec)
    with suppress(OSError):  # It takes time; or there is no way, as reading will tell.
        sock.bind((own, 0))
        sock.connect((address, port))
    return link
