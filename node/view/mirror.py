"""A tree of the caller's machine, as far as it is known here.

Nothing in a mirror waits. What it does not know, it asks for and raises Unanswered, and
the server tries again after the next answer. Whatever the kernel has been told stays
true for as long as the mirror exists.
"""

from __future__ import annotations

import os
import stat
from collections import OrderedDict
from contextlib import suppress
from functools import partial
from typing import Callable, Collection, Iterable, Mapping, Sequence

from node.packed_json import OverLimit
from node.view import chunk_cache, entries, places, twins
from node.view.chunk_cache import OWN_COPY, ChunkCache
from node.view.directory_index import Scope
from node.view.entries import (
    AWAY,
    CHUNK_BYTES,
    FOLDER,
    TOO_LARGE,
    Denied,
    FileRow,
    Folder,
)
from node.view.trace_file import TraceFile
from node.view.view_frames import Head
from records.checks import sequence, string

BATCH_CHUNKS = 8  # in one request
COMPARED_CHUNKS = 16  # in one request, if they are probably here already
NEIGHBOURS_MAX = 16  # in a folder whose files are compared together, as in a locale
AHEAD_CHUNKS_MAX = 24  # of a file that is read from start to end
HELD_CHUNKS = 64  # the latest stay in memory, in case the cache has no room
REPORTED_MAX = 1000  # files in one request

OnAnswer = Callable[[Head, bytes], None]


class Unanswered(Exception):
    """The caller has been asked."""


class Supply:
    """Where the mirrors of one job get what they lack."""

    def __init__(
        self, ask: Callable[[Head, OnAnswer], None], scope: Scope, is_local: bool
    ) -> None:
        self.ask, self.scope = ask, scope
        self.is_local = is_local  # The caller's files can be read directly.
        self.trace: TraceFile | None = None


class Mirror:
    """A tree. `points` are directories that must exist, because they are mounted on."""

    def __init__(
        self,
        supply: Supply,
        cache: ChunkCache,
        points: Collection[str],
        folders: Mapping[str, Folder],
    ) -> None:
        self.supply, self.folders = supply, dict(folders)
        self.seen: dict[str, FileRow | None] = {}  # what the kernel has looked up
        self.listed: dict[str, list[tuple[str, FileRow]]] = {}  # ... and listed
        self.read_files: dict[str, FileRow] = {}
        self.own_files: dict[str, bytes] = {}  # the node's, in place of the caller's
        self.lent: dict[str, str] = {}  # where the node's store has some of the files
        self._cache, self.points = cache, points
        self._invented: set[str] = set()  # the points that the caller does not have
        self._asked: set[str] = set()  # paths of directories, and names of chunks
        self._denied: dict[str, Denied] = {}  # ... until `forget_denials`
        self._held: OrderedDict[str, bytes] = OrderedDict()  # stored forms, by name
        self._staying: set[str] = set()  # withheld chunks, which only memory may hold
        self._runs: dict[str, tuple[int, int]] = {}  # a file's last chunks in a row
        self._reported: set[str] = set()  # files that the caller knows to be in use
        self._unreported: dict[str, FileRow] = {}

    def forget_denials(self) -> None:
        """Ask again next time: all that waited for the latest answer has seen it."""
        self._denied.clear()

    # --- names ------------------------------------------------------------------------

    def row(self, path: str) -> FileRow | None:
        """Return what is at a path."""
        if path in self.own_files:
            return FileRow(
                stat.S_IFREG | 0o644, len(self.own_files[path]), is_mine=False
            )
        if path in self._invented:
            return FOLDER
        if path in self.seen:
            return self.seen[path]
        try:
            row = self._look_up(path)
        except Denied:
            if path not in self.points:
                raise
            return FOLDER  # It may well exist, so its entries are still asked for.
        if row is None and path in self.points:
            self._invented.add(path)
            return FOLDER
        if os.path.dirname(path) not in self._invented:
            self.seen[path] = row
        return row

    def _look_up(self, path: str) -> FileRow | None:
        parent, name = os.path.split(path)
        try:
            return self._folder(parent).get(name)
        except Denied as denial:
            trace = self.supply.trace
            if denial.why != AWAY or trace is None or not trace.knows(path):
                raise Denied(denial.why, path) from None
            return trace.row(path)

    def names(self, path: str) -> Sequence[tuple[str, FileRow]]:
        """Return a directory's entries, with those for itself and its parent."""
        if path not in self.listed:
            self.listed[path] = [
                (".", FOLDER),
                ("..", FOLDER),
                *self._folder(path).items(),
            ]
        return self.listed[path]

    def _folder(self, path: str) -> Folder:
        if path in self.folders or path in self._invented:
            return self.folders.get(path, {})
        if path in self._denied:
            denial, trace = self._denied[path], self.supply.trace
            folder = trace.listing(path) if trace and denial.why == AWAY else None
            if folder is None and self._may_stand_in(denial):
                folder = twins.listing(path, self.seen.get(path))
            if folder is None:
                raise denial
            return self.folders.setdefault(path, folder)
        if path not in self._asked:
            self._asked.add(path)
            self.supply.ask({"ask": "list", "path": path}, partial(self._on_list, path))
        raise Unanswered

    def _may_stand_in(self, denial: Denied) -> bool:
        return denial.why == AWAY and self.supply.scope.is_program(denial.path)

    def expect(self, folders: Iterable[str]) -> None:
        """Ask for the listings of some folders and of those above, all at once."""
        for path in sorted({"/"}.union(*map(places.descent, folders))):
            with suppress(Denied, Unanswered):
                self._folder(path)

    def _on_list(self, path: str, head: Head, body: bytes) -> None:
        self._asked.discard(path)
        if "denied" in head:
            self._denied[path] = Denied(string(head["denied"]), path)
            return
        try:
            listing = entries.unpack(body, is_own=self.supply.is_local)
            self.folders[path] = entries.parse_folder(listing)
        except OverLimit:
            self._denied[path] = Denied(TOO_LARGE, path)

    def check_request(self) -> tuple[Head, str]:
        """Return the request that tests it for another job, and the right answer."""
        listed = [path for path in self.listed if path not in self._invented]
        looks = [entries.look_of(row) for row in self.seen.values()]
        names = [sorted(name for name, _ in self.listed[path][2:]) for path in listed]
        is_system = self.supply.scope.is_system
        read = {p: row for p, row in self.read_files.items() if not is_system(p)}
        request = {"looked_up": list(self.seen), "listed": listed, "read": read}
        return {"ask": "check", **request}, entries.summary_of(looks, names)

    # --- bytes ------------------------------------------------------------------------

    def read(self, path: str, row: FileRow, offset: int, size: int) -> bytes:
        """Return bytes of a file."""
        end = min(offset + size, row.size)
        if path in self.own_files or offset >= end:
            return self.own_files.get(path, b"")[offset:end]
        if path in self.lent:
            # It may have been evicted since, if this task is not one that was sent it.
            with suppress(OSError), open(self.lent[path], "rb", 0) as file:
                data = os.pread(file.fileno(), end - offset, offset)
                if len(data) == end - offset:
                    return data
        data = (
            self._read_directly(path, row, offset, end) if self.supply.is_local else b""
        )
        if not data:
            first, last = offset // CHUNK_BYTES, (end - 1) // CHUNK_BYTES
            chunks = [self._chunk(path, row, n) for n in range(first, last + 1)]
            data = b"".join(chunks)[offset - first * CHUNK_BYTES :][: end - offset]
        self.read_files[path] = row
        if path not in self._reported:
            self._unreported[path] = row
        return data

    def report_reads(self) -> None:
        """Tell the caller which files were read from the cache, for --resume."""
        rows, self._unreported = list(self._unreported.items()), {}
        for start in range(0, len(rows), REPORTED_MAX):
            read = dict(rows[start : start + REPORTED_MAX])
            self._reported.update(read)
            request = {"ask": "check", "looked_up": [], "listed": [], "read": read}
            self.supply.ask(request, lambda head, body: None)

    def _read_directly(self, path: str, row: FileRow, offset: int, end: int) -> bytes:
        if path not in self.read_files:  # The caller decides, and takes a note.
            name = entries.version_key(path, row)
            if name in self._denied:
                raise self._denied[name]
            if name not in self._held:
                if name not in self._asked:
                    self._ask_for(path, row, [])
                raise Unanswered
        try:
            with open(path, "rb", 0) as file:
                data = os.pread(file.fileno(), end - offset, offset)
                status = os.fstat(file.fileno())
        except OSError:
            return b""
        return data if entries.is_version(status, row) else b""

    def _chunk(self, path: str, row: FileRow, number: int) -> bytes:
        name = f"{entries.version_key(path, row)}.{number}"
        size = min(CHUNK_BYTES, row.size - number * CHUNK_BYTES)
        start, last = self._runs.get(path, (number, number))
        start = start if last <= number <= last + 1 else number
        self._runs[path] = start, number
        ahead = range(number + 1, number + 1 + min(number - start, AHEAD_CHUNKS_MAX))
        for stored in self._copies(name):
            data = chunk_cache.expand(stored, path, number)
            if len(data) == size:
                if not self._denied and (len(ahead) < BATCH_CHUNKS or not number % 4):
                    self.fetch(path, row, ahead)
                return data
        if name in self._denied:
            may_stand_in = self._may_stand_in(self._denied[name])
            data = twins.chunk(path, row, number) if may_stand_in else b""
            if len(data) == size:
                return data
            raise self._denied[name]
        if name not in self._asked:
            self._ask_for(path, row, self._together(path, row, number))
            self.fetch(path, row, ahead)
            if not number:
                self._anticipate(path, row)
        raise Unanswered

    def _anticipate(self, path: str, row: FileRow) -> None:
        """Ask for what often follows the start of a file, since a trip may be slow."""
        if ".so" in path:  # The loader reads a library's end next.
            self.fetch(path, row, [row.chunks - 1])
        parent = os.path.dirname(path)
        folder = self.folders.get(parent, {})
        for name, other in folder.items() if len(folder) <= NEIGHBOURS_MAX else ():
            if other.is_file and _may_have(f"{parent}/{name}", other):
                self.fetch(f"{parent}/{name}", other, range(BATCH_CHUNKS))

    def _together(self, path: str, row: FileRow, number: int) -> list[int]:
        """Return the chunks to ask for at once. Those of an own copy cost nothing."""
        if not _may_have(path, row):
            return [number]
        first = number - number % COMPARED_CHUNKS
        others = self.lacking(path, row, range(first, first + COMPARED_CHUNKS))
        return sorted({number, *others})

    def _copies(self, name: str) -> Iterable[bytes]:
        yield self._held.get(name, b"")
        yield self._cache.stored(name)
        if self.supply.trace is not None:
            yield self.supply.trace.stored(name)

    def stored(self, name: str) -> bytes:
        """Return a chunk in its stored form, for a trace; or b''."""
        if name in self._staying:
            return b""
        return next(filter(None, self._copies(name)), b"")

    @property
    def is_fetching(self) -> bool:
        """Whether any request has not been answered."""
        return bool(self._asked)

    def lacking(self, path: str, row: FileRow, numbers: Iterable[int]) -> list[int]:
        """Return those of a file's chunks that are neither here nor on their way."""
        key, trace = entries.version_key(path, row), self.supply.trace
        names = ((n, f"{key}.{n}") for n in numbers if n < row.chunks)
        return [
            number
            for number, name in names
            if not (name in self._asked or name in self._held or self._cache.has(name))
            if trace is None or not trace.has(name)
        ]

    def fetch(self, path: str, row: FileRow, numbers: Iterable[int]) -> None:
        """Ask for those of a file's chunks that are lacking."""
        lacking = self.lacking(path, row, numbers)
        for start in range(0, len(lacking), BATCH_CHUNKS):
            self._ask_for(path, row, lacking[start : start + BATCH_CHUNKS])

    def _ask_for(self, path: str, row: FileRow, numbers: Sequence[int]) -> None:
        key, own = entries.version_key(path, row), dict.fromkeys(numbers, "")
        if _may_have(path, row):
            own = {n: entries.short_hash(chunk_cache.own_chunk(path, n)) for n in own}
        names = [f"{key}.{number}" for number in numbers] or [key]
        self._asked.update(names)
        self._reported.add(path)
        request = {"ask": "read", "path": path, "row": row, "chunks": list(own.items())}
        self.supply.ask(request, partial(self._on_chunks, path, key, own, names))

    def _on_chunks(
        self,
        path: str,
        key: str,
        own: Mapping[int, str],
        names: Sequence[str],
        head: Head,
        body: bytes,
    ) -> None:
        self._asked.difference_update(names)
        if "denied" in head:
            self._denied.update(
                dict.fromkeys(names, Denied(string(head["denied"]), path))
            )
            return
        self._held[key], offset = b"", 0  # The file is served.
        for pair in sequence(head["sizes"]):
            number, size = map(entries.whole, sequence(pair))
            stored = body[offset : offset + size] or OWN_COPY + own[number].encode()
            offset += size
            self._held[f"{key}.{number}"] = stored
            if head.get("stays"):  # Other nodes can read the cache.
                self._staying.add(f"{key}.{number}")
            else:
                self._cache.store(f"{key}.{number}", stored)
        while len(self._held) > HELD_CHUNKS:
            self._held.popitem(last=False)


def _may_have(path: str, row: FileRow) -> bool:
    """Return whether this machine seems to have the same system file."""
    try:
        return places.is_system(path) and os.path.getsize(path) == row.size
    except OSError:
        return False
