"""Making the trace of a job from what its mirrors have served.

The next task may take another path through the same libraries, so the programs that
were used in part are first fetched whole.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import islice
from typing import Iterator, Sequence

from node.packed_json import OverLimit
from node.view import entries, places
from node.view.directory_index import Scope
from node.view.entries import CHUNK_BYTES, FileRow, Folder
from node.view.mirror import Mirror
from node.view.trace_file import TraceFile, write_trace
from records.compat import NamedTuple

PROGRAM_BYTES_MAX = 192 << 20  # of whole programs; of larger ones, only what was used
DATA_BYTES_MAX = 32 << 20  # of other files, since each task may have its own
STEP_CHUNKS = 32  # that are asked for at once


class Traced(NamedTuple):
    """A file in a trace."""

    mirror: Mirror
    path: str
    row: FileRow


def _is_program(path: str, scope: Scope) -> bool:
    return places.is_system(path) or places.is_within_any(path, scope.prefixes)


class Coverage:
    """Notices whether a job has read data of the caller that its trace lacks."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._covered: dict[Mirror, int] = {}  # how many of its first `read_files`

    def has_gap(self, mirrors: Sequence[Mirror], trace: TraceFile | None) -> bool:
        """Return whether it has. Without a trace, any file but a program counts."""
        for mirror in mirrors:
            start = self._covered.setdefault(mirror, 0)
            for path, row in islice(mirror.read_files.items(), start, None):
                if not _is_program(path, self._scope):
                    key = entries.version_key(path, row)
                    names = (f"{key}.{number}" for number in range(row.chunks))
                    if trace is None or not all(map(trace.has, names)):
                        return True
                self._covered[mirror] += 1
        return False


class Tracing:
    """A trace in the making. Call `advance` until it returns True."""

    def __init__(self, mirrors: Sequence[Mirror], scope: Scope, path: str) -> None:
        self.is_written = False
        self._mirrors, self._path = mirrors, path
        self._files: list[Traced] = []
        self._steps: list[tuple[Traced, range]] = []
        read = (Traced(m, *each) for m in mirrors for each in m.read_files.items())
        program_bytes = data_bytes = 0
        for file in sorted(read, key=lambda file: file.row.size):
            if _is_program(file.path, scope):
                program_bytes += file.row.size
                self._files.append(file)
                if program_bytes <= PROGRAM_BYTES_MAX:
                    starts = range(0, file.row.chunks, STEP_CHUNKS)
                    self._steps += ((file, range(n, n + STEP_CHUNKS)) for n in starts)
            elif data_bytes + file.row.size <= DATA_BYTES_MAX:
                data_bytes += file.row.size
                self._files.append(file)

    def advance(self) -> bool:
        """Ask for more, or write the trace; return whether that is over."""
        while self._steps and not self._is_fetching():
            asked = 0
            while self._steps and asked < STEP_CHUNKS * CHUNK_BYTES:
                (mirror, path, row), numbers = self._steps.pop()
                asked += len(mirror.lacking(path, row, numbers)) * CHUNK_BYTES
                mirror.fetch(path, row, numbers)
        if self._is_fetching():
            return False
        folders: dict[str, Folder] = {}
        for mirror in self._mirrors:
            # The kernel does not ask again for what it has listed for an earlier job.
            folders.update(
                (path, dict(rows[2:])) for path, rows in mirror.listed.items()
            )
            folders.update(mirror.folders)
        seen = {p: row for m in self._mirrors for p, row in m.seen.items()}
        try:
            write_trace(self._path, folders, seen, self._chunks())
            self.is_written = True
        except (OSError, OverLimit):  # The job can do without.
            with suppress(OSError):
                os.unlink(self._path)
        return True

    def _is_fetching(self) -> bool:
        return any(mirror.is_fetching for mirror in self._mirrors)

    def _chunks(self) -> Iterator[tuple[str, bytes]]:
        for mirror, path, row in self._files:
            key = entries.version_key(path, row)
            for name in (f"{key}.{number}" for number in range(row.chunks)):
                stored = mirror.stored(name)
                if stored:
                    yield name, stored
