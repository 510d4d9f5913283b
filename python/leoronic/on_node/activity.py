"""On a node: whether calls have used the network, and whether they only wait."""

from __future__ import annotations

import os
import socket
import struct
import time
from contextlib import suppress

from .held_files import processes_of_task

SINCE_SENT = struct.Struct("44xI")  # in a struct tcp_info, in milliseconds
WAITING_S, BUSY_SHARE = 2.0, 0.2  # so long, with less of a processor, is waiting


class NetworkUse:
    """The sockets that this process has now do not count."""

    def __init__(self) -> None:
        self.has_ever_sent = False
        self._own = set(os.listdir("/proc/self/fd"))
        self._families: set[int] = set()  # of the new sockets
        self._asked_at: float | None = None  # None until there has been a socket

    def note_socket(self, family: int) -> None:
        """Learn that a socket has been made."""
        self._families.add(family)
        self._asked_at = self._asked_at or time.monotonic()

    def has_sent(self) -> bool:
        """Return whether calls may have sent something since this was last asked."""
        if self._asked_at is None:
            return False
        since, self._asked_at = self._asked_at, time.monotonic()
        families, self._families = self._families, set()
        others = map(int, set(os.listdir("/proc/self/fd")) - self._own)
        has_sent = not families.isdisjoint([socket.AF_INET, socket.AF_INET6]) or any(
            _has_sent_since(descriptor, since) for descriptor in others
        )
        self.has_ever_sent |= has_sent
        return has_sent


def _has_sent_since(descriptor: int, since: float) -> bool:
    with suppress(OSError):
        link = socket.socket(type=socket.SOCK_STREAM, fileno=descriptor)
        try:
            if link.family == socket.AF_UNIX:  # It keeps no time.
                return bool(link.getpeername())
            facts = link.getsockopt(socket.SOL_TCP, socket.TCP_INFO, SINCE_SENT.size)
            return bool(SINCE_SENT.unpack(facts)[0] / 1000 <= time.monotonic() - since)
        finally:
            link.detach()
    return False


class CallIdleness:
    """Tells a call that waits from one that computes."""

    def __init__(self) -> None:
        self._since, self._used_s = 0.0, 0.0

    def has_lasted(self, call_began: float) -> bool:
        """Return whether the task has been idle since this was asked a while ago."""
        now = time.monotonic()
        if call_began < self._since > now - WAITING_S:
            return False
        since, used_s = self._since, self._used_s
        self._since, self._used_s = now, _processor_seconds()
        return since > call_began and self._used_s - used_s < BUSY_SHARE * (now - since)


def _processor_seconds() -> float:
    """Return how long the task has used a processor, or has waited for one."""
    ticks = waited_ns = 0
    for process in processes_of_task():
        with suppress(OSError), open(f"/proc/{process}/stat", "rb") as file:
            ticks += sum(map(int, file.read().rpartition(b")")[2].split()[11:15]))
        with suppress(OSError), open(f"/proc/{process}/schedstat", "rb") as file:
            waited_ns += int(file.read().split()[1])
    return ticks / os.sysconf("SC_CLK_TCK") + waited_ns / 1e9
