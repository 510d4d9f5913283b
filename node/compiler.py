"""Compiling the program ahead, so that a machine's first job does not wait for it.

A node imports about a hundred modules only when a task needs them, and a new copy of
the program has no bytecode. On an old machine that would add seconds to the first task.
A process of its own does the work, since the compiler's memory would stay with a node.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import suppress
from importlib.machinery import PathFinder, SourceFileLoader
from typing import Sequence

import node
from node import program
from node.kernel import processes
from node.loop import Loop

DELAY_S = 1.0  # A node that has just started is busy, and one on trial ends at once.
REAP_S, EXIT_S = 0.5, 0.1
NICE = 19


def uncompiled(folder: str) -> list[str]:
    """Return the modules whose bytecode is missing or old, if it can be written."""
    paths = []
    for name in program.list_files(folder):
        path = f"{folder}/{name}"
        if name.endswith(".py") and name.startswith(program.CODE_FOLDERS):
            with suppress(OSError):  # An update has removed it.
                if not _has_bytecode(path) and os.access(
                    os.path.dirname(path), os.W_OK
                ):
                    paths.append(path)
    return paths


def _has_bytecode(path: str) -> bool:
    (folder, stem), tag = _split(path), sys.implementation.cache_tag
    modified = os.path.getmtime(path)
    try:
        return os.path.getmtime(f"{folder}/__pycache__/{stem}.{tag}.pyc") >= modified
    except FileNotFoundError:
        return False


def _split(path: str) -> tuple[str, str]:
    return os.path.split(path[: -len(".py")])


class Compiler:
    """The node's end of that process."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._pid = 0
        self._paths = uncompiled(program.FOLDER)
        if self._paths:
            loop.timers[self._start] = loop.clock() + DELAY_S

    def _start(self) -> None:
        argv = [*node.command(__name__), *self._paths]
        self._paths = []
        with suppress(OSError), open(os.devnull, "r+b") as null:
            self._pid = processes.spawn(argv[0], argv, os.environ, [null.fileno()] * 3)
            self._reap()

    def _reap(self) -> None:
        if os.waitpid(self._pid, os.WNOHANG)[0]:
            self._pid = 0
        else:
            self._loop.timers[self._reap] = self._loop.clock() + REAP_S

    def stop(self) -> None:
        """End it, because whoever has stopped the node may remove its folder next."""
        if self._pid:
            processes.send_signal(self._pid, signal.SIGKILL)
        until = self._loop.clock() + EXIT_S
        while self._pid and self._loop.clock() < until:
            time.sleep(EXIT_S / 20)
            self._reap()


def main(paths: Sequence[str]) -> int:
    """Compile modules without running them, for as long as the node lives."""
    parent = os.getppid()
    os.nice(NICE)
    with suppress(OSError), open("/proc/self/autogroup", "wb", 0) as file:
        file.write(b"%d" % NICE)  # A nice value may count only within the session.
    for folder, stem in map(_split, paths):
        # Unlike compileall, our own loader leaves no part of a file on a full disk.
        spec = PathFinder.find_spec(stem, [folder]) if os.getppid() == parent else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            with suppress(OSError, SyntaxError, ValueError):  # It may be a user's.
                spec.loader.get_code(stem)
    return 0
