"""Tests that calls have the script's files and packages, in each way of running."""

import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import CHECKOUT, until
from tests.support.pools.pool_scripts import AS_TASKS, HERE, NEWEST, begin, run
from tests.support.tiers import extra

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@contextmanager
def killed_afterwards(script):
    try:
        yield script
    finally:
        script.kill()


class Place:
    """A node for scripts, and the folder in which they are."""

    def __init__(self, node, top):
        self.node, self.top = node, top

    def folder(self):
        folder = Path(tempfile.mkdtemp(dir=self.top)) / "script"
        folder.mkdir()
        folder.parent.chmod(0o755)
        return folder

    def output(self, folder, text, **more):
        with killed_afterwards(begin(self.node, folder, text, **more)) as script:
            out, err = script.communicate(timeout=250)
        assert script.returncode == 0, err
        return out, err

    @contextmanager
    def home_undrained(self):
        worker = self.cluster.worker
        self.node.call("leoronic_undrain")
        try:
            yield
        finally:
            self.node.call("leoronic_drain")
            until(
                "only the worker is ready", lambda: worker.ready() == [worker.address]
            )

    def compare(self, cases, *options):
        """Check that a pool prints what processes do."""
        text = (CHECKOUT / "tests/support/pools/pool_file_cases.py").read_text()
        local, found = (
            self.output(self.folder(), text, **{"sys.argv": ["", cases, *words]})
            for words in (["processes"], options)
        )
        assert found == local


@pytest.fixture(scope="module")
def in_view(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=221, views=True) as cluster:
        place = Place(cluster.home, cluster.top)
        place.cluster = cluster
        yield place


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=225) as cluster:
        place = Place(cluster.home, cluster.top)
        place.cluster = cluster
        yield place


@pytest.mark.parametrize(
    "cases, options",
    [("outside,inside", []), extra("outside", ["name=files"])],
    ids=str,
)
def test_a_full_view_has_the_files_of_a_process_pool(in_view, cases, options):
    in_view.compare(cases, "on=" + in_view.cluster.worker.address, *options)


def test_a_script_at_a_ghost_serves_its_files(in_view):
    Place(in_view.cluster.ghosts[0], in_view.top).compare("parents")


@pytest.mark.parametrize("options", [extra([]), ["name=files"]], ids=str)
def test_dummies_give_a_call_the_whole_directory(plain, options):
    plain.compare("inside", *options)


@pytest.mark.parametrize("views", ["on", extra("off")])
def test_the_scripts_own_machine_has_all_files(tmp_path, views):
    with Cluster(1, first=229, env={"LEORONIC_VIEW": views}) as cluster:
        place = Place(cluster.nodes[0], tmp_path)
        place.compare("parents,sharing,outside,renames,inside")


def test_a_worker_leaves_the_shared_memory_of_the_script(tmp_path):
    text = """
import os
from multiprocessing.shared_memory import SharedMemory
from leoronic import Cluster

def count(segment):
    segment.buf[0] += 1

def count_by_name(name):
    os.listdir()  # Its worker has a view.
    count(SharedMemory(name))
    SharedMemory(SharedMemory(create=True, size=1).name).unlink()

ours = SharedMemory(create=True, size=1)
for _ in range(2):
    with Cluster() as pool:
        pool.submit(count, ours).result()
        pool.submit(count_by_name, ours.name).result()
print(ours.buf[0])
ours.unlink()
"""
    with Cluster(1, first=229, env={"LEORONIC_VIEW": "on"}) as cluster:
        place = Place(cluster.nodes[0], tmp_path)
        assert place.output(place.folder(), text, python=NEWEST) == ("4\n", "")


@pytest.mark.parametrize("name", ["", "gaps"])
def test_a_node_without_views_names_what_it_cannot_reach(plain, name):
    text = """
import glob, os, pathlib
from leoronic import Cluster

def find():
    pathlib.Path("found").write_text(str(glob.glob("../data/*.csv")))

def save():
    pathlib.Path("../saved").write_text("x")

with Cluster(NAME) as pool:
    print(pool.submit(find).exception())
    print(pool.submit(save).exception())
    print(pool.submit(os.path.exists, os.path.abspath("../data")).exception())
"""
    folder = plain.folder()
    (folder.parent / "data").mkdir()
    reading, writing, answer = plain.output(folder, text, NAME=name)[0].splitlines()
    assert f"it does not see {folder.parent}/data)" in reading
    assert f"it cannot write {folder.parent}/saved)" in writing
    assert f"it does not see {folder.parent}/data)" in answer
    assert 'programs="node"' in answer and not (folder / "found").exists()
    assert not (plain.cluster.worker.directory / "saved").exists()


def test_a_warm_worker_without_views_does_not_hide_a_new_file(plain):
    text = """
import os
from leoronic import Cluster

with Cluster(max_workers=1) as pool:
    for _ in range(2):
        print(pool.submit(os.path.exists, os.path.abspath("../../late")).exception())
        open("../../late", "w").close()
"""
    assert f"does not see {plain.top}/late" in plain.output(plain.folder(), text)[0]


def test_a_pool_inside_a_view_uses_its_callers_files(in_view):
    text = """
import pathlib
from leoronic import Cluster

def inner(x):
    found = pathlib.Path("made").read_text() + pathlib.Path("../k").read_text()
    pathlib.Path("result").write_text(found)

def outer():
    pathlib.Path("made").write_text("made ")
    with Cluster(memory="1M") as pool:  # With an option, its calls are tasks.
        pool.submit(inner, 1).result()

Cluster().submit(outer).result()
print(open("result").read())
"""
    folder = in_view.folder()
    (folder / "../k").write_text("beside")
    assert in_view.output(folder, text) == ("made beside\n", "")


def test_a_directory_too_large_for_dummies_gives_no_wrong_count(plain):
    text = """
import os
from leoronic import Cluster

print(Cluster().submit(lambda: len(os.listdir("ynam"[::-1]))).exception())
"""
    folder = plain.folder()
    (folder / "many").mkdir()
    for number in range(5001):
        (folder / "many" / str(number)).touch()
    assert f"it does not see {folder}/many/" in plain.output(folder, text)[0]


def test_an_ignored_file_is_absent_and_restarts_no_worker(in_view):
    text = """
import os
from leoronic import Cluster

def look():
    return os.getpid(), os.path.exists("gol.a"[::-1]), "gol.a"[::-1] in os.listdir()

with Cluster(max_workers=1) as pool:
    print([found[1:] for found in {pool.submit(look).result() for _ in range(3)}])
"""
    folder = in_view.folder()
    (folder / "a.log").touch()
    (folder / ".leoronicignore").write_text("*.log")
    assert in_view.output(folder, text) == ("[(False, False)]\n", "")


VERSIONED = """
import rare
from leoronic import Cluster

with Cluster(**OPTIONS) as pool:
    print(set(pool.map(lambda _: rare.value(), range(20))))
"""


def environment(path, version, package="rare"):
    """Make a virtual environment with one package, and return its Python."""
    subprocess.check_call([HERE, "-m", "venv", "--without-pip", str(path)])
    (packages,) = path.glob("lib/*/site-packages")
    (packages / f"{package}.py").write_text(f"def value(): return {version!r}")
    (packages / f"{package}-{version}.dist-info").mkdir()
    return str(path / "bin" / "python")


@pytest.mark.parametrize("where", [".venv", "../venv"])
def test_a_view_has_the_scripts_packages_also_with_on(in_view, where):
    folder, options = in_view.folder(), {"on": in_view.cluster.worker.address}
    python = environment(folder / where, "2.4")
    (folder / ".leoronicignore").write_text(".venv")
    found = in_view.output(folder, VERSIONED, python=python, OPTIONS=options)
    assert found == ("{'2.4'}\n", "")


def test_another_python_has_its_own_packages(plain, tmp_path):
    folder = plain.folder()
    python = environment(folder.parent / "venv", "2.4")
    options = {"python": environment(tmp_path / "other", "1.26")}
    found = plain.output(folder, VERSIONED, python=python, OPTIONS=options)
    assert found == ("{'1.26'}\n", "")


@pytest.mark.parametrize("name", ["", "usual"])
def test_by_default_a_node_without_views_gets_no_call(plain, name):
    text = """
import os
from leoronic import Cluster

del os.environ["LEORONIC_PROGRAMS"]
with Cluster(NAME) as pool:
    print(*set(pool.map(lambda _: os.environ["LEORONIC_HOME"], range(8))))
"""
    with killed_afterwards(
        begin(plain.node, plain.folder(), text, NAME=name)
    ) as script:
        assert "the job uses the programs of" in script.stderr.readline()
        with plain.home_undrained():
            assert script.communicate(timeout=250)[0] == f"{plain.node.home}\n"


@pytest.mark.parametrize("name", ["", "foreign"])
def test_a_package_that_only_the_node_has_is_still_found(in_view, name):
    text = """
from leoronic import Cluster

def load(name):
    return __import__(name).__name__

with Cluster(NAME) as pool:
    print(pool.submit(load, "only_there").result())
    print(repr(pool.submit(load, "nowhere").exception()))
"""
    folder, worker = in_view.folder(), in_view.cluster.worker
    python = environment(folder.parent / "venv", "1")
    ask = ["python3", "-c", "import site; print(site.getusersitepackages())"]
    packages = Path(subprocess.check_output(ask, env=worker.env, text=True).strip())
    packages.mkdir(parents=True, exist_ok=True)
    (packages / "only_there.py").touch()
    assert run(in_view.node, folder, text, python=python, NAME=name).splitlines() == [
        "only_there",
        "ModuleNotFoundError(\"No module named 'nowhere'\")",
    ]


TOO_NEW = """
import os, resource, signal, sys
from leoronic import Cluster

def call(prefix):
    if sys.prefix != prefix:
        return "own"
    if os.environ["LEORONIC_NODE"].endswith(OLD):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.kill(os.getpid(), signal.SIGILL)
    return "the script's"

pool = Cluster(**OPTIONS)
print(pool.submit(lambda text: call(text[::-1]), sys.prefix[::-1]).result())
"""


def begin_too_new(place, **options):
    folder, old = place.folder(), place.cluster.worker.address
    python = environment(folder / ".venv", "1")
    return begin(place.node, folder, TOO_NEW, python=python, OLD=old, OPTIONS=options)


@pytest.mark.parametrize("name", ["", "illegal"])
def test_a_processor_too_old_for_the_scripts_packages_may_use_its_own(in_view, name):
    with killed_afterwards(begin_too_new(in_view, name=name, programs="any")) as script:
        assert script.communicate(timeout=250)[0] == "own\n"


def test_by_default_such_a_processor_gets_no_further_call(in_view):
    def avoids_it():
        waiting = (row for row in in_view.node.rows() if row["state"] == "waiting")
        return any("worker:is_not" in str(row["conditions"]) for row in waiting)

    with killed_afterwards(begin_too_new(in_view)) as script:
        until("a new worker avoids that node", avoids_it)
        with in_view.home_undrained():
            assert script.communicate(timeout=250)[0] == "the script's\n"


def test_a_named_pool_leaves_a_node_that_lacks_its_files(plain):
    text = """
import time
from leoronic import Cluster

def read(_):
    time.sleep(0.3)
    return open("../k").read()

print("".join(Cluster("mixed").map(read, range(16))))
"""
    folder = plain.folder()
    (folder / "../k").write_text("k")
    plain.node.call("leoronic_undrain")
    try:
        assert plain.output(folder, text) == ("k" * 16 + "\n", "")
    finally:
        plain.node.call("leoronic_drain")


def test_a_result_may_be_a_closure_or_a_path_in_the_directory(plain):
    text = """
import os
from leoronic import Cluster

def make(n):
    return (lambda x: x + n), [os.path.abspath("out")]

with Cluster() as pool:
    add, paths = pool.submit(make, 2).result()
print(add(3), paths == [os.path.abspath("out")])
"""
    assert plain.output(plain.folder(), text) == ("5 True\n", "")


def test_tasks_that_only_read_a_database_get_no_warning(plain):
    text = """
import sqlite3
from leoronic import Cluster

def count(_):
    return sqlite3.connect("rows.db").execute("select count(*) from t").fetchone()[0]

database = sqlite3.connect("rows.db", isolation_level=None)
database.executescript("pragma journal_mode = wal; create table t (x)")
with Cluster("readers") as pool:
    for number in range(2):
        database.execute("insert into t values (1)")
        print(pool.submit(count, number).result())
"""
    assert plain.output(plain.folder(), AS_TASKS + text) == ("1\n2\n", "")


def test_a_pool_takes_the_options_of_run(plain):
    text = """
import os
from pathlib import Path
from leoronic import Cluster

def call(function, *args, **options):
    with Cluster(mp_context=object(), **options) as pool:
        return pool.submit(function, *args).result()

def write(names):
    for name in names:
        Path(name).touch()

def look():
    return os.path.exists("yp.tpircs"[::-1]), os.environ.get("DROW"[::-1])

call(write, "ab", results="a")
call(write, "c", no_results=True)
print([name for name in "abc" if os.path.exists(name)])
print(call(look, no_send=True, env="WORD=given"))
with Cluster(after="first", if_="worker:tag absent") as pool:
    waiting, conditions = pool.submit(int), []
    while len(conditions) < 2:
        conditions = pool.queue()[-1]["conditions"]
    print("worker:tag absent" in conditions, waiting.cancel())
"""
    folder = plain.folder()
    plain.node.call("leoronic_run", "--name", "first", "true", cwd=folder)
    assert plain.output(folder, text)[0] == "['a']\n(False, 'given')\nTrue True\n"
