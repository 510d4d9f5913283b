"""Nodes that are slow, but alive. A copy of the program makes one step take long."""

import re
import signal

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import copy_program, until

pytestmark = pytest.mark.slow
SLOW_READING = """
_read = FileSource.read
def _slow_read(self, asker, path, *rest):
    time.sleep(6 * path.endswith("/.slow"))
    return _read(self, asker, path, *rest)
FileSource.read = _slow_read
"""
# Each of these steps is short, but their turn lasts longer than a link may be silent.
LONG_TURN = """
_begin = Machine.begin
def _begin_with_signal(self):
    def burden(number, frame):
        for _ in range(60):
            self.loop.call_soon(lambda: time.sleep(0.1))
        self.loop.call_soon(lambda: self.tell("the long turn is over"))
    signal.signal(signal.SIGUSR2, burden)
    _begin(self)
Machine.begin = _begin_with_signal
"""
# A first task imports about 70 modules in one step.
SLOW_IMPORTS = """
class _SlowDisk:
    def find_spec(*_):
        time.sleep(0.06)
_begin = Machine.begin
def _begin_with_slow_disk(self):
    _begin(self)
    sys.meta_path.insert(0, _SlowDisk())
Machine.begin = _begin_with_slow_disk
"""


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    program = copy_program(tmp_path_factory.mktemp("slow") / "program")
    additions = {
        "node/view/caller/file_source.py": SLOW_READING,
        "roles/machine.py": LONG_TURN,
    }
    for name, code in additions.items():
        (program / name).write_text((program / name).read_text() + code)
    return program


@in_ways(Way.FULL, Way.DIRECTORY)
def test_waiting_for_the_callers_files_does_not_count_towards_a_timeout(caller):
    (caller.folder / ".slow").write_text("fetched")
    (caller.folder / "s.sh").write_text("cat $(echo wols. | rev); sleep 600")
    code, out, err = caller.sh("leoronic_run --timeout 5 sh s.sh")
    assert (code, out) == (143, "fetched") and "time-out after 5s" in err, err


def test_a_busy_comrade_keeps_its_links(program_of_users):
    cluster = GhostCluster(2, 1)
    for node in cluster.nodes:
        node.program = program_of_users
    with cluster:
        busy, other = cluster.nodes
        busy.process.send_signal(signal.SIGUSR2)
        until("the turn is over", lambda: "the long turn is over" in busy.printed())
        assert busy.run("echo hi", "worker:tag ghost1") == b"hi\n"
        logs = busy.told() + other.told() + cluster.ghosts[0].printed()
        assert not re.search("is lost|overloaded|does not answer", logs), logs


def test_a_node_that_imports_slowly_keeps_its_links_at_its_first_task(tmp_path):
    program, folder = copy_program(tmp_path / "program"), tmp_path / "work"
    with (program / "roles/machine.py").open("a") as file:
        file.write(SLOW_IMPORTS)
    folder.mkdir()
    cluster = GhostCluster(2, 0)
    caller, slow = cluster.nodes
    slow.program = program
    with cluster:
        line = f"leoronic_run --on {slow.address} 'echo hi >out' && cat out"
        assert caller.sh(line, cwd=folder)[:2] == (0, b"hi\n")
        logs = caller.told() + slow.told()
        assert not re.search("is lost|overloaded", logs), logs
