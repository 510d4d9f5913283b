"""A job as a table, its one duration, and a retry with new limits, on real nodes."""

import csv
import io
import json
import os
import re
import time

import pytest

from commands.tasks.task_rows import FIELDS
from tests.support.browser import request
from tests.support.clusters.nodes import Cluster, Member
from tests.support.helpers import until

pytestmark = pytest.mark.medium
VALUES = ["b", "a,1", 'say "x"', "=1+1", "-0.5", "two\nlines", "é", "bad"]


@pytest.fixture(scope="module")
def node():
    with Member(env={"LEORONIC_CORES": "2"}) as member:
        line = "echo {}; [ {} != bad ] || { echo no >&2; exit 3; }"
        assert member.ask("map", "--name", "sweep", line, "--", *VALUES)[0] == 1
        member.call("leoronic_map", "--name", "failed", "true", "--", "other")
        yield member


def table(data):
    return list(csv.DictReader(io.StringIO(os.fsdecode(data), newline="")))


def test_a_job_has_one_row_for_each_value_in_their_order(node):
    node.ask("retry", "sweep")
    node.ask("wait", "sweep")
    rows = json.loads(node.call("leoronic_get_queue", "--json", "sweep"))
    assert [row["value"] for row in rows] == VALUES
    assert [row["exit"] for row in rows] == [0] * 7 + [3]
    assert ".r" in rows[-1]["id"] and all(0 <= row["duration"] < 60 for row in rows)
    cells = table(node.ask("get_queue", "sweep", "--csv")[1])
    assert [row["id"] for row in cells] == [row["id"] for row in rows]
    heading, *lines = node.call("leoronic_get_queue", "sweep").splitlines()
    assert heading.split() == "VALUE STATE EXIT NODE START TIME ID REASON".split()
    assert re.fullmatch(
        r"bad +failed +3 +\S+ +[-\d]+T[:\d]+ +[.\d]+s +\S+ +no", lines[-1]
    )
    assert len(lines) == len(VALUES)


def test_the_name_of_a_state_wins_and_may_follow_a_job(node):
    def values(*words):
        rows = json.loads(node.call("leoronic_get_queue", "--json", *words))
        return {row["value"] for row in rows}

    assert "other" not in values("failed") and values("sweep", "failed") == {"bad"}
    assert values("failed", "all") == {"other"}
    code, _, err = node.ask("get_queue", "swee")
    assert code == 2 and b"Did you mean sweep" in err


def test_jobs_shows_one_job(node):
    (job,) = json.loads(node.call("leoronic_jobs", "--json", "sweep"))
    assert (job["name"], job["done"], job["failed"]) == ("sweep", 7, 1)
    assert len(node.call("leoronic_jobs", "failed").splitlines()) == 2
    code, _, err = node.ask("jobs", "nothing")
    assert code == 1 and b"there is no job nothing" in err


def test_the_outputs_are_a_last_column_that_stays_text(node):
    rows = table(node.ask("logs", "--csv", "sweep")[1])
    assert list(rows[0]) == [*FIELDS, "output"]
    texts = ["'=1+1" if value == "=1+1" else value for value in VALUES]
    assert [row["value"] for row in rows] == [row["output"] for row in rows] == texts
    rows = json.loads(node.call("leoronic_logs", "--json", "sweep"))
    assert [row.pop("output") for row in rows] == [value + "\n" for value in VALUES]
    assert rows == json.loads(node.call("leoronic_get_queue", "--json", "sweep"))
    errors = table(node.ask("logs", "--stderr", "--csv", "sweep")[1])
    assert [row["output"] for row in errors] == [""] * 7 + ["no"]


def test_large_binary_and_absent_outputs_keep_the_table_whole(node, tmp_path):
    outputs = {
        "large": 'é"\n'.encode() * 700_000 + b".",
        "binary": bytes(range(1, 256)),
    }
    for name, data in outputs.items():
        (tmp_path / name).write_bytes(data)
    node.call("leoronic_map", "--name", "odd", "cat", "--", *outputs, cwd=tmp_path)
    limit = csv.field_size_limit(1 << 30)
    for rows in (
        json.loads(node.call("leoronic_logs", "--json", "odd")),
        table(node.ask("logs", "--csv", "odd")[1]),
    ):
        assert [os.fsencode(row["output"]) for row in rows] == list(outputs.values())
    csv.field_size_limit(limit)
    node.call("leoronic_add", "--name", "later", "--at", "+1h", "echo x")
    (row,) = json.loads(node.call("leoronic_logs", "--json", "later"))
    assert (row["state"], row["output"], row["duration"]) == ("waiting", None, None)
    node.call("leoronic_cancel", "later")
    node.call("leoronic_add", "--name", "soon", "sleep 0.3; echo x")
    assert table(node.ask("logs", "--follow", "--csv", "soon")[1])[0]["output"] == "x"


@pytest.mark.parametrize("verb", ["map", "why"])
def test_the_advised_retry_after_a_timeout_succeeds(node, verb, tmp_path):
    name = "slow-" + verb
    words = "--name", name, "--timeout", "0.2", "sleep", "--", "0.5", "0"
    said = node.ask("map", *words, cwd=tmp_path)[2]
    said = node.ask("why", name)[2] if verb == "why" else said
    advised = re.search(r"leoronic_retry .*", said.decode())[0]
    assert node.sh(f"{advised} && leoronic_wait {name}")[0] == 0


def test_a_retry_changes_only_the_limits_that_it_is_given(node):
    words = "--name", "limits", "-m", "2M", "--timeout", "9", "--priority", "4", "false"
    node.ask("run", *words)
    assert node.ask("retry", "--timeout", "soon", "limits")[0] == 2
    assert node.ask("retry", "--on", "old2", "limits")[0] == 2
    task = node.call("leoronic_retry", "limits", "-c2", "--timeout=0", "--retries", "1")
    node.wait(task.strip())
    row = node.row(task.strip())
    limits = [row[name] for name in "cores memory timeout priority attempt".split()]
    assert limits == [2, 2 << 20, None, 4, 2]


def job_of(node, name):
    url = node.call("leoronic_web").partition("?")[0]
    return json.loads(request(f"{url}api/job/{name}")[1])


def test_a_cancelled_job_ends_when_it_is_cancelled(node):
    node.call("leoronic_add", "--name", "never", "--at", "+1h", "true")
    before = time.time()
    node.call("leoronic_cancel", "never")
    job = job_of(node, "never")
    assert job["added"] < before <= job["finished"] <= time.time()


def test_every_node_has_the_same_duration_also_after_a_restart(tmp_path):
    with Cluster(2, first=61) as cluster:
        first, second = cluster.nodes
        words = "--name", "j", "--on", second.address, "sleep 0.3; touch {}", "--", "a"
        first.call("leoronic_map", *words, cwd=tmp_path)
        job = job_of(first, "j")
        assert job["finished"] >= (tmp_path / "a").stat().st_ctime
        assert f"lasted {job['duration_text']}," in first.ask("why", "j")[2].decode()
        until("it is known", lambda: job_of(second, "j")["finished"] == job["finished"])
        first.restart()
        for node in cluster.nodes:
            (listed,) = json.loads(node.call("leoronic_jobs", "--json", "j"))
            assert listed["duration"] == job["duration"]


def test_with_the_caller_off_a_job_ends_and_its_table_names_what_it_lacks(tmp_path):
    with Cluster(2, first=63) as cluster:
        first, second = cluster.nodes
        words = "--name", "home", "--on", first.address, "seq", "--", "30000"
        first.call("leoronic_map", *words, cwd=tmp_path)
        first.call("leoronic_add", "--name", "later", "--at", "+1h", "true")
        first.stop()
        until("it has left", lambda: second.ready() == [second.address])
        code, out, err = second.ask("logs", "--json", "home")
        assert (code, json.loads(out)[0]["output"]) == (1, None) and b"30000" in err
        before = time.time()
        second.call("leoronic_cancel", "later")
        assert job_of(second, "later")["finished"] >= before
