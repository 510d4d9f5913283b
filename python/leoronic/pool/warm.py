"""Runs calls on warm workers: tasks that last as long as their pool.

A worker is an ordinary task, so it counts against its node's cores. What its calls
write is collected while it lives, and their results are held until that has arrived.
It is told to end early only if
- other work is waiting for its node, and it has had its turn;
- the waiting calls need packages that its node lacks, or files that it cannot be sent.
A replacement joins the back of the queue.

The options `timeout` and `retries` apply to calls, so the script enforces them here.
"""

from __future__ import annotations

import copy
import itertools
import math
import time

from ..calls import Forking, Future
from ..inputs.call_files import Workaround
from ..messages import Batch
from .link import Ending, NodeLink, small_blobs
from .open_calls import OpenCalls
from .pacing import Pacing
from .task_folder import TaskRequest, program_files
from .worker_links import WorkerLinks
from .worker_record import WorkerRecord

BATCH_S = 0.1  # short calls are sent together until they take this long
BATCH_CALLS, BATCH_BYTES = 2000, 1 << 20
LOOKS_KEPT = 50_000
HOLD_S = 1.0  # the longest that a busy worker keeps results for the sake of its files
YIELD_S = 0.2  # an idle worker ends after this, if other work is waiting for its node
TURN_S, SETUP_FACTOR = 2.0, 5  # a busy one gives way after 2 s, or 5 times its setup
SURPLUS_S = 1.0  # a worker that is still queued is deleted after this long unwanted
STALL_S = 0.25  # if the script stands still for longer, results may be waiting unread


class WarmWorkers:
    """Decides which workers a link has, and what they run."""

    def __init__(
        self, link: NodeLink, backlog: OpenCalls, worker_links: WorkerLinks
    ) -> None:
        self._link = link
        self._backlog = backlog
        self._worker_links = worker_links
        self._pacing = Pacing(link.status, backlog)
        self._has_had_starter = False
        self._numbers = itertools.count(1)
        self._wanted_at = time.monotonic()  # when calls were last pending
        self._tended_at = time.monotonic()

    # --- decisions --------------------------------------------------------------------

    def dispatch(self, lends_core: bool) -> None:
        """Give pending calls to idle workers, and start workers for the rest."""
        status = self._link.status
        workers = self._worker_links.workers
        if self._backlog.head() is None:
            return
        self._wanted_at = time.monotonic()
        idle = [w for w in workers if w.is_idle and not self._must_pause(w)]
        idle.sort(
            key=lambda w: (status.pace(w.hello.node), w.hello.node != status.home)
        )
        for worker in idle:
            if self._backlog.head() is not None and not self._assign(worker):
                if worker.held:  # With its files home, it may be able to take others.
                    self._worker_links.collect(worker)
                else:  # It must not stand in their way.
                    self._worker_links.retire(worker)
        if self._backlog.head() is None:
            return
        if self._backlog.forks.is_used:
            return self._start_forks()
        if lends_core and not any(worker.view is None for worker in workers):
            self._start_locally(self._backlog.pending[0], None)
        most = status.own_slots if lends_core else self._pacing.most_workers(workers)
        if Workaround.AT_HOME in self._backlog.manners:
            most = status.home_slots or 1
        self._start_workers(most + lends_core)
        self._start_starter()

    def tend(self, has_cancelled: bool, must_all_go: bool) -> None:
        """Collect the files of idle workers, and end the unwanted ones."""
        now = time.monotonic()
        status = self._link.status
        stuck = {task.id: task.obstacle for task in status.stuck()}
        elapsed = now - self._tended_at
        self._tended_at = now
        self._pacing.note_time(self._worker_links.workers)
        for worker in self._worker_links.workers:
            if worker.is_leaving or worker.is_collected:
                continue
            if worker.writer is None or worker.rehearsed:
                self._tend_starting(worker, must_all_go, stuck.get(worker.task, ""))
            elif worker.is_idle:
                self._tend_idle(worker, must_all_go)
            elif has_cancelled and not any(c.is_open for c in worker.calls.values()):
                self._worker_links.stop(worker)
            elif self._link.options.timeout_s:
                self._run_clock(worker, min(elapsed, now - worker.busy_at))

    def _tend_starting(
        self, worker: WorkerRecord, must_all_go: bool, obstacle: str
    ) -> None:
        is_queued = self._link.status.state(worker.task) == "waiting"
        is_surplus = time.monotonic() > self._wanted_at + SURPLUS_S
        if worker.is_starter and (obstacle or not self._all_are_cold()):
            is_surplus = True
        if must_all_go or (is_queued and is_surplus):
            self._worker_links.stop(worker)
        elif obstacle:
            self._on_stuck(worker, obstacle)

    def _tend_idle(self, worker: WorkerRecord, must_all_go: bool) -> None:
        if must_all_go or self._must_go(worker):
            self._worker_links.retire(worker)
        elif worker.held:
            self._worker_links.collect(worker)

    def _run_clock(self, worker: WorkerRecord, seconds: float) -> None:
        """Charge time to a busy worker's call, unless its node is paused."""
        if not self._link.status.is_paused(worker.task):
            worker.unanswered_s += min(seconds, STALL_S)
        if worker.unanswered_s > self._link.options.timeout_s:
            self._worker_links.time_out(worker)

    def _must_pause(self, worker: WorkerRecord) -> bool:
        """Return whether an idle worker gets no call now, even if some are pending."""
        is_due = bool(worker.held) and time.monotonic() > worker.held_at + HOLD_S
        return is_due or self._must_go(worker)

    def _must_go(self, worker: WorkerRecord) -> bool:
        """Return whether an idle worker must end."""
        if worker.calls_given >= self._link.options.calls_per_process:
            return True
        if self._link.options.name and len(worker.basis.looks) > LOOKS_KEPT:
            return True
        status = self._link.status.tasks.get(worker.task)
        if status is None or status.must_leave or status.rival is None:
            return status is not None and status.must_leave
        now = time.monotonic()
        turn = max(TURN_S, SETUP_FACTOR * self._backlog.setup_seconds)
        outranks = status.rival < self._link.options.priority
        has_had_turn = not outranks and now > worker.connected_at + turn
        return has_had_turn or now > worker.idle_at + YIELD_S

    def _may_run(self, worker: WorkerRecord, call: Future) -> bool:
        """Return whether a worker suits a call, apart from its files."""
        node = worker.hello.node
        forks = self._backlog.forks
        if forks.is_used and worker.template is not (call.template or forks.latest):
            return False
        if worker.view is None:
            is_unfit = not forks.is_used and node in self._backlog.unfit.get(
                call.needs, ()
            )
            return worker.directory == call.files.view.home and not is_unfit
        if node in call.avoids or node in self._backlog.unfit.get(call.needs, ()):
            return False
        return self._backlog.fits(call, worker.manners)

    def _can_run(self, worker: WorkerRecord, call: Future) -> bool:
        updates = worker.updates_for(call) if self._may_run(worker, call) else None
        return updates is not None and not (updates and worker.held)

    def _on_stuck(self, worker: WorkerRecord, obstacle: str) -> None:
        avoiding = [call for call in self._backlog.pending if call.avoids]
        if avoiding:  # The nodes where they have failed may be the only ones that fit.
            for call in avoiding:
                call.avoids = ()
            self._worker_links.stop(worker)
        elif worker.needs in self._backlog.unfit:
            self._backlog.give_up_on(worker.needs)
            self._worker_links.stop(worker)
        else:
            self._backlog.warn_stuck(obstacle)

    def _assign(self, worker: WorkerRecord) -> bool:
        """Send calls, unless others are sooner. Return whether the worker suits any."""
        window = itertools.islice(self._backlog.pending, self._link.status.slots + 1)
        first = next(
            (c for c in window if c.is_open and self._can_run(worker, c)), None
        )
        if first is None:
            return False
        is_paused = self._link.status.is_paused
        others = (
            w for w in self._worker_links.workers if w.is_serving and w is not worker
        )
        rivals = [w for w in others if not (w.rehearsed or is_paused(w.task))]
        rivals = [w for w in rivals if self._may_run(w, first)]
        if worker.is_ready and self._pacing.is_outpaced(worker, first, rivals):
            return True
        updates = worker.updates_for(first) or []
        if not worker.held:
            worker.basis.shed_looks()
        if worker.view is not None and (
            first.files.uses_files or first.files.view.sent
        ):
            worker.is_updated |= worker.view is not first.files.view
            worker.view = first.files.view
        if updates:
            worker.basis.note_update({each.path: each.version for each in updates})
        calls = self._take_batch(worker, first) if worker.is_ready else [first]
        blobs = {digest: blob for call in calls for digest, blob in call.blobs.items()}
        worker.blobs = {**self._link.setup_blobs, **blobs}
        worker.digests = set(worker.blobs)
        worker.busy_at = time.monotonic()
        worker.unanswered_s = 0.0
        news = updates if updates or worker.basis.starts_anew else None
        requests = [call.request for call in calls]
        worker.send(Batch(requests, small_blobs(blobs), news, not worker.is_ready))
        worker.rehearsed = [] if worker.is_ready else [copy.copy(first)]
        worker.is_ready = True
        worker.basis.starts_anew = False
        return True

    def _take_batch(self, worker: WorkerRecord, first: Future) -> list[Future]:
        backlog = self._backlog
        slots = self._link.status.slots
        backlog.pending.remove(first)
        most = min(BATCH_CALLS, math.ceil((len(backlog.pending) + 1) / slots))
        most = min(most, self._link.options.calls_per_process - worker.calls_given)
        calls = [first]
        digests = set(first.blobs)
        seconds = backlog.estimate(first) or BATCH_S
        size = 0
        most_s = BATCH_S / self._link.status.pace(worker.hello.node)
        while len(calls) < most and size < BATCH_BYTES and not first.runs_alone:
            call = backlog.head()
            if call is None or call.runs_alone or not self._may_run(worker, call):
                break
            seconds += backlog.estimate(call) or BATCH_S
            if seconds > most_s or worker.updates_for(call) != []:
                break
            calls.append(backlog.pending.popleft())
            size += len(call.request.data)
            size += sum(len(call.blobs[d].data) for d in call.blobs.keys() - digests)
            digests.update(call.blobs)
        for call in calls:
            worker.calls[call.id], call.task = call, worker.task
        worker.calls_given += len(calls)
        return calls

    # --- starting workers -------------------------------------------------------------

    def _start_workers(self, limit: int) -> None:
        limit = min(limit, self._link.options.max_workers or limit)
        staying = [
            worker for worker in self._worker_links.workers if not worker.is_leaving
        ]
        starting = [w for w in staying if w.writer is None or w.rehearsed]
        if len(staying) >= limit and not starting:
            return
        # A leaving worker that is still in a call counts against max_workers.
        room = limit - sum(
            1 for w in self._worker_links.workers if w.calls or not w.is_leaving
        )
        # By the call whose files they get.
        parcels: dict[Future, list[WorkerRecord]] = {}
        for call in itertools.islice(self._backlog.pending, limit):
            match = next((w for w in starting if self._can_run(w, call)), None)
            if match is not None:
                starting.remove(match)
            elif room > 0 and call.is_open:
                room -= 1
                model = next((m for m in parcels if self._is_like(m, call)), call)
                parcels.setdefault(model, []).append(self._worker_for(model))
        for model, workers in parcels.items():
            self._worker_links.workers += workers
            self._link.spawn(self._add(model, workers))

    def _worker_for(self, call: Future) -> WorkerRecord:
        task = f"{self._link.transient_name}-{next(self._numbers)}"
        manners = self._backlog.manners_of(call)
        return WorkerRecord(task, call.files.view, call.needs, manners)

    def _all_are_cold(self) -> bool:
        """Return whether the ordinary workers are all starting on other machines."""
        workers = [
            w for w in self._worker_links.workers if not (w.is_leaving or w.is_starter)
        ]
        return bool(workers) and all(
            self._link.status.is_away(w.task) and (w.writer is None or w.rehearsed)
            for w in workers
        )

    def _start_starter(self) -> None:
        """The script's machine was busy, but may be free before the others are warm."""
        call = self._backlog.head()
        status = self._link.status
        if call is None or self._has_had_starter or not status.home:
            return
        if len(self._worker_links.workers) < status.own_slots and self._all_are_cold():
            worker = self._worker_for(call)
            worker.is_starter = self._has_had_starter = True
            self._worker_links.workers.append(worker)
            self._link.spawn(self._add(call, [worker]))

    def _is_like(self, model: Future, call: Future) -> bool:
        has_same_nodes = (call.needs, call.avoids) == (model.needs, model.avoids)
        fits = self._backlog.fits(call, self._backlog.manners_of(model))
        return has_same_nodes and fits and call.files.accepts(model.files.view)

    async def _add(self, model: Future, workers: list[WorkerRecord]) -> None:
        link = self._link
        node = ""
        for worker in workers:
            channel = await link.connect("pool_accept", worker.task)
            node = (await channel.read_line()).decode()
            link.spawn(
                self._worker_links.attend(worker, channel, link.ending_of(worker.task))
            )
        borrowed = [one.name for one in link.status.nodes if one.is_borrowed]
        excluded = [*self._backlog.unfit.get(model.needs, ()), *model.avoids, *borrowed]
        if workers[0].is_starter:
            excluded += {one.name for one in link.status.nodes} - {link.status.home}
        missed = list(self._backlog.missed)
        task_request = TaskRequest(
            model.files, workers[0].manners, model.needs, excluded, True, missed
        )
        plan = link.plan(task_request, link.setup_blobs, {}, node)
        tasks = [worker.task for worker in workers if not worker.is_stopped]
        program = program_files(link.options, plan)
        try:
            await link.add(
                link.transient_name, model.name, tasks, (), program, task_request
            )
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

    def _start_forks(self) -> None:
        """Start forks of the script. Their node does not count their cores."""
        limit = self._link.options.most_forks
        workers = self._worker_links.workers
        forks = [w for w in workers if w.template and not w.is_leaving]
        starting = [w for w in forks if w.writer is None or w.rehearsed]
        room = limit - sum(1 for w in workers if w.calls or w in forks)
        for call in itertools.islice(self._backlog.pending, len(starting), limit):
            if room > 0 and call.is_open:
                room -= 1
                self._start_locally(call, call.template or self._backlog.forks.latest)

    def _start_locally(self, call: Future, template: Forking | None) -> None:
        """Start a fork, or else a worker on the core of the task that has this pool."""
        task = f"{self._link.transient_name}-local-{next(self._numbers)}"
        worker = WorkerRecord(task, None, "")
        worker.template, worker.directory = template, call.files.view.home
        self._worker_links.workers.append(worker)
        self._link.spawn(self._worker_links.attend_locally(worker))
