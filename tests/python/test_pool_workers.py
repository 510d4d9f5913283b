"""Tests that workers last, and that what calls cannot share is never silent."""

from pathlib import Path

import pytest

from tests.python.test_pool_files import Place
from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.nodes import Cluster
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.pools.pool_scripts import AS_TASKS
from tests.support.tiers import extra

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
START = """
import os, random, subprocess, sys, time
from pathlib import Path
from leoronic import Cluster
"""


@pytest.fixture(scope="module")
def full(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=161, views=True) as cluster:
        yield Place(cluster.home, cluster.top)


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=165) as cluster:
        yield Place(cluster.home, cluster.top)


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    env = {"LEORONIC_VIEW": "on", "LEORONIC_CORES": "2"}
    with Cluster(1, first=169, env=env) as cluster:
        yield Place(cluster.nodes[0], tmp_path_factory.mktemp("home"))


@pytest.fixture(params=["home", "full", "plain"])
def place(request):
    return request.getfixturevalue(request.param)


def run(place, text, folder=None, **more):
    """Return the lines that a script prints on stdout and on stderr."""
    out, err = place.output(folder or place.folder(), START + text, **more)
    print(out, err)
    return out.splitlines(), err.splitlines()


# --- workers that last ----------------------------------------------------------------


def test_a_worker_outlives_the_files_that_its_calls_and_the_script_write(place):
    text = """
def start():
    global LOG
    random.seed(1)
    LOG = open("log", "a", buffering=1)

def step(number):
    print(number, file=LOG)
    os.makedirs(f"out/{number}")
    Path(f"out/{number}/large").write_bytes(bytes([number]) * 300_000)
    Path("last").write_text(Path("given").read_text() + str(sorted(os.listdir("out"))))
    return random.random()

local = random.Random(1)
with Cluster(max_workers=1, initializer=start) as pool:
    for number in range(4):
        Path("given").write_text(str(number))
        assert pool.submit(step, number).result() == local.random()
        assert Path(f"out/{number}/large").read_bytes() == bytes([number]) * 300_000
        print(Path("last").read_text(), Path("log").read_text().split())
        if number == 1:
            subprocess.run("rm -r out/0 last", shell=True)
    os.remove("last")
print(sorted(os.listdir()), sorted(os.listdir("out")))
"""
    assert run(place, text) == (
        [
            "0['0'] ['0']",
            "1['0', '1'] ['0', '1']",
            "2['1', '2'] ['0', '1', '2']",
            "3['1', '2', '3'] ['0', '1', '2', '3']",
            "['given', 'log', 'out', 'script.py'] ['1', '2', '3']",
        ],
        [],
    )


def test_a_worker_on_a_ghost_outlives_its_files_whatever_their_times_become(tmp_path):
    text = """
def add():
    with open("sum", "a") as file:
        file.write(Path("term").read_text())
    os.utime("sum", (5, 5))
    return os.getpid()

from leoronic.pool.file_checks import WorkerLooks
usual = WorkerLooks.note_delivery  # as with coarse times on a disk, or a wrong clock
WorkerLooks.note_delivery = lambda *words: (os.utime("sum", (9, 9)), usual(*words))
with Cluster(max_workers=1) as pool:
    pids = {Path("term").write_text(x) and pool.submit(add).result() for x in "abc"}
print(len(pids), Path("sum").read_text())
"""
    with GhostCluster(1, 1, env={"LEORONIC_CORES": "1"}) as cluster:
        cluster.nodes[0].call("leoronic_drain")
        assert run(Place(cluster.nodes[0], tmp_path), text) == (["1 abc"], [])


def test_each_call_reads_the_version_of_its_submit_on_whichever_worker(place):
    text = """
def read(pause):
    time.sleep(pause)
    return Path("given").read_text()

for seed in range(3):
    with Cluster() as pool:
        calls = []
        for number in range(12):
            Path("given").write_text(str(number))
            calls.append(pool.submit(read, random.Random(seed + number).random() / 20))
        print([int(call.result()) for call in calls] == list(range(12)))
"""
    assert run(place, text) == (["True"] * 3, [])


def test_a_file_is_not_moved_to_where_it_would_be_dropped(full):
    text = """
import shutil
Path("only").write_text("x"), Path("spent").write_text("x")
with Cluster() as pool:
    pool.submit(os.remove, "spent").result()
    print(os.path.exists("spent"))
    call = pool.submit(lambda: shutil.move("only", os.path.expanduser("~/.lesshst")))
    print(type(call.exception()).__name__)
    print(os.path.exists("only"))
"""
    out, err = run(full, text)
    assert out == ["False", "NoneType", "False"] and "in forks" in " ".join(err)
    assert Path(full.node.env["HOME"], ".lesshst").read_text() == "x"


def test_two_workers_read_what_each_other_wrote_and_may_write_outside(full):
    text = """
def write(number):
    time.sleep(0.3)
    Path(f"{number}.txt").write_text(str(number))
    Path(f"../beside{number}").write_text(str(number))
    return os.getpid()

def read(number):
    return sum(int(path.read_text()) for path in Path().glob("*.txt")), os.getpid()

with Cluster(max_workers=2, initializer=random.seed) as pool:
    pids = set(pool.map(write, range(8)))
    print(sum(int(path.read_text()) for path in Path("..").glob("beside*")))
    totals, readers = zip(*pool.map(read, range(8)))
    print(set(totals), len(pids.union(readers)) <= 2)
"""
    assert run(full, text) == (["28", "{28} True"], [])


@pytest.mark.extra
def test_an_idle_worker_stays_until_its_pool_is_dropped(home):
    text = """
pool = Cluster()
pid = pool.submit(os.getpid).result()
time.sleep(12)
print(pool.submit(os.getpid).result() == pid)
del pool
while os.path.exists(f"/proc/{pid}"):
    time.sleep(0.05)
"""
    assert run(home, text) == (["True"], [])


def test_no_copy_replaces_a_file_of_a_worker_that_has_the_real_directory(home):
    text = """
def add(name):
    with open(name, "a") as file:
        file.write("x")

with Cluster(max_workers=1, direct=True) as pool:
    for _ in range(3):
        calls = [pool.submit(add, "shared") for _ in range(20)]
        [call.result() for call in calls]
print(len(Path("shared").read_text()))
"""
    assert run(home, text) == (["60"], [])


def test_a_database_that_the_initializer_keeps_open_gets_every_row(home):
    text = """
import sqlite3
def start():
    global DB
    DB = sqlite3.connect("rows.db", isolation_level=None)
    DB.executescript("pragma journal_mode = wal; create table if not exists t (x)")
def add():
    DB.execute("insert into t values (1)")

with Cluster(max_workers=1, initializer=start) as pool:
    for _ in range(3):
        pool.submit(add).result()
print(*sqlite3.connect("rows.db").execute("select count(*) from t"))
with Cluster(max_workers=1, max_tasks_per_child=1, initializer=int) as pool:
    print(len({pool.submit(os.getpid).result() for _ in range(2)}))
"""
    assert run(home, text) == (["(3,)", "2"], [])


def test_files_come_home_with_the_worker_if_they_cannot_be_collected(home):
    text = """
from leoronic.pool.link import NodeLink
usual = NodeLink.ask
NodeLink.ask = lambda self, verb, *words, **more: usual(
    self, verb, *([words[0], "unknown"] if verb == "pool_collect" else words), **more
)
with Cluster() as pool:
    pool.submit(Path("made").write_text, "x").result()
    print(Path("made").read_text())
"""
    assert run(home, text) == (["x"], [])


# --- what calls do not share ----------------------------------------------------------

JOURNAL = """
def add(number):
    before = len(Path("journal").read_text())
    time.sleep(0.7)
    with open("journal", "a") as file:
        file.write("xxx")

Path("journal").touch()
with Cluster(NAME) as pool:
    calls = [pool.submit(add, number) for number in range(6)]
    errors = [call.exception() for call in calls]
print(len(Path("journal").read_text()), errors.count(None) * 3)
print(*set(map(str, filter(None, errors))))
"""


@pytest.mark.parametrize("place", ["home", "full", extra("plain")], indirect=True)
@pytest.mark.parametrize("name", ["", "journal"])
def test_calls_that_change_one_file_lose_no_update(place, name):
    assert run(place, AS_TASKS * bool(name) + JOURNAL, NAME=name)[0] == ["18 18", ""]


@pytest.mark.parametrize(
    "place", ["home", extra("full"), extra("plain")], indirect=True
)
def test_one_call_wins_a_race_to_create_a_file(place):
    text = """
def claim(_):
    try:
        os.close(os.open("lock", os.O_CREAT | os.O_EXCL))
    except FileExistsError:
        return False
    time.sleep(1.5)
    return True

with Cluster() as pool:
    print(sum(pool.map(claim, range(4))))
"""
    assert run(place, text)[0] == ["1"]


@pytest.mark.parametrize(
    "place", [extra("home"), "full", extra("plain")], indirect=True
)
def test_a_call_that_polls_sees_a_new_file_and_a_removed_one(place):
    text = """
def wait(name, exists):
    print("polling", flush=True)
    for _ in range(300):
        if os.path.exists(name) == exists:
            return True
        time.sleep(0.1)

class Output:  # The script changes the files once a call is running.
    def write(self, text):
        if "polling" in text:
            Path("stop").touch()
            if is_second and os.path.exists("flag"):
                os.remove("flag")
    def flush(self): pass

Path("flag").touch()
sys.stdout, is_second = Output(), False
with Cluster(max_workers=1) as pool:
    found = pool.submit(wait, "stop", True).result()
is_second = True
with Cluster(max_workers=1) as pool:
    print(found, pool.submit(wait, "flag", False).result(), file=sys.__stdout__)
"""
    assert run(place, text)[0] == ["True True"]


@pytest.mark.parametrize("name", ["", extra("effect")])
def test_one_line_says_which_call_is_repeated_for_a_missing_program(full, name):
    text = """
def mail():
    subprocess.run(["no-such-program"])

print(repr(Cluster(NAME).submit(mail).exception()))
"""
    (error,), (line,) = run(full, text, NAME=name)
    assert error.startswith("FileNotFoundError")
    assert "a call of mail runs again" in line and "program" in line


def test_multiprocessing_knows_that_a_call_is_in_a_worker(home):
    text = """
import multiprocessing as mp
def who():
    parent = mp.parent_process()
    return mp.current_process().name, parent.name, parent.is_alive()

print(*Cluster().submit(who).result())
"""
    assert run(home, text) == (["ClusterProcess-1 MainProcess True"], [])
