"""leoronic_get_output for finished tasks, running tasks and lost output."""

import pytest

from commands.following.printing import POLL_MAX_S
from records.checks import canonical
from records.record import Phase
from tests.support.fakes.offline_comrade import OfflineComrade, with_each_state


@pytest.fixture
def comrade():
    return OfflineComrade(cores=1)


@pytest.fixture
def mixed():
    return with_each_state()


def test_output_is_printed_byte_for_byte_or_its_absence_is_explained(mixed):
    mixed.outputs = {"d": b"\0\xff\n", "e": b"E 1\n"}
    assert mixed.ask("get_output", "t-done") == (0, b"\0\xff\n", [], [])
    assert mixed.ask("get_output", "t-failed", "--stderr") == (0, b"E 1\n", [], [])
    assert mixed.ask("get_output", "t-failed") == (0, b"", [], [])
    assert (
        "t-waiting has not started yet" in mixed.ask("get_output", "t-waiting").err[0]
    )
    mixed.outputs = {}
    answer = mixed.ask("get_output", "t-done")
    message = "the output of t-done is gone: it was dropped to free disk space. Run it"
    assert answer.code == 1 and message in answer.err[0]


def test_the_output_of_a_running_task_is_printed_so_far_or_followed(comrade):
    text = comrade.add("x", "--retries", "1")
    comrade.begin(text)
    place = (comrade.run_of(text), "out")
    comrade.live[place] = b"more than a piece"
    assert comrade.ask("get_output", text) == (0, b"more than a piece", [], [])
    client = comrade.client("get_output", "--follow", text)
    comrade.advance(60)
    assert len(comrade.asked) < 60 / POLL_MAX_S + 20
    comrade.outputs["a"] = comrade.live.pop(place) + b", last"
    late = comrade.client("get_output", text)  # its output is being moved
    comrade.settle()
    assert late.answer.code is None
    comrade.end(text, 3, out=(23, "a"))
    comrade.begin(text)  # the second attempt
    comrade.live[(comrade.run_of(text), "out")] = b"!"
    comrade.advance(POLL_MAX_S)
    assert client.answer.out == b"more than a piece, last!"
    assert "runs again" in client.answer.err[0]
    comrade.outputs["b"] = b"!"
    comrade.end(text, out=(1, "b"))
    assert client.answer.code == late.answer.code == 0


def test_the_output_of_a_task_that_never_stops_printing_has_an_end(comrade):
    text = comrade.add("yes")
    comrade.begin(text)
    place = (comrade.run_of(text), "out")
    comrade.live[place] = b"y\n"
    client = comrade.client("get_output", text)
    for _ in range(20):
        comrade.live[place] += b"y\n"
        comrade.tick()
    assert client.answer.code == 0


def test_an_output_that_was_lost_with_its_node_is_reported(comrade):
    run = ["c" * 16, 0, Phase.LOST, {"node": "old9"}]
    lost = {"k": "1-" + "b" * 16, "o": 1, "c": "x", "gu": "lost its node"}
    comrade.core.queue.merge([canonical({**lost, "runs": {f"1.1.{'c' * 16}.1": run}})])
    client = comrade.client("get_output", "1-b")
    comrade.advance(10)
    assert client.answer.code == 1 and "Try again later" in client.answer.err[0]


@pytest.mark.parametrize("follow", [[], ["--follow"]])
def test_a_terminal_is_shown_errors_that_were_merged_with_the_output(comrade, follow):
    line = "map --no-send --name pears grep -- b.txt".split()
    comrade.client(*line, cwd=str(comrade.directory), tty="m")
    comrade.advance(2)
    comrade.outputs["a"] = b"no pear\n"
    comrade.end(comrade.records()[0].key, 1, out=(8, "a"))
    words = "get_output", "--stderr", *follow, "pears[b.txt]"
    assert comrade.ask(*words, tty="12").out == b"no pear\n"
    piped = comrade.ask(*words, tty="2")
    assert piped.out == b"" and "2>&1 has merged" in piped.err[0]
    assert comrade.ask(*words)[:2] == (0, b"")


def test_a_terminal_is_told_where_the_errors_before_a_retry_are(comrade):
    first = comrade.add()
    comrade.end(first, 1)
    (retry,) = comrade.ask("retry", first).lines
    comrade.end(retry)
    said = " ".join(comrade.ask("get_output", "--stderr", retry, tty="12").err)
    assert f"--stderr {first} " in said and "wrote nothing" in said
