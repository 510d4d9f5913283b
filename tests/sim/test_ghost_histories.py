"""Scripted histories of ghosts that lose their link or their clairvoyant (D12)."""

import pytest

from cluster.replication import replication
from records.record import Phase
from tests.sim.faults import unfinished, unreported
from tests.sim.machines import DISK, MEMORY
from tests.sim.scenes import added, attached, begun, cluster, finish, healthy, settle
from tests.sim.world import World

ON_X = {"conditions": ("worker:tag x",)}


@pytest.mark.medium
@pytest.mark.parametrize(
    "story, seconds, at",
    [
        ("stop a", 3, "b"),
        ("kill a", 5, "b"),
        ("power_off a", 10, "b"),
        ("pause a; 25 resume a", 13, "b"),  # Its relay does not hide the pause.
        ("cut ax", 10, "b"),
        ("cut ax xb bx", 10, "c"),  # The next comrade is unreachable too.
        ("cut xa", 10, "b"),
        ("kill_relay a", 5, "a"),
        ("pause x; 3 resume x", 5, "a"),  # too short to be noticed
        ("partition x; 12 mend", 17, "abc"),  # It then reports a run's end.
    ],
)
def test_a_ghosts_tasks_continue_whatever_happens_to_its_link(story, seconds, at):
    world = healthy(3, 3, ghosts="x")
    assert set(world.leaders()) == {"a"}
    world.judge.is_prompt = False
    keys = added(world, "c", 1, "60 0", **ON_X) + added(world, "c", 1, "5 0", **ON_X)
    world.run(0.5)
    assert begun(world) == ["x", "x"] and attached(world) == ["a"]
    world.play(story)
    world.run(1)
    assert world.until(
        lambda: bool(attached(world)) and attached(world)[0] in at, seconds
    )
    world.run(30)
    assert attached(world)[0] in at
    finish(world)
    assert [begun(world, key) for key in keys] == [["x"], ["x"]]


@pytest.mark.medium
@pytest.mark.parametrize("at", "abc")
def test_a_ghost_whose_free_disk_changes_causes_no_election_and_refuses_nothing(at):
    world = healthy(3, ghosts="x", at=at)
    settle(world)
    ghost, members = world.ghosts["x"].process, world.node("a").members
    ballot = members.facts["ballot"]
    for step in range(100):
        found = ([], MEMORY, DISK - (step << 20))
        world.after(step * 0.02, ghost.tell, ghost.node.executor.on_found, *found)
    world.add("a", 40, "0.1 0")
    finish(world)
    assert members.facts["ballot"] == ballot and "x" in begun(world)
    assert all(len(task.runs) == 1 for task in world.node("a").queue.records.values())


@pytest.mark.parametrize("at", "abc")
def test_a_grant_to_a_ghost_does_not_wait_for_a_batch_of_changes(at, monkeypatch):
    world = healthy(3, ghosts="x", at=at)
    settle(world)
    monkeypatch.setattr(replication, "SOON_S", 5.0)
    world.add("a", 6, "0.1 0", **ON_X)
    assert world.until(lambda: begun(world) == ["x"] * 6, 2)


def test_a_restarted_ghost_reports_the_end_that_is_on_its_disk():
    world = cluster(1, ghosts="x")
    (key,) = added(world, "a", 1, "3 0", **ON_X)
    world.run(1)
    world.kill("a")
    world.run(4)  # The run ends while the ghost has no clairvoyant.
    (run,) = world.judge.lives
    assert world.judge.own == {"x": {run: key}}
    world.kill("x")
    world.start("x"), world.start("a")
    world.run(5)
    assert world.node("a").queue.records[key].runs[run].phase is Phase.ENDED
    finish(world)
    assert begun(world) == ["x"]


def test_a_ghost_reports_an_end_to_a_stale_comrade_and_does_not_repeat_the_run():
    world = cluster(3, ghosts="x", at="b")
    (key,) = added(world, "a", 1, "1 0", **ON_X)
    copies = world.node("c").queue.records
    assert world.until(lambda: bool(copies[key].runs), 2, 0)
    world.partition("c")
    world.mend("c", "x")
    world.run(3)
    (run,) = world.judge.lives
    assert run in world.judge.stored and not unreported(world)
    world.kill("a"), world.kill("b")
    world.broken.update("ab")  # c knows only the grant.
    assert world.until(lambda: attached(world) == ["c"], 10)
    finish(world)
    assert copies[key].runs[run].phase is Phase.ENDED
    assert begun(world) == ["x"]


@pytest.mark.parametrize("trouble", ["hung", "eio"])
def test_a_ghost_gets_tasks_whatever_is_wrong_with_the_disk_of_the_comrade(trouble):
    world = cluster(1, ghosts="x")
    added(world, "a", 12, "2 0")
    world.run(1)
    world.disk("a", trouble)
    world.run(20)
    assert not unfinished(world)
    assert trouble == "eio" or begun(world)[6:] == ["x"] * 6


def test_a_ghost_waits_for_a_late_confirmation_instead_of_asking_again():
    world = cluster(1, ghosts="x")
    added(world, "a", 1, "2 0", **ON_X)
    world.run(1)
    world.disk("a", "hung")
    replicas = world.node("x").replicas
    assert world.until(lambda: bool(replicas.keeping), 5)
    asked = list(replicas.keeping)
    world.run(10)
    assert replicas.keeping == asked
    world.disk("a")
    assert world.until(lambda: not unreported(world), 2)


def test_a_run_is_not_declared_lost_early_when_two_clairvoyants_die():
    world = healthy(3, 3, ghosts="x", at="c")
    added(world, "c", 1, "60 0", **ON_X)
    world.run(0.5)
    world.slow["ab"] = world.slow["ac"] = 0.8
    world.cut("xb", "bx", "xc", "cx")
    world.kill_relay("c")
    assert world.until(lambda: attached(world) == ["a"], 20, 0.01)
    world.judge.is_healthy = False
    world.power_off("a"), world.partition("x")  # before the others know where x is
    world.run(40)  # The judge checks when the run is declared lost.


def test_ghosts_that_hear_only_some_comrades_count_all_of_them():
    world = World(1, "abc", ghosts="xyz")
    world.play("start a; start b; start c")
    world.run(3)
    for name, unheard in zip("xyz", "abc"):
        world.cut(name + unheard, unheard + name)
        world.ghosts[name].wanted = "4"
        world.start(name)
    world.play("1 mend")
    world.run(5)
    assert attached(world) == ["b", "b", "b"]


def test_a_ghost_that_knew_a_higher_term_takes_tasks_again():
    world = cluster(3, ghosts="x", at="b")
    world.node("x").executor.term = 50
    world.break_links("x", "b")
    (key,) = added(world, "a", 1, "1 0", **ON_X)
    finish(world, 20)
    assert begun(world, key) == ["x"]
