"""Learning from a task on the caller's own machine, without touching it. May block.

Such a task reads its programs directly. But /proc shows which pages of which files a
process has mapped; see proc(5) for `maps` and `pagemap`. Files that are merely read,
and processes that end between two looks, are missed.
"""

from __future__ import annotations

import os
import re
import sys
import time
from contextlib import suppress

from node.view.directory_index import Scope
from node.view.packs.footprint import (
    FILE_BYTES_MAX,
    PAGE_BYTES,
    Footprint,
    is_installed,
    widened,
)

PROCESSES_MAX = 4  # that are read in one look
REST_FACTOR = 20  # A process is read again after this many times as long as that took.
ENTRY_BYTES = 8  # of `pagemap`; the top bit says that the page is present
_TOP_BYTES = slice(ENTRY_BYTES - 1 if sys.byteorder == "little" else 0, None, 8)
_AS_DIGITS = b"0" * 128 + b"1" * 128
_MAPPING = re.compile(rb"(?m)^(\w+)-(\w+) r\S+ (\w+) \S+ \d+ +(/.*)")


class Sampler:
    """Looks at the processes in a session, except its leader.

    Without a scope, it keeps all files. The library leaves out those of no program.
    """

    def __init__(self, scope: Scope | None) -> None:
        self._scope = scope
        self._masks: dict[bytes, int] = {}  # by path
        self._resident: dict[int, bytes] = {}  # by pid: its pages of files, when read
        self._rests_until: dict[int, float] = {}  # by pid

    def look(self, session: int, may_rest: bool = False) -> None:
        """Add what is mapped now. With `may_rest`, skip processes read just before."""
        left = PROCESSES_MAX if os.sysconf("SC_PAGE_SIZE") == PAGE_BYTES else 0
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with suppress(IndexError, OSError):  # It has ended.
                if may_rest and time.monotonic() < self._rests_until.get(pid, 0.0):
                    continue
                if left and pid != session and os.getsid(pid) == session:
                    left -= self._read(pid, session)

    def _read(self, pid: int, leader: int) -> bool:
        with open(f"/proc/{pid}/statm", "rb", 0) as file:
            resident = file.read().split()[2]
        if resident == self._resident.get(pid) or _line_of(pid) == _line_of(leader):
            return False  # Nothing is new, or it has yet to become bash.
        self._resident[pid] = resident
        began_s = time.thread_time()
        with open(f"/proc/{pid}/maps", "rb") as file:
            mappings = _MAPPING.findall(file.read())
        with open(f"/proc/{pid}/pagemap", "rb", 0) as file:
            for *numbers, path in mappings:
                start, end, first = (int(each, 16) // PAGE_BYTES for each in numbers)
                if (first + end - start) * PAGE_BYTES <= FILE_BYTES_MAX:
                    size = (end - start) * ENTRY_BYTES
                    found = os.pread(file.fileno(), size, start * ENTRY_BYTES)
                    mask = int(b"0" + found[_TOP_BYTES].translate(_AS_DIGITS)[::-1], 2)
                    self._masks[path] = self._masks.get(path, 0) | mask << first
        rest_s = REST_FACTOR * (time.thread_time() - began_s)
        self._rests_until[pid] = time.monotonic() + rest_s
        return True

    def footprint(self) -> Footprint:
        """Return all that it has seen of programs."""
        footprint = Footprint()
        for name, mask in self._masks.copy().items():  # A look may be under way.
            path = os.fsdecode(name)
            with suppress(OSError):
                if self._scope is None or is_installed(path, self._scope):
                    footprint.add(path, os.path.getsize(path), widened(mask | 1))
        return footprint


def _line_of(pid: int) -> bytes:
    with open(f"/proc/{pid}/cmdline", "rb") as file:
        return file.read()
