"""The laptop copies the runs of other machines, whatever the forecast says (D22)."""

import random

import pytest

from cluster.working import rival_runs
from records.record import Phase, State
from tests.sim.faults import records
from tests.sim.homes import WIFI, WIRED, Home
from tests.sim.scenes import begun, finish
from tests.sim.test_placement import MB, is_over, submit
from tests.support.tiers import extra_after

pytestmark = pytest.mark.timeout(300)
# Leoronic's own work: for each task, and until the first copy of a job starts.
TASK_S, JOB_S = 0.25, 2.5


def misjudged(seed=1, cores=1, **paces):
    """Return machines that measure as fast as the laptop, but have these paces."""
    world = Home(seed, cores=cores, programs=0, **dict.fromkeys(paces, 1))
    for name, pace in paces.items():
        world.machines[name].pace = pace
        world.warm_at[world.machines[name]] = 0
    return world


def duration(world, lengths, own=0):
    tasks, began = world.tasks(len(lengths), "", own), world.t
    submit(world, [t._replace(command=f"{s} 0") for t, s in zip(tasks, lengths)])
    assert world.until(lambda: is_over(world), 5000, 0.01)
    return world.t - began


def copies(world):
    tasks = world.node("a").queue.records.values()
    return [run for task in tasks for run in task.runs.values() if run.is_sealed]


def late_task(world, command="10 0", count=1, needs=None, **wishes):
    """Start tasks elsewhere while the laptop is drained; return the first one's key."""
    world.offer("a", draining=True)
    world.run(1)
    tasks = world.tasks(count, command, **wishes)
    tasks = [task._replace(needs=task.needs._replace(**needs or {})) for task in tasks]
    key = submit(world, tasks).keys[0]
    assert world.until(lambda: len(begun(world)) == count, 5)
    world.run(2)
    world.offer("a", draining=False)
    world.run(1)
    return key


def outcome(world, key):
    finish(world, 200)
    record = world.node("a").queue.records[key]
    return record.state, record.runs[record.telling_run()].detail["node"]


# --- the bound ------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("seed", extra_after(4, range(150)))
def test_no_false_estimate_makes_a_job_slower_than_the_laptop_alone(seed):
    pick = random.Random(seed).choice
    names, cores = pick(["b", "bx", "bcd"]), pick([1, 1, 2, 4])
    told = {name: pick([0.2, 0.5, 1, 1, 2, 4]) for name in names}
    home = seed, pick([WIRED, WIFI]), cores, pick([2, 40, 400]) * MB
    world = Home(*home, **told)
    for name in names:
        host = world.machines[name]
        host.pace = pick([0.5, 1, 2, 5, 10, 100])
        host.bandwidth *= pick([1, 1, 0.1, 0.01])
        world.after(pick([5, 20, 999]), setattr, host, "pace", pick([1, 30]))
    usual_s, own = pick([3, 15]), pick([0, 0, MB, 20 * MB])
    lengths = [
        usual_s * pick([1, 1, 1, 1, 2, 10]) for _ in range(pick([1, 2, 4, 7, 12]))
    ]
    most_s = duration(Home(*home), lengths, own) + JOB_S + TASK_S * len(lengths)
    if cores > 1:
        most_s += max(lengths)
    assert duration(world, lengths, own) <= most_s, (told, lengths, begun(world))


@pytest.mark.medium
@pytest.mark.parametrize("seed", extra_after(4, range(150)))
def test_exactly_one_run_counts_whatever_fails_during_a_copy(seed):
    """The judge also compares each comrade's first outcome with all later ones."""
    rng = random.Random(seed)
    world = misjudged(seed, **{name: rng.uniform(1.5, 4) for name in "bcx"})
    ending = rng.choice(["0", "0", "0 posts", "0 =100000 out"])
    tasks = [task._replace(home="a:/") for task in world.tasks(4, "4 " + ending)]
    keys = submit(world, tasks).keys
    assert world.until(lambda: copies(world), 10)
    faults = ["kill N; 9 start N", "power_off N; 25 start N", "stop N; 9 start N"]
    faults += ["partition N; 25 mend N", "pause N; 11 resume N", "delay 0.5"]
    for fault in rng.sample(faults, 2):
        story = "6 " + fault.replace("N", rng.choice("aabcx"))
        world.play(story, lambda most: rng.uniform(0, float(most)))
    world.run(35)
    world.heal()
    for name in world.machines:
        world.start(name)
    finish(world, 200)
    for key in keys:
        ends = {(r.state, r.telling_run()) for r in records(world) if r.key == key}
        ((state, run_key),) = ends
        assert state is State.DONE and world.judge.lives[run_key].fate in ("0", "died")
        record = world.node("a").queue.records[key]
        if key not in world.judge.interrupted | world.judge.split:
            assert world.judge.outcomes[key] == (state, run_key)
        assert record.winner == run_key or not record.is_raced


def test_machines_that_are_half_as_fast_double_the_speed_of_four_tasks():
    assert Home(b=2, c=2, d=2).map(4, "15 0") < 60 / 1.6


# --- when a copy starts, and when it is dropped ---------------------------------------


@pytest.mark.parametrize("count, command", [(30, "0.5 0"), (12, "5 0")])
def test_short_tasks_and_machines_that_have_shown_their_speed_get_none(count, command):
    world = misjudged(b=0.9)
    world.map(count, command)
    assert "b" in begun(world) and not copies(world)


@pytest.mark.parametrize(
    "wishes",
    [
        {"may_repeat": False},
        {"at_most": 2},
        {"programs": "node"},
        {"is_pool": True},
        {"is_for_one_machine": True},
        {"needs": {"conditions": ("worker:tag all",)}},
    ],
    ids=str,
)
def test_some_options_allow_no_copy(wishes):
    world = misjudged(b=3)
    for host in world.hosts.values():
        host.tags.append("tag all")
    assert outcome(world, late_task(world, **wishes)) == (State.DONE, "b")
    assert not copies(world)


def test_a_copy_that_wins_is_no_attempt():
    world = misjudged(x=10)
    key = late_task(world)
    assert outcome(world, key) == (State.DONE, "a")
    assert records(world)[0].next_attempt() == 1


@pytest.mark.parametrize("word, node", [("connects", "b"), ("", "a")])
def test_the_failure_of_the_original_stops_the_copy_and_counts_or_is_checked(
    word, node
):
    world = misjudged(b=1)
    assert outcome(world, late_task(world, "10 1 " + word)) == (State.FAILED, node)
    assert [run.detail["why"] for run in copies(world)] == [rival_runs.SUPERFLUOUS]


def test_a_copy_that_fails_is_not_repeated():
    world = misjudged(b=5)
    assert outcome(world, late_task(world, "5 0 a")) == (State.DONE, "b")
    assert len(copies(world)) == 1


def test_no_copy_overtakes_a_failure_whose_files_are_being_collected():
    world = misjudged(b=3)
    key, worker = late_task(world, "10 0 b connects"), world.hosts["b"].process
    worker.node.executor.failed.update(worker.runs)
    assert outcome(world, key) == (State.FAILED, "b") and copies(world)[0].is_good


def test_a_deleted_task_keeps_the_files_of_a_copy_that_had_taken_over():
    world = misjudged(b=10)
    key = late_task(world)
    world.stop("b")
    world.run(3)
    world.delete("a", [key])
    assert outcome(world, key) == (State.DELETED, "a")


def test_after_a_breach_the_job_gets_no_more_copies():
    world = misjudged(b=5, c=5)
    assert outcome(world, late_task(world, "5 0 posts", 2))[0] is State.DONE
    assert len(copies(world)) == 1


@pytest.mark.parametrize("names", ["b", "x", "bc"])
def test_after_a_breach_no_run_of_the_job_is_taken_back(names):
    """The runs report that they wait for files, but may have had their effects."""
    world = misjudged(**dict.fromkeys(names, 20))
    late_task(world, "3 0 posts", len(names))
    assert world.until(lambda: any("breach" in run.detail for run in copies(world)), 9)
    for name in names:
        runs = [*world.machines[name].process.runs]
        world.offer(name, waits=dict.fromkeys(runs, 5.0), fetching=runs)
    finish(world, 200)
    assert sorted(begun(world)) == ["a", *names]


def test_a_copy_gives_way_to_a_task_and_starts_again_after_it():
    world = misjudged(b=10)
    key = late_task(world)
    (other,) = submit(world, world.tasks(1, "1 0", name="other")).keys
    world.run(0.2)
    assert begun(world, other) == ["a"]
    assert outcome(world, key) == (State.DONE, "a")
    assert {run.detail.get("why") for run in copies(world)} == {
        rival_runs.DISPLACED,
        None,
    }


def test_a_laptop_that_is_drained_drops_its_copy():
    world = misjudged(b=3)
    key = late_task(world)
    world.offer("a", draining=True)
    assert outcome(world, key) == (State.DONE, "b")
    assert [run.detail["why"] for run in copies(world)] == [rival_runs.WITHDRAWN]


def test_a_copy_that_is_lost_uses_up_no_attempt():
    world = misjudged(b=10)
    late_task(world)
    world.play("kill a; 1 start a")
    world.run(5)
    assert Phase.LOST in [run.phase for run in copies(world)]
    assert records(world)[0].next_attempt() == 1


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_run_whose_output_was_taken_is_not_replaced(has_ended):
    world = misjudged(b=3)
    key, worker = late_task(world), world.hosts["b"].process
    if has_ended:
        world.slow_way("ab", 0.4)
        assert world.until(lambda: copies(world)[0].is_good, 20, 0.01)
    worker.tell(worker.node.executor.commit_to, *worker.runs)
    assert outcome(world, key) == (State.DONE, "b")
    assert [run.is_good for run in copies(world)] == [has_ended]
