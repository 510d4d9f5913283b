"""On a node: which files the calls of this process have used; see look_log.py."""

from __future__ import annotations

import errno
import os
import pickle
from contextlib import suppress
from typing import Sequence

from ..inputs import states
from ..messages import LENGTH, Look, NewFile, Plan, Sight, Use, Whose
from . import own_reading
from .held_files import held_files, put
from .look_log import FORGET, LookLog, Touch, is_cut_short, shape_of
from .own_reading import unobserved
from .surroundings import Surroundings

WATCHED_MAX = 200  # files that may still be open; then only the open ones are kept
NO_ROOM, FULL = (errno.ENOSPC, errno.EDQUOT), "a disk was full"
FULL_BYTES = 1 << 20  # Some file systems refuse a write with this much left.


class FileWatch:
    """Starts a monitor that writes to the file `log`.

    Without a monitor, one look says that nothing is known, and every call counts as
    having written.
    """

    def __init__(self, here: Surroundings, plan: Plan, log: int) -> None:
        self._here = here
        self._log = log
        self._offset = 0
        self._looks: list[Look] = []
        self._touched: dict[str, Touch] = {}  # since a call last returned
        self._watched: dict[str, Touch] = {}  # earlier ones, which may still be open
        self._opened: set[str] = set()  # the copies that may be open for reading
        self._written: set[str] = set()  # since the files last went home
        self._forgiven: dict[str, tuple[int, ...]] = {}  # their shapes at home
        self._latest: list[Touch] = []  # what has changed for the latest results
        self._was_refused_room = False
        obstacle = self._start_monitor(plan)
        self._is_blind = bool(obstacle) and here.sight is not Sight.IN_PLACE
        if obstacle:
            self._looks.append(Look(Use.UNKNOWN, Whose.COPY, "", obstacle))

    def _start_monitor(self, plan: Plan) -> str:
        if not self._here.origin.is_observed:
            return "a call ran a set-id program or a debugger"
        try:
            from . import monitor

            monitor.start(LookLog(self._here, plan, self._log).on_act, self._log)
        except (AttributeError, ImportError, OSError) as problem:
            return str(problem)
        own_reading.hide(self._here.is_irrelevant)
        return ""

    def _read(self) -> None:
        size = os.fstat(self._log).st_size
        while self._offset + LENGTH.size <= size:
            start = self._offset + LENGTH.size
            (length,) = LENGTH.unpack(os.pread(self._log, LENGTH.size, self._offset))
            if start + length > size:
                return
            message = pickle.loads(os.pread(self._log, length, start))
            self._offset = start + length
            if isinstance(message, Look):
                self._looks.append(message)
                if message[:2] == (Use.READ, Whose.COPY):
                    self._opened.add(os.path.join(self._here.top, message.path))
                continue
            first = self._touched.get(message.path, message)
            before = self._watched.get(message.path, first).before
            amends = first.amends or message.amends
            self._touched[message.path] = message._replace(before=before, amends=amends)

    def take_looks(self, has_results: bool) -> list[Look]:
        """Return what is new. With results, that includes what calls have left."""
        self._read()
        looks = self._looks
        self._looks = []
        if has_results:
            touches = [touch for touch in self._touched.values() if touch.looks]
            looks += (look for touch in touches for look in _left_by(touch))
            self._latest = self._take_changes()
            for path, before, kept_as, amends, _ in self._latest:
                if amends and path not in self._written:
                    before = self._forgiven.get(path, before)
                    state = "%d %d" % before[1:] if before[1:] else states.ABSENT
                    looks.append(Look(Use.AMEND, Whose.COPY, kept_as, state))
                self._written.add(path)
            looks += self._looks_at_room()
        return looks

    def note_error(self, error: BaseException) -> None:
        """Learn what a call has raised."""
        self._was_refused_room |= isinstance(error, OSError) and error.errno in NO_ROOM

    def _looks_at_room(self) -> list[Look]:
        is_cut = is_cut_short(self._log)
        if self._here.sight is Sight.IN_PLACE:  # Its calls fare as in a process pool.
            return [Look(Use.UNKNOWN, Whose.SCRIPT, "", FULL)] if is_cut else []
        is_full = is_cut or self._was_refused_room or self._lacks_room()
        return [Look(Use.NO_ROOM, Whose.COPY, "", FULL)] if is_full else []

    def _take_changes(self) -> list[Touch]:
        """Return the changes that are to go home, and count them as known."""
        touches = [t for t in {**self._watched, **self._touched}.values() if t.kept_as]
        now = [t._replace(before=shape_of(t.path), amends=True) for t in touches]
        held = held_files() if len(now) > WATCHED_MAX else None
        self._watched = {
            t.path: t for t in now if t.before[1:] and (held is None or t.path in held)
        }
        self._touched = {}
        return [old for old, new in zip(touches, now) if old.before != new.before]

    def drop_latest_writes(self) -> None:
        """Remove the files that were written for the latest results."""
        for touch in self._latest:
            with unobserved(), suppress(OSError):
                os.unlink(touch.path)

    def forgive_writes(self) -> None:
        """Accept what the initializer has written, so that it delays no result."""
        self._read()
        self._forgiven = {touch.path: touch.before for touch in self._take_changes()}

    def has_written(self) -> bool:
        """Return whether anything that goes home was created, changed or removed."""
        return bool(self._written) or self._is_blind

    def start_anew(self, updates: Sequence[NewFile]) -> None:
        """Put the script's files in place. All that calls have written is home."""
        with unobserved():
            self._read()
            self._opened &= held_files() if self._opened else set()
            for update in sorted(updates, key=lambda u: u.path, reverse=True):
                path = os.path.join(self._here.top, update.path)
                put(path, update, path in self._opened, path in self._watched)
            self._take_changes()
            self._forgiven = {} if self._written else self._forgiven
            self._written = set()
            os.access(FORGET, os.F_OK)
        # Calls can read these without naming them again, so show them to the monitor.
        for path in self._opened.difference(self._forgiven):
            states.status_at(path)

    def _lacks_room(self) -> bool:
        """Return whether the disk is full after a write, whose error may be ignored."""
        if not (self._latest or self._is_blind):
            return False
        disk = os.fstatvfs(self._log)
        is_full = disk.f_bavail * disk.f_frsize < FULL_BYTES
        return bool((disk.f_blocks and is_full) or (disk.f_files and not disk.f_favail))


@unobserved()
def _left_by(touch: Touch) -> list[Look]:
    status = states.status_at(touch.path)
    state = states.contents_at(touch.path)
    inode = status.st_ino if status else 0
    return [x._replace(use=Use.LEFT, state=state, inode=inode) for x in touch.looks]
