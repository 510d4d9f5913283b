"""A batch of runs in a view, of the whole tree or of the directory alone.

The workspace is the upper layer over the caller's directory. The inputs are in it, or
else in layers beneath it (input_layers.py). Only with those can a batch have several
runs, since the upper layer then has nothing but what one task has written.
"""

from __future__ import annotations

import os
from functools import partial
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Iterable, Sequence

from node import program
from node.contents.filesystem import empty_directory
from node.contents.manifest import InodeFate, Item, Kind
from node.running.interfaces import (
    CollectedRun,
    FinishedRun,
    GrantedRun,
    LackRecorder,
    PreparedRun,
    Undoing,
    ViewEntry,
)
from node.runs import undelivered, view_limits
from node.runs.input_layers import InputLayers, folders_of, may_follow
from node.runs.lacks import EARLIER_RESULTS, await_outside, misses_of
from node.runs.lent_inputs import LentInputs
from node.runs.live_files import LiveFiles, OutsidePart
from node.runs.questions import FILTER, POOL_FILTER, Questions
from node.runs.sealing import sealing_for
from node.runs.view_session import ViewReport, ViewSession
from node.view.directory_index import Scope
from node.view.places import TEMPORARY, child_of, is_within
from node.view.worker import lending
from node.view.worker.view_keeper import ViewKeeper
from node.view.writes import upper_layers
from node.view.writes.outside_files import OutsideFiles, OutsideOutcome, joined
from node.view.writes.upper_layers import UpperLayer
from node.workspace.changes import Changes
from node.workspace.earlier_results import ReceivedResults
from node.workspace.layout import NO_RESULTS, Layout
from node.workspace.run_directory import RunDirectory
from node.workspace.workspace import WorkspaceDirectory
from node.workspace.writing import with_writing
from records.ended import Lack, Void
from records.record import Record
from records.series import series_of
from records.ways import Way, is_exact

if TYPE_CHECKING:
    from node.view.server_messages import BeginAnswer

DIRECTORY_SCRATCH = "directory", "work"
ROOT_SCRATCH = "root", "root-work", "tmp"

BATCH_GROWTH = 8  # A batch that was used up lets the next be this many times as long.
# If a call without a label has more inputs than this, all of them are lent.
LENT_FROM = 200
WATCHED_MAX = 1000  # folders of inputs; an old kernel allows a user 8,192 watches

# The code that a task's parent process needs to mount the view, and to reset it.
MOUNTING = program.modules_of("node/kernel/namespaces.py")
UNDOING = program.source_of("node/view/writes/undoing.py")


class ViewWay:
    """Prepares and collects the files of a batch of runs that share one view."""

    def __init__(
        self, views: ViewKeeper, runs: Sequence[GrantedRun], recorder: LackRecorder
    ) -> None:
        self._session = ViewSession(views, runs[0], recorder)
        self._recorder = recorder
        self._runs = runs
        self._record = runs[0].record
        self._way = self._session.way
        self._is_whole = self._session.is_whole
        self._directory = RunDirectory(views.slots, runs[0], self._way)
        self._directory.takes_all_results = EARLIER_RESULTS in misses_of(self._record)
        self._outside = OutsideFiles(
            views.slots.files.contents, is_exact(self._record.needs)
        )
        self._layers: InputLayers | None = None
        self._lent: LentInputs | None = None  # once the view is ready
        self._questions: Questions | None = None  # likewise
        self._earlier = NO_RESULTS.latest  # the results of earlier tasks
        self._lowers: list[str] = []  # of the directory, the highest first
        self._input_folders: list[str] = []
        self._state = views.state_directory
        self._collected = 0  # the number of runs that have been collected
        self.fetching_s = self._session.fetching_s

    # --- before the runs --------------------------------------------------------------

    async def prepare(self) -> PreparedRun:
        """Build the workspace, and have the server show the caller's files."""
        session = self._session
        directory = self._directory
        await session.attach()
        if not self._record.needs.receives_results:  # The server gets ready meanwhile.
            await session.begin(self._earlier)
        received = await directory.take(session.job.index.scope.directory)
        outside = await self._receive_outside(received)
        lay_out = partial(self._lay_out, received)
        void = await directory.fill(lay_out, self._build, received, outside)
        if void is not None:
            self._recorder.note(void.what, void.kind)
            return directory.prepared()
        if session.sent_begin is None:
            await session.begin(self._earlier)
        lent = self._layers.lent if self._layers else directory.slot.workspace.lent
        plan = await session.enter(lent)
        task = directory.prepared()
        if plan is None:
            return task
        self._lent = LentInputs(
            directory.files.contents, session.job, lent, self._lends_all
        )
        if any(self._record.needs.data):
            await self._check_lent(self._lent, plan["directory"])
        self._questions = Questions(
            directory.files.loop,
            session.job,
            self._record,
            self._way,
            self._recorder,
            self._is_whole,
        )
        view = self._entry(plan, self._lent, self._questions)
        if "sealed" in session.grant:
            sealing = await directory.slot.thread.submit(
                sealing_for,
                self._runs[0],
                session.job,
                self._state,
                "TMPDIR" not in task.variables,
            )
            view = view._replace(sealing=sealing)
        return self._in_view(task, view)._replace(
            observer=self._questions, catch_up=self._questions.checked
        )

    async def _check_lent(self, lent: LentInputs, shown: str) -> None:
        """Check the lent inputs before the first run, and void it if one changed."""
        session = self._session
        divisible = self._record.needs.data.divisible
        if not session.job.is_local:
            session.in_parts = {
                p: e for p, e in lent.unstored.items() if e.digest in divisible
            }
        through = f"/proc/{session.server.pid}/root{shown}"
        void = await self._directory.slot.thread.submit(
            lent.begin, self._record, through
        )
        if void is not None:
            self._recorder.note(void.what, void.kind)

    async def _receive_outside(
        self, received: ReceivedResults | None
    ) -> Iterable[Item]:
        """Get what earlier tasks wrote outside the directory; return what to fetch."""
        if received is None or not received.wrote_outside:
            return ()
        if not self._is_whole:
            await await_outside(self._directory, received)
            return ()
        thread = self._directory.slot.thread
        scope = self._session.job.index.scope
        layout = await thread.submit(self._outside.inherit, received.outside, scope)
        self._directory.notes += layout.notes
        self._directory.note_conflicts(["/" + path for path in layout.conflicts])
        if any(entry.kind is Kind.REMOVED for entry in layout.earlier.values()):
            self._directory.need_delivered("it follows a removal outside the directory")
        return layout.items.values()

    def _lay_out(self, received: ReceivedResults | None) -> Layout:
        """In the thread: decide where the inputs go; return those of the workspace."""
        job = self._session.job
        directory = self._directory
        needs = self._record.needs
        others = (run.record for run in islice(self._runs, 1, job.batch_length))
        tasks = [self._record, *takewhile(partial(may_follow, self._record), others)]
        directory.slot.disks.hold_around(job.index.scope.directory)
        if received is None:
            self._layers = InputLayers.if_suitable(directory, job, tasks)
        if self._layers is not None:
            return Layout()
        layout = directory.lay_out(received)
        if needs.submitter is not None:
            for path, _ in needs.submitter.links:
                layout.drop(path)  # The environment itself is there.
        self._session.is_unsent_result = layout.is_unsent
        self._earlier = layout.earlier
        # A single call would spend longer on copies of its neighbours than on reading.
        is_many = len(layout.items) > LENT_FROM and self._way.has_callers_programs
        is_all = self._lends_all or (is_many and bool(series_of(self._record)))
        lending.lend(layout, job, directory.files.contents, is_all, needs.data)
        return layout

    @property
    def _lends_all(self) -> bool:
        submitter = self._record.needs.submitter
        return lending.needs_real_inodes(self._session.job, self._way, submitter)

    def _build(self, layout: Layout) -> None:
        """In the thread: make the mount points, the layers and the workspace."""
        directory = self._directory
        index = self._session.job.index
        scratch = directory.slot.folder
        workspace = directory.slot.workspace
        if directory.claim():
            for name in DIRECTORY_SCRATCH:
                os.mkdir(f"{scratch}/{name}")
        if self._layers is not None:
            self._layers.build(self._lends_all)
        directory.build(layout, self._layers.tasks[1:] if self._layers else ())
        folders = folders_of(["", *layout.items, *layout.lent])
        folders |= self._layers.folders if self._layers else set()
        self._input_folders = sorted(folders, key=len)[:WATCHED_MAX]
        workspace.set_top_mode(index.mode | 0o700)
        if self._is_whole:
            for name in ROOT_SCRATCH:
                os.makedirs(f"{scratch}/{name}", exist_ok=True)
            empty_directory(f"{scratch}/tmp")
            self._outside.build(f"{scratch}/outside", directory.is_cancelled)
        if not self._earlier:
            upper_layers.seal_complete(workspace.path, workspace.placed, index)

    def _entry(
        self, plan: BeginAnswer, lent: LentInputs, questions: Questions
    ) -> ViewEntry:
        """Return the steps that mount the view."""
        session = self._session
        slot = self._directory.slot
        shown = plan["directory"]
        machine = plan["machine"]
        through = f"/proc/{session.server.pid}/root"
        layers = self._layers.paths if self._layers else []
        self._lowers = [*layers, through + shown]
        self._outside.lower = through + machine
        upper = slot.workspace.path
        steps = lent.steps()
        steps.append(["overlay", shown, upper, "work", "directory", *layers])
        if machine:
            steps.append(["overlay", machine, "outside", "root-work", "root"])
        submitter = self._record.needs.submitter
        if submitter and submitter.is_pool and self._way is Way.LOCAL:
            steps += _direct_packages(session.job.index.scope)
        if submitter is not None and self._way is Way.DIRECTORY:  # the node's own venv
            steps += (
                ["bind if there", to, f"directory/{at}"] for at, to in submitter.links
            )
        steps += [list(step) for step in plan["steps"]]
        others = ["outside", "tmp"] if machine else []
        denials = through + plan["denials"]
        undoing = Undoing(UNDOING, upper, self._lowers, others, denials)
        overlays = [".", "/"] if machine else ["."]
        top = session.job.index.scope.directory
        watched = [child_of(top, folder) for folder in self._input_folders]
        watched += plan["watched"]
        modules = FILTER
        if submitter and submitter.is_pool:
            modules, watched = POOL_FILTER, []
            overlays *= is_exact(self._record.needs)  # Its monitor may predate that.
        else:
            session.on_opened = questions.on_opened
        return ViewEntry(
            MOUNTING + modules,
            session.server.pid,
            slot.folder,
            steps,
            overlays,
            watched,
            self._way,
            undoing,
        )

    def _in_view(self, task: PreparedRun, view: ViewEntry) -> PreparedRun:
        """Return a prepared run, changed so that it starts inside the view."""
        scope = self._session.job.index.scope
        is_callers = self._way.has_callers_programs
        shown = scope.shown if is_callers else scope.directory
        variables = {**task.variables, "LEORONIC_WORKSPACE": shown, "PWD": shown}
        if is_callers:  # The directory is a mount, at which git would stop looking.
            variables.setdefault("GIT_DISCOVERY_ACROSS_FILESYSTEM", "1")
        if self._is_whole:
            variables.setdefault("TMPDIR", TEMPORARY)
        submitter = self._record.needs.submitter
        followers = self._layers.tasks[1:] if self._layers else ()
        return task._replace(
            directory=scope.directory,
            command=_as_typed(self._record),
            variables=variables,
            view=view,
            is_result=self._is_result,
            followers=list(map(_as_typed, followers)),
            tools=dict(submitter.builds)
            if submitter and submitter.is_tools_only
            else (),
        )

    def _is_result(self, path: str) -> bool:
        scope = self._session.job.index.scope
        is_outside = self._is_whole and scope.may_deliver(path)
        is_collected = is_outside or is_within(path, scope.directory)
        return is_collected and not (scope.is_cache(path) or is_within(path, TEMPORARY))

    # --- during and after the runs ----------------------------------------------------

    def drain(self) -> None:
        """Take note of all that the server has reported."""
        self._session.server.receive()

    def live_files(self) -> LiveFiles:
        """Return where the run's files are while it is in progress."""
        layer = self._outside.workspace
        job = self._session.job
        outside = OutsidePart(self._outside, layer, job) if layer else None
        top = job.index.scope.directory
        return LiveFiles(self._directory, top, self._lowers, outside)

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Await the last denials, capture the results, and perhaps start a trace."""
        session = self._session
        directory = self._directory
        is_over = runs[-1].is_last
        report = ViewReport()
        unanswered = None
        try:
            if session.sent_begin is not None:
                has_succeeded = any(run.has_succeeded and run.is_wanted for run in runs)
                report = await session.report_end(has_succeeded)
        except OSError:
            unanswered = session.void_by_silence()
        questions = self._questions
        if questions is not None:  # The server's answer has followed its last news.
            await (questions.settled() if is_over else questions.checked())
        of_all = unanswered or (questions.locked if questions else None)
        noted = self._recorder.void
        if noted and noted.kind is Lack.MOUNT and unanswered:
            noted = None  # No view can be mounted from a server that is dying.
        voids = [(noted if run.is_last else None) or of_all for run in runs]

        def capture_all() -> list[CollectedRun]:
            return list(map(self._capture, runs, voids))

        try:
            submit = directory.finish if is_over else directory.slot.thread.submit
            captured = await submit(capture_all)
            for run, each in zip(runs, captured):
                if report.lacks_programs and run.has_succeeded and not each.void:
                    session.start_trace(run, report.is_untraced)
        finally:
            self._collected += len(runs)
            if is_over:
                self._adapt_batches()
                self._leave()
        share = report.waited_s / (sum(run.took_s for run in runs) or 1.0)
        return [
            each._replace(
                waited_s=share * run.took_s,
                is_untraced=report.is_untraced,
                is_covered=report.is_covered,
                whole=report.whole,
            )
            for run, each in zip(runs, captured)
        ]

    def _adapt_batches(self) -> None:
        """Prepare for few tasks at once if this job's batches end early."""
        job = self._session.job
        prepared = len(self._layers.tasks) if self._layers else 0
        if self._collected < prepared:
            job.batch_length = 2 * self._collected
        else:
            job.batch_length = max(job.batch_length, BATCH_GROWTH * prepared)

    def _capture(self, run: FinishedRun, void: Void | None) -> CollectedRun:
        """In the thread: keep what a run has written, unless it is or becomes void."""
        directory = self._directory
        workspace = directory.slot.workspace
        if not run.is_last:
            workspace = workspace.beside(f"{directory.slot.folder}/{run.folder}")
        if void is None and self._lent is not None and run.is_wanted:
            void = self._lent.void_of(run.record)
        void = void or view_limits.void_by_limit(run, self._way)
        if self._has_outgrown_home(run):
            void = Void(Lack.DIRECT, "its results have no room beside the node")
        if run.may_lack_a_rename:
            run = run._replace(notes=[*run.notes, view_limits.INTERRUPTED])
        has_written = run.is_last or bool(run.folder)
        try:
            if has_written:
                void = void or self._read_layers(run, workspace)
            if void is None and self._lent is not None and run.is_wanted:
                written = workspace.beneath if has_written else ()
                void = self._lent.note_reads(run, written)
            if void:
                return CollectedRun(void=void)
            return self._store(run, workspace, has_written)
        finally:
            if run.folder:
                empty_directory(workspace.path)

    def _store(
        self, run: FinishedRun, workspace: WorkspaceDirectory, has_written: bool
    ) -> CollectedRun:
        directory = self._directory
        changes = directory.changes(run, workspace) if has_written else None
        changes = changes or _unchanged(run)
        if changes is not None and run.is_last:
            changes, void = self._with_outside(run, changes, workspace)
            if void is not None:
                return CollectedRun(void=void)
        if changes is not None and run.writes is not None:
            top = self._session.job.index.scope.directory
            layers = workspace, self._outside.workspace
            changes = with_writing(changes, run.writes, top, *layers)
        capture = directory.capture_at(workspace.path)
        capture.root = self._outside.path
        return directory.store(run, changes, capture)

    def _has_outgrown_home(self, run: FinishedRun) -> bool:
        """Return whether a run has filled the node's disk with files for another."""
        is_at_home = self._way is Way.LOCAL and self._session.job.caller.is_here
        if not (run.has_lacked_room and run.is_last and is_at_home and self._is_whole):
            return False
        temporary = f"{self._directory.slot.folder}/tmp"
        return self._outside.is_written or bool(os.listdir(temporary))

    def _read_layers(
        self, run: FinishedRun, workspace: WorkspaceDirectory
    ) -> Void | None:
        """Complete the baseline of a workspace."""
        given = self._layers.entries if self._layers else workspace.lent
        if self._layers is not None:
            workspace.originals = self._layers.originals
        try:
            layer = UpperLayer(
                workspace.path,
                self._lowers,
                workspace.placed,
                given,
                is_served=self._lent.is_known_by_server if self._lent else None,
            )
            workspace.beneath = layer.beneath
            if run.is_last:
                lent = self._layers.lent if self._layers else workspace.lent
                self._session.job.written.update(lent.keys() & layer.beneath.keys())
            return None
        except OSError:
            return self._recorder.void or self._session.void_by_silence()

    def _with_outside(
        self, run: FinishedRun, changes: Changes, workspace: WorkspaceDirectory
    ) -> tuple[Changes, Void | None]:
        """Add the changes outside the directory; or say why the run is void."""
        job = self._session.job
        old = [e for e in changes.entries if e.base and e.kind is not Kind.DIRECTORY]
        is_rewritten = (
            e.kind is Kind.FILE and e.inode is not InodeFate.NEW for e in old
        )
        if len(old) > 1 and any(is_rewritten):
            job.rewrites_files = True
        try:
            outside = self._outside.read(job.index.scope, workspace, job.is_local)
        except OSError:
            return changes, self._recorder.void or self._session.void_by_silence()
        changes = joined(changes, outside.changes)
        if outside.void or not undelivered.removes_files(run, changes):
            return changes, outside.void
        left = self._left_behind(run, outside)
        return changes, undelivered.void_by_removal(run, left)

    def _left_behind(self, run: FinishedRun, outside: OutsideOutcome) -> Void | None:
        job = self._session.job
        if not self._is_whole:
            return undelivered.left_on_node(job, run)
        if undelivered.has_files(f"{self._directory.slot.folder}/tmp"):
            return Void(Lack.DIRECT, "TMPDIR")
        if outside.dropped:
            return Void(Lack.HOME, outside.dropped)
        return None if job.is_local else undelivered.left_in_memory(run)

    def discard(self) -> None:
        """Stop building, and remove the workspace."""
        self._leave()
        self._directory.discard()

    def _leave(self) -> None:
        if self._lent is not None:
            self._lent.close()
        self._session.leave()


def _as_typed(record: Record) -> str:
    return record.needs.typed or record.command


def _unchanged(run: FinishedRun) -> Changes | None:
    return Changes([], [], [], {}, [], {}) if run.is_wanted else None


def _direct_packages(scope: Scope) -> list[list[str]]:
    """Return the steps that let imports from a venv in the directory avoid the view."""
    top = scope.directory
    inside = (
        path
        for path in scope.prefixes
        if is_within(path, top) and path.endswith("/site-packages")
    )
    return [["bind if there", path, "directory" + path[len(top) :]] for path in inside]
