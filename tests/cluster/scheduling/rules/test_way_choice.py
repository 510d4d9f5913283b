"""The way in which a task runs on a worker, and why not a better one."""

from itertools import product

import pytest

from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.verdicts import (
    ANY_VIEW,
    COPY_AT_HOME,
    INDIRECT,
    full_view_on,
)
from cluster.scheduling.rules.way_choice import choose_way
from conditions import Condition
from records.needs import Needs
from records.record import Phase, Restrictions
from records.submitter import MINE, NODE, Submitter
from records.ways import Way
from tests.support.fakes.scheduler_bench import Bench, W
from tests.support.samples.sample_members import A, B, C, facts, process

CALLER = Submitter(A, "Debian 12 on x86_64", serves_views=True, site="laptop")
NO_FUSE = "it may not open /dev/fuse"

# How each worker differs from another machine that has views.
WORKERS = {
    "other": {},
    "older": {"system": "Debian 11 on x86_64"},
    "arm": {"architecture": "aarch64"},
    "viewless": {"viewless": NO_FUSE},
    "borrowed": {"lease": 3600},
    "home": {"lasting_id": A, "site": "laptop"},
    "viewless home": {"lasting_id": A, "site": "laptop", "viewless": NO_FUSE},
    "temporary": {"site": "laptop"},  # a second node on the caller's machine
}
# How each task differs from one without options: its submitter, and its conditions.
TASKS = {
    "usual": ({}, ()),
    "--on": ({}, ("worker:on old9",)),
    "worker:": ({}, ("worker:tag gpu",)),
    "queue:": ({}, ("queue:is_first",)),
    "--programs node": ({"programs": NODE}, ()),
    "--programs mine": ({"programs": MINE}, ()),
    "a program of the caller's": ({"required": ("program convert",)}, ()),
    "a program that the caller lacks": ({"foreign": ("program nvcc",)}, ()),
    "--programs mine --on": ({"programs": MINE}, ("worker:on old9",)),
    "--results": ({}, ()),
    "..": ({"above": "../x"}, ()),
    ".. and --results": ({"above": "../x"}, ()),
    "nested": ({"is_nested": True}, ()),
    "pool, on=": ({"is_pool": True}, ("worker:on old9",)),
    "pool, python=": ({"is_pool": True, "programs": NODE}, ()),
    "pool, no files": ({"is_pool": True, "is_plain_at_home": True}, ()),
    "unserved": ({"serves_views": False}, ()),  # --no-send, or LEORONIC_VIEW=off
}
STANDINGS = {
    "nothing": Restrictions(),
    "no view works": Restrictions(frozenset([ANY_VIEW])),
    "its processor is old": Restrictions(frozenset([full_view_on(B)])),
    "another processor is old": Restrictions(frozenset([full_view_on(C)])),
    "it lacks a path": Restrictions(frozenset([B])),
    "a file was missed": Restrictions(has_missed=True),
    "a failure is checked": Restrictions(is_checked=True),
    "a copy shows its path": Restrictions(frozenset([COPY_AT_HOME])),
    "only a direct run works": Restrictions(frozenset([INDIRECT])),
}

FULL, LOCAL = (Way.FULL, ""), (Way.LOCAL, "")
NODES_PROGRAMS = Way.DIRECTORY, "the task asks for the node's programs"
ARCHITECTURE = Way.DIRECTORY, "it has another architecture"
PROCESSOR = Way.DIRECTORY, "the job's programs need a newer processor"
UNFIT_FOR_VIEWS = Way.PLAIN, "the job does not work in a view"


def worker_of(name):
    usual = dict(lasting_id=B, system=CALLER.system, viewless="", site="elsewhere")
    return Worker(process(B), {}, facts(B, **{**usual, **WORKERS[name]}), "old9")


def choice(worker, task="usual", restrictions="nothing", is_served=True):
    wishes, conditions = TASKS[task]
    submitter = CALLER._replace(**wishes)
    needs = Needs(conditions=tuple(map(Condition, conditions)), submitter=submitter)
    needs = needs._replace(results="*.png" if "--results" in task else "*")
    return choose_way(worker_of(worker), needs, STANDINGS[restrictions], is_served)


@pytest.mark.parametrize(
    "worker, task, expected",
    [
        # A worker uses the first way that it can.
        ("other", "usual", FULL),
        ("older", "usual", FULL),
        ("arm", "usual", ARCHITECTURE),
        ("viewless", "usual", (Way.PLAIN, NO_FUSE)),
        ("borrowed", "usual", (Way.PLAIN, "it is borrowed")),
        # The caller's own machine needs no full view.
        ("home", "usual", LOCAL),
        ("home", "--programs node", LOCAL),
        ("temporary", "usual", LOCAL),
        ("viewless home", "usual", (Way.PLAIN, NO_FUSE)),
        # A nested task's directory may not exist there.
        ("other", "nested", FULL),
        ("home", "nested", (Way.PLAIN, "the task was added inside a view")),
        ("temporary", "nested", (Way.PLAIN, "the task was added inside a view")),
        # What means the node's programs, and what does not.
        ("other", "--on", NODES_PROGRAMS),
        ("other", "worker:", NODES_PROGRAMS),
        ("other", "--programs node", NODES_PROGRAMS),
        ("other", "a program that the caller lacks", NODES_PROGRAMS),
        ("temporary", "--on", NODES_PROGRAMS),
        ("other", "queue:", FULL),
        ("other", "a program of the caller's", FULL),
        ("other", "pool, on=", FULL),
        ("other", "pool, python=", NODES_PROGRAMS),
        ("other", "pool, no files", FULL),
        (
            "home",
            "pool, no files",
            (Way.PLAIN, "its calls run directly in your directory"),
        ),
        # --programs mine overrides these, but makes nothing possible.
        ("other", "--programs mine", FULL),
        ("other", "--programs mine --on", FULL),
        ("temporary", "--programs mine --on", LOCAL),
        ("arm", "--programs mine", ARCHITECTURE),
        ("viewless", "--programs mine", (Way.PLAIN, NO_FUSE)),
    ],
)
def test_the_way_follows_from_the_worker_and_the_task(worker, task, expected):
    assert choice(worker, task) == expected


@pytest.mark.parametrize(
    "worker, restrictions, expected",
    [
        ("other", "no view works", UNFIT_FOR_VIEWS),
        ("home", "no view works", UNFIT_FOR_VIEWS),
        ("other", "its processor is old", PROCESSOR),
        ("other", "another processor is old", FULL),
        ("other", "it lacks a path", FULL),
        ("other", "a file was missed", FULL),
        ("home", "a failure is checked", LOCAL),
        ("home", "a copy shows its path", LOCAL),
    ],
)
def test_a_job_avoids_only_the_ways_that_its_runs_blame(worker, restrictions, expected):
    assert choice(worker, restrictions=restrictions) == expected


@pytest.mark.parametrize(
    "worker, task, restrictions, way",
    [
        ("home", "usual", "only a direct run works", Way.DIRECT),
        ("viewless home", "usual", "a copy shows its path", Way.DIRECT),
        ("viewless home", "..", "nothing", Way.DIRECT),
        ("home", "..", "nothing", Way.LOCAL),
        ("viewless home", ".. and --results", "nothing", Way.PLAIN),
        ("home", "--results", "only a direct run works", Way.LOCAL),
        ("home", "nested", "only a direct run works", Way.PLAIN),
        ("home", "pool, on=", "only a direct run works", Way.PLAIN),
        ("temporary", "usual", "only a direct run works", Way.LOCAL),
    ],
)
def test_only_home_runs_a_task_directly_and_only_as_a_last_resort(
    worker, task, restrictions, way
):
    assert choice(worker, task, restrictions).way is way


@pytest.mark.parametrize("worker", ["other", "arm", "temporary"])
def test_without_the_caller_or_a_trace_a_task_gets_a_plain_workspace(worker):
    why = "the machine that added it is not connected"
    assert choice(worker, is_served=False) == (Way.PLAIN, why)


@pytest.mark.parametrize("worker", WORKERS)
def test_a_task_that_is_served_no_view_gets_none_and_no_reason(worker):
    assert choice(worker, "unserved") == (Way.PLAIN, "")
    assert choose_way(worker_of(worker), Needs()) == (Way.PLAIN, "")  # seven fields


def test_a_borrowed_or_viewless_node_never_gets_a_view():
    def ways(*workers):
        return {choice(*case).way for case in product(workers, TASKS, STANDINGS)}

    assert ways("borrowed", "viewless") == {Way.PLAIN}
    assert ways("viewless home") == {Way.PLAIN, Way.DIRECT}


def test_every_way_with_the_programs_of_the_node_comes_with_a_reason():
    served = sorted(TASKS.keys() - {"unserved"})
    for case in product(WORKERS, served, STANDINGS, [True, False]):
        way, why = choice(*case)
        assert way is Way.DIRECT or bool(why) != way.has_callers_programs, case


@pytest.mark.parametrize("callers, workers", [("ppc64le", "ppc64"), ("x86_64", "64")])
def test_architectures_are_compared_as_whole_words(callers, workers):
    worker = worker_of("other")
    worker.architecture = workers
    needs = Needs(submitter=CALLER._replace(system="Debian 12 on " + callers))
    assert choose_way(worker, needs) == ARCHITECTURE


def test_a_task_that_waits_for_its_caller_holds_up_none_that_has_a_trace():
    bench = Bench()
    worker = bench.worker(viewless="", lasting_id=B)
    labels = "untraced/1-" + W, "traced/2-" + W, "traced/2-" + W
    waiting, maker, served = (bench.add(label=x, submitter=CALLER) for x in labels)
    for record in (waiting, maker, served):
        bench.grant(record, worker)
    bench.step(maker, Phase.ENDED, exit=0, traced=[100, "1" * 64])
    for record in (waiting, served):
        bench.step(record, Phase.RETURNED, missed="data.csv")
    assert bench.take(worker) is served and bench.pick(worker) is None
