"""Tests that a named pool reuses a result just while its inputs stay the same."""

import ast
import os

import pytest

from tests.support.distant_worker import distant_cluster
from tests.support.nodes import Cluster
from tests.support.pool_scripts import AS_TASKS, begin, run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

# Each function returns a random mark too, which shows whether it has run again.
USES = """
import ctypes, os, subprocess, sys
from leoronic import Cluster

def read(path):
    return open(path + "/read").read()

def size(path):
    return os.path.getsize(path + "/size")

def absent(path):
    return os.path.exists(path + "/absent")

def listed(path):
    return getattr(os, "ridtsil"[::-1])(path + "/listed")

def in_c(path):
    return os.read(ctypes.CDLL(None).open((path + "/in_c").encode(), 0), 9).decode()

def child(path):
    return subprocess.check_output(["cat", "child"], cwd=path, text=True)

def link(path):
    return open(path + "/link").read()

def module(path):
    sys.path.append(path)
    try:
        return __import__("eludom"[::-1]).VALUE
    except ImportError:
        return None

def output(path):
    os.makedirs("out", exist_ok=True)
    if not os.path.exists("out/x"):
        open("out/x", "w").write("made")
    return open("out/x").read()

def marked(function):
    return function(DATA[::-1]), os.urandom(8)

functions = read, size, absent, listed, in_c, child, link, module, output
with Cluster(NAME, max_tasks_per_child=1) as pool:
    print(dict(zip((f.__name__ for f in functions), pool.map(marked, functions))))
"""


@pytest.fixture(scope="module")
def node():
    with Cluster(1, first=231, env={"LEORONIC_CORES": "2"}) as cluster:
        yield cluster.nodes[0]


def check_reuse(node, top, where, name):
    folder = top / "script"
    folder.mkdir()
    data = folder / where
    (data / "listed").mkdir(parents=True)
    for each in "read", "size", "in_c", "child", "old", "new":
        (data / each).write_text("new" if each == "new" else "old")
    (data / "link").symlink_to("old")
    known = {}

    def computed():
        out = run(node, folder, AS_TASKS + USES, 200, NAME=name, DATA=where[::-1])
        found = ast.literal_eval(out)
        again = {key: pair[0] for key, pair in found.items() if known.get(key) != pair}
        known.update(found)
        return again

    assert len(computed()) == 9
    (data / "unrelated").touch()
    (folder / "unrelated").touch()
    assert computed() == {}
    before = (data / "read").stat()
    for each in "read", "absent", "in_c", "child", "listed/new":
        (data / each).write_text("new")
    os.utime(data / "read", ns=(before.st_atime_ns, before.st_mtime_ns))
    (data / "size").write_text("longer")
    (data / "module.py").write_text("VALUE = 'new'")
    (data / "link").unlink()
    (data / "link").symlink_to("new")
    (folder / "out/x").write_text("new")
    new = dict.fromkeys(known, "new")
    assert computed() == {**new, "size": 6, "absent": True, "listed": ["new"]}


@pytest.mark.parametrize("where", ["sent", ".unsent", "/outside"])
def test_on_the_scripts_machine(node, tmp_path, where):
    path = str(tmp_path) + where if where[0] == "/" else where
    check_reuse(node, tmp_path, path, where.strip("./"))


@pytest.mark.parametrize("views, where", [(True, "../data"), (False, ".unsent")])
def test_on_another_machine(tmp_path_factory, views, where):
    with distant_cluster(tmp_path_factory, first=233, views=views) as cluster:
        check_reuse(cluster.home, cluster.top, where, "far")


def test_the_results_of_warm_workers_rest_on_what_earlier_calls_read(node, tmp_path):
    text = """
import functools, os
from leoronic import Cluster

@functools.lru_cache(None)
def load():
    return open("../k").read()

with Cluster("warm") as pool:
    for x in range(6):
        print(*pool.submit(lambda x: (load(), os.urandom(8).hex()), x).result())
"""
    (tmp_path / "script").mkdir()
    (tmp_path / "k").write_text("old")
    first = run(node, tmp_path / "script", text)
    assert run(node, tmp_path / "script", text) == first
    (tmp_path / "k").write_text("new")
    assert run(node, tmp_path / "script", text).split()[::2] == ["new"] * 6


def test_a_call_that_cannot_be_observed_works_and_is_computed_again(node, tmp_path):
    text = """
import os, subprocess, sys
from leoronic import Cluster

def debug():
    code = "import ctypes; print(ctypes.CDLL(None).ptrace(0, 0, 0, 0))"
    answer = subprocess.check_output([sys.executable, "-c", code], text=True)
    open("written", "w").close()
    return answer.strip(), os.urandom(8).hex()

print(*Cluster("debugged").submit(debug).result(), os.path.exists("written"))
"""
    first = run(node, tmp_path, text)
    second, err = begin(node, tmp_path, text).communicate(timeout=100)
    assert first.split()[::2] == second.split()[::2] == ["0", "True"]
    assert first != second and "could not tell what they rest on" in err


def test_a_line_runs_again_when_its_variable_has_changed(node, tmp_path):
    text = """
from leoronic import Cluster
print(Cluster("line").shell("echo ${SIZE}0 $SRANDOM").result().stdout.decode())
"""
    found = []
    for size in "112":
        node.env["SIZE"] = size
        found.append(run(node, tmp_path, text).split())
    assert found[0] == found[1] and (found[0][0], found[2][0]) == ("10", "20")
