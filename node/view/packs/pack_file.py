"""A pack as one content. All of it may block.

    page sets | table (compressed JSON) | length of the table

A *page set* is some pages of one chunk, as a zlib stream. The table has its hash, so a
machine with the same system file needs only the table.
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from typing import Iterable, Sequence

from node.view import chunk_cache, entries, places
from node.view.entries import FileRow, whole
from node.view.packs.footprint import PAGE_BYTES, WHOLE_CHUNK
from node.view.trace_file import LENGTH, read_table
from records.checks import sequence, string
from records.compat import NamedTuple


class PageSet(NamedTuple):
    """Some pages of a chunk."""

    number: int  # of the chunk
    mask: int
    offset: int  # in the pack
    size: int
    hash: str  # of the pages


class PackedFile(NamedTuple):
    """An entry of the table."""

    path: str
    size: int
    version: str  # see entries.version_key
    page_sets: Sequence[PageSet]


def _pages_in(mask: int) -> list[int]:
    return [page for page in range(mask.bit_length()) if mask >> page & 1]


def select(chunk: bytes, mask: int) -> bytes:
    """Return some pages of a chunk, joined."""
    starts = (page * PAGE_BYTES for page in _pages_in(mask))
    return b"".join(chunk[start : start + PAGE_BYTES] for start in starts)


class PackWriter:
    """A pack in the making.

    Most programs share their libraries, and compressing is most of the work. So a page
    set with the same hash in one of the `earlier` packs is copied from there.

    A pack that `is_awaited` compresses no others. Its transfer does that while the link
    is busy, as far as the processor keeps up (node/transfer/packing.py).
    """

    def __init__(self, earlier: Iterable[str], is_awaited: bool = False) -> None:
        self._level = 0 if is_awaited else 1
        self._table: list[PackedFile] = []
        self._size = 0
        self._earlier: dict[str, tuple[PageSet, str]] = {}  # by hash, with its pack
        for pack in earlier:
            with suppress(OSError, ValueError):
                for file in parse_table(read_table(pack)):
                    self._earlier.update((p.hash, (p, pack)) for p in file.page_sets)

    def add(
        self, path: str, row: FileRow, parts: Iterable[tuple[int, int, bytes]]
    ) -> bytes:
        """Return the page sets of a file, given the numbers, masks and bytes of chunks.

        After an exception from `parts`, the file is simply not in the pack.
        """
        page_sets = []
        body = bytearray()
        for number, mask, chunk in parts:
            pages = select(chunk, mask)
            summary = entries.short_hash(pages)
            data = self._compressed(pages, summary)
            offset = self._size + len(body)
            page_sets.append(PageSet(number, mask, offset, len(data), summary))
            body += data
        version = entries.version_key(path, row)
        self._table.append(PackedFile(path, row.size, version, page_sets))
        self._size += len(body)
        return bytes(body)

    def _compressed(self, pages: bytes, summary: str) -> bytes:
        data = _stored(*self._earlier[summary]) if summary in self._earlier else b""
        is_usable = 0 < len(data) < len(pages) and chunk_cache.inflate(data) == pages
        return data if is_usable else zlib.compress(pages, self._level)

    def end(self) -> bytes:
        """Return what follows the page sets."""
        table = entries.pack(self._table)
        return table + LENGTH.pack(len(table))


def parse_table(data: bytes) -> list[PackedFile]:
    """Parse a table. Raises ValueError."""
    files = map(sequence, sequence(entries.unpack(data)))
    return [
        PackedFile(string(path), whole(size), string(version), _page_sets(sets))
        for path, size, version, sets in files
    ]


def _page_sets(value: object) -> list[PageSet]:
    return [_page_set(each) for each in sequence(value)]


def _page_set(value: object) -> PageSet:
    number, mask, offset, size, summary = sequence(value)
    place = whole(offset), whole(size, 0, 2 * entries.CHUNK_BYTES)
    return PageSet(whole(number), whole(mask, 1, WHOLE_CHUNK), *place, string(summary))


class PackedPages:
    """The pages in several packs, by the names of their chunks."""

    def __init__(self) -> None:
        self._page_sets: dict[str, dict[PageSet, str]] = {}  # each with its pack, or ''
        self._packs: set[str] = set()

    def add_pack(self, path: str) -> None:
        """Add a pack, unless it is gone or damaged."""
        if path not in self._packs:
            with suppress(OSError, ValueError):
                self.add_table(read_table(path), path)
                self._packs.add(path)

    def add_table(self, table: bytes, pack: str = "") -> None:
        """Add a table. Without its pack, it refers to this machine's own files."""
        for file in parse_table(table):
            for each in file.page_sets:
                page_sets = self._page_sets.setdefault(
                    f"{file.version}.{each.number}", {}
                )
                page_sets[each] = pack or page_sets.get(each, "")

    def mask_of(self, name: str) -> int:
        """Return which pages of a chunk are listed."""
        mask = 0
        for each in self._page_sets.get(name, ()):
            mask |= each.mask
        return mask

    def pages(self, name: str, path: str) -> dict[int, bytes]:
        """Return the pages of a chunk that are really here, by their numbers in it."""
        pages: dict[int, bytes] = {}
        for each, pack in list(self._page_sets.get(name, {}).items()):
            data = _from_pack(each, pack) if pack else _from_own(each, path)
            pages.update(split(data, each.mask))
            if not data:
                del self._page_sets[name][each]
                self._packs.discard(pack)
        return pages


def split(data: bytes, mask: int) -> dict[int, bytes]:
    """Undo `select`."""
    starts = zip(_pages_in(mask), range(0, len(data), PAGE_BYTES))
    return {page: data[start : start + PAGE_BYTES] for page, start in starts}


def _stored(page_set: PageSet, pack: str) -> bytes:
    with suppress(OSError), open(pack, "rb", 0) as file:
        return os.pread(file.fileno(), page_set.size, page_set.offset)
    return b""


def _from_pack(page_set: PageSet, pack: str) -> bytes:
    return chunk_cache.inflate(_stored(page_set, pack))


def _from_own(page_set: PageSet, path: str) -> bytes:
    chunk = (
        chunk_cache.own_chunk(path, page_set.number) if places.is_system(path) else b""
    )
    data = select(chunk, page_set.mask)
    return data if entries.short_hash(data) == page_set.hash else b""
