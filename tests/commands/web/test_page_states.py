"""The page runs no job twice, loses no upload, and shows no state that is untrue.

Each test runs on a wide screen and on a phone's, and ends with a check of the layout.
"""

import csv
import io
import json
import os
import re
import signal

import pytest

from tests.support.browser import GIF, LAYOUT_FAULTS, browser_at, request
from tests.support.clusters.nodes import Cluster, until
from tests.support.helpers import processes_of

pytestmark = pytest.mark.slow
CTRL = 2  # among the modifiers of a mouse event
COUNT = "return document.querySelectorAll(arguments[0]).length"


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, first=95) as cluster:
        yield cluster


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture(params=[390, pytest.param(1280, marks=pytest.mark.extra)])
def width(request):
    return request.param


@pytest.fixture
def page(browser, width):
    browser.set_viewport(width)
    browser.show("nodes", "Processor")
    yield browser
    assert browser.run(LAYOUT_FAULTS) == []


def shows(page, *texts):
    until(f"it shows {texts}", lambda: all(text in page.text() for text in texts))


def fill(page, name, command, *drops):
    """Fill in the form. Each of `drops` is the paths of one drop."""
    page.show("add", "Drop files here")
    for paths in drops:
        page.drop(".drop", *paths)
        shows(page, paths[-1].name)
    page.type("#name", name)
    page.type("#command", command)


def files_in(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_text() for path in files}


def test_a_double_click_adds_one_job(node, page, width):
    fill(page, f"once{width}", "echo ran >>log")
    page.press("#go", times=2)
    shows(page, "1 done", "finished")
    assert len(node.rows()) == 1
    assert files_in(node.top / f"leoronic-page/once{width}") == {"log": "ran\n"}


def test_drops_add_up_and_a_used_name_keeps_its_files(node, page, width, tmp_path):
    name = f"pics{width}"
    texts = {"a.txt": "1", "other/a.txt": "2", "dir/b c.txt": "3", "dir/in/d": "4"}
    for path, text in texts.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text + "\n" * len(path))
    first, second, folder = (tmp_path / x for x in ("a.txt", "other/a.txt", "dir"))
    fill(page, name, "cat {}", [first], [folder], [first])
    page.drop(".drop", second)
    shows(page, "4 files", "a-2.txt")
    page.press("#go")
    shows(page, "4 done")
    stored = files_in(node.top / "leoronic-page" / name)
    assert {path: text.strip() for path, text in stored.items()} == {
        "a.txt": "1",
        "a-2.txt": "2",
        "dir/b c.txt": "3",
        "dir/in/d": "4",
    }
    fill(page, name, "cat {}", [second])
    page.press("#go")
    shows(page, name + "-2", "1 done")
    assert files_in(node.top / "leoronic-page" / name) == stored
    assert node.call("leoronic_logs", name + "-2").strip() == "2"


def test_a_mistake_is_refused_before_any_upload(node, page, tmp_path):
    fill(page, "nothing", "gzip {}")
    page.press("#go")
    shows(page, "there is none")
    (tmp_path / "unsent").write_text("x")
    page.drop(".drop", tmp_path / "unsent")
    shows(page, "1 file")
    for name in "my job", "all", "é", "x" * 65:
        page.type("#name", name)
        page.press("#go")
        shows(page, f"the name cannot be {name}.")
    assert not node.rows() and not list(node.top.rglob("unsent"))
    page.click("Clear")


def test_retry_asks_after_a_success_and_old_tries_say_so(cluster, node, page, width):
    task = f"flaky{width}"
    node.wait(node.add("test -e '%s'" % cluster.ledger.gate, name=task))
    cluster.ledger.gate.touch()
    page.show("task/" + task, "failed", "Retry")
    page.press("main button", times=2)
    shows(page, f"Its newest try is {task}.r1: done")
    assert page.run(COUNT, ".state.failed, main button") == 0
    page.show("tasks", "2 found", "retried")
    assert page.run(COUNT, ".state.failed") == 0
    page.show(f"task/{task}.r1", "Attempts")
    page.click("Retry")
    assert "has succeeded" in page.answer(is_yes=False)
    page.show("tasks", "2 found")
    assert set(node.states()) == {task, task + ".r1"}


def test_a_cancelled_job_is_not_drawn_as_failed(node, page):
    node.call("leoronic_map", "--no-wait", "--name", "cut", "sleep", "--", "60", "61")
    page.show("timeline")
    until("both have started", lambda: page.run(COUNT, "a.run") == 2)
    page.show("job/cut", "2 running")
    until("2 s have passed", lambda: re.search(r"([2-9]|\d\d)s so far", page.text()))
    page.click("Delete")
    page.answer(is_yes=True)
    shows(page, "cancelled today", "2 deleted")
    assert float(re.search(r"after ([\d.]+)s", page.text())[1]) >= 2
    until("the title", lambda: page.run("return document.title").startswith("Cancel"))
    page.show("task/" + node.rows()[0]["id"], "Attempts", "cancelled")
    page.show("timeline", "cut", "cancelled")
    assert [page.run(COUNT, "a.run-" + x) for x in ("failed", "cancelled")] == [0, 2]


def test_a_new_tab_can_change_things(node, page):
    task = node.add("false")
    node.wait(task)
    page.show("tasks", "1 found")
    (first,) = page.tabs()
    page.press("td.col-task a", modifiers=CTRL)
    until("a second tab", lambda: len(page.tabs()) == 2)
    page.switch_to(next(tab for tab in page.tabs() if tab != first))
    try:
        shows(page, "Attempts")
        page.click("Retry")
        until("it is retried", lambda: task + ".r1" in node.states())
    finally:
        page.devtools("Page.close")
        page.switch_to(first)


def test_all_tasks_can_be_searched_and_a_jobs_table_downloaded(node, page, address):
    values = [f"Photo-{number}" for number in range(250)]
    node.call("leoronic_map", "--name", "holiday", "echo {#}", "--", *values)
    node.call("leoronic_add", "--name", "unrelated", "true")
    page.show("tasks", "251 found")
    for text, count in ("holi", 250), ("photo-24", 11), ("holiday[Photo-7]", 1):
        page.type("#search", text)
        until(text, lambda: re.search(rf"\b{count} found", page.text()))  # noqa: B023
    page.show("job/holiday", "250 found; 1 to 100")
    for shown in "101 to 200", "201 to 250":
        page.click("Next")
        shows(page, shown)
    assert page.run(COUNT, "tbody tr") == 50 and "Photo-249" in page.text()
    page.type("#search", "photo-199")
    shows(page, "1 found")
    link = page.run("return document.querySelector('a[href$=csv]').href")
    rows = csv.DictReader(io.StringIO(request(link)[1]))
    assert [(row["value"], row["output"]) for row in rows] == [
        (value, str(number)) for number, value in enumerate(values, 1)
    ]
    assert request(address[0] + "api/table/nothing.csv")[0] == 400


def test_a_job_has_one_duration_and_the_browsers_time_zone(node, page):
    node.call("leoronic_map", "--name", "timed", "sleep", "--", "0.1", "0.2")
    lasted = re.search(r"lasted (\S+),", node.ask("why", "timed")[2].decode())[1]
    page.devtools("Emulation.setTimezoneOverride", timezoneId="Asia/Kathmandu")
    page.show("job/timed", "after " + lasted, "tasks by machine")
    rows = json.loads(node.call("leoronic_get_queue", "--json", "timed"))
    local = "return arguments[0].map((t) => new Date(1000 * t).toTimeString())"
    moments = [
        rows[0]["added"],
        *(row["finished"] for row in rows),
        rows[1]["finished"] + 30,
    ]
    allowed = {text[:5] for text in page.run(local, moments)}
    assert {*re.findall(r"\d\d:\d\d", page.text())} <= allowed
    assert "lasted" not in page.text()


def test_output_has_its_colours_and_is_followed(cluster, node, page):
    first = (
        r"printf '\e[1;31mred\e[0m \e[38;5;21mblue\e[m\e[K\e]0;title\a\n1%%\r99%%\n'"
    )
    wait = "until [ -e '%s' ]; do sleep 0.1; done" % cluster.ledger.gate
    task = node.add(f"{first}; seq 100; {wait}; seq 200000; echo last; sleep 60")
    page.show("task/" + task, "99\n100")
    text = "return document.getElementById('out').textContent"
    assert page.run(text).startswith("red blue\n99%\n1\n")
    colours = """return Array.from(document.querySelectorAll("#out span"),
        (span) => getComputedStyle(span).color)"""
    assert page.run(colours) == ["rgb(194, 47, 47)", "rgb(0, 0, 255)"]
    cluster.ledger.gate.touch()
    until("the end", lambda: page.run(text).endswith("200000\nlast\n"))
    below = """const box = document.getElementById("out");
        return box.scrollHeight - box.scrollTop - box.clientHeight"""
    assert page.run(below) < 2 and "only its end" in page.text()
    page.run("document.getElementById('out').scrollTop = 0")
    page.run("dispatchEvent(new Event('refresh'))")
    node.call("leoronic_cancel", task)
    shows(page, "cancelled")
    assert page.run(below) > 1000
    # So many words would hold up the check of the layout.
    page.show("tasks", "1 found")


def test_all_images_of_a_job_are_shown(node, page, width, tmp_path):
    line = f"for n in $(seq {{}}); do {GIF} >{{#}}-$n.gif; done"
    counts = ["0", *["1"] * 29, "101"]
    node.call("leoronic_map", "--name", "many", line, "--", *counts, cwd=tmp_path)
    page.show("job/many", "Show more images")
    assert page.run(COUNT, ".thumbs img") == 120
    page.press(".card > a")
    until("all 130", lambda: page.run(COUNT, ".thumbs img") == 130)
    assert "Show more images" not in page.text()


def test_long_words_are_wrapped(node, page):
    value, error = "v" * 120 + "END", "e" * 150 + "FIN"
    line = f"echo {error} >&2; false {{}}"
    node.ask("map", "--name", "j" * 64, line, "--", value)
    hidden = """return Array.from(document.querySelectorAll("main *"))
        .filter((x) => x.clientWidth && x.scrollWidth > x.clientWidth + 1)
        .filter((x) => !x.matches(".path")).map((x) => x.outerHTML)"""
    for view in "task/" + node.rows()[0]["id"], "tasks", "job/" + "j" * 64:
        page.show("nodes", "Processor")
        page.show(view, value, error)
        assert page.run(hidden) == [] and page.run(LAYOUT_FAULTS) == [], view


def test_it_says_what_has_stopped_and_marks_what_is_old(tmp_path_factory, width):
    with Cluster(2, first=97) as cluster:
        first, second = cluster.nodes
        address = first.call("leoronic_web").strip()
        with browser_at(address, tmp_path_factory) as page:
            page.set_viewport(width)
            line = cluster.ledger.task("far", gated=True)
            first.call("leoronic_add", "--name", "far", "--on", second.address, line)
            # A pause would requeue a run that is only being prepared.
            until("it has started", cluster.ledger.running)
            page.show("job/far", "1 running")
            first.call("leoronic_pause", second.address)
            shows(page, "1 paused")
            first.call("leoronic_resume", second.address)
            shows(page, "1 running")
            os.kill(second.pid, signal.SIGSTOP)  # as if its cable were pulled
            try:
                shows(page, "1 without contact", "no contact")
                assert page.run(COUNT, ".state.running") == 0
            finally:
                os.kill(second.pid, signal.SIGCONT)

            os.kill(first.pid, signal.SIGSTOP)
            try:
                shows(page, "is waiting for it", "What is shown below is from today")
            finally:
                os.kill(first.pid, signal.SIGCONT)
            until("it is current", lambda: page.run(COUNT, ".stale") == 0)

            for pid in processes_of(first.home):
                with open(f"/proc/{pid}/cmdline", "rb") as words:
                    if b"web.server" in words.read():
                        os.kill(pid, signal.SIGTERM)
            shows(page, "server has ended", "What is shown below is from today")
            assert "does not answer" not in page.text()
            assert page.run(COUNT, "main.stale") == 1 and page.run(LAYOUT_FAULTS) == []
