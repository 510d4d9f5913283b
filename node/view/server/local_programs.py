"""The node's own copies of programs, for a view whose caller does not answer.

Nobody can compare the contents then. But a package gives its files the same size and
time on every machine, and a cloned disk keeps its folders' inodes and times too.
"""

from __future__ import annotations

import os

from node.view import chunk_cache, places
from node.view.entries import FileRow, Folder


def may_have(path: str, size: int) -> bool:
    """Return whether this machine seems to have a system file; a hash confirms it."""
    try:
        return places.is_system(path) and os.path.getsize(path) == size
    except OSError:
        return False


def _own_row(path: str) -> FileRow | None:
    from node.view.caller.indexing import (
        row_at,
    )  # It would slow the start of every view.

    return row_at(path)


def chunk(path: str, row: FileRow, number: int) -> bytes:
    """Return a chunk of a file, or b'' unless this machine has the same one."""
    own = _own_row(path)
    return chunk_cache.own_chunk(path, number) if own and own[:3] == row[:3] else b""


def listing(path: str, row: FileRow | None) -> Folder | None:
    """Return the entries of a folder, if this machine has the same one."""
    from node.view.caller.indexing import list_folder

    own = _own_row(path)
    try:
        return list_folder(path) if own and row and own[:5] == row[:5] else None
    except OSError:
        return None
