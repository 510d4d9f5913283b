"""A waiting task that is folded is the same task in less memory."""

import pytest

from records import table
from records.encoding import text_of
from records.folding import FoldedRecord, forget_read
from records.needs import File, Needs
from records.record import NewTask, State
from taskqueue import Queue

WRITER = "a" * 16


def filled(count):
    queue = Queue(lambda *change: None)
    for number in range(1, count + 1):
        name = f"in/{number} \udcff.jpg" + "x" * 4000 * (number % 7 == 0)
        needs = Needs(cores=2, files=(File(name, f"{number:064x}", number, 0o644),))
        task = NewTask(f"cat '{name}'", needs, value=name)
        queue.join(queue.new(f"{number}-{WRITER}", task, "old1", 1.0))
    return queue


@pytest.fixture
def queues(monkeypatch):
    whole = filled(30)
    monkeypatch.setattr(table, "UNFOLDED", 10)
    folded = filled(30)
    forget_read()
    return whole, folded


def test_only_tasks_behind_many_others_are_folded(queues):
    kinds = [isinstance(r, FoldedRecord) for r in queues[1].records.values()]
    assert kinds == [False] * 10 + [True] * 20


def test_every_field_and_hash_is_unchanged(queues):
    whole, folded = queues
    assert whole.root == folded.root
    for key, record in folded.records.items():
        assert text_of(record) == folded.records.text(key) == whole.records.text(key)
        assert record.digest == whole.records[key].digest
        assert record.common_needs.common == Needs(cores=2)


def test_a_change_unfolds_the_same_object(queues):
    key = f"28-{WRITER}"
    record = queues[1].records[key]
    for queue in queues:
        queue.grant(key, f"1.1.{WRITER}.1", WRITER)
    assert queues[1].records[key] is record and not isinstance(record, FoldedRecord)
    assert record.state is State.RUNNING and queues[0].root == queues[1].root
