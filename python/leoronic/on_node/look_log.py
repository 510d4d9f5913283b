"""In the monitor: turns the paths that calls use into Looks, and writes them to a file.

Each is written before its system call takes place, so the worker finds it there when
the call returns. A look has the state that the path had before any call changed it.
"""

from __future__ import annotations

import os
import re
import stat
import time
from contextlib import suppress
from typing import NamedTuple

from ..inputs import states
from ..inputs.states import lies_in, status_at
from ..messages import EFFECT, Look, Need, Plan, Use, Whose, encode, look_for
from .surroundings import INSTALLED_PACKAGE, Surroundings
from .system_calls import UNREPORTED, Act

# A thread looks these paths up before and after what is not a call's own doing.
PAUSE, RESUME = "/proc/leoronic/pause", "/proc/leoronic/resume"
FORGET = "/proc/leoronic/forget"  # The files are in step with the script's again.
POLLS, POLL_S = 5, 0.5  # so many looks at one path, over so long, are polling
LOCK_BYTES = 64  # A larger file holds data.
LOOKS_MAX = 200_000
ADDED = "a call added tasks"
USES = {
    Act.STAT: [Use.STAT],
    Act.READ: [Use.READ],
    Act.RUN: [Use.READ],
    Act.LIST: [Use.LIST],
    Act.APPEND: [Use.CHANGE],
    Act.REPLACE: [Use.CHANGE],
    Act.ALTER: [Use.STAT, Use.CHANGE],
    Act.REMOVE: [Use.STAT, Use.CHANGE],
    Act.CLAIM: [Use.STAT, Use.CHANGE],
    Act.UPDATE: [Use.READ, Use.CHANGE],
}


class Touch(NamedTuple):
    """A call may be about to change a path of this machine."""

    path: str
    before: tuple[int, ...]  # see `shape_of`
    kept_as: str  # the script's path to which a change goes; '' if it stays here
    act: Act
    looks: list[Look]  # to be repeated with what the call has left there


class Doubt(NamedTuple):
    """A call needs the real directory if it leaves a path as it is, or nearly empty."""

    path: str
    before: tuple[int, ...] | None  # None for the second case
    why: str

    def is_confirmed(self) -> bool:
        """Return whether it has."""
        now = shape_of(self.path)
        return sum(now[1:2]) < LOCK_BYTES if self.before is None else now == self.before


class NewSocket(NamedTuple):
    """A call has made a socket."""

    family: int


def shape_of(path: str) -> tuple[int, ...]:
    """Return what changes when a path is written, but not when it is only opened."""
    try:
        status = os.lstat(path, dir_fd=UNREPORTED)
    except OSError:
        return ()
    if stat.S_ISDIR(status.st_mode):
        return (status.st_mode,)
    return status.st_mode, status.st_size, status.st_mtime_ns


def is_cut_short(file: int) -> bool:
    """Return whether a LookLog has had to stop writing."""
    return not os.fstat(file).st_mode & stat.S_IWUSR


class LookLog:
    """Writes to the descriptor `file`."""

    def __init__(self, here: Surroundings, plan: Plan, file: int) -> None:
        self._here = here
        self._sent = plan.files
        self._file = file
        self._pauses: dict[int, int] = {}  # by thread: how many are open
        self._is_cut_short = False
        self._forget()

    def _forget(self) -> None:
        self._polls: dict[str, tuple[int, float]] = {}  # how many, and since when
        self._noted: dict[tuple[Use, str], bool] = {}  # whether the path existed
        self._settled: set[tuple[Act, str]] = set()  # as given, since the last change
        # By directory and name: the first status of each path that calls have changed.
        self._before: dict[str, dict[str, os.stat_result | None]] = {}
        self._claimed: set[str] = set()  # Calls have made these, and no one else could.
        self._replaced: set[str] = set()  # Nothing of their first contents is left.

    def on_act(self, thread: int, act: Act, path: str) -> None:
        """Take note of what a thread is about to do."""
        if path == PAUSE or path == RESUME:
            step = 1 if path == PAUSE else -1
            self._pauses[thread] = self._pauses.get(thread, 0) + step
        elif path == FORGET:
            self._forget()
        elif act is Act.CONNECT:
            if not self._pauses.get(thread):
                self._write(NewSocket(int(path)))
        elif act is Act.PTRACE or (act is Act.RUN and _is_privileged(path)):
            self._write(look_for(Need.RIGHTS, f"it starts {path or 'a debugger'}"))
        elif act is Act.HIDE:
            self._remark(Use.UNKNOWN, "a program hid which files it used")
        elif act in (Act.LOCK, Act.TRY_LOCK, Act.CROSS):
            self._note_sharing(act, path)
        elif not (self._here.is_irrelevant(path) or self._pauses.get(thread)):
            self._on_path(act, path)

    def _on_path(self, act: Act, path: str) -> None:
        if (act, path) not in self._settled:
            self._resolve(act, path)
            interpreter = _interpreter_of(path) if act is Act.RUN else ""
            if interpreter:  # The kernel opens it without a system call.
                self._resolve(Act.READ, interpreter)
        if act in (Act.STAT, Act.READ, Act.LIST) and self._here.has_copies:
            if not path.endswith(".py"):  # An import that fails may be tried often.
                self._note_poll(act, path)

    def _note_poll(self, act: Act, given: str) -> None:
        now = time.monotonic()
        count, since = self._polls.get(given, (0, now))
        self._polls[given] = count + 1, since
        if count + 1 >= POLLS and now > since + POLL_S:
            self._polls[given], path = (0, now), os.path.realpath(given)
            status, (folder, name) = status_at(path), os.path.split(path)
            use = Use.AWAIT_NAMES if act is Act.LIST else Use.AWAIT
            is_own = name in self._before.get(folder, ())
            if not (is_own or (use is Use.AWAIT and os.path.isdir(path))):
                for look in self._looks(use, path, status, has_climbed=False):
                    if look.whose is not Whose.SCRIPT:
                        self._write(look._replace(since_ns=int(since * 1e9)))

    def _note_sharing(self, act: Act, path: str) -> None:
        """Note a lock, which other calls would not see, or a limit of a view."""
        here = self._here
        shown = os.path.relpath(path, here.top) if lies_in(path, here.top) else path
        if act is Act.CROSS:
            if here.sight.is_view and not here.is_irrelevant(path):
                why = f"it makes {shown} in a way that a view does not allow"
                self._write(Doubt(path, shape_of(path), why))
        elif here.has_copies and "/." not in "/" + os.path.dirname(shown):  # a cache
            why = f"it uses {shown} as a lock"
            if act is Act.TRY_LOCK:  # HDF5 takes one on each file that it writes.
                self._write(Doubt(path, None, why))
            elif not path.startswith("/var/cache/"):
                self._write(look_for(Need.DIRECT, why))

    def _note_claim(self, act: Act, path: str) -> None:
        """What is made exclusively, and removed without having held data, is a lock."""
        if act is Act.CLAIM and not os.path.lexists(path):
            self._claimed.add(path)
        elif act is Act.REMOVE and path in self._claimed:
            if Doubt(path, None, "").is_confirmed() and path not in self._before:
                self._note_sharing(Act.LOCK, path)

    def _resolve(self, act: Act, given: str) -> None:
        here = self._here
        if Use.CHANGE in USES[act]:
            self._settled.clear()
            self._resolve(Act.STAT, os.path.dirname(given.rstrip("/")) or "/")
        elif os.path.lexists(given):  # Otherwise a call may be waiting for it.
            self._settled.add((act, given))
        # A link may be changed as well as its target.
        start, dots, rest = (given + "/").rpartition("/../")
        named = os.path.realpath(start + dots) + "/" + rest if dots else given
        named = "/" + os.path.normpath(named).lstrip("/")
        has_climbed = bool(dots) and lies_in(start, here.top)
        for path in dict.fromkeys([named, os.path.realpath(given)]):
            if path == here.state + "/control":
                self._remark(Use.UNKNOWN, ADDED, Whose.SCRIPT)
            is_nodes = lies_in(path, here.state) and not lies_in(here.top, here.state)
            if not (is_nodes or here.is_irrelevant(path)):
                if act is Act.REPLACE:
                    self._replaced.add(path)
                for use in USES[act]:
                    self._note(act, use, path, has_climbed)
                self._note_claim(act, path)
                self._note_split(path)
                self._note_context(act, path)

    def _note_split(self, path: str) -> None:
        local_copy = self._here.local_copy_of(path)
        folder, name = os.path.split(local_copy)
        if name in self._before.get(folder, ()):
            before = self._before[folder][name]
            now = status_at(local_copy)
            if states.state_of(before) != states.state_of(now):
                self._write(look_for(Need.DIRECT, f"it uses both {name} and its copy"))

    def _note_context(self, act: Act, path: str) -> None:
        """Note what would lead another run of the script to another path."""
        if INSTALLED_PACKAGE.search(path):
            name = "packages" if os.path.isfile(path) else ""
        elif act is Act.STAT and (path.endswith(".py") or os.path.isdir(path)):
            name = ""  # Imports do that.
        else:
            name = "PATH" if act is Act.RUN else "directory"
        if name and (Use.CONTEXT, name) not in self._noted:
            self._noted[Use.CONTEXT, name] = True
            self._write(
                Look(Use.CONTEXT, Whose.SCRIPT, name, self._here.origin.context[name])
            )

    def _note(self, act: Act, use: Use, path: str, has_climbed: bool) -> None:
        if use is not Use.LIST and self._here.is_on_the_way(path):
            return
        folder, name = os.path.split(path)
        changed = self._before.get(folder, {})
        status = changed[name] if name in changed else status_at(path)
        if use is Use.READ and (status is None or path in self._replaced):
            use = Use.STAT
        is_new = self._noted.get((use, path)) is not bool(status)
        if not is_new and use is not Use.CHANGE:
            return
        looks = self._looks(use, path, status, has_climbed)
        if len(self._noted) >= LOOKS_MAX:
            self._remark(Use.UNKNOWN, f"calls used over {LOOKS_MAX:,} files")
        elif is_new and act is not Act.APPEND:  # That goes to any version.
            self._noted[use, path] = bool(status)
            self._write(*looks)
        if use is Use.CHANGE or (use is Use.STAT and name in changed):
            self._before.setdefault(folder, {})[name] = status
            kept_as = "".join(x.path for x in looks if x.whose is Whose.COPY)
            is_real = any(x.whose is Whose.SCRIPT for x in looks) and use is Use.CHANGE
            if is_real and act is not Act.CLAIM and not self._here.is_incidental(path):
                self._write(EFFECT)
            if (Use.STAT, path) not in self._noted and path not in self._replaced:
                looks = [look for look in looks if not look.whose.is_scripts]
            if kept_as or looks:
                self._write(Touch(path, shape_of(path), kept_as, act, looks))

    def _looks(
        self, use: Use, path: str, status: os.stat_result | None, has_climbed: bool
    ) -> list[Look]:
        here = self._here
        state = states.state_of(status)
        if use is Use.LIST or use is Use.AWAIT_NAMES:
            changed = self._before.get(path, {})
            names = states.names_at(path).difference(changed)
            state = states.listing_of(names.union(filter(changed.get, changed)))
        is_sent = lies_in(path, here.workspace)
        digest = self._sent.get(path[len(here.workspace) + 1 :], "") if is_sent else ""
        inode = status.st_ino if status else 0
        looks = []
        for meant, whose in here.meanings(path, has_climbed):
            is_original = whose is Whose.SCRIPT and here.sight.is_at_home
            since_ns = time.time_ns() if is_original else here.origin.since_ns
            looks.append(Look(use, whose, meant, state, digest, inode, since_ns))
        return looks

    def _remark(self, use: Use, text: str, whose: Whose = Whose.COPY) -> None:
        if (use, text) not in self._noted:
            self._noted[use, text] = True
            self._write(Look(use, whose, "", text))

    def _write(self, *messages: object) -> None:
        data = b"".join(map(encode, messages))
        try:
            while data and not self._is_cut_short:
                data = data[os.write(self._file, data) :]
        except OSError:  # The disk is full, but a change of mode takes no room.
            self._is_cut_short = True
            os.fchmod(self._file, stat.S_IRUSR)


def _interpreter_of(program: str) -> str:
    """Return the absolute path behind a script's #!, or ''."""
    with suppress(OSError):
        if os.path.isfile(program):
            with open(program, "rb", 0) as file:
                found = re.match(rb"#![ \t]*(/[^\s\0]+)", file.read(256))
            return os.fsdecode(found[1]) if found else ""
    return ""


def _is_privileged(program: str) -> bool:
    """Return whether a program would lack its rights in a process that is monitored."""
    with suppress(OSError):
        is_set_id = os.stat(program).st_mode & (stat.S_ISUID | stat.S_ISGID)
        is_special = is_set_id or "security.capability" in os.listxattr(program)
        return bool(is_special and os.geteuid())
    return False
