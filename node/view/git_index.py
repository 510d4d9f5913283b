"""Recognising a git index that was rewritten only as a cache. May block.

`git status` stores the inode numbers and change times that it finds, and those of a
view are not the caller's. gitformat-index(5) describes the file.
"""

from __future__ import annotations

import struct

HEADER = struct.Struct(">4sII")  # signature, version, number of entries
STATUS_BYTES, MODE_AT, FIXED_BYTES = 40, 24, 62
EXTENDED = 0x40  # in the first byte of an entry's flags: two more bytes follow


def is_only_refreshed(path: str, new: str, old: str) -> bool:
    """Return whether two copies of the file at `path` are indexes of the same files."""
    if not (path.endswith("/index") and "/.git/" in path):
        return False
    listed = _entries(new)
    return listed is not None and listed == _entries(old)


def _entries(path: str) -> list[bytes] | None:
    with open(path, "rb") as file:
        data = file.read()
    try:
        signature, version, count = HEADER.unpack_from(data)
        if signature != b"DIRC" or version not in (2, 3):
            return None
        entries, start = [], HEADER.size
        for _ in range(count):
            name = (
                start + FIXED_BYTES + 2 * bool(data[start + FIXED_BYTES - 2] & EXTENDED)
            )
            end = data.index(0, name)
            entries.append(
                data[start + MODE_AT : start + MODE_AT + 4]
                + data[start + STATUS_BYTES : end]
            )
            start += (end - start + 8) // 8 * 8
    except (IndexError, ValueError, struct.error):
        return None
    return entries
