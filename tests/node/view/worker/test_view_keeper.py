"""What the runs of a job cost their view's server, and whom its denials concern."""

from types import SimpleNamespace

import pytest

from node.futures import LoopFuture
from node.loop import Loop
from node.runs.local_runs import LackWatch
from node.view.worker.view_keeper import CallersView
from records.ended import Lack


class RecordingServer:
    pid = 0

    def __init__(self):
        self.heard = []

    def start(self, ids, on_message):
        self.say = on_message
        return self

    def ask(self, head):
        self.send(head)
        return LoopFuture()

    def send(self, head):
        self.heard.append("{do} {job}".format(**head))

    def send_answer(self, number, answer, body):
        self.waits = answer["waits"]

    def deny(self, why, pids):
        self.say({"denied": why, "path": "/x", "job": "a", "pids": pids, "number": 0})


@pytest.fixture
def view():
    parts = SimpleNamespace(servers=RecordingServer(), loop=Loop(lambda: None, print))
    return CallersView(parts, (0, 0), bool)


def begin(view, job):
    return view.send_begin({"do": "begin", "job": job})


def end(view, sent_begin):
    view.release(sent_begin._replace(waited_s=0.0))


def test_one_begin_serves_a_jobs_runs_until_another_job_begins(view):
    for job in "aaab":
        end(view, begin(view, job))
    assert view.process.heard == ["begin a", "leave a", "begin b"]


def test_the_begin_of_a_run_that_never_started_is_not_reused(view):
    view.release(begin(view, "a"))
    begin(view, "a")
    assert view.process.heard == ["begin a", "leave a", "begin a"]


def test_no_begin_is_reused_after_a_denial(view):
    running = begin(view, "a")
    end(view, begin(view, "a"))
    view.process.deny("changed", [])
    end(view, running)
    begin(view, "a")
    assert view.process.heard[2:] == ["leave a", "leave a", "begin a"]


class Batch:
    def __init__(self, view, parent_pid=None, has_connected=False):
        self.recorder = LackWatch(bool, lambda: has_connected)
        if parent_pid:
            self.recorder.parent_pid = parent_pid
        view.runs[self] = "job"

    def belongs_to(self, key):
        return True

    def on_denied(self, why, path):
        self.recorder.note(path, Lack.VERSION)

    def on_stranded(self):
        pass


def lacks_after_a_denial(view, pids):
    runs = Batch(view, 70), Batch(view, 80), Batch(view)  # The last has not begun.
    view.process.deny("changed", pids)
    return [run.recorder.void and run.recorder.void.kind for run in runs]


def test_a_denial_concerns_only_the_run_that_asked(view):
    """The session of a child of init may have the number 0."""
    assert lacks_after_a_denial(view, [70, 70, 1, 0]) == [Lack.VERSION, None, None]


def test_no_run_fails_for_the_denial_of_an_unknown_process(view):
    assert lacks_after_a_denial(view, []) == [Lack.SERVER] * 3


@pytest.mark.parametrize(
    "why, pids, lacks, waits",
    [
        ("away", [70], [None, Lack.SERVER], True),
        ("away", [], [None, Lack.SERVER], True),
        ("away", None, [None, Lack.SERVER], True),
        ("away", [80], [None, Lack.VERSION], False),
        ("changed", [70], [Lack.VERSION, None], False),
    ],
)
def test_only_a_run_that_has_connected_waits_and_only_for_its_caller(
    view, why, pids, lacks, waits
):
    runs = Batch(view, 70, has_connected=True), Batch(view, 80)
    view.process.deny(why, pids)
    assert [run.recorder.void and run.recorder.void.kind for run in runs] == lacks
    assert view.process.waits == waits
