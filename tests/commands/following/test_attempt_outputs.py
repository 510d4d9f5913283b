"""Which attempts are printed does not depend on how soon the printer looks."""

from itertools import product
from types import SimpleNamespace

import pytest

from commands.following import lookup, printing
from commands.submit import run
from node.futures import spawn
from records.record import Phase, Record, Run, State
from tests.support.fakes.offline_comrade import OfflineComrade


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


LIVE, VOID = (Phase.STARTED, {}), (Phase.RETURNED, {"void": "it lacked a file"})
GOOD, FAILED = (Phase.ENDED, {"exit": 0}), (Phase.ENDED, {"exit": 1})
SUSPECT = Phase.ENDED, {"exit": 1, "sign": "Debian 11"}
UPHELD = "upheld"
# A step gives an attempt, the number of one of its runs, and what became of that run.
HISTORIES = {
    "excused": [(1, 1, FAILED), (2, 2, LIVE), (2, 2, SUSPECT), (2, 3, GOOD)],
    "void": [(1, 1, FAILED), (2, 2, LIVE), (2, 2, VOID), (2, 3, LIVE), (2, 3, GOOD)],
    "upheld": [(1, 1, FAILED), (2, 2, LIVE), (2, 2, SUSPECT), UPHELD, (3, 3, GOOD)],
    "upheld at the end": [(1, 1, FAILED), (2, 2, LIVE), (2, 2, SUSPECT), UPHELD],
    "checked": [(1, 1, LIVE), (1, 1, SUSPECT), (1, 2, FAILED), UPHELD, (2, 3, GOOD)],
    "checked at the end": [(1, 1, LIVE), (1, 1, SUSPECT), (1, 2, FAILED), UPHELD],
    "checked slowly": [(1, 1, LIVE), (1, 1, SUSPECT), (1, 2, LIVE), UPHELD]
    + [(1, 2, FAILED)],
    "on both sides of a partition": [(1, 1, FAILED), (1, 2, FAILED), (2, 3, GOOD)],
}


class Follower:
    """Follows a task whose runs print the number of their attempt."""

    def __init__(self):
        self.record, self.out, self.err = Record("1-" + "a" * 16), [], []
        self.call = SimpleNamespace(
            tags_lines=False,
            caller=SimpleNamespace(is_terminal=lambda fd: False),
            core=SimpleNamespace(
                now=0,
                queue=SimpleNamespace(records={self.record.key: self.record}),
                scheduler=SimpleNamespace(workers={}),
            ),
            raw=lambda data, kind: self.out.extend(data),
            err=self.err.append,
        )
        self.printer = self.new_printer()

    def new_printer(self):
        return printing.OutputPrinter(
            self.call, self.record, printing.STDOUT, from_first_attempt=True
        )

    def apply(self, step):
        record = self.record
        if step == UPHELD:
            record.upheld = True
            return
        attempt, number, outcome = step
        key = f"{attempt}.1.{'a' * 16}.{number}"
        record.runs = {**record.runs, key: Run("worker", 0, *outcome)}
        unfinished = State.RUNNING if record.living() else State.WAITING
        record.state = State.DONE if outcome == GOOD else unfinished

    async def look(self):
        for _ in range(20):
            self.call.core.now += 1
            if not await self.printer.print_more(self.record):
                return
        raise AssertionError("the printer spins")

    def outlast_update(self):
        place, self.printer = self.printer.place(), self.new_printer()
        if place.run or place.marks:
            self.printer.continue_from(place)


@pytest.fixture
def numbered_outputs(monkeypatch):
    async def read_piece(call, record, run_key, which, offset, is_final):
        if run_key not in record.runs:
            return b"", 0
        if record.runs[run_key].phase in (Phase.RETURNED, Phase.LOST):
            return b"", printing.UNKNOWN_SIZE
        return bytes([int(run_key[0])])[offset:], 1

    monkeypatch.setattr(printing, "read_piece", read_piece)


@pytest.mark.parametrize("with_updates", [False, True])
@pytest.mark.parametrize("name", HISTORIES)
def test_each_attempt_is_printed_once_whenever_the_printer_looks(
    numbered_outputs, name, with_updates
):
    history = HISTORIES[name]
    attempts = sorted({step[0] for step in history if step != UPHELD})
    for looks in product([False, True], repeat=len(history) - 1):
        follower = Follower()
        for step, does_look in zip(history, [*looks, True]):
            follower.apply(step)
            if with_updates:
                follower.outlast_update()
            if does_look:
                spawn(follower.look())
        assert follower.out == attempts, looks
        assert len(follower.err) == len(attempts) - 1, looks
        assert follower.printer.is_complete and not follower.printer.is_spoiled, looks


def test_the_late_failure_of_a_lost_run_does_not_repeat_its_successor(numbered_outputs):
    follower = Follower()
    for step in (1, 1, (Phase.LOST, {})), (2, 2, LIVE), (1, 1, FAILED), (2, 2, GOOD):
        follower.apply(step)
        spawn(follower.look())
    assert (follower.out, follower.err) == ([2], [])


@pytest.mark.parametrize("preparing_s", [0, 5])
def test_a_program_gets_no_output_from_the_first_second_of_a_run(
    numbered_outputs, preparing_s
):
    follower = Follower()
    printer = printing.OutputPrinter(follower.call, follower.record, printing.BOTH)

    def printed_after(seconds):
        follower.call.core.now += seconds
        spawn(printer.print_more(follower.record))
        return bool(follower.out)

    follower.apply((1, 1, (Phase.GRANTED, {})))
    printer.continue_from(printer.place()._replace(run=follower.record.telling_run()))
    assert not printed_after(0)
    follower.apply((1, 1, LIVE))
    assert not printed_after(preparing_s) and not printed_after(0.9)
    assert printed_after(0.2)
