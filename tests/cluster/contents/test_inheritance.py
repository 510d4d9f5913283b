"""The results that a chain of tasks hands on, and when they are kept and delivered."""

from functools import reduce
from itertools import permutations

import pytest

from cluster.contents.due_results import AT_ONCE, SMALL_WEIGHT, Delivery
from cluster.effects import Bring
from records import table
from records.encoding import decode, text_of
from records.merging import absorb
from records.needs import File, Needs, Workspace
from records.noted_disks import NEEDED, NotedDisk
from records.record import SMALL_BYTES, NewTask, Phase, State
from roles.result_locations import ResultLocator
from tests.support.fakes.core_network import Lan
from tests.support.helpers import calls_of
from tests.support.samples.sample_members import A, process
from tests.support.samples.sample_records import V, W


class DrainedComrade:
    """A comrade that runs nothing. The test ends its tasks."""

    def __init__(self):
        self.core, self.count = Lan(A).cores[A], 0
        self.core.executor.offer["draining"] = True

    def add(self, *after, home=A + ":/", **more):
        self.count += 1
        source = File("in", "%064x" % (1000 + self.count), 9, 0o644)
        texts = tuple("queue:after " + parent for parent in after)
        needs = Needs(conditions=texts, files=(source,), workspace=Workspace())
        task, key = NewTask("x", needs, home=home, **more), f"{self.count}-{W}"
        self.core.queue.join(self.core.queue.new(key, task, "me", 0.0))
        return key

    def end(self, key, code=0, size=9, **terms):
        run = f"1.1.{process(A)}.{key.partition('-')[0]}"
        self.core.queue.grant(key, run, V, **terms)
        self.core.queue.advance(
            key, run, Phase.ENDED, exit=code, left=[size, result(key)]
        )
        return run

    def handed_on(self, key):
        earlier = self.core.handed_on(self.core.queue.records[key])
        return [one.key for one in earlier.results]

    def brought(self):
        effects, _ = self.core.tick(self.core.now)
        return [one.record.key for one in effects if isinstance(one, Bring)]


def result(key):
    return "%064x" % int(key.partition("-")[0])


def test_a_task_receives_the_newest_results_of_its_ancestors_oldest_first():
    comrade, label = DrainedComrade(), "mid/2-" + W
    first = comrade.add()
    one, two = comrade.add(first, label=label), comrade.add(first, label=label)
    last = comrade.add(label)
    comrade.end(first), comrade.end(two), comrade.end(one, 1)
    assert comrade.handed_on(last) == [first, two]
    retry = comrade.add(first, label=label, origin=one)
    comrade.end(retry)
    assert comrade.handed_on(last) == [first, retry, two]


def test_the_tasks_of_a_long_job_are_not_unpacked_for_a_step(monkeypatch):
    comrade, label = DrainedComrade(), "long/1-" + W
    keys = [comrade.add(label=label) for _ in range(900)]
    step = comrade.add(label)
    chains = comrade.core.chains
    chains.ancestors()
    monkeypatch.delattr(table, "decode")
    for key in keys:
        comrade.end(key)
        assert chains.ancestors()[key].left.digest == result(key)
    assert comrade.handed_on(step) == keys


def test_a_chain_may_be_very_long_or_a_cycle():
    comrade = DrainedComrade()
    keys = [comrade.add(f"1500-{W}")]
    keys += [comrade.add(f"{n}-{W}") for n in range(1, 1500)]
    assert set(comrade.core.chains.ancestors()) == set(keys)
    assert comrade.handed_on(keys[-1]) == []


def test_results_are_kept_while_a_later_task_waits_for_them():
    comrade = DrainedComrade()
    first = comrade.add()
    second = comrade.add(first)
    last = comrade.add(second, f"99-{W}")
    for key in (first, second):
        comrade.core.on_delivery(key, comrade.end(key), Delivery.DELIVERED)
    assert {result(first), result(second)} <= comrade.core.needed_contents(())
    assert not comrade.core.scheduler.may_forget(first)
    comrade.core.delete([last])
    assert not comrade.core.needed_contents(()) and comrade.core.scheduler.may_forget(
        first
    )


def test_an_undelivered_result_is_kept_and_its_task_does_not_run_again():
    comrade = DrainedComrade()
    key, core = comrade.add(), comrade.core
    run = comrade.end(key)
    assert comrade.brought() == [key] and core.is_coming(core.queue.records[key])
    core.on_delivery(key, run, Delivery.FAILED, "disk full")
    record = core.queue.records[key]
    assert (record.state, record.delivery_error) == (State.DONE, "disk full")
    assert record.is_away and not core.is_coming(record) and not comrade.brought()
    assert core.needed_contents(()) == {result(key)}
    core.on_delivery(key, run, Delivery.DELIVERED)
    assert not core.queue.records[key].delivery_error and not core.needed_contents(())


def test_a_lost_result_requeues_its_task_and_blocks_the_tasks_after_its_job():
    comrade, label = DrainedComrade(), "job/1-" + W
    key = comrade.add(label=label)
    later, run = comrade.core.queue.records[comrade.add(label)], comrade.end(key)
    comrade.brought()
    assert comrade.core.scheduler.is_unblocked(later)
    comrade.core.on_delivery(key, run, Delivery.LOST)
    assert comrade.core.queue.records[key].state is State.WAITING
    assert not comrade.core.scheduler.is_unblocked(later)


@pytest.mark.parametrize(
    "size, at_once", [(SMALL_BYTES + 1, AT_ONCE), (9, int(AT_ONCE / SMALL_WEIGHT))]
)
def test_a_chain_is_delivered_in_order_and_one_home_holds_up_no_other(size, at_once):
    comrade = DrainedComrade()
    hanging = [comrade.add(home=A + ":/nfs") for _ in range(at_once + 1)]
    first = comrade.add()
    second = comrade.add(first)
    runs = {key: comrade.end(key, size=size) for key in [*hanging, second, first]}
    assert comrade.brought() == [*hanging[:at_once], first]
    comrade.core.on_delivery(first, runs[first], Delivery.DELIVERED)
    assert comrade.brought() == [second]


def test_each_step_of_a_chain_unpacks_only_the_step_before(monkeypatch):
    monkeypatch.setattr(table, "RECENT_MAX", 0)
    comrade, unpacked, decode = DrainedComrade(), [], table.decode
    keys = [comrade.add()]
    for _ in range(60):
        keys.append(comrade.add(keys[-1]))
    monkeypatch.setattr(table, "decode", lambda t: unpacked.append(t) or decode(t))
    counts = []
    for number, key in enumerate(keys):
        assert comrade.handed_on(key) == keys[:number]
        comrade.end(key)
        counts.append(len(unpacked))
    assert counts[50] - counts[40] == counts[20] - counts[10] <= 10


def test_a_lost_result_is_no_longer_handed_on_by_any_later_step():
    comrade = DrainedComrade()
    first = comrade.add()
    second = comrade.add(first)
    last = comrade.add(second)
    run = comrade.end(first)
    comrade.end(second)
    assert comrade.handed_on(last) == [first, second]
    comrade.core.on_result_lost(first, run)
    assert comrade.handed_on(last) == [second]


def test_a_task_costs_the_same_after_a_map_of_any_size():
    def calls(count):
        comrade, label = DrainedComrade(), f"first/1-{W}"
        core, locator = comrade.core, ResultLocator(comrade.core)
        for key in [comrade.add(label=label) for _ in range(count)]:
            core.on_delivery(key, comrade.end(key), Delivery.DELIVERED)
        first, second = comrade.add(label), comrade.add(label)
        comrade.brought()
        known = locator.locate(first)
        assert len(known) == count

        def run_second():
            assert locator.locate(second) is known
            comrade.end(second)
            assert comrade.brought() == [second]

        return calls_of(run_second)

    assert calls(400) < 1.1 * calls(40)


def test_a_location_says_whether_the_result_is_still_to_be_delivered():
    comrade = DrainedComrade()
    keys = [comrade.add(), comrade.add()]
    heir, runs = comrade.add(*keys), list(map(comrade.end, keys))
    locate = ResultLocator(comrade.core).locate
    assert [each.is_due for each in locate(heir)] == [True, True]
    comrade.core.on_delivery(keys[0], runs[0], Delivery.DELIVERED)
    assert [each.is_due for each in locate(heir)] == [False, True]
    comrade.core.on_delivery(keys[1], runs[1], Delivery.FAILED)
    assert [each.is_due for each in locate(heir)] == [False, False]


@pytest.mark.parametrize("code", [0, 1])
def test_a_result_waits_at_home_for_the_end_that_it_has_overtaken(code):
    comrade = DrainedComrade()
    first = comrade.add()
    second = comrade.add(first)
    run = comrade.end(second, inherits=1)
    assert comrade.core.chains.is_behind(comrade.core.queue.records[second], run)
    assert comrade.brought() == []
    earlier_run = comrade.end(first, code)
    brought = comrade.brought()
    comrade.core.on_delivery(first, earlier_run, Delivery.DELIVERED)
    assert second in brought if code else brought == [first]
    assert sorted(brought + comrade.brought()) == [first, second]


def test_results_that_wait_for_a_disk_take_turns_and_then_nothing_is_polled():
    comrade = DrainedComrade()
    core, label = comrade.core, "job/1-" + W
    keys = [comrade.add(label=label) for _ in range(50)]
    runs = {key: comrade.end(key) for key in keys}

    def attempts(outcome, after_s=0.0):
        core.wake(core.now + after_s)
        tried = comrade.brought()
        for key in tried:
            core.on_delivery(key, runs[key], outcome, f"(it lacks {core.now})")
        return tried

    assert attempts(Delivery.BLOCKED) == keys
    version = core.queue.version
    assert attempts(Delivery.BLOCKED) == []
    assert [attempts(Delivery.BLOCKED, 1) for _ in range(3)] == [[k] for k in keys[:3]]
    assert core.queue.version == version
    assert attempts(Delivery.DELIVERED, 1) == [keys[3]]
    assert attempts(Delivery.DELIVERED) == keys[4:] + keys[:3]
    core.next_at = core.now + 1000
    core.deliveries.flush()
    assert core.next_at == core.now + 1000
    assert not (core.deliveries.away or core.scheduler.disks.waiting_bytes)


def test_the_latest_error_of_a_delivery_wins_in_either_order():
    comrade = DrainedComrade()
    key, queue = comrade.add(), comrade.core.queue
    texts = []
    for why in "b", "", "a":
        queue.set_undelivered(key, why)
        queue.accept_disks(key, (NotedDisk("/mnt", "ext4", why, NEEDED),))
        texts.append(text_of(queue.records[key]))
    for order in permutations(texts):
        assert text_of(reduce(absorb, map(decode, order))) == texts[-1]
