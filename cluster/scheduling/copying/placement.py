"""Where large inputs are copied: the leader's plan. Pure (D6).

Small inputs go to every comrade at once. Large ones would saturate the network,
so the leader orders each copy, in this order of urgency:

1. Feeding: to the worker that will run the task next (prefetch.py).
2. Spare copies (D10): to a comrade that could run the task, waiting tasks first. A
   task is granted where its inputs are, so this copy is usually the only one it needs.
   Only where there is no second disk does a comrade get it in memory instead.
3. Spreading: to all other comrades, when nothing more urgent is under way. In time any
   single comrade can finish the queue.

precautions.py says when 2 and 3 are worth their cost. They leave out the inputs of a
`run`, and the results of runs on their caller's node (D26).

Inputs of finished tasks are not copied. When a holder is lost, its contents count as
missing, and are copied again. lost_inputs.py deals with those that no node has.

The plan is derived from the queue and the inventory, so a new leader simply continues.
"""

from __future__ import annotations

from collections import Counter, deque
from enum import Enum
from functools import partial
from operator import attrgetter
from typing import Callable

from cluster.frames import Holding, Order, Presence
from cluster.owner import NEVER, Owner
from cluster.scheduling.capacity import Worker
from cluster.scheduling.copying.copy_orders import PAUSE_S, CopyOrders, Urgency
from cluster.scheduling.copying.lost_inputs import LostInputs
from cluster.scheduling.copying.prefetch import BUSY_MAX, PrefetchRound
from cluster.scheduling.scheduler import Scheduler
from records.needs import File
from records.record import Record, State

ROUND_S = 0.01  # the least time between two rounds ...
TASK_S = 0.0003  # ... plus this for each task examined, to leave the loop time for more
CALM_S = 2.0  # between two rounds without a cause, while all cores are busy
SPREAD_S = 3.0  # between two attempts to spread, while nothing moves
BATCH = 100  # tasks examined in one round, for spare copies and for each spreading
STARVED_PER_TASK = 10  # A look at so many lost contents costs as much as one at a task.
COPIES = 2  # of each input, on comrades (D10)


class CopyOutcome(Enum):
    """What an attempt to copy one task's inputs came to."""

    DONE = "nothing more is needed"
    MOVING = "copies are under way"
    BUSY = "the links are in use"
    COSTLY = "it would take too much from the tasks of this job"
    BLOCKED = "there is no source, or no node accepts it"


class Placement:
    """The leader's decisions about copies. `dispatch` sends an order to its node."""

    def __init__(
        self, scheduler: Scheduler, dispatch: Callable[[Order], None], owner: Owner
    ) -> None:
        self._scheduler = scheduler
        self._owner = owner
        self._inputs = scheduler.inputs
        self._inventory = scheduler.inventory
        self.transfers = CopyOrders(scheduler, dispatch, owner)
        self._comrades: dict[str, Worker] = {}  # for which the to-do lists were made
        self._unsafe: deque[str] = deque()  # tasks that may lack a spare copy
        self._unspread: dict[str, deque[str]] = {}  # the tasks a comrade may lack
        self._kept: Counter[str] = Counter()  # a comrade -> spare copies given to it
        self._lost = LostInputs(scheduler)
        self._yielding: dict[object, bool] = {}  # by kind of task, until `_again_at`
        self._met: object = None  # the demand, if the last round left nothing to order
        self._versions: tuple[int, ...] = ()  # of what the last round was based on
        self._not_before = self._spread_at = 0.0
        self._ended = 0  # transfers, when the to-do lists were last worked through
        self._again_at = NEVER
        self._inputs.bulky_listeners.append(self._on_bulky)
        self._inventory.listeners.append(self._on_holding)

    # --- when to plan -----------------------------------------------------------------

    def plan(self, members_version: int) -> None:
        """Order the copies that should start now. Only a leader calls this."""
        scheduler = self._scheduler
        owner = self._owner
        transfers = self.transfers
        has_copies = (
            self._inputs.jobs or transfers.under_way or self._inventory.incoming
        )
        if not (has_copies or scheduler.end_times.review_at < NEVER):
            self.reset()
            return
        versions = (
            members_version,
            scheduler.groups.version,
            scheduler.queue.version,
            self._inventory.version,
        )
        is_due = owner.is_due(self._again_at) or not self._versions
        if not (is_due or versions != self._versions):
            return
        if not owner.is_due(self._not_before):
            return
        self._versions = versions
        transfers.review()
        self._follow_comrades()
        examined = len(scheduler.starved) // STARVED_PER_TASK
        demand = self._demand()
        if is_due or demand != self._met:
            feeding = PrefetchRound(scheduler, transfers, owner.now)
            examined += feeding.run()
            self._met = None if feeding.lacks_links else demand
        if is_due:
            is_calm = all(worker.is_full() for worker in scheduler.workers.values())
            self._again_at = owner.now + (CALM_S if is_calm else PAUSE_S)
            self._yielding.clear()
        if is_due or self._ended != transfers.ended:
            self._ended = transfers.ended
            self._work_through(self._unsafe, self._copy_once)
            self._spread_all()
        self._lost.review(owner.now)
        self._not_before = owner.now + ROUND_S + TASK_S * examined
        has_work = self._unsafe or any(self._unspread.values()) or self._lost.since
        if has_work or transfers.under_way or scheduler.ready:  # A backoff may expire.
            owner.turn_by(self._again_at)

    def _demand(self) -> object:
        """Return a value that changes when a worker may need more inputs.

        Runs of tasks that the worker added itself need none, so their keys are left
        out.
        """
        scheduler = self._scheduler
        return [
            (
                *(w.writer, w.is_open, len(w.meets), w.holds, w.free_disk),
                [scheduler.caller_of(r) is w or k for k, r in w.runs.items()],
            )
            for w in scheduler.workers.values()
        ]

    def reset(self) -> None:
        """Drop the to-do lists: there is nothing to place, or another node leads."""
        if self._comrades:
            self._comrades = {}
            self._unspread = {}
            self._lost.since.clear()
            self._unsafe.clear()
            self._kept.clear()
            self._versions = ()

    # --- the to-do lists --------------------------------------------------------------

    def _follow_comrades(self) -> None:
        workers = self._scheduler.workers.items()
        comrades = {writer: one for writer, one in workers if not one.clairvoyant}
        if comrades.keys() != self._comrades.keys():
            has_any = len(comrades) > 1 and self._inputs.jobs
            tasks = self._scheduler.unfinished if has_any else ()
            keys = list(map(attrgetter("key"), tasks))
            self._ended = -1
            self._spread_at = 0.0
            self._unsafe = deque(keys)
            self._unspread = {writer: deque(keys) for writer in comrades}
        self._comrades = comrades

    def _on_bulky(self, key: str) -> None:
        self._again_at = self._spread_at = 0.0
        if len(self._comrades) > 1:
            for todo in (self._unsafe, *self._unspread.values()):
                todo.append(key)

    def _on_holding(self, writer: str, digest: str, holding: Holding) -> None:
        is_gone = holding.presence is Presence.GONE
        was_dropped = is_gone and self._inputs.is_needed(digest)
        if was_dropped and not self.transfers.has_failed(digest, writer):
            self._comrades = {}  # So the next round makes the lists again.

    def _work_through(
        self, todo: deque[str], attempt: Callable[[str], CopyOutcome]
    ) -> None:
        """Attempt the first tasks of a list; drop those that are done."""
        batch = [todo.popleft() for _ in range(min(BATCH, len(todo)))]
        live = self._scheduler.queue.records.live
        tasks = filter(None, map(live.get, dict.fromkeys(batch)))
        keys = [task.key for task in tasks if self._is_bulky(task)]
        keys.sort(key=lambda key: live[key].state is not State.WAITING)
        kept = []
        blocked = []
        closed: dict[str, CopyOutcome] = {}  # jobs whose other tasks would fare alike
        busy = 0
        for key in keys:
            job = live[key].label or key
            outcome = CopyOutcome.BUSY if busy == BUSY_MAX else closed.get(job)
            if outcome is None:
                is_yielding = self._yields(live[key])
                outcome = CopyOutcome.BLOCKED if is_yielding else attempt(key)
                busy += outcome is CopyOutcome.BUSY
                if outcome in (CopyOutcome.BUSY, CopyOutcome.COSTLY):
                    closed[job] = outcome
            if outcome in (CopyOutcome.BLOCKED, CopyOutcome.COSTLY):
                blocked.append(key)
            elif outcome is not CopyOutcome.DONE:
                kept.append(key)
        if todo and not busy and len(kept) + len(blocked) < len(batch):
            self._again_at = self._owner.now  # There is room for more.
        todo.extendleft(reversed(kept))
        todo.extend(blocked)

    def _is_bulky(self, record: Record) -> bool:
        """Its group tells that at less cost than its needs, which may be folded."""
        shape = record.group_shape
        return shape.is_bulky if shape else bool(self._inputs.large_of(record))

    def _yields(self, record: Record) -> bool:
        """Return whether a task gets no spare copy now."""
        kind = record.label or record.key, id(record.group_shape)
        if kind not in self._yielding:
            wants_copy = self._scheduler.precautions.wants_copy
            self._yielding[kind] = not wants_copy(record, self._owner.now)
        return self._yielding[kind]

    # --- spare copies, and spreading --------------------------------------------------

    def _copy_once(self, key: str) -> CopyOutcome:
        """See to it that two comrades have each large input, on disks if possible."""
        with_disks = {w for w, one in self._comrades.items() if one.has_durable_storage}
        outcome = self._copy_among(with_disks, key)
        if outcome is CopyOutcome.DONE and len(with_disks) < COPIES:
            return self._copy_among(set(self._comrades), key)
        return outcome

    def _copy_among(self, comrades: set[str], key: str) -> CopyOutcome:
        files = self._inputs.spared_of(self._scheduler.queue.records.live[key])
        wanted = min(COPIES, len(comrades))
        unsafe = [
            f
            for f in files
            if len(comrades.intersection(self._inventory.holders(f.digest))) < wanted
        ]
        if not unsafe:
            return CopyOutcome.DONE
        keepers = {file: self.transfers.keepers(file.digest) for file in files}
        missing = [file for file in unsafe if len(comrades & keepers[file]) < wanted]
        if not missing:
            return CopyOutcome.MOVING
        if all(
            keepers[file] and not self.transfers.has_free_source(file, Urgency.SECOND)
            for file in missing
        ):
            # This is usual during a prefetch, and ranking all nodes is slow.
            return CopyOutcome.BUSY
        outcome = CopyOutcome.BLOCKED
        for worker in self._best_keepers(comrades, key, missing, keepers):
            lacking = [file for file in missing if worker.writer not in keepers[file]]
            outcome = self._send(lacking, worker, Urgency.SECOND)
            if outcome is CopyOutcome.MOVING:
                self._kept[worker.writer] += 1
                break
        return outcome

    def _best_keepers(
        self,
        among: set[str],
        key: str,
        missing: list[File],
        keepers: dict[File, set[str]],
    ) -> list[Worker]:
        """Return the comrades best suited to a spare copy, the least loaded first."""
        record = self._scheduler.queue.records.live[key]
        ranked: dict[tuple[bool, int], list[Worker]] = {}
        for writer, worker in self._comrades.items():
            lacking = [file for file in missing if writer not in keepers[file]]
            if (
                writer in among
                and lacking
                and self._may_send(lacking, worker, Urgency.SECOND)
            ):
                can_run = worker.is_open and self._scheduler.fits(worker, record)
                # Keep a task's own files together, whoever has the shared ones.
                held = sum(file.size for file, by in keepers.items() if writer in by)
                ranked.setdefault((not can_run, -held), []).append(worker)

        def load(worker: Worker) -> float:
            tasks = self._kept[worker.writer] + 1
            return (
                tasks
                / self._scheduler.speed_of(worker, self._owner.now)
                / max(worker.cores, 1)
            )

        return sorted(ranked[min(ranked)], key=load) if ranked else []

    def _spread_all(self) -> None:
        now = self._owner.now
        if now < self._spread_at or self.transfers.is_urgent():
            return
        for writer, todo in self._unspread.items():
            self._work_through(todo, partial(self._spread, self._comrades[writer]))
        has_more = self.transfers.under_way or self._again_at <= now
        self._spread_at = now if has_more else now + SPREAD_S

    def _spread(self, worker: Worker, key: str) -> CopyOutcome:
        """See to it that one comrade has each large input of a task."""
        record = self._scheduler.queue.records.live[key]
        files = self._inputs.spared_of(record)
        keepers = self.transfers.keepers
        if self._inventory.has_all(worker.writer, files):
            return CopyOutcome.DONE
        missing = [file for file in files if worker.writer not in keepers(file.digest)]
        if not missing:
            return CopyOutcome.MOVING
        now = self._owner.now
        if not self._scheduler.room.allows_spreading(record, worker.writer, now):
            return CopyOutcome.BLOCKED
        sources = (
            self._scheduler.workers[w] for f in missing for w in keepers(f.digest)
        )
        caller = self._scheduler.caller_of(record)  # It sends no third copy.
        for each in {worker, *sources} - {caller}:
            if each.runs and not self._scheduler.precautions.is_cheap(
                record, each, now
            ):
                return CopyOutcome.COSTLY
        if worker.paused or not self._may_send(missing, worker, Urgency.SPREAD):
            return CopyOutcome.BLOCKED
        return self._send(missing, worker, Urgency.SPREAD)

    def _may_send(self, files: list[File], worker: Worker, urgency: Urgency) -> bool:
        return all(
            self._scheduler.is_available(file.digest)
            and self.transfers.may_receive(worker, file.digest, urgency)
            for file in files
        )

    def _send(self, files: list[File], worker: Worker, urgency: Urgency) -> CopyOutcome:
        started = [self.transfers.start(file, worker, urgency) for file in files]
        return CopyOutcome.MOVING if any(started) else CopyOutcome.BUSY
