"""The contents that a store has as a user's own files, instead of as copies (D23).

The node reports them like any other content, so they are planned, sent and passed on in
the same way. It takes no lock, lease or link. Instead it looks at the file before it
reads, and after each piece. Once a file has changed, the content is reported as gone.

Everything here may block, also on the user's disk.
"""

from __future__ import annotations

import errno
import os
from contextlib import contextmanager, suppress
from hashlib import sha256
from typing import BinaryIO, Callable, Iterable, Iterator, Sequence

from node.contents.references import ManifestOutline, Reference, ReferenceTable
from node.disk import PIECE_BYTES
from node.errors import FileChanged
from records.digests import is_in_place

OUR_FAULTS = errno.EMFILE, errno.ENFILE, errno.ENOMEM  # These say nothing of a file.
TOUCHED = "its status changed while it was read"


class Originals:
    """The contents that one store has as references to a user's files."""

    def __init__(
        self,
        home: str,
        on_found: Callable[[str, int], object],
        on_changed: Callable[[str, str], object],
    ) -> None:
        self.table = ReferenceTable(home)
        # All that it knows of and that records name -> the size, or 0 if unreadable.
        self.sizes: dict[str, int] = {}
        self._on_found = on_found
        self._on_changed = on_changed

    def load(self) -> None:
        """Learn what the table has."""
        with suppress(OSError):
            self.sizes = self.table.listing()

    def has(self, digest: str) -> bool:
        """Return whether a content was there at the last look. Does not block."""
        return bool(self.sizes.get(digest))

    # --- adding and removing ----------------------------------------------------------

    def add(self, references: Sequence[Reference], is_synced: bool = False) -> None:
        """Let some files stand for contents. Raises OSError."""
        self.table.add(references, is_synced)
        for reference in references:
            if reference.owner:
                self.sizes.setdefault(reference.owner, 0)
            else:
                self._note_found(reference.digest, reference.content_bytes)

    def add_outline(self, digest: str, outline: ManifestOutline) -> None:
        """Keep the outline of a manifest. Raises OSError."""
        self.table.add_outline(digest, outline)
        self.sizes.setdefault(digest, 0)
        if outline.paths is not None:
            self._note_found(digest, outline.size)

    def remove(self, digests: Iterable[str]) -> None:
        """Forget contents. No file is touched."""
        known = [each for each in digests if self.sizes.pop(each, None) is not None]
        if known:
            with suppress(OSError):  # The next start removes them.
                self.table.remove(known)

    def _note_found(self, digest: str, size: int) -> None:
        if not self.has(digest):
            self.sizes[digest] = size
            self._on_found(digest, size)

    def _changed(self, digest: str, path: str) -> FileChanged:
        if self.has(digest):
            self.sizes[digest] = 0
            self._on_changed(digest, path)
        return FileChanged(digest, path)

    # --- looking ----------------------------------------------------------------------

    def references(self, digest: str) -> list[Reference]:
        """Return the references to a content, whatever has become of their files."""
        may_have = digest in self.sizes or (self.sizes and is_in_place(digest))
        return self.table.of(digest) if may_have else []

    def outline(self, digest: str) -> ManifestOutline | None:
        """Return the outline of a manifest, if there is one."""
        return self.table.outline(digest) if digest in self.sizes else None

    def knows(self, digest: str) -> bool:
        """Return whether a user's files have had a content."""
        if self.references(digest):
            return True
        outline = self.outline(digest)
        return outline is not None and outline.paths is not None

    def at(self, path: str, status: os.stat_result) -> set[str]:
        """Return the contents that a file with some status stands for."""
        alike = self.table.like(status) if self.sizes else []
        return {
            each.digest
            for each in alike
            if each.describes(path, status)
            and (
                each.path == path
                or os.path.realpath(each.path) == os.path.realpath(path)
            )
        }

    def locate(self, digest: str) -> tuple[str, os.stat_result]:
        """Return a content's file and its status. Raises FileChanged or OSError."""
        reference, status = self._find(digest)
        return reference.path, status

    def _find(self, digest: str) -> tuple[Reference, os.stat_result]:
        references = self.references(digest)
        if not references and is_in_place(digest) and self.has(digest):
            raise self._changed(digest, digest)  # The table was damaged.
        if not references:
            raise FileNotFoundError(errno.ENOENT, "a stored file is missing", digest)
        for reference in references:
            with suppress(OSError):
                status = os.stat(reference.path)
                if reference.describes(reference.path, status):
                    if not reference.owner:  # Its disk may have been plugged in again.
                        self._note_found(digest, reference.content_bytes)
                    return reference, status
        raise self._changed(digest, references[-1].path)

    # --- reading ----------------------------------------------------------------------

    @contextmanager
    def opened(self, digest: str) -> Iterator[tuple[BinaryIO, Callable[[], None]]]:
        """Yield a content's file, and a check that must follow what is read from it.

        The check raises FileChanged, or BlockingIOError if a new attempt may succeed.
        """
        path, before = self.locate(digest)
        with self._blaming(digest, path):
            file = _open(path)

        def check() -> None:
            if look_at(os.fstat(file.fileno())) != look_at(before):
                self.locate(digest)
                raise BlockingIOError(errno.EAGAIN, TOUCHED)

        with file:
            yield file, check

    def pieces(self, digest: str) -> Iterator[bytes]:
        """Yield a content, of which no piece is from another version; see `opened`."""
        outline = self.outline(digest)
        if outline is not None and outline.paths is not None:
            yield from self._manifest_pieces(digest, outline)
            return
        reference, _ = self._find(digest)
        path = reference.path
        summary = None if is_in_place(digest) else sha256()
        with self.opened(digest) as (file, check):
            for start, stop in reference.ranges:
                file.seek(start)
                while file.tell() < stop:
                    with self._blaming(digest, path):
                        piece = file.read(min(PIECE_BYTES, stop - file.tell()))
                    check()
                    if not piece:
                        raise self._changed(digest, path)
                    if summary is not None:
                        summary.update(piece)
                    yield piece
        if summary is not None and summary.hexdigest() != digest:
            raise self._changed(digest, path)

    def _manifest_pieces(
        self, digest: str, outline: ManifestOutline
    ) -> Iterator[bytes]:
        from node.contents.manifest import MAGIC, read_outline

        yield MAGIC
        for entry, path in zip(read_outline(outline).inline(), outline.paths or ()):
            summary = sha256()
            with self._blaming(digest, path), _open(path) as file:
                for start in range(0, entry.size, PIECE_BYTES):
                    piece = file.read(min(PIECE_BYTES, entry.size - start)) or b""
                    summary.update(piece)
                    yield piece
            if summary.hexdigest() != entry.digest:
                raise self._changed(digest, path)
        self._note_found(digest, outline.size)
        for start in range(0, len(outline.tail), PIECE_BYTES):
            yield outline.tail[start : start + PIECE_BYTES]

    @contextmanager
    def _blaming(self, digest: str, path: str) -> Iterator[None]:
        """Take a file that cannot be read for one that is gone."""
        try:
            yield
        except OSError as error:
            if error.errno in OUR_FAULTS:
                raise
            raise self._changed(digest, path) from None


def look_at(status: os.stat_result) -> tuple[int, ...]:
    """Return what stays the same while nothing at all happens to an open file."""
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _open(path: str) -> BinaryIO:
    """Open a file for reading, without blocking if a FIFO has taken its place."""
    return open(
        path, "rb", 0, opener=lambda p, flags: os.open(p, flags | os.O_NONBLOCK)
    )
