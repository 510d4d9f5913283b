"""How many requests the runs of a job cost their view's server."""

from types import SimpleNamespace

import pytest

from node.futures import LoopFuture
from node.view.view_keeper import CallersView


class RecordingServer:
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


@pytest.fixture
def view():
    return CallersView(SimpleNamespace(servers=RecordingServer()), (0, 0), bool)


def begin(view, job):
    return view.admit({"do": "begin", "job": job})


def end(view, admission):
    view.release(admission._replace(waited_s=0.0))


def test_one_admission_serves_a_jobs_runs_until_another_job_begins(view):
    for job in "aaab":
        end(view, begin(view, job))
    assert view.process.heard == ["begin a", "leave a", "begin b"]


def test_the_admission_of_a_run_that_never_started_is_not_reused(view):
    view.release(begin(view, "a"))
    begin(view, "a")
    assert view.process.heard == ["begin a", "leave a", "begin a"]


def test_no_admission_is_reused_after_a_denial(view):
    running = begin(view, "a")
    end(view, begin(view, "a"))
    view.process.say({"denied": "changed", "path": "/x", "job": "a", "pids": []})
    end(view, running)
    begin(view, "a")
    assert view.process.heard[2:] == ["leave a", "leave a", "begin a"]
