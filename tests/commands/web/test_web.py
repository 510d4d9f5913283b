"""The page in a real browser, on a real cluster, and the requests that it refuses."""

import json
import os
import re
import shutil
import subprocess
import threading
from functools import partial
from http.client import HTTPException
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from commands.web.access import new_ticket
from tests.support.browser import GIF, LAYOUT_FAULTS, browser_at, request
from tests.support.clusters.nodes import Cluster, Member, until
from tests.support.figures import within


@pytest.mark.slow
def test_a_failed_task_is_red_and_a_click_runs_it_again(cluster, browser):
    first = cluster.nodes[0]
    gate = cluster.ledger.gate
    first.add("test -e '%s'" % gate, name="red")
    first.wait("red")
    browser.show("now", "red", "failed on ", "3 nodes", "0 of 12 cores busy")
    browser.show("task/red", "Attempts")
    colour = "return getComputedStyle(document.querySelector('.state.failed'))"
    assert browser.run(colour + ".backgroundColor") == "rgb(214, 69, 69)"
    gate.write_text("")
    browser.click("Retry")
    until("the retry is done", lambda: first.states().get("red.r1") == "done")


@pytest.mark.slow
def test_a_click_on_retry_converts_no_file_twice(cluster, browser):
    first, gate = cluster.nodes[0], cluster.ledger.gate
    folder = first.top / "library"
    folder.mkdir()
    line = "echo end >>{}; test -e '%s' || test {} = good" % gate
    script = 'echo 1 | tee good >bad; leoronic_map --direct --name j "%s" -- good bad'
    assert first.sh(script % line, cwd=folder)[0] == 1
    gate.write_text("")
    browser.show("job/j", "Failures")
    browser.click("Retry failed")
    assert "bad is the partial result" in browser.notice()
    (folder / "bad").write_text("1\n")
    browser.click("Retry failed")
    until("all done", lambda: "2 done" in browser.text())
    assert [path.read_text() for path in folder.iterdir()] == ["1\nend\n"] * 2


@pytest.mark.slow
def test_output_is_shown_as_text_and_result_files_can_be_downloaded(
    cluster, browser, address
):
    script = "<script>document.title = 'evil'</script><img src=x onerror=alert(1)>"
    first = cluster.nodes[0]
    id_ = first.call("leoronic_add", 'echo "%s"; seq 3 > "a b"' % script).strip()
    first.wait(id_)
    browser.show("task/" + id_, script, "Result files")
    assert browser.run("return document.title").endswith("Leoronic")
    assert not browser.run("return document.querySelectorAll('main img').length")
    browser.click("Show")
    until(
        "the file is listed", lambda: "a b 6 bytes" in " ".join(browser.text().split())
    )
    assert request("%sapi/file/%s/a%%20b" % (address[0], id_)) == (200, "1\n2\n3\n")
    assert request("%sapi/file/%s/../../a" % (address[0], id_))[0] == 404


@pytest.mark.slow
def test_every_view_shows_its_tasks_and_nodes(cluster, browser):
    first = cluster.nodes[0]
    first.call("leoronic_map", "--name", "many", "echo {}", "--", *"abcde")
    first.add("sleep 30", name="before")
    first.add("true", "queue:done before", name="behind")
    browser.show("tasks//many", "5 found", "echo a")
    assert browser.run("return document.querySelectorAll('.squares .done').length") == 5
    browser.show("waits", "before", "behind")
    browser.show("timeline", "many", "no job", "node lost")
    colours = browser.run(
        "return Array.from(document.querySelectorAll('a.run'), "
        "bar => [bar.title.split(',')[0], bar.style.backgroundColor])"
    )
    (colour,) = {colour for name, colour in colours if name == "many"}
    assert [name for name, its in colours if its == colour] == ["many"] * 5
    browser.show("task/behind", "queue:done before", "not yet")
    first.add("true", name="huge", cores="999")
    first.add("true", "worker:tag nobody", name="lonely")
    browser.show("waits", "Cannot start", "huge", "lonely", "no node has 999")
    browser.show("nodes", "Processor", "%", "Memory", "Disk", "/s in")
    first.call("leoronic_del_task", "before", "behind", "huge", "lonely")


@pytest.mark.slow
def test_a_job_shows_failures_and_thumbnails_and_retries_them_all(cluster, browser):
    first, gate = cluster.nodes[0], cluster.nodes[0].top / "fixed"
    line = "test {} -lt 3 -o -e '%s' || { echo too big >&2; exit 1; }; " % gate
    line += GIF + " >{}.gif"
    assert first.ask("map", "--name", "pics", line, "--", *"1234")[0] == 1
    browser.show("jobs", "pics", "2 done", "2 failed on ")
    browser.show("job/pics", "too big")
    loaded = "return Array.from(document.images).filter(i => i.naturalWidth).length"
    until("two thumbnails", lambda: browser.run(loaded) == 2)
    gate.write_text("")
    browser.show("job/pics", "Failures")
    browser.click("Retry failed")
    until("all done", lambda: "4 done" in browser.text())
    until("all thumbnails", lambda: browser.run(loaded) == 4)
    browser.run("document.querySelector('.thumbs a').click()")
    until(
        "one is enlarged",
        lambda: "1.gif" in browser.text() and browser.run(loaded) == 1,
    )


@pytest.mark.slow
def test_top_and_the_page_follow_the_memory_of_a_task_on_another_node(cluster, browser):
    first, _, third = cluster.nodes
    gate = first.top / "grow"
    hold = "{ head -c %dM /dev/zero; %s; } | tail >/dev/null"  # tail keeps the line
    wait = "until [ -e '%s' ]; do sleep 0.2; done" % gate
    line = "%s; %s" % (hold % (100, wait), hold % (30, "sleep 600"))
    task = first.call("leoronic_add", "--on", third.address, line).strip()

    def shows(text, pattern, least):
        found = re.search(pattern, text)
        return found and least <= int(found[1]) < least + 20

    until("in top", lambda: shows(first.call("leoronic_top"), r"uses (\d+)M", 100))
    browser.show("task/" + task, "Memory now")
    until("on its page", lambda: shows(browser.text(), r"Memory now\s+(\d+)M", 100))
    gate.touch()
    browser.show("nodes", "Network")
    until("less, on its node", lambda: shows(browser.text(), r"/zero.*\s(\d+)M\n", 30))
    first.call("leoronic_del_task", task)


@pytest.mark.slow
def test_a_waiting_job_says_why_and_is_one_box_of_the_graph(cluster, browser, address):
    first = cluster.nodes[0]
    words = ["--no-wait", "--name", "big", "-c", "99", "echo {}", "--", *"abc"]
    first.call("leoronic_map", *words)
    first.call("leoronic_add", "--name", "then", "--after", "big", "echo then")
    browser.show("jobs", "echo", "no node has 99")
    waits = json.loads(request(address[0] + "api/waits")[1])
    ((waiting, awaited),) = waits["links"]
    assert waits["steps"][waiting] == ["then", "waiting", "echo then"]
    assert waits["steps"][awaited] == ["big", "waiting", "3 tasks"]
    assert len(waits["arrows"]) == 3
    first.call("leoronic_del_task", "--yes", "big", "then")


@pytest.mark.slow
def test_idle_nodes_say_why_and_long_names_are_shown_whole(cluster, browser):
    first = cluster.nodes[0]
    values = [f"{'a-long-folder/' * 4}IMG_{n}_final_version.jpg" for n in (1, 2)]
    first.call(
        "leoronic_map", "--no-wait", "--name", "wide", "-c", "99", "echo", "--", *values
    )
    for view in ("jobs", "nodes"):
        browser.show(view, "idle: it lacks the cores")
    browser.show("tasks/waiting", "2_final")
    assert all(value in browser.text() for value in values)
    first.call("leoronic_del_task", "wide")


@pytest.mark.slow
@pytest.mark.parametrize("width", [1280, 390])
def test_nothing_overflows_and_no_word_is_broken(cluster, browser, width):
    first, job = (
        cluster.nodes[0],
        "a-job-with-a-very-long-name-" + "x" * 30 + str(width),
    )
    command = "echo %s >&2; exit 1 # {}" % ("y" * 150)
    first.ask("map", "--name", job, command, "--", "some/long-path/" * 6)
    name = "an-id-that-is-long-" + "z" * 35 + str(width)
    running = first.add("sleep 60 # " + "w" * 200, name=name)
    waiting = first.add("true", "queue:done " + running)
    views = {
        "jobs": "cores busy",
        "finished": "with failures",
        "job/" + job: "Failures",
        "nodes": "Network",
        "tasks": "found",
        "task/" + running: "Attempts",
        "task/" + waiting: "not yet",
        "timeline": "node lost",
        "waits": "Waiting for other tasks",
        "add": "Drop files here",
    }
    browser.set_viewport(width)
    for view, text in views.items():
        browser.show(view, text)
        assert browser.run(LAYOUT_FAULTS) == [], view
    browser.set_viewport(1200)
    first.call("leoronic_del_task", waiting, running)


@pytest.mark.slow
def test_a_refresh_keeps_the_selection_the_focus_and_typed_text(cluster, browser):
    first = cluster.nodes[0]
    first.wait(first.add("echo select me"))
    browser.show("tasks", "echo select me")
    browser.run("const s = document.getElementById('search'); s.focus(); s.value = 'x'")
    first.add("echo newer")
    until("a refresh", lambda: "echo newer" in browser.text())
    focused = "return [document.activeElement.id, document.activeElement.value]"
    assert browser.run(focused) == ["search", "x"]
    browser.run(
        "getSelection().selectAllChildren(Array.from(document.querySelectorAll('code'))"
        ".find(code => code.textContent === 'echo select me'))"
    )
    first.add("echo newest")
    until("a refresh", lambda: "echo newest" in browser.text())
    assert browser.run("return String(getSelection())") == "echo select me"
    browser.run("getSelection().removeAllRanges()")


@pytest.mark.slow
def test_pause_really_pauses_a_node(cluster, browser):
    def states():
        return sorted(row["state"] for row in cluster.nodes[1].members().values())

    browser.show("nodes", "Pause")
    browser.click("Pause")
    until("paused", lambda: states() == ["paused", "ready", "ready"])
    browser.show("nodes", "Paused: a user asked", "Resume")
    browser.click("Resume")
    until("resumed", lambda: states() == ["ready"] * 3)


@pytest.mark.slow
def test_delete_asks_first(cluster, browser):
    first = cluster.nodes[0]
    first.add("sleep 60", name="precious")
    browser.show("task/precious", "precious", "Attempts", "running")
    browser.click("Delete")
    assert "precious, added by " in browser.answer(is_yes=False)
    browser.show("tasks", "precious")
    assert first.state("precious") == "running"
    browser.show("task/precious", "Attempts")
    browser.click("Delete")
    browser.answer(is_yes=True)
    until("deleted", lambda: first.state("precious") == "deleted")


@pytest.mark.slow
def test_running_jobs_and_all_nodes_fit_one_screen_and_delete_names_the_owner(
    cluster, browser, address
):
    names = ["wide1", "wide2", "wide3"]
    for node, name in zip(cluster.nodes, names):
        node.call("leoronic_add", "--name", name, "sleep 600")
    browser.show("jobs", *names, "3 of 12 cores busy", "working directory")
    bottom = "return document.getElementById(arguments[0]).getBoundingClientRect()"
    for width in (390, 1280):
        browser.set_viewport(width, 700)
        for part in ("unfinished", "machines"):
            assert browser.run(bottom + ".bottom + scrollY", part) <= 700
    owner = json.loads(request(address[0] + "api/job/wide2")[1])["owner"]
    assert owner.endswith(cluster.nodes[1].address)
    browser.show("job/wide2", "Download the whole table")
    browser.click("Delete")
    assert "wide2, added by " + owner in browser.answer(is_yes=False)
    cluster.nodes[0].call("leoronic_del_task", "--yes", *names)


@pytest.mark.slow
def test_the_title_of_a_hidden_tab_follows_a_job(cluster, browser):
    def has_title(start):
        return browser.run("return document.title").startswith(start)

    first, gate = cluster.nodes[0], cluster.nodes[0].top / "title"
    hide = "Object.defineProperty(document, 'hidden', {value: 1, configurable: true})"
    line = "[ {} = 1 ] && exit; until [ -e '%s' ]; do sleep 0.1; done; false" % gate
    browser.run(hide)
    try:
        first.call("leoronic_map", "--no-wait", "--name", "half", line, "--", "1", "2")
        until("progress", lambda: has_title("50% half"))
        gate.touch()
        until("the outcome", lambda: has_title("1 failed: half"))
    finally:
        browser.run("delete document.hidden")


@pytest.mark.slow
def test_dropped_files_become_the_inputs_of_a_job(cluster, browser):
    browser.show("add", "Drop files here")
    script = """const bag = new DataTransfer();
    for (const name of ["a b.txt", "c.txt"]) bag.items.add(new File([name], name));
    const drop = new DragEvent("drop", {dataTransfer: bag, bubbles: true});
    document.querySelector(".drop").dispatchEvent(drop);
    document.getElementById("command").value = "tr a-z A-Z < {} > {.}.up";
    document.getElementById("name").value = "dropped";
    document.getElementById("go").click();"""
    browser.run(script)
    until("both are done", lambda: "2 done" in browser.text())
    folder = cluster.nodes[0].top / "leoronic-page" / "dropped"
    until(
        "both are delivered",
        lambda: (folder / "a b.up").exists() and (folder / "c.up").exists(),
    )
    assert (folder / "a b.up").read_text() == "A B.TXT"


@pytest.fixture
def picture(cluster, browser, address):
    """A task with an image. Afterwards the browser returns to the page."""
    first = cluster.nodes[0]
    task = first.call("leoronic_add", GIF + " >one.gif").strip()
    first.wait(task)
    yield task
    browser.open("?key=".join(address))


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--lan",)])
def test_a_ticket_opens_the_page_and_its_links_carry_no_key_that_can_change_things(
    cluster, browser, picture, options
):
    printed = cluster.nodes[0].call("leoronic_web", *options).strip()
    port, key = re.fullmatch(r".*:(\d+)/\?key=(.*)", printed).groups()
    url = "http://127.0.0.1:%s/" % port
    browser.run("localStorage.clear()")
    browser.open("%s?ticket=%s#task/%s/files" % (url, new_ticket(key), picture))
    until("the image", lambda: browser.run("return document.images[0]?.naturalWidth"))
    assert browser.run("return localStorage.getItem('key')") == key
    assert browser.run("return location.search") == ""
    assert (key in browser.run("return document.body.innerHTML")) == bool(options)


@pytest.mark.slow
def test_a_page_of_another_origin_can_embed_nothing(
    browser, address, picture, tmp_path
):
    (tmp_path / "index.html").write_text("<p>another site")
    handler = partial(SimpleHTTPRequestHandler, directory=str(tmp_path))
    embed = """const [url, task] = arguments;
    const load = (tag, values) => new Promise((done) => document.body.append(
        Object.assign(document.createElement(tag), values,
            { onload: () => done("loaded"), onerror: () => done("refused") })));
    return Promise.all([
        load("img", { src: `${url}api/image/${task}/one.gif` }),
        load("link", { rel: "stylesheet", href: url + "page/page.css" }),
        load("script", { src: url + "page/format.js" }),
        fetch(url + "api/now", { mode: "no-cors" })
            .then(() => "loaded", () => "refused"),
    ]);"""
    assert browser.run(embed, address[0], picture) == ["loaded"] * 4
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        browser.open("http://127.0.0.1:%d/" % site.server_port)
        site.shutdown()
    assert browser.run(embed, address[0], picture) == ["refused"] * 4
    browser.run("location = arguments[0]", address[0])
    until("a link leads to the page", lambda: "3 nodes" in browser.text())


@pytest.mark.medium
def test_requests_without_the_right_host_or_key_are_refused(cluster, address):
    url, key = address
    port = url.split(":")[2].strip("/")
    first = cluster.nodes[0]
    first.add("exit 1", name="bad")
    first.wait("bad")
    assert request(url + "api/nodes", Host="evil.example:" + port)[0] == 403
    assert request(url + "api/do", ["retry", "bad"])[0] == 403
    assert request(url + "api/do", ["retry", "bad"], X_Leoronic_Key="0" * 24)[0] == 403
    assert request(url + "api/do", ["stop", "all"], X_Leoronic_Key=key)[0] == 400
    assert "bad.r1" not in first.states()
    assert request(url + "api/do", ["retry", "bad"], X_Leoronic_Key=key)[0] == 200
    assert json.loads(request(url + "api/task/bad")[1])["state"] == "failed"
    assert request(url + "api/files/%2e%2e")[0] == 400  # not the folder above
    assert 'leoronic_tasks{state="failed"}' in request(url + "metrics")[1]

    assert first.call("leoronic_web").strip() == "?key=".join(address)
    seen, _, key = first.call("leoronic_web", "--lan").strip().partition("?key=")
    assert seen.startswith("http://%s:" % first.address)
    assert request(seen + "api/nodes")[0] == 403
    assert request(seen + "api/nodes?key=" + key)[0] == 200
    assert request(seen + "api/do", ["retry", "bad"], X_Leoronic_Key=key)[0] == 403


@pytest.mark.medium
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another user")
def test_another_user_of_this_machine_sees_nothing(address):
    port = address[0].split(":")[2].strip("/")
    look = r"""exec 3<>/dev/tcp/127.0.0.1/%s; head -1 <&3 & printf "GET """ % port
    look += r"""/metrics HTTP/1.0\r\nHost: localhost\r\n\r\n" >&3; wait"""
    for user, code in (("0", b" 200 "), ("65534", b" 403 ")):
        words = ["setpriv", "--reuid=" + user, "bash", "-c", look]
        assert code in subprocess.check_output(words)


@pytest.mark.slow
def test_the_metrics_token_outlasts_a_restart_and_opens_nothing_else():
    with Member() as node:
        config = node.call("leoronic_web", "--lan", "--metrics")
        token, target = re.findall(r'"(.*)"', config)
        url, bearer = "http://%s/" % target, {"Authorization": "Bearer " + token}

        def scrape():
            try:
                return request(url + "metrics", **bearer)
            except (OSError, HTTPException):
                return 0, ""

        assert request(url + "metrics")[0] == 403
        assert request(url + "api/nodes", **bearer)[0] == 403
        node.stop()
        until("the server ends", lambda: scrape()[0] == 0)
        node.start()
        until("the server is back", lambda: scrape()[0] == 200)
        text = scrape()[1]
        assert text.count("# HELP") == text.count("# TYPE") == 6
        if shutil.which("promtool"):
            subprocess.run(
                ["promtool", "check", "metrics"], input=text.encode(), check=True
            )
            check = ["promtool", "check", "config", "/dev/stdin"]
            subprocess.run(check, input=config.encode(), check=True)
        node.call("leoronic_web", "--no-metrics")
        assert scrape()[0] == 403


@pytest.mark.extra
def test_a_long_queue_does_not_slow_down_the_page(cluster, address):
    cluster.nodes[1].add_all(["true"] * 20000, "worker:tag nobody")
    until("known", lambda: '"waiting": 200' in request(address[0] + "api/now")[1])
    with within(1, "the page lists 50 of 20,000 tasks", slack_s=0):
        found = json.loads(request(address[0] + "api/tasks?state=waiting&most=50")[1])
    assert (found["count"], len(found["tasks"])) == (20000, 50)
    cluster.nodes[1].call("leoronic_del_task", "--yes", "all", timeout=60.0)


@pytest.mark.slow
def test_a_killed_node_is_lost_and_the_page_says_where_to_continue(tmp_path_factory):
    with Cluster(3, first=91) as cluster:
        first, _, third = cluster.nodes
        with browser_at(
            first.call("leoronic_web").strip(), tmp_path_factory
        ) as browser:
            browser.show("now", "3 nodes")
            third.kill9()
            until("lost", lambda: "lost" in browser.text())
            first.stop()
            until(
                "gone", lambda: 'To continue, run "leoronic web" on' in browser.text()
            )
            assert "@127.0.0.92" in browser.text()


@pytest.mark.slow
def test_a_finished_job_has_its_report_and_its_whole_name(cluster, browser):
    name = "thumbnails-of-the-summer"
    cluster.nodes[0].call("leoronic_map", "--name", name, "true {}", "--", "1", "2")
    browser.set_viewport(1280)
    browser.show("job/" + name, "command: true {}", "tasks by machine")
    cut = """return [...document.querySelectorAll(arguments[0])]
        .filter((x) => x.scrollWidth > x.clientWidth).map((x) => x.textContent)"""
    for view, text, cells in (
        ("jobs", "Finished", ".past > :first-child"),
        ("tasks", "Command", "td.col-task, .col-task .cut, .col-node .cut"),
        ("timeline", "requeued", ".track .cut"),
    ):
        browser.show(view, text)
        assert browser.run(cut, cells) == []


@pytest.mark.slow
def test_the_report_on_a_large_job_follows_its_view(cluster, browser):
    cluster.nodes[0].sh("seq 2001 | leoronic_map --name many 'true {}'", timeout=120)
    browser.show("job/many", "many has 2001 tasks: 2001 done", "tasks by machine")
