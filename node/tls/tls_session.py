"""One end of the TLS 1.3 that follows the proof of the cookie. It has no socket.

Both ends present the certificate of their cookie, and trust no other. The keys for the
traffic come from an exchange for this link alone, so a recording stays unreadable even
for somebody who learns the cookie later.

Somebody on the path can let the proof pass and then send bytes of their own. So each
flight of the TLS handshake travels as: length u16, flight, seal. The seal is a MAC of
the flights so far, with a key from this link's proof. Ordinary TLS records follow.

Invariants
1. Of the handshake, OpenSSL gets only flights with a correct seal (D14).
2. After it, OpenSSL gets only whole encrypted records, which it authenticates before it
   parses them (D14).
3. The certificate's dates are not compared with any clock (D4).
"""

from __future__ import annotations

import os
import ssl
import struct
from contextlib import ExitStack
from functools import lru_cache
from hashlib import blake2b
from hmac import compare_digest

from node.tls.certificate import certificate_pem, private_key_pem
from node.tls.cookie_keys import SessionKeys
from node.tls.openssl import pipe_with

FLIGHT_HEAD = struct.Struct("!H")
FLIGHT_BYTES_MAX = 8 << 10  # one with a post-quantum key share has about 2 KB
SEAL_BYTES = 16
RECORD_HEAD = struct.Struct("!3sH")  # type and version, and the length
ENCRYPTED = b"\x17\x03\x03"  # the type and version of every encrypted record
PLAIN_BYTES_MAX = 16 << 10  # in one record
RECORD_BYTES_MAX = PLAIN_BYTES_MAX + 256  # RFC 8446, section 5.2
RECORD_EXTRA_BYTES = RECORD_HEAD.size + 17  # with its inner type and its tag
STEP_BYTES = 4 * PLAIN_BYTES_MAX  # encrypted at once; OpenSSL's buffer never shrinks
CONTEXTS_KEPT = 16  # a client's and a server's for each cookie that a node accepts
X509_V_FLAG_NO_CHECK_TIME = 1 << 21  # The module ssl lacks the name.


class NotAuthentic(Exception):
    """The received bytes were not sent by the other end, or not in this order."""


class NotAgreed(Exception):
    """The other end has the cookie, but the TLS handshake with it has failed."""


@lru_cache(CONTEXTS_KEPT)
def context_of(private_key: bytes, is_client: bool) -> ssl.SSLContext:
    """Return OpenSSL's settings for one side of a cookie's links, or raise OSError."""
    context = ssl.SSLContext(
        ssl.PROTOCOL_TLS_CLIENT if is_client else ssl.PROTOCOL_TLS_SERVER
    )
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= X509_V_FLAG_NO_CHECK_TIME
    if not is_client and hasattr(context, "num_tickets"):  # since Python 3.8
        context.num_tickets = 0  # novermin: sessions are never resumed
    certificate = certificate_pem(private_key)
    context.load_verify_locations(cadata=certificate.decode("ascii"))
    with ExitStack() as stack:  # Python takes a key only from a path.
        paths = []
        for content in (certificate, private_key_pem(private_key)):
            pipe = pipe_with(content)
            stack.callback(os.close, pipe)
            paths.append(f"/proc/self/fd/{pipe}")
        context.load_cert_chain(paths[0], paths[1])
    return context


class TlsSession:
    """Bytes enter by `decrypt`. Until `is_up`, `take_flights` has what to send."""

    def __init__(self, keys: SessionKeys, is_client: bool) -> None:
        self.is_up = False
        self._input = ssl.MemoryBIO()
        self._output = ssl.MemoryBIO()
        context = context_of(keys.private_key, is_client)
        self.tls = context.wrap_bio(self._input, self._output, not is_client)
        self._own_seal = blake2b(key=keys.sending, digest_size=SEAL_BYTES)
        self._their_seal = blake2b(key=keys.receiving, digest_size=SEAL_BYTES)
        self._flights = b""
        self._rest = b""  # the beginning of a flight or of a record

    def take_flights(self) -> bytes:
        """Return the part of the handshake that is to be sent now."""
        flights = self._flights
        self._flights = b""
        return flights

    def encrypt(self, *parts: bytes) -> bytes:
        """Return the records for some bytes. They must be sent in this order."""
        records = []
        for plain in parts:
            for at in range(0, len(plain), STEP_BYTES):
                self.tls.write(memoryview(plain)[at : at + STEP_BYTES])
                records.append(self._output.read())
        return b"".join(records)

    def lacking(self, plain_bytes: int) -> int:
        """Return how much must arrive at least, for so many more plain bytes."""
        records = -(-plain_bytes // PLAIN_BYTES_MAX)
        return plain_bytes + records * RECORD_EXTRA_BYTES - len(self._rest)

    def decrypt(self, data: bytes, plain: bytearray) -> None:
        """Take received bytes, and append what they mean to `plain`.

        A client's first call, without bytes, begins the handshake. Raises NotAuthentic
        or NotAgreed, after which the session is of no use.
        """
        if not self.is_up:
            self._continue_handshake()
        view = memoryview(self._rest + data)
        while view:
            used = self._record(view, plain) if self.is_up else self._flight(view)
            if not used:
                break
            view = view[used:]
        self._rest = bytes(view)

    def _flight(self, view: memoryview) -> int:
        """Handle the first flight, and return its size; 0 if it is incomplete."""
        if len(view) < FLIGHT_HEAD.size:
            return 0
        end = FLIGHT_HEAD.size + int(FLIGHT_HEAD.unpack_from(view)[0])
        if end > FLIGHT_BYTES_MAX:
            raise NotAuthentic
        if len(view) < end + SEAL_BYTES:
            return 0
        self._their_seal.update(view[:end])
        if not compare_digest(self._their_seal.digest(), view[end : end + SEAL_BYTES]):
            raise NotAuthentic
        self._input.write(view[FLIGHT_HEAD.size : end])
        self._continue_handshake()
        return end + SEAL_BYTES

    def _continue_handshake(self) -> None:
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            self._seal_flight()
        except ssl.SSLError as error:
            self._seal_flight()  # OpenSSL's alert, so that both ends know
            raise NotAgreed(error.reason) from None
        else:
            self.is_up = True
            # The client sends the last flight. The tickets that a server on Python 3.7
            # has now are records, and leave with its first frame.
            if not self.tls.server_side:
                self._seal_flight()

    def _seal_flight(self) -> None:
        if self._output.pending:
            flight = FLIGHT_HEAD.pack(self._output.pending) + self._output.read()
            self._own_seal.update(flight)
            self._flights += flight + self._own_seal.digest()

    def _record(self, view: memoryview, plain: bytearray) -> int:
        """Decrypt the first record, and return its size; 0 if it is incomplete."""
        if len(view) < RECORD_HEAD.size:
            return 0
        kind, size = RECORD_HEAD.unpack_from(view)
        if kind != ENCRYPTED or size > RECORD_BYTES_MAX:
            raise NotAuthentic
        end = RECORD_HEAD.size + int(size)
        if len(view) < end:
            return 0
        self._input.write(view[:end])
        try:
            content = self.tls.read(min(size, PLAIN_BYTES_MAX))
        except ssl.SSLWantReadError:  # It was for OpenSSL itself, such as a ticket.
            return end
        except ssl.SSLError:
            raise NotAuthentic from None
        if not content:  # Links end with a BYE, never in the manner of TLS.
            raise NotAuthentic
        plain += content
        return end
