"""What tasks have read through a mirror, and of which version of each file.

The caller needs that for --resume, and for delivering a file that a task has replaced.
It also decides whether a task may go on reading a file whose status has changed.
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from typing import Callable, Collection

from node.contents.seen_bytes import SeenBytes
from node.contents.unsent_versions import served_version
from node.view import entries
from node.view.entries import FileRow
from node.view.packs.footprint import Footprint, is_installed, span
from node.view.server.mirror_names import MirrorNames, parent_of, remove_below
from node.view.server.mirror_requests import MirrorRequests
from node.view.view_frames import Head

COMPARISONS_MAX = 5  # of a file whose status keeps changing
WATCHED_MAX = 64  # folders; each costs every batch a watch
REPORTED_MAX = 1000  # files in one request
REPORTED_SPANS_MAX = 64  # of one file; each run that adds one reports them all


class MirrorReads:
    """The files of one tree that have been read, and the bytes that were served."""

    def __init__(self, requests: MirrorRequests, names: MirrorNames) -> None:
        self._requests = requests
        self._names = names
        self.lent: dict[str, tuple[str, int]] = {}  # where the store has some files
        self.inputs: dict[str, str] = {}  # the digests of lent files that it lacks
        self.files: dict[str, FileRow] = {}  # all that have been read
        self.served: dict[str, SeenBytes] = defaultdict(SeenBytes)  # of data files
        self.touched: dict[str, int] = {}  # the masks of the pages that were read
        self.reported: set[str] = set()  # files that the caller knows to be in use
        self._unreported: dict[str, FileRow] = {}
        self._used_files: set[str] = set()  # since `add_use_to`
        self._served_bytes: Counter[str] = Counter()  # of inputs, with repeated reads
        self.successors: dict[str, FileRow] = {}  # read in place of the listed version
        self.watched: dict[str, None] = {}  # folders of used files; the latest last
        self._lockable: dict[str, bool] = {}  # by used file

    def note_use(self, path: str) -> bool:
        """Return whether this use of a file is the first, and a lock would matter."""
        if path in self._lockable:
            return False
        self._lockable[path] = self._requests.source.scope.may_be_locked(path)
        if self._lockable[path]:
            self.watched[parent_of(path)] = self.watched.pop(parent_of(path), None)
            if len(self.watched) > WATCHED_MAX:
                del self.watched[next(iter(self.watched))]
        return self._lockable[path]

    def note_bytes(self, path: str, row: FileRow, offset: int, data: bytes) -> None:
        """Note that the kernel has got these bytes of a file."""
        self.note(path, row)
        if path in self.inputs or self._requests.source.scope.is_data(path):
            self.served[path].add(offset, data)
            if path in self.inputs:
                self._served_bytes[path] += len(data)
            elif not row.salt:  # --resume may have to compare those bytes.
                self._unreported[path] = row

    def note_pages(self, path: str, offset: int, end: int) -> None:
        """Note the pages that were read of a file which a pack could hold."""
        self.touched[path] = self.touched.get(path, 0) | span(offset, end)
        self._used_files.add(path)

    def add_use_to(self, footprint: Footprint) -> None:
        """Add the programs that have been used since the last call."""
        is_program = self._requests.is_installed
        for path in filter(is_program, self._used_files):
            footprint.add(path, self.files[path].size, self.touched[path])
        footprint.folders.update(filter(is_program, self._names.used_folders))
        self._used_files.clear()
        self._names.used_folders.clear()

    def served_bytes(self, path: str) -> int:
        """Return how much of an input the kernel has asked for."""
        return self._served_bytes[path]

    def version_of(self, path: str, row: FileRow) -> str:
        """Return what a delivery needs to know about a file that a task replaces."""
        stamp = self.successors.get(path, row).stamp
        return served_version(stamp, self.served.get(path, SeenBytes()))

    def note(self, path: str, row: FileRow) -> None:
        """Note that a file has been read."""
        self.files[path] = row
        if path not in self.reported and path not in self.inputs:
            self._unreported[path] = row

    def report(self) -> None:
        """Tell the caller what has been read, also from the cache, for --resume."""
        rows = list(self._unreported.items())
        self._unreported = {}
        if not self._requests.source.has_label:
            return
        for start in range(0, len(rows), REPORTED_MAX):
            read = dict(rows[start : start + REPORTED_MAX])
            self.reported.update(read)
            served = filter(self.served.__contains__, read)
            seen = {p: self.served[p].encode(REPORTED_SPANS_MAX) for p in served}
            request = {"ask": "note", "read": read, "seen": seen}
            self._requests.source.ask(request, lambda head, body: None)

    def adopt(
        self,
        path: str,
        old: FileRow,
        new: FileRow,
        retry: Callable[[], None],
        refuse: Callable[[str], None],
        tries: int = COMPARISONS_MAX,
    ) -> None:
        """Go on with a later version, if it agrees with all that the kernel knows."""
        served = self.served.get(path)
        seen = served.encode() if served else ""

        def accept() -> None:
            self.successors[path] = new
            retry()

        def on_compared(head: Head, body: bytes) -> None:
            if served is None or served.encode() != seen:  # More was read meanwhile.
                retry()
            elif head.get("is_equal"):
                accept()
            elif "now" in head:  # Its status has changed once more.
                now = entries.parse_row(head["now"])
                self.adopt(path, old, now, retry, refuse, tries - 1)
            else:
                refuse(entries.CHANGED)

        if self.successors.get(path, old).stamp != old.stamp:  # That is done already.
            retry()
        elif path in self.lent or (path in self._names.seen and new[1:3] != old[1:3]):
            refuse(entries.CHANGED)
        elif path not in self.files:
            accept()
        elif (
            tries
            and served
            and served.is_comparable(old.size)
            and served.size <= entries.COMPARED_BYTES_MAX
        ):
            request = {"ask": "compare", "path": path, "row": new, "seen": seen}
            self._requests.source.ask(
                {**request, "input": self.inputs.get(path, "")}, on_compared
            )
        else:
            refuse(entries.TOUCHED if path in self.inputs else entries.CHANGED)

    # --- passing them on to a later job -----------------------------------------------

    def hand_over(self, stamps: dict[str, dict[str, str]]) -> dict[str, FileRow]:
        """Return the files that count as read by the new job.

        The `stamps` of files that may have changed unnoticed are made to differ.
        """
        source, seen = self._requests.source, self._names.seen
        for path, row in self.files.items():
            if row.salt and path in seen and not is_installed(path, source.scope):
                stamps[parent_of(path)][os.path.basename(path)] = "unsure"
        files = self.files.items() if source.has_label else ()
        read = {path: row for path, row in files if not source.scope.is_system(path)}
        self.successors = {p: r for p, r in self.successors.items() if p in seen}
        self.reported.clear()
        self._unreported = {p: row for p, row in read.items() if p in self.served}
        return read

    def forget(self, tops: Collection[str]) -> None:
        """Forget the files at or below these paths."""
        remove_below(tops, self.files, self.served, self.touched)
        remove_below(tops, self.successors, self._unreported)
        remove_below(tops, self.watched, self._lockable)
        self._used_files.intersection_update(self.touched)
