"""Stand-ins: the files and directories that take the place of links in a workspace.

A link that leads out of the caller's directory is sent as a copy of its target. If the
task changes that copy, a local command would have gone through the link. If it removes
the copy or puts something else there, a local command would have done that to the link.

Inode numbers tell the two apart, but many file systems reuse a number at once. So each
stand-in is held open during the run, which keeps its number taken. So is the store of
each repository, since a new one in its place means that the history was removed.

docs/reference/files.md has the three cases for a change behind such a link. Only where
the line names the file can its mode become wider. The unclear case also applies to a
task with more than about 450 such links, and to a result for a link that the task was
not sent: that goes through the link, as `>` would, although `tar x` would not.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import resource
from contextlib import suppress
from typing import Iterable

from node.contents.manifest import Entry, Kind, Reach, parents
from node.contents.repositories import is_store
from node.kernel.mounts import O_PATH

DESCRIPTORS_SHARE = 0.5  # of the node's limit; the rest stays free for its other work


class LinkReplacements:
    """Holds the stand-ins of the workspace at `top` open during a run."""

    def __init__(self, top: str) -> None:
        self.are_present = False
        self._top = top
        self._held: list[int] = []
        self._unheld: set[str] = set()

    def hold(self, entries: Iterable[Entry]) -> None:
        """Hold the stand-ins among the inputs of a run, the most important first."""
        self.release()
        wanted = [e for e in entries if e.stands_in or is_store(e.path)]
        self.are_present = any(entry.stands_in for entry in wanted)
        wanted.sort(key=lambda e: (e.kind is Kind.FILE, e.reach is not Reach.NAMED))
        most = resource.getrlimit(resource.RLIMIT_NOFILE)[0] * DESCRIPTORS_SHARE
        with suppress(OSError):
            for entry in wanted:
                self._held.append(os.open(f"{self._top}/{entry.path}", O_PATH))
                if self._held[-1] > most:  # Linux returns the lowest free number.
                    os.close(self._held.pop())
                    break
        self._unheld = {entry.path for entry in wanted[len(self._held) :]}

    def release(self) -> None:
        """Close what is held."""
        while self._held:
            os.close(self._held.pop())

    def reach(self, entry: Entry) -> Reach:
        """Return an input's reach, which is uncertain if its stand-in was not held."""
        is_checked = self._unheld.isdisjoint((entry.path, *parents(entry.path)))
        if entry.reach is Reach.NAMED and not is_checked:
            return Reach.POSSIBLE
        return entry.reach
