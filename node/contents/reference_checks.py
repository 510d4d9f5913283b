"""Whether the file of a reference still has its content. All of it may block.

The status decides where it can (file_status.py). Otherwise a delivered result is
hashed, and a file in place is compared with the bytes that have been read from it. If
they agree, the new status is remembered. So a file that nobody has read always passes,
and its tasks get the current version.

Each use needs another degree of certainty:

    to           a disk that hides edits    after a read that took no checksum
    read it      is believed                a new status passes, but is noted as mixed
    skip a task  is believed                a new status fails
    replace it   is read again              only the answer "same" passes
"""

from __future__ import annotations

import errno
import os
import time
from functools import partial
from typing import BinaryIO, Callable

from leoronic.shared.file_status import (
    Likeness,
    Stamp,
    compare,
    hides_edits,
    is_undisturbed,
    may_have_grown,
    may_skip,
    stamp_of,
    unsettled_s,
)
from node.contents.cached_times import checked_status
from node.contents.hashing import digest_of_all
from node.contents.references import Reference, ReferenceTable
from node.contents.seen_bytes import SeenBytes
from node.disk import PIECE_BYTES, PathLocks, open_unblocked
from records.digests import is_in_place

TOUCHED = "its status changed while it was read"
LOOKS_MAX = 5  # at a file whose status keeps changing


class ReferenceChecks:
    """Compares the files of one table with their references, and notes what is read.

    The methods raise the disk's OSError, or BlockingIOError if a file is never at rest.
    """

    def __init__(self, table: ReferenceTable) -> None:
        self._table = table
        self._locks = PathLocks()
        # By digest: the status with which a file had other contents.
        self._refuted: dict[str, Stamp] = {}

    def forget(self, digest: str) -> None:
        """Free what is remembered of a content."""
        self._refuted.pop(digest, None)

    # --- the three questions ----------------------------------------------------------

    def readable(self, reference: Reference) -> os.stat_result | None:
        """Return the status of a file that tasks may read; None if it has changed."""
        for _ in range(LOOKS_MAX):
            status = _status_between_appends(reference)
            if self._refuted.get(reference.digest) == stamp_of(status):
                return None
            if is_undisturbed(reference.latest, status):
                return status
            if reference.marks and may_have_grown(reference.latest, status):
                with open_unblocked(reference.path) as file:
                    return status if _has_marks(reference, file) else None
            if compare(reference.latest, status) is Likeness.CHANGED:
                return None
            with self._locks.held(reference.path):
                self._review(self._table.reloaded(reference), status)
            reference = self._table.reloaded(reference)
        raise BlockingIOError(errno.EAGAIN, TOUCHED)

    def is_current(self, reference: Reference) -> bool:
        """Return whether the tasks that have read a file need not run again."""
        if may_skip(reference.latest, checked_status(reference.latest, reference.path)):
            return not reference.is_mixed
        status = self.readable(reference)
        reference = self._table.reloaded(reference)
        if status is None or reference.is_mixed:
            return False
        return compare(reference.latest, status) is not Likeness.CHANGED  # by growing

    def is_intact(self, reference: Reference, path: str) -> bool:
        """Return whether the file at a path is known to be what its readers saw."""
        for _ in range(LOOKS_MAX):
            status = checked_status(reference.latest, path)
            is_intact = self._is_intact(reference, path, status)
            stamp = stamp_of(status)
            if not is_intact or is_undisturbed(stamp, checked_status(stamp, path)):
                return is_intact
        raise BlockingIOError(errno.EAGAIN, TOUCHED)

    def _is_intact(
        self, reference: Reference, path: str, status: os.stat_result
    ) -> bool:
        likeness = compare(reference.latest, status)
        if likeness is Likeness.CHANGED or reference.is_mixed:
            return False
        if is_in_place(reference.digest):
            if reference.seen is None:
                return is_undisturbed(reference.added, status)
            if not reference.seen:  # A power cut may have lost the note of a read.
                return compare(reference.added, status) is Likeness.SAME
        if likeness is Likeness.SAME:
            return True
        return _is_comparable(reference) and _has_content(reference, path)

    def _review(self, reference: Reference, status: os.stat_result) -> None:
        """Let the contents decide about a new status, and remember the outcome."""
        if is_undisturbed(reference.latest, status):  # Another thread has done so.
            return
        stamp = stamp_of(status)
        if not hides_edits(status):
            time.sleep(unsettled_s(stamp.changed_ns))
        # The pieces of a file pass together, or a job could mix two versions of it.
        group = self._table.pieces_beside(reference) if reference.stop else [reference]
        distinct = {each.seen: each for each in group}.values()
        is_equal = all(_has_content(each, each.path) for each in distinct)
        if not is_undisturbed(stamp, os.stat(reference.path)):
            return
        if not is_equal:
            self._refuted.update((each.digest, stamp) for each in group)
            return
        self._table.update(
            each._replace(latest=stamp.reduced(), is_mixed=not _is_comparable(each))
            for each in group
        )

    # --- noting what is read ----------------------------------------------------------

    def note_read(
        self, reference: Reference, file: BinaryIO, offset: int, data: bytes
    ) -> bool:
        """Note bytes that were just read; return False if the file needs a new look."""
        status = os.fstat(file.fileno())
        has_grown = bool(reference.marks) and may_have_grown(reference.latest, status)
        if has_grown and not _has_marks(reference, file):
            return False
        if not (has_grown or is_undisturbed(reference.latest, status)):
            return False
        return self._note(reference, lambda seen: seen.add(offset, data))

    def note_unchecked_read(self, reference: Reference) -> None:
        """Note that a task may have read any part, since the reference was loaded."""

        def note(seen: SeenBytes) -> None:
            seen.is_complete = False

        if not self._note(reference, note):
            with self._locks.held(reference.path):
                now = self._table.reloaded(reference)
                self._table.update([now._replace(is_mixed=True)])

    def replace_seen(self, reference: Reference, seen: str) -> bool:
        """Note all reads so far, unless anything has been noted since the reference."""
        with self._locks.held(reference.path):
            now = self._table.reloaded(reference)
            if (now.latest, now.seen) != (reference.latest, reference.seen):
                return False
            self._table.update([now._replace(seen=seen)])
        return True

    def _note(self, reference: Reference, note: Callable[[SeenBytes], None]) -> bool:
        """Change what has been seen, unless a later status has been accepted."""
        if reference.seen is None:
            return True
        with self._locks.held(reference.path):
            now = self._table.reloaded(reference)
            if now.latest != reference.latest:
                return False
            seen = SeenBytes(now.seen or "")
            note(seen)
            if seen.encode() != now.seen:
                self._table.update([now._replace(seen=seen.encode())])
        return True

    def agrees(self, reference: Reference, file: BinaryIO, fresh: SeenBytes) -> bool:
        """Return whether a whole reading has had the same bytes as all earlier ones."""
        seen = self._table.reloaded(reference).seen
        if seen is None or SeenBytes(seen).matches(file.fileno(), fresh):
            return True
        self._refuted[reference.digest] = stamp_of(os.fstat(file.fileno()))
        return False


def _status_between_appends(reference: Reference) -> os.stat_result:
    """An append sets a file's times before its size, and a piece may outlast it."""
    status = checked_status(reference.latest, reference.path)
    if reference.marks and status.st_size == reference.latest.size:
        if compare(reference.latest, status) is Likeness.CHANGED:
            time.sleep(unsettled_s(stamp_of(status).changed_ns))
            return os.stat(reference.path)
    return status


def _has_marks(reference: Reference, file: BinaryIO) -> bool:
    return SeenBytes(reference.marks).matches(file.fileno())


def _is_comparable(reference: Reference) -> bool:
    """Return whether `_has_content` compares all that its readers have seen."""
    if reference.seen is None or reference.is_mixed:
        return not is_in_place(reference.digest)
    return SeenBytes(reference.seen).is_comparable(reference.added.size)


def _has_content(reference: Reference, path: str) -> bool:
    with open_unblocked(path) as file:
        if not is_in_place(reference.digest):
            pieces = iter(partial(file.read, PIECE_BYTES), b"")
            return digest_of_all(pieces) == reference.digest
        if reference.seen is None:  # Nothing shows that a piece's cuts still hold.
            return not reference.stop
        return SeenBytes(reference.seen).matches(file.fileno())
