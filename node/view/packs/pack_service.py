"""The caller's part in packs. It answers these requests of file_service.py:

    packs    the folders and packs of a job, with the tables that the worker lacks
    sources  from which workers to get some packs, since each leaves here once (D18)
    used     a footprint that a view has seen

It also samples a few runs of each usage on this machine. Making a pack takes the
processor from the tasks here, so during a job it is made only for a worker that asks,
or if the job seems long enough to be shared. The rest waits until this machine is idle.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Awaitable, Callable, Sequence
from weakref import WeakValueDictionary

from node.futures import LoopFuture, spawn
from node.loop import Loop
from node.view.caller.file_source import FileSource
from node.view.caller.job_queries import JobQueries
from node.view.directory_index import Scope
from node.view.packs.footprint import Footprint, parse_footprint
from node.view.packs.library import USAGES_MAX, PackLibrary, PackPlan
from node.view.packs.sampling import Sampler
from node.view.packs.usages import Usage
from node.view.view_frames import Head, join_message
from records.checks import DIGEST, matching, sequence, string
from records.compat import NamedTuple
from records.record import SMALL_BYTES, Content, Record

JOBS_MAX = 4  # whose packs are announced
SETTLE_S = 1.0  # after the last report or run, the packs for the next job are made
SAMPLED_RUNS = 2  # of one usage
SAMPLED_CALLS = 6  # of a series, whose first ones often only try the compiler
# Programs load most of their parts at once, so the looks become rarer.
LOOK_S, LOOK_GROWTH, LOOKING_S = 0.04, 0.15, 60.0
JOINING_S = 20.0  # for which the plan for a series serves further workers
LOADED_S = 1.0  # a run of this age has shown enough for a pack
SHARED_S = 3.0  # a job with less work left for each core here gets no new pack
_KEY = matching("[0-9a-f]{1,64}")


class HomeRun(NamedTuple):
    """A run on the machine that added it."""

    record: Record
    usage: Usage
    scope: Scope
    session: Callable[[], int]  # of its processes; 0 once it has ended
    source: Callable[[], Awaitable[FileSource]]


class PackService:
    """Makes and serves the packs for the jobs that this node has added."""

    def __init__(self, loop: Loop, library: PackLibrary, queries: JobQueries) -> None:
        self._loop = loop
        self._library = library
        self._queries = queries
        self._plans: dict[tuple[str, FileSource, str], LoopFuture[PackPlan]] = {}
        self._latest: tuple[object, float, LoopFuture[PackPlan]] | None = None
        self._recipients: dict[str, str] = {}  # the latest of each pack
        self._announced: dict[str, Sequence[Content]] = {}  # by label
        self._outdated: dict[str, tuple[Usage, FileSource]] = {}  # by key
        self._samples: dict[str, int] = {}  # how many, by key
        self._samplers: WeakValueDictionary[str, Sampler] = WeakValueDictionary()

    def forget(self) -> None:
        """Free what only a job that is starting needs."""
        self._plans = {}
        self._latest = None
        self._recipients.clear()

    async def answer(self, source: FileSource, request: Head, node: str) -> bytes:
        """Answer a node. Raises KeyError, OSError or ValueError."""
        if request["ask"] == "sources":
            digests = list(map(DIGEST, sequence(request["packs"])))
            earlier = [self._recipients.get(digest, node) for digest in digests]
            self._recipients.update(dict.fromkeys(digests, node))
            return join_message({"nodes": ["" if n == node else n for n in earlier]})
        key, programs, variables = sequence(request["usage"])
        names = list(map(string, sequence(programs)))
        usage = Usage(_KEY(key), names, DIGEST(variables) if variables else "")
        if request["ask"] == "used":
            footprint = await self._loop.in_thread(parse_footprint, request["used"])
            if await self._learn(usage, footprint):
                self._latest = None
                self._make_later(usage, source)
            return join_message({})
        job = string(request["job"])
        plan = await (
            self._plan(usage, source, job) if job else self._plan_series(usage, source)
        )
        held = sequence(request["held"])
        tables = {p: b"" if p.digest in held else t for p, t in plan.tables.items()}
        packs = [(*pack, len(table)) for pack, table in tables.items()]
        head = {"folders": plan.folders, "packs": packs, "exact": plan.is_exact}
        return join_message(head, b"".join(tables.values()))

    async def _learn(self, usage: Usage, seen: Footprint) -> bool:
        is_new = await self._loop.in_thread(self._library.learn, usage.key, seen)
        if is_new:
            self._plans = {k: p for k, p in self._plans.items() if k[0] != usage.key}
        return is_new

    def _make_later(self, usage: Usage, source: FileSource) -> None:
        self._outdated[usage.key] = usage, source
        self._outdated = dict(list(self._outdated.items())[-JOBS_MAX:])
        self.on_run_over()

    def on_run_over(self) -> None:
        """Learn that this machine may have become idle."""
        if self._outdated:
            self._loop.timers[self._on_settled] = self._loop.clock() + SETTLE_S

    def _on_settled(self) -> None:
        spawn(self._update())

    async def _update(self) -> None:
        is_idle = self._queries.is_idle
        while self._outdated and is_idle():
            _, (usage, source) = self._outdated.popitem()
            try:
                await self._loop.in_thread(self._library.plan, usage, source, is_idle)
            except InterruptedError:
                self._make_later(usage, source)
            except OSError:  # A job that needs the packs tries again.
                continue

    async def _plan(self, usage: Usage, source: FileSource, job: str) -> PackPlan:
        key = usage.key, source, job
        if key not in self._plans:
            self._plans = dict(list(self._plans.items())[-JOBS_MAX:])
            self._plans[key] = self._loop.in_thread(self._library.plan, usage, source)
        plan = await self._plans[key]
        # A later pack would make the workers that have taught it seem cold.
        if job not in self._announced:
            packs = [pack for pack in plan.tables if pack.size > SMALL_BYTES]
            self._announced = dict([*self._announced.items(), (job, packs)][-JOBS_MAX:])
            self._queries.announce_packs(self._announced)
        return plan

    def _plan_series(self, usage: Usage, source: FileSource) -> LoopFuture[PackPlan]:
        """Workers that join a series together share one plan."""
        key = (usage.key, source.scope.consent)
        sampler = self._samplers.get(usage.key)

        def plan() -> PackPlan:
            if sampler is not None:
                self._library.learn(usage.key, sampler.footprint())
            return self._library.plan(usage, source)

        now = self._loop.clock()
        latest = self._latest
        if latest is None or latest[0] != key or now > latest[1]:
            latest = self._latest = key, now + JOINING_S, self._loop.in_thread(plan)
        return latest[2]

    async def watch(self, run: HomeRun) -> None:
        """Learn from one of a job's first runs, and announce the job's packs."""
        with suppress(OSError, ValueError):
            await self._watch(run)

    async def _watch(self, run: HomeRun) -> None:
        loop = self._loop
        key = run.usage.key
        sampler = None
        began = loop.clock() - LOOK_S
        samples = self._samples.get(key, 0)
        self._samples = dict([*self._samples.items(), (key, samples + 1)][-USAGES_MAX:])
        most = SAMPLED_RUNS if run.record.label else SAMPLED_CALLS
        if samples >= most and not self._backlog(run):
            return
        known, packs = await loop.in_thread(self._library.recall, key)
        if packs and self._backlog(run):
            await self._plan(run.usage, await run.source(), run.record.label)
        if samples < most and not known.is_exact:
            sampler = self._samplers[key] = Sampler(run.scope)
        is_wanted = self._queries.has_strangers(run.record)
        is_over = False
        while not is_over and (sampler or self._backlog(run)):
            age_s = loop.clock() - began
            session = run.session()
            is_over = not session or age_s > LOOKING_S
            has_shown = is_over or age_s >= LOADED_S or bool(known.files)
            is_due = has_shown and age_s * self._backlog(run) >= SHARED_S
            if sampler and session:
                await loop.in_thread(sampler.look, session, not is_due)
            if sampler and (is_over or is_due):
                seen = await loop.in_thread(sampler.footprint)
                if await self._learn(run.usage, seen) and is_wanted:
                    self._make_later(run.usage, await run.source())
            if is_due:
                await self._plan(run.usage, await run.source(), run.record.label)
            await loop.sleep(max(LOOK_S, LOOK_GROWTH * age_s))

    def _backlog(self, run: HomeRun) -> float:
        label = run.record.label
        is_open = label and label not in self._announced
        return self._queries.backlog(run.record) if is_open else 0.0
