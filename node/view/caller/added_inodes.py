"""Whether a path still leads to the folder or file of the add. May block on the disk.

A change time cannot tell. Renaming a folder leaves that of its files as it was, and a
new extended attribute advances it although the contents are the same.
"""

from __future__ import annotations

import os
from contextlib import suppress

from leoronic.shared.file_status import hides_edits, is_touched_since
from node.view import places
from node.view.caller.added_names import TOP, NamesByFolder
from node.view.directory_index import DirectoryIndex
from node.view.entries import UNEXAMINED, FileRow


class AddedInodes:
    """Compares the disk with an index and the names that were stored beside it."""

    def __init__(self, index: DirectoryIndex, names: NamesByFolder) -> None:
        self._index = index
        self._names = names
        self._top = index.scope.directory

    def is_replaced(self, folder: str, since_ns: int) -> bool:
        """Return whether a folder of the directory, or one above it, is another now."""
        for path in places.descent(folder) if since_ns else ():
            inode = self._inode_then(path, "/")
            with suppress(OSError):
                if inode and (
                    path == self._top or is_touched_since(os.lstat(path), since_ns)
                ):
                    status = os.stat(path)
                    if status.st_ino != inode and not hides_edits(status):
                        if _listed_inode(path) != inode:
                            return True
        return False

    def has_old_contents(self, path: str, now: FileRow, since_ns: int) -> bool:
        """Return whether only the status of a file seems to have changed."""
        then = self._row_then(path)
        if then is not None:
            return now.may_be(then)
        if now.modified_ns > since_ns:
            return False
        if places.is_within(path, self._top):
            inode = self._inode_then(path)
            return inode == now.inode or bool(inode and now.salt)
        # Nothing of its earlier status is known, so something must explain the change.
        return _has_attributes(path)

    def _row_then(self, path: str) -> FileRow | None:
        if not places.is_within(path, self._top):
            return None
        inside = path[len(self._top) + 1 :]
        row = self._index.row(inside) or self._index.withheld.get(inside)
        return None if row in UNEXAMINED else row

    def _inode_then(self, path: str, ending: str = "") -> int:
        """Return 0 if it is unknown. The `ending` of a folder is a slash."""
        if not places.is_within(path, self._top):
            return 0
        row = self._row_then(path)
        if row is not None:
            return row.inode if row.is_directory == bool(ending) else 0
        parent, name = os.path.split(path[len(self._top) + 1 :] or TOP)
        return self._names.get(parent, {}).get(name + ending, 0)


def _listed_inode(path: str) -> int:
    """In its parent's listing, a mount point or a subvolume has another number."""
    with os.scandir(os.path.dirname(path)) as listing:
        return next((each.inode() for each in listing if each.path == path), 0)


def _has_attributes(path: str) -> bool:
    with suppress(OSError):
        return any(name.startswith("user.") for name in os.listxattr(path))
    return False
