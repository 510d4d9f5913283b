"""Jobs as users see them: their names, retries, progress and undelivered results."""

import csv
import io
import json
import re

import pytest

from commands.port.columns import width_of
from commands.tasks.doctor import health_of_core
from records.checks import canonical
from records.record import Phase
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.samples.sample_members import facts

WRITER = "b" * 16
DIGEST = "d" * 64


@pytest.fixture
def comrade():
    return OfflineComrade(cores=2)


def merge(comrade, number, job="resize", value="", end=None, took=5.0, **fields):
    """Add a task of a job, as if from another node. `end` is its exit code, if any."""
    task = {"k": f"{number}-{WRITER}", "o": number, "c": "convert", **fields}
    task.update(label=f"{job}/1-{WRITER}", val=value, home="elsewhere:/photos")
    if end is not None:
        detail = {"node": "old2", "exit": end, "at": 1e9, "took": took}
        detail.update(end=1e9 + took, cpu=1.5, peak=4096)
        if end:
            detail["cause"] = "convert: no decode delegate for this image format"
        if end == 137:
            detail.update(cause="out of memory", peak=600 << 20)
        if "fail" in fields:
            detail["left"] = [10, DIGEST]
        task["runs"] = {f"1.1.{WRITER}.{number}": [WRITER, 0, Phase.ENDED, detail]}
    assert comrade.core.queue.merge([canonical({k: v for k, v in task.items() if v})])
    comrade.settle()
    return f"{number}-bbbbbbbb"


def jobs(comrade):
    return {job["name"]: job for job in json.loads(comrade.ask("jobs", "--json").out)}


def counts(comrade, name="resize"):
    job = jobs(comrade)[name]
    return [job[state] for state in ("waiting", "running", "done", "failed")]


def test_a_job_counts_each_task_once_by_its_newest_attempt(comrade):
    merge(comrade, 1, value="a.jpg", end=0)
    first = merge(comrade, 2, value="b.jpg", end=1)
    second = merge(comrade, 3, value="c.jpg", end=1)
    assert counts(comrade) == [0, 0, 1, 2]
    retry = comrade.ask("retry", first).lines[0]
    assert counts(comrade) == [0, 1, 1, 1]
    comrade.end(retry)
    assert counts(comrade) == [0, 0, 2, 1]
    answer = comrade.ask("wait", "resize")
    assert answer.code == 1 and len(answer.err) == 1
    assert answer.err[0].startswith(
        f"leoronic: resize[c.jpg] ({second}) failed on old2"
    )
    comrade.end(comrade.ask("retry", "resize").lines[0])
    assert comrade.ask("wait", "resize") == (0, b"", [], [])
    assert comrade.ask("wait", first).code == 1  # An id still means that one attempt.
    assert comrade.ask("clean", "resize").code == 0 and not comrade.records()


def test_a_wait_for_a_job_follows_a_retry_that_is_added_meanwhile(comrade):
    failed, slow = merge(comrade, 1, end=1), merge(comrade, 2)
    client = comrade.client("wait", "resize")
    comrade.settle()
    retry = comrade.ask("retry", failed).lines[0]
    comrade.end(slow)
    assert client.answer.code is None
    comrade.end(retry)
    assert client.answer.code == 0


def test_a_job_keeps_the_order_of_its_values_after_a_retry(comrade):
    first = merge(comrade, 1, value="a", end=1)
    merge(comrade, 2, value="b", end=0)
    comrade.ask("retry", first)
    names = [line for line in comrade.ask("why", "resize").lines if "job" in line]
    assert names == ["  job resize[a]", "  job resize[b]"]


def test_a_whole_id_beats_a_name_and_a_name_beats_a_prefix(comrade):
    comrade.add(ID="sync-db", CORES="9")
    merge(comrade, 11, job="sync", end=0)
    merge(comrade, 12, job="sync")
    assert comrade.ask("del_task", "sync")[:2] == (0, b"")
    assert comrade.states() == ["waiting", "done", "deleted"]
    assert "the job sync has already finished" in comrade.ask("del_task", "sync").err[0]
    merge(comrade, 13, job="sync-db")
    assert comrade.ask("del_task", "sync-db").code == 0
    assert comrade.states() == ["deleted", "done", "deleted", "running"]


def test_a_lack_of_memory_comes_with_a_suggestion(comrade):
    merge(comrade, 1, end=137)
    advice = "out of memory after using 600M. Ask for more, such as -m 1.1G"
    assert comrade.ask("wait", "resize").err[0].endswith(advice)
    piped = comrade.ask("why", "resize")
    assert piped.lines[-1] == "  " + advice
    assert piped.err[0] == "leoronic: took 5.00s, peak memory 600M"
    assert comrade.ask("why", "resize", tty="1").lines[-3:-1] == [
        "  " + advice,
        "  took 5.00s, peak memory 600M",
    ]


def test_the_time_left_follows_from_finished_tasks(comrade):
    for number in range(2, 12):
        merge(comrade, number)
    assert jobs(comrade)["resize"]["time_left"] is None
    assert comrade.ask("jobs").lines[1].split()[5] == "?"
    merge(comrade, 1, end=0, took=60.0)
    assert jobs(comrade)["resize"]["time_left"] == 300.0  # ten of 60 s on two cores
    assert (jobs(comrade)["resize"]["safe"], jobs(comrade)["resize"]["tasks"]) == (
        1,
        11,
    )
    heading, line = (text.split() for text in comrade.ask("jobs").lines)
    assert heading[:5] == ["NAME", "WAITING", "RUNNING", "DONE", "FAILED"]
    assert line[:6] == ["resize", "8", "2", "1", "0", "5m00s"]


def test_failed_on_a_terminal_lists_only_tasks_that_were_not_retried(comrade):
    fixed = merge(comrade, 1, value="a.jpg", end=1)
    merge(comrade, 2, value="holidays/2023/summer/IMG_0002.jpg", end=1)
    comrade.end(comrade.ask("retry", fixed).lines[0])
    heading, task, reason, note, _ = comrade.ask("get_queue", "failed", tty="1").lines
    assert heading.split() == ["TASK", "ID", "STATE", "NODE", "TIME", "REASON"]
    assert task.split()[:2] == ["resize[..ummer/IMG_0002.jpg]", "2-bbbbbbbb"]
    assert reason == "  convert: no decode delegate for this image format"
    assert note == ".. and 1 retried: leoronic_get_queue all"
    piped = comrade.ask("get_queue", "failed").lines
    assert [line.split()[0] for line in piped] == ["ID", fixed, "2-bbbbbbbb"]


def test_the_new_fields_follow_the_old_ones(comrade):
    merge(comrade, 1, value="a.jpg", end=0)
    comrade.add("true", "--timeout", "1m")
    done, plain = (
        list(x.items())[17:] for x in json.loads(comrade.ask("get_queue", "--json").out)
    )
    assert done == [
        ("name", "resize"),
        ("value", "a.jpg"),
        ("timeout", None),
        ("cpu_seconds", 1.5),
        ("peak_memory", 4096),
        ("delivered", True),
        ("owner", "?@"),
        ("fetching", False),
        ("duration", 5.0),
    ]
    assert [value for _, value in plain] == [
        None,
        None,
        60.0,
        None,
        None,
        None,
        "user@old1",
        False,
        None,
    ]
    assert list(jobs(comrade)["resize"])[-2:] == ["owner", "duration"]


@pytest.mark.parametrize("text", ["=1+1", "+x", "-x", "@SUM(A1)", " =1", "\t=1", "\rx"])
def test_a_spreadsheet_evaluates_no_cell_and_json_stays_exact(comrade, text):
    merge(comrade, 1, value=text, c=text)
    merge(comrade, 2, value="-1.5")
    table = comrade.ask("get_queue", "--csv").out.decode()
    formula, number = csv.DictReader(io.StringIO(table, newline=""))
    assert formula["command"] == formula["value"] == "'" + text
    assert number["value"] == "-1.5"
    assert json.loads(comrade.ask("get_queue", "--json").out)[0]["command"] == text


def test_an_undelivered_result_is_a_failure_that_every_command_shows(comrade):
    why = "can't write to /photos: No space left on device"
    task = merge(comrade, 1, value="a.jpg", end=0, fail=why)
    for word in (task, "resize"):
        answer = comrade.ask("wait", word)
        assert answer.code == 1 and why in answer.err[0]
        assert f"leoronic_get {task}" in answer.err[0]
    (row,) = json.loads(comrade.ask("get_queue", "--json").out)
    assert (row["delivered"], row["reason"]) == (False, "not delivered: " + why)
    for words in (["get_queue", "failed"], ["why", task], ["top"]):
        client = comrade.client(*words, tty="1")
        comrade.settle()
        assert why in client.answer.out.decode(), words
    assert counts(comrade) == [0, 0, 0, 1]
    assert why in health_of_core(comrade.core)["undelivered"][task][0]
    for words in ([], [task], ["resize"]):
        answer = comrade.ask("clean", *words)
        assert answer.code == 1 and "were not delivered" in answer.err[0]
    assert comrade.ask("clean", "--force", task).code == 0 and not comrade.records()


def test_a_result_that_was_delivered_later_is_no_failure(comrade):
    task = merge(comrade, 1, end=0, fail="the disk is full", got="home")
    assert comrade.ask("wait", task) == (0, b"", [], []) and counts(comrade) == [
        0,
        0,
        1,
        0,
    ]


def screen(comrade, *words):
    """Return what a command shows on a terminal, which must fit 80 x 24."""
    text = re.sub(r"\033\[[HJK]", "", comrade.ask(*words, tty="1").out.decode())
    lines = text.splitlines()
    assert len(lines) <= 23 and max(map(width_of, lines)) <= 80, text
    return text


@pytest.mark.parametrize("machines", [4, 30])
@pytest.mark.parametrize("verb", ["top", "jobs"])
def test_running_jobs_and_all_machines_fit_after_fifty_jobs(comrade, verb, machines):
    comrade.add("sleep 9")
    for number in range(1, 51):
        merge(comrade, number, job=f"past{number}", end=number % 2, who="ann@pc")
    for number in range(51, 70):
        merge(comrade, number, end=1 if number == 51 else None, who="ann@pc")
    names = [f"lab{number:02}" for number in range(1, machines)]
    for number, name in enumerate(names, 3):
        node = f"{number:02}" * 8
        comrade.core.on_link(node, node)
        sent = dict(facts(node, name=name, links=["id"]), writer=node, lasting_id=node)
        sent.update(address=f"127.0.0.{number}", version=comrade.core.me.version)
        comrade.core.on_frame(node, "MEMBER", sent)
    text = screen(comrade, verb)
    assert all(name in text for name in names) and "2/2 busy" in text, text
    assert re.search(r"resize +ann@pc +/photos +0/19", text) and "(sleep 9)" in text
    assert "1 failed on old2: convert: no decode delegate" in text
    assert text.endswith("with failures: leoronic_jobs --all\n")
    assert comrade.ask("jobs", "--all", tty="1").out.count(b"past") == 50


def test_why_groups_the_tasks_of_a_job_on_a_terminal(comrade):
    for number in range(1, 97):
        merge(comrade, number, value=f"{number}.jpg", end=(0, 1, None)[number % 3])
    text = screen(comrade, "why", "resize")
    assert "32 failed on old2" in text and text.count("needs 1, 0 free") == 1
    assert comrade.ask("why", "--all", "resize", tty="1").out.count(b"resize[") == 96


@pytest.mark.parametrize("words", [["--yes", "all"], ["resize"]])
def test_deleting_the_job_of_another_owner_says_whose_it_was(comrade, words):
    merge(comrade, 1, who="ann@pc")
    comrade.add()
    notice = "leoronic: deleted the work of ann@pc (resize: 1 task)"
    assert comrade.ask("del_task", *words) == (0, b"", [notice], [])
