"""On a node: which files the calls of this process have used; see look_log.py."""

from __future__ import annotations

import errno
import os
import pickle
import stat
from contextlib import suppress
from typing import Sequence

from ..inputs import states
from ..messages import (
    EFFECT,
    LENGTH,
    SOCKET,
    Look,
    Need,
    NewFile,
    Plan,
    Use,
    Whose,
    look_for,
)
from ..shared import control
from . import own_reading
from .activity import CallIdleness, NetworkUse
from .held_files import held_files, put
from .look_log import FORGET, Doubt, LookLog, NewSocket, Touch, is_cut_short, shape_of
from .own_reading import unobserved
from .surroundings import Surroundings
from .system_calls import Act

WATCHED_MAX = 200  # files that may still be open; then only the open ones are kept


@unobserved()
def tell_node(step: str, *words: str) -> None:
    """Take a step of the node's roles/interims.py. Raises OSError or ValueError."""
    run = os.environ.get("LEORONIC_RUN", "")
    control.ask("pool_step", run, step, *("./" + word for word in words))


class FileWatch:
    """Starts a monitor that writes to the file `log`, unless that is of no use.

    If it cannot, one look says that nothing is known, and every call counts as having
    written.
    """

    def __init__(self, here: Surroundings, plan: Plan, log: int) -> None:
        self.call_began = 0.0  # by time.monotonic
        self._here = here
        self._log = log
        self._offset = 0
        self._looks: list[Look] = []
        self._doubts: list[Doubt] = []
        self._touched: dict[str, Touch] = {}  # since a call last returned
        self._watched: dict[str, Touch] = {}  # earlier ones, which may still be open
        self._opened: set[str] = set()  # the copies that may be open for reading
        self._written: dict[str, Touch] = {}  # since the files last went home
        self._forgiven: dict[str, Touch] = {}  # likewise, but no result waits for them
        self._used: set[str] = set()  # the script's paths, unless only appended to
        self._told: list[str] | None = None  # how those files were written
        self._has_effects = self._was_refused_room = False
        self._network = NetworkUse()
        self._idleness = CallIdleness()
        is_wanted = here.has_copies or here.origin.keeps_results
        obstacle = self._start_monitor(plan) if is_wanted else ""
        self._is_blind = bool(obstacle) or not is_wanted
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
                self._on_look(message)
            elif isinstance(message, Doubt):
                self._doubts.append(message)
            elif isinstance(message, NewSocket):
                self._network.note_socket(message.family)
            else:
                self._on_touch(message)

    def _on_look(self, look: Look) -> None:
        if look.use is Use.EFFECT:
            self._has_effects = True
        elif look.use in (Use.AWAIT, Use.AWAIT_NAMES):
            self._on_poll(look)
        else:
            self._looks.append(look)
            self._used.add(look.path)
            if look[:2] == (Use.READ, Whose.COPY):
                self._opened.add(os.path.join(self._here.top, look.path))

    def _on_poll(self, look: Look) -> None:
        """The script sees if a call has missed a change. It may also await a call."""
        if look.since_ns / 1e9 < self.call_began or "/." in look.path:
            return
        self._looks.append(look)
        may_wait_for_files = not self._network.has_ever_sent
        if may_wait_for_files and self._idleness.has_lasted(self.call_began):
            self._looks.append(look_for(Need.COMPANY, f"it waits for {look.path}"))

    def _on_touch(self, touch: Touch) -> None:
        first = self._touched.get(touch.path, touch)
        before = self._watched.get(touch.path, first).before
        act = first.act if first.act in (Act.CLAIM, Act.UPDATE) else touch.act
        self._touched[touch.path] = touch._replace(before=before, act=act)
        if touch.act is not Act.APPEND:
            self._used.add(touch.kept_as)

    def note_need(self, need: Need, why: str) -> None:
        """Learn that a call cannot go on in this process."""
        self._looks.append(look_for(need, why))
        self._has_effects |= bool(self.call_began and self._is_blind)

    def note_error(self, error: BaseException) -> None:
        """Learn what a call has raised. The node itself judges a lack of room."""
        number = error.errno if isinstance(error, OSError) else 0
        self._was_refused_room |= number in (errno.ENOSPC, errno.EDQUOT)

    def has_need(self) -> bool:
        """Return whether the next looks will include a need."""
        self._read()
        return any(look.use is Use.NEED for look in self._looks)

    def take_looks(self, has_results: bool) -> list[Look]:
        """Return what is new. With results, that includes what calls have left."""
        self._read()
        looks, self._looks = self._looks, []
        if self._network.has_sent():
            looks.append(SOCKET)
        if self._has_effects:
            looks.append(EFFECT)
            self._has_effects = False
        if has_results:
            doubts, self._doubts = self._doubts, []
            looks += (look_for(Need.DIRECT, d.why) for d in doubts if d.is_confirmed())
            touches = [touch for touch in self._touched.values() if touch.looks]
            looks += (look for touch in touches for look in _left_by(touch))
            changes = self._take_changes()
            looks += filter(None, map(_amendment, changes.values()))
            self._note_writes(self._written, changes)
            if is_cut_short(self._log):
                looks.append(Look(Use.UNKNOWN, Whose.COPY, "", "a disk was full"))
        return looks

    def _take_changes(self) -> dict[str, Touch]:
        """Return the changes that are to go home, and count them as known."""
        touches = [t for t in {**self._watched, **self._touched}.values() if t.kept_as]
        now = [t._replace(before=shape_of(t.path)) for t in touches]
        held = held_files() if len(now) > WATCHED_MAX else None
        self._watched = {
            t.path: t for t in now if t.before[1:] and (held is None or t.path in held)
        }
        self._touched = {}
        return {t.path: t for t, new in zip(touches, now) if t.before != new.before}

    def _note_writes(self, known: dict[str, Touch], changes: dict[str, Touch]) -> None:
        """Keep some changes, and tell the node what its own filter would have seen."""
        known.update(changes)
        if not (known and self._here.way):
            return
        words = []
        for path, touch in {**self._watched, **self._forgiven, **self._written}.items():
            if touch.kept_as not in self._used:
                words.append("+" + path)
            elif path in known and touch.act in (Act.APPEND, Act.CLAIM, Act.UPDATE):
                words += ["=" + path] if shape_of(path)[1:] else []
        if words != self._told:
            self._told = words
            with suppress(OSError, ValueError):  # Then no addition is merged.
                tell_node("wrote", *words)

    def end_initializer(self) -> None:
        """Accept what the initializer has written, so that it delays no result."""
        self._read()
        self._note_writes(self._forgiven, self._take_changes())

    def has_written(self) -> bool:
        """Return whether anything that goes home was created, changed or removed."""
        is_unsure = self._is_blind or self._was_refused_room
        return bool(self._written) or (is_unsure and self._here.has_copies)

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
            self._written = {}
            os.access(FORGET, os.F_OK)
        # Calls can read these without naming them again, so show them to the monitor.
        for path in self._opened.difference(self._forgiven):
            states.status_at(path)
        if updates:
            tell_node("given", *(update.path for update in updates))


@unobserved()
def _left_by(touch: Touch) -> list[Look]:
    status = states.status_at(touch.path)
    state = states.contents_at(touch.path)
    inode = status.st_ino if status else 0
    return [x._replace(use=Use.LEFT, state=state, inode=inode) for x in touch.looks]


def _amendment(touch: Touch) -> Look | None:
    look = Look(Use.AMEND, Whose.COPY, touch.kept_as, states.ABSENT)
    if touch.before or touch.act is Act.APPEND:
        return look._replace(state="changed")
    if touch.act is Act.CLAIM and stat.S_ISDIR(sum(shape_of(touch.path)[:1])):
        with unobserved():
            return None if states.names_at(touch.path) else look
    return None
