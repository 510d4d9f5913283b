"""Which contents were stored here under a file's name, so that differences can travel.

The file `versions` of the state directory has one line for each, the newest last:

    hash of the name | digest | hash of the file's status

These are only hints. A line that is lost or damaged costs time, never correctness.
Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import re
import threading
from contextlib import suppress

from leoronic.shared.file_status import signature
from node.contents.content_store import ContentStore
from node.contents.hashing import digest_of
from records.compat import NamedTuple

FILE_NAME = "versions"
FILE_BYTES_MAX = 2 << 20  # about 20,000 lines; then the older half is dropped
HASH_CHARS = 16
LINE = re.compile(rb"[0-9a-f]{16} ([0-9a-f]{64}) ([0-9a-f]{16})\n")

_lock = threading.Lock()


class Version(NamedTuple):
    """A content, and how the file looked from which it was read."""

    digest: str
    stamp: str


def hash_of_status(status: os.stat_result | None) -> str:
    """Return a text that changes when a file does."""
    return _short_hash(repr(status and signature(status)))


def versions_of(contents: ContentStore, name: str) -> list[Version]:
    """Return the versions of a name that the store still has, the newest first."""
    text = _read(contents)
    key = _short_hash(name).encode("ascii")
    found: dict[str, Version] = {}
    at = text.rfind(key)
    while at >= 0:
        line = LINE.match(text, at)
        if line and line[1].decode() in contents.held:
            version = Version(line[1].decode(), line[2].decode())
            found.setdefault(version.digest, version)
        at = text.rfind(key, 0, at)
    return list(found.values())


def note_version(contents: ContentStore, name: str, version: Version) -> None:
    """Note the newest version of a name."""
    line = " ".join([_short_hash(name), *version]) + "\n"
    with _lock, suppress(OSError), open(_path(contents), "ab", 0) as file:
        file.write(line.encode("ascii"))
        if file.tell() > FILE_BYTES_MAX:
            newer = _read(contents)[FILE_BYTES_MAX // 2 :]
            file.truncate(0)
            file.write(newer)


def _read(contents: ContentStore) -> bytes:
    try:
        with open(_path(contents), "rb") as file:
            return file.read(2 * FILE_BYTES_MAX)
    except OSError:
        return b""


def _path(contents: ContentStore) -> str:
    return os.path.join(os.path.dirname(contents.folder), FILE_NAME)


def _short_hash(text: str) -> str:
    return digest_of(os.fsencode(text))[:HASH_CHARS]
