"""What a node measures for the scheduler's estimates, and publishes in its offer."""

from __future__ import annotations

import re
import time
from typing import Mapping

import net
from cluster.base import Node
from cluster.frames import Processor
from node.kernel import resources
from node.links.streams import Streams
from node.loop import Loop, clock
from node.runs.local_runs import RunBatch
from node.software import system
from sandbox import Sandbox

SORTED, TRIALS = 5000, 8  # the fixed work: sorting numbers, alike in every Python
USUAL_SORT_S = 0.0008
LOOK_S = 0.5  # after a run's start, and while anything is fetched
LOOK_SHARE, LOOK_MOST_S = 0.5, 10.0  # later: this share of the time since then
FETCHING_SHARE = 0.25  # of LOOK_S, spent in waiting for files since the last look
RESTING_SHARE = 0.1  # of the processor time that a run could have had
RATES_MAX = 32  # the slowest links are reported


def measure_processor(cores: int) -> Processor:
    """Time this machine's processor, of which so many cores are offered."""
    numbers = [n * n * 7919 % 10007 / 7 for n in range(SORTED)]
    times_s = []
    for _ in range(TRIALS):
        began = time.thread_time()
        sorted(numbers)
        times_s.append(time.thread_time() - began)
    about = resources.read_kernel_file("/proc/cpuinfo").decode("ascii", "replace")
    model = "".join(re.findall(r"(?m)^model name\s*: (.{0,100})", about)[:1])
    pace = round(min(times_s) / USUAL_SORT_S, 2) or 1.0  # The clock may be too coarse.
    share = min(resources.quota_cores() / cores, 1.0)
    return Processor(model, pace, share, system.processor_features())


class Gauges:
    """Keeps the figures about links and runs up to date, while there is work."""

    def __init__(
        self,
        loop: Loop,
        core: Node,
        sandbox: Sandbox,
        streams: Streams,
        links: Mapping[str, net.Link],
    ) -> None:
        self._loop = loop
        self._core = core
        self._sandbox = sandbox
        self._streams = streams
        self._links = links
        self._offer = core.executor.offer
        self._waited_s: dict[str, float] = {}  # by run, at the last look
        self._awaited: set[str] = set()  # digests that are fetched for a task
        self._active_at = 0.0
        self._received = 0  # bytes, before this node began to fetch

    def measure_links(self) -> None:
        """Publish their figures, rounded so that they seldom change."""
        trips_s = (link.round_trip_s for link in self._links.values())
        self._offer["round_trip"] = round(min(trips_s, default=0.0), 3)
        rates = sorted((s.proven_bytes_s, n) for n, s in self._streams.speeds.items())
        timed = [(node, float("%.2g" % rate)) for rate, node in rates if rate]
        self._offer["rates"] = dict(timed[:RATES_MAX])

    def watch(self, *digests: str) -> None:
        """Learn that a run starts, or that contents are fetched for one."""
        self._awaited.update(digests)
        if self._look not in self._loop.timers:
            self._received = self._streams.received_bytes
        self._active_at = clock()
        timers = self._loop.timers
        soon = self._active_at + LOOK_S
        timers[self._look] = min(timers.get(self._look, soon), soon)

    def _look(self) -> None:
        offer = self._offer
        runs = self._sandbox.runs
        before = self._waited_s
        waited = self._waited_s = {k: r.way.fetching_s() for k, r in runs.items()}
        least_s = FETCHING_SHARE * LOOK_S
        offer["fetching"] = [k for k in runs if waited[k] > before.get(k, 0) + least_s]
        offer["waits"] = {
            key: round(waited[key], 1)
            for key, batch in runs.items()
            if waited[key] > max(LOOK_S, batch.age_s / 2)
            and not batch.may_have_effects  # It would be taken back.
        }
        offer["resting"] = [key for key, each in runs.items() if self._is_resting(each)]
        incoming = self._core.inventory.incoming
        writer = self._core.me.writer
        self._awaited = {each for each in self._awaited if (writer, each) in incoming}
        if offer["fetching"] or self._awaited:
            self._active_at = clock()
        else:
            self._received = self._streams.received_bytes
        offer["fetched"] = self._streams.received_bytes - self._received
        if runs or self._awaited:
            pause_s = max(LOOK_SHARE * (clock() - self._active_at), LOOK_S)
            most_s = LOOK_S if offer["waits"] else LOOK_MOST_S  # Those may be requeued.
            self._loop.timers[self._look] = clock() + min(pause_s, most_s)

    def _is_resting(self, batch: RunBatch) -> bool:
        execution = batch.execution
        submitter = batch.run.record.needs.submitter
        if not (
            execution and submitter and submitter.node == self._offer["lasting_id"]
        ):
            return False
        could_s = execution.sampled_s * self._offer["processor"].share
        return execution.cpu_s < RESTING_SHARE * could_s
