"""One node's views: its jobs, their servers, and the requests between them.

A node imports this module when it first needs a view, or is asked for a file.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Callable, Sequence

from node.contents.manifest import Entry
from node.futures import NEVER, LoopFuture, spawn
from node.kernel import processes
from node.kernel.mounts import have_mounts_changed, mounts_version
from node.running.interfaces import LackRecorder
from node.view import abilities
from node.view.caller.file_service import HOME, FileService
from node.view.chunk_cache import ChunkCache, inflate
from node.view.directory_index import DirectoryIndex, ParentTask, read_index
from node.view.entries import AWAY, CHUNK_BYTES
from node.view.packs.usages import Usage, usage_of
from node.view.worker.caller_link import NO_ANSWER, CallerLink, JobClaim
from node.view.worker.known_jobs import KnownJob, Neighbours
from node.view.worker.unmounts import UnmountWatch
from node.view.worker.view_parts import UntracedRun, ViewParts
from node.view.worker.view_process import ENDED, ViewProcess
from records.checks import sequence, string
from records.compat import NamedTuple, Protocol
from records.ended import Lack
from records.needs import File
from records.noted_disks import Disks
from records.record import Record
from records.submitter import DIRECTORY_NAME
from records.tickets import read_ticket
from records.ways import Way

if TYPE_CHECKING:
    from node.view.server_messages import (
        BeginAnswer,
        BeginRequest,
        CallerRequest,
        DenialAnnouncement,
        ErrorAnswer,
        ServerEvent,
    )
    from node.view.worker.pack_fetch import PackFetch
    from node.view.worker.trace_maker import TraceMaker

WATCHED_RUNS = 3  # So many of a job's runs at home are sampled for its packs.
WATCH_S = 0.04  # Sampling begins this long after a run's start.
IDLE_S = 10.0  # after its last run, a view ends
COMPILER_IDLE_S = 45.0  # instead, with another machine's compiler: a build has pauses
JOB_S = 600.0  # after the last start of a run, the jobs are forgotten
JOBS_MAX = 8  # that are remembered besides those with runs
USAGES_MAX = 32  # whose packs a server is known to have


class SentBegin(NamedTuple):
    """A `begin` that was sent to a server. It serves one run after another."""

    request: BeginRequest
    answer: LoopFuture[BeginAnswer | ErrorAnswer]
    news: int  # how many denials and used files the server had reported before
    waited_s: float | None = None  # the server's `waited` after its last run


class BatchInView(Protocol):
    """A batch of runs in a view; see node/runs/view_session.py."""

    caller: str  # the lasting id of its submitter
    compiles: bool
    recorder: LackRecorder
    on_opened: Callable[[Sequence[str]], None]  # has files checked for locks

    def belongs_to(self, view_key: str) -> bool:
        """Return whether a key is the server's name for this batch's job."""

    def on_denied(self, why: str, path: str) -> None:
        """Learn that the caller has not supplied a path."""

    def on_stranded(self) -> None:
        """Learn that it has to wait for a caller that does not answer."""

    def on_waiting(self, is_waiting: bool) -> None:
        """Learn whether its job is waiting for the caller's files now."""

    def as_parent(self, lasting_id: str) -> ParentTask | None:
        """Return what a task inherits if the running task adds it on this node."""


class ServedJob:
    """What a node remembers about a job that one server shows.

    It does not refer to the job's index, which is large.
    """

    def __init__(self, job: KnownJob) -> None:
        self.ask = job.ask
        self.has_packs = False
        self.watched_runs = 0

    def on_packs_fetched(self) -> None:
        """Learn that the server has its packs."""
        self.has_packs = True


class CallersView:
    """The server for one caller, and its runs.

    The `begin` of a run that has ended serves the next run that would ask the same,
    unless the server has had news: it may then get a fresh mirror, or more to watch.
    """

    def __init__(
        self, parts: ViewParts, ids: tuple[int, int], on_end: Callable[[], object]
    ) -> None:
        self.runs: dict[BatchInView, str] = {}  # each with the key of its job
        self.jobs: dict[str, ServedJob] = {}  # by key; the most recently used last
        self.pack_fetches: dict[str, PackFetch] = {}  # by usage
        self.makers: dict[str, TraceMaker] = {}  # by where their jobs are shown
        self.idle_s = IDLE_S
        self._spare: list[SentBegin] = []
        self._news = 0
        self._on_end = on_end
        self.mounts_version = mounts_version()
        self.process = parts.servers.start(ids, self._on_message)
        self._loop = parts.loop
        self._unmounts = UnmountWatch(parts.loop, self.process.pid, self._on_disk_kept)
        self._keeps_disk = False

    def end_if_idle(self) -> None:
        """Unless the server has work, let it end after a while."""
        if not (self.runs or any(maker.is_busy for maker in self.makers.values())):
            idle_s = 0.0 if self._keeps_disk else self.idle_s
            self._loop.timers[self.process.close] = self._loop.clock() + idle_s

    def _on_disk_kept(self) -> None:
        """Write out what the unmount has not, and release the disk soon."""
        self._keeps_disk = True
        if self.runs:
            self._loop.in_thread(os.sync)
        self.end_if_idle()

    def attach(self, run: BatchInView, job: KnownJob) -> None:
        """Add a run, and forget the jobs that the server has long dropped."""
        self.runs[run] = job.key
        self.jobs[job.key] = self.jobs.pop(job.key, ServedJob(job))
        running = set(self.runs.values())
        for key in [key for key in self.jobs if key not in running][:-JOBS_MAX]:
            del self.jobs[key]
        for usage in list(self.pack_fetches)[:-USAGES_MAX]:
            del self.pack_fetches[usage]

    def send_begin(self, request: BeginRequest) -> SentBegin:
        """Have the server begin a run."""
        if self._spare and self._spare[-1].request == request:
            return self._spare.pop()
        self._leave_spare()
        return SentBegin(request, self.process.ask(request), self._news)

    def release(self, sent_begin: SentBegin) -> None:
        """Undo `send_begin`."""
        if sent_begin.waited_s is not None and sent_begin.news == self._news:
            self._spare.append(sent_begin)
        else:
            self._send_leave(sent_begin)

    def _leave_spare(self) -> None:
        while self._spare:
            self._send_leave(self._spare.pop())

    def _send_leave(self, sent_begin: SentBegin) -> None:
        self.process.send({"do": "leave", "job": sent_begin.request["job"]})

    def _on_message(self, event: ServerEvent | None) -> None:
        if event is None:
            self._unmounts.close()
            self._on_end()
            for run in list(self.runs):
                run.recorder.note(ENDED, Lack.SERVER)
        elif "request" in event:
            spawn(self._pass_on(event))
        elif "waiting" in event:
            for run in self.runs:
                run.on_waiting(any(map(run.belongs_to, event["waiting"])))
        elif "used" in event:
            self._on_news()
            for run in list(self.runs):
                if run.recorder.parent_pid in event["pids"]:
                    run.on_opened([event["used"]])
        else:
            self._on_news()
            waits = event["denied"] == AWAY and self._lets_wait(event)
            if not waits and event["pids"] is not None:
                self._on_denied(event)
            self.process.send_answer(event["number"], {"waits": waits}, b"")

    def _on_news(self) -> None:
        self._news += 1
        self._leave_spare()

    def _lets_wait(self, denial: DenialAnnouncement) -> bool:
        """Return whether a request is to wait for the caller, for a run that must.

        Inside the kernel, its job's other runs would queue up behind that request, so
        they are repeated with mirrors of their own.
        """
        runs = [run for run in self.runs if run.belongs_to(denial["job"])]
        # The node itself reads for a run that has no parent any more.
        pids: Sequence[int | None] = denial["pids"] or (None,)
        affected = [run for run in runs if run.recorder.parent_pid in pids] or runs
        if not any(run.recorder.must_wait() for run in affected):
            return False
        for run in runs:
            if run.recorder.must_wait():
                run.on_stranded()
            else:
                run.recorder.note(f"it may have lacked {denial['path']}", Lack.SERVER)
        return True

    def _on_denied(self, denial: DenialAnnouncement) -> None:
        """Tell the run whose process was denied a path.

        If that process is gone, all runs of its job are repeated, and none fails.
        """
        runs = [run for run in self.runs if run.belongs_to(denial["job"])]
        path = denial["path"]
        pids = denial["pids"] or ()
        affected = [run for run in runs if run.recorder.parent_pid in pids]
        for run in affected:
            run.on_denied(denial["denied"], path)
        if not affected:
            for run in runs:
                run.recorder.note(f"it may have lacked {path}", Lack.SERVER)

    async def _pass_on(self, message: CallerRequest) -> None:
        """Send the server's request to the job's caller, and the answer back."""
        job = self.jobs.get(message["job"].partition(" ")[0])
        request = message["request"]
        # The next job will be told more folders. A series goes on with what it has.
        if request["ask"] == "used" and not request["series"]:
            self.pack_fetches.pop(string(sequence(request["usage"])[0]), None)
        answer, body = await job.ask(request) if job else (NO_ANSWER, b"")
        self.process.send_answer(message["number"], answer, body)


class ViewKeeper:
    """Keeps the servers for this node's runs, and serves the files of its own jobs."""

    def __init__(self, parts: ViewParts) -> None:
        self._parts = parts
        self._loop = parts.loop
        self.slots = parts.slots
        self.state_directory = parts.config.home
        self.service = FileService(
            parts.loop, parts.site, self._find_index, parts.config.view, parts.queries
        )
        self._jobs: dict[tuple[str, str, int, int, int, Disks], KnownJob] = {}
        self._neighbours = Neighbours()
        self._latest_index: tuple[str, DirectoryIndex | None] = ("", None)
        self._views: dict[object, CallersView] = {}  # by caller and ids
        self._outdated = 0  # how often the servers so far have been left to end
        self._view_of: dict[BatchInView, CallersView] = {}

    async def find(self, file: File, node: str) -> bool:
        """Get a content into the store, as fresh; return whether that worked."""
        found = await self._parts.transfers.find(file.digest, file.size, node, True)
        return found is not None

    async def assemble(self, entry: Entry, version: str, caller: str) -> None:
        """Store a file of which the cache has every chunk, so that it travels once."""
        cache = ChunkCache(self._parts.config.home)
        contents = self._parts.site.contents
        numbers = range(-(-entry.size // CHUNK_BYTES))

        def store() -> None:
            has_all = all(cache.has(f"{version}.{n}") for n in numbers)
            if has_all and not contents.eviction.lacks(2 * entry.size):
                pieces = (inflate(cache.stored(f"{version}.{n}")) for n in numbers)
                contents.keep_as(entry.digest, pieces, entry.size)

        with suppress(OSError):  # The leader then orders a copy, if one fits.
            await self._loop.in_thread(store)
            self._parts.transfers.on_assembled(entry.digest, caller)

    async def _find_index(self, digest: str, size: int) -> None:
        if digest not in self._parts.site.contents.held:
            await self._parts.transfers.find(digest, size, "", True)
            self._parts.site.contents.use.release([digest])

    async def job_of(self, record: Record, run_key: str) -> KnownJob:
        """Return a task's job. Raises OSError or ValueError."""
        parts = self._parts
        needs = record.needs
        file = needs.file(DIRECTORY_NAME)
        submitter = needs.submitter
        assert file is not None and submitter is not None
        # A task that waits for others may well need what those have written.
        since_ns = 0 if needs.queue_conditions else submitter.listed_us * 1000
        # A view must not mix the parts of a file with a copy that has arrived since.
        copies = sum(each in parts.site.contents.held for each in needs.data.divisible)
        disks = record.disks
        key = file.digest, record.label, submitter.listed_us, since_ns, copies, disks
        known = self._jobs.get(key)
        if known is not None and (known.is_outdated or known.has_old_mounts):
            del self._jobs[key]
        if key not in self._jobs:
            self._forget_finished()
            digest, index = self._latest_index
            if index is None or digest != file.digest:
                path = parts.site.contents.path(file.digest)
                index = await self._loop.in_thread(read_index, path)
                self._latest_index = file.digest, index
            nearby = needs.nearby.digest if needs.nearby else ""
            claim = JobClaim(file, record.label, since_ns, disks=disks, nearby=nearby)
            claim = claim._replace(basis=read_ticket(needs.ticket).basis)
            job = self._jobs.setdefault(key, self._new_job(record, index, claim))
            job.is_local = submitter.site == abilities.site()
            job.neighbours = self._neighbours
            job.note_mounts(disks)
        job = self._jobs[key] = self._jobs.pop(key)
        for old in list(self._jobs)[:-JOBS_MAX]:
            del self._jobs[old]
        job.caller.node = record.runs[run_key].detail.get("caller", submitter.node)
        self._loop.timers[self.forget_jobs] = self._loop.clock() + JOB_S
        return job

    def _forget_finished(self) -> None:
        """Forget the jobs that have no further tasks.

        This precedes the reading of another index, since Python seldom returns memory
        to the system.
        """
        for key in list(self._jobs):
            digest, label = key[:2]
            if not (label and self._parts.queries.may_need(digest)):
                del self._jobs[key]

    def _new_job(
        self, record: Record, index: DirectoryIndex, claim: JobClaim
    ) -> KnownJob:
        def link_to(lasting_id: str, claim: JobClaim) -> CallerLink:
            is_home = lasting_id == self._parts.lasting_id
            at_home = partial(self.service.answer, node=HOME) if is_home else None
            return CallerLink(
                self._loop, self._parts.streams, claim, lasting_id, at_home
            )

        submitter = record.needs.submitter
        outer = index.outer
        assert submitter is not None
        if outer is None:
            caller = link_to(submitter.node, claim)
            return KnownJob(index, claim.since_ns, caller, caller)
        home = link_to(outer.holder, claim)
        home.node = record.home.node
        claim = claim._replace(since_ns=outer.since_ns, is_outer=True)
        return KnownJob(index, claim.since_ns, link_to(submitter.node, claim), home)

    def parent_at(self, root: str) -> ParentTask | None:
        """In a thread: return the run that has this `view_root`, as a parent task."""
        thread = processes.read_process(int(root.split("/")[2]))
        for run in list(self._view_of):
            if thread is not None and run.recorder.parent_pid == thread.session:
                return run.as_parent(self._parts.lasting_id)
        return None

    def forget_jobs(self) -> None:
        """Forget all jobs. A run in progress keeps its own."""
        self._jobs.clear()
        self._latest_index = "", None

    async def attach(self, run: BatchInView, job: KnownJob, way: Way) -> ViewProcess:
        """Return the server for a job, and pass its denials on. Raises OSError."""
        scope = job.index.scope
        ids = (os.geteuid(), os.getegid())
        obstacle = await self._parts.servers.obstacle
        if obstacle:
            raise OSError(f"it cannot mount a view: {obstacle}")
        ids = (scope.uid, scope.gid) if way is Way.FULL else ids
        key = run.caller, ids, self._outdated
        if key in self._views:
            # Where mounts are private, a server has those of its start.
            version = self._views[key].mounts_version
            self._outdated += have_mounts_changed(version, job.mount_points)
            key = run.caller, ids, self._outdated
        if key not in self._views:
            on_end = partial(self._views.pop, key)
            self._views[key] = CallersView(self._parts, ids, on_end)
        view = self._view_of[run] = self._views[key]
        view.attach(run, job)
        view.idle_s = COMPILER_IDLE_S if run.compiles and way is Way.FULL else IDLE_S
        self._loop.timers.pop(view.process.close, None)
        return view.process

    async def await_ready(self, server: ViewProcess) -> None:
        """Wait until a server has mounted its view. Raises OSError."""
        obstacle = await server.ready
        if obstacle and obstacle != ENDED:
            self._parts.servers.on_failed(obstacle)
        if obstacle:
            raise OSError(f"it cannot mount a view: {obstacle}")

    def send_begin(self, run: BatchInView, request: BeginRequest) -> SentBegin:
        """Have the server begin an attached run."""
        return self._view_of[run].send_begin(request)

    def detach(self, run: BatchInView, sent_begin: SentBegin | None) -> None:
        """Undo `attach` and `send_begin`."""
        view = self._view_of.pop(run, None)
        if view is not None:
            del view.runs[run]
            if sent_begin is not None:
                view.release(sent_begin)
            view.end_if_idle()
            self.service.on_run_over()

    # --- packs and traces -------------------------------------------------------------

    def fetch_packs(
        self, run: BatchInView, job: KnownJob, usage: Usage
    ) -> PackFetch | None:
        """Start getting an attached run's packs, unless its job has them."""
        view = self._view_of[run]
        parts = self._parts
        if view.jobs[job.key].has_packs:
            return None
        if usage.key not in view.pack_fetches:
            from node.view.worker.pack_fetch import PackFetch

            view.pack_fetches[usage.key] = PackFetch(parts)
            spawn(view.pack_fetches[usage.key].run(usage, job.caller, view.process))
        view.pack_fetches[usage.key].done.when_done(view.jobs[job.key].on_packs_fetched)
        return view.pack_fetches[usage.key]

    def watch(self, run: BatchInView, job: KnownJob, record: Record) -> None:
        """Sample the pages that a run at home uses, if it is among its job's first."""
        served = self._view_of[run].jobs[job.key]
        if served.watched_runs < WATCHED_RUNS:
            served.watched_runs += 1
            spawn(self._watch(run, job, record))

    async def _watch(self, run: BatchInView, job: KnownJob, record: Record) -> None:
        def session() -> int:
            return run.recorder.parent_pid or 0

        await self._loop.sleep(WATCH_S)
        while run in self._view_of and not session():  # A busy machine starts it late.
            await self._loop.sleep(WATCH_S)
        index = record.needs.file(DIRECTORY_NAME)
        usage = usage_of(record)
        if index and usage and (session() or self._parts.queries.backlog(record)):
            from node.view.packs.pack_service import HomeRun

            source = partial(self.service.source, index.digest, index.size, False)
            home = HomeRun(record, usage, job.index.scope, session, source)
            await self.service.packs().watch(home)

    def trace(
        self, run: BatchInView, key: str, shown: str, success: UntracedRun
    ) -> None:
        """Start a trace for an attached run, if its job is worth one."""
        view = self._view_of[run]
        record = success.record
        grant = record.runs[success.run].detail
        granted_bytes = NEVER if "safety" in grant else grant.get("budget", 0)
        if not (granted_bytes or self._parts.queries.trace_bytes(record)):
            return
        if shown not in view.makers:
            from node.view.worker.trace_maker import TraceMaker

            idle = [name for name, each in view.makers.items() if not each.is_busy]
            for name in idle[:-JOBS_MAX]:
                del view.makers[name]
            view.makers[shown] = TraceMaker(self._parts, view.process, key, shown)
        view.makers[shown].add(success, granted_bytes)
        if not view.makers[shown].is_busy:
            spawn(self._trace(view, view.makers[shown], record))

    async def _trace(
        self, view: CallersView, maker: TraceMaker, record: Record
    ) -> None:
        try:
            await maker.work(record)
        finally:
            view.end_if_idle()
