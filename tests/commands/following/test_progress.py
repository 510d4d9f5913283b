"""What a wait says while its tasks have not finished."""

import pytest

from cluster.departure import Departure, PowerOffAnswer
from commands.following.progress import MAY_LEAVE, MUST_STAY
from records.submitter import Submitter
from tests.support.fakes.offline_cluster import OfflineCluster
from tests.support.fakes.offline_comrade import OfflineComrade


def start(comrade, line, **head):
    verb, *words = line.split()
    words = words if verb == "wait" else ["--no-send", *words]
    client = comrade.client(verb, *words, cwd=str(comrade.directory), **head)
    comrade.advance(2)
    return client


@pytest.mark.parametrize(
    "line",
    [
        "run -m 64G true",
        "map -m 64G echo -- 1 2",
        "map --no-wait -m 64G echo -- 1 2",
        "wait",
    ],
)
def test_without_a_terminal_it_says_once_why_a_task_cannot_start(line):
    comrade = OfflineComrade()
    comrade.add()
    comrade.add(MEMORY="64G")
    client = start(comrade, line)
    comrade.add()
    comrade.advance(60)
    (message,) = client.answer.err
    assert "memory: no node has 64" in message


@pytest.mark.parametrize(
    "leave, ending",
    [
        (PowerOffAnswer.YES, MAY_LEAVE),
        (PowerOffAnswer.NO, MUST_STAY),
        (PowerOffAnswer.NOT_YET, "on for now"),
    ],
)
def test_the_advice_fits_beside_the_counts(monkeypatch, leave, ending):
    monkeypatch.setattr(Departure, "decide", lambda self, *tasks: leave)
    comrade = OfflineComrade(cores=10)
    client = start(comrade, "map echo -- " + "x " * 100, tty="2")
    comrade.end(comrade.records()[0].key, 1)
    comrade.advance(2)
    line = client.answer.progress[-1]
    assert line.startswith("1/100 finished") and "1 failed" in line and "left" in line
    assert line.endswith(ending) and len(line) < 80


@pytest.mark.parametrize("leave", [PowerOffAnswer.YES, PowerOffAnswer.MOSTLY])
def test_the_advice_mentions_diskless_machines(monkeypatch, leave):
    def decide(self, *tasks):
        self.relies_on_memory = True
        return leave

    monkeypatch.setattr(Departure, "decide", decide)
    line = start(OfflineComrade(), "map echo -- 1 2 3", tty="2").answer.progress[-1]
    assert line.startswith("0/3 finished") and "diskless PCs" in line and len(line) < 80


def test_why_says_what_is_missing_before_this_machine_may_go(monkeypatch):
    cluster = OfflineCluster("old2")
    cluster.add_job(4, submitter=Submitter(cluster.worker("old1").lasting_id))

    def why(tty="12"):
        client = cluster.client("why", "job", tty=tty)
        cluster.advance(0.1)
        return client.answer

    assert "for now: no other machine has a copy of all tasks" in why().lines[1]
    monkeypatch.setattr(Departure, "_has_keeper", lambda self, record: True)
    assert "for now: no task has succeeded on old2 yet" in why().lines[1]
    assert MUST_STAY in why("").err[0] and MUST_STAY.encode() not in why("").out
    cluster.finish("old2")
    assert MUST_STAY.encode() not in why().out


def test_a_run_needs_its_caller(monkeypatch):
    monkeypatch.setattr(Departure, "decide", lambda self, *tasks: PowerOffAnswer.YES)
    client = start(OfflineComrade(), "run true", tty="2")
    assert client.answer.progress[-1].endswith(MUST_STAY)


def test_queue_done_waits_for_any_end_of_a_whole_job():
    comrade = OfflineComrade()
    start(comrade, "map --no-wait --name first echo -- 1 2")
    later = comrade.add(CONDITIONS="queue:done first")
    one, two, _ = comrade.records()
    comrade.end(one.key, 1)
    assert comrade.states() == ["failed", "running", "waiting"]
    assert b"queue:done first" in comrade.ask("why", later).out
    comrade.end(two.key)
    assert comrade.states() == ["failed", "done", "running"]
