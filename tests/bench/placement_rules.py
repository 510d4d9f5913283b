"""What each rule for placing tasks and copies is worth, in the simulator.

    bash tests/run --bench placement_rules

Each rule is switched off in turn. A row names the jobs whose length, or whose bytes on
the network, then change by over 1%. A rule with an empty row should be deleted, unless
a test shows what else it is for.
"""

from functools import partial
from unittest import mock

from cluster.scheduling.copying import prefetch
from cluster.scheduling.racing import Races
from cluster.scheduling.timing import move_costs
from cluster.scheduling.timing.end_times import EndTimes
from cluster.scheduling.timing.forecast import Forecast, JobHistory
from cluster.scheduling.timing.precautions import Precautions
from tests.sim.homes import WIFI, Home
from tests.sim.rules import always, no, yes
from tests.sim.scenes import healthy
from tests.sim.test_placement import MB, WORK, duration, job
from tests.sim.test_streams_of_calls import build_s

HALF, SLOW = dict(b=2, c=2, d=2), dict(b=4.5, c=4.5, d=4.5)
CHANGE_MIN = 0.01


def on_equals(work):
    world = healthy(4)
    return duration(world, job(**WORK[work][0])), world


def at_home(*what, **machines):
    world = Home(**machines)
    world.node("a").attended.append("job")
    return world.map(*what), world


def build():
    world = Home(b=2, c=2)
    return build_s(world, 30, jobs=4), world


JOBS = {
    **{work: partial(on_equals, work) for work in ("photos", "render", "videos")},
    "library": partial(at_home, 40, "1.7 0", 2 * MB, **HALF),
    "clips": partial(at_home, 12, "5 0", 12 * MB, programs=25 * MB, **HALF),
    "few": partial(at_home, 4, "15 0", **HALF),
    "small": partial(at_home, 6, "2.5 0", **SLOW),
    "checksums": partial(at_home, 12, "0.2 0", 40 * MB, **SLOW),
    "model": partial(at_home, 6, "6 0", link=WIFI, programs=150 * MB, **SLOW),
    "sleeping": partial(at_home, 4, "10 0 sleeps", **SLOW),
    "build": build,
}
# The arguments of setattr that switch each rule off.
RULES = {
    "no task that would end last": (EndTimes, "_ends_last", no),
    "the caller's cost of sending": (Forecast, "_sending_s", always(0.0)),
    "the cost of a cold start": (move_costs, "cold_start", always([])),
    "further calls are expected": (JobHistory, "further", 0),
    "waiting runs are taken back": (Races, "to_take_back", always([])),
    "inputs are sent ahead": (prefetch, "AHEAD", 0),
    "no spare copies in a short job": (Precautions, "_is_timely", yes),
    "no spare copies in vain": (Precautions, "_helps", yes),
    "third copies must be cheap": (Precautions, "is_cheap", yes),
}


def figures():
    """Return the seconds and the bytes of each job."""
    found = {}
    for name, run in JOBS.items():
        seconds, world = run()
        found[name + " s"] = seconds
        found[name + " MB"] = max(sum(world.network.sent.values()) / MB, 1)
    return found


def measure():
    """Print the table."""
    usual = figures()
    print("| without the rule | changes |\n|---|---|")
    for rule, patch in RULES.items():
        with mock.patch.object(*patch):
            changes = {name: x / usual[name] - 1 for name, x in figures().items()}
        cells = (f"{n} {x:+.0%}" for n, x in changes.items() if abs(x) > CHANGE_MIN)
        print(f"| {rule} | {', '.join(cells)} |", flush=True)
