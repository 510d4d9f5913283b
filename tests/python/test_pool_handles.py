"""A file that a worker keeps open follows the script's, as in a process pool."""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
START = """
import mmap, os, sqlite3, subprocess, sys, time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path
from leoronic import Cluster

def mapped(name):
    with open(name, "rb") as file:
        return mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)

def rewrite(name, n, size=10):
    with open(os.open(name, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as file:
        file.write(b"%d" % n * size)

def store(name, n, mode="DELETE"):
    with closing(sqlite3.connect(name)) as db:
        db.executescript(f'''PRAGMA journal_mode = {mode};
            CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES ({n})''')

def total(db):
    return db.execute("SELECT sum(n) FROM t").fetchall()

def compare(hold, change, read):
    Pool = Cluster if sys.argv[1:] else ProcessPoolExecutor
    change(0)
    with Pool(max_workers=1, initializer=hold) as pool:
        for n in 1, 2, 3:
            print(pool.submit(read).result(), flush=True)
            change(n)
"""
LASTING = """
def hold():
    global MAPS, FILES, BASES, CHILD
    MAPS = [mapped(name) for name in ("small", "shared")]
    FILES = [open(name, "rb", 0) for name in ("cut", "large", "replaced")]
    BASES = [sqlite3.connect(f"file:{x}.db?mode={x}", uri=True) for x in ("ro", "rw")]
    line = "exec 3<child; echo; while read x; do cat /dev/fd/3; echo; done"
    CHILD = subprocess.Popen(line, 0, shell=True, stdin=-1, stdout=-1)
    CHILD.stdout.readline()

rewrite("shared", 0)
shared = mmap.mmap(os.open("shared", os.O_RDWR), 0)

def change(n):
    rewrite("small", n), rewrite("large", n, 3 << 20), rewrite("child", n)
    Path("cut").write_text(str(n) * (5 - n))
    Path("new").write_text(str(n)), os.replace("new", "replaced")
    store("ro.db", n), store("rw.db", n)
    shared[:1] = b"%d" % n
    time.sleep(0.1)  # The times of very young files are not trusted in any case.

def read():
    CHILD.stdin.write(b"\\n")
    texts = [os.pread(file.fileno(), 9, 0) for file in FILES]
    ends = [each[:1] + each[-1:] for each in MAPS]
    return ends, texts, [*map(total, BASES)], CHILD.stdout.readline()

compare(hold, change, read)
"""
# In these, the worker cannot be sent the change.
REPLACED = """
def hold_log():
    global DB
    DB = sqlite3.connect("file:wal.db?mode=ro", uri=True)

def read_log():
    return total(DB)

compare(hold_log, lambda n: store("wal.db", n, "WAL"), read_log)

def hold():
    global MAP
    MAP = mapped(NAME)

def read():
    return MAP[:3]

NAME = "lower"  # A view has a large input in a layer that cannot be written.
compare(hold, lambda n: rewrite(NAME, n, 3 << 20), read)

def hold():
    global MAP
    MAP = mapped("gniworg"[::-1])

# Its second change makes it too large to be sent ahead.
compare(hold, lambda n: rewrite("growing", n, 10 if n < 2 else 17 << 20), read)
"""
NAMED = """
from leoronic.pool.router import Router
Router._prefers_workers = lambda self, is_leaving: not is_leaving

def hold():
    global MAP
    MAP = mapped("w.bin")

def read(_):
    return MAP[:1]

for versions in (0, 1), (0, 0):
    with Cluster("held", max_workers=1, initializer=hold) as pool:
        for call, n in enumerate(versions):
            rewrite("w.bin", n)
            print(pool.submit(read, call).result().decode())
"""


def run(caller, text, *words):
    folder = caller.folder / "-".join(["in", *words])
    folder.mkdir()
    (folder / "script.py").write_text(START + text)
    line = "PYTHONPATH=${0%/*}/python python3 script.py " + " ".join(words)
    code, out, err = caller.sh(line, folder, timeout=200)
    assert code == 0, err
    return out, err


def test_one_worker_sees_changes_through_mappings_descriptors_and_connections(caller):
    assert run(caller, LASTING, "cluster") == run(caller, LASTING)


def test_a_worker_is_replaced_if_what_it_holds_cannot_follow(caller):
    assert run(caller, REPLACED, "cluster")[0] == run(caller, REPLACED)[0]


@in_ways(Way.PLAIN)
def test_a_stored_result_depends_on_the_version_that_was_mapped(caller):
    assert run(caller, NAMED)[0].split() == ["0", "1", "0", "0"]
