"""The report on a finished job, and the order of such jobs, from made-up records."""

import json
import re

import pytest

from commands.port.columns import width_of
from records.encoding import text_of
from records.needs import Needs
from records.record import NewTask, Phase
from tests.support.fakes.offline_comrade import OfflineComrade

WRITER = "b" * 16
EVENING = 1_700_000_000.0  # Tue 14 Nov 22:13 UTC


@pytest.fixture
def comrade():
    comrade = OfflineComrade(cores=2)
    comrade.settle()
    return comrade


def ran(comrade, node, at, took, cause="", added=0, error="", **fields):
    """Add a finished task of ann@old1. Times count from the evening."""
    queue = comrade.core.queue
    number = queue.lamport + 1
    key, run = f"{number}-{WRITER}", f"1.1.{WRITER}.{number}"
    task = NewTask(f"convert {number}.mkv", Needs(), label=f"night/1-{WRITER}")
    task = task._replace(home="gone:/films", value=f"{number}.mkv")._replace(**fields)
    record = queue.new(key, task, "old1", EVENING + added)
    record.account, record.undelivered = "ann@old1", error
    queue.join(record)
    queue.grant(key, run, WRITER, node)
    detail = {"at": EVENING + at, "end": EVENING + at + took, "took": took}
    detail.update({"left": [10, "d" * 64]} if error else {})
    queue.advance(key, run, Phase.ENDED, exit=int(bool(cause)), cause=cause, **detail)
    return key


def report(comrade):
    lines = comrade.ask("why", "night", tty="1", caller=" sh 24 3:leoronic_").lines
    print("\n".join(lines))
    assert len(lines) <= 22 and max(map(width_of, lines)) <= 80
    return " ".join(" ".join(lines).split())


def view(comrade, *words):
    return json.loads(comrade.ask("view", *words).out)


def share(comrade, took_there=600, clock=0, **fields):
    for number in range(4):
        ran(comrade, "old1", number // 2 * 300, 300, **fields)
        ran(comrade, "old2", clock, took_there, **fields)


@pytest.mark.parametrize("clock", [0, -86400, 1e9])
def test_a_terminal_a_pipe_and_the_page_get_the_same_report(comrade, clock):
    share(comrade, clock=clock, template="convert {}")
    comrade.core.queue.change(f"1-{WRITER}", "job_end", EVENING + 600)
    lines = [
        "night has 8 tasks: 8 done",
        "  command: convert {}",
        "  added by ann@old1 in /films",
        "  lasted 10m00s, from Tue 14 Nov 22:13 to 22:23 UTC",
        "  old1 alone would have taken about 20m00s on 2 cores, 2.0 times as long",
        "  tasks by machine: old1 4, old2 4",
        "  its tasks took 5m00s to 10m00s each, peak memory not measured",
    ]
    assert comrade.ask("why", "night", tty="1").lines[:-1] == lines
    assert view(comrade, "job", "night")["report"] == lines[:3] + lines[4:]
    piped = comrade.ask("why", "night")
    assert piped.err == ["leoronic: " + line for line in lines]
    assert piped.code == 0 and len(piped.lines) == 16


def test_it_says_when_the_cluster_did_not_help(comrade):
    share(comrade, took_there=1500)
    assert "about 20m00s on 2 cores, so the cluster did not help" in report(comrade)


@pytest.mark.parametrize("needs", [{"cores": 2}, {"at_most": 1}, {"memory": 3 << 30}])
def test_the_estimate_runs_only_as_many_tasks_at_once_as_fit(comrade, needs):
    share(comrade, needs=Needs(**needs))
    assert "about 40m00s" in report(comrade)


def test_failed_tasks_are_no_gain(comrade):
    for number in range(4):
        ran(comrade, "old1", number // 2 * 300, 300)
        ran(comrade, "old2", 0, 600, "no codec")
    assert "old1 alone did all that succeeded, so the cluster did not" in report(
        comrade
    )
    for _ in range(4):
        ran(comrade, "old3", 0, 600)
    assert "20m00s on 2 cores for the tasks that succeeded, 2.0 times" in report(
        comrade
    )


def test_the_gain_of_several_rounds_is_that_of_their_running_times(comrade):
    share(comrade)
    ran(comrade, "old1", 36000, 300, added=36000)
    assert "25m00s on 2 cores, 1.7 times as long as the job without" in report(comrade)


def test_a_much_larger_task_elsewhere_counts_in_full(comrade):
    share(comrade)
    ran(comrade, "old2", 0, 7200)
    assert "about 1h20m" in report(comrade)


@pytest.mark.parametrize("times", [[], [60, 60], [1, 1, 1, 500]])
def test_a_poor_sample_gives_no_estimate(comrade, times):
    for took in times:
        ran(comrade, "old1", 0, took)
    for _ in range(20):
        ran(comrade, "old2", 0, 60)
    assert "too few tasks ran on old1" in report(comrade)


def test_the_night_before_a_retry_is_left_out_of_the_comparison(comrade):
    ran(comrade, "old1", 0, 60)
    failed = ran(comrade, "old1", 0, 60, "no codec")
    assert report(comrade).endswith("To complete it: leoronic_retry night")
    ran(comrade, "old1", 36000, 60, added=36000, origin=failed)
    text = report(comrade)
    assert "lasted 10h01m, from Tue 14 Nov 22:13 to Wed 15 Nov 08:14" in text
    assert "2 done first task's command: convert 1.mkv" in text
    assert "did not help" in text and "retry" not in text


@pytest.mark.parametrize("stem", ["pc", "a-long-name-of-a-machine-", "計算機"])
def test_thirty_machines_and_many_causes_fit_one_screen(comrade, stem):
    long = {
        "template": "ffmpeg '" + "-x \033 y " * 120,
        "home": "gone:" + "/films" * 40,
    }
    for number in range(180):
        text = f"{'mnopqrstuvw'[number % 11] * 9} went wrong " * 12
        cause, error = [("", ""), (text, ""), ("", text)][number // 60]
        ran(comrade, f"{stem}{number % 30}", 0, 60, cause, error=error, **long)
    text = report(comrade)
    assert text.endswith("To complete it: leoronic_retry night")
    for word in "failed", "not delivered":
        total, *parts = map(int, re.findall(rf"(\d+) (?:more )?{word}", text))
        assert total == sum(parts) == 60 and parts[1:]
    assert sum(map(int, re.findall(rf"(?:{stem}\d+|, and) (\d+)", text))) == 180


def test_jobs_are_listed_by_their_ends_in_whatever_order_they_are_learned(comrade):
    for number in range(1, 121):
        ran(
            comrade,
            "old1",
            0,
            999 if number == 3 else number,
            label=f"j{number}/1-{WRITER}",
        )
    other = OfflineComrade()
    other.core.queue.load(map(text_of, sorted(comrade.records(), key=lambda x: x.key)))
    text = other.ask("jobs", tty="1").out.decode()
    names = re.findall(r"(?m)^j\d+", text)
    assert names[:3] == ["j3", "j120", "j119"] and "  $ convert 3.mkv" in text
    assert [job["name"] for job in view(other, "overview")["finished"]] == names[:3]
    other.core.begin([], [], other.now)
    assert view(other, "overview")["last_task"]["name"] == "j3"


@pytest.mark.parametrize("phase", [Phase.STARTED, Phase.LOST, Phase.RETURNED])
def test_the_bar_of_a_run_without_an_end_stops_with_its_task(comrade, phase):
    key, run = ran(comrade, "old1", 0, 60), f"1.1.{WRITER}.9"
    comrade.core.queue.grant(key, run, "c" * 16, "old2")
    comrade.core.queue.advance(key, run, phase, at=EVENING + 10)
    runs = view(comrade, "timeline", "since=0")["runs"]
    assert [row[4] for row in runs] == [EVENING + 60] * 2
    assert not view(comrade, "timeline")["runs"]
