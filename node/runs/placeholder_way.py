"""Runs that know the whole of the caller's directory, not only what they were sent.

A GuardedRun is the common part. Here is also the run in a plain workspace, which has
placeholders; view_run.py has the run in a view.
"""

from __future__ import annotations

import os
import stat
from typing import Callable, Iterable, Mapping, Sequence

from node.contents.manifest import Entry, Item, Kind
from node.running.interfaces import Prepared, Witness
from node.view import abilities
from node.view.caller_link import CallerLink, NestedLink
from node.view.directory_index import DirectoryIndex, Scope
from node.view.entries import (
    AWAY,
    CHANGED,
    FORBIDDEN,
    SET_ID,
    TOO_LARGE,
    UNFOLLOWED,
    WITHHELD,
    FileRow,
)
from node.view.places import child_of, is_within
from node.view.withheld_inputs import WithheldInputs
from node.workspace.earlier_results import ReceivedResults
from node.workspace.layout import Layout
from node.workspace.placeholder_files import EVERYTHING
from node.workspace.run_directory import PrivateRun
from node.workspace.snapshot import MANIFEST_NAME
from node.workspace.workspace_slots import WorkspaceSlots
from records.checks import mapping, sequence, string
from records.compat import Protocol
from records.ended import Lack
from records.needs import File, parse_file
from records.record import Record
from records.submitter import MISSES_MAX

SMALL_FILE_BYTES, SMALL_BYTES_MAX = 1 << 20, 32 << 20  # fetched after a first miss
EARLIER_RESULTS = "a result of an earlier task"  # a miss that is not a path
DELIVERY_LOOK_S = 0.1
NOT_RECEIVED = (
    "without a full view, it did not see what an earlier task wrote outside the "
    "directory"
)
MODE_BITS = {
    Kind.FILE: stat.S_IFREG,
    Kind.DIRECTORY: stat.S_IFDIR,
    Kind.LINK: stat.S_IFLNK,
}


class Amendment:
    """The results of earlier tasks, as changes to the index of a job's directory."""

    def __init__(self, earlier: Mapping[str, Entry]) -> None:
        self.earlier = earlier
        self.rows = {path: _row_of(entry) for path, entry in earlier.items()}
        self.key = hash(frozenset(self.rows.items()))


class KnownJob:
    """What this node remembers about a job while it runs its tasks.

    `caller` leads to its submitter, and `home` to the node that has its directory.
    """

    def __init__(
        self, index: DirectoryIndex, since_ns: int, caller: CallerLink, home: CallerLink
    ) -> None:
        self.key, self.index = os.urandom(8).hex(), index.as_mounted()
        self.since_ns, self.caller, self.home = since_ns, caller, home
        self.ask = caller.ask if home is caller else NestedLink(home, caller, index).ask
        self.missed_once: set[str] = set()  # by its tasks here
        self.missed_often: set[str] = set()
        self.lent: set[str] = set()  # see lending.direct_steps
        self.written: set[str] = set()  # lent inputs that its tasks here have touched
        self.small_files: Sequence[File] | None = None  # once they have been fetched
        self.is_local = False  # This node sees the same files as the submitter.
        self.entries: dict[str, Entry] = {}  # for placeholders, made once
        self.withheld = WithheldInputs()  # for a plain workspace at home
        self.amendment = Amendment({})  # for views; that of the latest run


class RunHost(Protocol):
    """What guarded runs need from their node; see view_keeper.py."""

    async def job_of(self, record: Record, run_key: str) -> KnownJob:
        """Return a task's job. Raises OSError or ValueError."""

    async def find(self, file: File, node: str) -> bool:
        """Get a content into the store, as fresh; return whether that worked."""


def misses_of(record: Record) -> list[str]:
    """Return what the earlier runs of a task needed, and had not been sent."""
    submitter, runs = record.needs.submitter, record.runs.values()
    own = [run.detail["missed"] for run in runs if "missed" in run.detail]
    return [*(submitter.missed if submitter else ()), *own]


def _lack_of(path: str, scope: Scope) -> Lack:
    """Return what a run lacks if its caller does not answer about a path."""
    if not path or is_within(path, scope.directory):  # Placeholders would notice that.
        return Lack.CALLER
    ends = scope.directory, scope.home, *scope.prefixes
    is_on_the_way = any(is_within(end, path) for end in ends) or path.count("/") == 1
    is_data = scope.is_data(path) and not is_on_the_way
    return Lack.CALLERS_FILE if is_data else Lack.CALLERS_PROGRAM


def _row_of(entry: Entry) -> FileRow | None:
    """Describe an earlier task's result as the caller would."""
    if entry.kind is Kind.REMOVED:
        return None
    mode = MODE_BITS[entry.kind] | entry.mode
    return FileRow(mode, entry.size, entry.time_ns, target=entry.target)


class GuardedRun(PrivateRun):
    """A run that is void if it lacks a file."""

    def __init__(
        self,
        slots: WorkspaceSlots,
        host: RunHost,
        run_key: str,
        record: Record,
        witness: Witness,
    ) -> None:
        super().__init__(slots, run_key, record)
        self.caller = record.needs.submitter and record.needs.submitter.node
        self._host, self._key, self._witness = host, run_key, witness
        self._is_unsent_result: Callable[[str], bool] = lambda path: False
        self._takes_all_results = EARLIER_RESULTS in misses_of(record)

    async def _open_job(self) -> KnownJob:
        self._job = await self._host.job_of(self._record, self._key)
        self._directory = self._job.index.scope.directory
        return self._job

    async def _receive_outside(self, received: ReceivedResults) -> Iterable[Item]:
        """Without a full view, only a delivery to this machine can supply that."""
        submitter, files = self._record.needs.submitter, self._files
        if submitter is None or submitter.site != abilities.site():
            self._notes = [*self._notes, NOT_RECEIVED]
            return ()
        keys = received.wrote_outside
        while not self._is_cancelled():
            links = await self._slots.chains.links(self._record)
            if not any(link.is_due and link.key in keys for link in links):
                break
            await files.loop.sleep(DELIVERY_LOOK_S)
        return ()

    def on_denied(self, why: str, path: str) -> None:
        """Void the run, because the caller has not supplied a path."""
        scope, caller = self._job.index.scope, self._record.adder
        shown = scope.shown_path(path) if path else "a file"
        if self._is_unsent_result(shown):
            self._witness.note(EARLIER_RESULTS, Lack.FILE)
        elif why == AWAY:
            self._witness.note(
                f"it needs {shown}, and {caller} does not answer", _lack_of(path, scope)
            )
        elif why == CHANGED:
            self._on_changed(path, shown)
        elif why == SET_ID:
            self._witness.note(f"it runs the set-id program {shown}", Lack.HOME)
        elif why == TOO_LARGE:
            limit = "64 MiB or 500,000 names"
            self._witness.note(f"the listing for {shown} is over {limit}", Lack.HOME)
        elif why == UNFOLLOWED:
            self._witness.note(f"{shown} did not answer at the add", Lack.HOME)
        elif why == FORBIDDEN:
            self._witness.note(f"it opens {shown}, which cannot be read", Lack.VERSION)
        else:
            self._witness.note(f"it reads {shown}, which is private", Lack.HOME)

    def _on_changed(self, path: str, shown: str) -> None:
        """A new look finds a program that was upgraded, but only once.

        Outside the directory, the task may be about to append to the file, which it
        can do on the caller's machine. A pool adds a new task instead.
        """
        text = f"{shown} has changed since the task was added"
        scope, runs = self._job.index.scope, self._record.runs.values()
        if is_within(path, scope.directory) or self._is_of_pool:
            self._witness.note(text, Lack.VERSION)
        elif scope.is_data(path) or any(run.detail.get("void") == text for run in runs):
            self._witness.note(text, Lack.HOME)
        else:
            self._witness.note(text, Lack.SERVER)


class PlaceholderRun(GuardedRun):
    """A run in a plain workspace."""

    _is_path_unreal = True
    _watched = -1  # the descriptor of its placeholders' events
    _supplied: Sequence[File] = ()  # what the caller has stored in their place
    _withheld: Mapping[str, str] = {}  # at home: where the withheld files are, by path
    _copied: Mapping[str, str] = {}  # those of them that the workspace has

    async def prepare(self) -> Prepared:
        """Fetch what earlier runs have missed, then build the workspace."""
        job = await self._open_job()
        if not self._files.is_borrowed:
            await self._fetch_missed(job)
        task = await super().prepare()
        assert self._slot is not None
        if self._withheld:
            for path in await self._slot.thread.submit(self._outdated):
                self.on_denied(CHANGED, child_of(job.index.scope.directory, path))
        self._watched = self._slot.workspace.placeholders.fd
        if self._watched >= 0:
            self._files.loop.watch(self._watched, self.drain)
        self.drain()
        return task

    async def _fetch_missed(self, job: KnownJob) -> None:
        own = [path for path in misses_of(self._record) if path != EARLIER_RESULTS]
        # At home, the first run already gets what was withheld from the prefetch.
        others = _small_ones(job.index.withheld) if job.caller.is_here else []
        if own or job.missed_once:
            rows = {path: row for path, row in job.index.guarded_rows() if row.is_file}
            grant = self._record.runs[self._key].detail
            if job.small_files is None and "caller" in grant:
                job.small_files = await self._take(job, (), _small_ones(rows))
            others += sorted(job.missed_often)
            if EVERYTHING in own or len(own) >= MISSES_MAX:
                others = list(rows)
        more = await self._take(job, own, others) if own or others else ()
        for file in (*(job.small_files or ()), *(more or ())):
            self._fetched.append(file.digest)
            if not await self._host.find(file, job.home.node):
                job.small_files, self._supplied = None, ()
                if own:
                    self.on_denied(AWAY, "")
                return
            self._supplied = (*self._supplied, file)

    async def _take(
        self, job: KnownJob, needed: Sequence[str], optional: Sequence[str]
    ) -> Sequence[File] | None:
        head, _ = await job.ask({"ask": "take", "needed": needed, "optional": optional})
        if "denied" not in head:
            self._on_withheld(mapping(head["withheld"]), needed)
            return list(map(parse_file, sequence(head["files"])))
        if needed:
            self.on_denied(string(head["denied"]), string(head["path"]))
        return None

    def _on_withheld(
        self, sources: Mapping[str, object], needed: Sequence[str]
    ) -> None:
        """Note where to copy withheld files from, or void a run that needs one."""
        job, found = self._job, dict(self._withheld)
        for path, source in sources.items():
            full = child_of(job.index.scope.directory, path)
            if job.caller.is_here:  # A nested task's directory may be on another node.
                found[path] = string(source) if job.home.is_here else full
            elif path in needed or EVERYTHING in needed:
                self.on_denied(WITHHELD, full)
        self._withheld = found

    def _outdated(self) -> list[str]:
        """In the thread: return the withheld files that are not as at the add."""
        assert self._slot is not None
        left = self._slot.workspace.placeholders.signatures.keys() & self._withheld
        needed = left.intersection(misses_of(self._record))
        return [*self._job.withheld.changed(self._copied), *needed]

    def _complete(self, layout: Layout) -> None:
        """In the thread: add what was fetched, and placeholders for all the rest."""
        job = self._job
        self._is_unsent_result = layout.is_unsent
        if not (job.index.is_complete or job.index.withheld):
            return
        for file in self._supplied:
            if file.name == MANIFEST_NAME:
                layout.add_beneath(self._slots.read_manifest(file.digest))
        if not job.entries:
            rows = job.index.guarded_rows()
            job.entries = {path: _entry_of(path, row) for path, row in rows}
        layout.add_placeholders(job.entries)
        self._copied = job.withheld.add(layout, self._withheld)

    def drain(self) -> None:
        """Take note of the placeholders that have been used."""
        assert self._slot is not None
        self._on_used(self._slot.workspace.placeholders.tripped())

    def _on_used(self, path: str) -> None:
        job = self._job
        if path and not self._witness.lack:
            (job.missed_often if path in job.missed_once else job.missed_once).add(path)
            is_result = self._is_unsent_result(path)
            self._witness.note(EARLIER_RESULTS if is_result else path, Lack.FILE)

    async def settle(self, has_succeeded: bool, errors: str) -> None:
        """Look at the placeholders once more."""
        assert self._slot is not None
        self._unwatch()
        placeholders = self._slot.workspace.placeholders
        if placeholders.signatures:
            self._on_used(await self._slot.thread.submit(placeholders.used))

    def discard(self) -> None:
        """Stop building, and remove the workspace."""
        self._unwatch()
        super().discard()

    def _unwatch(self) -> None:
        if self._watched >= 0:
            self._files.loop.unwatch(self._watched)
        self._watched = -1


def _small_ones(rows: Mapping[str, FileRow]) -> list[str]:
    chosen, size = [], 0
    for path in sorted(rows, key=lambda path: rows[path].size):
        size += rows[path].size
        if rows[path].size > SMALL_FILE_BYTES or size > SMALL_BYTES_MAX:
            break
        chosen.append(path)
    return chosen


def _entry_of(path: str, row: FileRow) -> Entry:
    entry = Entry(path, Kind.FILE, row.mode & 0o777, row.modified_ns, row.size)
    if row.is_directory:
        return entry._replace(kind=Kind.DIRECTORY, size=0, stands_in=bool(row.target))
    return (
        entry._replace(stands_in=bool(row.target))
        if row.is_file
        else entry._replace(kind=Kind.LINK, size=0, target=row.target)
    )
