"""A script that prints the same lines on a Cluster as on a ProcessPoolExecutor.

    python pool_file_cases.py CASES (processes | OPTION=VALUE...)

Start it in an empty folder whose parent is otherwise empty. Paths are put together at
run time where a case is about a file that the pool cannot guess.
"""

import ctypes
import glob
import linecache
import multiprocessing
import os
import sqlite3
import subprocess
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from leoronic import Cluster


def put(path, text):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def total(pattern):
    return sum(int(Path(path).read_text()) for path in glob.glob(pattern))


def tree():
    return sorted(os.path.join(t, n) for t, ds, ns in os.walk(".") for n in ds + ns)


def backwards(name):
    return Path(name[::-1]).read_text()[:9]


def exists(name):
    return os.path.exists(name[::-1])


def size(name):
    return os.path.getsize(name[::-1])


def through_c(name):
    return os.read(ctypes.CDLL(None).open(name[::-1].encode(), 0), 9)


def through_cat(name):
    return subprocess.check_output(["cat", name[::-1]])[:9]


def names(name):
    return sorted(os.listdir(os.path.dirname(name[::-1])))


def extend_store(store):
    mark = Path(store, "." + "zarray")
    mark.write_text((mark.read_text() if mark.exists() else "new") + " extended")


def links():
    return os.path.islink("alias"), sorted(os.listdir("alias")), backwards("gib/retuo")


def count_rows(name):
    return sqlite3.connect(name).execute("select count(*) from t").fetchone()


def replace_from(folder):
    with tempfile.NamedTemporaryFile("w", dir=folder, delete=False) as file:
        file.write("whole")
    os.replace(file.name, "replaced")


def beside_the_script():
    found = (Path(__file__).resolve().parent.parent / "data").glob("*.csv")
    return sorted(path.name for path in found)


def save(x):
    os.makedirs("../results", exist_ok=True)
    Path("../results", str(x)).write_text(str(x * x))


def changes(pool, path):
    """The script changes a file between calls on the same workers."""
    name = path[::-1]
    print(pool.submit(exists, name).result())
    for count, function in enumerate([exists, size, through_c, through_cat], 1):
        for text in "a" * count, "b" * (count + 1):
            put(path, text)
            print(pool.submit(function, name).result())
    print(pool.submit(names, name).result())
    os.unlink(path)
    print(pool.submit(names, name).result())


def inside(pool):
    put("store/.zarray", "old")
    put("store/0.0", "chunk")
    put("real/big", "large" * 300_000)
    print(pool.submit(tree).result(), pool.submit(backwards, "gib/laer").result())
    for _ in range(2):
        pool.submit(extend_store, "store").result()
    print(Path("store/.zarray").read_text(), sorted(os.listdir("store")))
    put("../shared/big", "outer" * 300_000)
    os.symlink("real", "alias")
    os.symlink("../shared", "outer")
    print(pool.submit(links).result())
    pool.submit(put, "alias/made", "through a link").result()
    print(os.path.islink("alias"), sorted(os.listdir("real")))
    database = sqlite3.connect("rows.db", isolation_level=None)
    database.executescript("pragma journal_mode = wal; create table t (x)")
    for _ in range(2):
        database.execute("insert into t values (zeroblob(2000000))")
        print(pool.submit(count_rows, "rows.db").result())
    changes(pool, ".hidden/k")
    for number in range(1500):
        put(f"many/{number}.txt", str(number))
    print(pool.submit(total, "many/*.txt").result())


def outside(pool):
    put("../data/a.csv", "1")
    put("../data/b.csv", "20")
    print(pool.submit(total, "../data/*.csv").result())
    print(pool.submit(beside_the_script).result())
    print(pool.submit(backwards, os.path.abspath("../data/b.csv")[::-1]).result())
    list(pool.map(save, range(3)))
    print(sorted((p.name, p.read_text()) for p in Path("../results").iterdir()))
    changes(pool, "../data/k")


def above():
    top = Path.cwd().parent
    (top / ".done").write_text("done")
    return Path.cwd().name, (top / ".env").exists(), len(list(top.glob("*.csv")))


def through_both_paths(absolute):
    put("both", "new")
    return Path(absolute).read_text()


def parents(pool):
    put("../.env", "")
    put("../a.csv", "line")
    print(pool.submit(above).result(), Path("../.done").read_text())
    print(pool.submit(linecache.getline, "../a.csv", 1).result())
    put("both", "old")
    print(pool.submit(through_both_paths, os.path.abspath("both")).result())
    for mode in 0o644, 0o755:
        os.chmod("both", mode)
        print(pool.submit(os.access, "both", os.X_OK).result())


def sharing(pool):
    line = f"sleep 0.2; echo x >>'{os.getcwd()}/log'"
    list(pool.map(subprocess.check_call, [["sh", "-c", line]] * 4))
    print(Path("log").read_text())


def renames(pool):
    pool.submit(replace_from, "..").result()
    print(Path("replaced").read_text())


if __name__ == "__main__":
    if sys.argv[2:] == ["processes"]:
        executor = ProcessPoolExecutor(2, multiprocessing.get_context("fork"))
    else:
        executor = Cluster(**dict(word.split("=") for word in sys.argv[2:]))
    with executor:
        for case in sys.argv[1].split(","):
            globals()[case](executor)
