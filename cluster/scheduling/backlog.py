"""The waiting tasks, sorted into groups, and the conditions that hold them back.

Pure (D6). Every comrade keeps this index, so that any of them can take over as leader.

A task is in no group (waiting_groups.py) before its start time, while one of its
conditions is false, or while no node that is present has one of its large inputs. It is
placed again when that may have changed. A condition on another task always refers to
that task's newest try, and is false while this copy of the queue lacks a task that the
add has noted (coverage.py).
"""

from __future__ import annotations

from collections import Counter, deque
from functools import lru_cache
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Callable, Iterable, Iterator

import conditions
from cluster.contents.demand import InputDemand
from cluster.contents.disk_demand import DiskDemand
from cluster.contents.inheritance import Chains
from cluster.contents.inventory import Inventory
from cluster.contents.traces import Traces
from cluster.frames import Holding, Presence
from cluster.replication.coverage import KnownTasks
from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.findings import Verdicts
from cluster.scheduling.jobs.job_index import JobIndex
from cluster.scheduling.jobs.peaks import Peaks, size_class
from cluster.scheduling.rules.eligibility import asks_of
from cluster.scheduling.rules.preferring import Preferences
from cluster.scheduling.waiting_groups import (
    WaitingGroups,
    insert_by_age,
    owner_for_turns,
    remove_by_age,
)
from conditions import Condition, ConditionKind
from records.folding import FoldedRecord
from records.keys import hash64
from records.record import UNFINISHED, Label, Record, Shape, State
from records.submitter import demands_of, lookups_for
from taskqueue import Queue

if TYPE_CHECKING:
    from cluster.scheduling.jobs.countdowns import Countdowns

SCAN = 500  # tasks examined in one turn, or in one group for one worker

# Searches a command for a regex. It raises TimeoutError if that takes too long, and
# BlockingIOError if searches have used up this turn's time.
Matcher = Callable[[str, str], bool]

_shared_shape = lru_cache(maxsize=256)(Shape)  # one object for all tasks of a group


def waits_for(condition: Condition, newest: Record | None) -> bool:
    """Return whether a condition still waits for a task, given its newest try."""
    if newest is None:  # It is purged.
        return False
    if newest.state in UNFINISHED:
        return True
    any_end_will_do = condition.kind in conditions.ANY_END_WILL_DO
    return newest.state is not State.DONE and not any_end_will_do


class ConditionSearch:
    """The tasks that a condition on many tasks still waits for."""

    def __init__(self, keys: list[str]) -> None:
        self.roots: set[str] = set()  # the keys of their first tries
        self.left = deque(keys)  # the keys of the tasks that are not examined yet


class Backlog:
    """One comrade's index of the tasks that wait."""

    def __init__(self, queue: Queue, search: Matcher, inventory: Inventory) -> None:
        self.queue = queue
        self.search = search
        self.inventory = inventory
        self.coverage = KnownTasks(queue)
        self.chains = Chains(queue)
        self.inputs = InputDemand(self.chains, inventory)
        self.disks = DiskDemand()
        self.traces = Traces()
        self.verdicts = Verdicts(self.chains, self._on_verdict)
        self.requirements: Counter[str] = Counter()  # of the unfinished tasks
        self.workers: dict[str, Worker] = {}  # those that are present, by writer
        self.unfinished: deque[Record] = deque()  # by age
        self.jobs = JobIndex(queue)
        self.groups = WaitingGroups()
        self.peaks = Peaks()
        self.preferences = Preferences()
        self.countdowns: Countdowns | None = None  # until a task has --at
        # What holds tasks back -> the keys of those tasks.
        self.wanted: dict[Condition, set[str]] = {}  # `worker:` conditions
        self._awaited: dict[Condition, set[str]] = {}  # `queue:` conditions
        self._expected: dict[str, set[str]] = {}  # the serials of tasks yet to arrive
        self.starved: dict[str, set[str]] = {}  # digests that no present node has
        self.searches: dict[Condition, ConditionSearch] = {}
        self._held: set[str] = set()  # the `worker:` conditions that hold somewhere
        self._unplaced: deque[Record] = deque()  # to be placed in later turns
        # The ids of the comrades on this side of a partition, and on other sides.
        self._here: set[str] = set()
        self._apart: set[str] = set()
        self._purged = 0  # the changes of Queue.purged that were considered
        inventory.listeners.append(self._on_holding)
        self.inputs.unneeded_listeners.append(self._on_unneeded)

    # --- following the queue and the nodes --------------------------------------------

    def follow(self, record: Record, old: State | None, new: State | None) -> None:
        """Update the groups after one change of the queue."""
        self._follow_coverage(record, old, new)
        self.jobs.on_change(record, old, new)
        self.chains.on_change(record, old, new)
        self.inputs.on_change(record, old, new)
        self.disks.on_change(record, new)
        self.traces.on_change(record, old, new)
        self.verdicts.on_change(record, old, new)
        self.groups.on_change(record, old, new)
        if new is None and record.label not in self.queue.labels:
            self.peaks.forget(record.label)
        elif record.runs and self.peaks.learn(record):
            self.place_later(self.queue.labels[record.label])
        if old is not new:
            self.preferences.on_change(record, new, self.requirements, self.wanted)
            for condition in record.needs.conditions:
                # A second copy needs to know where the conditions hold, too.
                may_race = record.needs.race and condition.kind.is_worker
                is_open = new in UNFINISHED if may_race else new is State.WAITING
                self._index_condition(condition, record.key, is_open)
            if new in UNFINISHED and old not in UNFINISHED:
                insert_by_age(self.unfinished, record)
                self._count_requirements(record, 1)
            elif old in UNFINISHED and new not in UNFINISHED:
                remove_by_age(self.unfinished, record)
                self._count_requirements(record, -1)
            # A done task is undone when its results are lost.
            for condition in list(self.searches):
                may_be_new = old is None or old is State.DONE
                self._note(condition, record, may_be_new)
        if new is State.WAITING:
            self.place(record)
        if new not in UNFINISHED and self._awaited:
            self._reopen(ConditionKind.DONE.of(record.root))
            self._reopen(ConditionKind.AFTER.of(record.root))
            self._reopen(conditions.IS_FIRST)

    def _follow_coverage(
        self, record: Record, old: State | None, new: State | None
    ) -> None:
        self.coverage.on_change(record, old, new)
        for serial in record.serials if self._expected else ():
            self.place_later(self._expected.pop(serial, ()))

    def _index_condition(self, condition: Condition, key: str, is_open: bool) -> None:
        index = self.wanted if condition.kind.is_worker else self._awaited
        keys = index.setdefault(condition, set())
        if is_open:
            keys.add(key)
        else:
            keys.discard(key)
        if not keys:
            del index[condition]
            self.searches.pop(condition, None)
        if not self._awaited:
            self._expected.clear()

    def _count_requirements(self, record: Record, step: int) -> None:
        submitter = record.needs.submitter
        for text in lookups_for(submitter) if submitter else record.needs.programs:
            self.requirements[text] += step
            if not self.requirements[text]:
                del self.requirements[text]

    def end_preferences(self, now: float) -> float:
        """Let tasks prefer no node once that is overdue. Return when to call again."""
        self.place_later(self.preferences.step(now, self.queue.records.live))
        return self.preferences.next_at

    def _on_verdict(self, record: Record, keys: list[str] | None) -> None:
        """Place again the tasks with these keys, or for None the task's whole job."""
        tasks = self.queue.labels.get(record.label, ()) if keys is None else keys
        self.place_later(tasks)

    def place_later(self, keys: Iterable[str]) -> None:
        """Place tasks again in the next turns, the oldest first."""
        records = filter(None, map(self.queue.records.live.get, keys))
        self._unplaced += sorted(records, key=attrgetter("order", "key"))

    def _on_workers(self, has_newcomer: bool) -> None:
        """Place the tasks that the workers, as they are now, may be able to run."""
        former = self._held
        self._held = set().union(*(worker.holds for worker in self.workers.values()))
        for condition in conditions.valid_among(sorted(self._held - former)):
            self._reopen(condition)
        if has_newcomer:
            for digest in list(filter(self.is_available, self.starved)):
                self.unstarve(digest)

    def _on_holding(self, writer: str, digest: str, holding: Holding) -> None:
        if holding.presence is Presence.HERE and digest in self.starved:
            self.unstarve(digest)

    def _on_unneeded(self, digest: str) -> None:
        self.starved.pop(digest, None)

    def unstarve(self, digest: str) -> None:
        """Place again the tasks that waited for a content."""
        keys = self.starved.pop(digest, ())
        self.place_later(keys)

    def share(self, here: set[str], apart: set[str]) -> None:
        """Learn which comrades are on this side of a partition, and which are not."""
        if apart != self._apart or (apart and here != self._here):
            self._unplaced.extend(task for task in self.unfinished if task.group_shape)
        self._here = here
        self._apart = apart

    def is_foreign(self, key: str) -> bool:
        """Return whether a task is in the share of another side of a partition.

        Shares come from rendezvous hashing (Thaler and Ravishankar, 1998): all sides
        agree on them, and a node that comes or goes changes only its own.
        """
        if not self._apart:
            return False
        owner = max([*self._here, *self._apart], key=lambda node: hash64(node + key))
        return owner in self._apart

    # --- groups -----------------------------------------------------------------------

    def is_available(self, digest: str) -> bool:
        """Return whether a node that is present has a large content."""
        return any(writer in self.workers for writer in self.inventory.holders(digest))

    def place(self, record: Record) -> None:
        """Put a waiting task in its group, or in none while it cannot run anywhere."""
        needs = record.needs
        missing = self.missing_before(record)
        if missing:
            self._expected.setdefault(missing, set()).add(record.key)
        if self.held_s(record) is not None or not self.is_unblocked(record):
            self.groups.move(record, None)
            return
        self.inputs.inherit(record)
        if record.runs and record.living():  # It has its place in a range.
            self.groups.move(record, None)
            return
        large = self.inputs.large_of(record)
        for file in large:
            if not self.is_available(file.digest):
                self._starve(record, file.digest)
                return
        shape = _shared_shape(
            owner=owner_for_turns(record),
            learned_memory=size_class(self.peaks.learned(record)),
            asks=asks_of(record),
            is_alone=record.is_alone(),
            is_foreign=self.is_foreign(record.key),
            is_bulky=bool(large),
            demands=demands_of(needs.submitter),
            restrictions=self.verdicts.restrictions(record),
            is_overdue=record.key in self.preferences.overdue,
        )
        self.groups.move(record, shape)
        self.preferences.on_ready(record)

    def held_s(self, record: Record) -> float | None:
        """Return how long --at still holds a task back; None if it does not."""
        start = record.needs.start
        countdowns = self.countdowns
        return None if start is None or countdowns is None else countdowns.left_s(start)

    @property
    def ready(self) -> bool:
        """Whether any task waits for nothing but a worker."""
        return bool(self.groups.by_owner)

    def first_of_each_group(self) -> Iterator[Record]:
        """Yield the first task of each group, best first."""
        return (group.first for group in self.groups.in_turn())

    def _starve(self, record: Record, digest: str) -> None:
        self.starved.setdefault(digest, set()).add(record.key)
        self.groups.move(record, None)

    def _reopen(self, condition: Condition, only: Iterable[str] | None = None) -> None:
        """Place again the tasks that have a condition and are in no group.

        With `only`, just the tasks with those keys are considered.
        """
        keys = self.wanted.get(condition) or self._awaited.get(condition, set())
        if condition == conditions.IS_FIRST:
            only = [record.key for record in islice(self.unfinished, 1)]
        if only is not None:
            keys = keys.intersection(only)
        records = [self.queue.records.live[key] for key in keys]
        records = [
            r for r in records if r.group_shape is None and r.state is State.WAITING
        ]
        # In this order, each is simply appended to its group.
        records.sort(key=attrgetter("order", "key"))
        self._unplaced.extend(records[SCAN:])
        for record in records[:SCAN]:
            self.place(record)

    # --- conditions -------------------------------------------------------------------

    def is_unblocked(self, record: Record) -> bool:
        """Return whether all conditions of a task hold."""
        return all(self.is_met(each, record) for each in record.needs.conditions)

    def is_met(self, condition: Condition, record: Record) -> bool:
        """Return whether a task's condition holds; a `worker:` one, on any worker."""
        if condition.kind.is_worker:
            return condition in self._held
        if self.missing_before(record):
            return False
        if condition == conditions.IS_FIRST:
            return bool(self.unfinished) and self.unfinished[0] is record
        search = self.search_of(condition)
        if search is not None:
            return not search.left and search.roots <= {record.root}
        root = condition.argument
        other = self.queue.newest(root)
        is_known = other is not None or self.queue.purged.covers(root)
        return is_known and not waits_for(condition, other)

    def missing_before(self, record: Record) -> str:
        """Return the serial of a task that a step waits for, and that has not arrived.

        A step from before format 8 knows only the first task of each job.
        """
        if record.awaited is not None:
            return self.coverage.missing(record.awaited)
        for condition in record.needs.conditions:
            if condition.is_on_job and condition.argument not in self.queue.labels:
                first = Label(condition.argument).key
                if not self.queue.purged.covers(first):
                    return first
        return ""

    def search_of(self, condition: Condition) -> ConditionSearch | None:
        """Return the search for a condition on many tasks; None if it is on one."""
        if not (condition.is_on_job or condition.kind in conditions.ON_COMMANDS):
            return None
        if condition not in self.searches:
            if condition.is_on_job:
                keys = list(self.queue.labels.get(condition.argument, ()))
            else:
                heads = self.queue.records.heads()
                keys = [key for _, key, state in heads if state is not State.DONE]
            self.searches[condition] = ConditionSearch(keys)
        return self.searches[condition]

    def _matches(self, condition: Condition, record: Record) -> bool:
        if condition.is_on_job:
            return record.label == condition.argument
        try:
            return self.search(condition.argument, record.command)
        except TimeoutError:  # Waiting too long is safer than starting too early.
            return True

    def _note(self, condition: Condition, record: Record, may_be_new: bool) -> None:
        """Add a task to a search or remove it, as its newest try requires."""
        search = self.searches[condition]
        root = record.root
        if root not in search.roots:
            try:
                if not (may_be_new and self._matches(condition, record)):
                    return
            except BlockingIOError:
                search.left.append(record.key)
                return
        if waits_for(condition, self.queue.newest(root)):
            search.roots.add(root)
            return
        search.roots.discard(root)
        if len(search.roots) <= 1:  # A task does not wait for itself.
            self._reopen(condition, self.tries_of(search.roots) or None)

    def tries_of(self, roots: Iterable[str]) -> list[str]:
        """Return the keys of all tries of some tasks."""
        retries = self.queue.tries
        return [key for root in roots for key in (root, *retries.get(root, ()))]

    @property
    def is_settled(self) -> bool:
        """Whether every waiting task is in the group where it belongs."""
        return not self._unplaced

    def scan(self) -> bool:
        """Continue placing tasks and searching; return whether more remains."""
        live = self.queue.records.live
        moves: dict[tuple[Shape, str], Shape | None] = {}
        for _ in range(min(SCAN, len(self._unplaced))):
            record = self._unplaced.popleft()
            if live.get(record.key) is record and record.state is State.WAITING:
                self._place_like_others(record, moves)
        # A purge may cover tasks that were never seen here.
        if self._purged != self.queue.purged.changes:
            self._purged = self.queue.purged.changes
            for condition in list(self._awaited):
                self._reopen(condition)
        for condition, search in list(self.searches.items()):
            if search.left and not self._continue_search(condition, search):
                return True
        is_searching = any(search.left for search in self.searches.values())
        return is_searching or bool(self._unplaced)

    def _place_like_others(
        self, record: Record, moves: dict[tuple[Shape, str], Shape | None]
    ) -> None:
        """Spare a folded task's needs, if one of its group and job has just moved."""
        former = record.group_shape
        is_typical = isinstance(record, FoldedRecord) and not record.origin
        if not (is_typical and former and record.label) or self._apart:
            return self.place(record)
        alike = former, record.label
        if moves.get(alike) is None:
            self.place(record)
            moves[alike] = record.group_shape
        else:
            self.groups.move(record, moves[alike])

    def _continue_search(self, condition: Condition, search: ConditionSearch) -> bool:
        """Examine some more tasks; return whether the search is complete."""
        records = self.queue.records
        has_heirs = self.chains.has_heirs(condition.argument)
        for _ in range(min(SCAN, len(search.left))):
            count = len(search.left)
            key = search.left[0]
            if key in records and (has_heirs or records.head(key)[2] is not State.DONE):
                record = records[key]
                if has_heirs:
                    self.chains.summarize(record)
                self._note(condition, record, may_be_new=waits_for(condition, record))
            search.left.popleft()
            if len(search.left) == count:  # It was put back, for lack of time.
                break
        if not search.left:
            self._reopen(condition)
        return not search.left

    def may_forget(self, key: str) -> bool:
        """Return whether no task waits for this one's success or needs its results."""
        if not self.unfinished:
            return True
        record = self.queue.records.index_fields(key)
        for name in filter(None, (record.root, record.label)):
            if ConditionKind.AFTER.of(name) in self._awaited:
                return False
        return record.root not in self.chains.ancestors()
