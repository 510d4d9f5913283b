"""Why a task waits and what became of it: each reason there is, told by a real core."""

import pytest

from cluster.scheduling.scheduler import STREAK
from commands.following.reasons import reason
from commands.machines.nodes import node_rows
from records.record import File, Needs, NewTask, Phase
from records.submitter import CATALOG_NAME
from tests.support.offline_comrade import GIB, OfflineComrade, task
from tests.support.sample_members import B, facts, process


@pytest.fixture
def desk():
    desk = OfflineComrade(cores=2)
    desk.core.refresh()
    desk.settle()
    return desk


def another(desk, **more):
    """Let another comrade be there, that has promised nothing yet."""
    desk.core.on_link(B, process(B))
    told = dict(name="old2", cores=4, memory=8 * GIB, free_disk=500 * GIB, links=["id"])
    desk.core.on_frame(B, "MEMBER", facts(B, **{**told, **more}))
    desk.tick()
    return desk.core.scheduler.workers[process(B)]


def why(desk, text):
    """Give what leoronic_why tells of a task, and the column REASON."""
    (record,) = desk.core.queue.find(text)
    short = reason(desk.core, record)
    return desk.ask("why", text).out.decode() + "REASON " + short


@pytest.mark.parametrize(
    "fields, expected",
    [
        ({"CORES": "9"}, "cores: no node has 9"),
        ({"MEMORY": "9G"}, "memory: no node has 9G"),
        ({"CORES": "3", "MEMORY": "5G"}, "fits on old2"),
        ({"CORES": "3", "CONDITIONS": "worker:tag gpu"}, "cores: needs 3, 2 there"),
        ({"CONDITIONS": "worker:tag x"}, "worker:tag x: on no node"),
    ],
)
def test_what_no_node_has_is_said_once_with_the_most_there_is(desk, fields, expected):
    desk.holds = lambda condition: condition == "worker:tag gpu"
    text = desk.add(**fields)
    another(desk)
    assert "REASON " + expected in why(desk, text)


def test_an_input_that_the_user_never_named_is_described_in_words(desk):
    catalog = File(CATALOG_NAME, "c" * 64, 9, 0)
    needs = Needs(cores=3, files=(catalog,))  # Only the other node has three cores.
    desk.core.add(lambda acked: None, [NewTask("true", needs, "late")], 1.0)
    desk.settle()
    another(desk, awaits=[catalog.digest])
    assert "old2: waits for the list of the caller's programs" in why(desk, "late")


def test_a_task_that_can_never_start_says_so_and_which_to_run_again(desk):
    desk.begin(desk.add("x", ID="first"))
    desk.end("first", 3)
    fields = task(CONDITIONS="queue:after first", ID="later")
    assert "later can't start as things are" in desk.ask("add_task", *fields).err[0]
    last = desk.add(CONDITIONS="queue:after later", ID="z")
    ended = "first failed on old1 (exit 3)"
    told = why(desk, "later")
    assert "first failed; run it again with: leoronic_retry first" in told
    assert told.endswith("REASON first failed")
    for text in ("later", last):
        assert f"can't start as things are: {ended}" in why(desk, text)
    desk.ask("retry", "first")
    assert "can't start" not in why(desk, last)


def test_tasks_that_wait_for_each_other_are_told_of_however_long_the_chain(desk):
    desk.add(CONDITIONS="queue:all_with_cmd_done later; worker:tag x", ID="first")
    text = "1K 1 1K true queue:is_first '' 'later 0' t0\n"
    for n in range(1, 990):
        text += f"1K 1 1K true 'queue:done t{n - 1}' '' 'later {n}' t{n}\n"
    assert desk.ask("add_tasks", text).code == 0
    assert "waits for a task that waits for it" in why(desk, "t989")
    behind = "1K 1 1K true 'queue:done t3' '' last behind"
    assert desk.ask("add_tasks", behind).code == 0
    assert "waits for a task that waits for it" in why(desk, "behind")


def test_files_that_are_not_here_are_named_and_who_has_them(desk):
    for name in "ab":
        (desk.directory / name).write_text(name)
    files = f"{desk.directory}/a;{desk.directory}/b"
    text = desk.add(FILES=files, CORES="2", CONDITIONS="worker:tag x")
    lacking = desk.records()[0].needs.files[1]
    desk.core.executor.files.discard(lacking.digest)
    expected = f"FILES: no reachable node has {lacking.name} yet; added at old1"
    assert expected in why(desk, text)


def test_tasks_that_are_alike_have_one_reason_and_others_their_own(desk):
    desk.begin(desk.add(CORES="2"))
    for more in ({}, {}, {"CORES": "2"}, {"CONDITIONS": "queue:is_first"}):
        desk.add("x", **more)
    told = desk.ask("get_queue", "--csv", "waiting").out.decode()
    assert told.count("cores: needs 1, 0 free") == 2
    assert "cores: needs 2, 0 free" in told and "1-aaaaaaaa is running on old1" in told


@pytest.mark.parametrize(
    "name, value, expected",
    [
        ("draining", True, "old2: the node is draining"),
        ("stuck", "its disk is full", "old2: its disk is full"),
        ("failed", STREAK, "old2: all its recent runs failed"),
    ],
)
def test_what_keeps_a_node_from_taking_it_is_said(desk, name, value, expected):
    text = desk.add(CORES="4")
    setattr(another(desk), name, value)
    desk.core.scheduler.workers["a" * 16].failed = 0
    assert expected in why(desk, text)


def test_a_refusal_and_nodes_that_are_gone_are_told(desk):
    text = desk.add(CORES="2")
    desk.core.executor.on_refused(desk.run_of(text), "it is full")
    assert "old1: refused it (it is full); asked again in " in why(desk, text)
    text = desk.add(CORES="9")
    another(desk)
    desk.core.on_lost(B, "broken")
    assert "old2: it is suspect" in why(desk, text)
    desk.advance(16)
    assert "old2: it is lost" in why(desk, text)
    assert node_rows(desk.core)[B]["memory_free"] == 8 * GIB  # what it said last


def test_failed_tries_and_lost_nodes_are_told(desk):
    text = desk.add("x", "--retries", "2", CORES="2")
    desk.begin(text)
    desk.ask("drain")
    desk.end(text, 3)
    (record,) = desk.records()
    for n in (2, 3):
        run_key = "%d.1.%s.%d" % (n, "a" * 16, n)
        desk.core.queue.grant(record.key, run_key, "b" * 16, "old2")
        desk.core.queue.advance(record.key, run_key, Phase.LOST)
    told = f"{text} is waiting\n  1 of 3 tries failed\n  lost its node 2 times\n"
    assert why(desk, text).startswith(told)
