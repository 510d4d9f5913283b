"""New cookies, and the code by which a person carries one to another machine. Pure.

A new cookie is 128 random bits and their hash, as 64 hexadecimal digits. Every release
takes that for a random cookie, and its code needs to hold only the first half.

A code is one number in Crockford's base 32. From the lowest bits up, it holds a check,
the cookie's form, the secret and the serial number. The check makes the number leave a
fixed remainder when divided by a prime. No change within three adjacent characters
keeps that remainder, and any other mistake does so once in a million times.
"""

from __future__ import annotations

import os
import re
from hashlib import sha256

from node.tls.cookie_keys import RANDOM

COOKIE = re.compile(rb"[ -~]{16,1024}")  # a passphrase of the user's own will do
SEED_BYTES = 16
DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
LOOK_ALIKES = str.maketrans("OIL", "011")
DIGIT_BITS, FORM_BITS, CHECK_BITS = 5, 2, 20
PRIME, REMAINDER = 1_048_573, 1  # the largest prime of CHECK_BITS; zeros are no code
SEEDED, UNSEEDED, PASSPHRASE = range(3)  # the forms; releases before 1.6 made UNSEEDED
SECRET_BYTES = {SEEDED: SEED_BYTES, UNSEEDED: 2 * SEED_BYTES}
DIGITS_MIN = 30  # as many as the first cookie of a cluster may need
GROUP_DIGITS = 5


def new_cookie(serial: int = 0) -> bytes:
    """Return a random cookie. The first of a cluster has the serial number 0."""
    return _written(serial, _grown(os.urandom(SEED_BYTES)))


def _grown(seed: bytes) -> bytes:
    return seed + sha256(b"Leoronic cookie" + seed).digest()[:SEED_BYTES]


def _written(serial: int, secret: bytes) -> bytes:
    return (b"%d-" % serial if serial else b"") + secret.hex().encode("ascii")


def serial_of(cookie: bytes) -> int:
    """Return the number in front of a created cookie; 0 for any other text."""
    created = RANDOM.fullmatch(cookie)
    return int(created.group(1) or 0) if created else 0


def code_of(cookie: bytes) -> str:
    """Return a cookie's code, in groups that are joined by dashes."""
    digits = _digits_of(cookie)
    starts = range(0, len(digits), GROUP_DIGITS)
    return "-".join(digits[start : start + GROUP_DIGITS] for start in starts)


def _digits_of(cookie: bytes) -> str:
    form, number = PASSPHRASE, int.from_bytes(cookie, "big")
    if RANDOM.fullmatch(cookie):
        secret = bytes.fromhex(cookie.rpartition(b"-")[2].decode("ascii"))
        form = SEEDED if secret == _grown(secret[:SEED_BYTES]) else UNSEEDED
        size = SECRET_BYTES[form]
        number = serial_of(cookie) << 8 * size | int.from_bytes(secret[:size], "big")
    number = (number << FORM_BITS | form) << CHECK_BITS
    number += (REMAINDER - number) % PRIME
    digits: list[str] = []
    while number or len(digits) < DIGITS_MIN:
        number, digit = divmod(number, len(DIGITS))
        digits.append(DIGITS[digit])
    return "".join(reversed(digits))


def cookie_from(typed: str) -> bytes:
    """Return the cookie that a code stands for, or b'' if it was mistyped."""
    digits = re.sub(r"[\W_]", "", typed.upper()).translate(LOOK_ALIKES)
    if not set(digits) <= set(DIGITS):
        return b""
    number = 0
    for digit in digits:
        number = number << DIGIT_BITS | DIGITS.index(digit)
    number, form = divmod(number >> CHECK_BITS, 1 << FORM_BITS)
    cookie = number.to_bytes((number.bit_length() + 7) // 8, "big")
    if form in SECRET_BYTES and len(cookie) <= 3 * SEED_BYTES:
        serial, number = divmod(number, 1 << 8 * SECRET_BYTES[form])
        secret = number.to_bytes(SECRET_BYTES[form], "big")
        cookie = _written(serial, _grown(secret) if form == SEEDED else secret)
    is_right = COOKIE.fullmatch(cookie) and _digits_of(cookie) == digits
    return cookie if is_right else b""
