"""A trace as one content: the listings and the chunks that a job's tasks have used.

    chunks, in their stored form | table (compressed JSON) | length of the table

All of it may block.
"""

from __future__ import annotations

import os
import struct
from typing import Iterable, Iterator, Mapping

from node import packed_json
from node.view import entries
from node.view.entries import FileRow, Folder
from records.checks import mapping, sequence

LENGTH = struct.Struct("<Q")


def write_trace(
    path: str,
    folders: Mapping[str, object],
    seen: Mapping[str, object],
    chunks: Iterable[tuple[str, bytes]],
) -> None:
    """Write a trace. Raises OSError, or OverLimit if no node would read it."""
    spans = {}
    with open(path, "wb") as file:
        for name, stored in chunks:
            spans[name] = file.tell(), len(stored)
            file.write(stored)
        table = entries.pack([folders, seen, spans])
        packed_json.expand(table, entries.EXPANDED_BYTES_MAX)
        file.write(table + LENGTH.pack(len(table)))


def read_table(path: str) -> bytes:
    """Return the table at the end of a file. Raises OSError or ValueError."""
    with open(path, "rb") as file:
        end = file.seek(max(file.seek(0, os.SEEK_END) - LENGTH.size, 0))
        (length,) = LENGTH.unpack(file.read().ljust(LENGTH.size, b"\xff"))
        file.seek(end - entries.whole(length, 0, end))
        return file.read(length)


class TraceFile:
    """A trace that is open for reading. Raises OSError or ValueError."""

    def __init__(self, path: str) -> None:
        self.path = path
        folders, seen, spans = sequence(entries.unpack(read_table(path)))
        self.folders = mapping(folders)
        self.seen = mapping(seen)
        self._spans = mapping(spans)

    def listing(self, path: str) -> Folder | None:
        """Return a directory's entries, if the trace has them."""
        folder = self.folders.get(path)
        return None if folder is None else entries.parse_folder(folder)

    def knows(self, path: str) -> bool:
        """Return whether `row` can tell what is at a path."""
        return path in self.seen

    def is_unexamined(self, path: str) -> bool:
        """Return whether a listing has a path's name, but not its real row."""
        parent, name = os.path.split(path)
        folder = self.folders.get(parent)
        row = folder.get(name) if isinstance(folder, dict) else None
        return isinstance(row, list) and tuple(row) in entries.UNEXAMINED

    def row(self, path: str) -> FileRow | None:
        """Return what was at a path that was looked up."""
        return None if self.seen[path] is None else entries.parse_row(self.seen[path])

    def has(self, name: str) -> bool:
        """Return whether it has a chunk."""
        return name in self._spans

    def stored(self, name: str) -> bytes:
        """Return a chunk in its stored form, or b''."""
        try:
            offset, size = map(entries.whole, sequence(self._spans[name]))
            with open(self.path, "rb", 0) as file:
                return os.pread(
                    file.fileno(), min(size, 2 * entries.CHUNK_BYTES), offset
                )
        except (KeyError, OSError, ValueError):
            return b""

    def chunks(self) -> Iterator[tuple[str, bytes]]:
        """Yield all chunks with their names. Raises OSError."""
        for name in self._spans:
            stored = self.stored(name)
            if not stored:
                raise FileNotFoundError(self.path)
            yield name, stored
