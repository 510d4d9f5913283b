"""The wire format: the proof of the cookie, and the layout of frames.

A Codec turns bytes into frames and back. It has no socket and no clock, and does not
know what frames mean. net.py carries its bytes.

The proof between a client C and a server S has fixed sizes (| joins):

    1  C  hello: magic, version, cluster, node, writer, nonce
    2  S  hello, then the fingerprints of the cookies that it accepts
    3  C  the fingerprint that it chooses, then MAC("client" | messages 1 and 2)
    4  S  MAC("server" | messages 1 and 2)

Then TLS 1.3 begins (node/tls/), and carries the frames. A frame is: length u32, kind
u8, payload. The payload is a JSON object; its field `body`, if there is one, follows as
raw bytes after a NUL.

Invariants (D14, D21)
1. A stranger can send only fixed-size data.
2. No frame is accepted twice, out of order or from another link. The first bad one ends
   the link.
3. No frame is sent or accepted without TLS. There is no other mode to fall back to.
"""

from __future__ import annotations

import json
import os
import struct
from enum import Enum
from hmac import compare_digest
from typing import TYPE_CHECKING, Any, Callable, Dict, Sequence, Tuple

from node.tls.cookie_keys import CODE_BYTES, FINGERPRINT_BYTES, SessionKeys, key_of
from node.version import PROTOCOL
from records.compat import NamedTuple

if TYPE_CHECKING:
    from node.tls.tls_session import TlsSession

MAGIC = b"Leoronic"
HELLO = struct.Struct("!8sH16s8s8s32s")  # the same in every version
HEAD = struct.Struct("!IB")
PROOF_BYTES = CODE_BYTES
COOKIES_MAX = 8  # that a node accepts: the newest, and those in their grace period
ACCEPTED_BYTES = COOKIES_MAX * FINGERPRINT_BYTES
FRAME_BYTES_MAX = 1 << 20  # fits a record with the longest command, escaped

Fields = Dict[str, Any]  # decoded JSON, which the receiver validates
Frame = Tuple[str, Fields]  # a kind and its fields

# The kinds of frames, by number; links.md describes them. A change after a
# release needs a new PROTOCOL.
KINDS = (
    "HEARTBEAT MEMBER RECORDS GOT PURGED TREE LEAF MARK MARKED OFFER NEWS BYE"
    " OUTPUT OPEN DATA MORE END HOLDS FETCH COOKIE RELEASE"
).split()
STREAMS = frozenset(["OPEN", "DATA", "MORE", "END"])  # for streams.py

_to_json = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode
_from_json = json.JSONDecoder().decode


class LinkProblem(NamedTuple):
    """Why there is no link, and what a user can do about it."""

    problem: str
    remedy: str = ""

    def __str__(self) -> str:
        return f"{self.problem}; {self.remedy}" if self.remedy else self.problem


class LinkEnd(Enum):
    """How a dial, a handshake or a link ended. The value explains it to a user."""

    REFUSED = LinkProblem("it refuses connections: no Leoronic runs there")
    SILENT = LinkProblem(
        "it doesn't answer: is it on, and Leoronic's port open in its firewall?"
    )
    NOT_OURS = LinkProblem("what answers there is not Leoronic")
    WRONG_VERSION = LinkProblem(
        "it speaks version {} of Leoronic's protocol, this node version {}",
        "update {} node: copy the newer folder to it and start it again",
    )
    WRONG_COOKIE = LinkProblem(
        "it has another cookie",
        "to join the two without losing a task, stop one, remove its file "
        ".leoronic_cookie (in Leoronic's folder, and any in the home directory), and "
        "start it again in a terminal. It then asks for the other's code",
    )
    NO_TLS = LinkProblem(
        "it has the cookie, but encryption could not be agreed with it",
        "both nodes need a Python whose module ssl has OpenSSL 1.1.1 or newer",
    )
    SELF = LinkProblem("it is this very process")
    COPY = LinkProblem(
        "its state directory is a copy", "remove it there, and start that node again"
    )
    STOPPING = LinkProblem("it is being stopped")
    EOF = LinkProblem(
        "it hung up"
    )  # its process has ended, or is too busy for a stranger
    CLOSED = LinkProblem("the link was closed")  # by a BYE, or from this end


class Closed(Exception):
    """The received bytes end the link, for the given reason. They had no effect."""

    def __init__(self, end: LinkEnd) -> None:
        super().__init__(end)
        self.end = end


class PeerHello(NamedTuple):
    """A process's identity: 16 hexadecimal digits each, which are equal for a ghost."""

    node: str
    writer: str


def encode(fields: Fields, most: float = FRAME_BYTES_MAX) -> bytes:
    """Return a frame's payload, or raise ValueError if it is too long."""
    text = _to_json({name: value for name, value in fields.items() if name != "body"})
    payload = text.encode("ascii")
    if "body" in fields:
        payload = b"\0".join([payload, fields["body"]])
    if len(payload) > most:
        raise ValueError("a frame of %d bytes" % len(payload))
    return payload


def decode(data: bytes | bytearray, start: int = 0, end: int | None = None) -> Fields:
    """Return the fields of an authenticated payload, or raise Closed."""
    body_at = data.find(b"\0", start, end) + 1
    text = data[start : body_at - 1 if body_at else end]
    try:
        fields = {**_from_json(text.decode("ascii"))}
    except (RecursionError, TypeError, ValueError):
        raise Closed(LinkEnd.CLOSED) from None
    if body_at:
        fields["body"] = bytes(memoryview(data)[body_at:end])
    return fields


class Codec:
    """One end of a connection. It takes bytes by `feed`; `out` is to be sent.

    `peer` and `keys` are set when both ends have proved that they have a common cookie.
    A server's TLS begins only with the next bytes, so another process can take over
    until then. Once `is_up`, `feed` returns frames, and `seal` makes the bytes of one.
    """

    keys: SessionKeys

    def __init__(
        self,
        cookie: bytes,
        me: PeerHello,
        is_client: bool,
        former: Sequence[bytes] = (),
    ) -> None:
        """`former` are earlier cookies that are still accepted, the newest first."""
        self.is_client = is_client
        self.is_up = False
        self.peer: PeerHello | None = None
        self.version = PROTOCOL  # the peer's
        self.session: TlsSession | None = None
        self._me = self._claimed = me
        self._key = key_of(cookie)  # the one that both ends have, once that is known
        accepted = map(key_of, [cookie, *former][:COOKIES_MAX])
        self._accepted = {key.fingerprint: key for key in accepted}
        ids = bytes.fromhex(me.node), bytes.fromhex(me.writer)
        hello = HELLO.pack(MAGIC, PROTOCOL, self._key.fingerprint, *ids, os.urandom(32))
        self._hello = hello
        self.out = hello if is_client else b""
        self._transcript = b""  # messages 1 and 2
        self._expected = HELLO.size
        self._on_message: Callable[[bytes], None] = self._on_hello
        self._received = bytearray()

    @classmethod
    def after_proof(cls, peer: PeerHello, keys: SessionKeys) -> Codec:
        """Return a server's codec for a link whose proof another process has made."""
        codec = cls(b"0" * 64, peer, is_client=False)  # This cookie is never used.
        codec.peer = peer
        codec.keys = keys
        return codec

    @property
    def needs(self) -> int:
        """How many bytes may be read from a stranger; later ones belong to TLS."""
        return self._expected - len(self._received)

    @property
    def lacking(self) -> int:
        """How many more bytes the frame that has begun takes at least."""
        if self.session is None or len(self._received) < HEAD.size:
            return 0
        size: int = HEAD.size + HEAD.unpack_from(self._received)[0]
        return self.session.lacking(size - len(self._received))

    def feed(self, data: bytes) -> list[Frame]:
        """Take bytes, at most `needs` from a stranger; return the completed frames.

        Raises Closed if they end the link.
        """
        if self.peer is not None:
            self._decrypt(data)
            return self._frames()
        self._received += data
        if not self.needs:
            message = bytes(self._received)
            self._received.clear()
            self._on_message(message)
        return []

    def _on_hello(self, hello: bytes) -> None:
        magic, self.version, _, node, writer, _ = HELLO.unpack(hello)
        if magic != MAGIC:
            raise Closed(LinkEnd.NOT_OURS)
        if not self.is_client:
            self.out = self._hello  # in any case, so that the client sees our version
        if self.version != PROTOCOL:
            raise Closed(LinkEnd.WRONG_VERSION)
        self._claimed = PeerHello(node.hex(), writer.hex())
        if self.is_client:
            self._transcript = self._hello + hello
            self._expected, self._on_message = ACCEPTED_BYTES, self._on_accepted
        else:
            self.out += b"".join(self._accepted).ljust(ACCEPTED_BYTES, b"\0")
            self._transcript = hello + self.out
            self._expected = FINGERPRINT_BYTES + PROOF_BYTES
            self._on_message = self._on_choice

    def _on_accepted(self, accepted: bytes) -> None:
        """As the client: choose the newest cookie that the server accepts too."""
        self._transcript += accepted
        offsets = range(0, ACCEPTED_BYTES, FINGERPRINT_BYTES)
        theirs = {accepted[at : at + FINGERPRINT_BYTES] for at in offsets}
        chosen = next((name for name in self._accepted if name in theirs), None)
        if chosen is None:
            self.out = bytes(FINGERPRINT_BYTES + PROOF_BYTES)  # The server learns why.
            raise Closed(LinkEnd.WRONG_COOKIE)
        self._key = self._accepted[chosen]
        self.out = chosen + self._codes(b"proof")[0]
        self._expected, self._on_message = PROOF_BYTES, self._on_proof

    def _on_choice(self, message: bytes) -> None:
        """As the server: check the client's proof against the one cookie it names."""
        chosen = message[:FINGERPRINT_BYTES]
        proof = message[FINGERPRINT_BYTES:]
        if chosen not in self._accepted:
            raise Closed(LinkEnd.WRONG_COOKIE)
        self._key = self._accepted[chosen]
        self._on_proof(proof)

    def _on_proof(self, proof: bytes) -> None:
        ours, theirs = self._codes(b"proof")
        if not compare_digest(proof, theirs):
            raise Closed(LinkEnd.WRONG_COOKIE)
        if not self.is_client:
            self.out = ours
        if self._claimed.writer == self._me.writer:
            raise Closed(LinkEnd.SELF)
        if self._claimed.node == self._me.node:
            raise Closed(LinkEnd.COPY)
        self.peer = self._claimed
        self.keys = SessionKeys(self._key.private_key, *self._codes(b"key"))
        if self.is_client:
            self._decrypt(b"")

    def _codes(self, purpose: bytes) -> list[bytes]:
        """Return two codes that only the ends of this handshake know: ours, theirs."""
        sides = [b"client", b"server"] if self.is_client else [b"server", b"client"]
        return [self._key.code(purpose, side, self._transcript) for side in sides]

    def _decrypt(self, data: bytes) -> None:
        """Pass bytes to TLS, which begins with the first call."""
        from node.tls import tls_session  # Programs without links do not load OpenSSL.

        if self.session is None:
            self.session = tls_session.TlsSession(self.keys, self.is_client)
        try:
            self.session.decrypt(data, self._received)
        except tls_session.NotAuthentic:
            raise Closed(LinkEnd.CLOSED) from None
        except tls_session.NotAgreed:
            raise Closed(LinkEnd.NO_TLS) from None
        finally:
            self.out += self.session.take_flights()
        self.is_up = self.session.is_up

    def seal(self, kind: str, payload: bytes, rest: bytes = b"") -> bytes:
        """Return the bytes of the next frame. Frames must be sent in this order.

        `rest` continues the payload, which saves joining the two.
        """
        assert self.session is not None and self.is_up
        head = HEAD.pack(len(payload) + len(rest), KINDS.index(kind))
        return self.session.encrypt(head + payload, rest)

    def _frames(self) -> list[Frame]:
        """Remove the complete frames from what was received, and return them."""
        data = self._received
        start = 0
        frames = []
        while len(data) >= start + HEAD.size:
            size, number = HEAD.unpack_from(data, start)
            if size > FRAME_BYTES_MAX or number >= len(KINDS):
                raise Closed(LinkEnd.CLOSED)
            end = start + HEAD.size + size
            if len(data) < end:
                break
            frames.append((KINDS[number], decode(data, start + HEAD.size, end)))
            start = end
        del data[:start]
        return frames
