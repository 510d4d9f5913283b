"""A call that runs again leaves the files of the run whose value the script got."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.support import requires
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import until
from tests.support.pools.pool_scripts import AS_TASKS, run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
FAR = "127.0.0.172"
# `mishap` befalls the third call on the far node. The near one waits for that.
SCRIPT = """
import os, time
from pathlib import Path
from leoronic import Cluster

def gate(name):
    return Path("/proc/self/root" + GATES, name)  # The monitor does not look there.

def pass_gate(name):
    while not gate(name).exists():
        time.sleep(0.05)

def fill():
    with open("filler", "wb", 0) as file:
        for _ in range(400):
            file.write(bytes(1 << 20))

def mishap(n):
    %s

def write(n):
    is_far = os.environ["LEORONIC_NODE"].endswith(FAR)
    if not is_far:
        pass_gate("begun")
    token = os.urandom(8).hex()
    Path(f"out/{n}").write_text(token)
    if is_far and not gate("begun").exists():
        with gate("count").open("a") as file:
            file.write(".")
        if len(gate("count").read_text()) == 3:
            gate("begun").touch()
            mishap(n)
    return token

os.mkdir("out")
with Cluster(**OPTIONS) as pool:
    tokens = dict(zip(map(str, range(12)), pool.map(write, range(12))))
found = {path.name: path.read_text() for path in Path("out").iterdir()}
print(sorted(found.items() ^ tokens.items()), sorted(os.listdir()))
"""
CLEAN = "[] ['out', 'script.py']\n"


@pytest.fixture(scope="module")
def top(tmp_path_factory):
    return tmp_path_factory.mktemp("hidden")


@pytest.fixture(scope="module", params=["on", "off"], ids=["views", "plain"])
def cluster(request, top):
    """The script's node, and one with small disks that cannot see its files."""
    requires.own_mounts()
    env = {"LEORONIC_CORES": "1", "LEORONIC_VIEW": request.param}
    env["LEORONIC_PROGRAMS"] = "any" if request.param == "off" else ""
    cluster = Cluster(2, first=171, env=env)
    far = cluster.nodes[1]
    hide = 'mount -t tmpfs none "$0" && exec "$@"'
    far.prefix = ["unshare", "-m", "sh", "-c", hide, str(top)]
    with ExitStack() as stack:
        stack.callback(cluster.close)
        for path in far.directory, far.home:
            path.mkdir(exist_ok=True)
            mount = ["mount", "-t", "tmpfs", "-o", "size=300m,mode=700", "none"]
            subprocess.check_call([*mount, str(path)])
            stack.callback(subprocess.call, ["umount", "--lazy", str(path)])
        cluster.start()
        yield cluster


@pytest.fixture
def outcome(cluster, top, tmp_path, gates):
    def outcome(mishap, **options):
        near, folder = cluster.nodes[0], top / tmp_path.name
        folder.mkdir()
        near.sh("leoronic_cancel --yes all")
        until("both take tasks", lambda: len(near.ready()) == 2)
        text = (AS_TASKS if "name" in options else "") + SCRIPT % mishap
        names = {"GATES": str(gates), "FAR": FAR, "OPTIONS": options}
        return run(near, folder, text, seconds=60, **names)

    return outcome


def test_a_machine_is_cut_off_and_returns(cluster, outcome, gates):
    near, far = cluster.nodes
    with ThreadPoolExecutor(1) as thread:
        printed = thread.submit(outcome, "pass_gate('never')")
        until("it has written files", (gates / "begun").exists, 100)
        os.kill(far.pid, signal.SIGSTOP)
        try:
            until("its link has ended", lambda: FAR not in near.ready())
        finally:
            os.kill(far.pid, signal.SIGCONT)
        assert printed.result() == CLEAN


@pytest.mark.parametrize(
    "mishap, options",
    [
        ("fill()", {}),
        ("fill()", {"name": "full"}),
        ("os.system(f': >out/{n}; head -c 400M /dev/zero >filler')", {}),
        ("raise ValueError", {"retries": 1}),
        ("os._exit(1)", {"retries": 1}),
    ],
    ids=["full disk", "in a task", "ignored", "exception", "crash"],
)
@pytest.mark.rotates("cluster")
def test_a_call_fails_after_it_has_written(outcome, mishap, options):
    assert outcome(mishap, **options) == CLEAN


FILLING = """
import errno, os
from leoronic import Cluster

def fill():
    os.system("head -c 400M /dev/zero >filler")

with Cluster(on=FAR) as pool:
    print(errno.errorcode[pool.submit(fill).exception().errno], os.listdir())
"""


def test_a_call_that_has_room_nowhere_raises_an_error_and_leaves_no_file(cluster, top):
    folder = top / f"no room {cluster.nodes[0].port}"
    folder.mkdir()
    assert run(cluster.nodes[0], folder, FILLING, FAR=FAR) == "ENOSPC ['script.py']\n"
