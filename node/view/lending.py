"""Large inputs that a view reads from the store, so that no copy of them is written.

A *lent* input is left out of the workspace. The caller's directory shows through at its
path, and the server takes the bytes from the stored content. The overlay copies it only
if the task opens it for writing.

Passing bytes through the server takes processor time, and caches them twice. Since
Linux 6.16, an ordinary user's overlay can take a file's data from another folder, so
there the largest inputs get a layer that refers to the store.
"""

from __future__ import annotations

import os
import re
import stat
from typing import Container, Mapping

from node.contents import sqlite_files
from node.contents.content_store import ContentStore
from node.contents.manifest import Entry, parents
from node.view.directory_index import DirectoryIndex
from node.view.upper_layers import complete_folders
from node.workspace.layout import Layout

LENT_BYTES_MIN = 1 << 20  # Copying less costs no more than asking the server.
DIRECT_BYTES_MIN = 4 << 20  # Serving less costs no more than two further mounts.
DIRECT_FILES_MAX = 100  # of one run; each takes a descriptor
DIRECT_SINCE = [6, 16]  # the version of Linux


def lend(
    layout: Layout,
    index: DirectoryIndex,
    contents: ContentStore,
    written: Container[str],
) -> None:
    """Move the suitable items of a layout to `layout.lent`. May block.

    Paths in `written` stay, because the overlay would copy them for each run. So do the
    files of a directory that was sent whole, which could otherwise not be renamed.
    """
    entries = [item.entry for item in layout.items.values()]
    if any(entry.stands_in for entry in entries):  # They need lasting inode numbers.
        return
    large = [e for e in entries if e.is_large and e.size >= LENT_BYTES_MIN]
    whole = complete_folders(layout.items, index) if large else set()
    for entry in large:
        path = entry.path
        if (
            not (path in written or entry.is_program)
            and path.rpartition("/")[0] not in whole
            and layout.earlier.keys().isdisjoint((path, *parents(path)))
            and _is_as_listed(entry, index)
            and contents.is_whole(entry.digest, entry.size)
        ):
            contents.touch(entry.digest)
            layout.lent[path] = layout.items.pop(path).entry


def direct_steps(
    lent: Mapping[str, Entry], store: str, earlier: set[str]
) -> list[list[str]]:
    """Return the steps that precede the directory's overlay, and add to `earlier`.

    What an earlier run of the job had is left to the server, whose cache runs share.
    """
    new = [
        p for p, e in lent.items() if e.size >= DIRECT_BYTES_MIN and p not in earlier
    ]
    if not (new and has_data_layers()):
        return []
    earlier.update(new)
    entries = (lent[path] for path in new[:DIRECT_FILES_MAX])
    files = (f"{e.digest} {e.size} {e.mode} {e.time_ns} {e.path}" for e in entries)
    return [["lend", "directory", store, *files]]


def has_data_layers() -> bool:
    """Return whether to try such a layer. The kernel would log each refusal."""
    return list(map(int, re.findall("[0-9]+", os.uname().release))) >= DIRECT_SINCE


def _is_as_listed(entry: Entry, index: DirectoryIndex) -> bool:
    """Return whether an input is the very file that the index describes."""
    row = index.row(entry.path)
    return (
        row is not None
        and not row.target
        and row[:3] == (stat.S_IFREG | entry.mode, entry.size, entry.time_ns)
        and not any(index.row(entry.path + end) for end in sqlite_files.LOGS)
    )
