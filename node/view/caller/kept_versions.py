"""What the caller's machine remembers for unfinished jobs. All of it may block.

A delivery that replaces a file first keeps the old version here, since a task that has
not run yet must see the directory as it was at the add. A sweep removes it once no such
task is left. If the user changes a small file that the add has stored, its old version
comes here when a task asks for it.
"""

from __future__ import annotations

import os
import stat
import threading
import time
from bisect import bisect
from contextlib import contextmanager, suppress
from itertools import accumulate
from typing import Iterable, Iterator, Sequence, Tuple

from leoronic.shared.file_status import TICK_NS, stamp_of
from node.contents.filesystem import create_private, unchanging_pieces
from node.disk import discard, free_bytes
from node.view.entries import SIGNED_MAX, FileRow, parse_row, short_hash

FREE_BYTES_MIN = 512 << 20  # With less, a task that needs the version fails instead.
REPLACING_NS = 10**9  # for which a file may stay in its place after it was kept


Span = Tuple[int, int]  # a first and a last time, in ns of this machine's wall clock

_lock = threading.Lock()
_growing: list[str] = []  # folders that a sweep must leave alone


@contextmanager
def _adding_to(folder: str) -> Iterator[None]:
    with _lock:
        _growing.append(folder)
    try:
        yield
    finally:
        with _lock:
            _growing.remove(folder)


def _name_of(text: object) -> str:
    return short_hash(ascii(text).encode())


class KeptVersions:
    """The earlier versions of files that one state directory keeps."""

    def __init__(self, state: str) -> None:
        self._folder = f"{state}/views/kept"

    def keep(self, path: str, status: os.stat_result, is_leaving: bool) -> None:
        """Keep a file that is about to lose its name (`is_leaving`), or to change."""
        if not stat.S_ISREG(status.st_mode):
            return
        row = FileRow(status.st_mode, *stamp_of(status))
        kept = self._place_of(path, row)
        folder = os.path.dirname(kept)
        with _adding_to(folder), suppress(OSError):
            os.makedirs(folder, 0o700, exist_ok=True)
            if free_bytes(folder) < status.st_size + FREE_BYTES_MIN:
                return
            with suppress(OSError):
                if is_leaving and status.st_nlink == 1:
                    return os.link(path, kept)
            _write(kept, row, unchanging_pieces(path))

    def restore(self, path: str, row: FileRow, pieces: Iterable[bytes]) -> None:
        """Keep a version from a stored copy. Raises OSError."""
        kept = self._place_of(path, row)
        with _adding_to(os.path.dirname(kept)):
            os.makedirs(os.path.dirname(kept), 0o700, exist_ok=True)
            _write(kept, row, pieces)

    def _place_of(self, path: str, row: FileRow) -> str:
        return f"{self._folder}/{_name_of(path)}/{'_'.join(map(str, row[:5]))}"

    def versions(self, path: str) -> dict[FileRow, str]:
        """Return the kept versions of a file, each with where it is."""
        folder = f"{self._folder}/{_name_of(path)}"
        found = {}
        with suppress(OSError):
            for name in os.listdir(folder):
                with suppress(ValueError):
                    row = parse_row([*map(int, name.split("_")), True, ""])
                    found[row] = f"{folder}/{name}"
        return found

    def has(self, path: str) -> bool:
        """Return whether a path is one that `versions` has returned."""
        return path.startswith(self._folder + "/")

    def has_any(self) -> bool:
        """Return whether any version is kept."""
        with suppress(OSError), os.scandir(self._folder) as folders:
            return any(folders)
        return False

    def sweep(self, spans: Sequence[Span], before_ns: int) -> None:
        """Remove the versions that were current in none of some sorted spans.

        Those kept since `before_ns` stay: the spans do not cover tasks added since.
        """
        starts = [start for start, _ in spans]
        ends = [-1, *accumulate((end for _, end in spans), max)]

        with suppress(OSError), os.scandir(self._folder) as folders:
            for folder in (each.path for each in folders):
                with _lock, suppress(IndexError, OSError, ValueError):
                    if folder in _growing:
                        continue
                    for path, (first_ns, last_ns) in _lifetimes(folder, before_ns):
                        if ends[bisect(starts, last_ns)] < first_ns:
                            discard(path)
                    os.rmdir(folder)  # if it is empty


def _write(kept: str, row: FileRow, pieces: Iterable[bytes]) -> None:
    part = f"{kept}.{os.urandom(4).hex()}"  # Several workers may ask at once.
    try:
        with create_private(part) as file:
            file.writelines(pieces)
        if os.path.getsize(part) == row.size:
            os.chmod(part, row.mode & 0o777)
            os.utime(part, ns=(row.modified_ns, row.modified_ns))
            os.rename(part, kept)
    finally:
        discard(part)


def _lifetimes(folder: str, before_ns: int) -> Iterator[tuple[str, Span]]:
    """Yield the versions that were kept before a time, and when each was current."""
    files = [(f.stat().st_ctime_ns, f.name) for f in os.scandir(folder)]
    next_ns = SIGNED_MAX
    for kept_ns, name in sorted(files, reverse=True):
        changed_ns = int(name.split("_")[3])
        first_ns = changed_ns if changed_ns <= kept_ns else 0  # A server is ahead.
        last_ns = min(max(kept_ns, next_ns) + TICK_NS, kept_ns + REPLACING_NS)
        if not before_ns <= kept_ns <= time.time_ns():
            yield f"{folder}/{name}", (first_ns, last_ns)
        next_ns = changed_ns
