"""The processes that go on after a task's bash, to finish what a pipe has given them.

Bash does not wait for `tee >(gzip >out.gz)`, and within a pipeline not even `wait`
does. A local user gets the file nevertheless, because nothing kills gzip. Such a
*consumer* is recognised by its standard input: a task's own is a file, and that of
`command &` is /dev/null, so a pipe means that the task has fed it.

Consumers and their children may go on while they do something, and never for ever.
"""

from __future__ import annotations

import os
from typing import Sequence

from node.kernel.processes import Process
from node.kernel.resources import read_numbers

IDLE_S = 20.0  # without writing or computing; then they are stopped
BUSY_CPU_S = 0.1  # within IDLE_S; a loop that merely sleeps takes less
TOTAL_S_MIN = 600.0  # in all, or as long as the command itself took


class Consumers:
    """Finds the consumers of one task, and decides how long they may go on.

    `session` is that of the task's parent process.
    The times are on a clock that stands still while the task is paused.
    """

    def __init__(self, session: int, running_s: float, timeout_s: float) -> None:
        self._session = session
        self._until_s = max(running_s, TOTAL_S_MIN)
        if timeout_s:
            self._until_s = min(self._until_s, timeout_s - running_s)
        self._busy_at_s = self._cpu_s = 0.0
        self._written = 0

    def among(self, processes: Sequence[Process], known: set[int]) -> list[Process]:
        """Return the consumers among a task's processes, where parents come first.

        Those that are `known` as such may have closed their input since.
        """
        found: dict[int, Process] = {}
        for process in processes:
            if process.session != self._session:  # It has become a daemon.
                continue
            pid = process.pid
            if pid in known or process.parent in found or _reads_pipe(pid):
                found[pid] = process
        return list(found.values())

    def may_go_on(self, consumers: Sequence[Process], waited_s: float) -> bool:
        """Return whether they have time left, so long after the end of bash."""
        cpu_s = sum(process.cpu_s for process in consumers)
        paths = (f"/proc/{process.pid}/io" for process in consumers)
        written = sum(sum(read_numbers(path, "wchar")) for path in paths)
        if written != self._written or abs(cpu_s - self._cpu_s) >= BUSY_CPU_S:
            self._busy_at_s = waited_s
            self._cpu_s = cpu_s
            self._written = written
        return waited_s < min(self._busy_at_s + IDLE_S, self._until_s)


def _reads_pipe(pid: int) -> bool:
    try:
        return os.readlink(f"/proc/{pid}/fd/0").startswith("pipe:")
    except OSError:  # It has ended, has no standard input, or is another user's.
        return False
