"""Inputs that a view reads from the store, so that no copy of them is written.

An input is normally copied from the content store into a run's workspace. A *lent*
input is not copied: the run reads the one existing copy, which it cannot change. The
input is left out of the workspace, so the view's lower layer shows through at its path,
and the server takes the bytes from the stored content. The overlay makes a private copy
only if the task opens it for writing.

Large inputs are lent to save the copying. In a working tree of git all are, because a
copy has another inode, and `git diff-index` would take it for a changed file.

An input that the store lacks is lent too: a file in place on the caller's machine, and
one that is read in parts elsewhere. The server reads it like a file that was not sent.

Passing bytes through the server takes processor time, and caches them twice. Since
Linux 6.16, an ordinary user's overlay can take a file's data from another folder, so
there the largest inputs get a layer that refers to the store, or to the user's files.
"""

from __future__ import annotations

import os
import re
import stat
from typing import Iterable, Mapping

from node.contents import sqlite_files
from node.contents.content_store import ContentStore
from node.contents.manifest import Entry, Kind, parents
from node.contents.repositories import root_of
from node.view.directory_index import DirectoryIndex
from node.view.entries import AT_CALLER
from node.view.worker.known_jobs import KnownJob
from node.workspace.layout import Layout
from records.digests import is_in_place
from records.needs import LargeData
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


def lend(
    layout: Layout, job: KnownJob, contents: ContentStore, is_all: bool, data: LargeData
) -> None:
    """Move the large items of a layout, or all, to `layout.lent` if they suit. Blocks.

    Large ones that the job writes stay: the overlay would copy them for each run.
    """
    items = layout.items.values()
    has_stand_ins = any(item.entry.stands_in for item in items)
    if any(data) and not job.hides_inputs:
        _lend_large_data(layout, job, contents, data)
    if has_stand_ins:  # They need lasting inode numbers.
        return
    candidates = [item for item in items if is_all or item.entry.size >= LENT_BYTES_MIN]
    for entry, manifest in candidates:
        path = entry.path
        is_worth = entry.is_large and not (path in job.written or _is_program(entry))
        if not (
            (is_worth or (is_all and not root_of(path)))
            and layout.earlier.keys().isdisjoint((path, *parents(path)))
            and is_as_listed(entry, job.index)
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


def _is_program(entry: Entry) -> bool:
    """Return whether an input is a program that the add has copied.

    Data on exFAT only seems executable, and stays in place.
    """
    return entry.is_program and not is_in_place(entry.digest)


def _lend_large_data(
    layout: Layout, job: KnownJob, contents: ContentStore, data: LargeData
) -> None:
    """Lend the inputs for which no room was reserved, even if they are unlisted."""
    for entry in [item.entry for item in layout.items.values() if item.entry.is_large]:
        path = entry.path
        digest = entry.digest
        is_divisible = digest in data.divisible
        if path in layout.earlier or root_of(path):
            continue
        if not contents.is_whole(digest, entry.size):
            if not (is_divisible or is_in_place(digest)):
                continue
            job.stored[path] = digest, AT_CALLER
        elif data.is_large and (
            is_divisible or (job.caller.is_here and not _is_program(entry))
        ):
            contents.touch(digest)
            job.stored[path] = contents.path(digest), 0
        else:
            continue
        layout.lent[path] = layout.items.pop(path).entry


def direct_steps(files: Mapping[Entry, str]) -> list[list[str]]:
    """Return the steps that show some real files as inputs, before the overlay."""
    if not files:
        return []
    top = os.path.commonpath([os.path.dirname(path) for path in files.values()])
    step = ["lend", "directory", top]
    for e, path in files.items():
        step += os.path.relpath(path, top), f"{e.size} {e.mode} {e.time_ns} {e.path}"
    return [step]


def worth_a_layer(lent: Iterable[Entry]) -> list[Entry]:
    """Return the inputs that should be read without the server."""
    large = [entry for entry in lent if entry.size >= DIRECT_BYTES_MIN]
    return large[:DIRECT_FILES_MAX] if large and has_data_layers() else []


def has_data_layers() -> bool:
    """Return whether to try such a layer. The kernel would log each refusal."""
    return list(map(int, re.findall("[0-9]+", os.uname().release))) >= DIRECT_SINCE


def is_as_listed(entry: Entry, index: DirectoryIndex) -> bool:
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
