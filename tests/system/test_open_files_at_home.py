"""Scripts that keep a file open while tasks on a distant node change it."""

import os
import subprocess

import pytest

from tests.support.distant_worker import distant_cluster
from tests.support.pool_scripts import begin, run
from tests.support.round_trips import tree

LOCAL = "from concurrent.futures import ProcessPoolExecutor as Pool\n"
OURS = "from leoronic import Cluster as Pool\n"
LOG = """
def note(n):
    with open("run.log", "a") as file:
        print("call", n, file=file)

if __name__ == "__main__":
    with open("run.log", MODE) as log, Pool() as pool:
        for n in range(3):
            pool.submit(note, n).result()
            print("script", n, file=log, flush=True)
    print(open("run.log").read())
"""
DATABASE = """
import sqlite3

def insert(n):
    database = sqlite3.connect("t.db", isolation_level=None)
    database.execute("insert into t values (?)", [n])
    database.close()

if __name__ == "__main__":
    ours = sqlite3.connect("t.db", isolation_level=None)
    ours.execute("create table t (n)")
    with Pool() as pool:
        for n in range(3):
            pool.submit(insert, n).result()
            ours.execute("insert into t select 10 * count(*) from t")
    print(sqlite3.connect("t.db").execute("select n from t").fetchall())
"""
MAPPING = """
import mmap

def fill(n):
    with open("array", "r+b") as file:
        file.seek(n)
        file.write(b"c")

if __name__ == "__main__":
    with open("array", "w+b") as file, Pool() as pool:
        file.truncate(6)
        array = mmap.mmap(file.fileno(), 0)
        for n in (0, 2, 4):
            pool.submit(fill, n).result()
            array[n + 1] = array[n] + 1
    print(array[:], open("array", "rb").read())
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=191) as started:
        yield started


@pytest.fixture
def home(cluster, tmp_path):
    (cluster.top / tmp_path.name).mkdir()
    return cluster.top / tmp_path.name


@pytest.mark.parametrize("text", [LOG, DATABASE, MAPPING], ids=["log", "db", "mapping"])
def test_a_script_ends_with_the_file_of_a_process_pool(cluster, home, tmp_path, text):
    expected = run(cluster.home, tmp_path, LOCAL + text, MODE="a")
    assert run(cluster.home, home, OURS + text, MODE="a") == expected
    assert sorted(os.listdir(str(home))) == sorted(os.listdir(str(tmp_path)))


def test_a_script_is_told_why_a_result_is_beside_its_log(cluster, home):
    with begin(cluster.home, home, OURS + LOG, MODE="w") as script:
        out, err = script.communicate()
    assert (out, tree(home)["run.log.1"]) == (
        "script 0\nscript 1\nscript 2\n\n",
        "call 0\n",
    )
    assert f"(pid {script.pid}); the result is in run.log.1" in err


def test_no_line_of_successive_calls_is_lost_in_silence(cluster, home):
    text = LOG.replace("file=log, ", "")
    with begin(cluster.home, home, OURS + text, MODE="a") as script:
        out, err = script.communicate()
    named = [path.read_text() for path in home.glob("run.log.*") if path.name in err]
    assert all(f"call {n}" in "".join([out, *named]) for n in range(3)), err


@pytest.mark.parametrize("from_ghost", [False, True])
def test_a_shell_ends_with_the_log_of_a_local_run(cluster, home, tmp_path, from_ghost):
    script = "exec 5>>log; echo a >&5; %s 'echo b >>log'; echo c >&5"
    subprocess.check_call(["bash", "-c", script % "eval"], cwd=str(tmp_path))
    code, _, err = cluster.sh(script % "leoronic_run", home, from_ghost)
    assert (code, tree(home)) == (0, tree(tmp_path)), err
