"""Dummies: files without contents, with the names, sizes and times of those not sent.

A run that opens, moves, links, changes or removes one is void. inotify(7) reports that
at once. It watches directories, because old kernels allow few watches, and misses a
new hard link; so after the run each dummy's status is compared too.

The same watches tell which inputs a run opens, whose originals may be locked.

Only `tripped` and `take_opened` may be used in the event loop.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from typing import Iterable, Mapping

from leoronic.shared.file_status import Signature, has_signature, signature
from node.contents.filesystem import set_mode, set_time, status_of
from node.contents.manifest import Entry
from node.kernel import inotify
from node.workspace.turns import in_turn

EVENTS = inotify.MODIFY | inotify.ATTRIB | inotify.OPEN | inotify.DELETE
EVENTS |= inotify.MOVED_FROM | inotify.MOVED_TO
EVERYTHING = "."  # what a run has missed if that is not known


class DummyFiles:
    """Creates the dummies of the workspace at `top`, and notices their use."""

    def __init__(self, top: str) -> None:
        self.signatures: dict[str, Signature] = {}  # by path
        self._top = top
        self._entries: Mapping[str, Entry] = {}
        self._inotify: inotify.Inotify | None = None
        self._first_used = ""
        self._unopened: set[str] = set()  # inputs
        self._opened: list[str] = []
        self._lock = threading.Lock()

    @property
    def fd(self) -> int:
        """The inotify descriptor that reports their use, or -1."""
        return -1 if self._inotify is None else self._inotify.fd

    def remove_others(self, wanted: Mapping[str, Entry]) -> None:
        """Remove the dummies that the next run must not see."""
        for path in list(self.signatures):
            old = self._entries[path]
            new = wanted.get(path)
            if new is not old and new != old:
                os.unlink(f"{self._top}/{path}")
                del self.signatures[path]

    def create(self, wanted: Mapping[str, Entry], is_sparse: bool) -> None:
        """Create the missing dummies. Without `is_sparse`, they are empty."""
        self._entries = wanted
        for path in wanted.keys() - self.signatures.keys():
            # FAT, which has no sparse files, does not accept every name either.
            refusals = suppress(*([] if is_sparse else [OSError]))
            with refusals, open(f"{self._top}/{path}", "xb", 0) as file:
                file.truncate(wanted[path].size if is_sparse else 0)
                set_mode(file.fileno(), wanted[path].mode)
                set_time(file.fileno(), wanted[path].time_ns)
                self.signatures[path] = signature(os.fstat(file.fileno()))

    def watch(self, inputs: Iterable[str] = ()) -> None:
        """Begin to notice their use. If that is impossible, the run is void."""
        self._unopened = set()
        unopened = set(inputs)
        try:
            if self.signatures or unopened:
                self._add_watches([*self.signatures, *unopened])
        except OSError:  # no ctypes, or a limit
            if self.signatures:
                self._first_used = EVERYTHING
                return
        self.tripped()  # These events are our own.
        self._first_used = ""
        self._unopened = unopened
        self._opened = []

    def _add_watches(self, paths: Iterable[str]) -> None:
        instance = self._inotify = self._inotify or inotify.Inotify()
        for prefix in {path[: path.rfind("/") + 1] for path in paths}:
            instance.add(f"{self._top}/{prefix}", EVENTS, prefix)

    def tripped(self) -> str:
        """Return the first dummy that has been used, EVERYTHING, or ''."""
        with self._lock:
            for mask, path in self._inotify.events() if self._inotify else ():
                if mask & inotify.OVERFLOW and self.signatures:
                    self._first_used = self._first_used or EVERYTHING
                elif path in self.signatures:
                    self._first_used = self._first_used or path
                elif mask & inotify.OPEN and path in self._unopened:
                    self._unopened.remove(path)
                    self._opened.append(path)
        return self._first_used

    def take_opened(self) -> list[str]:
        """Return the inputs that `tripped` has newly found to be opened."""
        with self._lock:
            opened = self._opened
            self._opened = []
        return opened

    def used(self) -> str:
        """Like `tripped`, but also compare each status. The task must be gone."""
        with in_turn(len(self.signatures)):
            return self.tripped() or self._first_changed()

    def _first_changed(self) -> str:
        for path, before in self.signatures.items():
            try:
                status = status_of(f"{self._top}/{path}")
            except OSError:
                return path
            if (
                status is None
                or status.st_nlink > 1
                or not has_signature(status, before)
            ):
                return path
        return self._first_used

    def close(self) -> None:
        """Stop watching, and forget them."""
        with self._lock:
            if self._inotify is not None:
                self._inotify.close()
            self._inotify = None
            self.signatures = {}
