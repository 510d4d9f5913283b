"""What the caller's machine lets other nodes read. May block on the disk.

The first rule that applies to a path without links decides:

1. The node's own files, /proc, /sys and what leoronic/shared/privacy.py withholds are
   not served.
2. The directory, named paths and the prefixes of programs are served, unless they are
   as wide as ~, / or /tmp.
3. Any other file is served if its mode, and those of its folders, let others read it.

The names in the folders above what rule 2 serves are visible too. A withheld file
therefore stops the run, and does not seem absent. A withheld folder is not listed, but
a path through it can be followed, so that a name which it lacks is absent.

For a job that was added inside a view, only paths in that view are served, and the
rules apply to them as its parent sees them.
"""

from __future__ import annotations

import os
import stat
from typing import Sequence

from leoronic.shared.privacy import (
    OPEN_BY_CUSTOM,
    Consent,
    PrivacyFilter,
    credentials_around,
)
from leoronic.shared.tree import as_task_sees, view_root
from node.view import places
from node.view.directory_index import Scope

OF_THE_KERNEL = ("/proc", "/sys")
NOWHERE = "/proc"  # stands for a path on the wrong side of a view's root


class Exposure:
    """Decides which of the caller's files other nodes may read under one scope.

    `own` are the node's state directory and its cookies. The files in the `relayed`
    directories have passed another machine's filter.
    """

    def __init__(
        self, scope: Scope, own: Sequence[str], relayed: Sequence[str]
    ) -> None:
        consent = scope.consent or Consent(ignores_modes=True)  # Its umask is unknown.
        self.credentials = credentials_around(scope.directory, scope.home)
        self._privacy = PrivacyFilter(
            self.credentials, consent._replace(named=[*consent.named, *relayed])
        )
        above = {os.path.dirname(path) for path in consent.named}
        self._above_named = {each for path in above for each in places.descent(path)}
        self._own = [os.path.realpath(path) for path in own]
        self._own.append(places.child_of(scope.home, ".leoronic"))
        self._own_files = {_identity(path) for path in self._own}
        self._root = view_root(scope.directory)
        claimed = [*map(self._within, [scope.directory, *scope.named]), *scope.prefixes]
        # A cache that --send names is only opened; see commands/inputs/file_plan.py.
        sent = (self._within(path) for path in consent.opened if path[-1:] != "/")
        claimed += (path for path in sent if places.cache_around(path, scope.home))
        self._granted = {path for path in claimed if not is_wide(path, scope.home)}
        for path in scope.named:
            if not (
                is_wide(path, scope.home) or places.is_within(path, scope.directory)
            ):
                self._privacy.guard(path)
        self._privacy.open_way_to(*(f"{self._root}{p}/bin" for p in scope.prefixes))
        self._exempt = {scope.home.rstrip("/") + name for name in OPEN_BY_CUSTOM}
        ways = [*claimed, *map(os.path.dirname, scope.written)]
        ways.append(places.child_of(scope.home, ".cache"))  # see is_dispensable
        self._visible = {"/", *(each for path in ways for each in places.descent(path))}

    def _within(self, path: str) -> str:
        return as_task_sees(path) if view_root(path) == self._root else NOWHERE

    def is_own(self, path: str) -> bool:
        """Return whether a path belongs to the node itself."""
        return places.is_within_any(self._within(path), self._own)

    def may_read(self, given: str, real: str, status: os.stat_result) -> bool:
        """Return whether a file's bytes, or a directory's names, are served.

        `real` is the `given` path without links.
        """
        path = self._within(real)
        if self.is_own(real) or (status.st_dev, status.st_ino) in self._own_files:
            return False
        if places.is_within_any(path, OF_THE_KERNEL):
            return False
        if stat.S_ISDIR(status.st_mode) and real in self._above_named:
            return True
        if self._privacy.reason_to_withhold(given, real, status):
            return False
        *folders, _ = ["/", *places.descent(path)]
        if path in self._granted or not self._granted.isdisjoint(folders):
            return True
        if stat.S_ISDIR(status.st_mode):
            if path in self._visible or path in self._exempt:
                return True
        if not status.st_mode & stat.S_IROTH:
            return False
        counted = (folder for folder in folders if folder not in self._exempt)
        return all(os.stat(self._root + f).st_mode & stat.S_IXOTH for f in counted)

    def may_look_up(self, given: str, real: str) -> bool:
        """Return whether to tell what is at a path whose folder is not listed.

        `real` is the `given` path without links in its folders. Raises OSError.
        """
        if places.is_within_any(self._within(real), OF_THE_KERNEL):
            return False
        try:
            status = os.lstat(real)
        except FileNotFoundError:
            return True
        if stat.S_ISDIR(status.st_mode) or stat.S_ISLNK(status.st_mode):
            return not self.credentials.include(given, real, status)
        return stat.S_ISREG(status.st_mode) and self.may_read(given, real, status)


def is_wide(path: str, home: str) -> bool:
    """Return whether a directory has much that a job in it has nothing to do with."""
    path = as_task_sees(path)
    return places.is_within(home, path) or path in (
        *places.NODES_FOLDERS,
        *places.SCRATCH,
    )


def _identity(path: str) -> tuple[int, int]:
    try:
        status = os.stat(path)
    except OSError:
        return -1, -1
    return status.st_dev, status.st_ino
