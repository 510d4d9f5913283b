"""`leoronic why` and the REASON column: each reason to wait, from a real core."""

import pytest

from commands.following.reasons import reason
from commands.machines.nodes import node_rows
from records.ended import Ended, Lack, Void
from records.needs import File, Needs
from records.record import NewTask, Phase
from records.submitter import DIRECTORY_NAME, Submitter
from tests.support.fakes.offline_comrade import GIB, OfflineComrade, task
from tests.support.samples.sample_members import B, facts, process


@pytest.fixture
def comrade():
    comrade = OfflineComrade(cores=2)
    comrade.core.refresh()
    comrade.settle()
    return comrade


def add_other_comrade(comrade, **more):
    """Link a second comrade that has promised nothing yet; return its worker."""
    comrade.core.on_link(B, process(B))
    sent = dict(name="old2", cores=4, memory=8 * GIB, free_disk=500 * GIB, links=["id"])
    comrade.core.on_frame(B, "MEMBER", facts(B, **{**sent, **more}))
    comrade.tick()
    return comrade.core.scheduler.workers[process(B)]


def why(comrade, text):
    """Return the output of leoronic_why for a task, followed by its REASON."""
    (record,) = comrade.core.queue.find(text)
    short = reason(comrade.core, record)
    return comrade.ask("why", text).out.decode() + "REASON " + short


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
def test_a_resource_that_no_node_has_is_named_with_the_largest_amount(
    comrade, fields, expected
):
    comrade.holds = lambda condition: condition == "worker:tag gpu"
    text = comrade.add(**fields)
    add_other_comrade(comrade)
    assert "REASON " + expected in why(comrade, text)


def test_an_input_that_the_user_never_named_is_described_in_words(comrade):
    listing = File(DIRECTORY_NAME, "c" * 64, 9, 0)
    needs = Needs(cores=3, files=(listing,))  # Only the other node has three cores.
    comrade.core.add(lambda acked: None, [NewTask("true", needs, "late")], 1.0)
    comrade.settle()
    add_other_comrade(comrade, awaits=[listing.digest])
    assert "old2: waits for the list of the caller's files" in why(comrade, "late")


@pytest.mark.parametrize(
    "kind, subject",
    [
        (Lack.PATH, "programs"),
        (Lack.FILE, "the caller's machine"),
        (Lack.HOME, "the caller's machine"),
    ],
)
def test_a_task_that_lacked_a_file_is_not_said_to_wait_for_programs(
    comrade, kind, subject
):
    needs = Needs(submitter=Submitter(node="away"))
    comrade.core.add(lambda acked: None, [NewTask("true", needs, "void")], 1.0)
    comrade.settle()
    comrade.begin("void")
    end = Ended(comrade.run_of("void"), 1, "", 1.0, 2.0, 1.0, void=Void(kind, "x"))
    comrade.core.executor.on_ended(end)
    comrade.settle()
    assert f"REASON {subject}: old1: " in why(comrade, "void")


def test_a_task_that_can_never_start_names_the_task_to_retry(comrade):
    comrade.begin(comrade.add("x", ID="first"))
    comrade.end("first", 3)
    fields = task(CONDITIONS="queue:after first", ID="later")
    assert (
        "later was added, but can't start as things are"
        in comrade.ask("add_task", *fields).err[0]
    )
    last = comrade.add(CONDITIONS="queue:after later", ID="z")
    ended = "first failed on old1 (exit 3)"
    shown = why(comrade, "later")
    assert "first failed; run it again with: leoronic_retry first" in shown
    assert shown.endswith("REASON first failed")
    for text in ("later", last):
        assert f"can't start as things are: {ended}" in why(comrade, text)
    comrade.ask("retry", "first")
    assert "can't start" not in why(comrade, last)


@pytest.mark.medium
def test_a_cycle_of_waiting_tasks_is_reported_however_long_it_is(comrade):
    comrade.add(CONDITIONS="queue:all_with_cmd_done later; worker:tag x", ID="first")
    text = "1K 1 1K true queue:is_first '' 'later 0' t0\n"
    for n in range(1, 990):
        text += f"1K 1 1K true 'queue:done t{n - 1}' '' 'later {n}' t{n}\n"
    assert comrade.ask("add_tasks_from_str", text).code == 0
    assert "waits for a task that waits for it" in why(comrade, "t989")
    behind = "1K 1 1K true 'queue:done t3' '' last behind"
    assert comrade.ask("add_tasks_from_str", behind).code == 0
    assert "waits for a task that waits for it" in why(comrade, "behind")


def test_a_missing_file_is_named_with_the_node_where_it_was_added(comrade):
    for name in "ab":
        (comrade.directory / name).write_text(name)
    files = f"{comrade.directory}/a;{comrade.directory}/b"
    text = comrade.add(FILES=files, CORES="2", CONDITIONS="worker:tag x")
    missing = comrade.records()[0].needs.files[1]
    comrade.core.executor.files.discard(missing.digest)
    expected = f"FILES: no reachable node has {missing.name} yet; added at old1"
    assert expected in why(comrade, text)


def test_similar_tasks_share_a_reason_and_others_have_their_own(comrade):
    comrade.begin(comrade.add(CORES="2"))
    for more in ({}, {}, {"CORES": "2"}, {"CONDITIONS": "queue:is_first"}):
        comrade.add("x", **more)
    shown = comrade.ask("get_queue", "--csv", "waiting").out.decode()
    assert shown.count("cores: needs 1, 0 free") == 2
    assert (
        "cores: needs 2, 0 free" in shown and "1-aaaaaaaa is running on old1" in shown
    )


@pytest.mark.parametrize(
    "name, value, expected",
    [
        ("draining", True, "old2: the node is draining"),
        ("stuck", "its disk is full", "old2: its disk is full"),
    ],
)
def test_the_reason_why_a_node_does_not_take_a_task_is_shown(
    comrade, name, value, expected
):
    text = comrade.add(CORES="4")
    setattr(add_other_comrade(comrade), name, value)
    assert expected in why(comrade, text)


def test_a_refusal_and_suspect_or_lost_nodes_are_reported(comrade):
    text = comrade.add(CORES="2")
    comrade.core.executor.on_refused(comrade.run_of(text), "it is full")
    assert "old1: refused it (it is full); asked again in " in why(comrade, text)
    text = comrade.add(CORES="9")
    add_other_comrade(comrade)
    comrade.core.on_lost(B, "broken")
    assert "old2: it is suspect" in why(comrade, text)
    comrade.advance(16)
    assert "old2: it is lost" in why(comrade, text)
    assert node_rows(comrade.core)[B]["memory_free"] == 8 * GIB  # its last report


def test_failed_attempts_and_lost_nodes_are_counted(comrade):
    text = comrade.add("x", "--retries", "2", CORES="2")
    comrade.begin(text)
    comrade.ask("drain")
    comrade.end(text, 3)
    (record,) = comrade.records()
    for n in (2, 3):
        run_key = "%d.1.%s.%d" % (n, "a" * 16, n)
        comrade.core.queue.grant(record.key, run_key, "b" * 16, "old2")
        comrade.core.queue.advance(record.key, run_key, Phase.LOST)
    shown = f"{text} is waiting\n  1 of 3 tries failed\n  lost its node 2 times\n"
    assert why(comrade, text).startswith(shown)
