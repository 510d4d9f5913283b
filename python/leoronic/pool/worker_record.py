"""The script's record of a warm worker."""

from __future__ import annotations

import asyncio
import os
import time
from typing import NamedTuple

from ..calls import Forking, Future
from ..inputs.call_files import FileAtSubmit, Manners, Workaround, WorkspaceFiles
from ..inputs.states import lies_in
from ..messages import OUTSIDE, Hello, NewFile, Report, Seen, Sight, encode
from ..pickling.uses import Blob
from .file_checks import WorkerLooks

UPDATE_BYTES = 16 << 20  # For more, a new worker is quicker: nodes share what they get.


class WorkerRecord:
    """The script's record of one worker."""

    def __init__(
        self,
        task: str,
        view: WorkspaceFiles | None,
        needs: str,
        manners: Manners = frozenset(),
    ) -> None:
        self.task = task
        self.needs = needs
        self.manners = manners
        self.added_at = time.monotonic()  # Its copies of files are no older.
        self.seen = Seen("", Sight.PLAIN, [])  # as in its latest report
        self.basis = WorkerLooks()
        # None: it is a child of the script, in the same directory.
        self.view = view
        self.template: Forking | None = None  # if it is a fork of the script
        self.directory = ""  # of such a child
        self.is_updated = False  # It has had another view.
        self.has_writing_peers = False  # Other workers have written files in its life.
        self.is_starter = False  # It is to run at home while the others are starting.
        self.hello = Hello("", "")
        self.writer: asyncio.StreamWriter | None = None  # None until it has connected
        self.is_leaving = False  # it gets no more calls
        self.is_stopped = False  # the pool has ended it in the middle of a call
        self.calls: dict[str, Future] = {}  # that it is running
        self.rehearsed: list[Future] = []  # a copy of the one that it gets ready for
        self.interrupted: list[Future] = []  # run again once its files are home
        self.is_ready = False  # it has done that
        self.calls_given = 0  # in its whole life
        self.blobs: dict[str, Blob] = {}  # that those may ask for
        self.digests: set[str] = set()  # of the blobs of its latest batch
        self.held: list[tuple[Report, list[Future]]] = []  # until its files are home
        self.is_collected = False  # They are on their way.
        self.connected_at = self.busy_at = self.idle_at = self.held_at = 0.0
        self.worked_s = 0.0  # on the calls that it has finished
        self.unanswered_s = 0.0  # since it last got a batch or sent a result

    @property
    def is_serving(self) -> bool:
        """Whether it has connected and is to stay."""
        return self.writer is not None and not self.is_leaving

    @property
    def is_idle(self) -> bool:
        """Whether it is ready for a batch."""
        return self.is_serving and not (
            self.calls or self.rehearsed or self.is_collected
        )

    def note_seen(self, seen: Seen) -> None:
        """Learn where it runs, and so which manners it really has."""
        self.seen = seen
        if seen.sight is Sight.IN_PLACE:
            self.manners |= {Workaround.WITHOUT_VIEW}
        else:
            self.manners -= {Workaround.QUICK}

    def may_be_outdated_for(self, call: Future) -> bool:
        """Return whether it was added before a call, or with other files."""
        if (
            self.view is not None
            and not self.is_updated
            and call.files.accepts(self.view)
        ):
            return call.files_since > self.added_at
        return True

    def updates_for(self, call: Future) -> list[NewFile] | None:
        """Return the files to send it before a call; None if it needs a new worker.

        Any other outdated copy shows in its looks, if the call uses it.
        """
        old = self.view
        new = call.files.view
        updates = []
        if old is None or not self.may_be_outdated_for(call):
            return []
        if old.home == new.home and self.seen.sight is Sight.IN_PLACE:
            return []
        if old.home != new.home or (self.basis.is_incomplete and call.files.uses_files):
            return None
        is_wanted = call.files.uses_files or new.sent
        for place in sorted(new.differences(old)) if is_wanted else ():
            update = self._update(place, new, call)
            if update is not None:
                updates.append(update)
            elif place in new.files and lies_in(place, *new.sent, *call.files.named):
                if not self.basis.has_written(
                    place, new.files[place].state, call.submitted_at
                ):
                    return None
        if sum(len(update.data or b"") for update in updates) > UPDATE_BYTES:
            return None
        is_current = self.basis.suits(new, call.files_since, {u.path for u in updates})
        return updates if is_current else None

    def _update(self, place: str, view: WorkspaceFiles, call: Future) -> NewFile | None:
        path = os.path.join(view.home, place)
        file = view.files.get(place)
        is_plain = os.path.realpath(path) == path and not place.startswith(OUTSIDE)
        # An equal state proves nothing: a write through a mapping may keep the time.
        if not is_plain or self.basis.has_written(place, None, call.submitted_at):
            return None
        if file is not None:
            if file.data is None or self._has_dummy(place, file):
                return None
            facts = file.mode, file.modified_ns, file.version
            return NewFile(place, file.data, *facts, self._is_same_file(place, file))
        if place in view.directories:
            return (
                NewFile(place, None, os.stat(path).st_mode)
                if os.path.isdir(path)
                else None
            )
        return None if os.path.lexists(path) else NewFile(place, None)

    def _is_same_file(self, place: str, file: FileAtSubmit) -> bool | None:
        """A delivery replaces a file even if the call has only written into it."""
        assert self.view is not None
        old = self.view.files.get(place)
        if self.basis.has_delivered(place):
            return True
        if old is None or old.inode is None:
            return None
        if old.inode == file.inode:
            return True
        return None if self.has_writing_peers else False

    def _has_dummy(self, place: str, file: FileAtSubmit) -> bool:
        assert self.view is not None
        is_older = (
            time.time() - file.modified_ns / 1e9 > time.monotonic() - self.added_at
        )
        return is_older and not self.seen.sight.is_view and place not in self.view.files

    def unfinished(self) -> list[Future]:
        """Return the open calls whose results would be lost with it."""
        held = [call for _, calls in self.held for call in calls]
        return [call for call in (*held, *self.calls.values()) if call.is_open]

    def send(self, message: object) -> None:
        """Send a message."""
        assert self.writer is not None
        if not self.writer.is_closing():
            self.writer.write(encode(message))


class BlobCopy(NamedTuple):
    """A large blob that a worker has, or is receiving."""

    worker: WorkerRecord
    path: asyncio.Future[str]
