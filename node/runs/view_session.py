"""A batch's dealings with the server of its view, from `begin` to `leave`."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Callable, Mapping

from node.contents.manifest import Entry
from node.running.interfaces import UNMOUNTED, FinishedRun, GrantedRun, LackRecorder
from node.runs.lacks import void_by_denial
from node.software import system
from node.view.directory_index import OuterScope, ParentTask
from node.view.entries import TOUCHED
from node.view.packs.usages import usage_of
from node.view.worker.known_jobs import Amendment, KnownJob
from node.view.worker.view_keeper import SentBegin, ViewKeeper
from node.view.worker.view_parts import UntracedRun
from node.view.worker.view_process import ENDED, ViewProcess
from records.compat import NamedTuple
from records.ended import Lack, Void
from records.needs import File
from records.series import series_of
from records.submitter import CATALOG_NAME, DIRECTORY_NAME
from records.ways import Way, way_of

if TYPE_CHECKING:
    from node.view.server_messages import (
        BeginAnswer,
        BeginRequest,
        EndAnswer,
        EndRequest,
        ExpectNotice,
        LendRequest,
    )
    from node.view.worker.pack_fetch import PackFetch


class ViewReport(NamedTuple):
    """What the server says about the runs that have ended since it was last asked."""

    waited_s: float = 0.0  # for the caller's files, at most
    is_untraced: bool = False  # see Detail
    is_covered: bool = False  # likewise
    lacks_programs: bool = False  # the trace of their grant does
    whole: tuple[str, ...] | None = None  # see Detail


class ViewSession:
    """The first run's grant stands for the whole batch."""

    job: KnownJob
    server: ViewProcess

    def __init__(
        self, views: ViewKeeper, run: GrantedRun, recorder: LackRecorder
    ) -> None:
        self._views = views
        self._files = views.slots.files
        self.recorder = recorder
        self._key, self._record = run
        self.grant = run.record.runs[run.key].detail
        self.way = way_of(self.grant)
        submitter = run.record.needs.submitter
        self.caller = submitter.node if submitter else ""
        self.compiles = submitter is not None and submitter.lacks_neighbours
        self._may_gain_rights = not (
            submitter and (submitter.is_tools_only or submitter.monitors_itself)
        )
        self.is_unsent_result: Callable[[str], bool] = lambda path: False
        self.in_parts: Mapping[str, Entry] = {}  # the divisible inputs that it lacks
        self.admission: SentBegin | None = None  # while the server knows this batch
        is_served = self.way is Way.FULL and "caller" in self.grant
        self._usage = usage_of(run.record) if is_served else None
        self._pack_fetch: PackFetch | None = None
        self._shown = ""  # where the server shows the directory
        self._counted_s = 0.0  # the server's count of waiting, when it was last asked
        self._fetched_s = 0.0  # in the waits that are over
        self._awaits_packs = False
        self._waits_since: float | None = None

    # --- before the runs --------------------------------------------------------------

    async def attach(self) -> None:
        """Find the job and its server, and start getting its packs."""
        job = self.job = await self._views.job_of(self._record, self._key)
        self.server = await self._views.attach(self, job, self.way)
        if self._usage:
            self._pack_fetch = self._views.prime(self, job, self._usage)

    async def begin(self, earlier: Mapping[str, Entry]) -> None:
        """Ask the server to show the directory, with the results of earlier tasks."""
        index = self._record.needs.file(DIRECTORY_NAME)
        contents = self._files.contents
        assert index is not None
        job = self.job
        trace = self.grant.get("trace")
        trace_path = ""
        if trace is not None and trace.digest not in contents.held:
            if "caller" not in self.grant:
                await self._views.find(File("", trace.digest, trace.size, 0), "")
                contents.release([trace.digest])
        if trace is not None and trace.digest in contents.held:
            trace_path = contents.path(trace.digest)
        if job.amendment.earlier is not earlier:
            job.amendment = Amendment(earlier)
        request: BeginRequest = {
            "do": "begin",
            "job": f"{job.key} {self.way.value} {job.amendment.key}",
            "index": contents.path(index.digest),
            "changes": job.amendment.rows,
            "trace": trace_path,
            "is_full": self.way is Way.FULL,
            "is_local": job.is_local,
            "since": job.since_ns,
            "has_label": bool(self._record.label),
            "series": series_of(self._record),
            "may_gain_rights": self._may_gain_rights,
            "native_code": self._required_code(),
        }
        self.admission = self._views.admit(self, request)

    def _required_code(self) -> str:
        """Return the only architecture whose programs the runs may read, if any.

        missing_programs.py examines the programs that were sent, but a view shows
        others too.
        """
        submitter = self._record.needs.submitter
        if (
            not submitter
            or submitter.is_for_one_machine
            or self.way is not Way.DIRECTORY
        ):
            return ""
        is_foreign = not submitter.has_architecture(system.architecture())
        return system.native_code() if is_foreign and submitter.runs_files else ""

    async def enter(self, lent: Mapping[str, Entry]) -> BeginAnswer | None:
        """Wait until the view is ready; return its plan, or None if the run is void."""
        begun = self.admission
        assert begun is not None
        await self._views.await_ready(self.server)
        answer = await begun.answer
        if "error" in answer:
            self.admission = None
            self.recorder.note(f"{UNMOUNTED}: {answer['error']}", Lack.NO_VIEW)
            return None
        if self._pack_fetch is not None:
            await self._await_packs(begun, self._pack_fetch)
        elif self.way is Way.LOCAL and self.job.caller.is_here:
            self._views.watch(self, self.job, self._record)
        self._shown = answer["directory"]
        await self._lend(begun.request["job"], lent)
        self._counted_s = begun.waited_s or answer["waited"]
        return answer

    async def _lend(self, job: str, lent: Mapping[str, Entry]) -> None:
        stored = self.job.stored
        told = self.job.told.setdefault((self.server.pid, self._shown), {})
        news = {p: stored[p] for p in lent if stored.get(p) != told.get(p)}
        if news:
            request: LendRequest = {"do": "lend", "job": job, "at": news}
            with suppress(OSError):  # The server has ended, which voids the run.
                await self.server.ask(request)
                told.update(news)

    async def _await_packs(self, begun: SentBegin, pack_fetch: PackFetch) -> None:
        assert self._usage is not None
        self._awaits_packs = True
        self.on_waiting(True)
        folders = await pack_fetch.folders
        notice: ExpectNotice = {
            "do": "expect",
            "folders": folders,
            "exact": pack_fetch.is_exact,
            "job": begun.request["job"],
            "usage": self._usage.key,
        }
        self.server.send(notice)
        await pack_fetch.done
        self._awaits_packs = False
        self.on_waiting(False)

    # --- during the runs --------------------------------------------------------------

    def on_denied(self, why: str, path: str) -> None:
        """Void the last run, because the caller has not supplied a path."""
        scope = self.job.index.scope
        is_unsent = self.is_unsent_result
        kind, what = void_by_denial(why, path, self._record, scope, is_unsent, self.way)
        self.job.is_outdated |= why == TOUCHED
        self.recorder.note(what, kind)

    def belongs_to(self, view_key: str) -> bool:
        """Return whether the server knows its job by a key."""
        admission = self.admission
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
        index = self.job.index
        needs = self._record.needs
        if needs.submitter is None or not self.way.has_callers_programs:
            return None
        first = index.outer or index
        claim = first.scope, first.signature, self.job.since_ns
        outer = OuterScope(*claim, index.scope.directory, lasting_id)
        return ParentTask(outer, needs.submitter, needs.file(CATALOG_NAME))

    # --- after them -------------------------------------------------------------------

    async def account(self, has_succeeded: bool) -> ViewReport:
        """Hear the last denials. Raises OSError if the server has ended."""
        assert self.admission is not None
        request: EndRequest = {
            "do": "end",
            "job": self.admission.request["job"],
            "usage": self._usage if has_succeeded else None,
            "in parts": list(self.in_parts),
        }
        answer = await self.server.ask(request)
        before_s = self._counted_s
        self._counted_s = answer["waited"]
        self.admission = self.admission._replace(waited_s=self._counted_s)
        account = self._compared(answer, ViewReport(self._counted_s - before_s))
        if not self.in_parts:
            return account
        whole = {self.in_parts[p]: key for p, key in answer["whole"].items()}
        for entry, key in whole.items():
            if self._files.expects_more(self._record):
                await self._views.assemble(entry, key)
        return account._replace(whole=tuple(entry.digest for entry in whole))

    def _compared(self, answer: EndAnswer, account: ViewReport) -> ViewReport:
        """Add whether the grant's trace would do."""
        if self.way is Way.LOCAL:
            return account
        has_data, has_programs = answer["gaps"]
        trace = self.grant.get("trace")
        # Another trace may have been made during this run, and so have its data.
        may_lack_data = has_data or answer["has_read_data"]
        if trace is None:
            return account._replace(is_untraced=may_lack_data, lacks_programs=True)
        if answer["in"] != self._files.contents.path(trace.digest):
            return account._replace(lacks_programs=not may_lack_data)
        is_covered = not (has_data or has_programs)
        return ViewReport(account.waited_s, has_data, is_covered, has_programs)

    def void_by_silence(self) -> Void:
        """Return what runs have lacked if the server cannot tell what they did."""
        if self.server.is_open:
            return Void(Lack.CALLER, f"{self._record.adder} does not answer")
        return Void(Lack.SERVER, ENDED)

    def start_trace(self, run: FinishedRun, is_untraced: bool) -> None:
        """Have a trace made after a success, if its job is worth one."""
        record = run.record
        submitter = run.record.needs.submitter
        if not (submitter and submitter.wants_trace and "caller" in self.grant):
            return
        has_more = submitter.has_open_job or self._files.expects_more(record)
        if record.label and has_more and self.admission is not None:
            success = UntracedRun(record, run.key, self.grant.get("trace"), is_untraced)
            self._views.trace(self, self.admission.request["job"], self._shown, success)

    def leave(self) -> None:
        """Undo `attach` and `begin`."""
        admission = self.admission
        self.admission = None
        self.on_waiting(False)
        self._views.detach(self, admission)
