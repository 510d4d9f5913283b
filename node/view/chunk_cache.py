"""The chunks of callers' files that this node has fetched. All of it may block.

Each is a file that is named after its version and number. It has the chunk's bytes,
compressed, or only their hash if this machine has the same system file. Nothing is
synced: a chunk that a crash has damaged fails its check, and is fetched again.
"""

from __future__ import annotations

import os
import re
import zlib
from contextlib import suppress

from node.disk import free_bytes
from node.view.entries import CHUNK_BYTES, short_hash

NAME = re.compile(r"[0-9a-f]{32}\.[0-9]{1,18}")
OWN_COPY = b"="  # and the hash; no zlib stream begins like this
CACHE_BYTES_MAX = 2 << 30  # or an eighth of the disk
FREE_BYTES_MIN = 128 << 20  # the cache gives way before the content store has to
TRIM_EVERY_BYTES = 32 << 20


def own_chunk(path: str, number: int) -> bytes:
    """Return a chunk of one of this machine's files; b'' if it cannot be read."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            return os.pread(fd, CHUNK_BYTES, number * CHUNK_BYTES)
        finally:
            os.close(fd)
    except OSError:
        return b""


def expand(stored: bytes, path: str, number: int) -> bytes:
    """Return the bytes for which a stored chunk stands; b'' if that is not possible."""
    if stored.startswith(OWN_COPY):
        data = own_chunk(path, number)
        return data if stored == OWN_COPY + short_hash(data).encode() else b""
    return inflate(stored)


def inflate(stored: bytes) -> bytes:
    """Return up to a chunk of bytes from their compressed form; b'' if damaged."""
    stream = zlib.decompressobj()
    try:
        data = stream.decompress(stored, CHUNK_BYTES + 1)
    except zlib.error:
        return b""
    return data if stream.eof else b""


class ChunkCache:
    """The fetched chunks in a state directory. Several processes may use it."""

    def __init__(self, state: str) -> None:
        self._state = state
        self._folder = f"{state}/views/chunks"
        self._written = 0  # bytes since the last trim

    def stored(self, name: str) -> bytes:
        """Return a chunk in its stored form, or b''."""
        if NAME.fullmatch(name):
            with suppress(OSError), open(f"{self._folder}/{name}", "rb", 0) as file:
                os.utime(file.fileno())  # What was used least recently goes first.
                return file.read()
        return b""

    def has(self, name: str) -> bool:
        """Return whether a chunk seems to be here."""
        return os.path.exists(f"{self._folder}/{name}")

    def store(self, name: str, stored: bytes) -> None:
        """Keep a chunk, if there is room."""
        self._written += len(stored)
        if self._written > TRIM_EVERY_BYTES:
            self.trim()
        part = f"{self._folder}/part-{os.getpid()}"
        with suppress(OSError):
            if free_bytes(self._state) > FREE_BYTES_MIN // 2:
                os.makedirs(self._folder, 0o700, exist_ok=True)
                with open(part, "wb") as file:
                    file.write(stored)
                os.rename(part, f"{self._folder}/{name}")

    def trim(self, min_free: int = FREE_BYTES_MIN, most: int | None = None) -> int:
        """Evict chunks until this much is free, and at `most` so much is left.

        Returns the size of those that are left.
        """
        self._written = 0
        files = []
        total = 0
        with suppress(OSError):
            for each in list(os.scandir(self._folder)):
                with suppress(FileNotFoundError):
                    status = each.stat()
                    files.append((status.st_mtime, status.st_blocks * 512, each.path))
            if most is None:
                disk = os.statvfs(self._folder)
                most = min(CACHE_BYTES_MAX, disk.f_blocks * disk.f_frsize // 8)
            total = sum(size for _, size, _ in files)
            excess = max(total - most, min_free - free_bytes(self._state))
            for _, size, path in sorted(files):
                if excess <= 0:
                    break
                with suppress(FileNotFoundError):
                    os.unlink(path)
                excess -= size
                total -= size
        return total
