"""Scripts that keep a file open while tasks change it, in every way."""

import os
import subprocess

import pytest

from tests.support.fakes.round_trips import tree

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


@pytest.fixture
def home(caller):
    return caller.folder


def run(caller, folder, text, mode):
    """Run a script, which must succeed; return its stdout and stderr."""
    folder.mkdir(exist_ok=True)
    (folder / "script.py").write_text(text.replace("MODE", repr(mode)))
    env = {"PYTHONPATH": str(caller.node.program / "python")}
    script = '"$LEORONIC_PYTHON" -B script.py'
    code, out, err = caller.sh(script, folder, env=env)
    assert code == 0, err
    return out, err


@pytest.mark.parametrize(
    "text, mode",
    [(LOG, "a"), (LOG, "w"), (DATABASE, "a"), (MAPPING, "a")],
    ids=["log", "new log", "db", "mapping"],
)
@pytest.mark.slow
def test_a_script_ends_with_the_file_of_a_process_pool(caller, home, text, mode):
    if mode == "w" or text == MAPPING:  # These calls must move.
        caller.allow_any_way()
    local = caller.top / "local"
    expected, _ = run(caller, local, LOCAL + text, mode)
    out, err = run(caller, home, OURS + text, mode)
    assert out == expected, err
    assert sorted(os.listdir(str(home))) == sorted(os.listdir(str(local)))


def test_no_line_of_successive_calls_is_lost_in_silence(caller, home):
    out, err = run(caller, home, OURS + LOG.replace("file=log, ", ""), "a")
    named = [path.read_text() for path in home.glob("run.log.*") if path.name in err]
    assert all(f"call {n}" in "".join([out, *named]) for n in range(3)), err


@pytest.mark.parametrize("from_ghost", [False, True])
def test_a_shell_ends_with_the_log_of_a_local_run(caller, home, tmp_path, from_ghost):
    script = "exec 5>>log; echo a >&5; %s 'echo b >>log'; echo c >&5"
    subprocess.check_call(["bash", "-c", script % "eval"], cwd=str(tmp_path))
    code, _, err = caller.sh(script % "leoronic_run", home, from_ghost)
    assert (code, tree(home)) == (0, tree(tmp_path)), err
