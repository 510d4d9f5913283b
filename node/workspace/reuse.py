"""Large copies of seven-field FILES that a run left untouched, kept for the next run.

Without reflinks, a scene that 48 tasks share would otherwise be written 48 times. A
copy serves one run at a time, so whatever a task writes affects no other task. As in
workspace.py, the time of the last status change proves that a file is untouched.

Every method may block, and all are called in one thread.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from itertools import count
from typing import Callable, Iterable

from leoronic.shared.file_status import (
    TICK_S,
    Signature,
    has_signature,
    hides_edits,
    is_coarse,
    signature,
)
from records.compat import NamedTuple
from records.needs import File

WORTH_KEEPING_BYTES = 16 << 20


class Copy(NamedTuple):
    """A copy of a content, and how it looked when that was last known."""

    digest: str
    path: str
    signature: Signature

    def is_untouched(self) -> bool:
        """Return whether it is unchanged and has no second name."""
        try:
            status = os.lstat(self.path)
        except OSError:
            return False
        return has_signature(status, self.signature) and status.st_nlink == 1


def is_worth_keeping(file: File) -> bool:
    """Return whether copying a file again would take noticeably long."""
    return file.size >= WORTH_KEEPING_BYTES


class Reuse:
    """Keeps idle copies, under paths that begin with `prefix`.

    `note` is called with each such path before it is created.
    """

    def __init__(self, prefix: str, note: Callable[[str], None]) -> None:
        self._prefix = prefix
        self._note = note
        self._numbers = count()
        self._in_use: dict[str, list[Copy]] = {}  # by run
        self._idle: list[Copy] = []

    def watch(self, run: str, file: File, path: str) -> None:
        """Remember how a run's copy looks before the run starts."""
        status = os.lstat(path)
        copy = Copy(file.digest, path, signature(status))
        if not (hides_edits(status) or is_coarse(copy.signature.changed_ns)):
            self._in_use.setdefault(run, []).append(copy)
            time.sleep(TICK_S)

    def keep(self, run: str) -> None:
        """Set aside the copies that a finished run has not touched."""
        for copy in self._in_use.pop(run, ()):
            with suppress(OSError):
                if copy.is_untouched():
                    path = f"{self._prefix}-{next(self._numbers)}"
                    self._note(path)
                    os.rename(copy.path, path)
                    self._idle.append(
                        Copy(copy.digest, path, signature(os.lstat(path)))
                    )

    def take(self, file: File, path: str) -> bool:
        """Move an idle copy of a file to a path; return whether there was one."""
        for copy in [copy for copy in self._idle if copy.digest == file.digest]:
            self._idle.remove(copy)
            with suppress(OSError):
                if copy.is_untouched():
                    os.rename(copy.path, path)
                    os.utime(path)  # It is to look like a new copy.
                    return True
        return False

    def drop_others(self, files: Iterable[File]) -> None:
        """Remove the idle copies that a starting run has no use for."""
        wanted = {file.digest for file in files} if self._idle else set()
        for copy in [copy for copy in self._idle if copy.digest not in wanted]:
            self._idle.remove(copy)
            with suppress(OSError):
                os.unlink(copy.path)

    def forget(self, run: str) -> set[str]:
        """Forget the copies of a run; return the paths of the untouched ones."""
        return {copy.path for copy in self._in_use.pop(run, ()) if copy.is_untouched()}

    def forget_idle(self) -> None:
        """Forget the idle copies, which are being removed."""
        self._idle.clear()
