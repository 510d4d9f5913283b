"""What the node tells the page about jobs: order, origin, failures and colours."""

import json

from commands.web.job_colours import COLOURS, Palette
from records.ended import Ended
from records.needs import Needs
from records.record import NewTask
from tests.support.fakes.offline_comrade import OfflineComrade


def add(comrade, job, owner="me@old1"):
    task = NewTask("true", Needs(), label=job, home="a" * 16 + ":/data")
    comrade.core.add(lambda acked: None, [task], 100.0, account=owner)
    comrade.settle()
    return comrade.records()[-1].shown


def end(comrade, task, at, code=0):
    ended = Ended(comrade.run_of(task), code, "", at - 5, at, 5.0, [0, ""], [0, ""])
    comrade.core.executor.on_ended(ended)
    comrade.settle()


def view(comrade, *words):
    return json.loads(comrade.ask("view", *words).out)


def test_fifty_finished_jobs_are_counted_and_the_last_to_end_are_listed():
    comrade = OfflineComrade()
    end(comrade, add(comrade, "long"), 900.0, code=1)
    for number in range(49):
        end(comrade, add(comrade, "short%d" % number), 200.0 + number)
    add(comrade, "current", "lab@old2")
    found = view(comrade, "overview", "finished=2")
    assert (found["finished_jobs"], found["failed_jobs"]) == (50, 1)
    listed = [(j["name"], j["finished"], j["failed_on"]) for j in found["finished"]]
    assert listed == [("long", 900.0, ["old1"]), ("short48", 248.0, [])]
    (job,) = found["unfinished"]
    assert (job["owner"], job["directory"], job["added"]) == ("lab@old2", "/data", 100)


def test_tasks_without_a_job_are_counted_by_owner():
    comrade = OfflineComrade(cores=1)
    for owner in ("me@old1", "me@old1", "lab@old2"):
        add(comrade, "", owner)
    groups = view(comrade, "overview")["jobless"]
    counts = {g["task"]["owner"]: (g["running"], g["waiting"]) for g in groups}
    assert counts == {"me@old1": (1, 1), "lab@old2": (0, 1)}


def test_a_job_has_its_colour_to_itself_in_every_view_while_others_come_and_go():
    comrade = OfflineComrade()
    end(comrade, add(comrade, "early"), 200.0)
    task = add(comrade, "long")
    comrade.begin(task)
    colour = view(comrade, "job", "long")["colour"]
    assert comrade.ask("clean", "early").code == 0
    for number in range(2 * COLOURS):
        other = add(comrade, "short%d" % number)
        assert view(comrade, "task", other)["colour"] not in (colour, None)
        end(comrade, other, 200.0)
    assert view(comrade, "overview")["unfinished"][0]["colour"] == colour
    assert view(comrade, "task", task)["colour"] == colour
    assert view(comrade, "nodes")[0]["run_jobs"] == [["long", colour]]
    assert view(comrade, "timeline", "since=0")["colours"]["long"] == colour


def test_a_retried_job_yields_its_colour_to_one_that_already_runs():
    palette = Palette()
    ends = {"job%d" % number: 1.0 + number for number in range(COLOURS)}
    ends["new"] = 99.0
    palette.update(ends, {"new"}, {"new"})
    colour = palette.colours["new"]
    assert palette.colours["job0"] == colour
    palette.update(ends, {"new", "job0"}, {"new", "job0"})
    assert palette.colours["new"] == colour != palette.colours["job0"]


def test_the_report_on_a_large_job_can_be_left_out():
    comrade = OfflineComrade()
    end(comrade, add(comrade, "done"), 900.0)
    assert view(comrade, "job", "done", "reported=0")["report"] is None
    report = view(comrade, "job", "done", "reported=1")["report"]
    assert report[0] == "done has 1 task: 1 done"
    assert view(comrade, "job", "done")["report"] == report
