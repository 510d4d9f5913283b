"""--tag: a task's value and a tab before each line of its output. Pure.

Outputs are stored as they were printed; only their reader tags them. As in GNU
parallel, a last line that lacks a newline does not get one.
"""

from __future__ import annotations

import os

from commands.following.lookup import values_of
from records.record import Record

TAGS_BYTES_MAX = 1 << 20  # that one piece of output may grow by


def tag_of(record: Record) -> bytes:
    """Return what comes before each line of a task. Blanks join several values."""
    return os.fsencode(" ".join(values_of(record))) + b"\t"


def portion(data: bytes, tag: bytes) -> bytes:
    """Return as much of a piece as may be tagged at once."""
    if not tag or data.count(b"\n") * len(tag) <= TAGS_BYTES_MAX:
        return data
    return data[: TAGS_BYTES_MAX // len(tag)]


def tagged(data: bytes, tag: bytes, is_mid_line: bool) -> bytes:
    """Return a piece with a tag before each line that begins in it."""
    if not (data and tag):
        return data
    start = b"" if is_mid_line else tag
    return start + data[:-1].replace(b"\n", b"\n" + tag) + data[-1:]
