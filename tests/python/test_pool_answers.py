"""Tests that calls return what they would in a process pool.

They run on a node that cannot see the script's files.
"""

import os
import shutil
import subprocess
import sys
import zipfile

import pytest

from tests.support.clusters.nodes import Cluster
from tests.support.helpers import CHECKOUT
from tests.support.pools.pool_scripts import (
    HERE,
    NEWEST,
    VERSIONS,
    run,
    scientific_python,
)
from tests.support.tiers import extra

HELPER = """
def triple(x):
    return 3 * x

def version():
    return 1  # version

class Box:
    factor = 1  # version

    def __init__(self, size):
        self.size = size

    def double(self):
        return 2 * self.size * self.factor
"""
FAR = "127.0.0.102"
pytestmark = [pytest.mark.medium, pytest.mark.varies]


@pytest.fixture(scope="module")
def hidden(tmp_path_factory):
    """A folder that the second node cannot see."""
    return tmp_path_factory.mktemp("hidden")


@pytest.fixture(scope="module")
def near(hidden):
    """The script's node. The other one has the oldest Python as its python3."""
    unshare = ["unshare", "-m" if os.geteuid() == 0 else "-rm"]
    if subprocess.call([*unshare, "true"]):
        pytest.skip("this machine has no mount namespaces")
    cluster = Cluster(2, first=101, env={"LEORONIC_CORES": "2"})
    far = cluster.nodes[1]
    hide = 'mount -t tmpfs none "$0" && exec "$@"'
    far.prefix = [*unshare, "sh", "-c", hide, str(hidden)]
    oldest = os.path.dirname(VERSIONS.get("3.7", sys.executable))
    far.env["PATH"] = oldest + ":" + os.environ["PATH"]
    with cluster:
        yield cluster.nodes[0]


@pytest.fixture
def folder(hidden):
    path = hidden / str(len(os.listdir(str(hidden))))
    path.mkdir()
    return path


def run_cases(node, folder, python, *arguments):
    (folder / "out").mkdir(parents=True)
    (folder / "lazy").mkdir()
    (folder / "lazy" / "inner.py").write_text("from helper import *\nVALUE = triple(2)")
    (folder / "helper.py").write_text(HELPER)
    (folder / "data.txt").write_text("beside")
    shutil.copy(str(CHECKOUT / "tests/support/pools/pool_cases.py"), str(folder))
    env = dict(node.env, PYTHONPATH=str(CHECKOUT / "python"), POOL_CASE="11")
    words = [python, "-uB", "pool_cases.py", *arguments]
    done = subprocess.run(
        words, cwd=str(folder), env=env, text=True, capture_output=True, timeout=140
    )
    assert done.returncode == 0, done.stderr
    assert "UserWarning: warned by a call" in done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "options", [["python=python3"], extra(["name=cases"])], ids=str
)
def test_the_results_are_those_of_a_process_pool(near, folder, options):
    expected = run_cases(near, folder / "processes", NEWEST, "processes")
    found = run_cases(near, folder / "cluster", NEWEST, "on=" + FAR, *options)
    assert found == expected
    assert len(expected) == 18


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "options", [["python=python3"], extra(["name=state"])], ids=str
)
@pytest.mark.slow
def test_calls_have_the_state_that_a_forked_process_has(near, folder, options):
    def lines(where, *arguments):
        (folder / where / "script").mkdir(parents=True)
        script = shutil.copy(
            CHECKOUT / "tests/support/pools/pool_state_cases.py",
            folder / where / "script",
        )
        env = dict(near.env, PYTHONPATH=str(CHECKOUT / "python"))
        env.update(INHERITED_1="one", NAMED="named")
        words = [NEWEST, "-B", script, *arguments]
        cwd = os.path.dirname(script)
        return subprocess.check_output(words, cwd=cwd, env=env, text=True, timeout=140)

    expected = lines("processes", "processes")
    assert lines("cluster", "on=" + FAR, *options) == expected
    assert "logged 1\n\n" in expected
    assert "0.1428571428571428571428571428571" in expected


@pytest.mark.slow
def test_the_newest_syntax_and_unusual_types_can_be_sent(near, folder):
    if subprocess.call([NEWEST, "-c", "type X = int"], stderr=subprocess.DEVNULL):
        pytest.skip("this machine has no Python 3.12 or newer")
    text = """
import dataclasses, functools, types, typing
from leoronic import Cluster

type Pair[T] = tuple[T, T]

@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    x: int
    y: int = 0

class Box[T]:
    def pair(self, item: T) -> Pair[T]:
        return item, item
    ones = functools.partialmethod(pair, 1)

class Row(typing.NamedTuple):
    size: int

@typing.runtime_checkable
class Pairing(typing.Protocol):
    def pair(self, item): ...

def look(point, kind):
    fits = isinstance(Box(), Pairing), isinstance(1, Pairing), isinstance(len, kind)
    return Point(point.x + 1), Box[int]().ones(), Row(2), fits

with Cluster(on=FAR) as pool:
    arguments = Point(1), types.BuiltinFunctionType
    print(pool.submit(look, *arguments).result() == look(*arguments))
"""
    assert run(near, folder, text, python=NEWEST, FAR=FAR) == "True\n"


@pytest.mark.slow
def test_state_that_cannot_be_sent_is_refused_if_a_node_is_chosen(near, folder):
    text = """
import multiprocessing, os, warnings
from leoronic import Cluster

COUNTER, LOG = multiprocessing.Value("i"), open("log", "w")
ROWS = (row for row in "ab")
next(ROWS)
with Cluster(on=FAR) as pool, warnings.catch_warnings(record=True) as warned:
    for function in lambda: COUNTER.value, lambda: LOG.write(""), lambda: next(ROWS):
        try:
            pool.submit(function)
        except Exception as problem:
            print(*str(problem).partition("rules out: ")[2].split()[:4])
    print("large" in pool.submit(lambda: os.listdir()).result(), warned)
    len = lambda _: "shadowed"
    size = lambda: len("abc")
    print(pool.submit(size).result())
    del len
    print(pool.submit(size).result())
"""
    (folder / "large").write_bytes(bytes(2 << 20))
    printed = run(near, folder, text, FAR=FAR)
    *refused, listed, shadowed, restored = printed.splitlines()
    assert refused == [n + " can't be sent" for n in ("COUNTER", "LOG", "ROWS")]
    assert listed == "True []"
    assert (shadowed, restored) == ("shadowed", "3")


@pytest.mark.slow
def test_a_named_pool_runs_only_missing_and_changed_calls(near, folder, gates):
    text = """
import os
from leoronic import Cluster

def step(x):
    return x + ADDED

STEPS = {"step": step}

def call(x, words):
    with open(LEDGER, "a") as ledger:
        print(x, file=ledger)
    if x == BAD and not os.path.exists(LEDGER + " seen"):
        open(LEDGER + " seen", "w").close()
        raise ValueError(x)
    with open(open("which.txt").read()) as file:
        return STEPS["st" + "ep"](x) + int(file.read())

with Cluster("exact", on=FAR) as pool:
    calls = [pool.submit(call, x, {"a", "b", "c", "d"}) for x in range(6)]
    print([call.exception() or call.result() for call in calls])
"""
    ledger = gates / "ledger"
    (folder / "which.txt").write_text("offset")

    def computed(added, offset):
        ledger.write_text("")
        (folder / "offset").write_text(str(offset))
        out = run(near, folder, text, LEDGER=str(ledger), ADDED=added, BAD=4, FAR=FAR)
        return out.strip(), "".join(sorted(ledger.read_text().split()))

    assert computed(0, 0) == ("[0, 1, 2, 3, ValueError(4), 5]", "012345")
    assert computed(0, 0) == ("[0, 1, 2, 3, 4, 5]", "4")
    assert computed(1, 0) == ("[1, 2, 3, 4, 5, 6]", "012345")
    assert computed(1, 1) == ("[2, 3, 4, 5, 6, 7]", "012345")
    assert computed(1, 1) == ("[2, 3, 4, 5, 6, 7]", "")


def test_a_corrected_option_replaces_the_task_that_could_not_start(near, folder):
    text = """
from leoronic import Cluster
future = Cluster("needs", memory=MEMORY).submit(abs, -3)
if MEMORY == "1M":
    print(future.result())
"""
    run(near, folder, text, MEMORY="900G")
    assert run(near, folder, text, MEMORY="1M") == "3\n"


def test_sent_files_are_read_at_submit(near, folder):
    text = """
from pathlib import Path
from leoronic import Cluster

with Cluster(send=[Path(".secret")], on=FAR) as pool:
    calls = []
    for text in "abc":
        Path(".secret").write_text(text)
        calls.append(pool.submit(lambda: Path(".sec" + "ret").read_text()))
    Path(".secret").unlink()
    print([call.result() for call in calls])
"""
    assert run(near, folder, text, FAR=FAR) == "['a', 'b', 'c']\n"


def test_a_call_reads_small_files_through_links_to_directories(near, folder):
    text = """
from leoronic import Cluster

def read(*names):
    with open("/".join(names)) as file:
        return file.read()

with Cluster(on=FAR) as pool:
    print(*pool.map(lambda name: read(name.lower(), "value"), ["INNER", "OUTER"]))
"""
    for link, target in ("inner", "real"), ("outer", "../shared"):
        (folder / "script" / target).mkdir(parents=True)
        (folder / "script" / target / "value").write_text(link)
        (folder / "script" / link).symlink_to(target)
    assert run(near, folder / "script", text, FAR=FAR) == "inner outer\n"


@pytest.mark.parametrize("name", ["", pytest.param("venv", marks=pytest.mark.slow)])
def test_calls_run_where_their_packages_are(near, folder, name):
    # In the script's directory, any node with this Python could import from it.
    venv, folder = folder / "venv", folder / "work"
    folder.mkdir()
    subprocess.check_call([HERE, "-m", "venv", "--without-pip", str(venv)])
    (packages,) = venv.glob("lib/*/site-packages")
    (packages / "rare.py").write_text("VALUE = 5")
    text = """
import os, time, rare
from leoronic import Cluster

def where(_):
    time.sleep(0.2)
    return os.environ["LEORONIC_NODE"].partition("@")[2], rare.VALUE

with Cluster(NAME, programs="node") as pool:
    print(set(pool.map(where, range(6))))
error = Cluster(NAME, on=FAR, programs="node").submit(where, None).exception()
print(isinstance(error, ImportError), error)
"""
    python = str(venv / "bin" / "python")
    printed = run(near, folder, text, python=python, NAME=name, FAR=FAR)
    found, error = printed.splitlines()
    assert found == "{('127.0.0.101', 5)}"
    assert error.startswith("True no node can run where (")
    assert FAR + ": No module named 'rare'" in error and "requirements=" in error


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_requirements_are_installed_once_on_a_node(near, folder):
    (folder / "wheels").mkdir()
    (folder / "needs.txt").write_text("listed\n")
    for name, place in ("tiny", folder), ("listed", folder / "wheels"):
        with zipfile.ZipFile(str(place / f"{name}-1.0-py3-none-any.whl"), "w") as wheel:
            wheel.writestr(name + ".py", "VALUE = 8")
            for part, text in {
                "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n",
                "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n",
                "RECORD": "",
            }.items():
                wheel.writestr(f"{name}-1.0.dist-info/{part}", text)
    text = """
import os
from leoronic import Cluster

def look(_):
    import listed, tiny
    return listed.VALUE, tiny.__file__, os.stat(tiny.__file__).st_ctime_ns

found = set()
wanted = ["--no-index", "tiny-1.0-py3-none-any.whl"]
wanted += ["--find-links wheels", "-r needs.txt"]
for _ in range(2):
    with Cluster(requirements=wanted, on=FAR) as pool:
        found.update(pool.map(look, range(4)))
print([value for value, *_ in found])
"""
    assert run(near, folder, text, 250, FAR=FAR) == "[8]\n"


@pytest.mark.slow
@pytest.mark.timeout(900)  # The first run installs the libraries.
def test_a_real_notebook_sends_its_live_objects(near, folder):
    cells = [
        "from leoronic import Cluster\npool = Cluster('cells', on='%s')" % FAR,
        "import math\nk = 2\ndef f(x): return math.floor(x) * k",
        "pool.submit(f, 4).result()",
        "k = 3",
        "pool.submit(f, 4).result()",
        "%%time\ndef f(x): return -x",
        "pool.submit(f, 4).result()",
        "from math import sqrt as f",
        "pool.submit(lambda: f(4)).result()",
        "class C:\n    def g(self): return 1",
        "class C:\n    def g(self): return 5",
        "pool.submit(C().g).result(), type(pool.submit(C).result()) is C",
        "pool.submit(sorted, {'b': 1, 'a': 2}.keys()).result()",
    ]
    text = """
from jupyter_client.manager import KernelManager

def show(message):
    content = message["content"]
    if message["msg_type"] in ("execute_result", "error"):
        print(content.get("data", {}).get("text/plain") or content["evalue"])

manager = KernelManager(ip="127.0.0.1")
manager.start_kernel()
try:
    client = manager.client()
    client.start_channels()
    client.wait_for_ready(30)
    for cell in CELLS:
        client.execute_interactive(cell, output_hook=show, timeout=60)
finally:
    manager.shutdown_kernel(now=True)
"""
    out = run(near, folder, text, 250, python=scientific_python(), CELLS=cells)
    assert out.splitlines() == ["8", "12", "-4", "2.0", "(5, True)", "['a', 'b']"]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_real_libraries_return_the_same_results_as_locally(near, folder):
    text = """
import asyncio, os
import dask.array, joblib, leoronic, numpy, sklearn
from scipy.optimize import differential_evolution
from sklearn.datasets import load_iris
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

def bowl(x):
    return float(numpy.sum((x - 0.3) ** 2))

def optimise(workers):
    options = dict(seed=1, maxiter=5, updating="deferred", polish=False)
    found = differential_evolution(bowl, [(-1, 1)] * 2, workers=workers, **options)
    return list(found.x)

def search():
    found = GridSearchCV(SVC(), {"C": [0.1, 1, 10]}).fit(*load_iris(return_X_y=True))
    return list(found.cv_results_["mean_test_score"])

def spoil(array):
    array += 1
    return array[0]

async def gather(pool):
    loop = asyncio.get_running_loop()
    calls = [loop.run_in_executor(pool, pow, x, 2) for x in range(3)]
    return await asyncio.gather(*calls)

def configure():
    numpy.set_printoptions(precision=2)
    sklearn.set_config(working_memory=77)

def settings():
    return str(numpy.array([1 / 3])), sklearn.get_config()["working_memory"]

configure()
with numpy.errstate(divide="raise"), leoronic.Cluster(on=FAR) as pool:
    print(pool.submit(settings).result() == ("[0.33]", 77))
    print(asyncio.run(gather(pool)) == [0, 1, 4])
    total = (dask.array.arange(1000, chunks=100) ** 2).sum()
    print(total.compute(scheduler=pool) == total.compute(scheduler="sync"))
    print(optimise(pool.map) == optimise(map))
    print(set(pool.map(spoil, [numpy.zeros(100000)] * 6)) == {1})
    print(type(pool.submit(numpy.log, 0).exception()) is FloatingPointError)
local = search()
leoronic.joblib.register()
with joblib.parallel_config("leoronic", on=FAR):
    print(search() == local)
    nodes = joblib.Parallel()(joblib.delayed(os.getenv)("LEORONIC_NODE") for _ in "abc")
    print(all(node.endswith(FAR) for node in nodes))
"""
    printed = run(near, folder, text, 250, python=scientific_python(), FAR=FAR)
    assert printed.split() == ["True"] * 8
