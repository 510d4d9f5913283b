"""Comrades' cores that exchange frames: their costs, their limits and their starts.

The simulator (tests/sim) checks the rules that must hold under faults.
"""

import gc
from functools import partial
from types import FunctionType, ModuleType

import pytest

import net
from cluster.contents.due_results import Delivery
from cluster.effects import Bring
from cluster.working import worker
from node import wire
from records.checks import canonical
from records.hashtree import FAN
from records.needs import File, Needs, encode_needs
from records.record import NewTask, Phase
from tests.support.fakes.core_network import SOUND, Lan, M
from tests.support.helpers import calls_of
from tests.support.samples.sample_members import GHOST, A, B, facts, process
from tests.support.tiers import extra, slow


@pytest.mark.medium
def test_an_idle_comrade_sends_heartbeats_and_does_almost_nothing_else_d5():
    costs = []
    for count in (10, 500):
        lan = Lan(A, B)
        lan.add(count=count)
        for n in range(count):
            lan.add(conditions=(f"queue:done {n}-{M}",))
        lan.run(20)
        assert lan.states() == ["done"] * count + ["waiting"] * count
        lan.frames.clear()
        lan.run(30)
        assert {kind for _, _, kind, _ in lan.frames} == {"HEARTBEAT"}
        assert 50 <= len(lan.frames) <= 62
        core = lan.cores[A]
        _, due = core.tick(lan.now)
        assert due is not None and due > lan.now  # Nothing is due before then.
        costs.append(calls_of(partial(core.tick, due)))
    assert costs[1] <= costs[0] + 20 and costs[0] < 500


def test_a_comrade_whose_only_peer_falls_silent_does_not_think_that_it_slept():
    lan = Lan(A, B)
    lan.run(10)
    core, due, sent = lan.cores[A], lan.now, []
    while due < lan.now + net.DEAD_S:
        effects, due = core.tick(due)
        sent += [effect.kind for effect in effects]
    assert sent == ["HEARTBEAT"] * len(sent) and len(sent) >= 4


def held(core):
    """Return the number of objects that are reachable from a core."""
    found, seen = [core], {id(core)}
    for one in found:
        is_function = isinstance(one, FunctionType)
        for other in one.__closure__ or () if is_function else gc.get_referents(one):
            if id(other) not in seen and not isinstance(other, (type, ModuleType)):
                seen.add(id(other))
                found.append(other)
    return len(found)


@pytest.mark.slow
def test_purged_tasks_leave_nothing_in_memory():
    lan, counts = Lan(A, B), []
    for core in lan.cores.values():
        core.queue.keep = 100
        for n in range(20 * FAN):  # Branches are made on first use, and stay.
            core.queue.hashes.replace(str(n), 0, 0)
    lan.add(conditions=("worker:tag none",))
    for _ in range(4):
        lan.add(count=500, retries=1)
        lan.run(10)
        assert len(lan.states()) <= 102
        counts.append([held(core) for core in lan.cores.values()])
    for before, after in zip(counts[1], counts[3]):
        assert after - FAN < (before - FAN) * 1.05, counts


def test_of_two_tasks_that_get_one_id_at_once_one_is_refused():
    lan = Lan(A)
    for command in ("true", "false", "true"):
        lan.add(name="mine", command=command)
    lan.run(3)
    assert sorted(bool(acked.error) for acked in lan.acked) == [False, False, True]
    assert len(lan.rows) == len(lan.states()) == 1


@pytest.mark.medium
def test_an_id_is_taken_as_soon_as_a_list_that_has_it_is_being_added():
    lan = Lan(A)
    tasks = [NewTask("true", Needs(), "id%d" % n) for n in range(600)]
    lan.cores[A].add(0, tasks, 1.0)
    for effect in lan.cores[A].tick(lan.now)[0]:
        lan.perform(A, lan.cores[A], effect)
    lan.add(name="id0", command="false")
    lan.run(3)
    assert {one.ticket: bool(one.error) for one in lan.acked} == {0: False, 1: True}


def test_a_peer_that_stops_reading_delays_no_add_for_long_d10():
    lan = Lan(A)
    lan.cores[A].on_link(M, process(M))
    lan.add(count=5000, conditions=("worker:tag none",))
    lan.add()
    lan.run(5)
    assert {one.ticket for one in lan.acked} == {1, 2}


def test_a_link_that_breaks_for_a_moment_makes_no_task_run_twice():
    lan = Lan(A, B)
    lan.run(1)
    lan.add(count=60)
    lan.run(3)
    leader, other = sorted(lan.cores, key=lambda i: not lan.cores[i].members.leads())
    lan.cores[other].executor.offer["draining"] = True
    lan.run(1)
    lan.started.clear()
    lan.add(node=leader)
    send, lan.send = lan.send, lambda *_: None  # Frames are lost with the link.
    lan.run(0.1)
    lan.cores[leader].on_lost(other, "broken")
    lan.cores[other].on_lost(leader, "broken")
    lan.run(0.3)
    lan.send = send
    lan.cores[leader].on_link(other, process(other))
    lan.cores[other].on_link(leader, process(leader))
    lan.run(6)
    assert lan.started == [leader]


@pytest.mark.medium
def test_purged_intervals_are_sent_in_small_frames():
    lan = Lan(A, B)
    purged = lan.cores[A].queue.purged
    for writer in range(50):
        purged.add("%016x" % writer, [[2 * i, 2 * i] for i in range(1000)])
    lan.run(3)
    assert lan.cores[B].queue.purged.intervals == purged.intervals
    sizes = [
        len(wire.encode(sent)) for _, _, kind, sent in lan.frames if kind == "PURGED"
    ]
    assert max(sizes) < wire.FRAME_BYTES_MAX / 10


@pytest.mark.slow
def test_finished_tasks_that_are_needed_do_not_keep_others_from_being_purged():
    lan = Lan(A)
    core = lan.cores[A]
    core.queue.keep = 300
    lan.add(count=250)
    lan.run(5)
    needed = set(core.queue.records)
    core.scheduler.may_forget = lambda key: key not in needed
    lan.add(count=1000)
    lan.run(30)
    assert len(core.queue.records) <= 302


def test_a_turn_is_cheap_when_no_finished_task_may_be_purged():
    lan = Lan(A)
    core = lan.cores[A]
    core.queue.keep = 100
    asked = []
    core.scheduler.may_forget = asked.append
    lan.add(count=400)
    lan.run(5)
    asked.clear()
    for _ in range(10):
        core.tick(lan.now)
    assert len(asked) <= 200


def test_an_unreachable_ghost_does_not_block_deliveries_to_other_nodes():
    lan = Lan(A)
    core = lan.cores[A]
    core.on_ghost("g", GHOST)
    core.on_frame("g", "OFFER", SOUND["OFFER"])
    for n, home in enumerate([GHOST] * 9 + [A]):
        run = {f"1.1.{process(A)}.{n}": [process(M), 0, 4, {"left": [5, "ab" * 32]}]}
        run[f"1.1.{process(A)}.{n}"][3].update(exit=0)
        task = {"k": f"{n}-{process(M)}", "o": n, "c": "x", "runs": run}
        core.queue.merge([canonical(dict(task, home=home + ":/"))])
    homes = []
    for _ in range(3):
        found = [e for e in core.tick(lan.now)[0] if isinstance(e, Bring)]
        homes += [one.node for one in found]
        for one in found:
            core.on_delivery(one.record.key, one.run, Delivery.UNREACHABLE)
        lan.now += 6
    assert A in homes


def test_the_leader_learns_of_every_death_when_80_ghosts_die_at_once_d12():
    lan = Lan(A, B)
    leader, other = sorted(lan.cores, key=lambda i: not lan.cores[i].members.leads())
    core = lan.cores[other]
    for n in range(100, 180):
        core.on_ghost("g%d" % n, "%016x" % n)
        core.on_frame("g%d" % n, "OFFER", SOUND["OFFER"])
    lan.run(1)
    for n in range(100, 180):
        core.on_lost("g%d" % n, "eof")
    lan.run(2)
    assert all(lan.cores[leader].members.is_gone("%016x" % n) for n in range(100, 180))


@pytest.mark.slow
def test_a_new_ghost_is_known_to_all_however_many_came_and_went():
    lan = Lan(A, B)
    leader, other = sorted(lan.cores, key=lambda i: not lan.cores[i].members.leads())
    for n in range(100, 1110):
        if n > 100:
            lan.cores[other].on_lost("g", "eof")
        lan.cores[other].on_ghost("g", "%016x" % n)
        lan.cores[other].on_frame("g", "OFFER", SOUND["OFFER"])
        if n % 10 == 9:
            lan.run(0.1)
    assert "%016x" % n in lan.cores[leader].members.present


def test_a_refused_list_is_removed_from_a_disk_that_writes_it_late():
    lan = Lan(A)
    lan.disks[A] = "hangs"
    lan.add(count=1000)
    lan.run(3)
    assert lan.acked[0].error and [len(one.rows) for _, one in lan.writes] == [1000] * 2
    lan.disks[A], dropping, lan.writes = "", lan.writes[1:], lan.writes[:1]
    lan.run()
    lan.disks[A], lan.writes = "disk I/O error", dropping
    lan.run(5)
    assert len(lan.rows) == 1000 and not lan.states()
    lan.disks[A] = ""
    lan.run(3)
    assert not lan.rows


def test_a_disk_that_is_busy_with_a_long_list_does_not_count_as_hung():
    lan = Lan(A)
    lan.disks[A] = "hangs"
    lan.add(count=2000, command="x" * 1000, conditions=("worker:tag none",))
    while not lan.writes:
        lan.run()
    lan.add()
    lan.run(4)
    assert not (lan.acked or lan.cores[A].executor.offer["stuck"])
    lan.disks[A] = ""
    lan.run(10)
    assert [one.error for one in lan.acked] == ["", ""]


@pytest.mark.slow
def test_the_cost_of_comparing_queues_depends_on_their_difference_not_their_size():
    lan = Lan(A, B)
    lan.add(count=6000, conditions=("worker:tag none",))
    lan.run(3)
    for node, peer in ((A, B), (B, A)):
        lan.cores[node].on_lost(peer, "broken")
        lan.add(node, conditions=("worker:tag none",))
    lan.run()
    lan.frames.clear()
    for node, peer in ((A, B), (B, A)):
        lan.cores[node].on_link(peer, process(peer))
    lan.run(1)
    assert lan.cores[A].queue.root == lan.cores[B].queue.root
    sent = [fields for _, _, kind, fields in lan.frames if kind != "MEMBER"]
    assert sum(len(fields.get("r", ())) for fields in sent) < 10
    assert sum(len(wire.encode(fields)) for fields in sent) < 30000


FILES = tuple(File("in-%d" % n, "%064x" % n, 9, 0o644) for n in range(100))


@pytest.mark.medium
@pytest.mark.parametrize(
    "task",
    [
        slow({"files": FILES}, id="files"),
        slow({"conditions": ("worker:tag " + "x" * 9000,) * 4}, id="conditions"),
        pytest.param({"command": "\udcff" * 300}, id="odd"),
        extra({"command": "\U0001f600" * 30000}, id="long"),  # 12 bytes each in JSON
        slow({"command": "\udcff" * 120000}, id="longest"),
    ],
)
def test_a_frame_stays_small_whatever_is_in_it(task):
    lan = Lan(A, B)
    for n in range(200):
        lan.cores[A].queue.purged.add("%016x" % n, [[2 * i, 2 * i] for i in range(300)])
    lan.add(count=100, **dict({"conditions": ("worker:tag none",)}, **task))
    lan.run(5)
    a, b = lan.cores[A].queue, lan.cores[B].queue
    assert (a.root, a.purged.intervals) == (b.root, b.purged.intervals)
    sizes = [len(wire.encode(fields)) for _, _, _, fields in lan.frames]
    assert max(sizes) < max(map(len, lan.rows.values())) + (128 << 10)


def other_run(phase, **detail):
    return {f"1.9.{process(M)}.7": [process(M), 0, int(phase), detail]}


@pytest.mark.parametrize(
    ("what", "why"),
    [
        ({}, ""),
        ({"term": 0}, worker.STALE),
        ({"n": Needs(cores=3)}, worker.NO_ROOM),
        ({"n": Needs(files=FILES[:1])}, worker.NO_FILE),
        ({"runs": other_run(Phase.STARTED)}, worker.ELSEWHERE),
        ({"runs": other_run(Phase.LOST)}, ""),
        ({"runs": other_run(Phase.ENDED, exit=0)}, worker.SUPERFLUOUS),
        ({"del": True}, worker.DELETED),
    ],
)
def test_a_grant_is_started_or_handed_back_with_a_reason(what, why):
    lan = Lan(A)
    core, run_key = lan.cores[A], f"2.{what.pop('term', 9)}.{process(M)}.1"
    core.on_link(M, process(M))
    core.on_frame(M, "MEMBER", facts(M, links=[A], ballot=[9, M, process(M)]))
    task = dict({"k": "1-" + process(M), "o": 1, "c": "true"}, **what)
    task["n"] = encode_needs(what.get("n", Needs()))
    task["runs"] = {run_key: [process(A), 0, 0, {}], **what.get("runs", {})}
    core.on_frame(M, "RECORDS", {"n": 1, "r": [canonical(task)]})
    lan.run(5.5 if why == worker.NO_FILE else 0.5)
    (record,) = core.queue.records.values()
    assert record.runs[run_key].detail.get("why", "") == why
    assert len(lan.started) == (not why)


@pytest.mark.medium
def test_a_task_starts_as_soon_as_its_file_has_arrived_however_long_that_took():
    lan = Lan(A, B)
    lan.cores[A].executor.offer["draining"] = True
    lan.add(count=50, files=FILES[:1])
    lan.run(90)
    grants = sum(len(one.runs) for one in lan.cores[A].queue.records.values())
    lan.cores[B].executor.files.add(FILES[0].digest)
    lan.run(0.5)
    assert lan.started == [B] * 50 and grants <= 4


@pytest.mark.medium
def test_a_ghost_still_gets_news_when_the_conditions_exceed_a_frame():
    lan = Lan(A)
    lan.cores[A].on_ghost("g", GHOST)
    lan.cores[A].on_frame("g", "OFFER", SOUND["OFFER"])
    wanted = ["worker:has_file %04d%s" % (n, "x" * 900) for n in range(1500)]
    for text in wanted:
        lan.add(conditions=(text,))
    lan.run(2)
    *_, news = [fields for _, peer, kind, fields in lan.frames if kind == "NEWS"]
    assert news["on"] and news["conditions"] == wanted[: len(news["conditions"])]
    assert len(news["conditions"]) > 100
