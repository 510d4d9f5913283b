"""Which trace a job has, and for how long a comrade needs it."""

import pytest

from cluster.contents.traces import Trace, Traces
from records.ended import MadeTrace
from records.needs import Needs
from records.record import Content, NewTask, Phase
from records.submitter import Submitter
from taskqueue import Queue
from tests.support.samples.sample_members import A, B
from tests.support.samples.sample_records import V, W

JOB, OTHER_JOB = "job/1-" + W, "other/1-" + V
FIRST, SECOND = Content(100, "1" * 64), Content(200, "2" * 64)


class TracedQueue:
    """A queue with its index of traces, and the demands that this has announced."""

    def __init__(self):
        self.traces, self.demands, self.count = Traces(), [], 0
        self.traces.on_demand = lambda *demand: self.demands.append(demand)
        self.queue = Queue(self.traces.on_change)

    def add(self, count, label=JOB, caller=A):
        needs = Needs(submitter=Submitter(caller) if caller else None)
        records = []
        for _ in range(count):
            self.count += 1
            task = NewTask("true", needs, label=label)
            records.append(self.queue.new(f"{self.count}-{W}", task, "me", 0.0))
            self.queue.join(records[-1])
        return records

    def end(self, record, code=0, **detail):
        self.count += 1
        run = f"{record.next_attempt()}.1.{W}.{self.count}"
        self.queue.grant(record.key, run, V)
        self.queue.advance(record.key, run, Phase.ENDED, exit=code, **detail)

    def offer(self, *made, lost=()):
        """As the leader, hear of traces, each as a task, its base and itself."""
        traces = [MadeTrace(task.key, min(task.runs), *rest) for task, *rest in made]
        self.traces.hear([{"packs": {}, "traces": traces}])
        self.traces.record_made(self.queue, lambda digest: digest not in lost)

    def announced(self):
        return [(trace.content, is_needed) for trace, is_needed in self.demands]


@pytest.fixture
def comrade():
    return TracedQueue()


def test_a_job_has_no_trace_until_a_run_reports_one(comrade):
    first, second = comrade.add(2)
    comrade.end(first)
    assert comrade.traces.of(second) is None
    assert not comrade.traces.needed() and not comrade.demands


def test_a_reported_trace_is_demanded_once_from_the_worker_that_made_it(comrade):
    first, second, third = comrade.add(3)
    comrade.end(first, traced=FIRST)
    comrade.end(second)
    assert comrade.traces.of(third) == FIRST
    assert comrade.traces.needed() == {FIRST.digest}
    assert comrade.demands == [(Trace(FIRST, first.key, V, A, (0, 0)), True)]


def test_a_job_keeps_the_trace_that_was_reported_first(comrade):
    first, second, third = comrade.add(3)
    comrade.end(second, traced=SECOND)
    comrade.end(first, traced=FIRST)
    assert comrade.traces.of(third) == SECOND
    assert comrade.announced() == [(SECOND, True)]


def test_each_job_has_its_own_trace(comrade):
    ours, theirs = comrade.add(2), comrade.add(2, OTHER_JOB)
    comrade.end(ours[0], traced=FIRST)
    assert comrade.traces.of(theirs[1]) is None
    comrade.end(theirs[0], traced=SECOND)
    assert comrade.traces.needed() == {FIRST.digest, SECOND.digest}
    comrade.end(ours[1])
    assert comrade.traces.needed() == {SECOND.digest}


@pytest.mark.parametrize("how", ["succeeds", "fails", "is deleted", "is forgotten"])
def test_a_trace_is_needed_until_the_last_task_is_over(comrade, how):
    first, last = comrade.add(2)
    comrade.end(first, traced=FIRST)
    if how == "is deleted":
        comrade.queue.change(last.key, "deleted", True)
    elif how == "is forgotten":
        comrade.queue.forget([last.key])
    else:
        comrade.end(last, code=int(how == "fails"))
    assert comrade.announced() == [(FIRST, True), (FIRST, False)]
    assert not comrade.traces.needed()


def test_the_trace_of_a_finished_job_is_demanded_only_when_a_task_joins_it(comrade):
    comrade.end(*comrade.add(1), traced=FIRST)
    assert not comrade.demands and not comrade.traces.needed()
    (late,) = comrade.add(1)
    assert comrade.announced() == [(FIRST, True)] and comrade.traces.of(late) == FIRST


def test_a_trace_is_purged_with_the_task_that_made_it_and_another_replaces_it(comrade):
    maker, other, later, last = comrade.add(4)
    comrade.end(maker, traced=FIRST)
    comrade.end(other)
    comrade.queue.purge([other.key])
    assert comrade.traces.of(last) == FIRST
    comrade.queue.purge([maker.key])
    assert comrade.traces.of(last) is None and not comrade.traces.needed()
    comrade.end(later, traced=SECOND)
    assert comrade.announced() == [(FIRST, True), (FIRST, False), (SECOND, True)]


@pytest.mark.parametrize("step", [1, -1], ids=["maker first", "maker last"])
def test_a_comrade_that_gets_the_records_later_finds_the_trace(comrade, step):
    records = comrade.add(2)
    comrade.end(records[0], traced=FIRST)
    newcomer = TracedQueue()
    for record in records[::step]:
        newcomer.traces.on_change(record, None, record.state)
    assert newcomer.demands == comrade.demands != []


@pytest.mark.parametrize(
    "job, detail",
    [({}, {"borrowed": True}), ({"label": ""}, {}), ({"caller": ""}, {})],
    ids=["from a borrowed node", "without a job", "without a submitter"],
)
def test_some_traces_are_ignored(comrade, job, detail):
    first, second = comrade.add(2, **job)
    comrade.end(first, traced=FIRST, **detail)
    assert comrade.traces.of(second) is None
    assert not comrade.traces.needed() and not comrade.demands


def test_a_caller_may_be_asked_for_files_while_any_of_its_tasks_is_unfinished(comrade):
    (in_job,), (alone,) = comrade.add(1), comrade.add(1, label="")
    comrade.add(1, OTHER_JOB, caller=B)
    comrade.end(in_job)
    assert comrade.traces.has_unfinished(A)
    comrade.end(alone)
    assert not comrade.traces.has_unfinished(A) and comrade.traces.has_unfinished(B)


ONE, TWO, THREE = (Content(n << 20, "%064x" % n) for n in (1, 2, 3))


def test_a_trace_counts_only_if_it_extends_the_one_that_the_job_has(comrade):
    first, second, third = comrade.add(3)
    comrade.end(first)
    comrade.end(second)
    comrade.offer((first, None, ONE), (second, None, TWO))
    assert comrade.traces.of(third) == ONE
    comrade.offer((second, ONE, THREE))
    assert comrade.traces.of(third) == THREE


def test_a_trace_that_no_node_has_any_more_is_replaced(comrade):
    first, second, third = comrade.add(3)
    comrade.end(first, trace=ONE, traced=THREE)
    comrade.end(second)
    comrade.offer((second, None, TWO), lost=[THREE.digest])
    assert comrade.traces.of(third) == TWO


def test_packs_are_needed_while_their_job_is_unfinished(comrade):
    (task,) = comrade.add(1)
    comrade.traces.hear([{"packs": {task.label: [ONE]}, "traces": []}])
    assert comrade.traces.packs_of(task) == [ONE]
    assert comrade.traces.needed() == {ONE.digest}
    comrade.end(task)
    assert not comrade.traces.needed()
