"""The contents that a store has as a user's own files, instead of as copies (D23).

The node reports them like any other content, so they are planned, sent and passed on in
the same way. It takes no lock, lease or link. Instead it looks at the file before it
reads, and after each piece (reference_checks.py). Once a file has changed, the content
is reported as gone. While its disk is away, reading raises DiskAway instead.

Everything here may block, also on the user's disk.
"""

from __future__ import annotations

import errno
import os
from collections import deque
from contextlib import contextmanager, suppress
from hashlib import sha256
from typing import BinaryIO, Callable, Iterable, Iterator, Sequence

from leoronic.shared.file_status import hides_edits, is_undisturbed, stamp_of
from node.contents.disk_presence import UNCONNECTED, NeededDisks
from node.contents.reference_checks import LOOKS_MAX, TOUCHED, ReferenceChecks
from node.contents.references import ManifestOutline, Reference, ReferenceTable
from node.contents.seen_bytes import SeenBytes
from node.disk import PIECE_BYTES, open_unblocked
from node.errors import FileChanged
from node.kernel.mounts import mount_table
from records.digests import is_in_place

# These say nothing about whether a file has changed.
OUR_FAULTS = errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOSPC, errno.EAGAIN


class Originals:
    """The contents that one store has as references to a user's files."""

    def __init__(
        self,
        home: str,
        on_found: Callable[[str, int], object],
        on_changed: Callable[[str, str], object],
    ) -> None:
        self.table = ReferenceTable(home)
        self.disks = NeededDisks()
        self.checks = ReferenceChecks(self.table)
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
        for digest in known:
            self.checks.forget(digest)
        if known:
            with suppress(OSError):  # The next start removes them.
                self.table.remove(known)

    def _note_found(self, digest: str, size: int) -> None:
        if not self.has(digest):
            self.sizes[digest] = size
            self._on_found(digest, size)

    def _changed(self, digest: str, path: str) -> FileChanged:
        self.disks.check_around(path)  # A failing disk may also return too few bytes.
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

    def at(self, path: str, status: os.stat_result) -> list[Reference]:
        """Return the references to a file that have its size and time."""
        alike = self.table.like(status) if self.sizes else []
        return [
            each
            for each in alike
            if each.path == path
            or os.path.realpath(each.path) == os.path.realpath(path)
        ]

    def locate(self, digest: str) -> tuple[Reference, os.stat_result]:
        """Return a content's file and its status. Raises FileChanged or OSError."""
        references = self.references(digest)
        if not references and is_in_place(digest) and self.has(digest):
            raise self._changed(digest, digest)  # The table was damaged.
        if not references:
            raise FileNotFoundError(errno.ENOENT, "a stored file is missing", digest)
        mounts = mount_table()
        for reference in references:
            try:
                status = self.checks.readable(reference)
            except OSError as error:
                self._raise_if_passing(reference.path, error)
                continue
            if status is not None:
                if not reference.owner:  # Its disk may have been plugged in again.
                    self._note_found(digest, reference.content_bytes)
                if not is_undisturbed(reference.latest, status):
                    reference = self.table.reloaded(reference)
                return reference, status
        for reference in references:
            self.disks.check_around(reference.path)
        if mount_table() is not mounts:  # Its disk may have come back just now.
            return self.locate(digest)
        raise self._changed(digest, references[-1].path)

    def _raise_if_passing(self, path: str, error: OSError) -> None:
        if error.errno in OUR_FAULTS:
            raise error
        self.disks.check_around(path)
        if error.errno in UNCONNECTED and self.disks.disks:
            raise BlockingIOError(errno.EAGAIN, error.strerror)

    # --- reading ----------------------------------------------------------------------

    @contextmanager
    def opened(self, digest: str) -> Iterator[BinaryIO]:
        """Open a content's file for copying. Leaving raises FileChanged or OSError."""
        reference, before = self.locate(digest)
        is_unread = reference.seen is not None and bool(
            SeenBytes(reference.seen).gaps(0, before.st_size)
        )
        if is_unread or hides_edits(before):
            deque(self.pieces(digest), 0)  # This takes its checksum, or compares it.
        with self._blaming(digest, reference.path):
            file = open_unblocked(reference.path)
        with file:
            yield file
            if not is_undisturbed(stamp_of(before), os.fstat(file.fileno())):
                if self.locate(digest)[0].is_mixed:
                    raise BlockingIOError(errno.EAGAIN, TOUCHED)

    def pieces(self, digest: str) -> Iterator[bytes]:
        """Yield a content, which is complete only if all of it is from one version.

        Raises FileChanged, or BlockingIOError if a new attempt may succeed.
        """
        outline = self.outline(digest)
        if outline is not None and outline.paths is not None:
            yield from self._manifest_pieces(digest, outline)
            return
        reference, status = self.locate(digest)
        summary = None if is_in_place(digest) else sha256()
        fresh = SeenBytes() if summary is None and hides_edits(status) else None
        parts = (
            (offset, min(PIECE_BYTES, stop - offset))
            for start, stop in reference.spans
            for offset in range(start, stop, PIECE_BYTES)
        )
        for file, offset, piece in self._read(reference, parts):
            if summary is not None:
                summary.update(piece)
            if fresh is not None:
                fresh.add(offset, piece)
                is_last = offset + len(piece) == reference.spans[-1][1]
                if is_last and not self.checks.agrees(reference, file, fresh):
                    raise self._changed(digest, reference.path)
            yield piece
        if summary is not None and summary.hexdigest() != digest:
            raise self._changed(digest, reference.path)

    def part(self, digest: str, offset: int, size: int) -> bytes:
        """Return up to so many bytes of a whole file. Raises as `pieces` does."""
        reference, _ = self.locate(digest)
        size = min(size, reference.added.size - offset)
        if reference.stop or size <= 0:
            raise FileChanged(digest, reference.path)
        return b"".join(data for _, _, data in self._read(reference, [(offset, size)]))

    def _read(
        self, reference: Reference, parts: Iterable[tuple[int, int]]
    ) -> Iterator[tuple[BinaryIO, int, bytes]]:
        """Yield parts with their open file and offset, each noted as read."""
        digest = reference.digest
        remaining = iter(parts)
        part = next(remaining, None)
        looks = 0  # since the last part
        while looks < LOOKS_MAX:
            looks += 1
            with self._blaming(digest, reference.path):
                file = open_unblocked(reference.path)
            with file:
                while part is not None:
                    offset, size = part
                    with self._blaming(digest, reference.path):
                        data = os.pread(file.fileno(), size, offset)
                        if not self.checks.note_read(reference, file, offset, data):
                            break
                    if len(data) < size:
                        raise self._changed(digest, reference.path)
                    yield file, offset, data
                    part = next(remaining, None)
                    looks = 0
            if part is None:
                return
            reference, _ = self.locate(digest)
            if reference.is_mixed:
                break
        raise BlockingIOError(errno.EAGAIN, TOUCHED)

    def _manifest_pieces(
        self, digest: str, outline: ManifestOutline
    ) -> Iterator[bytes]:
        from node.contents.manifest import MAGIC, read_outline

        yield MAGIC
        for entry, path in zip(read_outline(outline).inline(), outline.paths or ()):
            summary = sha256()
            with self._blaming(digest, path), open_unblocked(path) as file:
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
        """Take a file that cannot be read from its disk for one that is gone."""
        mounts = mount_table()
        try:
            yield
        except OSError as error:
            self._raise_if_passing(path, error)
            if mount_table() is not mounts:
                raise BlockingIOError(errno.EAGAIN, TOUCHED) from None
            raise self._changed(digest, path) from None
