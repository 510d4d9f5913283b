"""Turns between owners and jobs, --at-most, --needs and learned memory."""

import sys
from collections import Counter

import pytest

from cluster.scheduling.scheduler import PATIENCE_S
from records.record import Phase
from tests.support.fakes.scheduler_bench import Bench, W

M = 1 << 20
GPU, TWO_GPUS = (("gpu", 1),), (("gpu", 2),)


@pytest.fixture
def bench():
    return Bench()


def job(bench, name, count, owner="ann", **needs):
    label = name and f"{name}/1-{W}"
    return [
        bench.add(name or "true", label=label, owner=owner, results="", **needs)
        for _ in range(count)
    ]


def running(bench, worker):
    """Let the leader fill all workers; count the runs of one by job."""
    while bench.scheduler.scan():
        pass
    bench.decide()
    return Counter(record.command for record in worker.runs.values())


@pytest.mark.parametrize("cores", [1, 4])
@pytest.mark.parametrize("owner", ["ann", "bob"])
def test_a_single_task_gets_the_next_free_core_beside_a_map(bench, cores, owner):
    worker, tasks = bench.worker(cores=cores), job(bench, "map", 48)
    bench.decide()
    (echo,) = job(bench, "", 1, owner)
    bench.end(tasks[0])
    assert bench.pick(worker) is echo


def test_cores_are_shared_between_owners_and_then_between_their_jobs(bench):
    worker = bench.worker(cores=12)
    for name in "abc":
        job(bench, name, 20)
    job(bench, "wide", 20, "bob", cores=2)
    assert running(bench, worker) == {"a": 2, "b": 2, "c": 2, "wide": 3}


def test_priority_comes_before_turns(bench):
    worker = bench.worker()
    job(bench, "usual", 9, "bob"), job(bench, "urgent", 9, priority=1)
    assert running(bench, worker) == {"urgent": 4}


def test_seven_field_tasks_keep_their_order_and_take_turns_with_a_map(bench):
    worker = bench.worker(cores=12)
    bench.add(owner="idle", cores=99)
    tasks = [bench.add(owner="ann" if n < 9 else "cy", memory=n % 3) for n in range(12)]
    job(bench, "map", 20, "bob")
    taken = [bench.take(worker) for _ in range(12)]
    assert [task for task in taken if not task.label] == tasks[:6]


def test_a_wide_task_is_not_starved_by_an_owner_with_fewer_cores(bench):
    job(bench, "long", 1, "bob", cores=3)
    bench.take(bench.worker(2, cores=3))
    worker, small = bench.worker(cores=4), job(bench, "small", 99)
    bench.decide()
    job(bench, "wide", 1, "bob", cores=4)
    for task in small[:20]:
        bench.now += PATIENCE_S / 4
        bench.end(task)
        bench.decide()
    assert running(bench, worker) == {"wide": 1}


@pytest.mark.medium
@pytest.mark.parametrize("varies", [{}, {"at_most": 5}, {"memory": None}])
def test_placing_a_task_takes_as_many_calls_with_1000_jobs_as_with_two(varies):
    def calls(jobs):
        bench, events = Bench(), []
        worker = bench.worker()
        for n in range(jobs):
            needs = {name: value or n + 1 for name, value in varies.items()}
            job(bench, f"j{n}", 2000 // jobs, "ab"[n % 2], **needs)
        sys.setprofile(lambda *args: events.append(None))
        try:
            for _ in range(100):
                bench.end(bench.take(worker))
        finally:
            sys.setprofile(None)
        return len(events)

    assert calls(1000) < 1.1 * calls(2)


def test_nothing_is_remembered_of_jobs_that_have_left(bench):
    worker, tasks = bench.worker(), job(bench, "a", 3)
    bench.step(bench.take(worker), Phase.ENDED, exit=0, peak=99 * M)
    bench.take(worker)
    bench.queue.purge(task.key for task in tasks)
    held = {**vars(bench.scheduler.groups), **vars(bench.scheduler.peaks)}
    assert not any(each for each in held.values() if isinstance(each, dict))


@pytest.mark.parametrize("name", ["limited", ""])
def test_at_most_leaves_the_other_cores_to_younger_and_lesser_jobs(bench, name):
    worker = bench.worker(cores=6)
    limited = job(bench, name, 700, at_most=2, priority=1)
    job(bench, "other", 9)
    for task in limited[:3]:
        assert running(bench, worker) == {name or "true": 2, "other": 4}
        bench.now += PATIENCE_S
        bench.end(task)


def test_a_deleted_task_counts_for_at_most_until_it_has_stopped(bench):
    worker, (first, second) = bench.worker(), job(bench, "a", 2, at_most=1)
    bench.queue.change(bench.take(worker).key, "deleted", True)
    assert bench.pick(worker) is None
    bench.end(first, 143)
    assert bench.pick(worker) is second


def test_tasks_that_wait_for_a_gpu_keep_no_core_idle(bench):
    worker, bare = bench.worker(resources={"gpu": 2}), bench.worker(2, cores=1)
    job(bench, "gpu", 9, resources=GPU, priority=1)
    for _ in range(2):
        assert running(bench, worker) == {"gpu": 2} and not bare.runs
        bench.now += 2 * PATIENCE_S
    job(bench, "cpu", 9)
    assert running(bench, worker) == {"gpu": 2, "cpu": 2}


def test_a_task_that_needs_both_gpus_gets_them_in_the_end(bench):
    worker, singles = (
        bench.worker(resources={"gpu": 2}),
        job(bench, "one", 99, resources=GPU),
    )
    bench.decide()
    job(bench, "both", 1, resources=TWO_GPUS)
    for task in singles[:9]:
        bench.now += PATIENCE_S / 4
        bench.end(task)
        bench.decide()
    assert running(bench, worker) == {"both": 1}


def after_a_peak(bench, worker, peak, **needs):
    job(bench, "big", 20, **needs)
    bench.step(bench.take(worker), Phase.ENDED, exit=0, peak=peak)


@pytest.mark.parametrize(
    "peak, memory, count", [(400, 0, 2), (400, 1, 4), (5000, 0, 1), (20, 0, 4)]
)
def test_without_a_size_a_job_reserves_its_largest_peak(bench, peak, memory, count):
    worker = bench.worker(memory=1024 * M)
    after_a_peak(bench, worker, peak * M, memory=memory)
    assert running(bench, worker) == {"big": count}


def test_a_job_that_is_short_of_memory_lets_another_use_the_idle_cores(bench):
    worker = bench.worker(memory=1024 * M)
    after_a_peak(bench, worker, 600 * M)
    for _ in range(2):
        running(bench, worker)
        bench.now += 2 * PATIENCE_S
    job(bench, "small", 9, "bob")
    assert running(bench, worker) == {"big": 1, "small": 3}


def test_a_machine_below_the_peak_is_used_only_if_no_larger_one_takes_tasks(bench):
    large, small = bench.worker(memory=1024 * M), bench.worker(2, memory=512 * M)
    after_a_peak(bench, large, 600 * M)
    assert not running(bench, small)
    bench.worker(draining=True)
    assert running(bench, small) == {"big": 1}
