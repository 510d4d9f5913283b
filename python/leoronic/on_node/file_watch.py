"""On a node: which files the calls of this process have used; see look_log.py."""

from __future__ import annotations

import itertools
import os
import pickle
from contextlib import suppress
from typing import Iterator, Mapping

from ..inputs import states
from ..messages import LENGTH, Look, Sight, Use, Whose
from . import own_reading
from .look_log import LookLog, Touch, shape_of
from .own_reading import unobserved
from .surroundings import Surroundings

SCANNED_MAX = 5000  # entries of a workspace; a larger one counts as written


class FileWatch:
    """Starts a tracer that writes to the file `log`.

    Without a tracer, one look says that nothing is known, and writes are found by
    scanning the workspace.
    """

    def __init__(self, here: Surroundings, sent: Mapping[str, str], log: int) -> None:
        self._here, self._log, self._offset = here, log, 0
        self._looks: list[Look] = []
        self._touched: dict[str, Touch] = {}  # since a call last returned
        self._shapes: dict[str, tuple[int, ...]] = {}  # of what calls may have written
        self._latest: list[Touch] = []  # those before that
        self._has_written = False
        obstacle = self._start_tracer(sent)
        self._scans = bool(obstacle) and here.sight is not Sight.IN_PLACE
        if obstacle:
            self._looks.append(Look(Use.UNKNOWN, Whose.COPY, "", obstacle))
            self.forgive_writes()

    def _start_tracer(self, sent: Mapping[str, str]) -> str:
        if not self._here.origin.is_observed:
            return "a call ran a set-id program or a debugger"
        try:
            from . import tracer

            tracer.start(LookLog(self._here, sent, self._log).on_act, self._log)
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
                continue
            first = self._touched.get(message.path, message)
            self._touched[message.path] = message._replace(before=first.before)
            if message.is_kept and not self._has_written:
                self._shapes.setdefault(message.path, message.before)

    def take_looks(self, has_results: bool) -> list[Look]:
        """Return what is new. With results, that includes what calls have left."""
        self._read()
        looks, self._looks = self._looks, []
        if has_results:
            self._latest, self._touched = list(self._touched.values()), {}
            looks += (
                x for touch in self._latest if touch.looks for x in _left_by(touch)
            )
        return looks

    def drop_latest_writes(self) -> None:
        """Remove the files that were written for the latest results."""
        for touch in self._latest:
            with unobserved(), suppress(OSError):
                if touch.is_kept and shape_of(touch.path) != touch.before:
                    os.unlink(touch.path)

    def forgive_writes(self) -> None:
        """Accept what the initializer has written, so that it delays no result."""
        self._read()
        self._shapes = self._current_shapes()

    def has_written(self) -> bool:
        """Return whether anything that goes home was created, changed or removed."""
        if not self._has_written and (self._shapes or self._scans):
            shapes = self._current_shapes()
            self._has_written = shapes != self._shapes or len(shapes) >= SCANNED_MAX
            self._shapes = {path: shape for path, shape in shapes.items() if shape}
        return self._has_written

    def _current_shapes(self) -> dict[str, tuple[int, ...]]:
        paths = _walk(self._here.top) if self._scans else iter(self._shapes)
        with unobserved():
            return {p: shape_of(p) for p in itertools.islice(paths, SCANNED_MAX)}


@unobserved()
def _left_by(touch: Touch) -> list[Look]:
    status, state = states.status_at(touch.path), states.contents_at(touch.path)
    inode = status.st_ino if status else 0
    return [x._replace(use=Use.LEFT, state=state, inode=inode) for x in touch.looks]


def _walk(top: str) -> Iterator[str]:
    for folder, directories, files in os.walk(top):
        directories[:] = filter(states.is_listed, directories)
        yield from (os.path.join(folder, name) for name in (*directories, *files))
