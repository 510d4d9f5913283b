"""The order in which waiting tasks get free cores. Pure (D6).

1. The highest priority; during a partition, this side's share.
2. The owner with the fewest running cores, and of those the one served longest ago.
3. Among that owner's jobs, the same.
4. The oldest task.

All seven-field tasks are one job, and among themselves only 1 and 4 count. The other
tasks without a label are one job for each owner and each value of --at-most.

Tasks that ask the same of a worker (their Shape) wait in one WaitingGroup, which has a
JobTasks for each job. The groups are listed by owner; here all seven-field tasks count
as having one owner. Both levels are kept sorted, so the next task is found as quickly
among 1,000 jobs as among two. A JobTasks is *closed* while its job has reached
--at-most, and *open* otherwise.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from heapq import heappop, heappush, merge
from typing import Collection, Iterable, Iterator, List, Tuple

from records.record import LIVING, UNFINISHED, Record, Shape, State

SEVEN_FIELDS = ""  # stands for the owner and the job of all seven-field tasks

# -priority, is_foreign; cores and last turn, of the owner and of the job; order, key
Rank = Tuple[int, bool, int, int, int, int, int, str]
OwnerGroups = List[Tuple[Rank, "WaitingGroup"]]


def owner_for_turns(record: Record) -> str:
    """Return the owner under which a task's waiting group is listed."""
    return record.owner if record.common_needs.has_workspace else SEVEN_FIELDS


def job_for_turns(record: Record) -> str:
    """Return the name of the job with which a task shares its turns."""
    if not record.common_needs.has_workspace:
        return SEVEN_FIELDS
    return record.label or f"{record.owner} {record.common_needs.at_most}"


class Share:
    """How much of the cluster one owner, or one job, is using."""

    __slots__ = "tasks runs cores turn by_job".split()

    def __init__(self) -> None:
        self.tasks = 0  # those that are unfinished, or are still being stopped
        self.runs = self.cores = 0
        self.turn = 0  # when it last got a core, counted in grants
        self.by_job: dict[JobTasks, None] = {}  # the JobTasks whose order depends on it


NO_SHARE = Share()


class JobTasks:
    """The tasks of one job in one group, by age."""

    __slots__ = "group job tasks place".split()

    def __init__(self, group: WaitingGroup, job: Share) -> None:
        self.group = group
        self.job = job
        self.tasks: deque[Record] = deque()
        self.place: Rank | None = None  # its rank in its group; None while it is closed


class WaitingGroup:
    """The waiting tasks of one shape."""

    __slots__ = "shape by_job open".split()

    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self.by_job: dict[str, JobTasks] = {}  # by job
        self.open: list[tuple[Rank, JobTasks]] = []  # its open JobTasks, sorted

    @property
    def first(self) -> Record:
        """The task whose turn it is. The group must have an open JobTasks."""
        return self.open[0][1].tasks[0]

    def job_by_job(self, skipped: Collection[str] = ()) -> Iterator[Record]:
        """Yield the tasks of the open jobs, first those of the job whose turn it is.

        A job is left as soon as it is in `skipped`, which may grow meanwhile.
        """
        for _, job_tasks in self.open:
            for task in job_tasks.tasks:
                if skipped and job_for_turns(task) in skipped:
                    break
                yield task

    def upcoming(self) -> Iterator[Record]:
        """Yield the tasks of the open jobs as they would start on an idle cluster."""
        return iter(self.open[0][1].tasks) if len(self.open) == 1 else self._in_turns()

    def _in_turns(self) -> Iterator[Record]:
        heap = [(job_tasks.job.cores, 0, 0) for _, job_tasks in self.open[:1]]
        while heap:
            cores, depth, index = heappop(heap)
            tasks = self.open[index][1].tasks
            yield tasks[depth]
            if depth + 1 < len(tasks):
                heappush(heap, (cores + tasks[0].common_needs.cores, depth + 1, index))
            if depth == 0 and index + 1 < len(self.open):
                heappush(heap, (self.open[index + 1][1].job.cores, 0, index + 1))


class WaitingGroups:
    """All waiting groups, and the shares that decide their order."""

    def __init__(self) -> None:
        self.by_shape: dict[Shape, WaitingGroup] = {}
        # The groups that have an open JobTasks, sorted.
        self.by_owner: dict[str, OwnerGroups] = {}
        self.count = 0  # of the tasks in all groups
        self.version = 0  # grows with every change of a group
        self._owners: dict[str, Share] = {}
        self._jobs: dict[str, Share] = {}
        self._runs: dict[str, int] = {}  # task -> its live runs, if it has any
        self._turns = 0

    # --- the order --------------------------------------------------------------------

    def rank(self, record: Record) -> Rank:
        """Return the sort key among tasks of different owners; the least is first."""
        owner = self._owners[record.owner]
        job = self._jobs[job_for_turns(record)]
        return _rank(record, owner, job)

    def place(self, record: Record) -> Rank:
        """Return the sort key among the tasks of one owner."""
        return _rank(record, NO_SHARE, self._sorting_share(job_for_turns(record)))

    def turn_of(self, record: Record) -> tuple[int, int]:
        """Return the part of `place` that is the same for all tasks of a job."""
        job = self._sorting_share(job_for_turns(record))
        return job.cores, job.turn

    def _sorting_share(self, job: str) -> Share:
        return NO_SHARE if job == SEVEN_FIELDS else self._jobs[job]

    def is_before(self, one: Record, other: Record) -> bool:
        """Return whether one waiting task has its turn before another."""
        is_same_owner = owner_for_turns(one) == owner_for_turns(other)
        order = self.place if is_same_owner else self.rank
        return order(one) < order(other)

    def owners_in_turn(self) -> list[tuple[Rank, OwnerGroups]]:
        """Return each owner's groups, with the best rank that a task there can have."""
        ranked = []
        for owner, owner_groups in self.by_owner.items():
            place, best = owner_groups[0]
            bound = place if owner == SEVEN_FIELDS else self.rank(best.first)
            ranked.append((bound, owner_groups))
        return sorted(ranked)

    def in_turn(self) -> list[WaitingGroup]:
        """Return the groups that have an open JobTasks, best first."""
        each = (
            [group for _, group in owner_groups]
            for owner_groups in self.by_owner.values()
        )
        return list(merge(*each, key=lambda group: self.rank(group.first)))

    # --- shares -----------------------------------------------------------------------

    def running(self, record: Record) -> int:
        """Return how many runs a task's job has."""
        return self._jobs.get(job_for_turns(record), NO_SHARE).runs

    def job_tasks_of(self, record: Record) -> Iterable[JobTasks]:
        """Return the JobTasks of a task's job; none for a seven-field task."""
        return self._jobs.get(job_for_turns(record), NO_SHARE).by_job

    def waiting(self, record: Record) -> int:
        """Return how many tasks of a task's job are in waiting groups."""
        return sum([len(job_tasks.tasks) for job_tasks in self.job_tasks_of(record)])

    def is_at_limit(self, record: Record) -> bool:
        """Return whether --at-most forbids another run of a task's job."""
        return 0 < record.common_needs.at_most <= self.running(record)

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Count a task and its runs. One that no longer waits leaves its group."""
        if new is not State.WAITING:
            self.move(record, None)
        before = self._runs.pop(record.key, 0)
        runs = 0
        if new is not None:
            living = (run for run in record.runs.values() if run.phase in LIVING)
            runs = sum([not (run.is_queued or record.gives_way(run)) for run in living])
        if runs:
            self._runs[record.key] = runs
        tasks = bool(runs or new in UNFINISHED) - bool(before or old in UNFINISHED)
        if tasks or runs != before:
            new_runs = runs - before
            if new_runs > 0:
                self._turns += 1
            cores = new_runs * record.common_needs.cores
            self._count(self._owners, record.owner, tasks, new_runs, cores)
            self._count(self._jobs, job_for_turns(record), tasks, new_runs, cores)

    def _count(
        self, shares: dict[str, Share], name: str, tasks: int, runs: int, cores: int
    ) -> None:
        share = shares.get(name) or shares.setdefault(name, Share())
        share.tasks += tasks
        share.runs += runs
        share.cores += cores
        if runs > 0:
            share.turn = self._turns
        if runs:
            for job_tasks in share.by_job:
                self._sort(job_tasks)
        if not share.tasks:
            del shares[name]

    # --- entering and leaving ---------------------------------------------------------

    def move(self, record: Record, shape: Shape | None) -> None:
        """Move a task to the group of that shape, or out of all groups."""
        former = record.group_shape
        record.group_shape = shape
        if former == shape:
            return
        self.version += 1
        if former is not None:
            self._leave(self.by_shape[former], record)
        if shape is not None:
            if shape not in self.by_shape:
                self.by_shape[shape] = WaitingGroup(shape)
            self._enter(self.by_shape[shape], record)

    def _enter(self, group: WaitingGroup, record: Record) -> None:
        job = job_for_turns(record)
        job_tasks = group.by_job.get(job)
        if job_tasks is None:
            job_tasks = group.by_job[job] = JobTasks(group, self._sorting_share(job))
            if job_tasks.job is not NO_SHARE:
                job_tasks.job.by_job[job_tasks] = None
        insert_by_age(job_tasks.tasks, record)
        self.count += 1
        if job_tasks.tasks[0] is record:
            self._sort(job_tasks)

    def _leave(self, group: WaitingGroup, record: Record) -> None:
        job = job_for_turns(record)
        job_tasks = group.by_job[job]
        remove_by_age(job_tasks.tasks, record)
        self.count -= 1
        self._sort(job_tasks)
        if not job_tasks.tasks:
            job_tasks.job.by_job.pop(job_tasks, None)
            del group.by_job[job]
        if not group.by_job:
            del self.by_shape[group.shape]

    def _sort(self, job_tasks: JobTasks) -> None:
        """Sort a JobTasks into its group, and that group among its owner's groups."""
        group = job_tasks.group
        self.version += 1
        owner_groups = self.by_owner.setdefault(group.shape.owner, [])
        if group.open:
            del owner_groups[bisect_left(owner_groups, (group.open[0][0], group))]
        if job_tasks.place is not None:
            del group.open[bisect_left(group.open, (job_tasks.place, job_tasks))]
        job_tasks.place = None
        if job_tasks.tasks and not self.is_at_limit(job_tasks.tasks[0]):
            job_tasks.place = _rank(job_tasks.tasks[0], NO_SHARE, job_tasks.job)
            insort(group.open, (job_tasks.place, job_tasks))
        if group.open:
            insort(owner_groups, (group.open[0][0], group))
        if not owner_groups:
            del self.by_owner[group.shape.owner]


def _rank(record: Record, owner: Share, job: Share) -> Rank:
    is_foreign = record.group_shape is not None and record.group_shape.is_foreign
    shares = owner.cores, owner.turn, job.cores, job.turn
    return (
        -record.common_needs.priority,
        is_foreign,
        *shares,
        record.order,
        record.key,
    )


def insert_by_age(tasks: deque[Record], record: Record) -> None:
    """Add a task to tasks that are sorted by age."""
    if tasks and record < tasks[-1]:
        insort(tasks, record)
    else:
        tasks.append(record)


def remove_by_age(tasks: deque[Record], record: Record) -> None:
    """Remove a task from tasks that are sorted by age."""
    if tasks[0] is record:
        tasks.popleft()
    else:
        del tasks[bisect_left(tasks, record)]
