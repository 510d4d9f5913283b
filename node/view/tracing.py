"""Making the trace of a job from what its mirrors have served.

The next task may take another path through the same libraries, so the programs that
were used in part are first fetched whole. A later trace includes the one before it.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import islice
from typing import Iterator, Sequence

from node.packed_json import OverLimit
from node.view import entries, places
from node.view.directory_index import Scope
from node.view.entries import CHUNK_BYTES, FileRow
from node.view.mirror import Mirror, Supply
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


class TraceGaps(NamedTuple):
    """What a job has used that its trace lacks."""

    has_data: bool = False  # Each task may have its own, so no trace will do.
    has_programs: bool = False  # or names outside the directory


class Coverage:
    """Compares what the mirrors of a job have served with its trace, each path once."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._trace: TraceFile | None = None
        self._compared: dict[Mirror, tuple[int, int, int]] = {}  # how many of each kind
        self._gaps = TraceGaps()

    def gaps(self, mirrors: Sequence[Mirror], trace: TraceFile | None) -> TraceGaps:
        """Return the gaps so far. Without a trace, every file is one."""
        if trace is not self._trace:
            self._trace, self._compared, self._gaps = trace, {}, TraceGaps()
        for mirror in mirrors:
            for is_data in self._new_gaps(mirror, trace):
                has_data, has_programs = self._gaps
                self._gaps = TraceGaps(has_data or is_data, has_programs or not is_data)
        return self._gaps

    def _new_gaps(self, mirror: Mirror, trace: TraceFile | None) -> Iterator[bool]:
        read, seen, listed = before = self._compared.get(mirror, (0, 0, 0))
        now = len(mirror.read_files), len(mirror.seen), len(mirror.listed)
        if now == before:
            return
        self._compared[mirror] = now
        for path, row in islice(mirror.read_files.items(), read, None):
            key, is_data = (
                entries.version_key(path, row),
                not self._scope.is_program(path),
            )
            held = (trace and trace.has(f"{key}.{n}") for n in range(row.chunks))
            if not (all(held) if is_data else any(held)):
                yield is_data
        if trace is None:
            return
        paths = (p for p in islice(mirror.seen, seen, None) if p not in mirror.points)
        folders = {os.path.dirname(path) for path in paths if not trace.knows(path)}
        for folder in folders.union(islice(mirror.listed, listed, None)):
            if folder not in trace.folders:
                is_inside = places.is_within(folder, self._scope.directory)
                yield is_inside and not self._scope.is_program(folder)


class Tracing:
    """A trace in the making. Call `advance` until it returns True."""

    def __init__(self, mirrors: Sequence[Mirror], supply: Supply, path: str) -> None:
        self.is_written = False
        self._mirrors, self._path, self._earlier = mirrors, path, supply.trace
        self._files: list[Traced] = []
        self._steps: list[tuple[Traced, range]] = []
        read = (Traced(m, *each) for m in mirrors for each in m.read_files.items())
        program_bytes = data_bytes = 0
        for file in sorted(read, key=lambda file: file.row.size):
            if supply.scope.is_program(file.path):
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
        earlier = self._earlier
        folders, seen = (
            (dict(earlier.folders), dict(earlier.seen)) if earlier else ({}, {})
        )
        for mirror in self._mirrors:
            # The kernel does not ask again for what it has listed for an earlier job.
            folders.update(
                (path, dict(rows[2:])) for path, rows in mirror.listed.items()
            )
            folders.update(mirror.folders)
            seen.update(mirror.seen)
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
        earlier = self._earlier
        yield from earlier.chunks() if earlier else ()
        for mirror, path, row in self._files:
            key = entries.version_key(path, row)
            for name in (f"{key}.{number}" for number in range(row.chunks)):
                stored = b"" if earlier and earlier.has(name) else mirror.stored(name)
                if stored:
                    yield name, stored
