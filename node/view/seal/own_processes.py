"""Which processes are a sealed copy's own, as /proc shows them to its parent."""

from __future__ import annotations

import os


def number_of(pid: int, field: str, file_name: str = "status") -> int:
    """Return a number from a process's file in /proc. Raises OSError if it is gone."""
    start = field.encode() + b":"
    with open(f"/proc/{pid}/{file_name}", "rb") as file:
        for line in file:
            if line.startswith(start):
                return int(line.split()[1])
    raise OSError(f"{file_name} has no {field}")


def is_own_process(pid: int) -> bool:
    """Return whether the task has started a process. Raises OSError if it is gone."""
    while pid > 1:
        pid = number_of(pid, "PPid")
        if pid == os.getpid():  # which adopts the task's orphans
            return True
    return False
