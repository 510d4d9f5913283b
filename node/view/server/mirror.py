"""A tree of the caller's machine, as far as it is known here.

Nothing in a mirror waits. What it does not know, it asks for and raises Unanswered, and
the server tries again after the next answer. Whatever the kernel has been told stays
true while its job has the mirror. A file such as /etc/passwd may be rewritten at
any time, so it is *pinned*: it is read whole before the kernel learns its size.

Each line of its parts uses only the lines below it:

    mirror_chunks     finding chunks, and asking for them
    mirror_reads      what has been read, and of which version
    mirror_names      listings and rows
    mirror_requests   the source, and the open requests
"""

from __future__ import annotations

import stat
from contextlib import suppress
from itertools import count, takewhile
from typing import Collection, Iterator, Mapping

from node.view import entries, places
from node.view.caller.privileged import has_capabilities
from node.view.chunk_cache import ChunkCache
from node.view.entries import CHUNK_BYTES, Denied, FileRow, Folder
from node.view.packs.footprint import (
    CHUNK_PAGES,
    FILE_BYTES_MAX,
    PAGE_BYTES,
    WHOLE_CHUNK,
    is_installed,
)
from node.view.packs.pack_file import split
from node.view.server.mirror_chunks import MirrorChunks
from node.view.server.mirror_names import MirrorNames, remove_below
from node.view.server.mirror_reads import MirrorReads
from node.view.server.mirror_requests import FILE_BYTES, MirrorRequests, MirrorSource
from node.view.view_frames import Head
from records.digests import is_in_place

OPENED_MAX = 256  # expanded chunks of which the kernel has yet to ask for some pages
PINNED_BYTES_MAX = 8 << 20  # in memory; it also bounds what `du /var` fetches


class Mirror:
    """Answers the kernel's questions about one tree on the caller's machine.

    `points` are directories that must exist, because they are mounted on.
    """

    def __init__(
        self,
        source: MirrorSource,
        cache: ChunkCache,
        points: Collection[str],
        folders: Mapping[str, Folder],
    ) -> None:
        self._requests = MirrorRequests(source)
        self.names = MirrorNames(self._requests, points, folders, self._prepare)
        self.reads = MirrorReads(self._requests, self.names)
        self.chunks = MirrorChunks(self._requests, cache, self.names, self.reads)
        self.own_files: dict[str, bytes] = {}  # the node's, in place of the caller's
        self._opened: dict[tuple[str, FileRow, int], dict[int, bytes]] = {}  # pages
        self._pinned: dict[str, bytes] = {}
        self._pinning_room = PINNED_BYTES_MAX

    @property
    def source(self) -> MirrorSource:
        """The source of the job that has the mirror now."""
        return self._requests.source

    @property
    def is_fetching(self) -> bool:
        """Whether any request has not been answered."""
        return bool(self._requests.asked)

    def forget_denials(self) -> None:
        """Forget the denials, once all requests that waited have seen them."""
        self._requests.denied.clear()

    def report_reads(self) -> None:
        """Tell the caller what has been read, and free the pages that were not."""
        self._opened.clear()
        self.reads.report()

    def row(self, path: str) -> FileRow | None:
        """Return what is at a path."""
        if path in self.own_files:
            size = len(self.own_files[path])
            return FileRow(stat.S_IFREG | 0o644, size, is_mine=False)
        return self.names.row(path)

    def _prepare(self, path: str, row: FileRow | None) -> FileRow | None:
        row = self.reads.successors.get(path, row)
        if row and row.is_file and places.is_within_any(path, places.SYSTEM_STATE):
            self._pin(path, row)
        return row

    def _pin(self, path: str, row: FileRow) -> None:
        scope = self.source.scope
        cost = row.size + FILE_BYTES
        if scope.is_system(path) and not scope.is_data(path):
            if row.mode & stat.S_IROTH and 2 * cost <= self._pinning_room:
                with suppress(Denied):  # That counts only if a task reads it.
                    self._pinned[path] = self.read(path, row, 0, row.size)
                self._pinning_room -= cost

    # --- passing it on to a later job -------------------------------------------------

    def hand_over(self, source: MirrorSource) -> Head:
        """Change to another job; return the request of confirming.py."""
        known_ns = self.source.since_ns
        self._requests.source = source
        stamps, listed = self.names.hand_over()
        read = self.reads.hand_over(stamps)
        request = {"stamps": stamps, "listed": listed, "known": known_ns, "read": read}
        return {"ask": "confirm", **request}

    def forget(self, answer: Head, points: Collection[str]) -> set[str]:
        """Forget what was not confirmed; return the paths to withdraw."""
        tops = self.names.forget(answer, points)
        self.reads.forget(tops)
        self.chunks.forget_held()
        remove_below(tops, self._pinned)
        self._opened.clear()
        return tops

    # --- bytes ------------------------------------------------------------------------

    def read(self, path: str, row: FileRow, offset: int, size: int) -> bytes:
        """Return bytes of a file."""
        end = min(offset + size, row.size)
        if path in self.own_files or offset >= end:
            return self.own_files.get(path, b"")[offset:end]
        if path in self._pinned:
            return self._pinned[path][offset:end]
        if path in self.reads.lent:
            # It may have been evicted since, if this task is not one that was sent it.
            stored, start = self.reads.lent[path]
            data = self.source.files.read(stored, start + offset, end - offset)
            if data:
                self.reads.served[path].is_complete = False
                return data
        row = self._salted(path, self.reads.successors.get(path, row))
        if self._needs_approval(path, row):
            self.chunks.await_approval(path, row)
        is_here = self.source.is_local or places.is_within_any(path, self.source.shares)
        data = self._read_directly(path, row, offset, end) if is_here else b""
        if not data:
            data = self._read_pages(path, row, offset, end)
        self.reads.note_bytes(path, row, offset, data)
        return data

    def _salted(self, path: str, row: FileRow) -> FileRow:
        """Keep a file apart from cached chunks that may be of another version.

        For an input, the caller must also have noted each chunk under its name.
        """
        if path in self.reads.inputs:
            return row._replace(salt=int(self.reads.inputs[path][-15:], 16))
        if row.salt and not is_installed(path, self.source.scope):
            return row._replace(salt=self.source.salt)
        return row

    def _needs_approval(self, path: str, row: FileRow) -> bool:
        """Return whether the caller must approve a file before it is read.

        A cache or the disk may have a version that is newer than the add.
        """
        source = self.source
        if path in self.reads.inputs or (source.is_local and source.has_label):
            return True
        return 0 < source.since_ns < row.changed_ns and source.scope.is_data(path)

    def _read_directly(self, path: str, row: FileRow, offset: int, end: int) -> bytes:
        if is_in_place(self.reads.inputs.get(path, "")) and not self.source.is_at_home:
            return b""  # The caller has to note what is read.
        if has_capabilities(path, row.mode):
            return b""  # The caller refuses it.
        return self.source.files.read(path, offset, end - offset, row.stamp)

    def packed(self, path: str, row: FileRow) -> Iterator[tuple[int, bytes]]:
        """Yield offsets and bytes that a job is known to read. They count as read."""
        if path in self.own_files or path in self.reads.lent:
            return
        key = entries.version_key(path, row)
        for number in range(row.chunks if row.size <= FILE_BYTES_MAX else 0):
            pages = self._from_packs(f"{key}.{number}", path, row, number)
            if pages:
                self.reads.note(path, row)
            for first in pages.keys() - {page + 1 for page in pages}:
                following = takewhile(pages.__contains__, count(first))
                offset = number * CHUNK_BYTES + first * PAGE_BYTES
                data = b"".join([pages[page] for page in following])
                if self.source.scope.is_data(path):
                    self.reads.served[path].add(offset, data)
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
            pages = self._opened.get((path, row, number))
            if pages is None or page not in pages:
                pages = self._open(path, row, number, page)
            found.append(pages.pop(page))  # The kernel keeps it.
            if not pages:
                del self._opened[path, row, number]
        if row.size <= FILE_BYTES_MAX:
            self.reads.note_pages(path, offset, end)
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
            pages = split(self.chunks.chunk(path, row, number), WHOLE_CHUNK)
        if len(self._opened) >= OPENED_MAX:
            del self._opened[next(iter(self._opened))]
        self._opened[path, row, number] = pages
        return pages
