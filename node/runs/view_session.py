"""The messages that a batch exchanges with the server of its view."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Callable, Mapping, Sequence

from node.contents.manifest import Entry
from node.running.interfaces import UNMOUNTED, FinishedRun, GrantedRun, LackRecorder
from node.runs.lacks import void_by_denial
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
from records.submitter import DIRECTORY_NAME
from records.ways import Way, has_whole_tree, way_of

if TYPE_CHECKING:
    from node.view.server_messages import (
        BeginAnswer,
        BeginRequest,
        EndAnswer,
        EndRequest,
        ExpectAnnouncement,
        LendRequest,
    )
    from node.view.worker.pack_fetch import PackFetch


class ViewReport(NamedTuple):
    """What the server says about the runs that have ended since it was last asked."""

    waited_s: float = 0.0  # for the caller's files, at most
    is_untraced: bool = False  # see Detail
    is_covered: bool = False  # see Detail
    lacks_programs: bool = False  # They used programs that the grant's trace lacks.
    whole: tuple[str, ...] | None = None  # see Detail


class ViewSession:
    """One batch's connection to the server of its view.

    Call `attach`, `begin` and `enter` before the runs, `report_end` whenever some have
    ended, and `leave` at last. The first run's grant stands for the whole batch.
    """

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
        self.is_whole = has_whole_tree(run.record.needs, run.record.runs[run.key])
        submitter = run.record.needs.submitter
        self.caller = submitter.node if submitter else ""
        self.compiles = submitter is not None and submitter.lacks_neighbours
        self._may_gain_rights = not (
            submitter and (submitter.is_tools_only or submitter.is_pool)
        )
        self.is_unsent_result: Callable[[str], bool] = lambda path: False
        self.on_opened: Callable[[Sequence[str]], None] = lambda paths: None
        self.in_parts: Mapping[str, Entry] = {}  # the divisible inputs not stored here
        self.sent_begin: SentBegin | None = None  # while the server knows this batch
        is_served = self.way is Way.FULL and "caller" in self.grant
        self._usage = usage_of(run.record) if is_served else None
        self._pack_fetch: PackFetch | None = None
        self._shown = ""  # where the server shows the directory
        self._counted_s = 0.0  # the `waited` of the server's latest answer
        self._fetched_s = 0.0  # the total length of the waits that are over
        self._awaits_packs = False
        self._is_stranded = False  # Such a wait counts towards its timeout.
        self._waits_since: float | None = None

    # --- before the runs --------------------------------------------------------------

    async def attach(self) -> None:
        """Find the job and its server, and start getting its packs."""
        job = self.job = await self._views.job_of(self._record, self._key)
        self.server = await self._views.attach(self, job, self.way)
        if self._usage:
            self._pack_fetch = self._views.fetch_packs(self, job, self._usage)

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
                contents.use.release([trace.digest])
        if trace is not None and trace.digest in contents.held:
            trace_path = contents.path(trace.digest)
        if job.amendment.earlier is not earlier:
            job.amendment = Amendment(earlier)
        submitter = self._record.needs.submitter
        request: BeginRequest = {
            "do": "begin",
            "job": f"{job.key} {self.way.value} {self.is_whole} {job.amendment.key}",
            "index": contents.path(index.digest),
            "changes": job.amendment.rows,
            "trace": trace_path,
            "is_full": self.is_whole,
            "is_local": job.is_local,
            "is_at_home": job.caller.is_here,
            "since": job.since_ns,
            "salt": submitter.listed_us if submitter else 1,
            "has_label": bool(self._record.label),
            "series": series_of(self._record),
            "may_gain_rights": self._may_gain_rights,
        }
        self.sent_begin = self._views.send_begin(self, request)

    async def enter(self, lent: Mapping[str, Entry]) -> BeginAnswer | None:
        """Wait until the view is ready; return its plan, or None if the run is void."""
        sent_begin = self.sent_begin
        assert sent_begin is not None
        await self._views.await_ready(self.server)
        answer = await sent_begin.answer
        if "error" in answer:
            self.sent_begin = None
            self.recorder.note(f"{UNMOUNTED}: {answer['error']}", Lack.MOUNT)
            return None
        if self._pack_fetch is not None:
            await self._await_packs(sent_begin, self._pack_fetch)
        elif self.way is Way.LOCAL and self.job.caller.is_here:
            self._views.watch(self, self.job, self._record)
        self._shown = answer["directory"]
        await self._lend(sent_begin.request["job"], lent)
        self._counted_s = sent_begin.waited_s or answer["waited"]
        return answer

    async def _lend(self, job: str, lent: Mapping[str, Entry]) -> None:
        """Tell the server where those lent inputs are that it does not know yet."""
        stored = self.job.stored
        told = self.job.told.setdefault((self.server.pid, self._shown), {})
        untold = {p: stored[p] for p in lent if stored.get(p) != told.get(p)}
        if untold:
            request: LendRequest = {"do": "lend", "job": job, "at": untold}
            with suppress(OSError):  # The server has ended, which voids the run.
                await self.server.ask(request)
                told.update(untold)

    async def _await_packs(self, sent_begin: SentBegin, pack_fetch: PackFetch) -> None:
        """Pass the caller's hints to the server, and wait for the job's packs."""
        assert self._usage is not None
        self._awaits_packs = True
        self.on_waiting(True)
        folders = await pack_fetch.folders
        message: ExpectAnnouncement = {
            "do": "expect",
            "folders": folders,
            "exact": pack_fetch.is_exact,
            "job": sent_begin.request["job"],
            "usage": self._usage.key,
        }
        self.server.send(message)
        await pack_fetch.done
        self._awaits_packs = False
        self.on_waiting(False)

    # --- during the runs --------------------------------------------------------------

    def on_denied(self, why: str, path: str) -> None:
        """Void the last run, because the caller has not supplied a path."""
        scope = self.job.index.scope
        is_unsent = self.is_unsent_result
        void = void_by_denial(why, path, self._record, scope, is_unsent, self.way)
        self.job.is_outdated |= why == TOUCHED
        self.recorder.note(void.what, void.kind)

    def belongs_to(self, view_key: str) -> bool:
        """Return whether a key is the server's name for this batch's job."""
        sent_begin = self.sent_begin
        return sent_begin is not None and view_key == sent_begin.request["job"]

    def on_stranded(self) -> None:
        """Learn that it has to wait for a caller that does not answer."""
        self.job.is_outdated = self._is_stranded = True
        self.on_waiting(True)

    def on_waiting(self, is_waiting: bool) -> None:
        """Learn whether its job is waiting for the caller's files now."""
        self._fetched_s = self.fetching_s()
        self._is_stranded &= is_waiting
        is_waiting = (is_waiting and not self._is_stranded) or self._awaits_packs
        self._waits_since = time.monotonic() if is_waiting else None

    def fetching_s(self) -> float:
        """Return how long the batch has waited for the caller's files so far."""
        since = self._waits_since
        return self._fetched_s + (0.0 if since is None else time.monotonic() - since)

    def as_parent(self, lasting_id: str) -> ParentTask | None:
        """Return what a task inherits if the running task adds it on this node."""
        index = self.job.index
        needs = self._record.needs
        if needs.submitter is None or not self.way.has_callers_programs:
            return None
        first = index.outer or index
        outer = OuterScope(
            scope=first.scope,
            signature=first.signature,
            since_ns=self.job.since_ns,
            directory=index.scope.directory,
            holder=lasting_id,
        )
        return ParentTask(outer, needs.submitter)

    # --- after them -------------------------------------------------------------------

    async def report_end(self, has_succeeded: bool) -> ViewReport:
        """Tell the server that runs have ended, and return its report on them.

        All their denials arrive before this returns. Raises OSError if the server has
        ended.
        """
        assert self.sent_begin is not None
        request: EndRequest = {
            "do": "end",
            "job": self.sent_begin.request["job"],
            "usage": self._usage if has_succeeded else None,
            "in parts": list(self.in_parts),
        }
        answer = await self.server.ask(request)
        before_s = self._counted_s
        self._counted_s = answer["waited"]
        self.sent_begin = self.sent_begin._replace(waited_s=self._counted_s)
        report = self._with_coverage(answer, ViewReport(self._counted_s - before_s))
        if not self.in_parts:
            return report
        whole = {self.in_parts[p]: key for p, key in answer["whole"].items()}
        for entry, key in whole.items():
            if self._files.expects_more(self._record):
                await self._views.assemble(entry, key, self.job.caller.node)
        return report._replace(whole=tuple(entry.digest for entry in whole))

    def _with_coverage(self, answer: EndAnswer, report: ViewReport) -> ViewReport:
        """Add to a report whether the grant's trace has all that the runs used."""
        if self.way is Way.LOCAL:
            return report
        has_data, has_programs = answer["gaps"]
        trace = self.grant.get("trace")
        # Another trace may have been made during this run, and so have its data.
        may_lack_data = has_data or answer["has_read_data"]
        if trace is None:
            return report._replace(is_untraced=may_lack_data, lacks_programs=True)
        if answer["in"] != self._files.contents.path(trace.digest):
            return report._replace(lacks_programs=not may_lack_data)
        is_covered = not (has_data or has_programs)
        return ViewReport(
            waited_s=report.waited_s,
            is_untraced=has_data,
            is_covered=is_covered,
            lacks_programs=has_programs,
        )

    def void_by_silence(self) -> Void:
        """Return why runs are void if the server cannot tell what they did."""
        if self.server.is_open:
            return Void(Lack.CALLER, f"{self._record.adder} does not answer")
        return Void(Lack.SERVER, ENDED)

    def start_trace(self, run: FinishedRun, is_untraced: bool) -> None:
        """Have a trace made after a success, if its job is worth one."""
        record = run.record
        submitter = record.needs.submitter
        if not (submitter and submitter.wants_trace and "caller" in self.grant):
            return
        has_more = submitter.is_pool or self._files.expects_more(record)
        if record.label and has_more and self.sent_begin is not None:
            success = UntracedRun(record, run.key, self.grant.get("trace"), is_untraced)
            self._views.trace(
                self, self.sent_begin.request["job"], self._shown, success
            )

    def leave(self) -> None:
        """Undo `attach` and `begin`."""
        sent_begin = self.sent_begin
        self.sent_begin = None
        self.on_waiting(False)
        self._views.detach(self, sent_begin)
