"""Where the time of machines with quotas goes during a job."""

import time
from typing import NamedTuple

import psutil

HEAD = "machine  tasks   node  other   idle  count  first, s  in, MB  out, MB"


class TaskRun(NamedTuple):
    machine: str
    started: float  # by time.time()
    used_s: float  # of the processor


class Counters(NamedTuple):
    used_s: float
    node_s: float  # the node's own process; its view and its client count as other
    received: int
    sent: int


def counters_of(machine):
    node_s = sum(psutil.Process(machine.pid).cpu_times()[:2]) if machine.is_up() else 0
    traffic = machine.received_bytes(), machine.sent_bytes()
    return Counters(machine.quota.used_s(), node_s, *traffic)


class Shares:
    """Measures the machines during a `with` block. The first is the laptop."""

    def __init__(self, machines):
        self._machines = machines

    def __enter__(self):
        self._before = list(map(counters_of, self._machines))
        self.began = time.time()
        return self

    def __exit__(self, *error):
        self.seconds = time.time() - self.began
        self._after = list(map(counters_of, self._machines))

    def queued_runs(self):
        """Return the runs in the laptop's queue that started during the block."""
        rows = self._machines[0].rows()
        runs = (TaskRun(r["node"], r["started"], r["cpu_seconds"]) for r in rows)
        return [run for run in runs if 0 <= run.started - self.began <= self.seconds]

    def speed(self, runs):
        """Return the tasks' processor time, in multiples of what the laptop has.

        Unlike a ratio of two jobs' lengths, this does not follow the host's speed.
        """
        available_s = self._machines[0].setup.share * self.seconds
        return sum(run.used_s for run in runs) / available_s

    def lines(self, runs):
        """Yield a table with a row for each machine."""
        yield HEAD
        for machine, old, new in zip(self._machines, self._before, self._after):
            spent = Counters(*(after - before for before, after in zip(old, new)))
            own = [run for run in runs if run.machine == machine.name]
            tasks_s = sum(run.used_s for run in own)
            available_s = machine.setup.share * self.seconds
            other_s = spent.used_s - spent.node_s - tasks_s
            parts = tasks_s, spent.node_s, other_s, available_s - spent.used_s
            shares = "".join(f"{part / available_s:7.1%}" for part in parts)
            first = f"{min(r.started for r in own) - self.began:.1f}" if own else "-"
            traffic = f"{spent.received / 1e6:8.0f}{spent.sent / 1e6:9.0f}"
            yield f"{machine.name:7}{shares}{len(own):7}{first:>10}{traffic}"
