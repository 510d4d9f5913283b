"""Ways, void runs and traces, on a caller `a` and machines of other kinds."""

import random

import pytest

from commands.following import reasons
from records.ended import Lack
from records.record import State
from records.submitter import ANY
from records.ways import Way, way_of
from tests.sim.scenes import begun
from tests.sim.views import equip, served_by
from tests.sim.world import World
from tests.support.tiers import extra_after

NEEDS = "conditions", "cores", "race"


def cluster(**kinds):
    """Start the caller and these machines; x is a ghost."""
    world = World(1, sorted({"a", *kinds} - {"x"}), kinds.keys() & {"x"})
    for name, host in world.machines.items():
        equip(host, kinds.get(name, "new"))
        world.start(name)
    scheduler = world.node("a").scheduler
    assert world.until(lambda: len(scheduler.workers) == len(world.machines), 10)
    assert world.until(world.is_agreed, 5)
    return world


def add(world, count, command, label="job", at="a", **wishes):
    """Add a job for the caller `at`. `wishes` are fields of Submitter or of Needs."""
    more = {name: wishes.pop(name) for name in NEEDS if name in wishes}
    needs = served_by(world.machines[at].process, **wishes)
    more.update(label=label, home=world.node(at).me.node_id + ":/")
    world.add(at if at in world.hosts else "a", count, command, **needs, **more)
    world.run(0.1)


def drain(world, name, is_on=True):
    process = world.machines[name].process
    process.tell(process.node.executor.offer.update, {"draining": is_on})
    world.run(0.5)


def job(world, at="a"):
    return world.node(at).queue.job("job")


def finish(world, at="a"):
    assert world.until(lambda: not world.node(at).scheduler.unfinished, 60)
    return {record.state for record in job(world, at)}


def runs(world, record):
    """Return the machine, the way and the lack (or None) of each run that started."""
    voids = world.judge.voids
    return [
        (life.host.name, way_of(record.runs[life.run].detail), voids.get(life.run))
        for life in world.judge.of_task[record.key]
    ]


def results(world, at="a"):
    """Return the machines and the ways of the runs that count."""
    details = (record.runs[record.telling_run()].detail for record in job(world, at))
    return {(each["node"], way_of(each)) for each in details}


def test_each_machine_uses_the_first_way_that_it_can():
    world = cluster(b="old", c="foreign", x="viewless")
    add(world, 8, "4 0", programs=ANY)
    assert finish(world) == {State.DONE} and not world.judge.voids
    ways = Way.LOCAL, Way.FULL, Way.DIRECTORY, Way.PLAIN
    assert results(world) == set(zip("abcx", ways))


@pytest.mark.parametrize("kind", ["foreign", "viewless", "borrowed"])
def test_a_default_job_uses_a_machine_with_other_programs_only_once_it_is_released(
    kind,
):
    world = cluster(x=kind)
    add(world, 6, "4 0")
    world.run(3)
    assert set(begun(world)) == {"a"}
    process, last = world.hosts["a"].process, max(job(world))
    assert [worker.name for worker in reasons.left_out(process.node, last)] == ["x"]
    process.tell(process.node.release, last.key)
    assert finish(world) == {State.DONE}
    assert begun(world, last.key)[0] == "x" and begun(world).count("x") == 1


@pytest.mark.parametrize(
    "kind, word, wishes, void, then",
    [
        (
            "viewless",
            "unsent",
            {"programs": ANY},
            (Way.PLAIN, Lack.FILE),
            ("b", Way.PLAIN),
        ),
        ("old", "private", {}, (Way.FULL, Lack.HOME), ("a", Way.LOCAL)),
        (
            "old",
            "set-id",
            {"programs": ANY},
            (Way.FULL, Lack.NO_VIEW),
            ("b", Way.PLAIN),
        ),
        ("old", "links", {}, (Way.FULL, Lack.DIRECT), ("a", Way.DIRECT)),
    ],
)
def test_after_a_void_run_the_first_attempt_takes_another_way(
    kind, word, wishes, void, then
):
    world = cluster(b=kind)
    drain(world, "a")
    add(world, 1, "0.2 0 " + word, **wishes)
    world.run(1)
    drain(world, "a", False)
    assert finish(world) == {State.DONE}
    (record,) = job(world)
    assert runs(world, record) == [("b", *void), (*then, None)]
    assert record.next_attempt() == 1


@pytest.mark.parametrize("results, way", [("*", Way.DIRECT), ("*.png", Way.PLAIN)])
def test_what_the_callers_own_view_withholds_is_found_without_a_view(results, way):
    world = cluster()
    add(world, 1, "0.2 0 unlisted", results=results)
    assert finish(world) == {State.DONE}
    assert runs(world, *job(world)) == [("a", Way.LOCAL, Lack.HOME), ("a", way, None)]


@pytest.mark.parametrize(
    "word, wishes", [("changed", {}), ("set-id", {"may_repeat": False})]
)
def test_a_void_run_that_is_not_to_be_repeated_fails_with_its_cause(word, wishes):
    world = cluster()
    add(world, 1, "0.2 0 " + word, **wishes)
    assert finish(world) == {State.FAILED} and len(world.judge.lives) == 1
    assert reasons.cause(*job(world)) == word


@pytest.mark.parametrize(
    "words, wishes", [("private connects", {}), ("private", {"may_repeat": False})]
)
def test_a_void_run_that_may_not_be_repeated_fails_and_moves_the_rest_home(
    words, wishes
):
    world = cluster(b="old")
    add(world, 10, "1 0 " + words, **wishes)
    assert finish(world) == {State.DONE, State.FAILED}
    failed = [record for record in job(world) if record.state is State.FAILED]
    void = [("b", Way.FULL, Lack.HOME)]
    assert [runs(world, record) for record in failed] == [void, void]
    has_connected = "after it had connected" in reasons.cause(failed[0])
    assert has_connected == ("connects" in words)


def test_a_server_that_keeps_crashing_is_tried_ever_more_rarely():
    world = cluster()
    world.crash_views("a", 1.0)
    add(world, 1, "0.1 0")
    world.run(60)
    assert list(world.judge.voids.values()) == [Lack.SERVER] * 6  # 1, 2, 4, ... s apart
    world.heal()
    assert finish(world) == {State.DONE}


def test_a_borrowed_node_gets_no_view_and_a_miss_sends_the_task_home():
    world = cluster(b="old", x="borrowed")
    add(world, 12, "4 0 unsent", programs=ANY)
    assert finish(world) == {State.DONE} and world.judge.traces
    histories = [runs(world, record) for record in job(world)]
    borrowed = [run for history in histories for run in history if run[0] == "x"]
    assert set(borrowed) == {("x", Way.PLAIN, Lack.FILE)}
    unsealed = ([r for r in t.runs.values() if not r.is_sealed] for t in job(world))
    assert max(map(len, unsealed)) == 2


def without_caller(command, **wishes):
    """Let b make the trace of a job and c copy it, then end both a and b."""
    world = cluster(b="old", c="old")
    drain(world, "a")
    drain(world, "c")
    add(world, 6, command, **wishes)
    assert world.until(lambda: world.judge.traces & world.hosts["c"].files, 5)
    assert not world.judge.traces & world.hosts["a"].files
    world.kill("a")
    world.kill("b")
    drain(world, "c", False)
    return world


def test_a_pools_worker_waits_for_its_view_while_the_caller_is_away():
    world = cluster(b="old", c="old")
    for name in "abc":
        drain(world, name)
    add(world, 1, "1 0", is_pool=True, wants_trace=False)
    assert world.until(world.is_agreed, 5)
    world.kill("a")
    drain(world, "b", False)
    world.run(30)
    assert [record.state for record in job(world, "b")] == [State.WAITING]


def test_the_last_machine_finishes_a_job_in_a_view_from_its_trace():
    world = without_caller("2 0 +convert")
    assert finish(world, "c") == {State.DONE}
    assert results(world, "c") == {("b", Way.FULL), ("c", Way.FULL)}


def test_with_any_programs_a_task_that_needs_more_than_the_trace_runs_in_a_copy():
    world = without_caller("2 0 rare", programs=ANY)
    assert finish(world, "c") == {State.DONE}
    expected = [("c", Way.FULL, Lack.CALLER), ("c", Way.PLAIN, None)]
    assert runs(world, max(job(world, "c"))) == expected


def test_a_task_that_also_opens_a_dummy_waits_for_the_caller():
    world = without_caller("2 0 rare unsent", programs=ANY)
    world.run(60)
    last = max(job(world, "c"))
    assert [lack for _, _, lack in runs(world, last)] == [Lack.CALLER, Lack.FILE]
    assert "c: it needs a file that only a has" in reasons.reason(world.node("c"), last)
    world.start("a")
    assert finish(world, "c") == {State.DONE}


@pytest.mark.parametrize(
    "word, is_freed", [("late", True), ("rare", True), ("computed", False)]
)
def test_a_release_ends_the_wait_for_programs_but_not_for_files(word, is_freed):
    world = without_caller("2 0 " + word)
    world.run(60)
    process, last = world.hosts["c"].process, max(job(world, "c"))
    assert last.state is State.WAITING
    text = "\n".join(reasons.explain(process.node, last))
    assert ("leoronic_release job" in text) == is_freed
    process.tell(process.node.release, last.key)
    world.run(60)
    assert (max(job(world, "c")).state is State.DONE) == is_freed
    world.start("a")
    assert finish(world, "c") == {State.DONE}


@pytest.mark.parametrize(
    "wishes, state", [({}, State.WAITING), ({"programs": ANY}, State.DONE)]
)
def test_without_the_caller_and_a_trace_only_a_job_with_any_programs_continues(
    wishes, state
):
    world = cluster(b="new")
    drain(world, "b")
    add(world, 4, "2 0", **wishes)
    world.run(1)
    world.kill("a")
    drain(world, "b", False)
    world.run(60)
    assert {record.state for record in job(world, "b")} == {state}


@pytest.mark.medium
@pytest.mark.parametrize("seed", extra_after(6, range(12)))
@pytest.mark.parametrize(
    "wishes, ways", [({"above": "../x"}, ()), ({"is_unlisted": True}, [Way.DIRECTORY])]
)
def test_no_fault_of_the_caller_leads_to_a_way_that_would_miss_files(
    seed, wishes, ways
):
    rng, world = random.Random(seed), cluster(b="old", c="foreign", x="viewless")
    add(world, 16, "1 0 " + rng.choice(["", "rare"]), programs=ANY, **wishes)
    world.run(rng.uniform(0, 2))
    rng.choice([world.power_off, world.kill, world.stop])("a")
    world.run(40)
    world.start("a")
    assert finish(world, "b") == {State.DONE}
    used = {way for record in job(world, "b") for _, way, _ in runs(world, record)}
    assert used == {Way.LOCAL, Way.FULL, *ways}


@pytest.mark.parametrize(
    "kind, wishes, state",
    [
        ("borrowed", {"programs": ANY, "is_unlisted": True}, State.DONE),
        ("viewless", {"programs": "node"}, State.DONE),
        ("viewless", {"programs": "node", "is_unlisted": True}, State.WAITING),
    ],
)
def test_a_pilot_or_a_chosen_machine_needs_no_view_unless_dummies_would_be_missing(
    kind, wishes, state
):
    world = cluster(x=kind)
    drain(world, "a")
    add(world, 1, "1 0", above="../x", **wishes)
    world.run(10)
    assert [record.state for record in job(world)] == [state]
