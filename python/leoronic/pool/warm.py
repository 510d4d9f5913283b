"""Runs calls on warm workers: tasks that stay for as long as there are calls.

A worker is an ordinary task, so it counts against its node's cores, and the files that
its calls write come home when it ends. It is told to end when
- it has been idle for a while, or the pool is closing;
- other work is waiting for its node, and it has had its turn;
- the waiting calls need other files, or packages that its node lacks;
- its calls have written files. Their results are held until those have arrived.
A replacement joins the back of the queue.

The options `timeout` and `retries` apply to calls, so the script enforces them here.
"""

from __future__ import annotations

import itertools
import math
import time

from ..calls import Future
from ..messages import Batch
from .link import Ending, NodeLink, small_blobs
from .open_calls import OpenCalls
from .task_folder import Errand, program_files
from .worker_links import Crew
from .worker_record import WorkerRecord

BATCH_S = 0.1  # short calls are sent together until they take this long
BATCH_CALLS, BATCH_BYTES = 2000, 1 << 20
LOOKS_KEPT = 50_000
IDLE_S = 10.0  # then a worker ends
YIELD_S = 0.2  # ... or after this, if other work is waiting for its node
TURN_S, SETUP_FACTOR = 2.0, 5  # a busy one gives way after 2 s, or 5 times its setup
SURPLUS_S = 1.0  # a worker that is still queued is deleted after this long unwanted
STALL_S = 0.25  # if the script stands still for longer, results may be waiting unread


class Warm:
    """Decides which workers a link has, and what they run."""

    def __init__(self, link: NodeLink, backlog: OpenCalls, crew: Crew) -> None:
        self._link, self._backlog, self._crew = link, backlog, crew
        self._numbers = itertools.count(1)
        self._wanted_at = time.monotonic()  # when calls were last pending
        self._tended_at = time.monotonic()

    # --- decisions --------------------------------------------------------------------

    def dispatch(self, lends_core: bool) -> None:
        """Give pending calls to idle workers, and start workers for the rest."""
        if self._backlog.head() is None:
            return
        self._wanted_at = time.monotonic()
        for worker in self._crew.workers:
            if worker.is_idle and not self._must_go(worker):
                self._assign(worker)
        if self._backlog.head() is None:
            return
        for worker in self._crew.workers:
            if worker.is_idle:  # It cannot serve them, and must not stand in their way.
                self._crew.retire(worker)
        if lends_core and not any(worker.view is None for worker in self._crew.workers):
            self._start_locally()
        self._start_workers(self._link.status.own_slots + lends_core)

    def tend(self, has_cancelled: bool, must_free_cores: bool) -> None:
        """End the workers that are no longer wanted."""
        now, status = time.monotonic(), self._link.status
        stuck = {task.id: task.obstacle for task in status.stuck()}
        elapsed, self._tended_at = now - self._tended_at, now
        for worker in self._crew.workers:
            if worker.is_leaving:
                continue
            if worker.writer is None:
                is_queued = status.state(worker.task) == "waiting"
                if must_free_cores or (is_queued and now > self._wanted_at + SURPLUS_S):
                    self._crew.stop(worker)
                elif worker.task in stuck:
                    self._on_stuck(worker, stuck[worker.task])
            elif worker.is_idle:
                is_expired = now > worker.idle_at + IDLE_S
                if (
                    must_free_cores
                    or is_expired
                    or worker.held
                    or self._must_go(worker)
                ):
                    self._crew.retire(worker)
            elif has_cancelled and not any(c.is_open for c in worker.calls.values()):
                self._crew.stop(worker)
            elif self._link.options.timeout_s:
                self._run_clock(worker, min(elapsed, now - worker.busy_at))

    def _run_clock(self, worker: WorkerRecord, seconds: float) -> None:
        """Charge time to a busy worker's call, unless its node is paused."""
        if not self._link.status.is_paused(worker.task):
            worker.unanswered_s += min(seconds, STALL_S)
        if worker.unanswered_s > self._link.options.timeout_s:
            self._crew.time_out(worker)

    def _must_go(self, worker: WorkerRecord) -> bool:
        """Return whether an idle worker must end even if calls are pending."""
        if worker.calls_given >= self._link.options.calls_per_process:
            return True
        now = time.monotonic()
        turn = max(TURN_S, SETUP_FACTOR * self._backlog.setup_seconds)
        if worker.held and now > worker.held_at + turn:
            return True
        if worker.basis.checking_s > turn or len(worker.basis.looks) > LOOKS_KEPT:
            return True  # A new one starts with nothing to check.
        status = self._link.status.tasks.get(worker.task)
        if status is None or status.rival is None:
            return status is not None and status.must_leave
        if status.must_leave or now > worker.idle_at + YIELD_S:
            return True
        outranks = status.rival < self._link.options.priority
        return not outranks and now > worker.connected_at + turn

    def _can_run(self, worker: WorkerRecord, call: Future) -> bool:
        node = worker.hello.node
        if node in call.avoids or node in self._backlog.unfit.get(call.needs, ()):
            return False
        return worker.view is None or (
            self._backlog.fits(call, worker.manners)
            and call.files.accepts(worker.view, self._backlog.known_inputs)
            and worker.has_files_for(call)
        )

    def _on_stuck(self, worker: WorkerRecord, obstacle: str) -> None:
        avoiding = [call for call in self._backlog.pending if call.avoids]
        if avoiding:  # The nodes where they have failed may be the only ones that fit.
            for call in avoiding:
                call.avoids = ()
            self._crew.stop(worker)
        elif worker.needs in self._backlog.unfit:
            self._backlog.give_up_on(worker.needs)
            self._crew.stop(worker)
        else:
            self._link.warn_stuck(obstacle)

    def _assign(self, worker: WorkerRecord) -> None:
        """Send a worker the first calls that it can run."""
        backlog, slots = self._backlog, self._link.status.slots
        backlog.head()
        window = itertools.islice(backlog.pending, slots + 1)
        first = next(
            (c for c in window if c.is_open and self._can_run(worker, c)), None
        )
        if first is None:
            return
        backlog.pending.remove(first)
        most = min(BATCH_CALLS, math.ceil((len(backlog.pending) + 1) / slots))
        most = min(most, self._link.options.calls_per_process - worker.calls_given)
        calls, blobs = [first], dict(first.blobs)
        seconds, size = backlog.estimate(first) or BATCH_S, 0
        while len(calls) < most and size < BATCH_BYTES and not first.runs_alone:
            call = backlog.head()
            if call is None or call.runs_alone:
                break
            seconds += backlog.estimate(call) or BATCH_S
            if seconds > BATCH_S or not self._can_run(worker, call):
                break
            calls.append(backlog.pending.popleft())
            size += len(call.request.data)
            if call.blobs.keys() - blobs.keys():
                size += sum(
                    len(b.data) for d, b in call.blobs.items() if d not in blobs
                )
                blobs.update(call.blobs)
        for call in calls:
            worker.calls[call.id], call.task = call, worker.task
        worker.calls_given += len(calls)
        worker.blobs = {**self._link.setup_blobs, **blobs}
        worker.busy_at, worker.unanswered_s = time.monotonic(), 0.0
        worker.send(Batch([call.request for call in calls], small_blobs(blobs)))

    # --- starting workers -------------------------------------------------------------

    def _start_workers(self, limit: int) -> None:
        limit = min(limit, self._link.options.max_workers or limit)
        staying = [worker for worker in self._crew.workers if not worker.is_leaving]
        starting = [worker for worker in staying if worker.writer is None]
        if len(staying) >= limit and not starting:
            return
        # A leaving worker that is still in a call counts against max_workers.
        room = limit - sum(1 for w in self._crew.workers if w.calls or not w.is_leaving)
        # By the call whose files they get.
        parcels: dict[Future, list[WorkerRecord]] = {}
        for call in itertools.islice(self._backlog.pending, limit):
            match = next((w for w in starting if self._can_run(w, call)), None)
            if match is not None:
                starting.remove(match)
            elif room > 0 and call.is_open:
                room -= 1
                model = next((m for m in parcels if self._is_like(m, call)), call)
                task = f"{self._link.transient_name}-{next(self._numbers)}"
                manners = self._backlog.manners_of(model)
                worker = WorkerRecord(task, model.files.view, model.needs, manners)
                parcels.setdefault(model, []).append(worker)
        for model, workers in parcels.items():
            self._crew.workers += workers
            self._link.spawn(self._add(model, workers))

    def _is_like(self, model: Future, call: Future) -> bool:
        known = self._backlog.known_inputs
        has_same_nodes = (call.needs, call.avoids) == (model.needs, model.avoids)
        fits = self._backlog.fits(call, self._backlog.manners_of(model))
        return has_same_nodes and fits and call.files.accepts(model.files.view, known)

    async def _add(self, model: Future, workers: list[WorkerRecord]) -> None:
        link, node = self._link, ""
        for worker in workers:
            channel = await link.connect("pool_accept", worker.task)
            node = (await channel.read_line()).decode()
            link.spawn(self._crew.attend(worker, channel, link.ending_of(worker.task)))
        borrowed = [one.name for one in link.status.nodes if one.is_borrowed]
        excluded = [*self._backlog.unfit.get(model.needs, ()), *model.avoids, *borrowed]
        missed = list(self._backlog.missed)
        errand = Errand(model.files, workers[0].manners, excluded, True, missed)
        plan = link.plan(errand, link.setup_blobs, {}, node)
        tasks = [worker.task for worker in workers if not worker.is_stopped]
        program = program_files(link.options, plan)
        try:
            await link.add(link.transient_name, model.name, tasks, (), program, errand)
        except (OSError, ValueError) as problem:
            if isinstance(problem, ConnectionError):
                raise
            refused = [
                call for call in self._backlog.pending if self._is_like(model, call)
            ]
            self._backlog.fail(refused, problem)
            tasks = []
        for worker in workers:
            if worker.task not in tasks:
                link.end(worker.task, Ending("gone", "it was not added"))

    def _start_locally(self) -> None:
        """Start a worker on the core of the task that this pool was created in."""
        worker = WorkerRecord(f"{self._link.transient_name}-local", None, "")
        self._crew.workers.append(worker)
        self._link.spawn(self._crew.attend_locally(worker))
