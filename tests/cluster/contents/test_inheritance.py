"""Jobs, what a chain hands on, and what becomes of results."""

import pytest

from cluster.contents.due_results import AT_ONCE, Delivery
from cluster.effects import Bring
from records.checks import canonical
from records.keys import format_1_mark
from records.record import File, Needs, NewTask, Phase, State, Workspace
from tests.support.core_network import Lan
from tests.support.sample_members import A, process
from tests.support.sample_records import V, W, add, make
from tests.support.scheduler_bench import Bench

# --- jobs and names -------------------------------------------------------------------


@pytest.mark.parametrize("retry_label", ["g/1-" + W, "g/3-" + W], ids=["now", "before"])
def test_a_name_means_all_its_tasks_each_by_its_newest_try(retry_label):
    queue = make()
    one, two = (add(queue, n, label="g/1-" + W) for n in (1, 2))
    retry = add(queue, 3, label=retry_label, origin=one.key)
    assert queue.job("g") == [retry, two]
    later = add(queue, 4, label="g/4-" + W)
    assert queue.job("g") == [later] and queue.job("h") == []
    queue.purge(list(queue.records))
    assert not queue.jobs


def test_a_jobs_name_is_not_taken_for_the_beginning_of_an_id():
    queue = make()
    longer = add(queue, 0, name="sync-db")
    assert queue.find("sync") == [longer]
    add(queue, 1, label="sync/1-" + W), add(queue, 2, label="1/2-" + W)
    assert queue.find("sync") == queue.find("1") == []
    assert queue.find("sync-") == [longer]
    exact = add(queue, 0, name="sync")
    assert queue.find("sync") == [exact]


def test_an_own_id_of_format_1_is_the_same_task_until_it_is_purged():
    queue, task = make(), NewTask("true", Needs(), "old")
    queue.merge([canonical({"k": "0-" + V, "o": 1, "id": "old", "c": "true"})])
    assert queue.named_key(task) == "0-" + V
    assert queue.named_key(task._replace(command="false")) != "0-" + V
    queue.purge(["0-" + V])
    assert queue.is_id_purged("old") and not queue.purged.covers(queue.named_key(task))
    queue.cover({format_1_mark("older"): [[0, 0]]})
    assert queue.is_id_purged("older") and not queue.is_id_purged("new")


def test_rows_that_cannot_be_read_are_counted():
    queue = make()
    queue.load(["{}", "{}", canonical({"k": "1-" + W, "c": "true"})])
    assert (queue.unreadable, len(queue.records)) == (2, 1)


def test_a_tasks_own_failure_does_not_count_against_its_node():
    bench = Bench()
    good, bad = bench.worker(1), bench.worker(2)
    bench.add(), bench.end(bench.take(good))
    for code, is_failing in ((1, False), (127, True)):
        for _ in range(5):
            bench.add(own_failure=1)
            bench.end(bench.take(bad), code)
        assert bench.scheduler.is_failing(bad) is is_failing


# --- chains and deliveries ------------------------------------------------------------


class OfflineComrade:
    """A comrade that runs nothing, and tasks that end as the test says."""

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

    def end(self, key, code=0):
        run = f"1.1.{process(A)}.{key.partition('-')[0]}"
        self.core.queue.grant(key, run, V)
        self.core.queue.advance(key, run, Phase.ENDED, exit=code, left=[9, result(key)])
        return run

    def handed_on(self, key):
        return [one.key for one in self.core.handed_on(self.core.queue.records[key])]

    def brought(self):
        effects, _ = self.core.tick(self.core.now)
        return [one.record.key for one in effects if isinstance(one, Bring)]


def result(key):
    return "%064x" % int(key.partition("-")[0])


def test_a_task_receives_the_newest_results_of_all_before_it_oldest_first():
    desk, label = OfflineComrade(), "mid/2-" + W
    first = desk.add()
    one, two = desk.add(first, label=label), desk.add(first, label=label)
    last = desk.add(label)
    desk.end(first), desk.end(two), desk.end(one, 1)
    assert desk.handed_on(last) == [first, two]
    retry = desk.add(first, label=label, origin=one)
    desk.end(retry)
    assert desk.handed_on(last) == [first, retry, two]


def test_a_chain_may_be_very_long_or_a_cycle():
    desk = OfflineComrade()
    keys = [desk.add(f"1500-{W}")]
    keys += [desk.add(f"{n}-{W}") for n in range(1, 1500)]
    assert set(desk.core.chains.ancestors()) == set(keys)
    assert desk.handed_on(keys[-1]) == []


def test_results_are_kept_while_a_later_task_waits_for_them():
    desk = OfflineComrade()
    first = desk.add()
    second = desk.add(first)
    last = desk.add(second, f"99-{W}")
    for key in (first, second):
        desk.core.on_delivery(key, desk.end(key), Delivery.DELIVERED)
    assert {result(first), result(second)} <= desk.core.needed_contents()
    assert not desk.core.scheduler.may_forget(first)
    desk.core.delete([last])
    assert not desk.core.needed_contents() and desk.core.scheduler.may_forget(first)


def test_an_undelivered_result_is_kept_and_its_task_does_not_run_again():
    desk = OfflineComrade()
    key, core = desk.add(), desk.core
    run = desk.end(key)
    assert desk.brought() == [key] and core.is_coming(core.queue.records[key])
    core.on_delivery(key, run, Delivery.FAILED, "disk full")
    record = core.queue.records[key]
    assert (record.state, record.delivery_error) == (State.DONE, "disk full")
    assert record.is_away and not core.is_coming(record) and not desk.brought()
    assert core.needed_contents() == {result(key)}
    core.on_delivery(key, run, Delivery.DELIVERED)
    assert not core.queue.records[key].delivery_error and not core.needed_contents()


def test_a_lost_result_makes_its_task_and_those_after_its_job_wait_again():
    desk, label = OfflineComrade(), "job/1-" + W
    key = desk.add(label=label)
    later, run = desk.core.queue.records[desk.add(label)], desk.end(key)
    desk.brought()
    assert desk.core.scheduler.is_unblocked(later)
    desk.core.on_delivery(key, run, Delivery.LOST)
    assert desk.core.queue.records[key].state is State.WAITING
    assert not desk.core.scheduler.is_unblocked(later)


def test_a_chain_is_delivered_in_order_and_one_home_holds_up_no_other():
    desk = OfflineComrade()
    hanging = [desk.add(home=A + ":/nfs") for _ in range(AT_ONCE + 1)]
    first = desk.add()
    second = desk.add(first)
    runs = {key: desk.end(key) for key in [*hanging, second, first]}
    assert desk.brought() == [*hanging[:AT_ONCE], first]
    desk.core.on_delivery(first, runs[first], Delivery.DELIVERED)
    assert desk.brought() == [second]
