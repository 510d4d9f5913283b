"""Dummies: files without contents, with the names, sizes and times of those not sent.

A run that opens, moves, links, changes or removes one is void. inotify(7) reports that
at once. It watches directories, because old kernels allow few watches, and misses a
new hard link; so after the run each dummy's status is compared too.

Only `tripped` may be used in the event loop.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from typing import Mapping

from node.contents.filesystem import (
    Signature,
    has_signature,
    set_mode,
    set_time,
    signature,
    status_of,
)
from node.contents.manifest import Entry
from node.kernel import inotify
from node.workspace.turns import in_turn

EVENTS = inotify.MODIFY | inotify.ATTRIB | inotify.OPEN | inotify.DELETE
EVENTS |= inotify.MOVED_FROM | inotify.MOVED_TO
EVERYTHING = "."  # what a run has missed if that is not known


class DummyFiles:
    """Those of the workspace at `top`."""

    def __init__(self, top: str) -> None:
        self.signatures: dict[str, Signature] = {}  # by path
        self._top = top
        self._entries: Mapping[str, Entry] = {}
        self._watcher: inotify.Inotify | None = None
        self._tripped = ""
        self._lock = threading.Lock()

    @property
    def fd(self) -> int:
        """The descriptor of their events, or -1."""
        return -1 if self._watcher is None else self._watcher.fd

    def remove_others(self, wanted: Mapping[str, Entry]) -> None:
        """Remove those that the next run is not to find."""
        for path in list(self.signatures):
            old = self._entries[path]
            new = wanted.get(path)
            if new is not old and new != old:
                os.unlink(f"{self._top}/{path}")
                del self.signatures[path]

    def create(self, wanted: Mapping[str, Entry], is_sparse: bool) -> None:
        """Create those that are missing. Without `is_sparse`, they have no size."""
        self._entries = wanted
        for path in wanted.keys() - self.signatures.keys():
            # FAT, which has no sparse files, does not accept every name either.
            refusals = suppress(*([] if is_sparse else [OSError]))
            with refusals, open(f"{self._top}/{path}", "xb", 0) as file:
                file.truncate(wanted[path].size if is_sparse else 0)
                set_mode(file.fileno(), wanted[path].mode)
                set_time(file.fileno(), wanted[path].time_ns)
                self.signatures[path] = signature(os.fstat(file.fileno()))

    def watch(self) -> None:
        """Begin to notice their use. If that is impossible, the run is void."""
        if self.signatures:
            try:
                self._add_watches()
            except OSError:  # no ctypes, or a limit
                self._tripped = EVERYTHING
                return
        self.tripped()  # These events are our own.
        self._tripped = ""

    def _add_watches(self) -> None:
        watcher = self._watcher = self._watcher or inotify.Inotify()
        for prefix in {path[: path.rfind("/") + 1] for path in self.signatures}:
            watcher.add(f"{self._top}/{prefix}", EVENTS, prefix)

    def tripped(self) -> str:
        """Return the first one that has been used, EVERYTHING, or ''."""
        with self._lock:
            for mask, path in self._watcher.events() if self._watcher else ():
                if mask & inotify.OVERFLOW:
                    self._tripped = self._tripped or EVERYTHING
                elif path in self.signatures:
                    self._tripped = self._tripped or path
        return self._tripped

    def used(self) -> str:
        """Like `tripped`, and also by their status. The task must be gone."""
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
        return self._tripped

    def close(self) -> None:
        """Stop watching, and forget them."""
        with self._lock:
            if self._watcher is not None:
                self._watcher.close()
            self._watcher = None
            self.signatures = {}
