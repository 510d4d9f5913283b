"""Signing with Ed25519, as section 5.1 of RFC 8032 defines it.

The standard library can use a certificate but cannot write one, and this is the part
that it lacks. It runs once for each cookie. Its time depends on the key, so it must
never sign anything that another machine has chosen or can ask for again.
"""

from __future__ import annotations

from hashlib import sha512
from typing import Tuple

from records.compat import NamedTuple

FIELD = (1 << 255) - 19  # coordinates are integers modulo this prime
GROUP = (1 << 252) + 0x14DEF9DEA2F79CD65812631A5CF5D3ED  # the base point's order
BYTES = 32  # of a key, of a number and of a point

# (X, Y, Z, T) stands for x = X/Z and y = Y/Z, with x * y = T/Z.
Point = Tuple[int, int, int, int]


def _divide(dividend: int, divisor: int) -> int:
    return dividend * pow(divisor, FIELD - 2, FIELD) % FIELD


_CURVE_D = _divide(-121665, 121666)
_BASE_X = 15112221349535400772501151409588531511454012693041857206046113283949847762202
_BASE_Y = _divide(4, 5)
BASE: Point = (_BASE_X, _BASE_Y, 1, _BASE_X * _BASE_Y % FIELD)
ZERO: Point = (0, 1, 1, 0)


def _sum(first: Point, second: Point) -> Point:
    """Add two points, which may be equal. The letters are those of section 5.1.4."""
    (x1, y1, z1, t1), (x2, y2, z2, t2) = first, second
    a = (y1 - x1) * (y2 - x2) % FIELD
    b = (y1 + x1) * (y2 + x2) % FIELD
    c = 2 * _CURVE_D * t1 * t2 % FIELD
    d = 2 * z1 * z2 % FIELD
    e = b - a
    f = d - c
    g = d + c
    h = b + a
    return e * f % FIELD, g * h % FIELD, f * g % FIELD, e * h % FIELD


def _multiple_of_base(factor: int) -> bytes:
    """Return a multiple of the base point, encoded as y and the lowest bit of x."""
    total = ZERO
    power = BASE
    for bit in range(8 * BYTES):
        candidates = total, _sum(total, power)  # the same steps for either bit
        total = candidates[factor >> bit & 1]
        power = _sum(power, power)
    x = _divide(total[0], total[2])
    y = _divide(total[1], total[2])
    return (x % 2 << 255 | y).to_bytes(BYTES, "little")


def _number(data: bytes) -> int:
    return int.from_bytes(data, "little")


class Signer(NamedTuple):
    """A key pair; see `signer_of`."""

    public_key: bytes
    factor: int  # secret: the public key is this multiple of the base point
    prefix: bytes  # secret: it takes the place of randomness in signatures

    def sign(self, message: bytes) -> bytes:
        """Return the signature of a message. It is the same every time."""
        r = _number(sha512(self.prefix + message).digest()) % GROUP
        point = _multiple_of_base(r)
        k = _number(sha512(point + self.public_key + message).digest())
        return point + ((r + k * self.factor) % GROUP).to_bytes(BYTES, "little")


def signer_of(private_key: bytes) -> Signer:
    """Return the key pair for any 32 secret bytes."""
    digest = sha512(private_key).digest()
    # Bits 3 to 253 come from the digest, and bit 254 is set.
    factor = _number(digest[:BYTES]) & (1 << 254) - 8 | 1 << 254
    return Signer(_multiple_of_base(factor), factor, digest[BYTES:])
