"""The node's log file. A disk that is full or hangs costs lines and nothing else."""

from __future__ import annotations

import contextlib
import os
import time

from node.loop import Thread
from node.terminal import harmless

LOG_LINES_MAX = 1000  # waiting for the disk
LOG_CHARS_MAX = 10000  # per entry; a peer can make a traceback arbitrarily long
LOG_BYTES_MAX = 10 << 20  # then the log moves to log.old


class LogFile:
    """The node's log: dated lines, written by a thread of its own."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._thread = Thread(bool)  # No write has a callback.

    def write(self, text: str) -> None:
        """Append an entry. While the disk hangs, entries beyond a limit are dropped."""
        if self._thread.queued.qsize() < LOG_LINES_MAX:
            at = time.strftime("%Y-%m-%d %H:%M:%S")
            line = "%s %s\n" % (at, harmless(text[:LOG_CHARS_MAX]))
            self._thread.do(lambda: self._append(line.encode("utf-8", "replace")))

    def close(self, wait_s: float) -> None:
        """Write the remaining entries, waiting for at most `wait_s`."""
        self._thread.close(wait_s)

    def _append(self, line: bytes) -> None:
        with open(open_log(self.path), "ab", 0) as file:
            file.write(line)
            if file.tell() > LOG_BYTES_MAX:
                from shutil import copyfile

                with contextlib.suppress(OSError):
                    copyfile(self.path, self.path + ".old")
                file.truncate(0)  # Not a new file: this one may be our stderr too.


def open_log(path: str) -> int:
    """Open a log for appending, without following a symbolic link."""
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)
