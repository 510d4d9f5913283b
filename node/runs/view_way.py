"""A run in a view: its workspace is the upper layer over the caller's directory."""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Callable, Iterable

from leoronic.inputs.handover import WAY_VARIABLE
from node.contents.delivery_notes import listed
from node.contents.filesystem import status_of
from node.contents.manifest import Entry, Item, Kind
from node.contents.repositories import root_of
from node.futures import LoopFuture
from node.running.interfaces import UNMOUNTED, Prepared, ViewEntry, Witness
from node.runs.placeholder_way import Amendment, GuardedRun, KnownJob, RunHost
from node.view import lending, upper_layers
from node.view.directory_index import Outer, ParentTask, Scope
from node.view.outside_files import OutsideFiles
from node.view.packs.usages import Usage, usage_of
from node.view.places import NODES_FOLDERS, is_within, is_within_any
from node.view.upper_layers import DirectoryLayer
from node.view.view_frames import Head
from node.view.view_process import ENDED, ViewProcess
from node.workspace.changes import Changes
from node.workspace.earlier_results import ReceivedResults
from node.workspace.layout import Layout
from node.workspace.result_capture import ResultCapture
from node.workspace.workspace_slots import WorkspaceSlot, WorkspaceSlots
from records.checks import flag, mapping, real, sequence, string
from records.compat import NamedTuple, Protocol
from records.ended import Lack
from records.needs import File
from records.record import Content, Record
from records.submitter import CATALOG_NAME, DIRECTORY_NAME
from records.ways import Way, way_of

if TYPE_CHECKING:
    from node.view.packs.priming import Priming

DIRECTORY_SCRATCH = "directory", "work"
ROOT_SCRATCH = "root", "root-work"
SET_ID_ERROR = re.compile(r"sudo: .*(?:uid|privileges)|\bsu: |must be (?:setuid|suid)")
OWNER_ERROR = re.compile(r"(?i)(?:owner|chown).*Invalid argument")  # of an unmapped id
CROSS_DEVICE_ERROR = re.compile(r"(?i)cross-device link|EXDEV")

with open(os.path.join(os.path.dirname(__file__), "../view/entering.py")) as _file:
    ENTERING = _file.read()


class Admission(NamedTuple):
    """A `begin` that was sent to a server. It serves one run after another."""

    request: Head
    answer: LoopFuture[Head]
    denials: int  # how many the server had reported before
    waited_s: float | None = None  # the server's count at the end of its last run


class Success(NamedTuple):
    """A run that has needed more programs than the trace of its grant had."""

    record: Record
    run: str
    trace: Content | None
    has_data: bool  # that this trace lacks too


class ViewHost(RunHost, Protocol):
    """What a run in a view needs besides; see view_keeper.py."""

    async def attach(self, run: ViewRun, job: KnownJob, way: Way) -> ViewProcess:
        """Return the server for a job, and pass its denials on. Raises OSError."""

    async def await_ready(self, server: ViewProcess) -> None:
        """Wait until a server has mounted its view. Raises OSError."""

    def admit(self, run: ViewRun, request: Head) -> Admission:
        """Have the server begin an attached run."""

    def detach(self, run: ViewRun, admission: Admission | None) -> None:
        """Undo `attach` and `admit`."""

    def prime(self, run: ViewRun, job: KnownJob, usage: Usage) -> Priming | None:
        """Start getting an attached run's packs, unless its job has them."""

    def watch(self, run: ViewRun, job: KnownJob, record: Record) -> None:
        """Learn from an attached run at home, if it is one of its job's first."""

    def trace(self, run: ViewRun, key: object, shown: str, success: Success) -> None:
        """Start a trace for an attached run, if its job is worth one."""


class ViewRun(GuardedRun):
    """A run in a full view or a directory view."""

    _inner = "/upper"  # The slot's folder also has what the overlays need.

    def __init__(
        self,
        slots: WorkspaceSlots,
        host: ViewHost,
        run_key: str,
        record: Record,
        witness: Witness,
    ) -> None:
        super().__init__(slots, host, run_key, record, witness)
        self.witness, self._views = witness, host
        self._grant = record.runs[run_key].detail
        self._way = way_of(self._grant)
        self._kind = self._way.value
        self._server: ViewProcess | None = None
        self._admission: Admission | None = None  # while the server knows this run
        self._scratch = self._lower = self._lower_root = ""
        self._has_dropped = False
        self._outside = OutsideFiles(self._files.contents)
        self._began_ns = time.time_ns()
        self._earlier: dict[str, Entry] = {}  # the results of earlier tasks
        self._staying: set[tuple[str, str, int]] = set()  # from `_looks`
        is_served = self._way is Way.FULL and "caller" in self._grant
        self._usage = usage_of(record) if is_served else None
        self._shown = ""  # where the server shows the directory
        self._fetched_s = 0.0  # in the waits that are over
        self._awaits_packs = False
        self._waits_since: float | None = None

    # --- before the run ---------------------------------------------------------------

    async def prepare(self) -> Prepared:
        """Build the workspace, and have the server show the caller's files."""
        job = await self._open_job()
        server = self._server = await self._views.attach(self, job, self._way)
        priming = self._views.prime(self, job, self._usage) if self._usage else None
        # The server gets ready meanwhile, unless it must know of earlier results.
        begun = None if self._record.needs.after else await self._begin(job)
        task = await super().prepare()
        assert self._slot is not None
        begun = begun or await self._begin(job)
        await self._views.await_ready(server)
        answer = await begun.answer
        if "error" in answer:
            self._admission = None
            self._witness.note(f"{UNMOUNTED}: {answer['error']}", Lack.NO_VIEW)
            return task
        if priming is not None:
            await self._await_packs(server, begun, priming)
        elif self._way is Way.LOCAL and job.caller.is_here:
            self._views.watch(self, job, self._record)
        await self._announce_lent(server, begun, self._slot.workspace.lent)
        self.waited_s = -(begun.waited_s or real(answer["waited"]))
        staying = mapping(answer["staying"])
        if staying:
            self._staying = await self._slot.thread.submit(_looks, staying.items())
        directory, machine = string(answer["directory"]), string(answer["machine"])
        self._shown, through = directory, f"/proc/{server.pid}/root"
        self._lower, self._lower_root = through + directory, through + machine
        store = self._files.contents.folder
        steps = lending.direct_steps(self._slot.workspace.lent, store, job.lent)
        steps.append(["overlay", directory, task.directory, "work", "directory"])
        if machine:
            steps.append(["overlay", machine, "outside", "root-work", "root"])
        if self._is_of_pool and self._way is Way.LOCAL:
            steps += _direct_packages(job.index.scope)
        submitter = self._record.needs.submitter
        if submitter is not None and self._way is Way.DIRECTORY:  # the node's own venv
            steps += (
                ["bind if there", to, f"directory/{at}"] for at, to in submitter.links
            )
        steps += [
            list(map(string, sequence(each))) for each in sequence(answer["steps"])
        ]
        scope = job.index.scope
        is_callers = self._way.has_callers_programs
        shown = scope.shown if is_callers else scope.directory
        variables = {**task.variables, "LEORONIC_WORKSPACE": shown, "PWD": shown}
        if is_callers:  # The directory is a mount, at which git would stop looking.
            variables.setdefault("GIT_DISCOVERY_ACROSS_FILESYSTEM", "1")
        if self._is_of_pool:
            variables[WAY_VARIABLE] = self._way.value
        return task._replace(
            directory=scope.directory,
            command=self._record.needs.typed or task.command,
            variables=variables,
            executables={} if is_callers else task.executables,
            view=ViewEntry(ENTERING, server.pid, self._scratch, steps, self._way),
            workspace=task.directory,
        )

    async def _begin(self, job: KnownJob) -> Admission:
        index, contents = self._record.needs.file(DIRECTORY_NAME), self._files.contents
        assert index is not None
        trace, trace_path = self._grant.get("trace"), ""
        if trace is not None and trace.digest not in contents.held:
            if "caller" not in self._grant:
                await self._views.find(File("", trace.digest, trace.size, 0), "")
                contents.release([trace.digest])
        if trace is not None and trace.digest in contents.held:
            trace_path = contents.path(trace.digest)
        if job.amendment.earlier is not self._earlier:
            job.amendment = Amendment(self._earlier)
        request = {
            "do": "begin",
            "job": f"{job.key} {self._kind} {job.amendment.key}",
            "index": contents.path(index.digest),
            "changes": job.amendment.rows,
            "trace": trace_path,
            "is_full": self._way is Way.FULL,
            "is_local": job.is_local,
        }
        self._admission = self._views.admit(self, request)
        return self._admission

    async def _await_packs(
        self, server: ViewProcess, begun: Admission, priming: Priming
    ) -> None:
        assert self._usage is not None
        self._awaits_packs = True
        self.on_waiting(True)
        about = {"job": begun.request["job"], "usage": self._usage.key}
        hints = {"folders": await priming.folders, "exact": priming.is_exact}
        server.send({"do": "expect", **hints, **about})
        await priming.done
        self._awaits_packs = False
        self.on_waiting(False)

    async def _announce_lent(
        self, server: ViewProcess, begun: Admission, lent: dict[str, Entry]
    ) -> None:
        if not lent:
            return
        files = {path: self._files.contents.path(e.digest) for path, e in lent.items()}
        with suppress(OSError):  # The server has ended, which voids the run.
            await server.ask({"do": "lend", "job": begun.request["job"], "at": files})

    async def _receive_outside(self, received: ReceivedResults) -> Iterable[Item]:
        if self._way is not Way.FULL:
            return await super()._receive_outside(received)
        assert self._slot is not None
        inherit, scope = self._outside.inherit, self._job.index.scope
        layout = await self._slot.thread.submit(inherit, received.outside, scope)
        self._notes = [*self._notes, *layout.notes]
        return layout.items.values()

    def _complete(self, layout: Layout) -> None:
        submitter = self._record.needs.submitter
        if submitter is not None:
            for path, _ in submitter.links:  # The environment itself is there.
                layout.drop(path)
        self._is_unsent_result, self._earlier = layout.is_unsent, layout.earlier
        if any(f.size >= lending.LENT_BYTES_MIN for f in self._record.needs.files):
            job = self._job
            lending.lend(layout, job.index, self._files.contents, job.written)

    def _build(self, slot: WorkspaceSlot, make_layout: Callable[[], Layout]) -> None:
        workspace, is_new = slot.workspace, not slot.is_noted
        self._scratch = scratch = slot.folder
        super()._build(slot, make_layout)
        workspace.set_top_mode(self._job.index.mode | 0o700)
        is_full = self._way is Way.FULL
        if is_new:
            for name in DIRECTORY_SCRATCH + ROOT_SCRATCH * is_full:
                os.mkdir(f"{scratch}/{name}")
        if is_full:
            self._outside.build(f"{scratch}/outside", self._is_cancelled)
        if not self._earlier:
            upper_layers.seal_complete(
                workspace.path, workspace.placed, self._job.index
            )

    # --- during and after the run -----------------------------------------------------

    def belongs_to(self, view_key: object) -> bool:
        """Return whether the server knows this run's job by a key."""
        admission = self._admission
        return admission is not None and view_key == admission.request["job"]

    def on_waiting(self, is_waiting: bool) -> None:
        """Learn whether its job is waiting for the caller's files now."""
        self._fetched_s = self.fetching_s()
        is_waiting = is_waiting or self._awaits_packs
        self._waits_since = time.monotonic() if is_waiting else None

    def fetching_s(self) -> float:
        """Return how long it has waited for its caller's files and programs so far."""
        since = self._waits_since
        return self._fetched_s + (0.0 if since is None else time.monotonic() - since)

    def as_parent(self, lasting_id: str) -> ParentTask | None:
        """Return what it hands down to the tasks that it adds on this node."""
        index, needs = self._job.index, self._record.needs
        if needs.submitter is None or not self._way.has_callers_programs:
            return None
        first = index.outer or index
        claim = first.scope, first.signature, self._job.since_ns
        outer = Outer(*claim, index.scope.directory, lasting_id)
        return ParentTask(outer, needs.submitter, needs.file(CATALOG_NAME))

    def drain(self) -> None:
        """Take note of all that the server has reported."""
        if self._server is not None:
            self._server.receive()

    async def settle(self, has_succeeded: bool, errors: str) -> None:
        """Hear the last denials, read the upper layers, and perhaps start a trace."""
        assert self._slot is not None
        if self._admission is None:
            return self._leave()
        try:
            ended, layers = self._end(has_succeeded and not self._witness.lack), None
            if not self._witness.lack:  # The server answers meanwhile.
                layers = self._slot.thread.submit(self._read_layers, self._slot)
            answer = await ended
            waited_s = real(answer["waited"])
            lacks_programs = self._compare_with_trace(answer)
            self.waited_s += waited_s
            self._admission = self._admission._replace(waited_s=waited_s)
            await self._look_for_signs(has_succeeded, errors)
            if layers is not None and not self._witness.lack:
                changed = await layers
                if changed:
                    why = f"it changes {changed}, which is outside the directory"
                    self._witness.note(why, Lack.HOME)
            if has_succeeded and lacks_programs and not self._witness.lack:
                self._start_trace(self._admission)
        except OSError:
            is_open = self._server is not None and self._server.is_open
            why = f"{self._record.adder} does not answer" if is_open else ENDED
            self._witness.note(why, Lack.CALLER if is_open else Lack.SERVER)
        finally:
            self._leave()

    def _end(self, has_succeeded: bool) -> LoopFuture[Head]:
        assert self._server is not None and self._admission is not None
        job = self._admission.request["job"]
        usage = self._usage if has_succeeded else None
        return self._server.ask({"do": "end", "job": job, "usage": usage})

    def _leave(self) -> None:
        admission, self._admission = self._admission, None
        self.on_waiting(False)
        self._views.detach(self, admission)

    async def _look_for_signs(self, has_succeeded: bool, errors: str) -> None:
        sign = ""
        if SET_ID_ERROR.search(errors) and os.geteuid():
            sign = "a set-id program"
        elif not has_succeeded and CROSS_DEVICE_ERROR.search(errors):
            sign = "a cross-device error"
        elif not has_succeeded and OWNER_ERROR.search(errors):
            sign = "a change of owner"
        if sign and self._way is Way.FULL:
            self.difference = f"{sign} in a view"
        elif sign:
            assert self._slot is not None
            scope, why = self._job.index.scope, f"it met {sign} in a view"
            written = ""
            if self._way is Way.LOCAL:
                written = await self._slot.thread.submit(
                    _written, scope, self._began_ns
                )
            if written:  # That was real, and another run would do it again.
                why += f", after it had written to {scope.shown_path(written)}"
            self._witness.note(why, Lack.VERSION if written else Lack.NO_VIEW)

    def _read_layers(self, slot: WorkspaceSlot) -> str:
        """In the thread: return a path outside that the run has changed, or ''."""
        workspace, scope = slot.workspace, self._job.index.scope
        placed, lent = workspace.placed, workspace.lent
        directory = DirectoryLayer(workspace.path, self._lower, placed, lent)
        workspace.beneath = directory.beneath
        self._job.written.update(lent.keys() & directory.beneath.keys())
        if self._way is not Way.FULL:
            return ""
        layer = self._outside.read(self._lower_root, scope)
        if layer.dropped:
            paths = listed([scope.shown_path(path) for path in layer.dropped])
            self._notes = [*self._notes, f"what it wrote to {paths} was dropped"]
            self._has_dropped = True
        now = _looks(each[:2] for each in self._staying)
        folders = listed(sorted({folder for _, folder, _ in now - self._staying}))
        if folders:
            node = self._grant.get("node")
            self._notes = [*self._notes, f"what it wrote to {folders} stays on {node}"]
        return layer.changed and scope.shown_path(layer.changed)

    def _result(self, changes: Changes, capture: ResultCapture) -> Changes:
        assert self._slot is not None
        changes, given = super()._result(changes, capture), self._record.needs.workspace
        changes = self._outside.added_to(changes, self._slot.workspace)
        capture.root = self._outside.path
        if self._has_dropped and given and given.mirror:
            kept = _without_mirrored(changes.entries)
            if kept != changes.entries:
                self._notes = [*self._notes, "so --mirror has removed nothing"]
                return changes._replace(entries=kept)
        return changes

    def _compare_with_trace(self, answer: Head) -> bool:
        """Note whether the grant's trace would do; return whether it lacks programs."""
        if self._way is Way.LOCAL:
            return False
        has_data, has_programs = map(flag, sequence(answer["gaps"]))
        trace = self._grant.get("trace")
        # Another trace may have been made during this run, and so have its data.
        may_lack_data = has_data or flag(answer["has_read_data"])
        if trace is None:
            self.is_untraced = may_lack_data
            return True
        if answer["in"] != self._files.contents.path(trace.digest):
            return not may_lack_data
        self.is_untraced, self.is_covered = has_data, not (has_data or has_programs)
        return has_programs

    def _start_trace(self, admission: Admission) -> None:
        record, submitter = self._record, self._record.needs.submitter
        is_wanted = submitter and submitter.wants_trace and "caller" in self._grant
        # A pool holds its other tasks back until it knows how long the first take.
        has_more = self._is_of_pool or self._files.expects_more(record)
        if is_wanted and record.label and has_more:
            success = Success(
                record, self._key, self._grant.get("trace"), self.is_untraced
            )
            self._views.trace(self, admission.request["job"], self._shown, success)

    def discard(self) -> None:
        """Stop building, and remove the workspace."""
        self._leave()
        super().discard()


def _direct_packages(scope: Scope) -> list[list[str]]:
    """Return the steps that let imports from a venv in the directory avoid the view."""
    top = scope.directory
    inside = (
        path
        for path in scope.prefixes
        if is_within(path, top) and path.endswith("/site-packages")
    )
    return [["bind if there", path, "directory" + path[len(top) :]] for path in inside]


def _without_mirrored(entries: list[Entry]) -> list[Entry]:
    """Leave out the removals, except those within a repository that remains."""
    gone = {"", *(entry.path for entry in entries if entry.kind is Kind.REMOVED)}
    return [e for e in entries if e.path not in gone or root_of(e.path) not in gone]


def _looks(paths: Iterable[tuple[str, object]]) -> set[tuple[str, str, int]]:
    """Add the time of the last change to each item of MountPlan.staying."""
    found = ((path, string(folder), status_of(path)) for path, folder in paths)
    return {
        (path, folder, now.st_ctime_ns if now else 0) for path, folder, now in found
    }


def _written(scope: Scope, since_ns: int) -> str:
    """Return a named path outside the directory that has changed, or ''."""
    for path in (*scope.written, *scope.named):
        now = None if is_within_any(path, NODES_FOLDERS) else status_of(path)
        if now is not None and now.st_ctime_ns >= since_ns:
            return path
    return ""
