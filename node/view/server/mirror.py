"""A tree of the caller's machine, as far as it is known here.

Nothing in a mirror waits. What it does not know, it asks for and raises Unanswered, and
the server tries again after the next answer. Whatever the kernel has been told stays
true while its job has the mirror. A file such as /etc/passwd may be rewritten at
any time, so it is *pinned*: it is read whole before the kernel learns its size.
"""

from __future__ import annotations

import os
import stat
from collections import Counter, OrderedDict, defaultdict
from contextlib import suppress
from functools import partial
from itertools import count, islice, takewhile
from typing import Callable, Collection, Iterable, Iterator, Mapping, NoReturn, Sequence

from leoronic.shared.credentials import is_at_or_below
from node.contents.seen_bytes import SeenBytes
from node.contents.unsent_versions import served_version
from node.packed_json import OverLimit
from node.view import chunk_cache, entries, places
from node.view.chunk_cache import OWN_COPY, ChunkCache
from node.view.directory_index import Scope
from node.view.entries import (
    AWAY,
    CHUNK_BYTES,
    FOLDER,
    LOOKUPS_MAX,
    TOO_LARGE,
    WITHHELD,
    Denied,
    FileRow,
    Folder,
)
from node.view.packs.footprint import (
    CHUNK_PAGES,
    FILE_BYTES_MAX,
    PAGE_BYTES,
    WHOLE_CHUNK,
    Footprint,
    is_installed,
    span,
)
from node.view.packs.pack_file import PackedPages, split
from node.view.server import local_programs
from node.view.server.open_files import OpenFiles
from node.view.trace_file import TraceFile
from node.view.view_frames import Head
from records.checks import sequence, string
from records.digests import is_in_place

BATCH_CHUNKS = 8  # in one request
COMPARED_CHUNKS = 16  # in one request, if they are probably here already
NEIGHBOURS_MAX = 16  # in a folder whose files are compared together, as in a locale
AHEAD_CHUNKS_MAX = 24  # of a file that is read from start to end
HELD_CHUNKS = 64  # the latest stay in memory, in case the cache has no room
OPENED_MAX = 256  # expanded chunks of which the kernel has yet to ask for some pages
SIBLING_BYTES = 192 << 10  # take about as long as a round trip, once compressed
FILE_BYTES = 8 << 10  # ... and as the handling of one more file
SUBFOLDERS_MAX = 40  # that are listed because one of them is needed
NAMES_MAX = 400  # in a folder whose subfolders probably belong together
PACKAGE_DEPTH = 4  # Folders above this, as in /usr/share, are large and unrelated.
EXAMINED_STEP, EXAMINED_MAX = 16, 4096  # names; 200,000 take 160 requests
PINNED_BYTES_MAX = 8 << 20  # in memory; it also bounds what `du /var` fetches
COMPARISONS_MAX = 5  # of a file whose status keeps changing
REPORTED_MAX = 1000  # files in one request
REPORTED_SPANS_MAX = 64  # of one file; each run that adds one reports them all

OnAnswer = Callable[[Head, bytes], None]


class Unanswered(Exception):
    """The caller has been asked for something, and its answer has not arrived."""


class MirrorSource:
    """The sources from which the mirrors of one job get names and bytes."""

    def __init__(
        self, ask: Callable[[Head, OnAnswer], None], scope: Scope, is_local: bool
    ) -> None:
        self.ask = ask
        self.scope = scope
        self.is_local = is_local  # The caller's files can be read directly.
        self.since_ns = 0  # see Requester
        self.is_at_home = is_local  # This node is the caller itself.
        self.salt = 1  # see FileRow
        self.has_label = True  # Otherwise nothing can resume it, so no read is noted.
        self.trace: TraceFile | None = None
        self.packs = PackedPages()
        self.files = OpenFiles()
        self.is_foreseen = False  # The packs are from a view, and need no refining.


class Mirror:
    """The known names and bytes of one tree on the caller's machine.

    `points` are directories that must exist, because they are mounted on.
    """

    def __init__(
        self,
        source: MirrorSource,
        cache: ChunkCache,
        points: Collection[str],
        folders: Mapping[str, Folder],
    ) -> None:
        self.source = source
        self.folders = dict(folders)
        self.seen: dict[str, FileRow | None] = {}  # what the kernel has looked up
        self.listed: dict[str, list[tuple[str, FileRow]]] = {}  # what it has listed
        self.read_files: dict[str, FileRow] = {}
        self.own_files: dict[str, bytes] = {}  # the node's, in place of the caller's
        self.lent: dict[str, tuple[str, int]] = {}  # where the store has some files
        self.inputs: dict[str, str] = {}  # the digests of lent files that it lacks
        # By huge or withheld folder: how many more names are looked up one by one.
        self._lookups_left: dict[str, int] = {}
        self._examining: dict[str, int] = {}  # by folder: the size of the next batch
        self._cache = cache
        self.points = points
        # An earlier job's listings. Their names are confirmed, but not their rows.
        self._inherited: set[str] = set()
        self._invented: set[str] = set()  # the points that the caller does not have
        self._asked: set[str] = set()  # paths of directories, and names of chunks
        self._denied: dict[str, Denied] = {}  # likewise, until `forget_denials`
        self._held: OrderedDict[str, bytes] = OrderedDict()  # stored forms, by name
        self._memory_only: set[str] = set()  # the names of withheld chunks
        # By file: the first and last of the latest chunks that were read in order.
        self._sequential: dict[str, tuple[int, int]] = {}
        self._reported: set[str] = set()  # files that the caller knows to be in use
        self._unreported: dict[str, FileRow] = {}
        self.touched: dict[str, int] = {}  # the masks of the pages that were read
        self.absences = 0  # requests for chunks that the caller has not answered
        self._opened: dict[tuple[str, int], dict[int, bytes]] = {}  # pages, by chunk
        self._misses: Counter[tuple[str, str]] = Counter()  # by folder and extension
        self._used_files: set[str] = set()  # since `add_use_to`
        self._used_folders: set[str] = set()
        self._pinned: dict[str, bytes] = {}
        self._pinning_room = PINNED_BYTES_MAX
        self._served: dict[str, SeenBytes] = defaultdict(SeenBytes)  # of data files
        self._served_bytes: Counter[str] = Counter()  # of inputs, with repeated reads
        self._successors: dict[str, FileRow] = {}  # read in place of the listed version

    def forget_denials(self) -> None:
        """Forget the denials, once all requests that waited have seen them."""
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
        row = self._successors.get(path, row)
        if row and row.is_file and places.is_within_any(path, places.SYSTEM_STATE):
            self._pin(path, row)
        if os.path.dirname(path) not in self._invented:
            self.seen[path] = row
        return row

    def _pin(self, path: str, row: FileRow) -> None:
        scope = self.source.scope
        cost = row.size + FILE_BYTES
        if scope.is_system(path) and not (scope.is_data(path) or places.is_nodes(path)):
            if row.mode & stat.S_IROTH and 2 * cost <= self._pinning_room:
                with suppress(Denied):  # That counts only if a task reads it.
                    self._pinned[path] = self.read(path, row, 0, row.size)
                self._pinning_room -= cost

    def _look_up(self, path: str) -> FileRow | None:
        parent, name = os.path.split(path)
        try:
            return self._entry(parent, name)
        except Denied as denial:
            trace = self.source.trace
            if denial.why != AWAY or trace is None or not trace.knows(path):
                raise Denied(denial.why, path) from None
            return trace.row(path)

    def _entry(self, parent: str, name: str) -> FileRow | None:
        path = places.child_of(parent, name)
        if path + "/" in self._denied:
            raise self._denied[path + "/"]
        if path + "/" in self._asked:
            raise Unanswered
        if self._lookups_left.get(parent) and not (
            parent in self.folders or path in self.points
        ):
            self._lookups_left[parent] -= 1
            request = {"ask": "look up", "name": name}
            self._ask_about(
                path, request, lambda f: self.seen.update({path: f.get(name)})
            )
        if parent in self._inherited and name in self.folders.get(parent, ()):
            del self.folders[parent]
            self._inherited.remove(parent)
        folder = self._folder(parent)
        if name not in folder and places.is_within_any(
            parent, self.source.scope.caseless
        ):
            # Not for a folder: `mv Trip trip` would move it into itself.
            files = (n for n, row in folder.items() if not row.is_directory)
            name = next((n for n in files if n.lower() == name.lower()), name)
        row = folder.get(name)
        if row is None or row not in entries.UNEXAMINED:
            return row
        is_mount = row == entries.SOME_MOUNT  # It may hang, so it is examined alone.
        if is_mount and path in self.points:
            raise Denied(entries.UNFOLLOWED, path)  # `row` can do without it.
        if parent not in self._examining:  # Other jobs may have the same listing.
            folder = self.folders[parent] = dict(folder)
        batch = 0 if is_mount else self._examining.get(parent, 0)
        self._examining[parent] = min(batch + EXAMINED_STEP, EXAMINED_MAX)
        names = [name, *islice((n for n, r in folder.items() if r is row), batch)]
        suffix = "/" if row.is_directory else ""
        self._ask_about(
            path,
            {"ask": "examine", "names": [name + suffix for name in names]},
            lambda found: folder.update((n, found.get(n, entries.GONE)) for n in names),
        )

    def _ask_about(
        self, path: str, request: Head, then: Callable[[Folder], None]
    ) -> NoReturn:
        """Ask for the part of a listing that has a path, and raise Unanswered."""
        key = path + "/"  # The path itself stands for its own listing.

        def on_answer(head: Head, body: bytes) -> None:
            self._asked.discard(key)
            if "denied" in head:
                self._denied[key] = Denied(string(head["denied"]), path)
            else:
                then(entries.parse_folder(entries.unpack(body)))

        self._asked.add(key)
        self.source.ask({**request, "path": os.path.dirname(path)}, on_answer)
        raise Unanswered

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
        self._used_folders.add(path)
        if path in self.folders or path in self._invented:
            return self.folders.get(path, {})
        if path in self._denied:
            denial = self._denied[path]
            trace = self.source.trace
            folder = trace.listing(path) if trace and denial.why == AWAY else None
            if folder is None and self._may_stand_in(denial):
                folder = local_programs.listing(path, self.seen.get(path))
            if folder is None:
                raise denial
            return self.folders.setdefault(path, folder)
        if path not in self._asked:
            is_package = path.count("/") >= PACKAGE_DEPTH and self._is_installed(path)
            self._list(path, levels=1 if is_package else 0)
            if is_package:
                self._list_below(os.path.dirname(path), 1)
        raise Unanswered

    def _may_stand_in(self, denial: Denied) -> bool:
        return denial.why == AWAY and self.source.scope.is_program(denial.path)

    def _is_installed(self, path: str) -> bool:
        return not self.source.is_local and is_installed(path, self.source.scope)

    def expect(self, folders: Iterable[str]) -> None:
        """Ask for the listings of some folders, all at once."""
        for path in sorted(folders):
            self._list(path, 0)

    def _list(self, path: str, levels: int) -> None:
        """Ask for a listing, and then for those of so many levels below it."""
        if not (path in self.folders or path in self._asked or path in self._invented):
            self._asked.add(path)
            request = {
                "ask": "list",
                "path": path,
                "is_small": self._is_installed(path),
                "unless_huge": path not in self._lookups_left,
            }
            self.source.ask(request, partial(self._on_list, path, levels))

    def _list_below(self, path: str, levels: int) -> None:
        parent, name = os.path.split(path)
        own = self.folders.get(parent, {}).get(name)
        rows = self.folders.get(path, {})
        if own is None or path.count("/") < PACKAGE_DEPTH - 1 or len(rows) > NAMES_MAX:
            return
        # Another file system may hang, and would hold up the requests beside it.
        below = [
            n for n, r in rows.items() if r.is_directory and r.device == own.device
        ]
        if len(below) <= SUBFOLDERS_MAX and self._is_installed(path):
            for name in below:
                self._list(f"{path}/{name}", levels)

    def _on_list(self, path: str, levels: int, head: Head, body: bytes) -> None:
        self._asked.discard(path)
        if "denied" in head:
            self._denied[path] = Denied(string(head["denied"]), path)
            if head["denied"] == WITHHELD:
                self._lookups_left[path] = LOOKUPS_MAX
            return
        if "lookups" in head:
            self._lookups_left[path] = entries.whole(head["lookups"])
            return
        try:
            listing = entries.unpack(body, is_own=self.source.is_local)
            self.folders[path] = entries.parse_folder(listing)
        except OverLimit:
            self._denied[path] = Denied(TOO_LARGE, path)
        if levels:
            self._list_below(path, levels - 1)

    # --- passing it on to a later job -------------------------------------------------

    def hand_over(self, source: MirrorSource) -> Head:
        """Change to another job; return the request of confirming.py."""
        known_ns = self.source.since_ns
        self.source = source
        folders = {*self.folders, *map(_parent, self.seen)}
        system = set(filter(source.scope.is_system, folders))
        kept = () if source.has_label else system  # A trace must have current rows.
        self.folders = {p: rows for p, rows in self.folders.items() if p in kept}
        self._inherited = set(self.folders)
        stamps: dict[str, dict[str, str]] = {folder: {} for folder in folders}
        for path, row in self.seen.items():
            parent, _, name = path.rpartition("/")
            if row is not None or parent not in system:
                stamps[parent or "/"][name] = entries.stamp(*row[:5]) if row else ""
        for path, row in self.read_files.items():
            if row.salt and path in self.seen and not is_installed(path, source.scope):
                stamps[_parent(path)][os.path.basename(path)] = "unsure"
        listed = {
            path: entries.hash_of_names(name for name, _ in rows[2:])
            for path, rows in self.listed.items()
            if path not in self._invented
        }
        files = self.read_files.items() if source.has_label else ()
        read = {path: row for path, row in files if not source.scope.is_system(path)}
        self._successors = {p: r for p, r in self._successors.items() if p in self.seen}
        self._reported.clear()
        self._unreported = {p: row for p, row in read.items() if p in self._served}
        request = {"stamps": stamps, "listed": listed, "known": known_ns, "read": read}
        return {"ask": "confirm", **request}

    def forget(self, answer: Head, points: Collection[str]) -> set[str]:
        """Forget what was not confirmed; return the paths to withdraw."""
        tops, renewed = (
            set(map(string, sequence(answer[n]))) for n in ("changed", "renewed")
        )
        if renewed:
            tops.update(
                p for p, row in self.seen.items() if not row and _parent(p) in renewed
            )
        for folder in renewed.union(map(_parent, tops)):
            self.folders.pop(folder, None)
        moved = set(points).symmetric_difference(self.points)
        tops.update(path for path in moved if not self.seen.get(path))
        self.points = points
        is_gone = partial(is_at_or_below, tops=tops)
        self._invented = {p for p in self._invented if not is_gone(p)}
        tables = (
            self.seen,
            self.listed,
            self.folders,
            self._successors,
            self.read_files,
            self.touched,
            self._pinned,
            self._served,
            self._unreported,
        )
        for table in tables:
            for path in list(filter(is_gone, table)) if tops else ():
                del table[path]
        self._inherited.intersection_update(self.folders)
        self._used_files.intersection_update(self.touched)
        self._opened.clear()
        self._held.clear()  # It has what the caller allowed the earlier job.
        return tops

    # --- bytes ------------------------------------------------------------------------

    def read(self, path: str, row: FileRow, offset: int, size: int) -> bytes:
        """Return bytes of a file."""
        end = min(offset + size, row.size)
        if path in self.own_files or offset >= end:
            return self.own_files.get(path, b"")[offset:end]
        if path in self._pinned:
            return self._pinned[path][offset:end]
        if path in self.lent:
            # It may have been evicted since, if this task is not one that was sent it.
            stored, start = self.lent[path]
            data = self.source.files.read(stored, start + offset, end - offset)
            if data:
                self._served[path].is_complete = False
                return data
        row = self._salted(path, self._successors.get(path, row))
        if self._needs_approval(path, row):
            self._ask_first(path, row)
        data = (
            self._read_directly(path, row, offset, end) if self.source.is_local else b""
        )
        if not data:
            data = self._read_pages(path, row, offset, end)
        self._note_read(path, row)
        if path in self.inputs or self.source.scope.is_data(path):
            self._served[path].add(offset, data)
            if path in self.inputs:
                self._served_bytes[path] += len(data)
            elif not row.salt:  # --resume may have to compare those bytes.
                self._unreported[path] = row
        return data

    def _salted(self, path: str, row: FileRow) -> FileRow:
        """Keep a file apart from cached chunks that may be of another version.

        For an input, the caller must also have noted each chunk under its name.
        """
        if path in self.inputs:
            return row._replace(salt=int(self.inputs[path][-15:], 16))
        if row.salt and not is_installed(path, self.source.scope):
            return row._replace(salt=self.source.salt)
        return row

    def served_bytes(self, path: str) -> int:
        """Return how much of an input the kernel has asked for."""
        return self._served_bytes[path]

    def version_of(self, path: str, row: FileRow) -> str:
        """Return what a delivery needs to know about a file that a task replaces."""
        stamp = self._successors.get(path, row).stamp
        return served_version(stamp, self._served.get(path, SeenBytes()))

    def _note_read(self, path: str, row: FileRow) -> None:
        self.read_files[path] = row
        if path not in self._reported and path not in self.inputs:
            self._unreported[path] = row

    def packed(self, path: str, row: FileRow) -> Iterator[tuple[int, bytes]]:
        """Yield offsets and bytes that a job is known to read. They count as read."""
        if path in self.own_files or path in self.lent:
            return
        key = entries.version_key(path, row)
        for number in range(row.chunks if row.size <= FILE_BYTES_MAX else 0):
            pages = self._from_packs(f"{key}.{number}", path, row, number)
            if pages:
                self._note_read(path, row)
            for first in pages.keys() - {page + 1 for page in pages}:
                following = takewhile(pages.__contains__, count(first))
                offset = number * CHUNK_BYTES + first * PAGE_BYTES
                data = b"".join([pages[page] for page in following])
                if self.source.scope.is_data(path):
                    self._served[path].add(offset, data)
                yield offset, data

    def _from_packs(
        self, name: str, path: str, row: FileRow, number: int
    ) -> dict[int, bytes]:
        pages = self.source.packs.pages(name, path)
        left = row.size - number * CHUNK_BYTES
        sizes = ((len(data), left - n * PAGE_BYTES) for n, data in pages.items())
        return pages if all(n == min(most, PAGE_BYTES) for n, most in sizes) else {}

    def _read_pages(self, path: str, row: FileRow, offset: int, end: int) -> bytes:
        wanted = range(offset // PAGE_BYTES, -(-end // PAGE_BYTES))
        found = []
        for each in wanted:
            number, page = divmod(each, CHUNK_PAGES)
            pages = self._opened.get((path, number))
            if pages is None or page not in pages:
                pages = self._open(path, row, number, page)
            found.append(pages.pop(page))  # The kernel keeps it.
            if not pages:
                del self._opened[path, number]
        if row.size <= FILE_BYTES_MAX:
            self.touched[path] = self.touched.get(path, 0) | span(offset, end)
            self._used_files.add(path)
        return b"".join(found)[offset % PAGE_BYTES :][: end - offset]

    def _open(
        self, path: str, row: FileRow, number: int, page: int
    ) -> dict[int, bytes]:
        """Expand pages of a chunk, among them a certain one."""
        name = f"{entries.version_key(path, row)}.{number}"
        packs = self.source.packs
        is_packed = packs.mask_of(name) >> page & 1
        pages = self._from_packs(name, path, row, number) if is_packed else {}
        if page not in pages:
            pages = split(self._chunk(path, row, number), WHOLE_CHUNK)
        if len(self._opened) >= OPENED_MAX:
            del self._opened[next(iter(self._opened))]
        self._opened[path, number] = pages
        return pages

    def add_use_to(self, footprint: Footprint) -> None:
        """Add the programs that have been used since the last call."""
        for path in filter(self._is_installed, self._used_files):
            footprint.add(path, self.read_files[path].size, self.touched[path])
        footprint.folders.update(filter(self._is_installed, self._used_folders))
        self._used_files = set()
        self._used_folders = set()

    def report_reads(self) -> None:
        """Tell the caller what has been read, also from the cache, for --resume."""
        self._opened.clear()
        rows = list(self._unreported.items())
        self._unreported = {}
        if not self.source.has_label:
            return
        for start in range(0, len(rows), REPORTED_MAX):
            read = dict(rows[start : start + REPORTED_MAX])
            self._reported.update(read)
            served = filter(self._served.__contains__, read)
            seen = {p: self._served[p].encode(REPORTED_SPANS_MAX) for p in served}
            request = {"ask": "note", "read": read, "seen": seen}
            self.source.ask(request, lambda head, body: None)

    def _needs_approval(self, path: str, row: FileRow) -> bool:
        """Return whether the caller must approve a file before it is read.

        A cache or the disk may have a version that is newer than the add.
        """
        source = self.source
        if path in self.inputs or (source.is_local and source.has_label):
            return True
        return 0 < source.since_ns < row.changed_ns and source.scope.is_data(path)

    def _ask_first(self, path: str, row: FileRow) -> None:
        """Raise Unanswered or Denied, unless the caller has approved a file."""
        if path not in self.read_files:  # The caller decides, and takes a note.
            name = entries.version_key(path, row)
            if name in self._denied:
                trace = self.source.trace  # Its files were checked for this job.
                if self._denied[name].why == AWAY and trace and trace.has(name + ".0"):
                    return
                raise self._denied[name]
            if name not in self._held:
                if name not in self._asked:
                    self._ask_for(path, row, [])
                raise Unanswered

    def _read_directly(self, path: str, row: FileRow, offset: int, end: int) -> bytes:
        if is_in_place(self.inputs.get(path, "")) and not self.source.is_at_home:
            return b""  # The caller has to note what is read.
        return self.source.files.read(path, offset, end - offset, row.stamp)

    def _chunk(self, path: str, row: FileRow, number: int) -> bytes:
        name = f"{entries.version_key(path, row)}.{number}"
        size = min(CHUNK_BYTES, row.size - number * CHUNK_BYTES)
        start, last = self._sequential.get(path, (number, number))
        start = start if last <= number <= last + 1 else number
        self._sequential[path] = start, number
        ahead = range(number + 1, number + 1 + min(number - start, AHEAD_CHUNKS_MAX))
        for stored in self._copies(name):
            data = chunk_cache.expand(stored, path, number)
            if len(data) == size:
                if not self._denied and (len(ahead) < BATCH_CHUNKS or not number % 4):
                    self.fetch(path, row, ahead)
                return data
        if name in self._denied:
            may_stand_in = self._may_stand_in(self._denied[name])
            data = local_programs.chunk(path, row, number) if may_stand_in else b""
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
        elif self._is_installed(path):
            self._fetch_siblings(path)
        if row.chunks <= BATCH_CHUNKS and self._is_installed(path):
            self.fetch(path, row, range(row.chunks))
        parent = os.path.dirname(path)
        folder = self.folders.get(parent, {})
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
        for name, row in self.folders.get(parent, {}).items():
            if row.is_file and row.chunks == 1 and name.endswith(extension):
                if f"{parent}/{name}" not in self.read_files:
                    room -= row.size + FILE_BYTES
                    wanted[f"{parent}/{name}"] = row
                if room < 0:
                    return
        for other, row in wanted.items():
            name = f"{entries.version_key(other, row)}.0"
            if not self.source.packs.mask_of(name) and self.lacking(other, row, [0]):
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
        if self.source.trace is not None:
            yield self.source.trace.stored(name)

    def stored(self, name: str) -> bytes:
        """Return a chunk in its stored form, for a trace; or b''."""
        if name in self._memory_only:
            return b""
        return next(filter(None, self._copies(name)), b"")

    @property
    def is_fetching(self) -> bool:
        """Whether any request has not been answered."""
        return bool(self._asked)

    def lacking(self, path: str, row: FileRow, numbers: Iterable[int]) -> list[int]:
        """Return those of a file's chunks that are neither here nor on their way."""
        key = entries.version_key(path, row)
        trace = self.source.trace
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

    def _ask_for(
        self, path: str, row: FileRow, numbers: Sequence[int], is_guess: bool = False
    ) -> None:
        key = entries.version_key(path, row)
        own = dict.fromkeys(numbers, "")
        if local_programs.may_have(path, row.size):
            own = {n: entries.short_hash(chunk_cache.own_chunk(path, n)) for n in own}
        names = [f"{key}.{number}" for number in numbers] or [key]
        self._asked.update(names)
        if not is_guess:  # Otherwise it counts for --resume once it is read.
            self._reported.add(path)
        request = {
            "ask": "read",
            "path": path,
            "row": row,
            "chunks": list(own.items()),
            "is_small": is_guess,
            "input": self.inputs.get(path, ""),
        }
        finish = partial(self._on_chunks, path, key, own, names)

        def on_answer(head: Head, body: bytes) -> None:
            if "now" not in head:
                return finish(head, body)
            retry = partial(self._asked.difference_update, names)
            now = entries.parse_row(head["now"])
            self._adopt(path, row, now, retry, lambda why: finish({"denied": why}, b""))

        self.source.ask(request, on_answer)

    def _adopt(
        self,
        path: str,
        old: FileRow,
        new: FileRow,
        retry: Callable[[], None],
        refuse: Callable[[str], None],
        tries: int = COMPARISONS_MAX,
    ) -> None:
        """Go on with a later version, if it agrees with all that the kernel knows."""
        served = self._served.get(path)
        seen = served.encode() if served else ""

        def accept() -> None:
            self._successors[path] = new
            self._opened = {k: v for k, v in self._opened.items() if k[0] != path}
            retry()

        def on_compared(head: Head, body: bytes) -> None:
            if served is None or served.encode() != seen:  # More was read meanwhile.
                retry()
            elif head.get("is_equal"):
                accept()
            elif "now" in head:  # Its status has changed once more.
                now = entries.parse_row(head["now"])
                self._adopt(path, old, now, retry, refuse, tries - 1)
            else:
                refuse(entries.CHANGED)

        if self._successors.get(path, old).stamp != old.stamp:  # That is done already.
            retry()
        elif path in self.lent or (path in self.seen and new[1:3] != old[1:3]):
            refuse(entries.CHANGED)
        elif path not in self.read_files:
            accept()
        elif (
            tries
            and served
            and served.is_comparable(old.size)
            and served.size <= entries.COMPARED_BYTES_MAX
        ):
            request = {"ask": "compare", "path": path, "row": new, "seen": seen}
            self.source.ask(
                {**request, "input": self.inputs.get(path, "")}, on_compared
            )
        else:
            refuse(entries.TOUCHED if path in self.inputs else entries.CHANGED)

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
            if head["denied"] in (AWAY, entries.NO_DISK):
                self.absences += 1
            self._denied.update(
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


def _parent(path: str) -> str:
    return path.rpartition("/")[0] or "/"
