"""Which of a call's inputs are copied at the add, and which are read in place (D23).

A script may remove a file as soon as it has been copied. So a call that returns before
its tasks have run reads nothing in place unless it is asked to. Everything here may
block, so it runs in a thread.
"""

from __future__ import annotations

import os
from contextlib import suppress
from enum import Enum
from heapq import nlargest
from typing import Callable, Collection, Iterable, Mapping

from commands.bash.known_programs import looks_like_code
from commands.port.wording import amount
from node.contents import sqlite_files
from node.contents.content_store import ContentStore
from node.contents.manifest import LARGE_FILES_MAX
from node.contents.repositories import root_of
from node.disk import free_bytes
from records.compat import NamedTuple
from records.record import SMALL_BYTES

FREE_SHARE = 4  # Inputs are large if they exceed a quarter of the free space.
# These divide LEORONIC_COPY_LIMIT. The comments have what its default gives.
SMALL_FILE = 1024  # 1 MiB: such files are still copied ...
SMALL_FILES = 16  # ... up to 64 MiB in all
DIVISIBLE_FILE = 64  # 16 MiB: from here on, a shared file may be read in parts
TINY_BYTES = 1024  # A reference would take as much room as the copy.
# Larger files are taken for data, whatever their names: .ts is a type of video too.
OWN_CODE_BYTES, SHARED_CODE_BYTES = 1 << 20, 64 << 20


class Copying(str, Enum):
    """What a call does with large inputs."""

    ALWAYS = "always"  # It has no choice to offer, like a pool.
    OR_REFUSE = "or refuse"  # It does not wait for its tasks.
    IF_THEY_FIT = "if they fit"
    SHARED_IF_THEY_FIT = "shared if they fit"  # The tasks' own stay in place.
    # The same, even if they are not large, unless copying them takes only a moment.
    SHARED_AND_FEW = "shared and few"
    NEVER = "never"  # --no-copy, which also applies if they are not large


class CallFiles(NamedTuple):
    """The files that a call sends, by their paths in the directory `top`."""

    top: str
    sizes: Mapping[str, int]
    shared: Collection[str]  # named for all tasks
    common: Collection[str]  # had by every one of several tasks
    nearby: Collection[str]  # sent because the line runs code
    is_forced: Callable[[str], bool]  # by --send
    # If these are the files of only a portion of a map:
    share: float = 1.0  # its part of the rows
    other_bytes: int = 0  # what the other portions have, or are expected to have
    was_large: bool = False  # for an earlier one
    stored: Collection[str] = ()  # the shared files that an earlier one has stored


class CopyPlan(NamedTuple):
    """Which inputs are copied and which are read in place. Sizes are in bytes."""

    is_large: bool = False
    divisible: Collection[str] = ()  # paths; see LargeData
    in_place: Collection[str] = ()
    in_place_bytes: int = 0
    avoidable_bytes: int = 0  # large copies that --no-copy would save


def plan_copies(contents: ContentStore, files: CallFiles, copying: Copying) -> CopyPlan:
    """Decide. Raises OSError, with a message for the user, if the copies do not fit."""
    if copying is Copying.ALWAYS:
        return CopyPlan()
    sizes = files.sizes
    least = max(contents.copy_limit // DIVISIBLE_FILE, SMALL_BYTES)
    shared = (path for path in files.common if sizes.get(path, 0) > least)
    plan = CopyPlan(divisible=sorted(p for p in shared if _is_data(files, p)))
    total = sum(sizes.values()) + files.other_bytes
    is_large = files.was_large or _is_large(contents, total)
    if not (is_large or copying is Copying.NEVER):
        if copying is not Copying.SHARED_AND_FEW:
            return plan
        own = _slow_to_copy(contents, files)
        return plan._replace(
            in_place=own, in_place_bytes=sum(map(sizes.__getitem__, own))
        )
    if files.stored:
        sizes = {path: sizes[path] for path in sizes.keys() - files.stored}
        files = files._replace(sizes=sizes)
    data = _may_stay(contents, files)
    staying = _staying(contents, files, copying, data)
    _check_room(contents, files, sizes.keys() - staying, data - staying)
    avoidable_bytes = sum(sizes[path] for path in data - staying)
    return plan._replace(
        is_large=is_large or bool(staying),
        in_place=staying,
        in_place_bytes=sum(sizes[path] for path in staying),
        avoidable_bytes=avoidable_bytes
        if not staying or _is_large(contents, avoidable_bytes)
        else 0,
    )


def _is_large(contents: ContentStore, size: int) -> bool:
    return size > contents.copy_limit or bool(
        size and contents.eviction.lacks(FREE_SHARE * size)
    )


def _slow_to_copy(contents: ContentStore, files: CallFiles) -> set[str]:
    """Return the tasks' own files that are not small, if those are much together."""
    small = contents.copy_limit // SMALL_FILE
    sizes = {
        path: size
        for path, size in files.sizes.items()
        if size > small and path not in files.shared and path not in files.common
        if not files.is_forced(path)
    }
    if sum(sizes.values()) <= contents.quick_bytes_max() * files.share:
        return set()
    return _may_stay(contents, files._replace(sizes=sizes))


def _staying(
    contents: ContentStore, files: CallFiles, copying: Copying, data: set[str]
) -> set[str]:
    if copying is Copying.NEVER:
        return data
    if copying is Copying.OR_REFUSE:
        return set()
    data = {path for path in data if not files.is_forced(path)}
    own: set[str] = set()
    if copying in (Copying.SHARED_IF_THEY_FIT, Copying.SHARED_AND_FEW):
        own = data.difference(files.shared)
    # A copy fits if it leaves room for results of its own size.
    size = sum(size for path, size in files.sizes.items() if path not in own)
    return data if contents.eviction.lacks(2 * size) else own


def _may_stay(contents: ContentStore, files: CallFiles) -> set[str]:
    """Return the files that need no copy."""
    from node.delivery.writers import ProcessSurvey

    sizes = files.sizes
    limit = contents.copy_limit
    survey = ProcessSurvey()
    room = min(limit, free_bytes(contents.folder) // FREE_SHARE) // SMALL_FILES
    data = set()
    for path in sorted(sizes, key=lambda path: (path not in files.shared, sizes[path])):
        share = 1.0 if path in files.shared else files.share
        if sizes[path] <= max(min(room * share, limit // SMALL_FILE), TINY_BYTES):
            room -= int(sizes[path] / share)
        elif _is_data(files, path) and not survey.is_written(f"{files.top}/{path}"):
            data.add(path)
    return data


def _is_data(files: CallFiles, path: str) -> bool:
    """Return whether a file is neither code nor a part of a larger whole."""
    full = f"{files.top}/{path}"
    is_shared = path in files.shared
    if path in files.nearby or root_of(path):
        return False
    if sqlite_files.has_log(os.path.realpath(full) if os.path.islink(full) else full):
        return False
    most = SHARED_CODE_BYTES if is_shared else OWN_CODE_BYTES
    if looks_like_code(path) and files.sizes[path] <= most:
        return False
    # On exFAT every file is executable, and opening each would delay the first task.
    is_suspect = is_shared or "." not in os.path.basename(path)
    if (is_suspect and os.access(full, os.X_OK)) or ".so." in path + ".":
        with suppress(OSError), open(full, "rb", 0) as file:
            return not file.read(4).startswith((b"\x7fELF", b"#!"))
    return True


def _check_room(
    contents: ContentStore, files: CallFiles, copied: set[str], avoidable: set[str]
) -> None:
    size = sum(files.sizes[path] for path in copied)
    lacking = contents.eviction.lacks(size)
    if lacking:
        lacking = contents.eviction.lacks(size - _bytes_in_use(contents, files, copied))
    if not lacking:
        return
    remedy = "Free that much, or start the node with LEORONIC_HOME on a larger disk"
    if lacking <= sum(files.sizes[path] for path in avoidable):
        remedy = "To read them where they are, add: --no-copy"
    raise OSError(
        f"No space left on the disk of {os.path.dirname(contents.folder)}: it lacks "
        f"{amount(lacking)} for a copy of the inputs ({amount(size)}). {remedy}"
    )


def _bytes_in_use(
    contents: ContentStore, files: CallFiles, paths: Iterable[str]
) -> int:
    """Return the size of the files that the store keeps anyway, for other tasks."""
    from node.contents.versions import hash_of_status, versions_of

    size = 0
    needed = contents.use.needed(contents.held.copy())
    for path in nlargest(LARGE_FILES_MAX, paths, key=files.sizes.__getitem__):
        kept = (
            v
            for v in versions_of(contents, path)
            if v.digest in needed or contents.use.is_fresh(v.digest)
        )
        with suppress(OSError):
            if hash_of_status(os.stat(f"{files.top}/{path}")) in [
                each.stamp for each in kept
            ]:
                size += files.sizes[path]
    return size
