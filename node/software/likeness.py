"""Short values that are equal where two machines have the same files.

They are taken at every add, so each reads little. All of it may block.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256

from leoronic.shared.file_status import stamp_of
from node.kernel.mounts import boot_id, mount_sources

SAMPLE_BYTES = 64 << 10  # from each end of a program; the start has a linker's build id
HASH_CHARS = 12
# Their sizes change with every package that is installed.
PACKAGE_LISTS = (
    "/var/lib/dpkg/status",
    "/var/lib/rpm/rpmdb.sqlite",
    "/var/lib/pacman/local",
    "/lib/apk/db/installed",
)


def _hash_of(value: object) -> str:
    return sha256(ascii(value).encode()).hexdigest()[:HASH_CHARS]


def build_of(path: str) -> int:
    """Return a number for the contents of a program. Raises OSError."""
    status = os.stat(path)
    return _build_of(path, status.st_size, stamp_of(status))


@lru_cache(maxsize=64)
def _build_of(path: str, size: int, version: tuple[int, int]) -> int:
    digest = sha256(b"%d" % size)
    with suppress(PermissionError), open(path, "rb", 0) as file:
        for offset in (0, max(size - SAMPLE_BYTES, 0)):
            digest.update(os.pread(file.fileno(), SAMPLE_BYTES, offset))
    return int(digest.hexdigest()[:HASH_CHARS], 16)


def packages(home: str) -> str:
    """Return a text for what is installed on this machine, and for one user."""
    sizes = [os.path.getsize(path) for path in filter(os.path.exists, PACKAGE_LISTS)]
    return _hash_of((sizes, place_of(f"{home}/.local/lib")))


def place_of(path: str) -> str:
    """Return a text for the very file or folder at a path, or ''.

    A file server shows the same inode to all its clients. A cloned disk has it too, so
    the source of the mount counts as well.
    """
    try:
        inode = os.stat(path).st_ino
    except OSError:
        return ""
    sources = mount_sources()
    point = os.path.realpath(path)
    while point not in sources and point != "/":
        point = os.path.dirname(point)
    return _hash_of((sources.get(point) or boot_id(), inode))
