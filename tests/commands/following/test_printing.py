"""Output is printed once, however often a task's run is replaced."""

from concurrent.futures import ThreadPoolExecutor
from shlex import quote

import pytest

from records.record import Phase
from tests.support.clusters.nodes import Cluster
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import until


class Followed:
    """A call that follows a task, whose runs are on another node."""

    def __init__(self):
        self.comrade = OfflineComrade()
        task = self.comrade.add(CONDITIONS="worker:tag elsewhere")
        self.key, self.runs = self.comrade.records()[0].key, 0
        self.clients = [self.comrade.client("get_output", "--follow", task)]
        self.comrade.settle()
        self.clients[0].connection.call.bookmark.ends_as("run", dict)

    def run(self, output, phase, **detail):
        comrade, queue = self.comrade, self.comrade.core.queue
        self.runs += 1
        run = f"1.{self.runs}.{'a' * 16}.1"
        queue.grant(self.key, run, "b" * 16, "old2")
        queue.advance(self.key, run, Phase.STARTED, at=1.7e9)
        comrade.live[run, "out"] = output
        comrade.advance(1)
        queue.advance(self.key, run, phase, **detail)
        comrade.advance(1)

    def finish(self, output):
        self.comrade.outputs["a"] = output
        self.run(output, Phase.ENDED, exit=0, out=[len(output), "a" * 64])
        printed = b"".join(client.answer.out for client in self.clients)
        return self.clients[-1].answer._replace(out=printed)

    def attach_again(self):
        """Replace the call, as an update does."""
        old = self.clients[-1]
        old.connection.is_leaving = True
        old.connection.release()
        self.comrade.settle()
        words = bytes(old.got).rpartition(b"T update_attach ")[2].decode().split()
        self.clients.append(self.comrade.client("update_attach", *words))
        self.comrade.settle()


@pytest.mark.parametrize("is_updated", [False, True])
@pytest.mark.parametrize("phase", [Phase.RETURNED, Phase.LOST])
@pytest.mark.parametrize("parts", [[b"ab"], [b"abcde", b"", b"a", b"abcdef"]])
def test_nothing_is_repeated_when_a_task_waits_between_runs(parts, phase, is_updated):
    followed = Followed()
    for part in parts:
        followed.run(part, phase)
        assert followed.comrade.states() == ["waiting"]
        if is_updated:
            followed.attach_again()
    assert followed.finish(b"abcdefg")[:3] == (0, b"abcdefg", [])


@pytest.mark.parametrize("is_updated", [False, True])
@pytest.mark.parametrize("final", [b"xyz", b"a", b""])
def test_another_output_after_a_wait_is_reported_as_wrong(final, is_updated):
    followed = Followed()
    followed.run(b"ab", Phase.RETURNED)
    if is_updated:
        followed.attach_again()
    answer = followed.finish(final)
    assert (answer.code, answer.out) == (1, b"ab" + final)
    assert "the output is wrong" in answer.err[-1]


@pytest.mark.parametrize("is_updated", [False, True])
@pytest.mark.parametrize("part", [b"a", b"ab\n", b"ab\ncde", b"ab\ncdef\n"])
def test_each_line_gets_one_tag_wherever_a_run_is_replaced(part, is_updated):
    followed = Followed()
    call = followed.clients[0].connection.call
    call.bookmark.ends_as("map", lambda: {"name": "j", "count": 1, "is_tagged": True})
    followed.comrade.records()[0].value = "v"
    followed.attach_again()
    followed.run(part, Phase.LOST)
    if is_updated:
        followed.attach_again()
    assert followed.finish(b"ab\ncdef\n\ng").out == b"v\tab\nv\tcdef\nv\t\nv\tg"


def test_an_update_does_not_forget_that_the_output_is_wrong():
    followed = Followed()
    followed.run(b"ab", Phase.RETURNED)
    followed.run(b"xy", Phase.RETURNED)
    followed.attach_again()
    assert followed.finish(b"xyz")[:2] == (1, b"abxyz")


@pytest.mark.slow
def test_output_is_not_repeated_when_the_only_worker_is_stopped_and_returns():
    with Cluster(2) as cluster, ThreadPoolExecutor(1) as pool:
        caller, worker = cluster.nodes
        caller.call("leoronic_drain")
        line = "echo a; %s; echo b" % cluster.ledger.task("run", gated=True)
        run = pool.submit(caller.sh, f"leoronic_run {quote(line)} >out")
        until("a part is printed", lambda: caller.sh("cat out")[1] == b"a\n")
        worker.stop()
        until("it waits", lambda: list(caller.states().values()) == ["waiting"])
        cluster.ledger.open_gate()
        worker.start()
        assert (run.result()[0], caller.sh("cat out")[1]) == (0, b"a\nb\n")
