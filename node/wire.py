"""The wire format: the handshake, and how frames are laid out and authenticated.

A Codec turns bytes into frames and back. It has no socket and no clock, and does not
know what frames mean. net.py carries its bytes.

The handshake between a client C and a server S has fixed sizes (| joins):

    1  C  hello: magic, version, cluster, node, writer, nonce
    2  S  hello, then the fingerprints of the cookies that it accepts
    3  C  the fingerprint that it chooses, then MAC("client" | messages 1 and 2)
    4  S  MAC("server" | messages 1 and 2)

A frame is: length u32, kind u8, payload, seal. The seal is a MAC of all frames so far,
with a key for this direction of this link. The payload is a JSON object; its field
`body`, if there is one, follows as raw bytes after a NUL.

Invariants (D14)
1. A stranger can send only fixed-size data.
2. No frame is accepted twice, out of order or from another link. The first bad one ends
   the link.

Frames are not encrypted, except for COOKIE.
"""

from __future__ import annotations

import json
import os
import struct
from enum import Enum
from hashlib import blake2b, shake_256
from hmac import compare_digest
from typing import Any, Callable, Dict, NamedTuple, Sequence, Tuple

from node.version import PROTOCOL

MAGIC = b"Leoronic"
HELLO = struct.Struct("!8sH16s8s8s32s")  # the same in every version
HEAD = struct.Struct("!IB")
FINGERPRINT_BYTES, PROOF_BYTES, SEAL_BYTES = 16, 32, 16
COOKIES_MAX = 8  # that a node accepts: the newest, and those in their grace period
ACCEPTED_BYTES = COOKIES_MAX * FINGERPRINT_BYTES
FRAME_BYTES_MAX = 1 << 20  # fits a record with the longest command, escaped

Fields = Dict[str, Any]  # decoded JSON, which the receiver validates
Frame = Tuple[str, Fields]  # a kind and its fields

# The kinds of frames, by number; docs/internals.md describes them. A change after a
# release needs a new PROTOCOL.
KINDS = (
    "HEARTBEAT MEMBER RECORDS GOT PURGED TREE LEAF MARK MARKED OFFER NEWS BYE"
    " OUTPUT OPEN DATA MORE END HOLDS FETCH COOKIE RELEASE"
).split()
STREAMS = frozenset(["OPEN", "DATA", "MORE", "END"])  # for streams.py
SECRET = "COOKIE"  # the kind whose payload is encrypted

_to_json = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode
_from_json = json.JSONDecoder().decode


class Why(NamedTuple):
    """Why there is no link, and what a user can do about it."""

    problem: str
    remedy: str = ""

    def __str__(self) -> str:
        return f"{self.problem}; {self.remedy}" if self.remedy else self.problem


class End(Enum):
    """How a dial, a handshake or a link ended. The value explains it to a user."""

    REFUSED = Why("it refuses connections: no Leoronic runs there")
    SILENT = Why(
        "it doesn't answer: is it on, and Leoronic's port open in its firewall?"
    )
    NOT_OURS = Why("what answers there is not Leoronic")
    WRONG_VERSION = Why(
        "it speaks version {} of Leoronic's protocol, this node version {}",
        "update {} node: copy the newer folder to it and start it again",
    )
    WRONG_COOKIE = Why(
        "it has another cookie", "copy one machine's cookie file to the others"
    )
    SELF = Why("it is this very process")
    COPY = Why(
        "its state directory is a copy", "remove it there, and start that node again"
    )
    STOPPING = Why("it is being stopped")
    EOF = Why("it hung up")  # its process has ended, or is too busy for a stranger
    CLOSED = Why("the link was closed")  # by a BYE, or from this end


class Closed(Exception):
    """The received bytes end the link, for the given reason. They had no effect."""

    def __init__(self, end: End) -> None:
        super().__init__(end)
        self.end = end


class PeerHello(NamedTuple):
    """A process's identity: 16 hexadecimal digits each, which are equal for a ghost."""

    node: str
    writer: str


def mac(cookie: bytes, *parts: bytes) -> bytes:
    """Return a code that only a holder of the cookie can compute."""
    key = blake2b(cookie).digest()  # A cookie may be longer than a key.
    return blake2b(b"".join(parts), key=key, digest_size=PROOF_BYTES).digest()


def fingerprint(cookie: bytes) -> bytes:
    """Return a public name for a cookie, which does not reveal it."""
    return mac(cookie, b"cluster")[:FINGERPRINT_BYTES]


def encode(fields: Fields, most: float = FRAME_BYTES_MAX) -> bytes:
    """Return a frame's payload, or raise ValueError if it is too long."""
    text = _to_json({name: value for name, value in fields.items() if name != "body"})
    payload = text.encode("ascii")
    if "body" in fields:
        payload = b"\0".join([payload, fields["body"]])
    if len(payload) > most:
        raise ValueError("a frame of %d bytes" % len(payload))
    return payload


def decode(payload: bytes) -> Fields:
    """Return the fields of an authenticated payload, or raise Closed."""
    text, has_body, body = payload.partition(b"\0")
    try:
        fields = {**_from_json(text.decode("ascii"))}
    except (RecursionError, TypeError, ValueError):
        raise Closed(End.CLOSED) from None
    if has_body:
        fields["body"] = body
    return fields


def _mask(payload: bytes, key: bytes, previous_seal: bytes) -> bytes:
    """Encrypt or decrypt a payload. No two frames of a link follow the same seal."""
    stream = shake_256(b"mask" + key + previous_seal).digest(len(payload))
    return bytes(a ^ b for a, b in zip(payload, stream))


class Codec:
    """One end of a connection. It takes bytes by `feed`; `out` is to be sent.

    `peer` is set when both ends have proved that they have a common cookie. From then
    on `feed` returns frames, and `seal` makes the bytes of one.
    """

    def __init__(
        self,
        cookie: bytes,
        me: PeerHello,
        is_client: bool,
        former: Sequence[bytes] = (),
    ) -> None:
        """`former` are earlier cookies that are still accepted, the newest first."""
        self.is_client = is_client
        self.peer: PeerHello | None = None
        self.version = PROTOCOL  # the peer's
        self.keys: Sequence[bytes] = ()  # for sending and for receiving
        self._me = self._claimed = me
        self._cookie = cookie  # the one that both ends have, once that is known
        accepted = [cookie, *former][:COOKIES_MAX]
        self._cookies = {fingerprint(each): each for each in accepted}
        ids = bytes.fromhex(me.node), bytes.fromhex(me.writer)
        hello = HELLO.pack(MAGIC, PROTOCOL, fingerprint(cookie), *ids, os.urandom(32))
        self._hello = hello
        self.out = hello if is_client else b""
        self._transcript = b""  # messages 1 and 2
        self._expected = HELLO.size
        self._on_message: Callable[[bytes], None] = self._on_hello
        self._received = bytearray()

    @property
    def needs(self) -> int:
        """How many bytes may be read from a stranger; later ones may be frames."""
        return self._expected - len(self._received)

    def feed(self, data: bytes) -> list[Frame]:
        """Take bytes, at most `needs` from a stranger; return the completed frames.

        Raises Closed if they end the link.
        """
        self._received += data
        if self.peer is not None:
            return self._frames()
        if not self.needs:
            self._on_message(bytes(self._received))
            self._received.clear()
        return []

    def _on_hello(self, hello: bytes) -> None:
        magic, self.version, _, node, writer, _ = HELLO.unpack(hello)
        if magic != MAGIC:
            raise Closed(End.NOT_OURS)
        if not self.is_client:
            self.out = self._hello  # in any case, so that the client sees our version
        if self.version != PROTOCOL:
            raise Closed(End.WRONG_VERSION)
        self._claimed = PeerHello(node.hex(), writer.hex())
        if self.is_client:
            self._transcript = self._hello + hello
            self._expected, self._on_message = ACCEPTED_BYTES, self._on_accepted
        else:
            self.out += b"".join(self._cookies).ljust(ACCEPTED_BYTES, b"\0")
            self._transcript = hello + self.out
            self._expected = FINGERPRINT_BYTES + PROOF_BYTES
            self._on_message = self._on_choice

    def _on_accepted(self, accepted: bytes) -> None:
        """As the client: choose the newest cookie that the server accepts too."""
        self._transcript += accepted
        offsets = range(0, ACCEPTED_BYTES, FINGERPRINT_BYTES)
        theirs = {accepted[at : at + FINGERPRINT_BYTES] for at in offsets}
        chosen = next((name for name in self._cookies if name in theirs), None)
        if chosen is None:
            self.out = bytes(FINGERPRINT_BYTES + PROOF_BYTES)  # The server learns why.
            raise Closed(End.WRONG_COOKIE)
        self._cookie = self._cookies[chosen]
        self.out = chosen + self._codes(b"proof")[0]
        self._expected, self._on_message = PROOF_BYTES, self._on_proof

    def _on_choice(self, message: bytes) -> None:
        """As the server: check the client's proof against the one cookie it names."""
        chosen, proof = message[:FINGERPRINT_BYTES], message[FINGERPRINT_BYTES:]
        if chosen not in self._cookies:
            raise Closed(End.WRONG_COOKIE)
        self._cookie = self._cookies[chosen]
        self._on_proof(proof)

    def _on_proof(self, proof: bytes) -> None:
        ours, theirs = self._codes(b"proof")
        if not compare_digest(proof, theirs):
            raise Closed(End.WRONG_COOKIE)
        if not self.is_client:
            self.out = ours
        if self._claimed.writer == self._me.writer:
            raise Closed(End.SELF)
        if self._claimed.node == self._me.node:
            raise Closed(End.COPY)
        self.begin(self._claimed, self._codes(b"key"))

    def _codes(self, purpose: bytes) -> list[bytes]:
        """Return two codes that only the ends of this handshake know: ours, theirs."""
        sides = [b"client", b"server"] if self.is_client else [b"server", b"client"]
        return [mac(self._cookie, purpose, side, self._transcript) for side in sides]

    def begin(self, peer: PeerHello, keys: Sequence[bytes]) -> None:
        """Switch to frames, with these keys for sending and for receiving."""
        self.peer, self.keys = peer, keys
        self._sent_mac = blake2b(key=keys[0], digest_size=SEAL_BYTES)
        self._received_mac = blake2b(key=keys[1], digest_size=SEAL_BYTES)

    def seal(self, kind: str, payload: bytes) -> bytes:
        """Return the bytes of the next frame. Frames must be sent in this order."""
        if kind == SECRET:
            payload = _mask(payload, self.keys[0], self._sent_mac.digest())
        frame = HEAD.pack(len(payload), KINDS.index(kind)) + payload
        self._sent_mac.update(frame)
        return frame + self._sent_mac.digest()

    def _frames(self) -> list[Frame]:
        """Remove the complete frames from what was received, and return them."""
        data, start, frames = self._received, 0, []
        while len(data) >= start + HEAD.size:
            size, number = HEAD.unpack_from(data, start)
            if size > FRAME_BYTES_MAX or number >= len(KINDS):
                raise Closed(End.CLOSED)
            end = start + HEAD.size + size
            if len(data) < end + SEAL_BYTES:
                break
            kind, frame = KINDS[number], bytes(memoryview(data)[start:end])
            previous_seal = self._received_mac.digest() if kind == SECRET else b""
            self._received_mac.update(frame)
            seal = data[end : end + SEAL_BYTES]
            if not compare_digest(self._received_mac.digest(), seal):
                raise Closed(End.CLOSED)
            payload = frame[HEAD.size :]
            if kind == SECRET:
                payload = _mask(payload, self.keys[1], previous_seal)
            frames.append((kind, decode(payload)))
            start = end + SEAL_BYTES
        del data[:start]
        return frames
