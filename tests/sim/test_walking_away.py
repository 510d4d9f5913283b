"""Notifications under faults, and the advice that a machine may be switched off.

LEORONIC_SIM_SEEDS=n runs n seeds of each.
"""

import os
import random

import pytest

from cluster.contents.due_results import DueResults
from cluster.departure import Departure, PowerOffAnswer, without_dependents
from cluster.replication.adding import Adder
from records.needs import Needs
from records.record import NewTask, State
from records.submitter import ANY
from tests.sim.faults import large_files
from tests.sim.judge import Broken
from tests.sim.notices import simulate_notices
from tests.sim.views import equip, served_by
from tests.sim.world import World
from tests.support.tiers import extra_after

pytestmark = pytest.mark.medium
SEEDS = range(int(os.environ.get("LEORONIC_SIM_SEEDS", 20)))
MIXED_MACHINES = [seed for seed in (82, 264, 283) if seed not in SEEDS]
RIVAL_TRACES = [seed for seed in (58,) if seed not in SEEDS]
TASKS = 24
JOBS = [
    "rare +convert",
    "",
    "+convert",
    "+convert",
    "unsent",
    "private",
    "set-id",
    "new",
    "unlisted",
]
FAULTS = ["loss 0.05", "delay 0.1", "1 break_links a b", "1 kill b; 1 start b"]
FAULTS += ["disk b slow", "partition a; 1 mend", "crash_views b 1; 1 crash_views b 0"]


@pytest.mark.parametrize("seed", extra_after(6, SEEDS))
def test_each_job_notifies_once_it_has_ended(seed):
    assert all(sum(end) in (0, 3, 6) for end in simulate_notices(seed))


@pytest.mark.parametrize(
    "owner, rule", [(Adder, "is_growing"), (DueResults, "due_among")]
)
def test_an_early_notification_is_noticed(monkeypatch, owner, rule):
    monkeypatch.setattr(owner, rule, lambda *_: set())
    with pytest.raises(Broken, match="never early"):
        for seed in range(20):
            simulate_notices(seed)


class Laptop:
    """A caller with a map, among other machines. x and y are ghosts."""

    def __init__(self, kinds, seed=1, caller="a", diskless=""):
        names = sorted({caller, *kinds})
        ghosts = [name for name in names if name in "xy"]
        self.world = world = World(seed, [n for n in names if n not in ghosts], ghosts)
        for name, host in world.machines.items():
            equip(host, kinds.get(name, "new"))
            host.is_diskless = name in diskless
            world.start(name)
        self.caller, self.core = caller, world.node("a")
        assert world.until(lambda: len(self.core.scheduler.workers) == len(names), 10)
        assert world.until(world.is_agreed, 5)
        self.departure = Departure(self.core, world.node(caller).me.writer)
        self.said = set()
        self.reasons = set()

    def map(self, words="", files=(), conditions=(), **wishes):
        needs = served_by(self.world.hosts["a"].process, **wishes)
        needs["submitter"] = needs["submitter"]._replace(
            node=self.caller, site=self.caller
        )
        needs["files"] += files
        self.world.add(
            "a", TASKS, "1 0 " + words, label="job", conditions=conditions, **needs
        )
        assert self.world.until(lambda: self.core.scheduler.unfinished, 5)

    def may_leave(self):
        """Follow the job until it is over, or until the caller may be switched off."""
        unfinished = self.core.scheduler.unfinished

        def is_decided():
            self.said.update([self.departure.decide(unfinished)] if unfinished else [])
            self.reasons.add(self.departure.why)
            may_go = self.said & {
                PowerOffAnswer.ALONE,
                PowerOffAnswer.MOSTLY,
                PowerOffAnswer.YES,
            }
            assert self.departure.why or may_go or not self.said
            return PowerOffAnswer.YES in self.said or not unfinished

        assert self.world.until(is_decided, 200)
        return PowerOffAnswer.YES in self.said

    def finishes_after(self, fault):
        world = self.world
        total = len(self.core.queue.records)
        getattr(world, fault)(self.caller)
        others = [name for name in world.hosts if name != self.caller]

        def done():
            nodes = [p.node for p in world.comrades() if p.host.name in others]
            return [node.queue.counts[State.DONE] for node in nodes]

        return world.until(lambda: total in done(), 200)


@pytest.mark.parametrize("seed", [*MIXED_MACHINES, *extra_after(3, SEEDS)])
def test_once_it_is_said_the_job_finishes_without_the_caller(seed):
    rng = random.Random(seed)
    caller = rng.choice("aay")
    names = {"a", "b", *rng.sample("cx", rng.randint(0, 2))} - {caller}
    kinds = ["old", "old", "new", "foreign", "viewless"]
    laptop = Laptop({name: rng.choice(kinds) for name in sorted(names)}, seed, caller)
    laptop.world.play(rng.choice(FAULTS))
    wishes = rng.choice(
        [{}, {}, {"programs": ANY}, {"programs": "mine"}, {"programs": "node"}]
    )
    words = rng.choice(JOBS)
    if wishes.get("programs") in (ANY, "node"):  # The line must name what it needs.
        words = words.replace("new", "+convert")
        wishes["required"] = ("program convert",) * ("+convert" in words)
    laptop.map(words, rng.choice([(), large_files(9)]), **wishes)
    if laptop.may_leave():
        assert laptop.finishes_after(rng.choice(["power_off", "suspend", "stop"]))
    else:
        assert laptop.core.queue.counts[State.DONE] == TASKS


@pytest.mark.parametrize("caller, other", ["ab", "ya"])
@pytest.mark.parametrize(
    "kind, words, wishes",
    [("old", "+convert", {}), ("viewless", "", {"programs": ANY})],
)
def test_it_is_said_after_a_first_success_elsewhere(caller, other, kind, words, wishes):
    laptop = Laptop({other: kind}, caller=caller)
    laptop.map(words, large_files(1), **wishes)
    assert laptop.may_leave() and laptop.said == {
        PowerOffAnswer.NOT_YET,
        PowerOffAnswer.YES,
    }
    assert laptop.finishes_after("power_off")


@pytest.mark.parametrize(
    "kinds, job, answer",
    [
        ({}, {}, PowerOffAnswer.ALONE),
        ({"x": "new"}, {}, PowerOffAnswer.NO),
        ({"b": "viewless"}, {}, PowerOffAnswer.NO),
        ({"b": "viewless"}, {"words": "+convert", "programs": ANY}, PowerOffAnswer.NO),
        ({"b": "new"}, {"words": "links"}, PowerOffAnswer.NO),
        (
            {"b": "viewless"},
            {"words": "unsent", "programs": ANY},
            PowerOffAnswer.NOT_YET,
        ),
        ({"b": "old"}, {"words": "rare"}, PowerOffAnswer.NOT_YET),
        ({"b": "new"}, {"words": "private"}, PowerOffAnswer.NO),
        ({"b": "new"}, {"may_repeat": False}, PowerOffAnswer.NO),
        ({"b": "new"}, {"conditions": ("worker:tag a",)}, PowerOffAnswer.NO),
    ],
)
def test_it_is_never_said_to_a_caller_that_is_needed(kinds, job, answer):
    laptop = Laptop(kinds)
    laptop.map(**job)
    assert not laptop.may_leave() and answer in laptop.said
    assert answer is not PowerOffAnswer.NOT_YET or any(
        "--send" in x for x in laptop.reasons
    )


@pytest.mark.parametrize(
    "kinds, is_mentioned",
    [({}, True), ({"c": "old"}, False), ({"c": "viewless"}, True)],
)
def test_it_is_said_if_only_diskless_machines_would_go_on(kinds, is_mentioned):
    laptop = Laptop({"b": "old", **kinds}, diskless="b")
    laptop.map("+convert", large_files(1))
    assert laptop.may_leave() and laptop.departure.relies_on_memory == is_mentioned
    assert laptop.finishes_after("power_off")


def test_a_power_cut_in_the_callers_absence_loses_no_task():
    laptop = Laptop({"b": "old"}, diskless="b")
    laptop.map("+convert", large_files(1))
    assert laptop.may_leave() and laptop.finishes_after("power_off")
    world = laptop.world
    world.harm("b", "wipe")
    world.start("a")
    assert world.until(lambda: world.node("a").queue.counts[State.DONE] == TASKS, 200)


def map_of_types(laptop, extensions):
    needs = Needs(**served_by(laptop.world.hosts["a"].process))
    task = NewTask("1 0 +convert", needs, label="job")
    laptop.world.add_list("a", [task._replace(value="f." + x) for x in extensions])
    assert laptop.world.until(lambda: laptop.core.scheduler.unfinished, 5)


@pytest.mark.parametrize("seed", [*RIVAL_TRACES, *extra_after(6, SEEDS)])
def test_it_is_said_only_once_the_trace_serves_every_type_of_file(seed):
    laptop = Laptop({"b": "old", "c": "old"}, seed)
    first = random.Random(seed).choices(["jpg", "jpg", "gif"], k=6)
    map_of_types(laptop, first + ["png"] * 3 * TASKS)
    assert laptop.may_leave() and laptop.finishes_after("power_off")


def test_rare_types_of_files_are_mentioned_instead_of_awaited():
    laptop = Laptop({"b": "old"})
    map_of_types(laptop, [*sorted("abcd" * 12), "rare"])
    assert not laptop.may_leave() and laptop.said == {
        PowerOffAnswer.NOT_YET,
        PowerOffAnswer.MOSTLY,
    }


def test_a_caller_that_runs_tasks_directly_must_stay():
    """Another machine may take its waiting tasks, but not such a run."""
    laptop = Laptop({"a": "viewless", "b": "new"})
    laptop.map(programs=ANY, outside="../out")
    unfinished, seen = laptop.core.scheduler.unfinished, set()

    def is_over():
        direct = {
            record.key
            for record in unfinished
            if any(record.runs[key].is_direct for key in record.living())
        }
        if direct:
            seen.update(direct)
            assert laptop.departure.decide(unfinished) is not PowerOffAnswer.YES
            safe = without_dependents(laptop.core, unfinished)
            assert {r.key for r in safe} == {r.key for r in unfinished} - direct
        return not unfinished

    assert laptop.world.until(is_over, 200) and len(seen) > 1
