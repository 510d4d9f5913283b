"""What a run has done to its view, read from the upper layers of its overlays.

The upper layer of the directory is the workspace itself, with the prefetch in it. That
of the rest of the tree is a second workspace (outside_files.py).
The lowest layer is the caller's tree, as the server shows it. All of it may block, and
raises OSError if the server cannot answer.
"""

from __future__ import annotations

import os
import stat
from contextlib import contextmanager, suppress
from typing import Callable, Collection, Iterator, Mapping, Sequence

from leoronic.shared.file_status import Signature, has_size_and_time
from node.contents import git_index
from node.contents.filesystem import status_of
from node.contents.hashing import digest_of_all, pieces_of
from node.contents.manifest import Entry, InodeFate, Kind, Reach
from node.contents.repositories import is_store
from node.contents.unsent_versions import stat_version
from node.kernel.file_calls import ask_served_version
from node.view.directory_index import DirectoryIndex
from node.workspace.changes import KINDS, PlacedEntry
from node.workspace.turns import in_turn

OPAQUE = "user.overlay.opaque"  # on a directory that hides the one below it
ORIGIN = "user.overlay.origin"  # on a file that was copied from the lower layer
NO_INODE = -1


def complete_folders(paths: Mapping[str, object], index: DirectoryIndex) -> set[str]:
    """Return the directories among some paths whose entries are all there."""
    complete: set[str] = set()
    for path in sorted(index.folders.keys() & paths.keys(), reverse=True):
        children = ((f"{path}/{n}", row) for n, row in index.folders[path].items())
        if all(p in (complete if row.is_directory else paths) for p, row in children):
            complete.add(path)
    return complete


def seal_complete(
    top: str, placed: Mapping[str, PlacedEntry], index: DirectoryIndex
) -> None:
    """Mark as opaque the directories of which a layer has every entry.

    The overlay then never asks the server about them.
    """
    for path in complete_folders(placed, index):
        with suppress(OSError):  # It is read-only, or no directory.
            os.setxattr(f"{top}/{path}", OPAQUE, b"y", follow_symlinks=False)


def _is_whiteout(status: os.stat_result) -> bool:
    return stat.S_ISCHR(status.st_mode) and not status.st_rdev


@contextmanager
def _opened_up(path: str, is_live: bool) -> Iterator[bool]:
    """Make a directory accessible for a while; yield whether it was opaque."""
    mode = stat.S_IMODE(os.lstat(path).st_mode)
    if mode & 0o700 != 0o700:
        os.chmod(path, mode | 0o700)
    try:
        is_opaque = OPAQUE in os.listxattr(path)
        if is_opaque and not is_live:
            os.removexattr(path, OPAQUE)
        yield is_opaque
    finally:
        if mode & 0o700 != 0o700:
            os.chmod(path, mode)


class UpperLayer:
    """Finds the caller's entries, outside the prefetch, that a run changed or removed.

    Afterwards the workspace is an ordinary directory, and `beneath` completes the
    baseline with which it is compared. `given` are the inputs that the `lowers` have.
    A layer that `is_live` is still mounted, and stays as it is. An input that
    `is_served` gets its version like a file that was not sent.
    """

    def __init__(
        self,
        upper: str,
        lowers: Sequence[str],
        placed: Collection[str],
        given: Mapping[str, Entry],
        is_live: bool = False,
        is_served: Callable[[Entry], bool] | None = None,
    ) -> None:
        self.beneath: dict[str, PlacedEntry] = {}
        self._upper = upper
        self._lowers = lowers
        self._placed = placed
        self._given = given
        self._is_served = is_served
        self._is_live = is_live
        with in_turn(len(placed)):
            self._walk("", hides_lower=False, has_lower=True)
        self._trace_inodes()

    def _trace_inodes(self) -> None:
        """Find out which of the caller's files the task has written into."""
        files = [p for p, each in self.beneath.items() if each.entry.kind is Kind.FILE]
        for path in files:
            inode = _inode_fate(f"{self._upper}/{path}", len(files))
            self.beneath[path] = self.beneath[path]._replace(inode=inode)
            if self.beneath[path].entry.stands_in:
                self._trace_stand_in(path, inode)

    def _trace_stand_in(self, path: str, inode: InodeFate) -> None:
        """Decide whether a write has gone through a link. A doubt means a backup."""
        placed = self.beneath[path]
        now = status_of(f"{self._upper}/{path}")
        if now is None or not stat.S_ISREG(now.st_mode) or inode is InodeFate.NEW:
            return
        entry = placed.entry
        look = placed.signature._replace(inode=now.st_ino)
        if inode is InodeFate.UNKNOWN and entry.reach is Reach.NAMED:
            entry = entry._replace(reach=Reach.POSSIBLE)
        self.beneath[path] = placed._replace(entry=entry, signature=look)

    def _below(self, path: str) -> tuple[str, os.stat_result] | None:
        """Return where a path is in the lower layers, and its status."""
        for lower in self._lowers if path in self._given else self._lowers[-1:]:
            status = status_of(f"{lower}/{path}")
            if status is not None:
                return f"{lower}/{path}", status
        return None

    def _names_below(self, folder: str) -> set[str]:
        lowers = self._lowers[:-1] if folder in self._given else ()
        paths = (f"{lower}/{folder}" for lower in lowers)
        names = {
            name for path in filter(os.path.isdir, paths) for name in os.listdir(path)
        }
        return names.union(os.listdir(f"{self._lowers[-1]}/{folder}"))

    def _walk(self, prefix: str, hides_lower: bool, has_lower: bool) -> None:
        with _opened_up(f"{self._upper}/{prefix}", self._is_live) as is_opaque:
            hides_lower |= is_opaque
            if hides_lower and is_store(prefix[:-1]) and prefix[:-1] in self.beneath:
                lower = f"{self._lowers[-1]}/{prefix}"
                self._note(prefix[:-1], lower, os.lstat(lower), None)
            children = list(os.scandir(f"{self._upper}/{prefix}"))
            if hides_lower and has_lower:
                hidden = self._names_below(prefix[:-1])
                for name in hidden.difference(child.name for child in children):
                    self._note_gone(prefix + name)
            for child in children:
                path = prefix + child.name
                # The workspace compares its own files, so they need no look here.
                if not (path in self._placed and child.is_file(follow_symlinks=False)):
                    self._examine(path, hides_lower, has_lower)

    def _examine(self, path: str, hides_lower: bool, has_lower: bool) -> None:
        now = os.lstat(f"{self._upper}/{path}")
        if _is_whiteout(now):
            if not self._is_live:
                os.unlink(f"{self._upper}/{path}")
            return self._note_gone(path)
        is_directory = stat.S_ISDIR(now.st_mode)
        if path in self._placed and not is_directory:
            return
        before = self._below(path) if has_lower else None
        was_directory = before is not None and stat.S_ISDIR(before[1].st_mode)
        if was_directory and not is_directory:
            self._note_gone(path)
        elif before is not None and path not in self._placed:
            self._note(path, *before, now)
        if is_directory:
            self._walk(path + "/", hides_lower, was_directory)

    def _note_gone(self, path: str) -> None:
        before = self._below(path)
        if before is not None and path not in self._placed:
            self._note(path, *before, None)
        if before is not None and stat.S_ISDIR(before[1].st_mode):
            for name in self._names_below(path):
                self._note_gone(f"{path}/{name}")

    def _note(
        self, path: str, lower: str, before: os.stat_result, now: os.stat_result | None
    ) -> None:
        """Add a lower layer's entry to the baseline; `now` is None if it is gone."""
        kind = KINDS[stat.S_IFMT(before.st_mode)]
        entry = Entry(path, kind, before.st_mode & 0o777, before.st_mtime_ns)
        inode = NO_INODE if now is None else now.st_ino
        if path in self._given:  # A copy cannot be told from a new file in its place.
            entry = self._given[path]
            inode = inode if kind is Kind.DIRECTORY else NO_INODE
            if self._is_served is not None and self._is_served(entry):
                entry = entry._replace(digest=_unsent_version(lower, before, now))
        elif kind is Kind.LINK:
            entry = entry._replace(target=os.readlink(lower))
        elif kind is Kind.FILE:
            digest = _unsent_version(lower, before, now)
            entry = entry._replace(size=before.st_size, digest=digest)
        if now and kind is Kind.FILE and git_index.is_index(path):
            entry = entry._replace(listing=git_index.listing_at(lower))
        look = Signature(before.st_mode, inode, before.st_size, before.st_mtime_ns, 0)
        self.beneath[path] = PlacedEntry(entry, look, lower=lower)


def _inode_fate(upper: str, changed_files: int) -> InodeFate:
    """Return whether a file of an upper layer is a copy of the one beneath it.

    The overlay marks a copy, but not with its source. So a copy is known to be under
    its own name only if no other file can have been moved there.
    """
    with suppress(OSError):
        if ORIGIN not in os.listxattr(upper, follow_symlinks=False):
            return InodeFate.NEW
        if changed_files == 1:
            return InodeFate.SAME
    return InodeFate.UNKNOWN


def _unsent_version(
    lower: str, before: os.stat_result, now: os.stat_result | None
) -> str:
    # Opening for writing copies a file up. Any other need not be fetched.
    if now and has_size_and_time(now, before.st_size, before.st_mtime_ns):
        return digest_of_all(pieces_of(lower))
    try:
        return ask_served_version(lower)
    except PermissionError:  # The task cannot have read it either.
        return stat_version(before.st_size, before.st_mtime_ns)
