"""The scheduler: its picks compared with an oracle, its policies and its cost."""

import json
import random
from functools import partial

import pytest

from cluster.scheduling import backlog
from cluster.scheduling.jobs.streaks import DOUBT_S, STREAK
from cluster.scheduling.rules.eligibility import HISTORY
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.scheduler import PATIENCE_S
from records.checks import canonical
from records.encoding import text_of
from records.needs import File
from records.record import UNFINISHED, Phase, State
from tests.support.fakes.scheduler_bench import Bench, W, matches
from tests.support.helpers import calls_of
from tests.support.tiers import extra, seed_tiers

MIB = 1 << 20
GPU, USB = "worker:tag gpu", "worker:tag usb"


# --- the oracle -----------------------------------------------------------------------


def is_met(bench, record, text):
    """Decide a `queue:` condition by examining every task."""
    verb, _, argument = text.partition(" ")
    every = sorted(bench.queue.records.values())
    if verb == "queue:is_first":
        return not any(r.state in UNFINISHED and r < record for r in every)
    newest = {one.root: one for one in every}
    if verb in ("queue:done", "queue:after") and "/" not in argument:
        if argument not in newest:
            return bench.queue.purged.covers(argument)
        others = [newest[argument]]
    else:
        del newest[record.root]
        others = [
            r
            for r in newest.values()
            if r.label == argument or "all" in verb and matches(argument, r.command)
        ]
    if verb.endswith("done"):
        return all(r.state not in UNFINISHED for r in others)
    return all(r.state is State.DONE for r in others)


def is_alone(record):
    lost = [run for run in record.runs.values() if run.phase is Phase.LOST]
    return not record.needs.concurrency or len(lost) >= 2


def expected(bench, worker):
    """Return the first waiting task, by priority and age, that the worker may run."""
    records = bench.queue.records.values()
    for record in sorted(records, key=lambda r: (-r.needs.priority, r)):
        needs, others = record.needs, list(worker.runs.values())
        running = [other.needs for other in others]
        if (
            record.state is State.WAITING
            and not (others and any(map(is_alone, [record, *others])))
            and needs.cores + sum(n.cores for n in running) <= worker.cores
            and needs.memory + sum(n.memory for n in running) <= worker.memory
            and needs.disk + sum(n.disk for n in running) <= worker.free_disk
            and all(t in worker.holds for t in needs.conditions if t[0] == "w")
            and all(is_met(bench, record, t) for t in needs.conditions if t[0] == "q")
            and Pairing(bench.scheduler, worker, record, bench.now).passes(HISTORY)
        ):
            return record
    return None


TEXTS = ["queue:is_first", "queue:all_with_cmd_done ^a", "queue:all_with_cmd_done b"]
TEXTS += ["queue:all_with_cmd_ok ^a", f"queue:after x/1-{W}", GPU, USB]


def add_any(draw, bench, records):
    """Add a task with random needs, or a retry of a finished task."""
    finished = [record for record in records if record.state not in UNFINISHED]
    if finished and draw.random() < 0.3:
        first = draw.choice(finished)
        more = dict(first.needs._asdict(), label=first.label)
        bench.add(first.command, *more.pop("conditions"), first=first, **more)
        return
    texts = draw.sample(TEXTS, draw.choice([0, 0, 0, 1, 1, 2]))
    if draw.random() < 0.3:  # The task that it names may be added later, or never.
        verb = draw.choice(["queue:done", "queue:after"])
        texts.append(f"{verb} {draw.randrange(bench.n + 5)}-{W}")
    more = dict(cores=draw.choice([1, 1, 2]), priority=draw.choice([0, 0, 0, 1]))
    more.update(concurrency=draw.random() < 0.9, retries=draw.choice([0, 1]))
    more.update(memory=draw.choice([0, 0, 2, 3]) * MIB, storage=draw.choice([0, 0, 60]))
    label = draw.choice(["", f"x/1-{W}"])
    bench.add(draw.choice(["a", "ab", "b", "c"]), *texts, label=label, **more)


def change_any(draw, bench, record):
    """Apply a random event to a task."""
    queue, roll = bench.queue, draw.random()
    lost = [key for key, run in record.runs.items() if run.phase is Phase.LOST]
    if roll < 0.5:
        bench.end(record, draw.choice([0, 0, 0, 1]))
    elif roll < 0.7:
        bench.step(record, draw.choice([Phase.LOST, Phase.RETURNED]))
    elif roll < 0.8 and lost:
        queue.advance(record.key, min(lost), Phase.STARTED)
    elif roll < 0.85 and record.state in UNFINISHED:
        queue.change(record.key, "deleted", True)
    elif roll < 0.9 and record.state not in UNFINISHED:
        queue.purge([record.key])
    elif roll < 0.92:
        queue.change(record.key, "given_up", "why")
    elif roll < 0.95:  # A peer's copy is older, or the peer has purged other tasks.
        wire = dict(json.loads(text_of(record)), o=max(record.order - 3, 0))
        queue.merge([canonical(wire)])
    elif roll < 0.97:
        queue.cover({W: [[bench.n + 2, bench.n + 2]]})


@pytest.mark.medium
@pytest.mark.parametrize("seeds", seed_tiers(10, 210))
def test_every_pick_matches_an_oracle_that_examines_all_tasks(seeds):
    picks = 0
    for seed in seeds:
        draw, bench = random.Random(seed), Bench()
        bench.worker(1, memory=4 * MIB, free_disk=100), bench.worker(2, cores=2)
        for turn in range(100):
            bench.now += 0.1
            records = sorted(bench.queue.records.values())
            if draw.random() < 0.4 or not records:
                add_any(draw, bench, records)
            elif draw.random() < 0.05:
                bench.scheduler.know({})  # All workers are gone for a moment.
            elif draw.random() < 0.1:
                bench.worker(1, holds=draw.choice([[], [GPU], [GPU, USB]]))
            else:
                change_any(draw, bench, draw.choice(records))
            worker = bench.worker(draw.choice([1, 2]))
            if not bench.scheduler.is_failing(worker):
                found = bench.pick(worker)
                assert found is expected(bench, worker), (seed, turn)
                if found is not None:
                    bench.grant(found, worker)
                    picks += 1
    assert picks > 10 * len(seeds)


def test_a_failed_task_is_not_purged_while_others_wait_for_its_success():
    bench, label = Bench(), f"x/1-{W}"
    failed = bench.add(label=label)
    bench.end(bench.take(bench.worker()), 1)
    for text in (f"queue:after {failed.key}", f"queue:after {label}"):
        waits = bench.add("x", text)
        assert not bench.scheduler.may_forget(failed.key)
        bench.queue.change(waits.key, "deleted", True)
        assert bench.scheduler.may_forget(failed.key)


def test_a_regex_that_takes_too_long_counts_as_matching():
    def search(regex, text):
        raise TimeoutError

    bench = Bench(search)
    worker, other = bench.worker(), bench.add("a")
    bench.grant(other, worker)
    task = bench.add("b", "queue:all_with_cmd_done (a+)+$")
    assert bench.scheduler.pick(worker, 0.0) is None  # Nothing was searched yet.
    assert bench.pick(worker) is None
    bench.end(other)
    assert bench.pick(worker) is task


def test_a_search_that_is_out_of_time_continues_in_later_turns():
    budget = [0]

    def search(regex, text):
        if not budget[0]:
            raise BlockingIOError
        budget[0] -= 1
        return matches(regex, text)

    bench = Bench(search)
    worker, others = bench.worker(), [bench.add(command) for command in "aab"]
    for other in others:
        bench.grant(other, worker)
    task = bench.add("c", "queue:all_with_cmd_done b")
    for _ in range(4):
        assert bench.scheduler.scan() and bench.scheduler.pick(worker, 0.0) is None
        budget[0] = 1
    assert bench.pick(worker) is None
    bench.end(others[2])
    assert bench.scheduler.pick(worker, 0.0) is task
    late = bench.add("b", priority=-1)  # It cannot be searched in this turn.
    assert bench.scheduler.pick(worker, 0.0) is late


def test_no_more_memory_is_granted_than_is_free_now():
    bench = Bench()
    worker = bench.worker(memory=100 * MIB, free_memory=30 * MIB)
    for _ in range(3):
        bench.add(memory=15 * MIB)
    bench.take(worker), bench.take(worker)
    assert bench.pick(worker) is None
    bench.worker(free_memory=15 * MIB)  # Both tasks have allocated their memory.
    bench.take(worker)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_smaller_tasks_pass_a_big_one_for_60_s_then_a_worker_is_kept_free(is_deleted):
    bench = Bench()
    worker, other = bench.worker(1, cores=2), bench.worker(3, cores=2)
    running = bench.add()
    bench.take(worker)
    bench.add(), bench.take(other)
    big, *small = bench.add(cores=2), bench.add(), bench.add(), bench.add()
    for bench.now, task in zip((0.0, PATIENCE_S - 1), small):
        assert bench.take(worker) is task
        bench.end(task)
    bench.now = PATIENCE_S
    assert bench.pick(worker) is None and worker.kept_for == big.key
    assert bench.pick(other) is small[2]  # One reserved worker is enough.
    if is_deleted:
        bench.queue.change(big.key, "deleted", True)
        assert bench.pick(worker) is small[2]
    else:
        bench.end(running)
        assert bench.take(worker) is big
    assert not worker.kept_for


def test_a_new_task_can_block_any_number_of_unblocked_tasks_again():
    bench = Bench()
    worker = bench.worker()
    for _ in range(2000):
        bench.add("x", "queue:all_with_cmd_done ^prepare")
    bench.take(worker)
    late = bench.add("prepare")
    assert bench.take(worker) is late and bench.pick(worker) is None


@pytest.mark.parametrize("offer", [{"draining": True}, {"free_disk": 50}])
def test_no_worker_is_kept_free_for_a_task_that_it_can_no_longer_take(offer):
    bench = Bench()
    workers = [bench.worker(n, cores=2, free_disk=100) for n in (1, 2)]
    running = [bench.add(), bench.add()]
    bench.take(workers[0]), bench.take(workers[1])
    big, small = bench.add(cores=2, storage=60), bench.add()
    bench.pick(workers[0])
    bench.now = PATIENCE_S
    assert bench.pick(workers[0]) is None and workers[0].kept_for == big.key
    bench.worker(1, **offer)
    assert bench.pick(workers[1]) is None and workers[1].kept_for == big.key
    bench.end(running[0])
    assert bench.pick(workers[0]) is (None if "draining" in offer else small)


def test_a_machine_is_kept_free_by_all_its_workers():
    bench = Bench()
    workers = [bench.worker(n, cores=2, whole=True) for n in (1, 2)]
    running = [bench.add(), bench.add()]
    bench.take(workers[0]), bench.take(workers[1])
    big, _ = bench.add(cores=2), bench.add()
    bench.pick(workers[0])
    bench.now = PATIENCE_S
    assert bench.pick(workers[0]) is None
    bench.end(running[0])
    assert bench.pick(workers[0]) is None and bench.pick(workers[1]) is None
    bench.end(running[1])
    assert bench.take(workers[1]) is big


@pytest.mark.parametrize("other", [{"name": "pc"}, {"site": "b", "behind_nat": True}])
def test_machines_behind_nat_do_not_share_cores_for_having_one_address(other):
    bench = Bench()
    workers = [bench.worker(1, whole=True), bench.worker(2, whole=True, **other)]
    assert [worker.machine for worker in workers] == [[worker] for worker in workers]


def test_a_refused_task_is_offered_again_with_backoff_and_elsewhere_at_once():
    bench = Bench()
    worker, other = bench.worker(1), bench.worker(2)
    task = bench.add()
    for delay in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600]:
        assert bench.take(worker) is task
        bench.step(task, Phase.RETURNED, why="no such file")
        bench.now += delay - 0.01
        assert bench.pick(worker) is None and bench.pick(other) is task
        bench.now += 0.01


@pytest.mark.medium
@pytest.mark.parametrize("workers", [3, extra(60)])
def test_a_task_that_all_workers_refuse_is_kept_for_a_day(workers):
    bench = Bench()
    task = bench.add()
    for n in range(workers):
        bench.worker(n)
    while not task.given_up:
        bench.now += 60
        bench.decide()
        bench.step(task, Phase.RETURNED, why="no such file")
    assert bench.now > 86400


def test_tasks_that_wait_for_a_tag_are_released_in_slices_and_in_order(monkeypatch):
    monkeypatch.setattr(backlog, "SCAN", 10)
    bench = Bench()
    tasks = [bench.add("x", GPU) for _ in range(105)]
    worker = bench.worker(cores=105, holds=[GPU])
    assert len(bench.scheduler.groups.by_shape) == 1 and tasks[10].group_shape is None
    bench.queue.change(tasks.pop(50).key, "deleted", True)
    assert [bench.take(worker) for _ in tasks] == tasks


def test_a_retry_goes_elsewhere_if_it_can():
    bench = Bench()
    one, two = bench.worker(1), bench.worker(2)
    task = bench.add(retries=5)
    assert bench.take(one) is task
    bench.end(task, 1)
    assert bench.pick(one) is None and bench.pick(two) is task
    bench.worker(2, draining=True)
    assert bench.take(one) is task
    bench.queue.change(task.key, "deleted", True)
    bench.worker(2, draining=False)
    again = bench.add(first=task)
    assert bench.pick(one) is None and bench.take(two) is again
    bench.end(again, 1)
    last = bench.add(first=task)
    assert bench.pick(one) is last  # It has failed everywhere.


def run_all(bench, worker, code, seconds=0.0):
    """Run a worker's tasks one at a time for some seconds; return their number."""
    count, until = 0, bench.now + seconds
    while bench.now <= until:
        task = bench.pick(worker)
        if task is not None:
            bench.grant(task, worker)
            bench.now += 0.5
            bench.end(task, code)
            count += 1
        bench.now += 0.1
    return count


def test_a_worker_on_which_every_task_fails_gets_few_tasks():
    bench = Bench()
    good, bad = bench.worker(1), bench.worker(2)
    for _ in range(500):
        bench.add()
    assert run_all(bench, bad, 1, 60) > 90  # The tasks may be at fault.
    run_all(bench, good, 0)
    assert bench.scheduler.is_failing(bad) and not bench.scheduler.is_failing(good)
    assert 5 <= run_all(bench, bad, 1, 60) <= 7
    bench.now += DOUBT_S
    probe = bench.take(bad)
    bench.now += 2 * DOUBT_S
    assert bench.pick(bad) is None  # however long it takes to fail
    bench.end(probe, 1)
    bench.now += DOUBT_S
    run_all(bench, bad, 0)
    assert run_all(bench, bad, 0, 60) > 90
    for _ in range(2 * STREAK):  # Deleted tasks do not count against it.
        task = bench.take(bad)
        bench.queue.change(task.key, "deleted", True)
        bench.end(task, 143)
    assert not bench.scheduler.is_failing(bad)


def test_a_tasks_own_failure_does_not_count_against_its_node():
    bench = Bench()
    good, bad = bench.worker(1), bench.worker(2)
    bench.add(), bench.end(bench.take(good))
    for code, is_failing in ((1, False), (127, True)):
        for _ in range(5):
            bench.add(own_failure=1)
            bench.end(bench.take(bad), code)
        assert bench.scheduler.is_failing(bad) is is_failing


def test_the_sides_of_a_partition_start_with_different_tasks(monkeypatch):
    monkeypatch.setattr(backlog, "SCAN", 10)  # fewer than the 60 tasks
    known, taken = {letter * 16 for letter in "abc"}, []
    for here in ({"a" * 16}, {"b" * 16, "c" * 16}):
        bench = Bench()
        worker = bench.worker(cores=100)
        urgent = [bench.add(priority=1) for _ in range(10)]
        tasks = [bench.add() for _ in range(60)]
        bench.scheduler.share(here, known - here)
        own = [task for task in tasks if not bench.scheduler.is_foreign(task.key)]
        assert {bench.take(worker) for _ in urgent} == set(urgent)
        assert [bench.take(worker) for _ in own] == own
        taken += [task.key for task in own]
        bench.scheduler.share(known, set())  # All are back, so only age counts.
        rest = [task for task in tasks if task not in own]
        assert [bench.take(worker) for _ in rest] == rest
        assert 8 <= len(own) <= 52  # about one third, or two thirds
    assert len(taken) == len(set(taken)) == 60


# --- cost -----------------------------------------------------------------------------


KINDS = {
    "alike": lambda n: ((), {}),
    "with files of their own": lambda n: ((), {"files": (File("a", "ab" * 32, n, 0),)}),
    "of different sizes": lambda n: ((), {"storage": n}),
    "waiting for the first": lambda n: (("queue:is_first",), {}),
    "waiting for each other": lambda n: ((f"queue:done {n + 5}-{W}",), {}),
    "waiting for a regex": lambda n: (("queue:all_with_cmd_done x",), {}),
    "waiting for a tag": lambda n: ((f"worker:tag t{n}",), {}),
    "too big for all": lambda n: ((), {"memory": 1 << 50}),
}


@pytest.mark.medium
@pytest.mark.parametrize("many", [1000, extra(10000)])
@pytest.mark.parametrize("kind", sorted(KINDS))
def test_placing_a_task_costs_the_same_with_many_waiting_as_with_100(kind, many):
    costs = []
    for count in (100, many):
        bench = Bench()
        worker = bench.worker()
        for n in range(count):
            texts, needs = KINDS[kind](n)
            bench.add("x", *texts, **needs)
        for _ in range(12):
            bench.add("y", priority=-1)
        bench.pick(worker)  # This completes the search.
        costs.append(calls_of(partial(run_all, bench, worker, 0, 2.9)))
    assert costs[1] <= 2 * costs[0], costs
