"""The unsent files that each job has fetched, for --resume. All of it may block.

A job's notes are lines of JSON, each about one file:

    [path, size, modified_ns]                             it was given out
    [path, size, modified_ns, changed_ns, inode, seen]    these bytes were read of it
    [path, size, modified_ns, changed_ns, inode, null]    all of those were still equal
"""

from __future__ import annotations

import json
import os
import time
from contextlib import suppress
from functools import lru_cache
from typing import Iterable, Sequence

from leoronic.shared.file_status import (
    Stamp,
    has_size_and_time,
    may_skip,
    stamp_of,
    unsettled_s,
)
from node.contents.seen_bytes import SeenBytes
from node.contents.unsent_versions import has_seen_bytes
from node.view.entries import FileRow, short_hash

DAY_S = 86400.0
NOTES_S = 90 * DAY_S  # how long a job can be resumed with these notes


class FetchedFile:
    """What a job's notes say about one file."""

    def __init__(self) -> None:
        self.versions: list[tuple[int, int]] = []  # sizes and times, the latest last
        self.stamp: Stamp | None = None  # of the latest, if any read of it is known
        self.reads: set[str] = set()

    def add(self, size: int, modified_ns: int, *more: object) -> None:
        """Take in a line. Raises ValueError."""
        if self.versions[-1:] != [(size, modified_ns)]:
            self.versions.append((size, modified_ns))
            self.stamp = None
        if more:
            changed_ns, inode, seen = more
            stamp = Stamp._make([size, modified_ns, changed_ns, inode])
            if seen is not None:
                if stamp != self.stamp:  # As with a new time, the last version counts.
                    self.reads = set()
                self.reads.add(str(seen))
            self.stamp = stamp


class FetchNotes:
    """The data files that jobs have fetched, by their labels."""

    def __init__(self, state: str) -> None:
        self._folder = f"{state}/views/fetched"

    def note(self, job: str, files: Iterable[tuple[str, FileRow]]) -> None:
        """Note that a job has been given these versions. Raises OSError."""
        self._add_lines(job, ((path, r.size, r.modified_ns) for path, r in files))

    def note_seen(self, job: str, files: Iterable[tuple[str, FileRow, str]]) -> None:
        """Note which bytes a job has read of some versions. Raises OSError."""
        self._add_lines(job, ((path, *row.stamp, seen) for path, row, seen in files))

    def _add_lines(self, job: str, lines: Iterable[Sequence[object]]) -> None:
        text = "".join(json.dumps(line) + "\n" for line in lines) if job else ""
        if text:
            self.append(job, text)

    def append(self, name: str, text: str) -> None:
        """Add to the notes of some name. Raises OSError."""
        if not os.path.exists(self.path_of(name)):
            os.makedirs(self._folder, 0o700, exist_ok=True)
            _prune(self._folder, time.time() // DAY_S)
        with open(self.path_of(name), "a") as file:
            file.write(text)

    def path_of(self, name: str) -> str:
        """Return where the notes of some name are."""
        return f"{self._folder}/{short_hash(ascii(name).encode())}"

    def changed(self, job: str) -> list[str]:
        """Return the files that are no longer as a job has fetched them."""
        fetched = self._fetched(job).items()
        return [path for path, file in fetched if not self._is_current(job, path, file)]

    def _is_current(self, job: str, path: str, file: FetchedFile) -> bool:
        status = _status_if_alike(path, file)
        if status is None:
            return False
        if file.stamp is not None and not may_skip(file.stamp, status):
            stamp = stamp_of(status)
            time.sleep(unsettled_s(stamp.changed_ns))
            if not _has_all(file.reads, path, status):
                return False
            with suppress(OSError):  # The next call compares it again.
                self._add_lines(job, [(path, *stamp, None)])
        return True

    def _fetched(self, job: str) -> dict[str, FetchedFile]:
        fetched: dict[str, FetchedFile] = {}
        with suppress(OSError), open(self.path_of(job)) as file:
            for line in file:
                with suppress(ValueError):  # A crash may have cut it short.
                    path, size, modified_ns, *more = json.loads(line)
                    fetched.setdefault(path, FetchedFile()).add(
                        size, modified_ns, *more
                    )
        return fetched


def _status_if_alike(path: str, file: FetchedFile) -> os.stat_result | None:
    with suppress(OSError):
        status = os.stat(path)
        if has_size_and_time(status, *file.versions[-1]):
            return status
    return None


def _has_all(reads: set[str], path: str, status: os.stat_result) -> bool:
    """Compare the reads of one version. A worker's later ones include its earlier."""
    compared: list[SeenBytes] = []
    try:
        for seen in sorted(map(SeenBytes, reads), key=lambda each: -each.size):
            spans = (
                [s[:2] for s in seen.spans]
                if seen.is_complete
                else [(0, status.st_size)]
            )
            if all(any(other.gaps(*span) for span in spans) for other in compared):
                if not has_seen_bytes(seen, path, status):
                    return False
                compared.append(seen)
    except (OSError, ValueError):
        return False
    return True


@lru_cache(maxsize=1)  # Once a day is enough, and each job would pay for all before it.
def _prune(folder: str, day: float) -> None:
    with suppress(OSError), os.scandir(folder) as notes:
        for each in notes:
            if each.stat().st_mtime < day * DAY_S - NOTES_S:
                os.unlink(each.path)
