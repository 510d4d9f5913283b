"""The lent inputs of one batch in a view, and the checks that they need.

node/view/worker/lending.py says what a lent input is.

The server examines a user's file after each read. A layer that refers to the file does
not, so a run at home counts only if nothing has happened to it from start to end.

Everything here may block, so it runs in the thread of the run's slot.
"""

from __future__ import annotations

import os
from typing import Iterator, Mapping

from leoronic.inputs.file_status import is_as_written
from node.contents.content_store import ContentStore
from node.contents.filesystem import status_of
from node.contents.manifest import Entry
from node.contents.originals import look_at
from node.errors import FileChanged
from node.runs.lacks import void_by_touch
from node.view.entries import AT_CALLER
from node.view.worker import lending
from node.view.worker.known_jobs import KnownJob
from records.ended import INPUT_CHANGED, Lack, Void
from records.record import Record


class LentInputs:
    """Checks that a batch's lent inputs stay unchanged, and makes the steps for them.

    `lent` has the inputs by path. With `is_all`, they must keep their inode numbers.
    """

    def __init__(
        self,
        contents: ContentStore,
        job: KnownJob,
        lent: Mapping[str, Entry],
        is_all: bool,
    ) -> None:
        self._contents = contents
        self._job = job
        self._lent = lent
        self._is_all = is_all
        self.unstored = {  # the inputs whose bytes come from the caller
            path: entry
            for path, entry in lent.items()
            if job.stored.get(path) == (entry.digest, AT_CALLER)
        }
        self._in_place = self.unstored if job.caller.is_here else {}
        self._changed: set[str] = set()  # paths that had changed before the start
        self._direct: dict[Entry, str] = {}  # the user's files in a layer: real paths
        self._looks: dict[str, tuple[int, ...]] = {}  # their status at the start

    def begin(self, first: Record, shown: str) -> Void | None:
        """Check the inputs; return why the first run is void, if one has changed.

        `shown` is where the server shows the directory. Raises OSError if an input is
        missing there, so that the run has to start again with copies.
        """
        found = {}
        for path, entry in self._in_place.items():
            try:
                found[entry] = self._contents.originals.locate(entry.digest)
            except FileChanged:
                self._changed.add(path)
        if not (self._is_all or self._job.index.scope.caseless):
            for entry in lending.worth_a_layer(found):
                full, status = found[entry]
                self._direct[entry] = os.path.realpath(full)
                self._looks[entry.path] = look_at(status)
        for path, entry in self._lent.items():
            if path in self._changed or lending.is_as_listed(entry, self._job.index):
                continue
            if not is_as_written(f"{shown}/{path}", entry.size, entry.time_ns):
                self._job.hides_inputs = True
                raise OSError(f"its view lacks {path}, so it gets a copy")
        return self.void_of(first) if self._changed else None

    def steps(self) -> list[list[str]]:
        """Return the steps that precede the directory's overlay. Does not block.

        A copy that an earlier run had is left to the server, whose cache runs share.
        """
        if self._direct or self._is_all:
            return lending.direct_steps(self._direct)
        stored = (e for path, e in self._lent.items() if path not in self.unstored)
        new = lending.worth_a_layer(e for e in stored if e.path not in self._job.lent)
        self._job.lent.update(entry.path for entry in new)
        return lending.direct_steps({e: self._contents.path(e.digest) for e in new})

    def void_of(self, record: Record) -> Void | None:
        """Return why a run does not count, if a file in place is not as it was."""
        for path, entry in self._named_by(record):
            try:
                look = look_at(self._contents.originals.locate(entry.digest)[1])
            except FileChanged:
                # If a delivery has replaced the file, it has kept it in the store.
                if entry.digest not in self._contents.held:
                    return Void(Lack.VERSION, INPUT_CHANGED.format(path))
                look = ()
            if path in self._changed or look != self._looks.get(path, look):
                return void_by_touch(path, record)
        for entry, real in self._direct.items():  # It may have read a neighbour's.
            status = status_of(real)
            before = self._looks[entry.path]
            if status and status.st_ino == before[0] and look_at(status) != before:
                return void_by_touch(entry.path, record)
        return None

    def _named_by(self, record: Record) -> Iterator[tuple[str, Entry]]:
        """Yield the files in place that a task has as inputs."""
        paths = [file.name for file in record.needs.files]
        for path in self._in_place if record.needs.data.unlisted_bytes else paths:
            if path in self._in_place:
                yield path, self._in_place[path]
