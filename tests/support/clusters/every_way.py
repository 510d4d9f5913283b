"""The fixture `caller`, which repeats a test in each way in which a task can run.

    def test_a_result_comes_home(caller):
        (caller.folder / "a").write_text("1")
        code, out, err = caller.sh("leoronic_run cp a b")
        assert (code, (caller.folder / "b").read_text()) == (0, "1"), err

    @in_ways(Way.FULL, Way.LOCAL)
    def test_only_in_some_ways(caller): ...

The nodes belong to ordinary users (user_cluster.py). The tests of one way run in a row,
whatever their files, and share a cluster. Each finds an empty home directory and an
empty queue. A cluster is replaced after a test that fails or restarts a node.
A file may define SETTINGS_OF_NODES, a dict of variables.

The test fails unless a task has run, and all tasks have run in `caller.way`; a test
that expects otherwise calls `caller.expect_ways`. The caller's machine is drained
except in Way.LOCAL, so a task that needs it waits for a `leoronic_undrain`.

Only the plain workspace is in the medium tier, and only it is tested without root.
"""

import os
import re
import subprocess
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from records.ways import Way
from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.user_cluster import give_to, user_cluster
from tests.support.faults.exfat import exfat_disk
from tests.support.helpers import CHECKOUT, nodes_folder, until

VIEWS = Way.FULL, Way.DIRECTORY, Way.LOCAL
EVERY_WAY = Way.FULL, Way.LOCAL, Way.DIRECTORY, Way.PLAIN  # that collect results
EXAMINED_MAX = 12  # of a test's tasks; of more, a sample shows the way


class Caller:
    """A user's shell during one test.

    way       the way under test
    folder    an empty folder, where scripts start
    top       its parent, which is also this test's own
    home      the user's home directory
    shared    a folder that all machines see and all users may write, for gates
    node      the user's comrade, a nodes.Member
    worker    the comrade that runs the tasks
    """

    def __init__(self, way, cluster, stack):
        self.way, self._cluster, self._stack = way, cluster, stack
        self.node, self.worker, self.home = cluster.home, cluster.worker, cluster.top
        self.uid = self.home.stat().st_uid
        self.top = Path(tempfile.mkdtemp(prefix="case", dir=str(self.home)))
        self.top.chmod(0o755)
        self.folder = self.top / "work"
        self.folder.mkdir()
        self.shared = stack.enter_context(nodes_folder())
        self._expected = {way}
        self.pids = [node.pid for node in cluster.nodes]

    @property
    def at_ghost(self):
        """The variables that lead commands to a ghost on the user's machine."""
        return self._cluster.at_ghost

    @property
    def ghost(self):
        """That ghost, once it has been used."""
        return self._cluster.ghosts[0]

    def start_worker(self):
        """Start the worker after a plain stop. Later tests may use the cluster."""
        self.worker.start()
        self.pids = [node.pid for node in self._cluster.nodes]

    def sh(self, script, cwd=None, from_ghost=False, env=None, **more):
        """Run a script; return its exit code, and its stdout and stderr as text.

        First the user gets the files that the test has made below `top`.
        """
        give_to(self.uid, self.top)
        env = {**(self.at_ghost if from_ghost else {}), **(env or {})}
        code, out, err = self.node.sh(script, cwd=cwd or self.folder, env=env, **more)
        return code, out.decode(errors="surrogateescape"), err.decode(errors="replace")

    def check(self, script, cwd=None, **more):
        """Run a script in which every command must succeed; return its stdout."""
        code, out, err = self.sh("set -e\n" + script, cwd, **more)
        assert code == 0, f"{script}\n{err}"
        return out

    def common_folder(self):
        """Return a folder for data, which all machines have at one path."""
        folder = Path(self._stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o777)
        return folder

    def exfat_folder(self):
        """Return the top of an empty exFAT disk of the user's."""
        return self._stack.enter_context(exfat_disk(self.top / "disk", self.uid))

    def allow_home(self):
        """Let the user's machine take tasks too, and accept whichever ways they use."""
        self.node.sh("leoronic_undrain")
        self._expected = None

    def allow_any_way(self):
        """Accept whichever ways the tasks use, or none if they are cleaned."""
        self._expected = None

    def expect_ways(self, *ways):
        """Expect exactly these ways in `ways_used` at the end; none if no task runs."""
        self._expected = set(ways)

    def ways_used(self):
        """Return the ways of the runs that count, for this test's tasks."""
        rows = self.node.rows()
        rows = rows[:: len(rows) // EXAMINED_MAX + 1]
        script = "".join(f"leoronic_why {row['id']}; printf '\\0'\n" for row in rows)
        texts = self.node.sh(script)[1].decode(errors="replace").split("\0")
        return {self._way_in(*pair) for pair in zip(rows, texts)} - {None}

    def _way_in(self, row, why):
        found = re.search(r"(?m)^\W*in a (full|directory|plain) (view|workspace)", why)
        if found is None:
            return Way.DIRECT if "in the real directory" in why else None
        way = Way(found[1])
        is_at_home = self.node is self.worker or self.worker.address not in row["node"]
        return Way.LOCAL if way is Way.DIRECTORY and is_at_home else way

    def check_ways(self):
        """Fail unless the tasks ran as expected. This follows each test that passes."""
        assert self._expected is None or self.ways_used() == self._expected

    def reset(self):
        """Leave the cluster as the next test needs it."""
        self.node.empty_queue()
        left = self.worker.directory.glob("[!.]*")  # The node's own names are hidden.
        subprocess.check_call(["rm", "-rf", *map(str, left)])
        ready = [self.worker.address]
        if self.node.ready() != ready:
            self.node.sh(f"leoronic_drain; leoronic_undrain {self.worker.address}")
            until(
                "only the worker is ready",
                lambda: self.node.ready() == self.worker.ready() == ready,
            )


def tier_for(way):
    """Return the mark for a test in one way."""
    return pytest.mark.slow if way in VIEWS else pytest.mark.medium


def _parameters(ways):
    return [pytest.param(way, id=way.value, marks=tier_for(way)) for way in ways]


def in_ways(*ways):
    """Return a mark that restricts a test with `caller` to these ways."""
    return pytest.mark.parametrize("way", _parameters(ways))


@pytest.fixture(params=_parameters(EVERY_WAY))
def way(request):
    """The way under test, unless the test has a parameter of this name."""
    return request.param


@pytest.fixture(scope="module")
def program_of_users():
    """The version that the users' machines get. A file of tests may override it."""
    return CHECKOUT


class SharedCluster:
    """The one cluster that a process keeps from test to test."""

    def __init__(self, tmp_path_factory):
        self._folders = tmp_path_factory
        self._stack = ExitStack()
        self._kind = self._cluster = None

    def get(self, way, program, settings):
        if self._kind != (way, program, settings):
            self.close()
            is_usual = program == CHECKOUT and not settings
            if way is Way.PLAIN and os.geteuid() != 0 and is_usual:
                starting = distant_cluster(self._folders, 101)
            else:
                starting = user_cluster(way, program, settings)
            self._cluster = self._stack.enter_context(starting)
            self._kind = way, program, settings
        return self._cluster

    def close(self):
        self._kind = self._cluster = None
        self._stack.close()


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory):
    with closing(SharedCluster(tmp_path_factory)) as shared:
        yield shared


@pytest.fixture(autouse=True)
def _no_cluster_beside_other_tests(request, shared_cluster):
    if not _has_caller(request.node):
        shared_cluster.close()


@pytest.fixture
def caller(request, way, program_of_users, shared_cluster):
    """A `Caller` whose tasks run in one way."""
    cluster = shared_cluster.get(way, program_of_users, _settings_of(request.node))
    failures = request.session.testsfailed
    with ExitStack() as unless_reusable:
        unless_reusable.callback(shared_cluster.close)
        with ExitStack() as stack:
            user = Caller(way, cluster, stack)
            yield user
            user.reset()
        is_same = user.pids == [node.pid for node in cluster.nodes]
        if is_same and request.session.testsfailed == failures and _empty(user.home):
            unless_reusable.pop_all()


def _empty(folder):
    """Remove a folder's contents; return whether that was possible."""
    remove = ["find", str(folder), "-xdev", "-mindepth", "1", "-delete"]
    return subprocess.call(remove, stderr=subprocess.DEVNULL) == 0


def _settings_of(item):
    return getattr(item.module, "SETTINGS_OF_NODES", {})


def _has_caller(item):
    return {"caller", "way"} <= set(item.fixturenames)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Put the tests that can share a cluster next to each other, and last."""

    def cluster_of(item):
        if not _has_caller(item):
            return ()
        has_own_program = hasattr(item.module, "program_of_users")
        owner = item.module.__name__ if has_own_program else "~"
        return owner, not _settings_of(item), item.callspec.params["way"].value

    items.sort(key=cluster_of)


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item):
    """After a test has passed, check in which ways its tasks ran."""
    if _has_caller(item):
        item.funcargs["caller"].check_ways()
