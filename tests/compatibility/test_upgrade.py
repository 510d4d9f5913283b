"""State that a release stored opens whole, and clusters are upgraded node by node.

The releases themselves write the state (support/versions/releases.py). Crashes in a
migration, damage and large queues are in node/store/test_migrations.py; maps, chains
and named pools in test_upgraded_jobs.py; jobs in views in test_upgraded_views.py.
"""

import signal
import subprocess

import pytest

from node.version import FORMAT
from tests.support.clusters.nodes import Cluster, Member, await_component, await_equal
from tests.support.helpers import CHECKOUT, until
from tests.support.tiers import extra
from tests.support.versions.released_state import INPUT, fill, upgrade
from tests.support.versions.releases import (
    RELEASES,
    SINCE_1_2,
    checkout,
    ends_in_ci,
    newest_in_ci,
)

LONG_LIST = 1200  # format 1 wrote a list of over 1,000 tasks in several parts
DEFAULT_HOME = {"LEORONIC_HOME": ""}

each_release = pytest.mark.parametrize(
    "release", ends_in_ci(RELEASES, 2), ids=lambda r: r.commit
)
since_the_short_way = pytest.mark.parametrize(
    "commit", ends_in_ci([r.commit for r in RELEASES[1:]])
)
# Only the first release had another default place, so for the others it is a variant.
each_release_and_place = pytest.mark.parametrize(
    "release, env",
    [
        *(pytest.param(r, DEFAULT_HOME, id=f"default-{r.commit}") for r in RELEASES),
        pytest.param(RELEASES[0], {}, id=f"set-{RELEASES[0].commit}"),
        *(extra(r, {}, id=f"set-{r.commit}") for r in RELEASES[1:]),
    ],
)


class Ghost(Member):
    """A ghost that can be started from any release."""

    def command(self):
        return [self.env["LEORONIC_PYTHON"], str(self.program / "ghost.py")]

    def is_ready(self):
        return " is ready" in self.printed()


def refusal(node, program):
    """Start a version that must refuse to run; return its exit code and message."""
    done = subprocess.run(
        ["bash", str(program / "leoronic")],
        cwd=str(node.directory),
        env=node.env,
        capture_output=True,
        timeout=60,
    )
    return done.returncode, done.stderr.decode()


def snapshot(folder, ignored=()):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {path: path.read_bytes() for path in files if path.name not in ignored}


def everything(node):
    """Return the queue, and the outputs of each finished task."""
    rows = node.rows()
    finished = [row["id"] for row in rows if row["state"] in ("done", "failed")]
    outputs = {i: (node.output(i), node.output(i, "--stderr")) for i in finished}
    return rows, outputs


def assert_unchanged(node, before):
    """Compare with a release's `everything`; fields may have been added since."""
    (old_rows, old_outputs), (rows, outputs) = before, everything(node)
    assert [{name: row[name] for name in old_rows[0]} for row in rows] == old_rows
    assert outputs == old_outputs


@pytest.mark.slow
@each_release_and_place
def test_everything_that_a_release_stored_is_there_after_an_upgrade(release, env):
    with Member(program=checkout(release.commit), env=env) as node:
        copy, kept, last = fill(node)
        node.add_all(["echo %d" % n for n in range(LONG_LIST)], "worker:tag never")
        before = everything(node)
        # After a kill, the latest changes are still in SQLite's log.
        upgrade(node, signal.SIGKILL)
        assert_unchanged(node, before)
        assert "damaged" not in node.printed() and "a copy" not in node.printed()
        node.restart()
        assert "upgraded" not in node.printed()
        assert_unchanged(node, before)

        assert node.add("seq 40000", name="large") == "large"  # the same task
        assert (
            node.ask("add_task", *"1K 1 1K true".split(), "", "", "seq 1", "large")[0]
            == 2
        )
        assert len(node.rows()) == len(before[0])
        assert len(node.call("leoronic_retry", "all").split()) == 1  # not `flaky` again

        node.call("leoronic_add_tag", "go")
        assert node.wait(copy, kept, last) == 0
        assert node.output(copy) == INPUT
        assert node.output(kept) == b"under its own name\n"


@pytest.mark.slow
@since_the_short_way
def test_tasks_of_the_short_way_deliver_their_results_after_an_upgrade(commit):
    with Member(program=checkout(commit)) as node:
        here = node.top / "caller"
        (here / "data").mkdir(parents=True)
        (here / "data" / "in.bin").write_bytes(INPUT)
        node.call("leoronic_add_tag", "go")
        node.call("leoronic_drain")
        words = ["--name", "job", "--on", "go", "cp data/in.bin data/out.bin"]
        node.call("leoronic_add", *words, cwd=here)
        upgrade(node)
        node.call("leoronic_add_tag", "go")
        assert node.ask("wait", "--timeout", "40", "job")[0] == 0
        assert (here / "data" / "out.bin").read_bytes() == INPUT


@pytest.mark.slow
@pytest.mark.parametrize("release", ends_in_ci(SINCE_1_2), ids="{0.commit}".format)
def test_a_map_is_resumed_and_retried_with_its_variables_and_files(release):
    line = "leoronic_map --name job --env N=5 'cat {}; echo $N; test {} = a' -- a b"
    with Member(program=checkout(release.commit)) as node:
        assert node.sh("echo A >a; echo B >b; " + line)[:2] == (1, b"A\n5\nB\n5\n")
        upgrade(node)
        assert (node.home / "format").read_text() == "%d\n" % FORMAT
        (retried,) = node.call("leoronic_retry", "job").split()
        assert node.wait(retried) == 1 and node.output(retried) == b"B\n5\n"
        code, out, err = node.sh(line.replace("--name", "--resume --name"))
        assert (code, out) == (1, b"B\n5\n") and b"skipping 1 value" in err


@pytest.mark.slow
@since_the_short_way
def test_a_result_that_was_not_delivered_before_the_upgrade_is_delivered_after_it(
    commit,
):
    cluster = Cluster(2)
    home, worker = cluster.nodes
    home.program = worker.program = checkout(commit)
    worker.env["LEORONIC_TAGS"] = "far"
    with cluster:
        command = cluster.ledger.task("t", gated=True) + "; seq 50000 >result"
        task = home.call("leoronic_add", "--on", "far", command).strip()
        until("it runs", cluster.ledger.running)
        home.stop()
        cluster.ledger.open_gate()
        until("it is done", lambda: worker.state(task) == "done")
        upgrade(worker)
        upgrade(home)
        assert home.wait(task) == 0
        result = home.directory / "result"
        until("it is delivered", result.exists)
        assert result.read_text().split() == [str(n) for n in range(1, 50001)]
        cluster.ledger.check(["t"])


@pytest.fixture
def old_cluster(release):
    """Return a function that starts comrades and one ghost of the release."""
    made = []

    def start(count, env):
        cluster = Cluster(count, env=env)
        made.append(cluster)
        ghost = cluster.node("127.0.0.31", Ghost, {"LEORONIC_TAGS": "ghost"})
        for node in cluster.all:
            node.program = checkout(release.commit)
        cluster.start()
        ghost.start()
        return cluster, ghost

    yield start
    for cluster in made:
        for node in cluster.all:
            print(node.told() if node.log.exists() else "")
        cluster.close()


@pytest.mark.slow
@pytest.mark.parametrize("env", [DEFAULT_HOME, extra({})], ids=["default", "set"])
@each_release
def test_a_result_that_a_ghost_could_not_report_survives_its_upgrade(old_cluster, env):
    cluster, ghost = old_cluster(1, env)
    (comrade,), ledger = cluster.nodes, cluster.ledger
    command = ledger.task("t", gated=True) + "; seq 40000; echo small >&2"
    task = comrade.add(command, "worker:tag ghost")
    until("it runs", ledger.running)
    comrade.kill9()
    ledger.open_gate()

    def is_on_the_ghosts_disk():
        logs = ghost.top.rglob("db-wal")
        return any(b'"exit":0' in log.read_bytes() for log in logs)

    until("the ghost has stored the end", is_on_the_ghosts_disk)
    ghost.stop()
    ghost.program = CHECKOUT
    upgrade(comrade)
    ghost.start()
    assert comrade.wait(task) == 0
    assert comrade.output(task).split() == [b"%d" % n for n in range(1, 40001)]
    assert comrade.output(task, "--stderr") == b"small\n"
    ledger.check(["t"])


@pytest.mark.slow
@pytest.mark.parametrize("release", newest_in_ci(RELEASES), ids=lambda r: r.commit)
def test_a_cluster_that_is_upgraded_one_machine_at_a_time_loses_nothing(old_cluster):
    cluster, ghost = old_cluster(3, DEFAULT_HOME)
    nodes, ledger = cluster.nodes, cluster.ledger
    first, second, third = nodes
    (first.top / "in.bin").write_bytes(INPUT)
    finished = [second.add("seq 40000", name="large"), third.add("echo small")]
    assert first.wait(*finished) == 0
    waiting = {
        name: first.add(
            ledger.task(name) + "; cat in.bin",
            "worker:tag " + tag,
            "in.bin",
            cwd=first.top,
        )
        for name, tag in [("a", "go"), ("b", "go"), ("c", "later")]
    }
    running = second.add(ledger.task("r", gated=True), "worker:tag ghost")
    until("it runs", ledger.running)
    await_equal(nodes)

    added = []
    for node in nodes:
        upgrade(node)
        # Both halves of a mixed cluster keep accepting work.
        added += [n.add("echo from %s" % n.address, "worker:tag go") for n in nodes]
    ghost.env["LEORONIC_TAGS"] = "ghost later"
    upgrade(ghost)
    await_component([*nodes, ghost])
    ledger.open_gate()
    third.call("leoronic_add_tag", "go")
    tasks = [*finished, *waiting.values(), running, *added]
    assert first.wait(*tasks) == 0
    rows = await_equal(nodes)
    assert sorted(row["id"] for row in rows) == sorted(tasks)
    assert len(third.output("large").split()) == 40000
    assert all(second.output(task) == INPUT for task in waiting.values())
    ledger.check(["a", "b", "c", "r"], extra=["r"])  # Its ghost was stopped.


@pytest.mark.slow
def test_a_queue_that_da2bdfe_set_aside_is_recovered_beside_its_own_tasks():
    with Member(program=checkout("aaea8d9")) as node:
        fill(node)
        rows, outputs = everything(node)
        node.stop()
        node.program = checkout("da2bdfe")
        node.start()
        assert "damaged" in node.printed() and not node.rows()
        newer = node.add("echo newer")
        assert node.wait(newer) == 0
        upgrade(node)
        assert "upgraded %d tasks" % len(rows) in node.printed()
        # da2bdfe has deleted their files.
        assert "2 of these tasks cannot start" in node.printed()
        assert node.output(newer) == b"newer\n"
        assert node.states() == {newer: "done", **{r["id"]: r["state"] for r in rows}}
        assert everything(node)[1].items() >= outputs.items()
        assert not list(node.home.glob("damaged-*"))


@pytest.mark.slow
def test_the_directories_of_both_releases_at_their_default_places_are_merged():
    with Member(program=checkout("aaea8d9"), env=DEFAULT_HOME) as node:
        copy, _, _ = fill(node)
        states = node.states()
        node.stop()
        node.program = checkout("da2bdfe")
        node.start()
        newer = node.add("echo newer", "worker:tag go")
        upgrade(node)
        assert node.states() == {newer: "waiting", **states}
        node.call("leoronic_add_tag", "go")
        assert node.wait(copy, newer) == 0 and node.output(copy) == INPUT


@pytest.mark.slow
@each_release
def test_a_release_that_still_runs_at_its_default_place_is_not_disturbed(release):
    with Member(program=checkout(release.commit), env=DEFAULT_HOME) as node:
        task = node.add("echo hi", "worker:tag never")
        code, message = refusal(node, CHECKOUT)
        assert code == 100 and "process %d" % node.pid in message
        upgrade(node)
        assert node.states() == {task: "waiting"}


@pytest.mark.slow
@each_release
def test_a_release_that_is_started_on_current_state_changes_nothing(release):
    with Member() as node:
        fill(node)
        before = everything(node)
        node.stop()
        files = snapshot(node.home, ignored=("lock", "db-wal"))
        code, message = refusal(node, checkout(release.commit))
        assert code in (100, 111), message
        assert release.format == 1 or "a newer Leoronic" in message
        assert snapshot(node.home, ignored=("lock", "db-wal")) == files
        node.start()
        assert_unchanged(node, before)


@pytest.mark.medium
@pytest.mark.parametrize(
    "number, message",
    [(FORMAT + 1, "written by a newer Leoronic"), ("x", "should hold a number")],
)
def test_an_unknown_format_is_refused_untouched(number, message):
    with Member() as node:
        node.add("true", "worker:tag never")
        node.stop()
        assert (node.home / "format").read_text() == "%d\n" % FORMAT
        (node.home / "format").write_text("%s\n" % number)
        files = snapshot(node.home)
        code, err = refusal(node, CHECKOUT)
        assert code == 111 and message in err and "Nothing was changed" in err
        assert snapshot(node.home) == files
