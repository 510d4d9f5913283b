"""Large inputs that one pilot has fetched for all, on the cluster's shared file system.

A pilot holds an input's lock while it fetches it, so the others wait and then copy it,
and it crosses the tunnel once. This is only a cache: after any failure, a pilot fetches
for itself. Every method blocks, and is for a thread.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path

from node.contents.content_store import ContentStore
from node.contents.hashing import pieces_of

SHARED_BYTES_MIN = 1 << 20  # smaller inputs are not worth a lock
CACHE_BYTES_MAX = 2 << 30  # home directories on clusters have quotas


class SharedInputs:
    """One pilot's access to the cache in borrow's directory."""

    def __init__(self, directory: str, store: ContentStore) -> None:
        self._contents = Path(directory, "contents")
        self._locks = Path(directory, "locks")
        self._store = store

    def lock(self, digest: str) -> ExitStack:
        """Wait until no other pilot is fetching an input. Close the result after."""
        held = ExitStack()
        with suppress(OSError):  # Some file systems have no locks.
            self._locks.mkdir(exist_ok=True)
            file = held.enter_context((self._locks / digest[:3]).open("ab"))
            fcntl.flock(file, fcntl.LOCK_EX)
        return held

    def load(self, digest: str, size: int) -> bool:
        """Copy an input into this pilot's store; return whether that succeeded."""
        path = self._contents / digest
        try:
            os.utime(path)  # The least recently used is evicted first.
            self._store.keep_as(digest, pieces_of(str(path)), size)
            return True
        except OSError:
            return False

    def save(self, digest: str, size: int) -> None:
        """Copy an input from this pilot's store into the cache."""
        partial = self._contents / f"{digest}.{os.urandom(4).hex()}"
        try:
            self._contents.mkdir(exist_ok=True)
            self._make_room(size)
            shutil.copyfile(self._store.path(digest), partial)
            partial.replace(self._contents / digest)
        except OSError:
            with suppress(OSError):
                partial.unlink()

    def _make_room(self, size: int) -> None:
        files = [(path.stat(), path) for path in self._contents.iterdir()]
        for status, path in sorted(files, key=lambda file: -file[0].st_mtime):
            size += status.st_size
            if size > CACHE_BYTES_MAX:
                path.unlink()
