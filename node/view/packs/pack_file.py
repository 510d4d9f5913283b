"""A pack as one content. All of it may block.

    pieces | table (compressed JSON) | length of the table

A *piece* is some pages of one chunk, compressed. The table has its hash, so a machine
with the same system file needs only the table.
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


class Piece(NamedTuple):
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
    pieces: Sequence[Piece]


def _pages_in(mask: int) -> list[int]:
    return [page for page in range(mask.bit_length()) if mask >> page & 1]


def select(chunk: bytes, mask: int) -> bytes:
    """Return some pages of a chunk, joined."""
    starts = (page * PAGE_BYTES for page in _pages_in(mask))
    return b"".join(chunk[start : start + PAGE_BYTES] for start in starts)


class PackWriter:
    """A pack in the making.

    Most programs share their libraries, and compressing is most of the work. So a piece
    with the same hash in one of the `earlier` packs is copied from there.
    """

    def __init__(self, earlier: Iterable[str]) -> None:
        self._table: list[PackedFile] = []
        self._size = 0
        self._earlier: dict[str, tuple[Piece, str]] = {}  # by hash, with its pack
        for pack in earlier:
            with suppress(OSError, ValueError):
                for file in parse_table(read_table(pack)):
                    self._earlier.update((p.hash, (p, pack)) for p in file.pieces)

    def add(
        self, path: str, row: FileRow, parts: Iterable[tuple[int, int, bytes]]
    ) -> bytes:
        """Return the pieces of a file, given the numbers, masks and bytes of chunks.

        After an exception from `parts`, the file is simply not in the pack.
        """
        pieces = []
        body = bytearray()
        for number, mask, chunk in parts:
            pages = select(chunk, mask)
            summary = entries.short_hash(pages)
            data = self._compressed(pages, summary)
            offset = self._size + len(body)
            pieces.append(Piece(number, mask, offset, len(data), summary))
            body += data
        version = entries.version_key(path, row)
        self._table.append(PackedFile(path, row.size, version, pieces))
        self._size += len(body)
        return bytes(body)

    def _compressed(self, pages: bytes, summary: str) -> bytes:
        data = _stored(*self._earlier[summary]) if summary in self._earlier else b""
        is_intact = data and chunk_cache.inflate(data) == pages
        return data if is_intact else zlib.compress(pages, 1)

    def end(self) -> bytes:
        """Return what follows the pieces."""
        table = entries.pack(self._table)
        return table + LENGTH.pack(len(table))


def parse_table(data: bytes) -> list[PackedFile]:
    """Parse a table. Raises ValueError."""
    return [
        PackedFile(
            string(path), whole(size), string(version), [*map(_piece, sequence(pieces))]
        )
        for path, size, version, pieces in map(sequence, sequence(entries.unpack(data)))
    ]


def _piece(value: object) -> Piece:
    number, mask, offset, size, summary = sequence(value)
    place = whole(offset), whole(size, 0, 2 * entries.CHUNK_BYTES)
    return Piece(whole(number), whole(mask, 1, WHOLE_CHUNK), *place, string(summary))


class PackedPages:
    """The pages in several packs, by the names of their chunks."""

    def __init__(self) -> None:
        self._pieces: dict[str, dict[Piece, str]] = {}  # each with its pack, or ''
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
            for piece in file.pieces:
                pieces = self._pieces.setdefault(f"{file.version}.{piece.number}", {})
                pieces[piece] = pack or pieces.get(piece, "")

    def mask_of(self, name: str) -> int:
        """Return which pages of a chunk are listed."""
        mask = 0
        for piece in self._pieces.get(name, ()):
            mask |= piece.mask
        return mask

    def pages(self, name: str, path: str) -> dict[int, bytes]:
        """Return the pages of a chunk that are really here, by their numbers in it."""
        pages: dict[int, bytes] = {}
        for piece, pack in list(self._pieces.get(name, {}).items()):
            data = _from_pack(piece, pack) if pack else _from_own(piece, path)
            pages.update(split(data, piece.mask))
            if not data:
                del self._pieces[name][piece]
                self._packs.discard(pack)
        return pages


def split(data: bytes, mask: int) -> dict[int, bytes]:
    """Undo `select`."""
    starts = zip(_pages_in(mask), range(0, len(data), PAGE_BYTES))
    return {page: data[start : start + PAGE_BYTES] for page, start in starts}


def _stored(piece: Piece, pack: str) -> bytes:
    with suppress(OSError), open(pack, "rb", 0) as file:
        return os.pread(file.fileno(), piece.size, piece.offset)
    return b""


def _from_pack(piece: Piece, pack: str) -> bytes:
    return chunk_cache.inflate(_stored(piece, pack))


def _from_own(piece: Piece, path: str) -> bytes:
    chunk = chunk_cache.own_chunk(path, piece.number) if places.is_system(path) else b""
    data = select(chunk, piece.mask)
    return data if entries.short_hash(data) == piece.hash else b""
