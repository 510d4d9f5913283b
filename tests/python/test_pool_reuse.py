"""Tests that a named pool reuses a result just while its inputs stay the same."""

import ast
import os

import pytest

from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import CHECKOUT
from tests.support.pools.pool_scripts import AS_TASKS, HERE, begin, run
from tests.support.tiers import extra
from tests.support.versions import releases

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


@pytest.mark.parametrize("where", ["sent", extra(".unsent"), extra("/outside")])
def test_on_the_scripts_machine(node, tmp_path, where):
    path = str(tmp_path) + where if where[0] == "/" else where
    check_reuse(node, tmp_path, path, where.strip("./"))


@pytest.mark.parametrize("views, where", [(True, "../data"), extra(False, ".unsent")])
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


TWINS = "mkdir ../A ../B; echo A >../A/k; echo B >../B/k; touch -r ../A/k ../B/k"
VENVS = """for v in A B; do $python -m venv --without-pip ../$v
    top=$(echo ../$v/lib/*/site-packages)/corp; mkdir $top; echo "v = '$v'" >$top/m.py
done; python=../A/bin/python"""
TOOLS = """for v in A B; do mkdir ../$v; echo echo $v >../$v/tool; chmod +x ../$v/*
done; PATH=$PWD/../A:$PATH"""
SHEBANG = """cp /bin/sh ../shell
printf '#!%s\\necho A' "$PWD/../shell" >tool; chmod +x tool"""
PACKAGE = "__import__('corp.m').m.v"
# What to prepare, the call's expression, and a change that turns its A into B.
CHANGES = {
    "linecache": ("echo A >k", "linecache.getline('k', 1)", "echo B >k"),
    "link": (TWINS + "; ln -s A ../l", "open('../l/k').read()", "ln -sfn B ../l"),
    "rename": (TWINS, "open('../A/k').read()", "mv ../A ../C; mv ../B ../A"),
    "mode": (": >k", "'AB'[os.access('k', os.X_OK)]", "chmod +x k"),
    "name": ("mkdir ../d", "'AB'[len(os.listdir('../d'))]", ": >../d/my-journal"),
    "project": ("echo A >../k", "open('../k').read()", "mkdir w; cd w; echo B >../k"),
    "venv": (VENVS, PACKAGE, "python=../B/bin/python"),
    "namespace": (VENVS, PACKAGE, "cp $top/m.py ${top/B/A}"),
    "interpreter": (
        SHEBANG,
        "subprocess.getoutput('./tool') or 'B'",
        "cp /bin/true ../shell",
    ),
    "path": (TOOLS, "subprocess.getoutput('tool')", "PATH=$PWD/../B:$PATH"),
}


def runs_around(node, folder, name, before, expression, change):
    """Run a script twice, make a change, run it again, and return what it printed."""
    (folder / "work").mkdir()
    (folder / "s.py").write_text(
        "import linecache, os, subprocess, leoronic\n"
        f"call = lambda: (str({expression}).strip(), os.urandom(8).hex())\n"
        f"print(*leoronic.Cluster({name!r}).submit(call).result())"
    )
    go = f"PYTHONPATH='{CHECKOUT}/python' $python -B '{folder}/s.py'"
    steps = f"set -e; python={HERE}", before, go, ": >../new", go, change, go
    code, out, err = node.sh("\n".join(steps), 200, cwd=folder / "work")
    assert code == 0, err
    first, second, third = (line.split() for line in out.decode().splitlines())
    assert first == second
    return first, third, err.decode()


@pytest.mark.parametrize("case", CHANGES)
def test_a_change_on_the_way_to_a_file_is_noticed(node, tmp_path, case):
    first, last, _ = runs_around(node, tmp_path, case, *CHANGES[case])
    assert (first[0], last[0]) == ("A", "B")


def test_a_missing_output_is_written_again(node, tmp_path):
    runs_around(node, tmp_path, "gone", "", "open('o', 'w').write('x')", "rm o")
    assert (tmp_path / "work/o").read_text() == "x"


def test_an_altered_output_is_written_again(node, tmp_path):
    write = "open('o', 'w').write('x')"
    first, last, _ = runs_around(node, tmp_path, "altered", "", write, "echo >o")
    assert first != last and next(tmp_path.rglob("o")).read_text() == "x"


def test_a_search_for_metadata_does_not_count_as_a_listing(node, tmp_path):
    search = "__import__('importlib.metadata').metadata.entry_points(group='none')"
    first, last, _ = runs_around(node, tmp_path, "metadata", "", search, ": >../more")
    assert first == last


def test_a_result_of_version_1_2_is_not_reused_after_a_named_file_changes(
    node, tmp_path
):
    text = """
from leoronic import Cluster
print(Cluster("released").submit(lambda: open(FILE).read()).result())
"""
    (tmp_path / "script").mkdir()
    for value, program in ("A", releases.checkout("8dca517")), ("B", CHECKOUT):
        (tmp_path / "k").write_text(value)
        found = run(
            node, tmp_path / "script", text, program=program, FILE=str(tmp_path / "k")
        )
        assert found.strip() == value
