"""A pool gives the local values on machines that have only Debian 11's Python.

The script's machine is drained, and its venv is private. Links carry 100 Mbit/s.
"""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.figures import note
from tests.support.helpers import CHECKOUT, copy_program, until
from tests.support.machines.bare_lan import BARE_I386, Setup, bare_lan

pytestmark = pytest.mark.timeout(1500)  # with debootstrap and pip
PYTHON = "/usr/bin/python3"  # The machine's user may not be able to read any other.
PYTHON_OF_VENV = "PYTHONPATH=~/leoronic/python PATH=~/venv/bin:$PATH python"
RUN = PYTHON_OF_VENV + " script.py"
GRID_SEARCH = """
import sys
import joblib, leoronic.joblib
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

leoronic.joblib.register()
search = GridSearchCV(SVC(), {"C": [0.1, 1, 10], "gamma": [1e-4, 1e-3]})
with joblib.parallel_config(sys.argv[1], n_jobs=4):
    search.fit(*load_digits(return_X_y=True))
print(search.best_params_, search.cv_results_["mean_test_score"].tolist())
"""
TABLES = """
import glob, os, shutil, sys
from concurrent.futures import ProcessPoolExecutor
import pandas
from leoronic import Cluster

def summarise(key):
    table = pandas.concat(map(pandas.read_csv, sorted(glob.glob("../data/*.csv"))))
    rows = table[table.key == key]
    rows.describe().to_csv(f"../results/{key}.csv")
    return len(rows), float(rows.value.mean()), pandas.__version__, sys.version

shutil.rmtree("../results", ignore_errors=True)
os.mkdir("../results")
with Cluster() if sys.argv[1] == "leoronic" else ProcessPoolExecutor() as pool:
    print(list(pool.map(summarise, range(5))))
    print([open(path).read() for path in sorted(glob.glob("../results/*"))])
"""


def install(caller, *packages):
    """Give the caller the package's folder, and a venv. Return its site-packages."""
    caller.own(copy_program(caller.user_home / "leoronic"))
    caller.check("umask 077; python3 -m venv --without-pip ~/venv")
    venv = caller.user_home / "venv"
    if packages:  # The lab has no route to a package index.
        builder = caller.top / "builder"
        subprocess.run([PYTHON, "-m", "venv", builder], check=True)
        pip = [builder / "bin/python", "-m", "pip", "--python", venv / "bin/python"]
        subprocess.run([*pip, "install", "-q", *packages], check=True)
        caller.own(venv)
    return next(venv.glob("lib/*/site-packages"))


def script_in(caller, name, text):
    folder = caller.folder(name)
    (folder / "script.py").write_text(text)
    return folder


@pytest.fixture(scope="class")
def caller():
    with bare_lan(Setup(), Setup(is_ghost=True), Setup(has_views=False)) as lan:
        install(lan.first, "scikit-learn", "pandas")
        yield lan.first


class TestWithViews:
    def compare(self, caller, folder, what):
        local = caller.check(f"{RUN} loky", folder)
        for state in "first", "second":
            began, sent = time.monotonic(), caller.sent_bytes()
            code, out, err = caller.sh(f"{RUN} leoronic", 600, cwd=folder)
            assert (code, out.decode()) == (0, local), err.decode()
            assert all(b"new outside" in line for line in err.splitlines()), err
            seconds, size = time.monotonic() - began, caller.sent_bytes() - sent
            note(f"{what}, {state} run", "", f"{seconds:.1f} s, {size / 1e6:.0f} MB")

    def test_a_grid_search_uses_the_scripts_venv(self, caller):
        self.compare(caller, script_in(caller, "grid", GRID_SEARCH), "grid search")

    def test_pandas_reads_and_writes_beside_the_directory(self, caller):
        data = caller.folder("tables/data")
        for part in range(3):
            rows = (f"{n % 5},{n * part / 7}\n" for n in range(100_000))
            (data / f"{part}.csv").write_text("key,value\n" + "".join(rows))
        self.compare(caller, script_in(caller, "tables/work", TABLES), "pandas")


@pytest.mark.parametrize(
    "worker", [Setup(has_views=False), Setup(BARE_I386)], ids=["plain", "i386"]
)
def test_without_a_full_view_a_node_uses_its_own_packages_and_the_scripts_files(worker):
    text = """
import os, rare
from leoronic import Cluster

def call():
    return rare.__version__, open("k."[::-1]).read(), os.urandom(8).hex()

print(*Cluster("kept").submit(call).result())
"""
    with bare_lan(worker, programs="any") as lan:
        caller, (old,) = lan.first, lan.workers
        (install(caller) / "rare.py").write_text("__version__ = '2.4'")
        old.check(
            """own=$(python3 -m site --user-site); mkdir -p "$own"
            echo "__version__ = '1.26'" >"$own/rare.py" """
        )
        folder = script_in(caller, "versions", text)
        _, first, err = caller.sh(f"echo old >.k; {RUN}", 300, cwd=folder)
        assert first.split()[:2] == [b"1.26", b"old"], err
        assert caller.check(RUN, folder) == first.decode()
        assert caller.check(f"echo new >.k; {RUN}", folder).split()[1] == "new"

        cases = (CHECKOUT / "tests/support/pools/pool_file_cases.py").read_text()
        here, there = (script_in(caller, f"{n}/w", cases) for n in ("here", "there"))
        local = caller.check(f"{RUN} inside processes", here)
        assert caller.check(f"{RUN} inside", there) == local


def test_what_only_the_scripts_machine_can_do_is_done_there():
    text = """
import os, subprocess, time
from leoronic import Cluster

def private(_):
    return open(os.path.expanduser("terces/~"[::-1])).read()

def append(_):
    with open("../log", "a") as log:
        log.write("x")

def set_id(_):
    return subprocess.check_output(["../owner", "-u"], text=True)

def beside(_):
    return os.listdir("../data")[0]

for function in private, append, set_id, beside:
    with Cluster() as pool:
        print(*set(pool.map(lambda x: time.sleep(0.5) or function(x), range(12))))
print(len(open("../log").read()))
"""
    with bare_lan(Setup(), Setup(has_views=False), is_drained=False) as lan:
        caller = lan.first
        install(caller)
        folder = script_in(caller, "home/work", text)
        subprocess.run(
            ["install", "-m4755", "/usr/bin/id", folder / "../owner"], check=True
        )
        prepare = (
            "mkdir ../data; touch ../log ../data/k; (umask 077; echo mine >~/secret)"
        )
        found = caller.check(f"{prepare}; {RUN}", folder)
        assert found.split() == ["mine", "None", "0", "k", "12"]


def test_a_worker_waits_for_its_view_while_the_link_is_down():
    text = """
import rare
from leoronic import Cluster

pool = Cluster()
print("submitted", pool.submit(lambda: rare.VALUE).result())
"""
    with bare_lan(Setup()) as lan:
        caller, (old,) = lan.first, lan.workers
        (install(caller) / "rare.py").write_text("VALUE = 100")
        folder = script_in(caller, "link", text)
        with ThreadPoolExecutor() as threads:
            script = threads.submit(caller.sh, RUN, 90, cwd=folder)
            until("the worker starts", lambda: "running" in old.states().values())
            lan.unplug(caller)
            until("it misses the caller", lambda: "is lost" in old.told(), 60)
            time.sleep(5)
            lan.plug(caller)
            code, out, err = script.result()
        assert (code, out) == (0, b"submitted 100\n"), err


def test_a_call_can_still_load_its_own_libgcc():
    text = """
from leoronic import Cluster

def is_loaded():
    return "libgcc_s" in open("/proc/self/maps").read()

print(Cluster("own").submit(is_loaded).result())
"""
    with bare_lan(Setup()) as lan:
        install(lan.first)
        assert lan.first.check(RUN, script_in(lan.first, "own", text)) == "False\n"


def is_safe(caller):
    jobs = json.loads(caller.call("leoronic_jobs", "--json"))
    return all(
        job["safe"] == job["waiting"] + job["running"] + job["done"] for job in jobs
    )


def test_a_named_pool_goes_on_in_views_while_the_scripts_machine_is_off():
    text = """
import sys, threading, time, rare
from leoronic import Cluster

def tick():
    while True:
        time.sleep(0.0001)

def call(x):
    time.sleep(3.2)
    if x > 5:  # It wakes while Python exits, as the task's own thread sometimes does.
        threading.Thread(target=tick, daemon=True).start()
    return rare.VALUE + x + int(open("../k").read())

pool = Cluster("away")
calls = [pool.submit(call, x) for x in range(10)]
print([each.result() for each in calls[: int(sys.argv[1])]])
"""
    with bare_lan(Setup()) as lan:
        caller, (worker,) = lan.first, lan.workers
        (install(caller) / "rare.py").write_text("VALUE = 100")
        folder = script_in(caller, "away/work", text)
        assert caller.check(f"echo 10 >../k; {RUN} 2", folder) == "[110, 111]\n"
        until("all tasks are safe", lambda: is_safe(caller))
        caller.kill9()
        assert set(worker.states().values()) != {"done"}
        until("all are done", lambda: set(worker.states().values()) == {"done"}, 90)
        tasks = worker.states()
        caller.start()
        until("it has caught up", lambda: caller.states() == tasks)
        assert caller.check(f"{RUN} 10", folder) == f"{list(range(110, 120))}\n"
        assert caller.states() == tasks
