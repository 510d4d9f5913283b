"""The order in which waiting tasks get free cores. Pure (D6).

1. The highest priority; during a partition, this side's share.
2. The owner with the fewest running cores, and of those the one served longest ago.
3. Among that owner's jobs, the same.
4. The oldest task.

All seven-field tasks are one job, and among themselves only 1 and 4 count. The other
tasks without a label are one job for each owner and each value of --at-most.

Tasks that ask the same of a worker (their Shape) wait in one *line*, which has a *lane*
for each job. The lines of one owner, or those of all seven-field tasks, are a *party*.
Lanes and lines are kept sorted, so the next task is found as quickly among 1,000 jobs
as among two. A lane is *closed* while its job has reached --at-most.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from heapq import heappop, heappush, merge
from typing import Collection, Iterable, Iterator, List, Tuple

from records.record import LIVING, UNFINISHED, Record, Shape, State

SEVEN_FIELDS = ""  # as the name of a party and of a job

# -priority, is_foreign; cores and last turn, of the owner and of the job; order, key
Rank = Tuple[int, bool, int, int, int, int, int, str]
Party = List[Tuple[Rank, "WaitingGroup"]]


def party_of(record: Record) -> str:
    """Return the name of the party in which a task waits."""
    return record.owner if record.needs.has_workspace else SEVEN_FIELDS


def job_for_turns(record: Record) -> str:
    """Return what the tasks have in common that share their turns."""
    if not record.needs.has_workspace:
        return SEVEN_FIELDS
    return record.label or f"{record.owner} {record.needs.at_most}"


class Share:
    """What one owner, or one job, has of the cluster."""

    __slots__ = "tasks runs cores turn by_job".split()

    def __init__(self) -> None:
        self.tasks = 0  # that are unfinished, or are still being stopped
        self.runs = self.cores = 0
        self.turn = 0  # when it last got a core, counted in grants
        self.by_job: dict[JobTasks, None] = {}  # whose places depend on it


NO_SHARE = Share()


class JobTasks:
    """The tasks of one job in one line, by age."""

    __slots__ = "line job tasks place".split()

    def __init__(self, line: WaitingGroup, job: Share) -> None:
        self.line = line
        self.job = job
        self.tasks: deque[Record] = deque()
        self.place: Rank | None = None  # in its line; None while it is closed


class WaitingGroup:
    """The waiting tasks of one shape."""

    __slots__ = "shape by_job open".split()

    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self.by_job: dict[str, JobTasks] = {}  # by job
        self.open: list[tuple[Rank, JobTasks]] = []  # sorted

    @property
    def first(self) -> Record:
        """The task whose turn it is. Some lane must be open."""
        return self.open[0][1].tasks[0]

    def job_by_job(self, skipped: Collection[str] = ()) -> Iterator[Record]:
        """Yield the tasks of the open lanes by their claim to the next core.

        A lane is left as soon as its job is among the `skipped`.
        """
        for _, job_tasks in self.open:
            for task in job_tasks.tasks:
                if skipped and job_for_turns(task) in skipped:
                    break
                yield task

    def upcoming(self) -> Iterator[Record]:
        """Yield the tasks of the open lanes as they would start on an idle cluster."""
        return iter(self.open[0][1].tasks) if len(self.open) == 1 else self._in_turns()

    def _in_turns(self) -> Iterator[Record]:
        heap = [(job_tasks.job.cores, 0, 0) for _, job_tasks in self.open[:1]]
        while heap:
            cores, depth, index = heappop(heap)
            tasks = self.open[index][1].tasks
            yield tasks[depth]
            if depth + 1 < len(tasks):
                heappush(heap, (cores + tasks[0].needs.cores, depth + 1, index))
            if depth == 0 and index + 1 < len(self.open):
                heappush(heap, (self.open[index + 1][1].job.cores, 0, index + 1))


class WaitingGroups:
    """All lines, and the shares that decide their order."""

    def __init__(self) -> None:
        self.by_shape: dict[Shape, WaitingGroup] = {}
        self.parties: dict[str, Party] = {}  # the lines with an open lane, sorted
        self.count = 0  # of the tasks in all lines
        self.version = 0  # grows with every change of a line
        self._owners: dict[str, Share] = {}
        self._jobs: dict[str, Share] = {}
        self._runs: dict[str, int] = {}  # task -> its live runs, if it has any
        self._turns = 0

    # --- the order --------------------------------------------------------------------

    def rank(self, record: Record) -> Rank:
        """Return what orders tasks of different parties; the smallest goes first."""
        owner = self._owners[record.owner]
        job = self._jobs[job_for_turns(record)]
        return _rank(record, owner, job)

    def place(self, record: Record) -> Rank:
        """Return what orders the tasks of one party."""
        return _rank(record, NO_SHARE, self._sorting_share(job_for_turns(record)))

    def turn_of(self, record: Record) -> tuple[int, int]:
        """Return the part of `place` that is the same for all tasks of a job."""
        job = self._sorting_share(job_for_turns(record))
        return job.cores, job.turn

    def _sorting_share(self, job: str) -> Share:
        return NO_SHARE if job == SEVEN_FIELDS else self._jobs[job]

    def is_before(self, one: Record, other: Record) -> bool:
        """Return whether one task in a line has its turn before another."""
        order = self.place if party_of(one) == party_of(other) else self.rank
        return order(one) < order(other)

    def parties_in_turn(self) -> list[tuple[Rank, Party]]:
        """Return the parties, each with the best rank that a task of it can have."""
        return sorted(
            (
                party[0][0] if name == SEVEN_FIELDS else self.rank(party[0][1].first),
                party,
            )
            for name, party in self.parties.items()
        )

    def in_turn(self) -> list[WaitingGroup]:
        """Return the lines that have an open lane, best first."""
        each = ([line for _, line in party] for party in self.parties.values())
        return list(merge(*each, key=lambda line: self.rank(line.first)))

    # --- shares -----------------------------------------------------------------------

    def running(self, record: Record) -> int:
        """Return how many runs a task's job has."""
        return self._jobs.get(job_for_turns(record), NO_SHARE).runs

    def job_tasks_of(self, record: Record) -> Iterable[JobTasks]:
        """Return the lanes of a task's job; none for a seven-field task."""
        return self._jobs.get(job_for_turns(record), NO_SHARE).by_job

    def waiting(self, record: Record) -> int:
        """Return how many tasks are in those lanes."""
        return sum([len(job_tasks.tasks) for job_tasks in self.job_tasks_of(record)])

    def is_at_limit(self, record: Record) -> bool:
        """Return whether --at-most forbids another run of a task's job."""
        return 0 < record.needs.at_most <= self.running(record)

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Count a task and its runs. One that no longer waits leaves its line."""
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
            self._turns += runs > before
            change = tasks, runs - before, (runs - before) * record.needs.cores
            self._count(self._owners, record.owner, *change)
            self._count(self._jobs, job_for_turns(record), *change)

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
        """Move a task to that line, or to none."""
        former = record.line
        record.line = shape
        if former == shape:
            return
        self.version += 1
        if former is not None:
            self._leave(self.by_shape[former], record)
        if shape is not None:
            line = self.by_shape.get(shape)
            self._enter(
                line or self.by_shape.setdefault(shape, WaitingGroup(shape)), record
            )

    def _enter(self, line: WaitingGroup, record: Record) -> None:
        job = job_for_turns(record)
        job_tasks = line.by_job.get(job)
        if job_tasks is None:
            job_tasks = line.by_job[job] = JobTasks(line, self._sorting_share(job))
            if job_tasks.job is not NO_SHARE:
                job_tasks.job.by_job[job_tasks] = None
        insert_by_age(job_tasks.tasks, record)
        self.count += 1
        if job_tasks.tasks[0] is record:
            self._sort(job_tasks)

    def _leave(self, line: WaitingGroup, record: Record) -> None:
        job = job_for_turns(record)
        job_tasks = line.by_job[job]
        remove_by_age(job_tasks.tasks, record)
        self.count -= 1
        self._sort(job_tasks)
        if not job_tasks.tasks:
            job_tasks.job.by_job.pop(job_tasks, None)
            del line.by_job[job]
        if not line.by_job:
            del self.by_shape[line.shape]

    def _sort(self, job_tasks: JobTasks) -> None:
        """Give a lane its place in its line, and the line its place in its party."""
        line = job_tasks.line
        self.version = self.version + 1
        party = self.parties.setdefault(line.shape.party, [])
        if line.open:
            del party[bisect_left(party, (line.open[0][0], line))]
        if job_tasks.place is not None:
            del line.open[bisect_left(line.open, (job_tasks.place, job_tasks))]
        job_tasks.place = None
        if job_tasks.tasks and not self.is_at_limit(job_tasks.tasks[0]):
            job_tasks.place = _rank(job_tasks.tasks[0], NO_SHARE, job_tasks.job)
            insort(line.open, (job_tasks.place, job_tasks))
        if line.open:
            insort(party, (line.open[0][0], line))
        if not party:
            del self.parties[line.shape.party]


def _rank(record: Record, owner: Share, job: Share) -> Rank:
    is_foreign = record.line is not None and record.line.is_foreign
    shares = owner.cores, owner.turn, job.cores, job.turn
    return (-record.needs.priority, is_foreign, *shares, record.order, record.key)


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
