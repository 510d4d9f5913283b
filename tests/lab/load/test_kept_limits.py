"""The limits of limits.md on results, pools and the cluster, at their real sizes.

test_disks.py covers the limits on large outputs and on lost attempts.
"""

import os
import resource
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.clusters.limits import MIB, capped_node
from tests.support.fakes.fake_ghosts import FakeGhosts
from tests.support.figures import note
from tests.support.helpers import memory_of
from tests.support.pools.pool_scripts import run

pytestmark = pytest.mark.timeout(1800)
USUAL_OPEN_FILES = 1024  # Debian's soft limit
MAKE_FILES = """
import os, sys
for number in range(int(sys.argv[1])):
    if number % 1000 == 0:
        folder = os.path.join("out", str(number), *["d" * 200] * int(sys.argv[2]))
        os.makedirs(folder)
    open(os.path.join(folder, str(number)), "w").close()
"""
POOL_WITH_A_LARGE_FILE = """
import sys, leoronic

def first_byte():
    with open("data", "rb") as file:
        return file.read(1)

with leoronic.Cluster(send=["data"]) as pool:
    future = pool.submit(first_byte)
    with open("data", "r+b") as file:
        file.write(b"b")
    print(future.exception() or future.result())
"""


def make_files(node, count, depth=0):
    """Run a task that makes empty files; return its exit code, stderr and folder."""
    folder = node.top / "user"
    folder.mkdir(exist_ok=True)
    (folder / "make.py").write_text(MAKE_FILES)
    words = [node.env["LEORONIC_PYTHON"], "make.py", str(count), str(depth)]
    code, _, err = node.ask("run", *words, cwd=folder, timeout=1500)
    return code, err.decode(), folder / "out"


def count_files(folder):
    return sum(len(names) for _, _, names in os.walk(str(folder)))


@pytest.mark.long
def test_a_result_of_a_million_paths_is_delivered():
    with capped_node(4000, 1500) as node:
        code, err, folder = make_files(node, 1_000_000)
        assert (code, count_files(folder)) == (0, 1_000_000), err[-1000:]
        note("a million results", "", f"{memory_of(node.pid):.0f} MiB at the peak")


@pytest.mark.long
def test_a_result_whose_list_of_paths_is_too_long_fails_and_says_so():
    with capped_node(3000, 600) as node:
        code, err, folder = make_files(node, 100_000, depth=14)
        assert code != 0 and "too many; put them in an archive" in err, err[-1000:]
        assert not folder.exists() and node.run("echo alive") == b"alive\n"


@pytest.mark.long
def test_only_the_last_200000_deliveries_are_replaced_without_a_backup():
    with capped_node(1500, 900) as node:
        old, new = node.top / "old", node.top / "new"

        def deliver(folder, text):
            folder.mkdir(exist_ok=True)
            assert node.ask("run", "--no-send", f"echo {text} >r", cwd=folder)[0] == 0
            return sorted(path.read_text() for path in folder.rglob("r*"))

        deliver(old, 1)
        assert make_files(node, 2000)[0] == 0
        deliver(new, 1)
        assert make_files(node, 199_000, depth=1)[0] == 0
        assert deliver(new, 2) == ["2\n"]
        assert deliver(old, 2) == ["1\n", "2\n"]


@pytest.mark.parametrize("excess", [0, 1])
def test_a_pool_copies_128_mib_at_submit_and_notices_a_change_beyond(excess):
    with capped_node(800, 120) as node:
        folder = node.top / "user"
        folder.mkdir()
        (folder / "data").write_bytes(b"a" * (128 * MIB - 4096 + 8192 * excess))
        printed = run(node, folder, POOL_WITH_A_LARGE_FILE)
        assert ("too large to copy" if excess else "b'a'") in printed


def test_the_doctor_examines_the_oldest_200_waiting_tasks():
    with capped_node(400, 60) as node:
        line = "1K 9999 1K true '' '' true"
        script = f'yes "{line}" | head -n 2000 >list; leoronic_add_tasks_from_file list'
        ids = node.sh(script)[1].decode().split()
        code, out, _ = node.ask("doctor")
        said = " ".join(out.decode().split())
        assert code == 1 and "at least 200 tasks can't start" in said, said
        assert ids[0] in said


@pytest.fixture
def many_open_files():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.long
@pytest.mark.timed
def test_a_thousand_nodes_run_each_task_once(many_open_files):
    node = capped_node(600, 300)
    node.prefix.append(f"--nofile={USUAL_OPEN_FILES}:")
    with node, FakeGhosts(999, [node.address], node.port) as many:
        seconds = many.until(lambda: many.at(node.address) == 999, 240)
        note("999 ghosts attach", "", f"{seconds:.1f} s")

        def work():
            node.call("leoronic_drain")
            node.add_all(["true"] * 5000)
            node.call("leoronic_wait", timeout=600)

        with ThreadPoolExecutor(1) as user:  # The ghosts must not fall silent.
            seconds = many.until(user.submit(work).done, 600)
        note("5,000 tasks on 999 ghosts", "", f"{seconds:.1f} s")
        rows = node.rows()
        others = [row for row in rows if (row["state"], row["attempt"]) != ("done", 1)]
        assert not others, node.told()
        assert len(rows) == len(many.started) == 5000
