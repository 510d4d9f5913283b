"""The estimated time until some tasks have finished, for every screen that shows one.

The remaining tasks are divided by the sum of the machines' rates. A rate follows from
the time that finished runs took, apart from their waiting for files. It is capped by
the pace at which the machine has ended runs, which includes the costs that recur with
each task, such as overhead and its own input, but not the wait before the first one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterable, Iterator, Sequence

from cluster.scheduling.timing.forecast import RunTime
from commands.following import fetches, reasons
from records.record import Detail, Record

if TYPE_CHECKING:
    from cluster.core import Core

SAMPLE_TASKS = 60  # the last finished tasks, from which the estimate is made
SHORTEST_S = 0.001  # Records round their times, perhaps to 0.


def estimate(
    core: Core,
    finished: Iterable[Record],
    running: Sequence[Record],
    waiting: int,
    now: float,
) -> float | None:
    """Return the seconds left at the wall-clock time `now`, or None without a basis."""
    runs = [run for run in map(reasons.detail, finished) if "took" in run]
    if not runs or not running:
        return None
    gaps = _gaps(runs)
    # It is unknown when a cold machine will begin, so the others are expected to do
    # its tasks too.
    working = [
        record
        for record in running
        if _node(record) in gaps or not fetches.fetcher_of(core, record)
    ] or running
    durations = _durations(core, runs, working)
    tasks = float(waiting + len(running) - len(working))
    longest = 0.0
    rates = dict.fromkeys(durations, 0.0)
    for record in working:
        duration = durations[_node(record)]
        rest = min(_rests(core, record, duration, now))
        tasks = tasks + min(rest / duration, 1.0)
        longest = max(longest, rest)
        rates[_node(record)] += 1 / duration
    rate = sum(1 / max(1 / each, gaps.get(node, 0.0)) for node, each in rates.items())
    for worker in core.scheduler.workers.values():
        is_between_tasks = waiting and worker.fetched and worker.name not in rates
        if is_between_tasks and gaps.get(worker.name):
            rate += 1 / max(gaps[worker.name], _typical(runs) / max(worker.cores, 1))
    return round(max(tasks / rate, longest), 1)


def _rests(core: Core, record: Record, usual_s: float, now: float) -> Iterator[float]:
    """Yield the seconds that a task's run still needs, and those of any second copy."""
    at = reasons.detail(record).get("at", now)
    age_s = 0.0 if fetches.fetcher_of(core, record) else max(now - at, 0.0)
    yield RunTime(usual_s, age_s).left_s
    for copy in (record.runs[key].detail for key in record.living()[1:]):
        copy_s = core.scheduler.speeds.expected_s(record, copy.get("node", ""))
        yield RunTime(copy_s or usual_s, max(now - copy.get("at", now), 0.0)).left_s


def _node(record: Record) -> str:
    return reasons.detail(record).get("node", "")


def _typical(runs: list[Detail]) -> float:
    total = sum(run["took"] - run.get("waited", 0.0) for run in runs)
    return max(total / len(runs), SHORTEST_S)


def _durations(
    core: Core, runs: list[Detail], running: Sequence[Record]
) -> dict[str, float]:
    """Return the duration of a task on each node that runs one."""
    typical = _typical(runs)
    sampled = [run.get("node", "") for run in runs]
    expected = {
        node: core.scheduler.speeds.expected_s(running[0], node) or typical
        for node in {*sampled, *map(_node, running)}
    }
    scale = typical * len(runs) / sum(expected[node] for node in sampled)
    return {node: scale * expected[node] for node in map(_node, running)}


def _gaps(runs: list[Detail]) -> dict[str, float]:
    """Return each node's mean time between two ends; 0 if it has had too few."""
    ends: dict[str, list[float]] = {}
    for run in runs:
        ends.setdefault(run.get("node", ""), []).append(run.get("end", 0.0))
    means = {}
    for node, times in ends.items():
        times.sort()
        # The longest may be a pause, or the wait for one more program.
        gaps = sorted(later - earlier for earlier, later in zip(times, times[1:]))[:-1]
        means[node] = sum(gaps) / max(len(gaps), 1)
    return means
