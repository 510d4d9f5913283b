"""`leoronic update` on real nodes, each with a folder of its own."""

import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from shlex import quote

import pytest

from node import program, update
from node.update.replacing import marked_lines, replace, with_marked_lines
from node.update.sources import Sources
from node.version import VERSION
from tests.support.clusters.nodes import Cluster, Member
from tests.support.helpers import CHECKOUT, copy_program, until
from tests.support.tiers import extra
from tests.support.versions.releases import V1_2, V1_6, checkout
from tests.support.versions.updates import (
    Ghost,
    adding,
    append,
    archive_of,
    edit,
    files_of,
    give_release,
    newer_version,
    order_update,
)

pytestmark = pytest.mark.timeout(300)
OWN_LINES = b"\tgreet() {\n\t\tleoronic_add_tag mine\n}\n\tgreet\n"
# Appended to comrade.py: on one node, it wrecks the real state and then fails.
BAD_MIGRATION = """
import os, shutil
if os.environ["LEORONIC_ADDRESS"] == "%s":
    shutil.rmtree(os.environ["LEORONIC_HOME"] + "/queue")
    open(os.environ["LEORONIC_HOME"] + "/format", "w").write("99")
    raise ValueError("the migration went wrong")
"""
POOL_SCRIPT = """
from leoronic import Cluster

with Cluster() as pool:
    print(list(pool.map(lambda n: n * n, [1, 2, 3])))
"""


def mark(folder, lines):
    launcher = folder / "leoronic"
    launcher.write_bytes(with_marked_lines(launcher.read_bytes(), lines))


@pytest.fixture
def new(tmp_path):
    folder = newer_version(tmp_path / "new version")
    mark(folder, b"\tleoronic_add_tag theirs\n")
    return folder


def with_own_folders(cluster):
    for node in cluster.all:
        node.program = copy_program(node.top / "program")
    return cluster


def is_new(comrade):
    return comrade.members()[comrade.address]["version"] == "9.9"


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("is_repeated", [False, extra(True)], ids=["once", "twice"])
def test_a_running_cluster_of_the_release_is_updated_with_its_ghost(is_repeated):
    cluster = Cluster(2, env={"LEORONIC_CORES": "1"})
    ghost, first = cluster.node("127.0.0.31", kind=Ghost), cluster.nodes[0]
    for node in cluster.all:
        give_release(node, V1_6)
    (first.program / "commands/mine.py").write_text("mine")
    expected = set(program.list_files())
    with cluster:
        ghost.start()
        line = cluster.ledger.task("t{}", gated=True) + "; echo {} >{}.out"
        first.call("leoronic_map", "--no-wait", "--name", "job", line, "--", *"12345")
        until("every node is busy", lambda: len(cluster.ledger.running()) == 3)
        with adding(cluster.nodes[1]) as (added, _):
            code, out, err = first.ask("update", str(CHECKOUT), timeout=200)
        assert (code, out.count(b": updated")) == (0, 3), err
        assert err.count(b"add --no-remove") == 1
        cluster.ledger.open_gate()
        first.call("leoronic_wait", "job")
        assert b"lacks output" not in first.ask("jobs")[2]
        assert first.sh("cat *.out")[1] == b"1\n2\n3\n4\n5\n"
        ready = [row for row in first.members().values() if row["state"] == "ready"]
        assert [row["version"] for row in ready] == [VERSION] * 3
        until("all tasks are known", lambda: first.states().keys() >= set(added))
        assert {line.attempt for line in cluster.ledger.lines("end")} == {1}
        for node in cluster.all:
            until(
                "it has cleaned up",
                lambda node=node: not update.leftovers(str(node.home)),
            )
            own = {"commands/mine.py"} if node is first else set()
            assert set(program.list_files(str(node.program))) == expected | own
            for path in update.FORMER_FILES:
                assert (node.home / "update/previous" / path).exists()

        (first.directory / "script.py").write_text(POOL_SCRIPT)
        client = {"PYTHONPATH": str(first.program / "python")}
        code, out, err = first.sh('"$LEORONIC_PYTHON" script.py', 200, env=client)
        assert (code, out) == (0, b"[1, 4, 9]\n"), err
        if not is_repeated:
            return

        # The updated folder is the source of the next update.
        edit(first.program / "node/version.py", r'^VERSION = ".*?"', 'VERSION = "9.9"')
        code, out, err = first.ask("update", timeout=200)
        assert (code, out.count(b": updated")) == (0, 3), err
        assert b"--no-remove" not in err and all(map(is_new, cluster.nodes))
        assert files_of(cluster.nodes[1].program) == files_of(first.program)


@pytest.mark.slow
def test_a_running_script_of_the_release_makes_its_first_pool_after_an_update():
    node = Member()
    give_release(node, V1_6)
    updating = ["bash", str(node.program / "leoronic"), "update", str(CHECKOUT)]
    step = f"import subprocess; subprocess.run({updating}, stdout=2, check=True)\nwith"
    with node:
        (node.directory / "script.py").write_text(POOL_SCRIPT.replace("with", step))
        client = {"PYTHONPATH": str(node.program / "python")}
        code, out, err = node.sh('"$LEORONIC_PYTHON" script.py', 200, env=client)
        assert (code, out) == (0, b"[1, 4, 9]\n") and b": updated" in err, err


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", [".", extra(str(CHECKOUT))], ids=["its command", "the new command"]
)
def test_version_1_2_is_told_the_way_and_stays_as_it_was(command):
    node = Member()
    give_release(node, V1_2)
    launcher = quote(str(node.program / command / "leoronic"))
    with node:
        before, task = files_of(node.program), node.add("true", "worker:tag later")
        code, _, err = node.sh(f"bash {launcher} update {quote(str(CHECKOUT))}", 200)
        assert code == 1 and b"update to 1.6 first" in err, err
        assert (node.home / "format").read_text() == "%d\n" % V1_2.format
        assert (files_of(node.program), node.states()) == (before, {task: "waiting"})


@pytest.mark.slow
def test_the_release_keeps_its_format_and_tasks_when_a_migration_fails(tmp_path):
    new, node = copy_program(tmp_path / "new"), Member("127.0.0.11")
    give_release(node, V1_6)
    append(new / "comrade.py", BAD_MIGRATION % node.address)
    with node:
        before, task = files_of(node.program), node.add("true", "worker:tag later")
        code, _, err = node.ask("update", str(new), timeout=200)
        assert code == 1 and b"the migration went wrong" in err
        assert (node.home / "format").read_text() == "%d\n" % V1_6.format
        assert (files_of(node.program), node.states()) == (before, {task: "waiting"})


@pytest.mark.slow
def test_calls_and_runs_outlast_an_update_that_changes_the_protocol(new):
    edit(new / "node/version.py", r"^PROTOCOL = \d+", "PROTOCOL = 99")
    cluster = Cluster(3, env={"LEORONIC_CORES": "1"})
    ghost, ledger = cluster.node("127.0.0.31", kind=Ghost), cluster.ledger
    first, second, third = with_own_folders(cluster).nodes
    mark(second.program, OWN_LINES)
    (ghost.program / "node/mine.py").write_text("mine")
    with cluster, ThreadPoolExecutor(5) as pool:
        ghost.start()
        start = partial(pool.submit, Member.sh, timeout=250)
        early = "leoronic_add -n false; until [ -e go ]; do sleep 0.2; done"
        early = start(third, early + "; leoronic_wait")
        until("it has failed", lambda: "failed" in first.states().values())
        line = "echo a; %s; echo b; exit 7" % ledger.task("run", gated=True)
        run = start(ghost, f"leoronic_run {quote(line)} >out")
        until("it runs", ledger.running)
        line = "echo {}; [ {} = 1 ] && exit 5; %s; echo {} | tee {}.out"
        line = quote(line % ledger.task("t{}", gated=True))
        mapped = start(first, f"seq 5 | leoronic_map --name job {line} >out")
        until("every node is busy", lambda: len(ledger.running()) == 4)
        until("it is known", lambda: len(second.states()) == 7)
        waited = start(second, "leoronic_wait --timeout 250 job")
        each = start(ghost, "leoronic_run --everywhere -n echo here")
        until("it is added", lambda: len(second.states()) == 11)
        until("a part is printed", lambda: first.sh("cat out")[1] == b"1\n2\n")
        until("a part is printed", lambda: ghost.sh("cat out")[1] == b"a\n")

        with adding(second) as (added, errors):
            code, out, err = first.ask("update", str(new), timeout=200)
        assert (code, out.count(b": updated\n"), err, errors) == (0, 4, b"", [])

        assert all(node.is_up() for node in cluster.all)  # the same processes
        assert all(map(is_new, cluster.nodes))
        until("all four speak the new protocol", lambda: len(second.ready()) == 4)
        until("its lines have run", lambda: "mine" in second.call("leoronic_get_tags"))
        assert "theirs" not in first.call("leoronic_nodes")
        assert (ghost.program / "node/mine.py").exists()
        until("all tasks are known", lambda: first.states().keys() >= set(added))
        second.call("leoronic_del_task", *added)
        ledger.open_gate()
        assert run.result()[0] == 7 and ghost.sh("cat out")[1] == b"a\nb\n"
        assert mapped.result()[0] == 1 and b"1 of 5 tasks failed" in mapped.result()[2]
        assert first.sh("cat out")[1].split() == b"1 2 2 3 3 4 4 5 5".split()
        assert first.sh("cat *.out")[1] == b"2\n3\n4\n5\n"
        assert waited.result()[0] == 1 and b"exit 5" in waited.result()[2]
        assert (each.result()[0], each.result()[1].count(b": here\n")) == (0, 4)
        assert {line.attempt for line in ledger.lines()} == {1}
        until("none is left", lambda: "waiting" not in third.states().values())
        (third.directory / "go").touch()
        assert early.result()[0] == 1
        assert first.run("umask") == b"0022\n"
        assert ghost.stop() == 0


@pytest.mark.slow
def test_a_ghost_that_stops_after_its_comrade_does_not_use_up_an_attempt():
    cluster = Cluster(1, env={"LEORONIC_CORES": "1"})
    ghost = cluster.node("127.0.0.31", kind=Ghost, env={"LEORONIC_TAGS": "far"})
    (comrade,) = cluster.nodes
    with cluster:
        ghost.start()
        task = comrade.add(cluster.ledger.task("t", gated=True), "worker:tag far")
        until("it runs", cluster.ledger.running)
        assert (comrade.stop(), ghost.stop()) == (0, 0)
        cluster.ledger.open_gate()
        ghost.launch()
        comrade.start()
        assert comrade.wait(task) == 0
        assert [line.attempt for line in cluster.ledger.lines("start")] == [1, 1]


@pytest.mark.slow
def test_a_version_that_does_not_start_leaves_a_node_as_it_was(new):
    cluster = with_own_folders(Cluster(2))
    first, second = cluster.nodes
    with cluster:
        waiting = first.add("echo kept", "worker:tag later")
        good = (new / "comrade.py").read_text()
        append(new / "comrade.py", "def late():\n    import a_missing_module\n")
        code, out, err = first.ask("update", str(new), timeout=200)
        assert (code, out) == (1, b"")
        assert b"nothing was changed" in err and b"a_missing_module" in err

        (new / "comrade.py").write_text(good + BAD_MIGRATION % second.address)
        with adding(second) as (added, _):
            code, out, err = first.ask("update", str(new), timeout=200)
        assert (code, out.count(b": updated\n")) == (1, 1)
        assert b"was not updated" in err and b"the migration went wrong" in err
        assert is_new(first) and not is_new(second)
        assert sorted(os.listdir(str(second.home / "update"))) == ["outcome"]

        first.stop()
        second.restart()  # alone, so that only its own disk can supply the task
        assert added and second.states().keys() >= set(added)
        second.call("leoronic_add_tag", "later")
        assert second.wait(waiting) == 0 and second.output(waiting) == b"kept\n"


@pytest.mark.slow
def test_an_installed_or_incomplete_copy_and_a_wrong_folder_are_refused(new, tmp_path):
    folder = copy_program(tmp_path / "program")
    (folder / "installed").touch()
    with Member(program=folder) as node:
        for words in ([str(tmp_path)], ["--now"], [str(new), "more"]):
            assert node.ask("update", *words)[:2] == (2, b"")
        code, _, err = node.ask("update", str(new), timeout=200)
        assert code == 1 and b"upgrade the package" in err
        (folder / "installed").unlink()
        (folder / "node/update/trial.py").unlink()
        assert "is damaged" in order_update(node, archive_of(new, tmp_path / "a"))
        assert not is_new(node)


@pytest.mark.slow
def test_replacing_keeps_the_users_files_and_removes_obsolete_modules(new, tmp_path):
    old, backup = copy_program(tmp_path / "old"), tmp_path / "backup"
    mark(old, OWN_LINES)
    kept = [".leoronic_cookie", "results.py", "docs/notes.md", "node/notes.txt"]
    kept += ["node/mine.py", "commands/submit/mine.py", "cluster/helper.py"]
    for name in [*kept, "node/obsolete.py"]:
        (old / name).write_text("import cluster.helper" if "mine" in name else "1")
    append(old / "node/version.py", "def late():\n    from node import obsolete\n")
    before = files_of(old)
    replace(str(new), str(old), str(backup))
    assert all(files_of(old)[name] == before[name] for name in kept)
    assert marked_lines((old / "leoronic").read_bytes()) == OWN_LINES
    assert "9.9" in (old / "node/version.py").read_text()
    assert not (old / "node/obsolete.py").exists()
    assert files_of(backup).items() <= before.items()
    assert {"node/obsolete.py", "node/version.py"} <= files_of(backup).keys()


@pytest.mark.medium
def test_the_references_of_this_version_lead_to_each_of_its_modules():
    sources = Sources(str(CHECKOUT))
    others = ("packaging/", "python/snakemake")
    files = [path for path in program.list_files() if path.endswith(".py")]
    assert sources.needed == {path for path in files if not path.startswith(others)}
    assert not sources.faults


@pytest.mark.slow
def test_every_kind_of_missing_or_damaged_file_is_named(tmp_path):
    folder = copy_program(tmp_path / "program")
    missing = "node/update/restart.py node/state/salvage.py commands/web/server.py"
    missing += " commands/setup/temporary.bash"
    missing += " commands/tasks/top.py python/leoronic/shared/control.py"
    for path in missing.split():
        (folder / path).unlink()
    (folder / "commands/setup/join.py").write_text("def (")
    (folder / "commands/borrow/borrow.py").write_text("")
    late = "def late():\n    import unlisted\n    from node.disk import gone\n"
    append(folder / "node/version.py", late)
    faults = {fault.partition(":")[0] for fault in Sources(str(folder)).faults}
    assert faults == {
        *(f"{path} is missing" for path in [*missing.split(), "unlisted.py"]),
        "commands/setup/join.py is damaged",
        "commands/borrow/borrow.py is empty",
        "node/disk.py does not define gone",
    }


@pytest.mark.medium
def test_the_former_files_are_those_that_the_installer_of_the_release_would_leave():
    old = set(program.list_files(str(checkout(V1_6.commit))))
    dropped = {p for p in old - set(program.list_files()) if not p.endswith(".py")}
    assert dropped == set(update.FORMER_FILES)
