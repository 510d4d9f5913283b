"""Noticing that a run opens one of some files.

Executing a program or loading a library opens it, so this catches a sent executable
that cannot run here even if the error is hidden. The file itself stays as it is.
"""

from __future__ import annotations

from typing import Mapping

from node.kernel import inotify


class FileOpenDetector:
    """Watches files, given each with what a run lacks if it opens that one.

    Creating one blocks on the disk. It raises OSError if the files cannot be watched.
    """

    def __init__(self, lacks: Mapping[str, str]) -> None:
        self._watcher = inotify.Inotify()
        self.fd, self.close = self._watcher.fd, self._watcher.close
        try:
            for path, lack in lacks.items():
                self._watcher.add(path, inotify.OPEN, lack)
        except OSError:
            self.close()
            raise

    def tripped(self) -> str:
        """Return what the run lacks, or ''. A full queue would begin with an open."""
        events = self._watcher.events()
        return next((lack for mask, lack in events if mask & inotify.OPEN), "")
