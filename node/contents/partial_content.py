"""A content on its way into the store. Its methods may block on the disk."""

from __future__ import annotations

from hashlib import sha256

from node.disk import start_flushing

FLUSH_BYTES = 2 << 20  # of a part, handed to the disk at once


class PartialContent:
    """A content that is being written, under a temporary name.

    The copy of a file in place is given its `digest`, since no hash could confirm it.
    """

    def __init__(self, path: str, size: int, digest: str = "") -> None:
        self._digest = digest
        self.path = path
        self.size = size  # as announced
        self.written = self._flushed = 0
        self._summary = sha256()
        self._file = open(path, "xb", 0)

    def write(self, piece: bytes) -> None:
        """Append a piece. Readers of `path` see it when this returns."""
        if not self._digest:
            self._summary.update(piece)
        rest = memoryview(piece)
        while rest:
            rest = rest[self._file.write(rest) :]
        self.written += len(piece)
        if self.written - self._flushed >= FLUSH_BYTES:
            start_flushing(self._file.fileno(), self._flushed, self.written)
            self._flushed = self.written

    def close(self) -> str:
        """Stop writing, and return the digest of what was written."""
        self._file.close()
        if self._digest:
            return self._digest if self.written == self.size else ""
        self.size = self.written  # It needs no more space.
        return self._summary.hexdigest()
