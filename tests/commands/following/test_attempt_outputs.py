"""Which attempts are printed does not depend on how soon the printer looks."""

import pytest

from commands.following import lookup
from commands.submit import run
from tests.support.offline_comrade import OfflineComrade


@pytest.fixture
def comrade(monkeypatch):
    """Its `run` begins where a real one is once its add has been acknowledged."""

    async def late_run(call):
        records = call.core.queue.records.values()
        return await run.finish_run(call, lookup.listing(call, records))

    monkeypatch.setattr(run, "run", late_run)
    comrade = OfflineComrade(cores=1)
    comrade.outputs = {"a": b"1\n", "b": b"2\n", "c": b"3\n"}
    return comrade


@pytest.mark.parametrize("last_code", [0, 4])
@pytest.mark.parametrize("ended_before", [0, 1, 2, 3])
def test_run_prints_the_attempts_that_ended_before_it_looked(
    comrade, ended_before, last_code
):
    task = comrade.add("x", "--retries", "2")
    attempts = [(4, "a"), (4, "b"), (last_code, "c")]

    def end(some):
        for code, digest in some:
            comrade.begin(task)
            comrade.end(task, code, out=(2, digest))

    end(attempts[:ended_before])
    client = comrade.client("run")
    comrade.settle()
    end(attempts[ended_before:])
    assert client.answer[:2] == (last_code, b"1\n2\n3\n")
    assert sum("runs again" in line for line in client.answer.err) == 2
    assert comrade.ask("get_output", "--follow", task).out == b"3\n"
