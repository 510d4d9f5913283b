"""Sealing one task, in its parent process.

A process can have only one seccomp listener, so this one also does the view's renames.

The copy's writes to caches go into overlays and are dropped, as in a full view. It may
be killed at any moment, and a half-written cache could give later tasks wrong results.
"""

from __future__ import annotations

import json
import os
import threading
from contextlib import suppress
from typing import Callable, Iterator

from node.kernel.call_filter import CallFilter, answer
from node.kernel.namespaces import MS_RDONLY, call, overlay
from node.kernel.rename_filter import (
    O_PATH,
    Renamer,
    answer_on_same_core,
    check_still_waiting,
    listen,
    remove,
)
from node.kernel.write_log import WRITING, WriteLog
from node.view.places import (
    NAME_CACHE,
    SCRATCH,
    cache_around,
    child_of,
    is_within,
    is_within_any,
)
from node.view.seal.call_rules import CallRefused, HeldCall
from node.view.seal.interruptions import Interruptions
from node.view.seal.path_rules import Breach, PathRules, SealPlan

DISK_LOOK_S = 0.1
DISK_RESERVE_BYTES, DISK_RESERVE_SHARE = 256 << 20, 0.1  # The smaller one applies.


def _new_folder(directory: str) -> str:
    """Make a temporary folder that the view of a directory does not cover."""
    for place in filter(None, (os.environ.get("TMPDIR"), *SCRATCH)):
        path = f"{os.path.realpath(place)}/leoronic-copy-{os.urandom(6).hex()}"
        with suppress(OSError):
            if not is_within(path, directory):
                os.mkdir(path, 0o700)
                return path
    raise OSError("no temporary folder can be made")


class Seal(Renamer):
    """Judges the held system calls of one sealed copy.

    `plan` is a SealPlan as JSON, and `reply` sends lines to the node. Creating one may
    raise OSError.
    """

    def __init__(self, plan: str, reply: Callable[[list[str]], None]) -> None:
        self._plan = SealPlan._make(json.loads(plan))
        self._reply = reply
        self._filter = CallFilter()
        self._has_begun = threading.Event()
        self._next_number: int | None = None
        self._signals = Interruptions()
        self._writes = WriteLog()
        self._is_renaming = False  # Such a call must not be repeated.
        super().__init__()
        self._top = _new_folder(self._plan.directory)
        self._temporary = f"{self._top}/tmp"
        self._files = PathRules(self._plan, self._temporary, ())
        self._disks = self._top, os.getcwd()  # The latter has its workspace.
        self.variables: dict[bytes, bytes] = {}
        if self._plan.sets_tmpdir:
            self.variables[b"TMPDIR"] = os.fsencode(self._temporary)
        threading.Thread(target=self._watch_disks, daemon=True).start()

    def _listen(self) -> None:
        """Do nothing before `begin`: the filter would hold the view's mount calls."""

    def begin(self, overlays: list[str]) -> None:
        """In the view: seal this thread, and all that it starts."""
        os.mkdir(self._temporary)
        if os.path.isdir(NAME_CACHE):  # The C library then reads the files itself.
            call("mount", "leoronic", NAME_CACHE, "tmpfs", MS_RDONLY, None)
        caches = list(self._cover_caches()) if self._plan.drops_caches else []
        super().begin([*overlays, *caches])
        self._files = PathRules(self._plan, self._temporary, caches)
        self._root = os.open("/", O_PATH)
        self._fd = listen(self._filter.program())
        self._has_begun.set()

    def _cover_caches(self) -> Iterator[str]:
        plan = self._plan
        used = plan.directory, plan.state, self._top, *plan.named, *plan.written
        for name in os.listdir(plan.home) if os.path.isdir(plan.home) else ():
            path = child_of(plan.home, name)
            if cache_around(path, plan.home) != path or os.path.islink(path):
                continue
            if is_within_any(path, (plan.directory, *plan.remote)):
                continue
            if any(is_within(each, path) for each in used):
                continue
            with suppress(OSError):  # A write to it is then a breach.
                upper = f"{self._top}/upper{name}"
                work = f"{self._top}/work{name}"
                os.mkdir(upper)
                os.mkdir(work)
                overlay(path, upper, work, path)
                yield path

    def take_writes(self) -> list[str]:
        """After the task: return the parent's reply about its files."""
        return [self._writes.take()]

    def end(self) -> list[str]:
        """After the task: return the parent's replies about it."""
        lines = super().end()
        with suppress(OSError):  # Something else may be meant to find such a file.
            for name in os.listdir(self._temporary):
                if f"{self._temporary}/{name}" not in self._files.private:
                    self._drop("breach", f"it leaves {name} in TMPDIR")
        self._is_over.set()
        listener = self._fd
        self._fd = -1
        if listener >= 0:  # The view's own thread must not be held while it ends.
            os.close(listener)
        for path in (*self._files.private, self._top):
            with suppress(OSError):
                remove(path)
        return lines

    def _drop(self, kind: str, why: str) -> None:
        if not self._is_over.is_set():
            self._is_over.set()
            with suppress(OSError):  # The node has ended.
                self._reply([f"{kind} {' '.join(why.split())}"])

    def _watch_disks(self) -> None:
        while not self._is_over.wait(DISK_LOOK_S):
            with suppress(OSError):
                for disk in map(os.statvfs, self._disks):
                    free, total = (
                        n * disk.f_frsize for n in (disk.f_bavail, disk.f_blocks)
                    )
                    if free < min(DISK_RESERVE_BYTES, DISK_RESERVE_SHARE * total):
                        self._drop("breach", "the disk is nearly full")

    # --- the thread -------------------------------------------------------------------

    def _settle_in(self) -> bool:
        self._has_begun.wait()
        answer_on_same_core(self._fd)
        if not self._has_own_root:
            self._drop("breach", "its files cannot be examined")
            return False
        self._change_root(self._root)
        return True

    def _on_interrupted(self) -> None:
        if self._is_renaming or self._signals.may_fail:
            self._drop("disturbed", "a signal has interrupted one of its system calls")

    def _answer(self, number: int, pid: int, call: int, kind: int, *words: int) -> None:
        if self._next_number not in (None, number):
            self._on_interrupted()
        self._next_number = number + 1
        self._signals.note_call(pid)
        name = self._filter.name_of(call)
        error = 0
        try:
            if kind != self._filter.architecture:
                raise Breach("it runs a program of another architecture")
            HeldCall(self._files, self._signals, pid, words).judge(name)
        except CallRefused as refusal:
            error = refusal.error
        except Breach as breach:
            self._drop("breach", str(breach))
        except Exception:  # Whatever it is, the call must not proceed.
            check_still_waiting(self._fd, number)
            self._drop("breach", f"its system call {name} could not be examined")
        if self._is_over.is_set():
            return
        if name in WRITING:
            self._writes.note(name, pid, words)
        if name.startswith("rename"):
            self._is_renaming = True
            super()._answer(number, pid, call, kind, *words)
            self._is_renaming = False
        else:
            answer(self._fd, number, error)
