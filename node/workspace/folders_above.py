"""Noticing that a run in a copy at home leaves its directory through `..`. May block.

The copy lies at its directory's own path below a private root. Each folder on that path
has the names of the real one, as hard links to one symbolic link that leads nowhere.
The kernel reports no lookup, but following a link sets its access time, and listing or
changing a folder sets the folder's times. A name that the real folder lacks is absent
here too, so programs may search upwards without being noticed.

The link leads through a second one in memory, since a disk may keep no access times.
A program that only asks for a name's own status, as `stat` does, is not noticed.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import islice

USED_ABOVE = "it uses a folder above"
IN_MEMORY = "/dev/shm"
NAMES_MAX = 5000  # of one folder; each takes about 10 microseconds
UNTOUCHED_NS = 0, 10**9  # Linux updates an access time that is before the modification.


class FoldersAbove:
    """The folders above a copy, which is within `root`, in a private `folder`."""

    def __init__(self, folder: str, root: str) -> None:
        self._root = root
        self._link = folder + "/link"
        self._far_link = ""
        self._watched: dict[str, tuple[int, int]] = {}  # paths, and their times
        with suppress(OSError):
            path = f"{IN_MEMORY}/{os.path.basename(folder)}"
            os.symlink(folder + "/nothing", path)
            self._far_link = path
        with suppress(OSError):
            os.symlink(self._far_link or folder + "/nothing", self._link)

    def imitate(self, directory: str) -> None:
        """Add the names that are above a directory now, if this disk has links."""
        names = directory.split("/")
        above = ["/".join(names[:count]) for count in range(1, len(names))]
        for real in above:
            with suppress(OSError):
                self._fill(real)
        for path in (self._far_link, self._link, *(self._root + p for p in above)):
            with suppress(OSError):
                os.utime(path, ns=UNTOUCHED_NS, follow_symlinks=False)
            self._watched[path] = _times_of(path)

    def _fill(self, real: str) -> None:
        with os.scandir(real or "/") as found:
            for entry in islice(found, NAMES_MAX):
                with suppress(FileExistsError):
                    name = f"{self._root}{real}/{entry.name}"
                    os.link(self._link, name, follow_symlinks=False)

    def was_used(self) -> bool:
        """Return whether a run has followed a name, or listed or changed a folder."""
        return any(_times_of(path) != times for path, times in self._watched.items())

    def close(self) -> None:
        """Remove what is not within the folder."""
        with suppress(OSError):
            os.unlink(self._far_link)
        self._far_link = ""


def _times_of(path: str) -> tuple[int, int]:
    try:
        status = os.lstat(path)
    except OSError:
        return -1, -1
    return status.st_atime_ns, status.st_mtime_ns
