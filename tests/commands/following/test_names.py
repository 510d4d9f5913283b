"""Names keep the part that differs, can be typed back, and come with the next step."""

import random
import re

import pytest

from commands.port.columns import width_of
from commands.port.short_names import ShortNames, is_shown_as
from tests.support.clusters.nodes import Member
from tests.support.fakes.offline_cluster import OfflineCluster

LONG = "a-long-part-that-they-share"
FAMILIES = [
    [f"{n}-{LONG}" for n in range(12)],
    [f"{LONG}-{n}" for n in range(12)],
    [f"{LONG}/IMG_{n}_{LONG}.jpg" for n in range(12)],
    [f"{year}/{LONG}/{n}/{LONG}" for year in (2023, 2024) for n in "ab"],
    [f"写真写真写真写真{n}写真写真写真写真" for n in "一二"],
    [LONG, LONG + "2"],
]


@pytest.mark.parametrize("names", FAMILIES)
def test_short_forms_differ_wherever_the_names_do(names):
    forms = [ShortNames(names).fit(name, 16) for name in names]
    assert max(map(width_of, forms)) <= 16
    assert [
        name for form in forms for name in names if is_shown_as(name, form)
    ] == names


def test_any_short_form_fits_and_means_its_name():
    dice = random.Random(1)
    for _ in range(2000):
        names = ["".join(dice.choices("ab./", k=dice.randint(1, 40))) for _ in range(5)]
        width = dice.randint(8, 30)
        form = ShortNames(names).fit(names[0], width)
        assert len(form) <= width
        assert is_shown_as(names[0], form) or not form.strip("."), (names[0], form)
    assert not is_shown_as("resize", "..")


@pytest.fixture
def cluster():
    return OfflineCluster("old2")


def ask(cluster, *words, **head):
    client = cluster.client(*words, cwd=str(cluster.directory), columns="80", **head)
    cluster.advance(3)
    assert not cluster.logged
    return client.answer


def add(cluster, job, values, *options):
    words = "--no-send", "--no-wait", "--name", job, *options, "echo", "--", *values
    assert ask(cluster, "map", *words).code == 0
    return [record.shown for record in cluster.records()][-len(values) :]


@pytest.mark.parametrize("values", [FAMILIES[2][:3], ["a b", "[c]", "d\te", "f (1)"]])
def test_every_printed_name_of_a_task_can_be_typed_back(cluster, values):
    ids = add(cluster, "resize", values)
    table = "\n".join(ask(cluster, "get_queue", tty="1").lines)
    names = re.findall(r"(?m)^(resize\[.*\]) ", table)
    assert len(names) == len(ids)
    for task, name, value in zip(ids, names, values):
        title = ask(cluster, "why", task, tty="1").lines[0].partition(" is ")[0]
        for word in (name, title, title.rpartition(" (")[0], f"resize[{value}]"):
            assert ask(cluster, "why", word).lines[0].startswith(task + " is"), word
    add(cluster, "next", ["1"], "--after", names[1])
    assert (
        cluster.records()[-1].needs.conditions[0].argument == cluster.records()[1].key
    )


def test_a_shortened_job_can_be_cancelled_and_an_ambiguous_name_does_nothing(cluster):
    for number in "12":
        add(cluster, f"{LONG}{number}{LONG}", ["a", "a"])
    lines = ask(cluster, "jobs", tty="1").lines
    _, second = (line.split()[0] for line in lines if "share" in line)
    assert ".." in second
    for word in ("a-long..", second + "[a]"):
        answer = ask(cluster, "del_task", word)
        assert answer.code == 1 and "may mean" in answer.err[0]
    assert "deleted" not in cluster.states()
    assert ask(cluster, "del_task", second).code == 0
    assert [state == "deleted" for state in cluster.states()] == [
        False,
        False,
        True,
        True,
    ]


def test_cancelling_the_last_task_says_that_its_job_goes_on(cluster):
    add(cluster, "job", ["a", "b", "c"])
    (message,) = ask(cluster, "del_task", "last").err
    assert "goes on with 2 tasks" in message and message.endswith("del_task job")
    assert ask(cluster, "del_task", "job").err == []


def test_top_says_why_a_machine_is_idle_and_tells_tasks_apart(cluster):
    cluster.holds = lambda condition: True
    add(cluster, "job", FAMILIES[2][:3], "--on", "old1")
    screen = ask(cluster, "top_frame").out.decode()
    assert "idle: it is ruled out (--on old1)" in screen and "IMG_0_" in screen
    assert "old2 ruled out" in "".join(ask(cluster, "jobs", tty="1").lines)


@pytest.mark.medium
def test_errors_name_their_value_and_logs_and_retry_name_the_next_step():
    with Member() as node:
        line = "echo trouble {#} >&2; [ {} = fine ]"
        _, _, err = node.ask("map", "--name", "job", line, "--", "bad", "fine")
        assert b"1\nleoronic: the error above is from job[bad]\ntrouble 2\n" in err
        assert err.count(b"error above") == 1
        code, out, err = node.ask("logs", "job")
        assert (code, out) == (0, b"") and err.endswith(b"get_output --stderr job\n")
        assert node.ask("logs", "--stderr", "job[bad]") == (0, b"trouble 1\n", b"")
        _, retry, err = node.ask("retry", "job")
        assert err.endswith(b"To wait: leoronic_wait job\n")
        assert node.ask("why", "job[bad]")[1].split()[0] == retry.strip()
