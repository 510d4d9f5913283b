"""What follows from a cookie: its secret codes, and its public fingerprint.

Beacons broadcast the fingerprint, so anybody can test guesses against it. That is
hopeless for the 128 random bits that a node creates. Any other cookie counts as a
passphrase and is stretched first, which makes a guess as slow as a node's start.
"""

from __future__ import annotations

import re
from functools import lru_cache
from hashlib import blake2b, pbkdf2_hmac

from records.compat import NamedTuple

CODE_BYTES, FINGERPRINT_BYTES = 32, 16
# As a node creates it, or with the serial number that leoronic_new_cookie adds.
RANDOM = re.compile(rb"(?:([1-9][0-9]{0,8})-)?[0-9a-f]{64}")
STRETCH_ROUNDS = 600_000  # OWASP's figure of 2023 for PBKDF2 with SHA-256
STRETCH_SALT = b"Leoronic passphrase"  # Nodes that have never met share no other.
KEYS_KEPT = 32  # more than a process uses at a time, so none is stretched twice


def _code(secret: bytes, text: bytes) -> bytes:
    key = blake2b(secret).digest()  # A cookie may be longer than a key.
    return blake2b(text, key=key, digest_size=CODE_BYTES).digest()


class CookieKey(NamedTuple):
    """A cookie, ready for use."""

    secret: bytes
    fingerprint: bytes

    def code(self, *parts: bytes) -> bytes:
        """Return a code for a text, which only a holder of the cookie can compute."""
        return _code(self.secret, b"".join(parts))

    @property
    def private_key(self) -> bytes:
        """The key of the certificate. It does not reveal the cookie."""
        return self.code(b"certificate")


class SessionKeys(NamedTuple):
    """What one end needs for TLS after a proof. They do not reveal the cookie."""

    private_key: bytes
    sending: bytes  # for the seals of this link's handshake
    receiving: bytes


@lru_cache(KEYS_KEPT)
def key_of(cookie: bytes) -> CookieKey:
    """Return a cookie's key. The first call for a passphrase may take seconds."""
    secret = cookie
    if not RANDOM.fullmatch(cookie):
        secret = pbkdf2_hmac("sha256", cookie, STRETCH_SALT, STRETCH_ROUNDS)
    return CookieKey(secret, _code(secret, b"cluster")[:FINGERPRINT_BYTES])
