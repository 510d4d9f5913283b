"""`leoronic update` on real nodes, each with a folder of its own."""

import os
import re
import shutil

import pytest
from helpers import CHECKOUT, copy_program, until
from nodes import Cluster, Member
from releases import LATEST, checkout

from node.update.replacing import marked_lines, replace, with_marked_lines
from node.version import VERSION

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


class Ghost(Member):
    def command(self):
        return [*super().command(), "--ghost"]

    def is_ready(self):
        return " is ready" in self.printed()


def edit(path, pattern, replacement):
    text, count = re.subn(pattern, replacement, path.read_text(), flags=re.MULTILINE)
    assert count == 1, pattern
    path.write_text(text)


def append(path, text):
    path.write_text(path.read_text() + text)


def mark(folder, lines):
    launcher = folder / "leoronic"
    launcher.write_bytes(with_marked_lines(launcher.read_bytes(), lines))


@pytest.fixture
def new(tmp_path):
    folder = copy_program(tmp_path / "new version")
    edit(folder / "node/version.py", r'^VERSION = ".*?"', 'VERSION = "9.9"')
    mark(folder, b"\tleoronic_add_tag theirs\n")
    return folder


def with_own_folders(cluster):
    for node in cluster.all:
        node.program = copy_program(node.top / "program")
    return cluster


def is_new(comrade):
    return comrade.members()[comrade.address]["version"] == "9.9"


def test_a_running_cluster_of_the_latest_release_is_updated_with_its_ghost():
    cluster = Cluster(2, env={"LEORONIC_CORES": "1"})
    ghost, first = cluster.node("127.0.0.31", kind=Ghost), cluster.nodes[0]
    for node in cluster.all:
        node.program = node.top / "program"
        shutil.copytree(str(checkout(LATEST.commit)), str(node.program))
    with cluster:
        ghost.start()
        line = cluster.ledger.task("t{}", gated=True) + "; echo {} >{}.out"
        first.call("leoronic_map", "--no-wait", "--name", "job", line, "--", *"12345")
        until("every node is busy", lambda: len(cluster.ledger.running()) == 3)
        code, out, err = first.ask("update", str(CHECKOUT), timeout=200)
        assert (code, out.count(b": updated")) == (0, 3), err
        cluster.ledger.open_gate()
        first.call("leoronic_wait", "job")
        assert first.sh("cat *.out")[1] == b"1\n2\n3\n4\n5\n"
        ready = [row for row in first.members().values() if row["state"] == "ready"]
        assert [row["version"] for row in ready] == [VERSION] * 3


def test_a_cluster_changes_its_protocol_in_the_middle_of_a_job(new):
    edit(new / "node/wire.py", r"^VERSION = \d+", "VERSION = 99")
    cluster = Cluster(3, env={"LEORONIC_CORES": "1"})
    ghost = cluster.node("127.0.0.31", kind=Ghost)
    first, second, _ = with_own_folders(cluster).nodes
    mark(second.program, OWN_LINES)
    with cluster:
        ghost.start()
        names = [f"t{number}" for number in range(8)]
        tasks = first.add_all([cluster.ledger.task(name, gated=True) for name in names])
        until("every node is busy", lambda: len(cluster.ledger.running()) == 4)

        code, out, err = first.ask("update", str(new), timeout=200)
        assert (code, out.count(b": updated\n"), err) == (0, 4, b"")

        assert all(node.is_up() for node in cluster.all)  # the same processes
        assert all(map(is_new, cluster.nodes))
        until("all four speak the new protocol", lambda: len(second.ready()) == 4)
        until("its lines have run", lambda: "mine" in second.call("leoronic_get_tags"))
        assert "theirs" not in first.call("leoronic_nodes")
        cluster.ledger.open_gate()
        assert first.wait(*tasks) == 0
        assert cluster.ledger.amiss(names) == ([], [])
        assert first.run("umask") == b"0022\n"
        assert ghost.stop() == 0


def test_a_version_that_does_not_start_leaves_a_node_as_it_was(new):
    cluster = with_own_folders(Cluster(2))
    first, second = cluster.nodes
    with cluster:
        waiting = first.add("echo kept", "worker:tag later")
        good = (new / "comrade.py").read_text()
        append(new / "comrade.py", "\nimport a_missing_module\n")
        code, out, err = first.ask("update", str(new))
        assert (code, out) == (1, b"")
        assert b"nothing was changed" in err and b"a_missing_module" in err

        (new / "comrade.py").write_text(good + BAD_MIGRATION % second.address)
        code, out, err = first.ask("update", str(new), timeout=200)
        assert (code, out.count(b": updated\n")) == (1, 1)
        assert b"was not updated" in err and b"the migration went wrong" in err
        assert is_new(first) and not is_new(second)
        assert sorted(os.listdir(str(second.home / "update"))) == ["outcome"]

        first.stop()
        second.restart()  # alone, so that only its own disk can supply the task
        second.call("leoronic_add_tag", "later")
        assert second.wait(waiting) == 0 and second.output(waiting) == b"kept\n"


def test_an_installed_copy_and_a_wrong_folder_are_refused(new, tmp_path):
    program = copy_program(tmp_path / "program")
    (program / "installed").touch()
    with Member(program=program) as node:
        for words in ([str(tmp_path)], ["--now"], [str(new), "more"]):
            assert node.ask("update", *words)[:2] == (2, b"")
        code, _, err = node.ask("update", str(new))
        assert code == 1 and b"upgrade the package" in err
        assert not is_new(node)


def test_replacing_keeps_the_users_files_and_removes_obsolete_modules(new, tmp_path):
    old, backup = copy_program(tmp_path / "old"), tmp_path / "backup"
    mark(old, OWN_LINES)
    kept = [".leoronic_cookie", "results.py", "docs/notes.md", "node/notes.txt"]
    for name in [*kept, "node/obsolete.py"]:
        (old / name).write_text("mine")
    replace(str(new), str(old), str(backup))
    assert [(old / name).read_text() for name in kept] == ["mine"] * 4
    assert marked_lines((old / "leoronic").read_bytes()) == OWN_LINES
    assert "9.9" in (old / "node/version.py").read_text()
    assert not (old / "node/obsolete.py").exists()
    assert sorted(os.listdir(str(backup / "node"))) == ["obsolete.py", "version.py"]
