"""Telling a file that a task has converted from one that it has merely overwritten.

A view knows which of the unsent files it has served. For the others, and in a direct
run, the task's parent process watches the files of its row (node/kernel/inotify.py), up
to a limit. The first row that matches decides; it is all pure.

the task has changed or removed a file that                has it read that file?
---------------------------------------------------------  ----------------------
was not there, or that the same row has made before        no
it has appended to or removed, or was seen to read first   yes
a view has served                                          as observed
is a value, or lies in a folder that is one                yes
was seen to stay unread, or that the line redirects to     no
is not the only file of its row                            unlikely
it has renamed another over, or opened to read and write   yes
any other                                                  possible

A file that it has read is its *own input* if that is a value or in one; or if the row
has no other file, and this is not common to all tasks; or if the row names it, and the
read was seen.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Collection, Iterable, Mapping, Sequence

from node.contents.manifest import parents
from node.contents.repositories import root_of
from node.receipts.receipt import (
    Basis,
    FileVersion,
    LeftFile,
    ReadBefore,
    TaskReceipt,
    short_name,
)
from records.compat import NamedTuple


class PathChange(NamedTuple):
    """What a run has done at one path."""

    version: FileVersion | None  # afterwards
    had_file: bool = False
    is_equal: bool = False  # It has written the same contents again.
    is_append: bool = False
    is_update: bool = False  # see node/kernel/write_log.py
    was_read: bool | None = None  # by a view's server; None: unobserved
    was_seen_read: bool | None = None  # likewise, by a watch


def is_found(path: str, searches: Sequence[str]) -> bool:
    """Return whether one of some searches may find a path."""
    steps = [".", *parents(path), path] if searches else ()
    return any(fnmatchcase(step, search) for search in searches for step in steps)


def results_of(
    changes: Mapping[str, PathChange],
    receipt: TaskReceipt,
    basis: Basis,
    values: Collection[str],
    earlier: Mapping[str, LeftFile],
) -> dict[str, LeftFile]:
    """Return a task's results, given its `values` as paths and its row's last ones."""
    files = (
        path for path, version in receipt.files.items() if version and version[0] >= 0
    )
    is_sole = all(path in changes or path in earlier for path in files)
    shared = {*basis.files, *basis.code, *basis.outputs}
    outputs = {*receipt.outputs, *basis.outputs}
    results = {}
    for path, change in changes.items():
        is_named = path in receipt.files or path in receipt.outputs
        is_named = is_named or is_found(path, receipt.searches)
        is_value = any(each in values for each in (path, *parents(path)))
        is_common = not (is_named or is_value) and (path in shared or change.is_append)
        if not change.had_file or (path in earlier and not earlier[path].reading):
            reading = ReadBefore.NO
        elif change.is_append or change.version is None or change.was_seen_read:
            reading = ReadBefore.YES
        elif change.was_read is not None:
            reading = ReadBefore.YES if change.was_read else ReadBefore.NO
        elif is_value:
            reading = ReadBefore.YES
        elif change.was_seen_read is False or path in outputs:
            reading = ReadBefore.NO
        elif is_common or not is_sole:
            reading = ReadBefore.UNLIKELY
        else:
            reading = ReadBefore.YES if change.is_update else ReadBefore.POSSIBLE
        is_seen = change.was_seen_read is True and path in receipt.files
        is_of_row = is_seen or (is_sole and not is_common)
        is_own = (is_value or is_of_row) and not root_of(path)
        is_converted = is_own and reading is ReadBefore.YES
        if not (is_converted and change.is_equal):  # That is still an input.
            results[path] = LeftFile(change.version, reading, is_converted, is_common)
    return results


def kind_of(line: str, values: Iterable[str], is_list: bool, path: str) -> str:
    """Return a `Conversion.kind`: `stamp a.jpg red` is not `stamp a.jpg blue`."""
    others = [] if is_list else [v for v in values if v != path]
    return line + short_name(others) if others else line
