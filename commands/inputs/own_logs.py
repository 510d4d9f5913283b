"""Finding the files to which a call's own output goes. May block.

Such a log changes with every call, so it must not count as a changed input. The shell
that runs leoronic_utilities has the node at descriptor 0, and the user's stderr at 39.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import Iterator

USERS_STDERR = 39
LOOKS, LOOK_S = 500, 0.002  # While the shell replies, its stdout leads to the node.
OUTPUTS_MAX = 16  # files and pipes


def logs_of(pid: str) -> list[str]:
    """Return the files that get a shell's output, also through pipes and `tee`."""
    stdout = _stdout_of(pid)
    return list(_files_behind({stdout, _target(pid, USERS_STDERR)})) if stdout else []


def receivers_of(pid: str) -> list[tuple[str, bool]]:
    """Return the files that get a shell's stdout, and if a program filters it first."""
    return sorted(_files_behind({_stdout_of(pid)}).items(), key=lambda each: each[1])


def _stdout_of(pid: str) -> str:
    node = _target(pid, 0) if pid.isdigit() else ""
    if not node.startswith("socket:"):
        return ""
    for _ in range(LOOKS):
        stdout = _target(pid, 1)
        if stdout != node:
            break
        time.sleep(LOOK_S)
    return stdout


def _files_behind(targets: set[str]) -> dict[str, bool]:
    outputs = sorted(targets)
    is_filtered = dict.fromkeys(outputs, False)
    for output in outputs:
        if output.startswith("pipe:") and len(outputs) < OUTPUTS_MAX:
            for each, is_copy in _behind(output):
                if each not in is_filtered:
                    outputs.append(each)
                    is_filtered[each] = is_filtered[output] or not is_copy
    return {each: is_filtered[each] for each in outputs[:OUTPUTS_MAX] if _is_file(each)}


def _is_file(target: str) -> bool:
    is_device = target.startswith("/dev/") and not target.startswith("/dev/shm/")
    return target.startswith("/") and not is_device


def _behind(pipe: str) -> Iterator[tuple[str, bool]]:
    """Yield where the readers of a pipe print, and whether that is a mere copy."""
    for pid in filter(str.isdigit, os.listdir("/proc")):
        if _target(pid, 0) != pipe:
            continue
        yield _target(pid, 1), False
        with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as file:
            program, *words = os.fsdecode(file.read()).split("\0")
            if os.path.basename(program) == "tee":
                folder = os.readlink(f"/proc/{pid}/cwd")
                names = (word for word in words if word[:1] not in ("", "-"))
                for name in names:
                    yield os.path.realpath(os.path.join(folder, name)), True


def _target(pid: str, descriptor: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/fd/{descriptor}")
    except OSError:
        return ""
