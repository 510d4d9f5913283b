"""What a worker offers and what it has been given, as a leader counts it. Pure (D6)."""

from __future__ import annotations

from typing import Dict, NamedTuple

import conditions
from cluster.frames import Facts
from records.record import Needs, Record, Shape

LEASE_TOO_SHORT = "it may take longer than this borrowed node stays"

Runs = Dict[str, Record]  # the keys of live runs -> their tasks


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


def short_of(what: str, needed: int, available: int, where: str) -> list[str]:
    """Describe a shortage in a list of one text; the list is empty if there is none."""
    if needed <= available:
        return []
    if what == "cores":
        unit, scale = "", 1
    elif needed < 1 << 20:
        unit, scale = "K", 1 << 10
    elif needed < 1 << 30:
        unit, scale = "M", 1 << 20
    else:
        unit, scale = "G", 1 << 30
    sizes = ["%g%s" % (round(n / scale, 1), unit) for n in (needed, max(available, 0))]
    return ["%s: needs %s, %s %s" % (what, *sizes, where)]


class Worker:
    """A comrade or a ghost that is present."""

    def __init__(self, writer: str, runs: Runs, facts: Facts, name: str) -> None:
        self.writer, self.runs = writer, runs
        self.machine = [self]  # all workers that offer the same machine
        self.fresh: set[str] = set()  # runs that `free_memory` does not reflect yet
        self.refused: dict[str, Refusal] = {}  # by task
        self.kept_for = ""  # the big task for which it is kept free
        self.failed = 1  # runs that failed in a row; 1 also before its first run ends
        self.next_at = 0.0  # when it gets its next task, if its runs keep failing
        # Lines in which it has no task's inputs -> the versions when that was found.
        self.fruitless_scans: dict[Shape, tuple[int, int]] = {}
        self.know(facts, name)

    def know(self, facts: Facts, name: str) -> None:
        """Learn what it offers now, and its name as users see it."""
        self.name, self.node_id = name, facts["id"]
        self.clairvoyant = facts["at"]  # a writer; '' if it is a comrade
        self.cores, self.memory = facts["cores"], facts["memory"]
        self.free_memory, self.free_disk = facts["free_memory"], facts["free_disk"]
        self.holds, self.awaits = frozenset(facts["holds"]), frozenset(facts["awaits"])
        self.draining, self.paused = facts["draining"], facts["paused"]
        self.stuck, self.is_stopping = facts["stuck"], facts["stopping"]
        self.lease = facts["lease"]
        self.is_open = not (self.draining or self.paused or self.stuck)
        self.fresh.clear()

    def free(self) -> Room:
        """Return what the runs on its machine leave free."""
        cores, memory, disk = self.cores, self.memory, self.free_disk
        for worker in self.machine:
            for record in worker.runs.values():
                cores -= record.needs.cores
                memory -= record.needs.memory
                disk -= record.needs.disk
        if self.free_memory is not None:
            fresh = sum([self.runs[run_key].needs.memory for run_key in self.fresh])
            memory = min(memory, self.free_memory - fresh)
        return Room(cores, memory, disk)

    def lacks(self, needs: Needs) -> list[str]:
        """Return why such a task could not run here even if the node were idle."""
        wanted = filter(conditions.is_worker, needs.conditions)
        reasons = [text for text in wanted if text not in self.holds]
        if self.awaits:
            awaited = (file for file in needs.files if file.digest in self.awaits)
            reasons += ["waits for " + file.name for file in awaited]
        if self.lease and needs.results is None:
            reasons.append("it runs in a node's own working directory")
        if self.lease and needs.timeout > self.lease:
            reasons.append(LEASE_TOO_SHORT)
        reasons += short_of("cores", needs.cores, self.cores, "there")
        reasons += short_of("memory", needs.memory, self.memory, "there")
        return reasons + short_of("disk", needs.disk, self.free_disk, "free")

    def busy_with(self, needs: Needs, is_alone: bool) -> list[str]:
        """Return what such a task would have to wait for here now."""
        room, reasons = self.free(), []
        if self.runs and is_alone:
            reasons.append("wants the node for itself: %d there" % len(self.runs))
        if any(map(Record.is_alone, self.runs.values())):
            reasons.append("a task has the node for itself")
        reasons += short_of("cores", needs.cores, room.cores, "free")
        reasons += short_of("memory", needs.memory, room.memory, "free")
        return reasons + short_of("disk", needs.disk, room.disk, "free")

    def is_full(self) -> bool:
        """Return whether it can take no task at all now."""
        if not self.is_open or len(self.runs) >= self.cores:
            return True
        return any(map(Record.is_alone, self.runs.values()))
