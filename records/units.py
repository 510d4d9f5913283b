"""Sizes and durations, as users type them and as they are shown. Does no I/O."""

from __future__ import annotations

import re

SIZE_BYTES_MAX = 2**63 - 1  # what SQLite and 64-bit counters hold
SIZE_UNITS = {"": 1, "K": 2**10, "M": 2**20, "G": 2**30, "T": 2**40}
DURATION_S_MAX = 100 * 365 * 86400.0
PRECISE_S = 10.0  # a shorter time may be shown with its fraction
DURATION_UNITS_S = {"d": 86400, "h": 3600, "m": 60, "s": 1}

_SIZE = r"([0-9]{1,19})(?:(?:([.,])([0-9]{1,9}))?([KMGT])(?:I?B)?|B)?"
_DURATION = r"(?:([0-9]+)d)?(?:([0-9]+)h)?(?:([0-9]+)m)?(?:([0-9]+(?:\.[0-9]+)?)s)?"


def parse_size(text: str) -> int:
    """Read bytes from '2048', '64K', '1.5G', '1,5G' or '2GiB', or raise ValueError.

    Units are powers of 1024, however they are spelled.
    """
    match = re.fullmatch(_SIZE, text, re.ASCII | re.IGNORECASE)
    if match is None:
        raise ValueError(text)
    whole, separator, fraction, unit = match.groups("")
    if separator == "," and len(fraction) == 3:
        raise ValueError(text)  # 1,500M is 1.5M in some countries and 1500M in others
    size: int = int(whole + fraction) * SIZE_UNITS[unit.upper()] // 10 ** len(fraction)
    if size > SIZE_BYTES_MAX:
        raise ValueError(text)
    return size


def parse_duration(text: str) -> float:
    """Read seconds from '90', '90s', '10m' or '1h30m', or raise ValueError."""
    with_unit = text + "s" if re.fullmatch("[0-9.]+", text) else text
    match = re.fullmatch(_DURATION, with_unit)
    if match is None or not text:
        raise ValueError(text)
    parts = zip(match.groups("0"), DURATION_UNITS_S.values())
    seconds = sum(float(number) * unit for number, unit in parts)
    if seconds > DURATION_S_MAX:
        raise ValueError(text)
    return seconds


def is_duration(text: str) -> bool:
    """Return whether `parse_duration` accepts a text."""
    try:
        parse_duration(text)
    except ValueError:
        return False
    return True


def format_size(size: int) -> str:
    """Return a short form such as '1.5G', rounded down. Bytes have no unit."""
    for unit in ("T", "G", "M", "K"):
        tenths = size * 10 // SIZE_UNITS[unit]
        if tenths >= 100:
            return f"{tenths // 10}{unit}"
        if tenths >= 10:
            return f"{tenths / 10:g}{unit}"
    return str(max(size, 0))


def format_duration(seconds: float) -> str:
    """Return the two largest units: '12s', '4m05s', '1h30m' or '2d03h'."""
    whole = max(int(seconds), 0)
    for unit, minor in (("d", "h"), ("h", "m"), ("m", "s")):
        if whole >= DURATION_UNITS_S[unit]:
            major, rest = divmod(whole, DURATION_UNITS_S[unit])
            return f"{major}{unit}{rest // DURATION_UNITS_S[minor]:02d}{minor}"
    return f"{whole}s"


def format_precisely(seconds: float, digits: int = 1) -> str:
    """Like `format_duration`, but a short time has its fraction."""
    return f"{seconds:.{digits}f}s" if seconds < PRECISE_S else format_duration(seconds)
