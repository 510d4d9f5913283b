"""Inputs that a view reads from the store, so that no copy of them is written.

A *lent* input is left out of the workspace. The caller's directory shows through at its
path, and the server takes the bytes from the stored content. The overlay copies it only
if the task opens it for writing.

Large inputs are lent to save the copying. In a working tree of git all are, because a
copy has another inode, and `git diff-index` would take it for a changed file.

Passing bytes through the server takes processor time, and caches them twice. Since
Linux 6.16, an ordinary user's overlay can take a file's data from another folder, so
there the largest inputs get a layer that refers to the store.
"""

from __future__ import annotations

import os
import re
import stat
from typing import Mapping

from node.contents import sqlite_files
from node.contents.content_store import ContentStore
from node.contents.manifest import Entry, Kind, parents
from node.contents.repositories import root_of
from node.view.directory_index import DirectoryIndex
from node.view.known_jobs import KnownJob
from node.workspace.layout import Layout
from records.submitter import Submitter
from records.ways import Way

LENT_BYTES_MIN = 1 << 20  # Copying less costs no more than asking the server.
DIRECT_BYTES_MIN = 4 << 20  # Serving less costs no more than two further mounts.
DIRECT_FILES_MAX = 100  # of one run; each takes a descriptor
DIRECT_SINCE = [6, 16]  # the version of Linux


def needs_real_inodes(job: KnownJob, way: Way, submitter: Submitter | None) -> bool:
    """Return whether git may compare the inputs with what it remembers of them."""
    if submitter is None or submitter.is_tools_only or submitter.is_pool:
        return False
    return job.index.scope.is_in_git and way.has_callers_programs


def lend(layout: Layout, job: KnownJob, contents: ContentStore, is_all: bool) -> None:
    """Move the large items of a layout, or all, to `layout.lent` if they suit. Blocks.

    Large ones that the job writes stay: the overlay would copy them for each run.
    """
    items = layout.items.values()
    if any(item.entry.stands_in for item in items):  # They need lasting inode numbers.
        return
    for entry, manifest in [
        i for i in items if is_all or i.entry.size >= LENT_BYTES_MIN
    ]:
        path = entry.path
        is_worth = entry.is_large and not (path in job.written or entry.is_program)
        if not (
            (is_worth or (is_all and not root_of(path)))
            and layout.earlier.keys().isdisjoint((path, *parents(path)))
            and _is_as_listed(entry, job.index)
        ):
            continue
        if entry.is_large:
            if not contents.is_whole(entry.digest, entry.size):
                continue
            contents.touch(entry.digest)
            job.stored[path] = contents.path(entry.digest), 0
        elif entry.kind is Kind.FILE:
            job.stored[path] = os.fsdecode(manifest.source), entry.offset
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
    if row is not None and entry.kind is Kind.LINK:
        return stat.S_ISLNK(row.mode) and row.target == entry.target
    return (
        row is not None
        and entry.kind is Kind.FILE
        and not row.target
        and row[:3] == (stat.S_IFREG | entry.mode, entry.size, entry.time_ns)
        and not any(index.row(entry.path + end) for end in sqlite_files.LOGS)
    )
