"""Noticing that a run opens one of some files.

Executing a program or loading a library opens it, so this catches a sent executable
that cannot run here even if the error is hidden. The file itself stays as it is.
"""

from __future__ import annotations

from typing import Mapping

from node.kernel import inotify


class FileOpenDetector:
    """Watches some files. `lacks` maps each to what a run lacks if it opens it.

    Creating one blocks on the disk. It raises OSError if the files cannot be watched.
    """

    def __init__(self, lacks: Mapping[str, str]) -> None:
        self._inotify = inotify.Inotify()
        self.fd = self._inotify.fd
        self.close = self._inotify.close
        try:
            for path, lack in lacks.items():
                self._inotify.add(path, inotify.OPEN, lack)
        except OSError:
            self.close()
            raise

    def first_lack(self) -> str:
        """Return the lack for the first file that has been opened, or ''.

        An overflow needs no handling, since a full queue begins with an open.
        """
        events = self._inotify.events()
        return next((lack for mask, lack in events if mask & inotify.OPEN), "")
