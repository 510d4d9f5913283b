"""What a worker offers and what it has been given, as a leader counts it. Pure (D6)."""

from __future__ import annotations

from typing import Callable, Dict

from cluster.frames import Facts
from records import node_properties
from records.compat import NamedTuple
from records.needs import Needs
from records.record import Record, Shape
from records.ways import disk_of_run


class Runs(Dict[str, Record]):
    """One worker's live runs: run key -> task.

    The runs of a range take the room of one, so the dict itself has only one of them.
    `each` returns all.
    """

    def __init__(self) -> None:
        super().__init__()
        self._ranges: dict[str, dict[str, Record]] = {}  # all runs, by their range
        self._range_of: dict[str, str] = {}
        self.copies: dict[str, Record] = {}  # sealed copies, which give way to tasks

    def add(self, run_key: str, record: Record) -> bool:
        """Add or renew a run; return whether it takes further room."""
        if record.gives_way(record.runs[run_key]):
            self.copies[run_key] = record
            return False
        self.copies.pop(run_key, None)
        first = self._range_of.setdefault(run_key, record.range_of(run_key))
        members = self._ranges.setdefault(first, {})
        is_new = not members
        members[run_key] = record
        if is_new or run_key in self:
            self[run_key] = record
        return is_new

    def remove(self, run_key: str) -> bool:
        """Remove a run; return whether it was here."""
        if run_key not in self._range_of:
            return self.copies.pop(run_key, None) is not None
        first = self._range_of.pop(run_key)
        members = self._ranges[first]
        del members[run_key]
        if self.pop(run_key, None) is not None and members:
            self.update([next(iter(members.items()))])
        if not members:
            del self._ranges[first]
        return True

    def length_at(self, run_key: str) -> int:
        """Return how many runs are in the range of a run."""
        return len(self._ranges[self._range_of[run_key]])

    def each(self) -> list[tuple[str, Record]]:
        """Return all runs, including those behind others in a range, and copies."""
        return [
            x for runs in (*self._ranges.values(), self.copies) for x in runs.items()
        ]


class RangeHistory(NamedTuple):
    """How many runs of one job a worker has finished, and how fast; see ranges.py."""

    ended: int = 0  # runs; a failure that may be the machine's fault halves this
    mean_s: float = 0.0


class JobOutcomes(NamedTuple):
    """How a worker's runs of one job have ended; see streaks.py."""

    good: float = 0.0
    bad: float = 0.0  # before the last success
    streak: int = 0  # failures since then
    ended_at: float = 0.0  # the last run


class Room(NamedTuple):
    """Free resources; memory and disk in bytes."""

    cores: int
    memory: int
    disk: int


class Refusal(NamedTuple):
    """A worker has handed a task back, and is not offered it again for a while."""

    until: float
    delay: float  # doubles with each refusal
    why: str


class Worker:
    """A comrade or a ghost that is present."""

    def __init__(self, writer: str, runs: Runs, facts: Facts, name: str) -> None:
        self.writer = writer
        self.runs = runs
        self.reserved: Callable[[Record], int] = lambda record: record.needs.memory
        self.machine = [self]  # all workers that offer the same machine
        self.fresh: set[str] = set()  # runs that `free_memory` does not reflect yet
        self.refused: dict[str, Refusal] = {}  # by task
        self.kept_for = ""  # the big task for which it is kept free
        self.units_kept_for = ""  # the task for which its counted resources are kept
        self.outcomes: dict[str, JobOutcomes] = {}  # by job, the latest last
        self.range_histories: dict[str, RangeHistory] = {}  # by job, the latest last
        self.held: dict[str, float] = {}  # jobs left to other workers -> until when
        # The groups in which it has no task's inputs -> the versions of the groups and
        # of the inventory when that was found.
        self.fruitless_scans: dict[Shape, tuple[int, int]] = {}
        self.know(facts, name)

    def know(self, facts: Facts, name: str) -> None:
        """Learn what it offers now, and its name as users see it."""
        self.name = name
        self.node_id = facts["id"]
        self.clairvoyant = facts["at"]  # a writer; '' if it is a comrade
        self.cores = facts["cores"]
        self.memory = facts["memory"]
        self.free_memory = facts["free_memory"]
        self.free_disk = facts["free_disk"]
        self.free_state = facts["free_state"]
        self.disk_faults = dict(facts["disk_faults"])
        self.holds = frozenset(facts["holds"])
        self.awaits = frozenset(facts["awaits"])
        self.draining = facts["draining"]
        self.paused = facts["paused"]
        self.stuck = facts["stuck"]
        self.is_stopping = facts["stopping"]
        self.meets = facts["meets"]
        self.lasting_id = facts["lasting_id"]
        self.system = facts["system"]
        self.viewless = facts["viewless"]
        self.site = facts["site"]
        self.architecture = facts["architecture"]
        self.resources = facts["resources"]
        self.fetching = facts["fetching"]
        self.fetched = facts["fetched"]
        self.waits = facts["waits"]
        self.resting = facts["resting"]
        self.processor = facts["processor"]
        self.is_securing = facts["securing"]
        self.attended = facts["attended"]
        self.round_trip_s = facts["round_trip"]
        self.rates = facts["rates"]
        self.stays_s = node_properties.stays_s(facts)
        self.is_permanent = node_properties.is_permanent(facts)
        self.is_trusted = node_properties.is_trusted(facts)
        self.has_durable_storage = node_properties.has_durable_storage(facts)
        self.reserve = facts["reserve"]
        # The rules in OPEN, which are asked too often to be looked up each time.
        self.is_open = not (self.draining or self.paused or self.stuck)
        self.fresh.clear()

    def free(self, counts_copies: bool = False) -> Room:
        """Return what the runs on its machine leave free."""
        cores = self.cores
        memory = self.memory
        disk = self.free_disk
        for worker in self.machine:
            runs = (
                {**worker.runs, **worker.runs.copies} if counts_copies else worker.runs
            )
            for run_key, record in runs.items():
                cores -= record.needs.cores
                memory -= self.reserved(record)
                disk -= disk_of_run(record, run_key, worker.lasting_id)
        if self.free_memory is not None:
            fresh = sum([self.reserved(self.runs[run_key]) for run_key in self.fresh])
            if self.runs.copies and not counts_copies:
                fresh -= sum(map(self.reserved, self.runs.copies.values()))
            memory = min(memory, self.free_memory - fresh)
        return Room(cores, memory, disk)

    def lacking(self, needs: Needs) -> list[tuple[str, int]]:
        """Return the counted resources of which it has too few, even when idle."""
        return [
            (name, n) for name, n in needs.resources if n > self.resources.get(name, 0)
        ]

    def free_units(self, name: str) -> int:
        """Return how much of a counted resource its runs leave free."""
        used = (dict(task.needs.resources).get(name, 0) for task in self.runs.values())
        return self.resources.get(name, 0) - sum(used)

    def is_taken(self) -> bool:
        """Return whether one task has it for itself."""
        return any(map(Record.is_alone, self.runs.values()))

    def is_full(self) -> bool:
        """Return whether it can take no task at all now."""
        return not self.is_open or len(self.runs) >= self.cores or self.is_taken()
