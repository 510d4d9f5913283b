"""Recognising a git index that was rewritten only as a cache. May block.

`git status` stores the inode numbers and change times that it finds, and those of a
workspace are not the caller's. gitformat-index(5) describes the file.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from hashlib import sha256
from typing import Iterable, Iterator

from node.contents.hashing import digest_of_all, pieces_of

HEADER = struct.Struct(">4sII")  # signature, version, number of entries
EXTENSION = struct.Struct(">4sI")  # signature, size
STATUS_BYTES = 40
MODE_AT = 24
FLAGS_BYTES = 2
HASH_BYTES = 20, 32  # SHA-1 or SHA-256; the file does not say which
EXTENDED = 0x40  # in the first byte of an entry's flags: two more bytes follow
CACHES = b"TREE", b"UNTR", b"FSMN", b"EOIE", b"IEOT"  # among the extensions


def is_index(path: str) -> bool:
    """Return whether a path is named like an index, also that of a submodule."""
    return path.endswith("/index") and "/.git/" in "/" + path


def listing_at(full: str) -> str:
    """Return `listing_of` a file. Raises OSError."""
    return listing_of(pieces_of(full))


def listing_of(pieces: Iterable[bytes]) -> str:
    """Return a digest of all that an index has besides its caches."""
    data = b"".join(pieces)
    for hash_bytes in HASH_BYTES:
        with suppress(IndexError, ValueError, struct.error):
            return digest_of_all(_essentials(data[:-hash_bytes], hash_bytes))
    return sha256(data).hexdigest()  # In an unknown format, every byte counts.


def _essentials(data: bytes, hash_bytes: int) -> Iterator[bytes]:
    signature, version, count = HEADER.unpack_from(data)
    if signature != b"DIRC" or version not in (2, 3, 4):
        raise ValueError("that is not an index")
    start = HEADER.size
    for _ in range(count):
        flags = start + STATUS_BYTES + hash_bytes
        name = flags + FLAGS_BYTES * (2 if data[flags] & EXTENDED else 1)
        if version == 4:  # A number of variable length precedes the name.
            while data[name] & 0x80:
                name += 1
            name += 1
        end = data.index(0, name) + 1
        yield data[start + MODE_AT : start + MODE_AT + 4]
        yield data[start + STATUS_BYTES : end]
        start = end if version == 4 else end + (start - end) % 8
    while start != len(data):
        signature, size = EXTENSION.unpack_from(data, start)
        end = start + EXTENSION.size + size
        if signature not in CACHES:
            yield data[start:end]
        start = end
