"""A run in a plain workspace, with dummies for the files that were not sent.

It is void if it uses one. Its next run then gets that file from the caller.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Callable, Mapping, Sequence

from node.contents.manifest import Entry, Kind
from node.running.interfaces import (
    CollectedRun,
    FinishedRun,
    GrantedRun,
    LackRecorder,
    PreparedRun,
)
from node.runs.lacks import EARLIER_RESULTS, await_outside, misses_of, void_by_denial
from node.runs.live_files import LiveFiles
from node.runs.questions import Questions
from node.runs.undelivered import left_on_node, removes_files, void_by_removal
from node.view.entries import AWAY, CHANGED, WITHHELD, FileRow
from node.view.places import child_of
from node.view.worker.known_jobs import KnownJob
from node.view.worker.view_keeper import ViewKeeper
from node.workspace.dummy_files import EVERYTHING
from node.workspace.earlier_results import ReceivedResults
from node.workspace.folders_above import USED_ABOVE
from node.workspace.layout import Layout
from node.workspace.reusable_workspaces import ReusableWorkspaces
from node.workspace.run_directory import RunDirectory
from node.workspace.writing import with_writing
from records.checks import mapping, sequence, string
from records.ended import Lack
from records.needs import MANIFEST_NAME, File, parse_file
from records.submitter import MISSES_MAX
from records.ways import Way

SMALL_FILE_BYTES, SMALL_BYTES_MAX = 1 << 20, 32 << 20  # fetched after a first miss


class DummyWay:
    """Prepares and collects the files of one run in a workspace with dummies."""

    _job: KnownJob
    _questions: Questions

    def __init__(
        self,
        slots: ReusableWorkspaces,
        views: ViewKeeper,
        run: GrantedRun,
        recorder: LackRecorder,
    ) -> None:
        self._views = views
        self._recorder = recorder
        self._key, self._record = run
        self._directory = RunDirectory(slots, run, Way.PLAIN)
        self._directory.takes_all_results = EARLIER_RESULTS in misses_of(run.record)
        self._is_unsent_result: Callable[[str], bool] = lambda path: False
        self._watched = -1  # the descriptor of its dummies' events
        self._supplied: Sequence[File] = ()  # what the caller has stored in their place
        self._withheld: Mapping[str, str] = {}  # at home: where those are, by path
        self._copied: Mapping[str, str] = {}  # those of them that the workspace has

    # --- before the run ---------------------------------------------------------------

    async def prepare(self) -> PreparedRun:
        """Fetch what earlier runs have missed, then build the workspace."""
        directory = self._directory
        job = self._job = await self._views.job_of(self._record, self._key)
        try:
            await directory.fetch_nearby()
        except OSError:
            if not job.index.is_complete:  # Otherwise they get dummies.
                raise
        self._questions = Questions(
            directory.files.loop, job, self._record, Way.PLAIN, self._recorder
        )
        if not directory.files.is_untrusted:
            await self._fetch_missed(job)
        received = await directory.take(job.index.scope.directory)
        if received is not None and received.wrote_outside:
            await await_outside(directory, received)
        lay_out = partial(self._lay_out, received)
        void = await directory.fill(lay_out, directory.build, received)
        if void is not None:
            self._recorder.note(void.what, void.kind)
            return directory.prepared()
        if self._withheld:
            for path in await directory.slot.thread.submit(self._outdated):
                self._on_denied(CHANGED, child_of(job.index.scope.directory, path))
        self._watched = directory.slot.workspace.dummies.fd
        if self._watched >= 0:
            directory.files.loop.watch(self._watched, self.drain)
        self.drain()
        task = directory.prepared()._replace(catch_up=self._catch_up)
        return self._questions.in_copy(task, directory.files.is_untrusted)

    def _on_denied(self, why: str, path: str) -> None:
        scope = self._job.index.scope
        is_unsent = self._is_unsent_result
        void = void_by_denial(why, path, self._record, scope, is_unsent, Way.PLAIN)
        self._recorder.note(void.what, void.kind)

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
            self._directory.fetched.append(file.digest)
            if not await self._views.find(file, job.home.node):
                job.small_files = None
                self._supplied = ()
                if own:
                    self._on_denied(AWAY, "")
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
            self._on_denied(string(head["denied"]), string(head["path"]))
        return None

    def _on_withheld(
        self, sources: Mapping[str, object], needed: Sequence[str]
    ) -> None:
        """Note where to copy withheld files from, or void a run that needs one."""
        job = self._job
        found = dict(self._withheld)
        for path, source in sources.items():
            full = child_of(job.index.scope.directory, path)
            if job.caller.is_here:  # A nested task's directory may be on another node.
                found[path] = string(source) if job.home.is_here else full
            elif path in needed or EVERYTHING in needed:
                self._on_denied(WITHHELD, full)
        self._withheld = found

    def _outdated(self) -> list[str]:
        """In the thread: return the withheld files that are not as at the add."""
        left = self._directory.slot.workspace.dummies.signatures.keys() & self._withheld
        needed = left.intersection(misses_of(self._record))
        return [*self._job.withheld.changed(self._copied), *needed]

    def _lay_out(self, received: ReceivedResults | None) -> Layout:
        """In the thread: add what was fetched, and dummies for all the rest."""
        job = self._job
        layout = self._directory.lay_out(received)
        self._is_unsent_result = layout.is_unsent
        submitter = self._record.needs.submitter
        is_pool = submitter is not None and submitter.is_pool
        layout.watches_inputs = not (is_pool or self._directory.files.is_untrusted)
        if not (job.index.is_complete or job.index.withheld):
            return layout
        for file in self._supplied:
            if file.name == MANIFEST_NAME:
                layout.add_beneath(self._directory.slots.read_manifest(file.digest))
        if not job.entries:
            rows = job.index.guarded_rows()
            job.entries = {path: _entry_of(path, row) for path, row in rows}
        layout.add_dummies(job.entries)
        self._copied = job.withheld.add(layout, self._withheld)
        return layout

    # --- during and after the run -----------------------------------------------------

    def fetching_s(self) -> float:
        """Return 0, since it fetches nothing while it runs."""
        return 0.0

    def drain(self) -> None:
        """Take note of the dummies that have been used, and of the opened inputs."""
        dummies = self._directory.slot.workspace.dummies
        self._on_used(dummies.tripped())
        top = self._job.index.scope.directory
        self._questions.on_opened([child_of(top, p) for p in dummies.take_opened()])

    async def _catch_up(self) -> None:
        slot = self._directory.slot
        if slot.above is not None and await slot.thread.submit(slot.above.was_used):
            self._recorder.note(USED_ABOVE, Lack.REAL_PATH)
        await self._questions.checked()

    def _on_used(self, path: str) -> None:
        job = self._job
        if path and self._recorder.void is None:
            (job.missed_often if path in job.missed_once else job.missed_once).add(path)
            is_result = self._is_unsent_result(path)
            self._recorder.note(EARLIER_RESULTS if is_result else path, Lack.FILE)

    def live_files(self) -> LiveFiles:
        """Return where the run's files are while it is in progress."""
        return LiveFiles(self._directory)

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Look at the dummies once more, and capture the result if it counts."""
        self._unwatch()
        await self._questions.settled()
        used, collected = await self._directory.finish(partial(self._capture, *runs))
        self._on_used(used)
        return [collected._replace(void=self._recorder.void or collected.void)]

    def _capture(self, run: FinishedRun) -> tuple[str, CollectedRun]:
        directory = self._directory
        workspace = self._directory.slot.workspace
        dummies = workspace.dummies
        used = dummies.used() if dummies.signatures else ""
        capture = directory.capture_at(workspace.path)
        changes = None if used else directory.changes(run, workspace)
        if removes_files(run, changes):
            void = void_by_removal(run, left_on_node(self._job, run))
            if void is not None:
                return used, CollectedRun(void=void)
        if changes is not None and run.writes is not None:
            top = os.path.realpath(workspace.path)
            changes = with_writing(changes, run.writes, top, workspace)
        return used, directory.store(run, changes, capture)

    def discard(self) -> None:
        """Stop building, and remove the workspace."""
        self._unwatch()
        self._directory.discard()

    def _unwatch(self) -> None:
        if self._watched >= 0:
            self._directory.files.loop.unwatch(self._watched)
        self._watched = -1


def _small_ones(rows: Mapping[str, FileRow]) -> list[str]:
    chosen = []
    size = 0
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
