"""Scripted histories of adds, purges and failing disks (D1, D8, D10)."""

import pytest

from records.encoding import text_of
from records.needs import File
from records.record import State
from tests.sim.faults import SHAPES
from tests.sim.scenes import added, begun, cluster, finish, healthy, settle

FILE = File("data", "%064x" % 1, 10, 0o644)
LATE = {"conditions": ("worker:tag late",)}  # No node has this tag at first.


def test_an_add_is_acknowledged_with_a_spare_copy_and_its_files():
    world, other = cluster(3), FILE._replace(digest="%064x" % 2)
    world.disk("b", "hung"), world.disk("c", "hung")
    ticket, acks = world.add("a", files=(FILE,)), world.judge.acks
    world.run(1)
    assert ticket not in acks  # Its own disk is not enough.
    world.disk("c")
    world.run(0.5)
    assert acks[ticket].note == ""
    assert world.judge.kept["add"][acks[ticket].keys[0]].keys() == {"a", "c"}
    world.heal()
    world.hosts["b"].files.clear()
    added(world, "a", files=(other,))
    assert any(len(world.hosts[name].files) == 2 for name in "bc")
    finish(world)


@pytest.mark.medium
@pytest.mark.parametrize(
    "story, least, most, note",
    [
        ("disk b hung", 1.9, 2.2, "confirmed it in time"),
        ("disk b full", 0, 0.5, "confirmed it in time"),  # b refuses at once.
        ("partition a", 0, 0.2, "is reachable"),
        ("slow_way ab 0.45", 2.5, 9, ""),  # slow, but with progress
    ],
)
def test_an_add_that_nobody_confirms_in_time_has_a_note(story, least, most, note):
    world = cluster(2)
    world.play(story)
    world.run(6 * (story == "partition a") + 0.1)
    ticket, at = world.add("a", 80, "1 0 " + 33000 * "x"), world.t
    assert world.until(lambda: ticket in world.judge.acks, most, 0)
    assert world.t - at >= least
    warning = world.judge.acks[ticket].note
    assert ("no other comrade " + note in warning) if note else not warning


@pytest.mark.parametrize("how, is_warned", [("kill", True), ("stop", False)])
def test_an_add_has_a_note_if_the_only_peer_died_and_none_if_it_stopped(how, is_warned):
    world = cluster(2)
    world.play(how + " b")
    world.run(5)
    ticket, acks = world.add("a"), world.judge.acks
    assert world.until(lambda: ticket in acks, 1, 0)
    assert ("is reachable" in acks[ticket].note) is is_warned


@pytest.mark.parametrize("trouble, why", [("full", "no space"), ("hung", "answer")])
def test_an_add_where_the_disk_fails_is_refused_and_leaves_nothing(trouble, why):
    world = cluster(3)
    world.disk("a", trouble)
    ticket = world.add("a", 5)
    world.run(2.5)
    assert why in world.judge.acks[ticket].error
    world.heal()
    world.play("3 kill a; start a")
    world.run(3.1)
    settle(world)
    assert not any(process.node.queue.records for process in world.comrades())
    assert not begun(world)


@pytest.mark.slow
def test_a_long_list_survives_a_crash_during_its_add_whole_or_not_at_all():
    found = set()
    for moment in range(8):
        world = cluster(1, moment)
        world.add("a", 1500)  # They are written in two parts.
        world.run(0.005 * moment)
        world.kill("a")
        world.start("a")
        found.add(len(world.node("a").queue.records))
    assert found == {0, 1500}


def test_acknowledged_tasks_survive_a_power_cut_of_all_nodes():
    world = cluster(3)
    keys = added(world, "a", 5, "8 0")
    world.play("power_off a; power_off b; power_off c; start a; start b; start c")
    world.run(1)
    finish(world)
    assert all(world.node("c").queue.records[k].state is State.DONE for k in keys)


def test_a_copied_disk_makes_another_node_and_an_old_backup_reissues_no_id():
    world = cluster(3)
    keys = added(world, "a", 2, "30 0")
    world.harm("b", "clone", "a")
    world.start("b")
    for _ in range(3):
        keys += added(world, "a", 1, "30 0")
        world.harm("a", "restore")
        world.start("a")
        settle(world)
    assert len(set(keys)) == 5 and len({p.node_id for p in world.comrades()}) == 3
    finish(world, 120)


def test_a_returning_node_brings_its_new_tasks_but_no_purged_ones():
    world = cluster(3)
    world.add("a", 4)
    finish(world)
    world.partition("c")
    world.run(6)
    (key,) = added(world, "c")
    world.broken.add("c")
    world.keep(0)
    world.run(6)
    assert not world.node("a").queue.records  # purged while c is away
    world.keep(9)
    world.broken.clear()
    world.heal()
    settle(world)
    finish(world)
    assert list(world.node("a").queue.records) == [key]
    assert len(begun(world)) == 4 + 1


def test_a_record_that_arrives_after_its_purge_is_dropped():
    world = cluster(2)
    (key,) = added(world, "a")
    queue = world.node("a").queue
    delayed = text_of(queue.records[key])
    finish(world)
    world.keep(0)
    assert world.until(lambda: not queue.records, 10)
    queue.merge([delayed])
    assert not queue.records


def test_a_purge_outlives_a_loss_of_power_whole_or_not_at_all():
    world = cluster(3)
    world.add("b", 4)
    finish(world)
    world.cut(*SHAPES["shattered"]("abc"))
    for name, host in world.hosts.items():
        host.disk.delay = (0.3, 0.3)
        world.purge(name)
        assert world.until(lambda disk=host.disk: not disk.rows, 2, 0.01)
        world.run(0.1)  # The rows are gone, and the next write is in progress.
        world.power_off(name)
        world.start(name)  # The judge checks what the node loads.
    world.heal()
    settle(world)
    assert world.until(world.is_equal, 5)
    assert not world.node("a").queue.records


def test_a_task_that_is_added_later_is_younger_wherever_it_is_added():
    world = cluster(3)
    keys = [key for name in "abcabc" for key in added(world, name, 2, "0.1 0")]
    for process in world.comrades():
        records = process.node.queue.records.values()
        assert [record.key for record in sorted(records)] == keys


def test_a_node_whose_disk_hangs_gets_nothing_new_until_it_answers():
    world = healthy(3)
    world.disk("c", "hung")
    world.add("a", 1, "1 0")
    world.run(4)
    world.add("a", 6, "1 0")
    world.run(8)
    assert len(begun(world)) == 7 and "c" not in begun(world)[1:]
    world.disk("c")
    world.run(1)
    world.add("a", 6, "1 0")
    finish(world)
    assert sorted(begun(world)[7:]) == list("aabbcc")


def test_a_lone_node_whose_disk_hangs_starts_no_unrecorded_run():
    world = cluster(1)
    (key,) = added(world, "a", 1, "1 0", **LATE)
    world.disk("a", "hung")
    world.hosts["a"].tags.append("tag late")
    world.node("a").refresh()
    world.run(5)
    assert not begun(world, key)
    world.disk("a")
    finish(world)


def test_a_node_that_refuses_a_task_is_asked_again_with_backoff():
    world = cluster(1)
    world.refuse("a", 1.0)
    added(world, "a", 1, "1 0")
    world.run(12)
    (record,) = world.node("a").queue.records.values()
    assert len(record.runs) <= 5  # at 0, 1, 3, 7 s
    world.refuse("a", 0.0)
    finish(world)


def test_a_file_that_never_arrives_holds_up_no_other_task():
    world = cluster(2)
    world.add("b", 2, "1 0", files=(FILE,), concurrency=False)
    world.run(0.05)  # a has the tasks, and has just asked for the file.
    world.kill("b")
    others = added(world, "a", 2, "1 0")
    world.run(12)
    assert [begun(world, key) for key in others] == [["a"], ["a"]]
    runs = [len(r.runs) for r in world.node("a").queue.records.values()]
    assert max(runs) <= 2  # One was granted to b, and one handed back by a.
    world.start("b")
    finish(world)
