"""Readable histories: what docs/internals.md promises, told with verbs.

    world = cluster(3); world.partition("a"); ...; world.heal()

Times are those of the rules. Who did what is asked of the judge, which saw it. In a
`healthy` cluster it also fails whatever starts twice (D2).
"""

import pytest

from cluster.replication import replication
from records.record import File, Phase, State
from tests.sim.faults import SHAPES, unfinished, untold
from tests.sim.machines import DISK, MEMORY
from tests.sim.rules import RULES, SEEN_BY, catches, seeds
from tests.sim.scenes import added, attached, begun, cluster, finish, healthy, settle
from tests.sim.world import World

pytestmark = pytest.mark.timeout(300)  # Some take 20 s of processor time.

FILE = File("data", "%064x" % 1, 10, 0o644)
ON_X, LATE = ({"conditions": ("worker:tag " + tag,)} for tag in ("x", "late"))


# --- D2: while the network is healthy each task starts once ---------------------------


def test_a_healthy_cluster_starts_each_task_once_and_uses_all_nodes():
    world = healthy(3)
    world.add("a", 6)
    finish(world)
    assert sorted(begun(world)) == list("aabbcc")


@pytest.mark.parametrize(
    "story, again",
    [
        ("kill a; 7 start a", 2),  # it waits for those it knew
        ("kill c; 7 start c", 2),
        ("harm a wipe; 3 start a", 2),  # the lowest id, and it knows nothing of this
        ("jump a 5; 1.5 jump b 600; 1.5 jump c 40000", 0),
        ("suspend c; 10 wake c; jump c 3600", 0),
    ],
)
def test_whatever_happens_to_one_node_each_task_starts_once(story, again):
    world = healthy(3)
    world.judge.is_prompt = False
    world.add("b", 16, "4 0")
    world.run(1)
    world.play(story)
    finish(world)
    assert len(begun(world)) == 16 + again


@catches("5 what has just ended goes before facts")
def test_a_promise_to_the_next_leader_comes_behind_what_has_just_ended():
    """The leader dies within 50 ms of its grant; the run ends before others hear of it,
    and its worker has much to tell. Without the rule one in four runs twice."""
    for seed in range(12):
        kill_the_leader_as_a_run_ends(seed)


def kill_the_leader_as_a_run_ends(seed):
    world = healthy(4, seed)
    for name in "cd":
        world.hosts[name].tags.append("tag here")
    busy = added(world, "b", 2, "60 0", conditions=("worker:tag d",))
    world.run(0.5)
    world.add("c", 300, "1 0 " + "x" * 20000, **LATE)
    world.add("a", 1, "0 0", conditions=("worker:tag here",))
    assert world.until(lambda: len(begun(world)) == 3, 5, 0.002)
    (key,) = {life.key for life in world.judge.lives.values()} - {*busy}
    copy = world.node("c").queue.records
    assert world.until(lambda: copy[key].state is State.DONE, 3, 0.002)
    world.delete("d", busy)  # now it has room
    world.kill("a")
    world.run(3)
    assert begun(world, key) == ["c"]


def test_what_one_comrade_alone_was_told_by_a_dead_one_is_soon_known_to_all():
    world = cluster(3)
    world.slow["ca"] = 3.0
    (key,) = added(world, "c", 1, "1 0", **LATE)
    for i in range(200):  # the queue changes all the time: roots say little
        world.after(i * 0.05, world.add, "ab"[i % 2], 1, "0.05 0")
    world.run(0.5)
    world.kill("c")
    assert world.until(lambda: key in world.node("a").queue.records, 5)


def test_a_ghost_that_knew_a_higher_term_takes_tasks_again():
    world = cluster(3, ghosts="x", at="b")
    world.node("x").executor.term = 50
    world.break_links("x", "b")
    (key,) = added(world, "a", 1, "1 0", **ON_X)
    finish(world, 20)
    assert begun(world, key) == ["x"]


@catches("2 whom others hear is there", "ring")
@pytest.mark.parametrize("shape", "one link,one way,chain,star,bridge,ring".split(","))
def test_who_hears_the_others_only_over_others_has_the_same_leader(shape):
    world = healthy(5)
    world.cut(*SHAPES[shape]("abcde"))
    world.run(8)
    assert set(world.leaders()) == {"a"} and world.is_agreed()
    for name in world.hosts:
        world.add(name, 3, "2 0")
    finish(world)
    assert len(begun(world)) == 15


@catches("4 who restarts waits for the others")
def test_a_node_that_has_others_tasks_and_no_word_of_them_waits_as_well():
    world = World(1, "abc")
    world.judge.is_healthy = True
    world.play("start a; start b")
    world.run(4)
    world.add("b", 4, "3 0")
    world.add("b", 1, "5 0")  # it waits, as c will have it
    world.start("c")
    disk, process = world.hosts["c"].disk, world.hosts["c"].process
    process.remember = lambda: None  # word of members comes later than records
    assert world.until(lambda: len(disk.rows) == 5, 3, 0.001)
    world.kill("c")
    assert "members" not in disk.meta
    assert world.until(lambda: len(begun(world)) == 5, 6)
    world.start("c")
    finish(world)
    assert len(begun(world)) == 5


@catches("4 nor are those from before a pause")
def test_what_was_granted_before_a_pause_is_not_started_after_it():
    world = healthy(3)
    world.pause_in_turn("a")
    world.add("b", 4, "9 0")  # a grants them all, and stands still
    world.run(5.2)
    assert sorted(begun(world)) == list("bbcc")
    assert all(record.runs for record in world.node("a").queue.records.values())
    world.resume("a")
    finish(world)
    assert len(begun(world)) == 4


@catches("4 grants of a lower term aren't started")
def test_a_grant_that_is_late_is_not_started_when_another_leads():
    world = healthy(4)
    for name in "cd":
        world.hosts[name].tags.append("tag late")
    added(world, "b", 2, "2 0", conditions=("worker:tag c",))
    added(world, "b", 1, "60 0", conditions=("worker:tag d",))
    world.run(0.1)
    world.cut("ab", "ac", "ad")  # it hears all, and grants what comes to d
    (key,) = added(world, "c", 1, "9 0", **LATE)
    world.slow["bd"] = world.slow["cd"] = 1.0
    assert world.until(lambda: begun(world, key) == ["c"], 10, 0)
    world.mend("a", "d")  # the old grant arrives before word of the new one
    world.run(3)
    world.heal()
    finish(world, 90)
    assert begun(world, key) == ["c"]


# --- D3: splits -----------------------------------------------------------------------


@catches("4 a leader needs all promises", "60 0", 3.5)
@catches("7 a new link compares copies", "1 0", 0.4)
@pytest.mark.parametrize("command, delay", [("60 0", 3.5), ("1 0", 0.4)])
def test_who_leads_after_a_split_begins_nothing_that_others_run_or_did(command, delay):
    world = cluster(3)
    (key,) = added(world, "a", 1, command, **LATE)
    world.partition("a")
    world.run(5)
    world.hosts["a"].tags.append("tag late")
    world.run(4)
    world.add("a", 2, "60 0")  # so it has no room when they meet
    world.run(1)
    world.slow["ab"] = delay
    world.mend("a", "b")
    assert world.until(lambda: "a" in world.node("b").members.links, 5, 0)
    world.hosts["b"].tags.append("tag late")
    world.node("b").refresh()
    world.run(8)
    assert begun(world, key) == ["a"]


@catches("5 living runs go before facts")
def test_who_leads_after_a_split_knows_all_that_runs():
    for seed in range(4):  # mostly it is a, to which all this is news
        world = cluster(2, seed, cores=50)
        added(world, "b", 50, "20 0 " + 33000 * "x", **LATE)  # a frame for each
        world.partition("a")
        world.run(5)
        world.hosts["b"].tags.append("tag late")
        world.run(5)
        assert begun(world) == ["b"] * 50
        world.slow["ba"] = 0.45  # eight frames at once
        world.mend()
        world.run(5)


@catches("8 a duplicate stops")
@catches("8 who was called lost can refute it")
def test_the_stop_of_a_duplicate_does_not_fail_the_good_run():
    world = cluster(2)
    (key,) = added(world, "a", 1, "60 0")
    world.run(0.5)
    world.partition("a")
    world.run(25)  # silence: lost after 20 s, and begun again on the other side
    first, second = world.judge.of_task[key]
    world.heal()
    world.run(2 + 5 + 5)
    assert first.ended is None and second.ended is not None
    finish(world)
    assert world.node("a").queue.records[key].state is State.DONE


def test_where_all_hear_each_other_a_change_crosses_each_link_once():
    counts = {}
    for size in (2, 4):
        world = cluster(size)
        world.run(2)
        boxes = [b for p in world.comrades() for b in p.node.replicas.boxes.values()]
        before = sum(box.sent for box in boxes)
        world.add("a", 1, "0 0", conditions=("worker:tag a",))
        finish(world)
        counts[size] = sum(box.sent for box in boxes) - before
    assert counts[4] <= 3 * counts[2]  # it is more if each passes on what it hears


@catches("7 so do copies that differ")
def test_a_change_that_was_told_to_nobody_is_found():
    world = cluster(2)
    added(world, "a", 1, "3 0", conditions=("worker:tag a",))
    world.run(2.5)
    world.node("a").replicas._recipients = lambda record: []  # so it says nothing
    finish(world, 10)


# --- D12: stops and deaths ------------------------------------------------------------


@catches("3 a leader that stops isn't followed")
def test_a_planned_stop_hands_over_within_half_a_second():
    world = cluster(3)
    assert set(world.leaders()) == {"a"}
    added(world, "b", 6, "4 0")
    world.run(0.5)
    world.hosts["a"].disk.delay = (0.6, 0.7)
    world.stop("a")
    world.run(0.5)
    assert world.leaders()[1:] == ["b", "b"] and len(world.comrades()) == 3
    finish(world)
    fates = [life.fate for life in world.judge.lives.values()]
    assert len(fates) == 6 + 2 == fates.count("0") + fates.count("handed back")


@pytest.mark.parametrize(
    "story, least, most",
    [
        ("stop b", 0, 1.5),
        ("kill b", 1.2, 3),  # not before the watcher is done
        ("kill b; 0.1 start b", 1.2, 3),
        ("power_off b", 15, 20),
        ("partition b", 15, 20),
    ],
)
def test_what_ran_on_a_lost_node_begins_elsewhere_in_time(story, least, most):
    world = cluster(3)
    world.add("a", 4, "30 0")
    world.run(1)
    count, at = 4 + begun(world).count("b"), world.t
    assert count > 4
    world.play(story)
    assert world.until(lambda: len(begun(world)) == count, most, 0)
    times = [life.begun for life in world.judge.lives.values()]
    assert min(times[4:]) >= at + least


def test_a_lone_comrade_that_is_started_again_goes_on_at_once():
    world = cluster(1)
    added(world, "a", 1, "60 0")
    world.play("1 kill a; 1 start a")
    world.run(2.2)
    assert len(begun(world)) == 2


@catches("who kills its nodes is given up")
def test_a_task_that_kills_each_node_it_runs_on_is_given_up():
    world = cluster(3)
    (key,) = added(world, "a", 1, "60 0")
    for count in range(1, 6):
        assert world.until(lambda count=count: len(begun(world, key)) == count, 20)
        world.kill(begun(world, key)[-1])
        world.start(begun(world, key)[-1])
    finish(world)
    assert len(begun(world, key)) == 5
    assert "5 times" in world.node("a").queue.records[key].given_up


# --- D1, D8, D10: what is promised is kept --------------------------------------------


def test_an_add_is_acknowledged_with_a_second_copy_and_its_files():
    world, other = cluster(3), FILE._replace(digest="%064x" % 2)
    world.disk("b", "hung"), world.disk("c", "hung")
    ticket, acks = world.add("a", files=(FILE,)), world.judge.acks
    world.run(1)
    assert ticket not in acks  # its own disk alone is not enough
    world.disk("c")
    world.run(0.5)
    assert acks[ticket].note == ""
    assert world.judge.kept["add"][acks[ticket].keys[0]].keys() == {"a", "c"}
    world.heal()
    world.hosts["b"].files.clear()
    added(world, "a", files=(other,))
    assert any(len(world.hosts[name].files) == 2 for name in "bc")
    finish(world)


@pytest.mark.parametrize(
    "story, least, most, note",
    [
        ("disk b hung", 1.9, 2.2, "confirmed it in time"),
        ("disk b full", 0, 0.5, "confirmed it in time"),  # it isn't waited for
        ("partition a", 0, 0.2, "is reachable"),
        ("slow_way ab 0.45", 2.5, 9, ""),  # it takes long, but it makes progress
    ],
)
def test_an_add_that_nobody_confirms_in_time_has_a_note(story, least, most, note):
    world = cluster(2)
    world.play(story)
    world.run(6 * (story == "partition a") + 0.1)
    ticket, at = world.add("a", 80, "1 0 " + 33000 * "x"), world.t
    assert world.until(lambda: ticket in world.judge.acks, most, 0)
    assert world.t - at >= least
    told = world.judge.acks[ticket].note
    assert ("no other comrade " + note in told) if note else not told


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


def test_a_long_list_that_its_node_dies_in_is_there_whole_or_not_at_all():
    found = set()
    for moment in range(8):
        world = cluster(1, moment)
        world.add("a", 1500)  # the disk gets them in two parts
        world.run(0.005 * moment)
        world.kill("a")
        world.start("a")
        found.add(len(world.node("a").queue.records))
    assert found == {0, 1500}


def test_all_lose_power_and_keep_what_was_promised():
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


def test_a_node_that_was_away_for_long_brings_nothing_back_but_what_it_added():
    world = cluster(3)
    world.add("a", 4)
    finish(world)
    world.partition("c")
    world.run(6)
    (key,) = added(world, "c")
    world.broken.add("c")
    world.keep(0)
    world.run(6)
    assert not world.node("a").queue.records  # forgotten, with c away
    world.keep(9)
    world.broken.clear()
    world.heal()
    settle(world)
    finish(world)
    assert list(world.node("a").queue.records) == [key]
    assert len(begun(world)) == 4 + 1


@catches("6 a row goes with its purge")
def test_a_purge_outlives_a_loss_of_power_whole_or_not_at_all():
    world = cluster(3)
    world.add("b", 4)
    finish(world)
    world.cut(*SHAPES["shattered"]("abc"))
    for name, host in world.hosts.items():
        host.disk.delay = (0.3, 0.3)
        world.purge(name)
        assert world.until(lambda disk=host.disk: not disk.rows, 2, 0.01)
        world.run(0.1)  # the rows are gone; what followed is under way
        world.power_off(name)
        world.start(name)  # the judge knows what this disk had
    world.heal()
    settle(world)
    assert world.until(world.is_equal, 5)
    assert not world.node("a").queue.records


@catches("later is younger")
def test_a_task_that_is_added_later_is_younger_wherever_it_is_added():
    world = cluster(3)
    keys = [key for name in "abcabc" for key in added(world, name, 2, "0.1 0")]
    for process in world.comrades():
        records = process.node.queue.records.values()
        assert [record.key for record in sorted(records)] == keys


@catches("a disk that hangs gets no work")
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


def test_a_lone_node_whose_disk_hangs_begins_nothing_that_the_disk_may_not_know():
    world = cluster(1)
    (key,) = added(world, "a", 1, "1 0", **LATE)
    world.disk("a", "hung")
    world.hosts["a"].tags.append("tag late")
    world.node("a").refresh()
    world.run(5)
    assert not begun(world, key)
    world.disk("a")
    finish(world)


@catches("what was refused waits")
def test_a_node_that_refuses_a_task_is_asked_ever_less_often():
    world = cluster(1)
    world.refuse("a", 1.0)
    added(world, "a", 1, "1 0")
    world.run(12)
    (record,) = world.node("a").queue.records.values()
    assert len(record.runs) <= 5  # at 0, 1, 3, 7 s
    world.refuse("a", 0.0)
    finish(world)


@catches("a file isn't waited for for ever")
def test_a_file_that_never_comes_holds_up_no_other_task():
    world = cluster(2)
    world.add("b", 2, "1 0", files=(FILE,), concurrency=False)
    world.run(0.05)  # a has the tasks, and has just begun to ask for the file
    world.kill("b")
    others = added(world, "a", 2, "1 0")
    world.run(12)
    assert [begun(world, key) for key in others] == [["a"], ["a"]]
    runs = [len(r.runs) for r in world.node("a").queue.records.values()]
    assert max(runs) <= 2  # one was granted to b, one handed back by a
    world.start("b")
    finish(world)


# --- ghosts ---------------------------------------------------------------------------


@catches("1 a ghost outlives its relay", "kill_relay a", 5, "a")
@catches("9 a silent clairvoyant is left", "cut ax xb bx", 10, "c")
@catches("9 a relay doesn't mask a stuck main", "pause a; 25 resume a", 13, "b")
@pytest.mark.parametrize(
    "story, seconds, at",
    [
        ("stop a", 3, "b"),
        ("kill a", 5, "b"),
        ("power_off a", 10, "b"),
        ("pause a; 25 resume a", 13, "b"),  # its relay doesn't mask that
        ("cut ax", 10, "b"),
        ("cut ax xb bx", 10, "c"),  # it takes long to find the next
        ("cut xa", 10, "b"),
        ("kill_relay a", 5, "a"),
        ("pause x; 3 resume x", 5, "a"),  # it isn't missed
        ("partition x; 12 mend", 17, "abc"),  # it brings what has ended meanwhile
    ],
)
def test_what_a_ghost_runs_goes_on_whatever_happens_to_its_link(story, seconds, at):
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


@catches("6 an end is on the ghost's disk")
def test_a_ghost_that_is_started_anew_tells_the_end_that_its_disk_has():
    world = cluster(1, ghosts="x")
    (key,) = added(world, "a", 1, "3 0", **ON_X)
    world.run(1)
    world.kill("a")
    world.run(4)  # it has ended, with nobody to tell
    (run,) = world.judge.lives
    assert world.judge.own == {"x": {run: key}}
    world.kill("x")
    world.start("x"), world.start("a")
    world.run(5)
    assert world.node("a").queue.records[key].runs[run].phase is Phase.ENDED
    finish(world)
    assert begun(world) == ["x"]


@catches("6 a ghost knows what is over")
def test_a_ghost_tells_an_old_copy_what_it_ended_and_does_not_run_it_again():
    world = cluster(3, ghosts="x", at="b")
    (key,) = added(world, "a", 1, "1 0", **ON_X)
    copies = world.node("c").queue.records
    assert world.until(lambda: bool(copies[key].runs), 2, 0)
    world.partition("c")
    world.mend("c", "x")
    world.run(3)
    (run,) = world.judge.lives
    assert run in world.judge.stored and not untold(world)
    world.kill("a"), world.kill("b")
    world.broken.update("ab")  # for ever: c knows the grant only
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


@catches("1 a missing ghost gets time")
def test_a_run_is_not_called_lost_early_when_two_clairvoyants_die():
    world = healthy(3, 3, ghosts="x", at="c")
    added(world, "c", 1, "60 0", **ON_X)
    world.run(0.5)
    world.slow["ab"] = world.slow["ac"] = 0.8
    world.cut("xb", "bx", "xc", "cx")
    world.kill_relay("c")
    assert world.until(lambda: attached(world) == ["a"], 20, 0.01)
    world.judge.is_healthy = False
    world.power_off("a"), world.partition("x")  # before others have heard where x is
    world.run(40)  # the judge knows when the run may be called lost


@catches("a ghost's index counts all comrades")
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


# --- each rule of the protocol, broken on purpose, is caught --------------------------


@pytest.mark.parametrize("text", sorted(RULES))
def test_each_broken_rule_is_caught(text, monkeypatch):
    monkeypatch.setattr(*RULES[text])
    history, args = SEEN_BY.get(text, (seeds, ()))
    with pytest.raises(AssertionError):
        history(*args)
