"""The chunks of a mirror's files: from a cache, a trace or the caller.

A round trip may be slow, so chunks that will probably be read are asked for early.
"""

from __future__ import annotations

import os
from collections import Counter, OrderedDict
from functools import partial
from typing import Iterable, Mapping, Sequence

from node.view import chunk_cache, entries
from node.view.chunk_cache import OWN_COPY, ChunkCache
from node.view.entries import AWAY, CHUNK_BYTES, Denied, FileRow
from node.view.server import local_programs
from node.view.server.mirror_names import MirrorNames
from node.view.server.mirror_reads import MirrorReads
from node.view.server.mirror_requests import FILE_BYTES, MirrorRequests, Unanswered
from node.view.view_frames import Head
from records.checks import sequence, string

BATCH_CHUNKS = 8  # in one request
COMPARED_CHUNKS = 16  # in one request, if they are probably here already
NEIGHBOURS_MAX = 16  # in a folder whose files are compared together, as in a locale
AHEAD_CHUNKS_MAX = 24  # of a file that is read from start to end
HELD_CHUNKS = 64  # the latest stay in memory, in case the cache has no room
SIBLING_BYTES = 192 << 10  # take about as long as a round trip, once compressed


class MirrorChunks:
    """Finds the chunks of one tree, and asks for those that are not here."""

    def __init__(
        self,
        requests: MirrorRequests,
        cache: ChunkCache,
        names: MirrorNames,
        reads: MirrorReads,
    ) -> None:
        self._requests = requests
        self._cache = cache
        self._names = names
        self._reads = reads
        self.absences = 0  # requests for chunks that the caller has not answered
        self._held: OrderedDict[str, bytes] = OrderedDict()  # stored forms, by name
        self._memory_only: set[str] = set()  # the names of withheld chunks
        # By file: the first and last of the latest chunks that were read in order.
        self._sequential: dict[str, tuple[int, int]] = {}
        self._misses: Counter[tuple[str, str]] = Counter()  # by folder and extension

    def forget_held(self) -> None:
        """Forget what the caller has allowed an earlier job."""
        self._held.clear()

    def await_approval(self, path: str, row: FileRow) -> None:
        """Raise Unanswered or Denied, unless the caller has approved a file."""
        if path not in self._reads.files:  # The caller decides, and takes a note.
            name = entries.version_key(path, row)
            if name in self._requests.denied:
                trace = (
                    self._requests.source.trace
                )  # Its files were checked for this job.
                if (
                    self._requests.denied[name].why == AWAY
                    and trace
                    and trace.has(name + ".0")
                ):
                    return
                raise self._requests.denied[name]
            if name not in self._held:
                if name not in self._requests.asked:
                    self._ask_for(path, row, [])
                raise Unanswered

    def chunk(self, path: str, row: FileRow, number: int) -> bytes:
        """Return the bytes of a chunk, or raise Unanswered or Denied."""
        name = f"{entries.version_key(path, row)}.{number}"
        size = min(CHUNK_BYTES, row.size - number * CHUNK_BYTES)
        start, last = self._sequential.get(path, (number, number))
        start = start if last <= number <= last + 1 else number
        self._sequential[path] = start, number
        ahead = range(number + 1, number + 1 + min(number - start, AHEAD_CHUNKS_MAX))
        for stored in self._copies(name):
            data = chunk_cache.expand(stored, path, number)
            if len(data) == size:
                if not self._requests.denied and (
                    len(ahead) < BATCH_CHUNKS or not number % 4
                ):
                    self.fetch(path, row, ahead)
                return data
        if name in self._requests.denied:
            may_use_own = self._requests.may_use_own(self._requests.denied[name])
            data = local_programs.chunk(path, row, number) if may_use_own else b""
            if len(data) == size:
                return data
            raise self._requests.denied[name]
        if name not in self._requests.asked:
            self._ask_for(path, row, self._together(path, row, number))
            self.fetch(path, row, ahead)
            if not number:
                self._anticipate(path, row)
        raise Unanswered

    def _anticipate(self, path: str, row: FileRow) -> None:
        """Ask for what often follows the start of a file, since a trip may be slow."""
        if ".so" in path:  # The loader reads a library's end next.
            self.fetch(path, row, [row.chunks - 1])
        elif self._requests.is_installed(path):
            self._fetch_siblings(path)
        if row.chunks <= BATCH_CHUNKS and self._requests.is_installed(path):
            self.fetch(path, row, range(row.chunks))
        parent = os.path.dirname(path)
        folder = self._names.folders.get(parent, {})
        for name, other in folder.items() if len(folder) <= NEIGHBOURS_MAX else ():
            if other.is_file and local_programs.may_have(
                f"{parent}/{name}", other.size
            ):
                self.fetch(f"{parent}/{name}", other, range(BATCH_CHUNKS))

    def _fetch_siblings(self, path: str) -> None:
        """Ask for all modules of a folder, once its misses have cost as much."""
        parent, extension = kind = os.path.dirname(path), os.path.splitext(path)[1]
        self._misses[kind] += 1
        room = SIBLING_BYTES * self._misses[kind]
        wanted = {}
        for name, row in self._names.folders.get(parent, {}).items():
            if row.is_file and row.chunks == 1 and name.endswith(extension):
                if f"{parent}/{name}" not in self._reads.files:
                    room -= row.size + FILE_BYTES
                    wanted[f"{parent}/{name}"] = row
                if room < 0:
                    return
        for other, row in wanted.items():
            name = f"{entries.version_key(other, row)}.0"
            if not self._requests.source.packs.mask_of(name) and self.lacking(
                other, row, [0]
            ):
                self._ask_for(other, row, [0], is_guess=True)

    def _together(self, path: str, row: FileRow, number: int) -> list[int]:
        """Return the chunks to ask for along with a certain one.

        Those that match a file on this machine are only compared, not transferred.
        """
        if not local_programs.may_have(path, row.size):
            return [number]
        first = number - number % COMPARED_CHUNKS
        others = self.lacking(path, row, range(first, first + COMPARED_CHUNKS))
        return sorted({number, *others})

    def _copies(self, name: str) -> Iterable[bytes]:
        yield self._held.get(name, b"")
        yield self._cache.stored(name)
        if self._requests.source.trace is not None:
            yield self._requests.source.trace.stored(name)

    def stored(self, name: str) -> bytes:
        """Return a chunk in its stored form, for a trace; or b''."""
        if name in self._memory_only:
            return b""
        return next(filter(None, self._copies(name)), b"")

    def lacking(self, path: str, row: FileRow, numbers: Iterable[int]) -> list[int]:
        """Return those of a file's chunks that are neither here nor on their way."""
        key = entries.version_key(path, row)
        trace = self._requests.source.trace
        names = ((n, f"{key}.{n}") for n in numbers if n < row.chunks)
        return [
            number
            for number, name in names
            if not (
                name in self._requests.asked
                or name in self._held
                or self._cache.has(name)
            )
            if trace is None or not trace.has(name)
        ]

    def fetch(self, path: str, row: FileRow, numbers: Iterable[int]) -> None:
        """Ask for those of a file's chunks that are lacking."""
        lacking = self.lacking(path, row, numbers)
        for start in range(0, len(lacking), BATCH_CHUNKS):
            self._ask_for(path, row, lacking[start : start + BATCH_CHUNKS])

    def _ask_for(
        self, path: str, row: FileRow, numbers: Sequence[int], is_guess: bool = False
    ) -> None:
        key = entries.version_key(path, row)
        own = dict.fromkeys(numbers, "")
        if local_programs.may_have(path, row.size):
            own = {n: entries.short_hash(chunk_cache.own_chunk(path, n)) for n in own}
        names = [f"{key}.{number}" for number in numbers] or [key]
        self._requests.asked.update(names)
        if not is_guess:  # Otherwise it counts for --resume once it is read.
            self._reads.reported.add(path)
        request = {
            "ask": "read",
            "path": path,
            "row": row,
            "chunks": list(own.items()),
            "is_small": is_guess,
            "input": self._reads.inputs.get(path, ""),
        }
        finish = partial(self._on_chunks, path, key, own, names)

        def on_answer(head: Head, body: bytes) -> None:
            if "now" not in head:
                return finish(head, body)
            retry = partial(self._requests.asked.difference_update, names)
            now = entries.parse_row(head["now"])
            self._reads.adopt(
                path, row, now, retry, lambda why: finish({"denied": why}, b"")
            )

        self._requests.source.ask(request, on_answer)

    def _on_chunks(
        self,
        path: str,
        key: str,
        own: Mapping[int, str],
        names: Sequence[str],
        head: Head,
        body: bytes,
    ) -> None:
        self._requests.asked.difference_update(names)
        if "denied" in head:
            if head["denied"] in (AWAY, entries.NO_DISK):
                self.absences += 1
            self._requests.denied.update(
                dict.fromkeys(names, Denied(string(head["denied"]), path))
            )
            return
        self._held[key] = b""  # This notes that the caller serves the file.
        offset = 0
        for pair in sequence(head["sizes"]):
            number, size = map(entries.whole, sequence(pair))
            stored = body[offset : offset + size] or OWN_COPY + own[number].encode()
            offset += size
            self._held[f"{key}.{number}"] = stored
            if head.get("stays"):  # Other nodes can read the cache.
                self._memory_only.add(f"{key}.{number}")
            else:
                self._cache.store(f"{key}.{number}", stored)
        while len(self._held) > HELD_CHUNKS:
            self._held.popitem(last=False)
