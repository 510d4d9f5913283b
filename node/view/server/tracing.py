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
from node.view.entries import FileRow
from node.view.packs.footprint import by_chunk
from node.view.server import local_programs
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource
from node.view.trace_file import TraceFile, write_trace
from records.compat import NamedTuple

PROGRAM_BYTES_MAX = 192 << 20  # of whole programs; of larger ones, only what was used
DATA_BYTES_MAX = 32 << 20  # of other files, since each task may have its own
REUSED_SHARE = 0.25  # of the cost; a chunk that is here is still stored and passed on
STEP_CHUNKS = 32  # that are asked for at once


class TracedFile(NamedTuple):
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
        self.has_read_data = False  # whether or not a trace has it
        self._scope = scope
        self._trace: TraceFile | None = None
        self._compared: dict[Mirror, tuple[int, int, int]] = {}  # how many of each kind
        self._gaps = TraceGaps()

    def gaps(self, mirrors: Sequence[Mirror], trace: TraceFile | None) -> TraceGaps:
        """Return the gaps so far. Without a trace, every file is one."""
        if trace is not self._trace:
            self._trace = trace
            self._compared = {}
            self._gaps = TraceGaps()
        for mirror in mirrors:
            for is_data in self._new_gaps(mirror, trace):
                has_data, has_programs = self._gaps
                self._gaps = TraceGaps(has_data or is_data, has_programs or not is_data)
        return self._gaps

    def _new_gaps(self, mirror: Mirror, trace: TraceFile | None) -> Iterator[bool]:
        read, seen, listed = before = self._compared.get(mirror, (0, 0, 0))
        now = len(mirror.reads.files), len(mirror.names.seen), len(mirror.names.listed)
        if now == before:
            return
        self._compared[mirror] = now
        for path, row in islice(mirror.reads.files.items(), read, None):
            if path in mirror.reads.inputs:  # These are copied by plan.
                continue
            key = entries.version_key(path, row)
            is_data = not self._scope.is_program(path)
            self.has_read_data |= is_data
            held = (trace and trace.has(f"{key}.{n}") for n in range(row.chunks))
            if not (all(held) if is_data else any(held)):
                yield is_data
        if trace is None:
            return
        paths = (
            p
            for p in islice(mirror.names.seen, seen, None)
            if p not in mirror.names.points
        )
        unknown = [path for path in paths if not trace.knows(path)]
        for path in filter(trace.is_unexamined, unknown):
            yield not self._scope.is_program(path)
        folders = {os.path.dirname(path) for path in unknown}
        for folder in folders.union(islice(mirror.names.listed, listed, None)):
            if folder not in trace.folders:
                is_inside = places.is_within(folder, self._scope.directory)
                yield is_inside and not self._scope.is_program(folder)


class Tracing:
    """A trace in the making. Call `fetch_more` until it returns False, then `write`."""

    def __init__(self, mirrors: Sequence[Mirror], source: MirrorSource) -> None:
        self._mirrors = mirrors
        self._source = source
        self._absences = [mirror.chunks.absences for mirror in mirrors]
        self._files: list[TracedFile] = []
        self._planned: set[tuple[str, int]] = set()  # paths and numbers of chunks
        self._steps: list[tuple[TracedFile, list[int]]] = []

    @property
    def is_fetching(self) -> bool:
        """Whether any request has not been answered."""
        return any(mirror.is_fetching for mirror in self._mirrors)

    def cost_bytes(self) -> int:
        """Before the first step: return its cost, as so many bytes to fetch."""
        self._plan()
        size = 0.0
        for (mirror, path, row), numbers in self._steps:
            is_here = local_programs.may_have(path, row.size)
            lacking = 0 if is_here else len(mirror.chunks.lacking(path, row, numbers))
            chunks = lacking + REUSED_SHARE * (len(numbers) - lacking)
            size += chunks * min(entries.CHUNK_BYTES, row.size)
        return int(size)

    def fetch_more(self) -> bool:
        """Ask for further chunks; return False if none is left. Raises OSError."""
        if self._absences != [mirror.chunks.absences for mirror in self._mirrors]:
            raise OSError("the caller does not answer")
        if not self._steps:  # Tasks may have read more meanwhile.
            self._plan()
        has_more = bool(self._steps)
        asked = 0
        while self._steps and asked < STEP_CHUNKS:
            (mirror, path, row), numbers = self._steps.pop()
            asked += len(mirror.chunks.lacking(path, row, numbers))
            mirror.chunks.fetch(path, row, numbers)
        return has_more

    def _plan(self) -> None:
        read = (
            TracedFile(m, *each)
            for m in self._mirrors
            for each in m.reads.files.items()
            if each[0] not in m.reads.inputs
        )
        program_bytes = data_bytes = 0
        self._files = []
        for file in sorted(read, key=lambda file: file.row.size):
            # A pack may have supplied these, and it has no whole chunks.
            numbers = [
                n for n, _ in by_chunk(file.mirror.reads.touched.get(file.path, 0))
            ]
            if self._source.scope.is_program(file.path):
                program_bytes += file.row.size
                if program_bytes <= PROGRAM_BYTES_MAX:
                    numbers = list(range(file.row.chunks))
            elif data_bytes + file.row.size <= DATA_BYTES_MAX:
                data_bytes += file.row.size
            else:
                continue
            self._files.append(file)
            new = [n for n in numbers if (file.path, n) not in self._planned]
            self._planned.update((file.path, number) for number in new)
            starts = range(0, len(new), STEP_CHUNKS)
            self._steps += ((file, new[n : n + STEP_CHUNKS]) for n in starts)

    def write(self, target: str) -> None:
        """Write the trace. Raises OSError or OverLimit."""
        earlier = self._source.trace
        folders = dict(earlier.folders) if earlier else {}
        seen = dict(earlier.seen) if earlier else {}
        for mirror in self._mirrors:
            # The kernel does not ask again for what it has listed for an earlier job.
            folders.update(
                (path, dict(rows[2:])) for path, rows in mirror.names.listed.items()
            )
            folders.update(mirror.names.folders)
            seen.update(mirror.names.seen)
        try:
            write_trace(target, folders, seen, self._chunks())
        except (OSError, OverLimit):
            with suppress(OSError):
                os.unlink(target)
            raise

    def _chunks(self) -> Iterator[tuple[str, bytes]]:
        earlier = self._source.trace
        yield from earlier.chunks() if earlier else ()
        for mirror, path, row in self._files:
            key = entries.version_key(path, row)
            for name in (f"{key}.{number}" for number in range(row.chunks)):
                stored = (
                    b"" if earlier and earlier.has(name) else mirror.chunks.stored(name)
                )
                if stored:
                    yield name, stored
