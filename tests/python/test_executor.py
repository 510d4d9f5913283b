"""Tests of the pool on real nodes: the Executor interface, named pools and failures."""

import os
import subprocess
import sys
from itertools import cycle

import pytest

from leoronic.pool import batches
from leoronic.pool.queued import TASK_S
from tests.support.clusters.nodes import Cluster, until
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import CHECKOUT, PATIENCE_S, is_alive
from tests.support.pools.pool_scripts import AS_TASKS, VERSIONS, begin, run
from tests.support.tiers import extra, extra_after
from tests.support.versions import releases

pytestmark = pytest.mark.medium
SQUARES = """
import time
from pathlib import Path
from leoronic import Cluster

def square(x):
    with open(LEDGER, "a") as file:
        file.write("%d\\n" % x)
    time.sleep(PAUSE)
    return x * x

def show(found):
    print(found)

if __name__ == "__main__":
    with Cluster("squares") as pool:
        show(list(pool.map(square, range(COUNT))))
"""


@pytest.fixture(scope="module")
def three():
    """Three comrades, each with a python3 of another version if there are several."""
    cluster = Cluster(3, first=81, env={"LEORONIC_CORES": "2"})
    for node, python in zip(
        cluster.nodes, cycle(VERSIONS.values() or [sys.executable])
    ):
        node.env["PATH"] = os.path.dirname(python) + ":" + os.environ["PATH"]
    with cluster:
        yield cluster


@pytest.fixture
def script(three, tmp_path):
    return lambda text, **more: run(three.nodes[0], tmp_path, text, **more)


def minor(version):
    return int(version.partition(".")[2])


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("version", [extra("3.7"), max([*VERSIONS, "3.13"], key=minor)])
def test_a_pool_passes_the_executor_tests_of_the_standard_library(version):
    python = VERSIONS.get(version)
    probe = "import pkgutil, test; [m[1] for m in pkgutil.iter_modules(test.__path__)]"
    probe += ".index('test_concurrent_futures')"
    if not python or subprocess.call([python, "-c", probe]):
        pytest.skip("this machine has no Python %s with its tests" % version)
    path = os.path.dirname(python) + ":" + os.environ["PATH"]
    with Cluster(1, first=85, env={"PATH": path}) as cluster:
        (node,) = cluster.nodes
        env = dict(node.env, PYTHONPATH=str(CHECKOUT / "python"))
        words = [python, str(CHECKOUT / "tests/support/pools/stdlib_executor_cases.py")]
        done = subprocess.run(words, env=env, stderr=subprocess.PIPE, timeout=590)
        assert done.returncode == 0, done.stderr.decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    "python", extra_after(1, [*VERSIONS.values()]), ids=list(VERSIONS)
)
def test_each_python_version_can_call_the_others(three, script, tmp_path, python):
    text = """
import sys
from leoronic import Cluster
import beside

def version(item):
    return "%d.%d" % sys.version_info[:2], beside.double(item)

if __name__ == "__main__":
    for address in ADDRESSES:
        with Cluster(on=address, python="python3") as pool:
            found = list(pool.map(version, ["é", [1.5]]))
            print(found[0][0])
            assert [item for _, item in found] == ["éé", [1.5, 1.5]]
"""
    (tmp_path / "beside.py").write_text("def double(item):\n    return item * 2\n")
    found = script(text, python=python, ADDRESSES=three.addresses).split()
    assert found == (list(VERSIONS) or ["%d.%d" % sys.version_info[:2]] * 3)


@pytest.mark.slow
def test_a_named_pool_reuses_finished_calls_and_joins_unfinished_ones(three, tmp_path):
    node, ledger = three.nodes[0], tmp_path / "ledger"
    text = AS_TASKS + SQUARES
    names = {"LEDGER": str(ledger), "PAUSE": 0.7, "COUNT": 12}
    first, other = (begin(node, tmp_path, text, **names) for _ in range(2))
    until(
        "some calls have finished",
        lambda: ledger.exists() and len(ledger.read_text().split()) > 6,
    )
    until(
        "all calls are tasks",
        lambda: node.call("leoronic_get_queue").count(" square ") == 12,
    )
    first.kill()
    first.communicate()
    expected = "%s\n" % [x * x for x in range(12)]
    assert other.communicate(timeout=PATIENCE_S)[0] == expected
    assert run(node, tmp_path, text, **names) == expected
    for python in VERSIONS.values():
        again = run(three.nodes[1], tmp_path, text, python=python, **names)
        assert again == expected
    changed = text.replace("print(found)", "print(found)  # a better picture")
    assert run(node, tmp_path, changed, **names) == expected
    assert sorted(map(int, ledger.read_text().split())) == list(range(12))
    changed = text.replace("x * x", "x * x + 1")
    expected = "%s\n" % [x * x + 1 for x in range(12)]
    assert run(node, tmp_path, changed, **names) == expected
    assert len(ledger.read_text().split()) == 24


@pytest.mark.slow
def test_the_package_of_the_last_release_still_works(script, tmp_path):
    text = """
from leoronic import Cluster

def copy(x):
    with open("in") as file, open("out%d" % x, "w") as made:
        return made.write(file.read() * x)

if __name__ == "__main__":
    with Cluster("released", send=["in"]) as pool:
        print(list(pool.map(copy, [1, 2])), type(pool.submit(copy, None).exception()))
"""
    (tmp_path / "in").write_text("ab")
    found = script(text, program=releases.checkout(releases.RELEASES[-1].commit))
    assert found == "[2, 4] <class 'TypeError'>\n"
    assert (tmp_path / "out2").read_text() == "abab"


def test_no_view_is_mounted_on_the_temporary_folder_of_an_old_pool(three, tmp_path):
    text = """
import os
from leoronic import ask

line = "echo {}$LEORONIC_VIEW_ROOT"
os.mkdir("temporary")
folder = os.path.abspath("temporary")
ask("submit", "--ids", "--home", os.getcwd(), line, "--", "unmounted", cwd=folder)
"""
    node = three.nodes[0]
    run(node, tmp_path, text)
    until("the task is done", lambda: node.state("unmounted") == "done")
    assert node.call("leoronic_get_output", "unmounted").strip() == "unmounted"


@pytest.mark.slow
@pytest.mark.parametrize(
    "release", releases.newest_in_ci(releases.SINCE_1_2), ids="{0.commit}".format
)
def test_a_named_pool_finds_the_results_of_a_release(release, three, tmp_path):
    text = """
import os
from leoronic import Cluster

def count(x):
    with open(LEDGER, "a") as file:
        print(x, file=file)
    return sum(len(files) for _, _, files in os.walk("data")) + x

with Cluster("listing") as pool:
    print(list(pool.map(count, range(3))))
"""
    folder, ledger = tmp_path / "script", tmp_path / "ledger"
    for name in "data/a", "data/deep/b", "lib/c.py", "d.log", ".git/e", "__pycache__/f":
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)
    (folder / "empty").mkdir()
    (folder / "link").symlink_to("lib/c.py")
    (folder / "large").write_bytes(bytes(2 << 20))
    (folder / ".leoronicignore").write_text("*.log\n")
    for program in releases.checkout(release.commit), CHECKOUT:
        found = run(three.nodes[0], folder, text, program=program, LEDGER=str(ledger))
        assert found == "[2, 3, 4]\n"
        assert sorted(ledger.read_text().split()) == ["0", "1", "2"]


@pytest.mark.slow
def test_a_map_survives_the_loss_of_comrades(tmp_path):
    text = """
import os, time
from leoronic import Cluster

def large(x):
    time.sleep(0.4)
    return os.environ["LEORONIC_NODE"], bytes([x]) * 300000

if __name__ == "__main__":
    with Cluster("large") as pool:
        for x, (node, data) in enumerate(pool.map(large, range(40))):
            assert data == bytes([x]) * 300000
            print(node, flush=True)
"""
    with Cluster(3, first=91, env={"LEORONIC_CORES": "2"}) as cluster:
        script = begin(cluster.nodes[0], tmp_path, text)
        node = cluster.nodes[0]
        until(
            "some calls have finished",
            lambda: list(node.states().values()).count("done") > 2,
        )
        cluster.nodes[2].kill9()
        cluster.nodes[0].restart()  # the script's own node
        out, err = script.communicate(timeout=PATIENCE_S)
        assert script.returncode == 0, err
        assert len(out.split()) == 40


@pytest.mark.slow
def test_only_the_calls_of_a_named_pool_outlive_their_script(three, tmp_path, gates):
    text = """
import os, sys, time
from leoronic import Cluster

def write(name):
    while os.path.exists("/proc/self/root{HOLD}"):
        time.sleep(0.02)
    time.sleep(0.5)
    open(name, "w").close()

if __name__ == "__main__":
    pool = Cluster(*sys.argv[1:])
    if WHAT == "leave":
        pool.submit(write, FILE)
    elif WHAT == "interrupt":
        with pool:
            future = pool.submit(write, FILE)
            while not future.running():
                time.sleep(0.01)
            raise KeyboardInterrupt
"""
    node, file, hold = three.nodes[0], tmp_path / "made", gates / "hold"
    text = text.replace("{HOLD}", str(hold))
    run(node, tmp_path, text, WHAT="leave", FILE=str(file))
    assert file.exists()  # An unnamed pool waits at exit, like a process pool.
    file.unlink()
    named = text.replace("*sys.argv[1:]", '"named"')
    hold.touch()
    run(node, tmp_path, named, WHAT="leave", FILE=str(file))
    hold.unlink()
    until("the call has finished", file.exists)
    file.unlink()
    hold.touch()
    script = begin(node, tmp_path, text, WHAT="interrupt", FILE=str(file))
    assert "KeyboardInterrupt" in script.communicate(timeout=PATIENCE_S)[1]
    script = begin(node, tmp_path, text, WHAT="leave", FILE=str(file))
    until("the call is running", lambda: "running" in node.states().values())
    script.kill()
    script.communicate()
    until("the call has been stopped", lambda: "running" not in node.states().values())
    file = tmp_path / "other"
    script = begin(node, tmp_path, named, WHAT="interrupt", FILE=str(file))
    assert "KeyboardInterrupt" in script.communicate(timeout=PATIENCE_S)[1]
    hold.unlink()
    until("the call has finished", file.exists)
    assert not (tmp_path / "made").exists()


@pytest.mark.slow
def test_a_call_that_kills_its_task_fails_alone(script):
    text = """
import os
from leoronic import Cluster, TaskDied

def fragile(x):
    return os._exit(7) if x == 5 else x

if __name__ == "__main__":
    with Cluster() as pool:
        futures = [pool.submit(fragile, x) for x in range(8)]
        print([type(future.exception()) is TaskDied for future in futures])
        print(futures[5].exception())
        print(list(pool.map(fragile, [1, 2, 3, 4, 6, 7], chunksize=6)))
        found = pool.map(fragile, [1, 2, 5, 3], chunksize=4)
        print(next(found), next(found))
"""
    flags, message, *rest = script(text).splitlines()
    assert flags == str([x == 5 for x in range(8)])
    assert "failed on" in message and "(exit 7)" in message
    assert rest == ["[1, 2, 3, 4, 6, 7]", "1 2"]


@pytest.mark.slow
def test_a_named_pool_runs_failed_calls_again(script, tmp_path):
    text = """
import os
from leoronic import Cluster

def attempt(x):
    if x and not os.path.exists(GATE):
        raise KeyError(x)
    return x

if __name__ == "__main__":
    with Cluster("failing") as pool:
        calls = [pool.submit(attempt, x) for x in range(3)]
        print([call.exception() or call.result() for call in calls])
"""
    gate = tmp_path / "gate"
    for _ in range(2):
        assert script(text, GATE=str(gate)) == "[0, KeyError(1), KeyError(2)]\n"
    gate.write_text("")
    assert script(text, GATE=str(gate)) == "[0, 1, 2]\n"


def test_a_tilde_in_leoronic_home_means_the_home_directory(three, script):
    text = """
import os
from leoronic import Cluster

os.environ["LEORONIC_HOME"] = STATE
print(len(Cluster().nodes()))
"""
    node = three.nodes[0]
    assert script(text, STATE="~/%s" % node.home.relative_to(node.env["HOME"])) == "3\n"


def test_cancelling_stops_a_running_call(script, tmp_path):
    text = """
import time
from leoronic import Cluster

def write(name):
    with open(name + " new", "w") as file:
        file.write(str(os.getpid()))
    os.rename(name + " new", name)
    time.sleep(600)

if __name__ == "__main__":
    pool = Cluster(direct=True)  # Otherwise the file would arrive with the result.
    future = pool.submit(write, FILE)
    while not glob.glob(FILE):
        time.sleep(0.02)
    assert future.running() and future.cancel() and future.cancelled()
    while os.path.exists("/proc/" + open(FILE).read()):
        time.sleep(0.02)
    pool.shutdown()
"""
    text = text.replace("import time", "import glob, os, time")
    script(text, FILE=str(tmp_path / "file"))
    assert not is_alive(int((tmp_path / "file").read_text()))


@pytest.mark.slow
def test_shell_commands_and_calls_receive_and_return_files(script, tmp_path):
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a b").write_text("pear\napple\n")
    text = """
import subprocess
from leoronic import Cluster

def first(path):
    with open(path) as file, open("first of it", "w") as made:
        made.write(file.readline())

if __name__ == "__main__":
    with Cluster("shell", send=["in"]) as pool:
        done = pool.shell("sort 'in/a b' | tee sorted; echo {} >&2")
        print(done.result().stdout, done.result().stderr)
        failed = pool.shell("echo no; exit 3").exception()
        print(type(failed).__name__, failed.returncode, failed.stdout)
        pool.submit(first, "in/a b").result()
"""
    printed = (
        r"b'apple\npear\n' b'{}\n'" + "\n" + r"CalledProcessError 3 b'no\n'" + "\n"
    )
    assert script(text) == printed
    assert (tmp_path / "sorted").read_text() == "apple\npear\n"
    assert (tmp_path / "first of it").read_text() == "pear\n"
    assert script(text) == printed
    assert sorted(os.listdir(str(tmp_path))) == [
        "first of it",
        "in",
        "script.py",
        "sorted",
    ]


@pytest.mark.slow
def test_functions_without_a_file_are_sent(script):
    cells = [
        "import math, collections\nfrom math import sqrt\nfrom leoronic import Cluster",
        "factor = 2\nPoint = dict\n%magic",
        "class Shape:\n    sides = 4\n    def area(self, x): return x * self.sides",
        "shape = Shape()\ndef helper(x, n=factor):\n    return sqrt(x) * n",
        "def f(x):\n    return helper(x) + shape.area(math.floor(1.5))",
        "pool = Cluster('notebook')\nprint(list(pool.map(f, [4, 9])))",
        "factor = 3\ndef helper(x, n=factor):\n    return x * n",
        "print(list(pool.map(f, [4, 9])))",
        "rows = (x for x in 'ab')\ndef g(x):\n    return next(rows)",
        "print(pool.submit(g, 1).result())",
        "print(pool.submit(lambda: 1).result())",
    ]
    program = """
In = []
for cell in %r:
    In.append(cell)
    try:
        exec(cell.replace("%%magic", ""), globals())
    except Exception as problem:
        print(problem)
"""
    text = "import subprocess, sys\nsubprocess.check_call([sys.executable, '-c', CODE])"
    first, second, forked, unnamed = script(text, CODE=program % cells).splitlines()
    assert (first, second) == ("[8.0, 10.0]", "[16, 31]")
    assert (forked, unnamed) == ("a", "1")


@pytest.mark.slow
def test_each_mistake_raises_an_error_that_names_it(script):
    text = """
from leoronic import Cluster
import threading

class Odd(Exception):
    def __init__(self, one, two):
        super().__init__("odd")

def fail(x):
    raise Odd(1, 2) if x else KeyError("x")

def attempt(what, *args):
    try:
        print(what(*args))
    except Exception as problem:
        print("%s: %s" % (type(problem).__name__, problem))

if __name__ == "__main__":
    attempt(Cluster, "a b")
    pool = Cluster("wrong")
    attempt(pool.submit, list, (x for x in "ab"))
    attempt(pool.submit, fail, threading.Lock())
    attempt(pool.submit(fail, 0).result)
    attempt(pool.submit(fail, 1).result)
    future = Cluster(on="nowhere").submit(fail, 0)
    attempt(future.result, 0.5)
    future.cancel()
    attempt(lambda: Cluster(colour="red"))
    attempt(lambda: Cluster(memory="much"))
    attempt(lambda: Cluster(max_workers=0))
    attempt(lambda: Cluster(alone=True).submit(abs, -1).result())
    attempt(Cluster(initializer=fail, initargs=[0]).submit(abs, 1).result)
"""
    lines = script(text).splitlines()
    assert lines[0].startswith("ValueError: name can't be 'a b'")
    assert lines[1].startswith("PicklingError: this can't be sent: ")
    assert "lock" in lines[2]
    assert lines[3] == "KeyError: 'x'"
    assert lines[4] == "RuntimeError: Odd: odd"
    assert lines[5] == "TimeoutError: "
    assert lines[6].startswith("TypeError: Cluster has no option 'colour'")
    assert lines[7].startswith("ValueError: ") and "much" in lines[7]
    assert lines[8:10] == ["ValueError: max_workers must be greater than 0", "1"]
    assert lines[10] == "TaskDied: the initializer failed: KeyError: 'x'"


@pytest.mark.slow
@pytest.mark.timeout(200)
def test_short_calls_are_batched_and_their_results_are_reused(three, script, tmp_path):
    text = """
from leoronic import Cluster

def count(x):
    with open(LEDGER, "a") as file:
        file.write("%d\\n" % x)
    return x

if __name__ == "__main__":
    with Cluster("short") as pool:
        # A submit costs milliseconds, so only 100 old calls and the new ones use it.
        mapped = {2000: 2000, 2500: 1900, 9: 0}[SIZE]
        calls = [pool.submit(count, x) for x in range(mapped, SIZE)]
        print(sum(pool.map(count, range(mapped))) + sum(c.result() for c in calls))
"""
    ledger, tasks = tmp_path / "ledger", three.nodes[0].states
    for size, most in (2000, 2000), (2500, 2500), (2000, 2500), (2500, 2500), (9, 2500):
        printed = script(text, seconds=120, LEDGER=str(ledger), SIZE=size)
        assert printed == "%d\n" % sum(range(size))
        assert len(ledger.read_text().split()) == most
    # The number depends on how long the calls took; the next test has the exact rule.
    assert len([name for name in tasks() if name.startswith("short-")]) < 2500 / 2


@pytest.mark.parametrize(
    "call_s, calls, size",
    [(0.001, 2000, 167), (0.001, 10**6, 1000), (0.05, 2000, 20), (3.0, 2000, 1)],
)
def test_a_batch_lasts_a_second_unless_a_core_would_get_only_one(call_s, calls, size):
    assert batches.size(call_s, TASK_S, calls, cores=6) == size


@pytest.mark.slow
def test_a_pool_works_on_a_ghosts_machine_and_inside_a_call(tmp_path):
    text = """
import sys
from leoronic import Cluster

def double(x):
    return x * 2

def outer(size):
    with Cluster() as pool:
        return len(b"".join(pool.map(double, [bytes(size)] * 3)))

if __name__ == "__main__":
    with Cluster("ghostly") as pool:
        print(*pool.map(outer, [10, 100000]))
        print(len(pool.submit(double, bytes(200000)).result()))
        print(sorted({node["role"] for node in pool.nodes()}))
        print(pool.queue()._repr_html_().count("<tr>") > 3)
"""
    with GhostCluster(1, 1, env={"LEORONIC_CORES": "2"}) as cluster:
        found = run(cluster.ghosts[0], tmp_path, text).splitlines()
    assert found == ["60 600000", "400000", "['comrade', 'ghost']", "True"]


@pytest.mark.slow
def test_a_pool_continues_when_its_ghost_loses_its_comrade(tmp_path):
    names = dict(LEDGER=str(tmp_path / "ledger"), PAUSE=1.0, COUNT=8)
    with GhostCluster(2, 1, env={"LEORONIC_CORES": "2"}) as cluster:
        script = begin(cluster.ghosts[0], tmp_path, SQUARES, **names)
        until("a call has started", (tmp_path / "ledger").exists)
        cluster.nodes[0].kill9()
        out, err = script.communicate(timeout=PATIENCE_S)
    assert out == "[0, 1, 4, 9, 16, 25, 36, 49]\n", err
