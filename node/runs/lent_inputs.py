"""The lent inputs of one batch in a view, and the checks that they need.

node/view/worker/lending.py says what a lent input is.

The server examines a user's file after each read. A layer that refers to the file does
not, so a run at home counts only if nothing has happened to it from start to end, or if
its checksum shows that it has not been edited (home_checksums.py). The server takes
checksums too, so a large file of which it is the first reader is not read again.

Everything here may block, so it runs in the thread of the run's slot.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import Collection, Iterator, Mapping

from leoronic.shared.file_status import hides_edits, is_as_written, is_undisturbed
from node.contents.content_store import ContentStore
from node.contents.disk_presence import DiskAway
from node.contents.filesystem import status_of
from node.contents.manifest import Entry
from node.contents.references import Reference
from node.contents.unsent_versions import has_unsent_version, parse_served
from node.errors import FileChanged, words
from node.futures import NEVER
from node.kernel.file_calls import ask_served_version
from node.running.interfaces import FinishedRun
from node.runs.home_checksums import BYTES_S_MAX, EARLY_BYTES, TIME_SHARE, HomeChecksums
from node.runs.lacks import void_by_touch
from node.view.entries import AT_CALLER
from node.view.worker import lending
from node.view.worker.known_jobs import KnownJob
from records.digests import is_in_place
from records.ended import INPUT_CHANGED, Lack, Void
from records.record import Record

# If the files that tasks share are larger together, they probably read only parts.
SHARED_BYTES_MAX = 256 << 20
REPLACED_BYTES_MAX = 64 << 20  # of a replaced file that is read to its end in any case
FINISHED_MIN = 4  # files, of which a further piece is read however short the run was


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
        self._references: dict[str, Reference] = {}  # by path, as at the start
        self._shown = ""  # see `begin`
        self._sampled: set[str] = set()  # the paths of those that get no checksum
        self._served: set[str] = set()  # and of those that get it from the server
        self._checksums = HomeChecksums(contents.originals.checks)

    def begin(self, first: Record, shown: str) -> Void | None:
        """Check the inputs; return why the first run is void, if one has changed.

        `shown` is where the server shows the directory. Raises OSError if an input is
        missing there, so that the run has to start again with copies.
        """
        self._shown = shown
        originals = self._contents.originals
        for path, entry in self._in_place.items():
            try:
                self._references[path], _ = originals.locate(entry.digest)
                self._checksums.add(self._references[path])
            except FileChanged:
                self._changed.add(path)
        found = [self._in_place[path] for path in self._references]
        self._sampled = self._read_in_parts(first)
        if not (self._is_all or self._job.index.scope.caseless):
            for entry in filter(self._may_pass_server, lending.worth_a_layer(found)):
                self._direct[entry] = os.path.realpath(
                    self._references[entry.path].path
                )
        for path, entry in self._lent.items():
            if path in self._changed or lending.is_as_listed(entry, self._job.index):
                continue
            if not is_as_written(f"{shown}/{path}", entry.size, entry.time_ns):
                self._job.hides_inputs = True
                raise OSError(f"its view lacks {path}, so it gets a copy")
        large = (e for e in found if e.size >= lending.DIRECT_BYTES_MIN)
        unread = (e for e in large if self._references[e.path].seen == "")
        self._served = {entry.path for entry in unread if entry not in self._direct}
        others = self._sampled | self._served
        if not self._job.outruns_checksums:
            self._checksums.start([e.digest for e in found if e.path not in others])
        self._job.outruns_checksums = False  # If this run is void, its repeat has them.
        return self.void_of(first) if self._changed else None

    def _read_in_parts(self, record: Record) -> set[str]:
        shared = {
            path: reference.added.size
            for path, reference in self._references.items()
            if reference.owner or reference.digest in record.needs.data.divisible
        }
        return set(shared) if sum(shared.values()) > SHARED_BYTES_MAX else set()

    def _may_pass_server(self, entry: Entry) -> bool:
        """Return False if a delivery may need the server's checksums of a file."""
        reference = self._references[entry.path]
        return not (entry.path in self._sampled and _will_be_unsure(reference))

    def is_known_by_server(self, entry: Entry) -> bool:
        """Return whether only the view's server can say what a run saw of an input."""
        if entry.path not in self.unstored or entry in self._direct:
            return False
        is_whole = entry.path in self._references and self._checksums.is_whole(
            entry.digest
        )
        return is_in_place(entry.digest) and not is_whole

    def close(self) -> None:
        """Stop reading the inputs. Does not block."""
        self._checksums.stop()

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
            if path in self._served and not self._take_served(entry):
                self._served.remove(path)
            try:
                self._contents.originals.locate(entry.digest)
            except DiskAway as away:
                return Void(Lack.DISK, words(away))
            except BlockingIOError:
                return void_by_touch(path, record)
            except FileChanged:
                # If a delivery has replaced the file, it has kept it in the store.
                if entry.digest not in self._contents.held:
                    return Void(Lack.VERSION, INPUT_CHANGED.format(path))
            if path in self._changed or (
                entry in self._direct and self._is_doubtful(entry)
            ):
                return void_by_touch(path, record)
        for entry, real in self._direct.items():  # It may have read a neighbour's.
            status = status_of(real)
            inode = self._references[entry.path].latest.inode
            if status and status.st_ino == inode and self._is_doubtful(entry):
                return void_by_touch(entry.path, record)
        return None

    def _take_served(self, entry: Entry) -> bool:
        """Note what the server has read of a file; return whether to go on so."""
        reference = self._references[entry.path]
        with suppress(OSError):
            stamp, seen = parse_served(
                ask_served_version(f"{self._shown}/{entry.path}")
            )
            text = seen.encode()
            if text == reference.seen:
                return True
            if seen.is_complete and stamp.reduced() == reference.latest:
                if self._contents.originals.checks.replace_seen(reference, text):
                    self._references[entry.path] = reference._replace(seen=text)
                    self._checksums.add(self._references[entry.path])
                    return not self._checksums.is_whole(entry.digest)
        return False

    def note_reads(self, run: FinishedRun, written: Collection[str]) -> Void | None:
        """Complete the checksums for a run that has replaced or removed some paths.

        Returns why it is void, if a new status has come first.
        """
        used = dict(self._named_by(run.record))
        used.update((p, self._in_place[p]) for p in written if p in self._in_place)
        # Where a file is replaced, a missing checksum may also leave two versions.
        share = TIME_SHARE if used.keys().isdisjoint(written) else 1.0
        until = time.monotonic() + share * run.took_s
        found = [
            entry
            for path, entry in used.items()
            if path in self._references and path not in self._served
        ]
        size = sum(entry.size for entry in found if entry.path not in self._sampled)
        self._job.outruns_checksums = (
            size > BYTES_S_MAX * share * run.took_s + EARLY_BYTES
        )
        unfinished = (e for e in found if not self._checksums.is_whole(e.digest))
        for number, entry in enumerate(unfinished):
            if entry.path in written and entry in self._direct:
                is_small = (
                    entry.size <= REPLACED_BYTES_MAX and entry.path not in self._sampled
                )
                if is_small or _will_be_unsure(self._references[entry.path]):
                    self._checksums.finish(entry.digest, NEVER)
            is_due = number < FINISHED_MIN or time.monotonic() < until
            if is_due and entry.path not in self._sampled:
                self._checksums.finish(entry.digest, until)
                if self._renews(entry):
                    self._checksums.finish(entry.digest, until)
            if not self._checksums.is_whole(entry.digest):
                if entry in self._direct and self._is_doubtful(entry):
                    return void_by_touch(entry.path, run.record)
                checks = self._contents.originals.checks
                with suppress(OSError):  # No note at all is safe too.
                    checks.note_unchecked_read(self._references[entry.path])
        return None

    def _renews(self, entry: Entry) -> bool:
        """Go on after a new status has ended a checksum, if the reads still match."""
        if self.is_known_by_server(entry) and self._is_doubtful(entry):
            with suppress(OSError):
                reference, status = self._contents.originals.locate(entry.digest)
                version = ask_served_version(f"{self._shown}/{entry.path}")
                if has_unsent_version(version, reference.path, status):
                    self._references[entry.path] = reference
                    self._checksums.add(reference)
                    return True
        return False

    def _is_doubtful(self, entry: Entry) -> bool:
        """Return whether a file may have had other contents since the start."""
        reference = self._references[entry.path]
        with suppress(OSError):
            if is_undisturbed(reference.latest, os.stat(reference.path)):
                return False
            if self._checksums.is_whole(entry.digest) or not is_in_place(entry.digest):
                return not self._contents.originals.checks.readable(reference)
        return True

    def _named_by(self, record: Record) -> Iterator[tuple[str, Entry]]:
        """Yield the files in place that a task has as inputs."""
        paths = [file.name for file in record.needs.files]
        for path in self._in_place if record.needs.data.unlisted_bytes else paths:
            if path in self._in_place:
                yield path, self._in_place[path]


def _will_be_unsure(reference: Reference) -> bool:
    """Return whether a delivery is likely to need the checksum of a file.

    Replacing one name of a file changes the status of its other names.
    """
    with suppress(OSError):
        status = os.stat(reference.path)
        return hides_edits(status) or status.st_nlink > 1
    return False
