"""Scripts that must print and leave the same with a Cluster as with forked processes.

Each is run as `python script.py leoronic | processes`, in a folder `work`. The module
`either` gives it `Pool`, and `show`, which prints the outcomes of some calls.
"""

from typing import NamedTuple, Optional

EITHER = """
import multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor
from leoronic import Cluster

def Pool(**options):
    if sys.argv[1] == "leoronic":
        return Cluster(**options)
    return ProcessPoolExecutor(4, multiprocessing.get_context("fork"), **options)

def show(function, values=range(4), order=list, **options):
    with Pool(**options) as pool:
        futures = [pool.submit(function, value) for value in values]
        print(order(repr(f.exception() or f.result()) for f in futures))
"""
HEAD = "import os, subprocess, sys, time\nfrom either import Pool, show\n"
# It lists the folder above `work`, with the lines of each file in sorted order.
LISTING = r"""find .. -mindepth 1 -name __pycache__ -prune -o -printf '%p %y %m %l\n' \
    -type f -exec sh -c 'sort "$0" | cksum' {} \; | paste -sd ' ' |
    sed 's, \.\./,\n,g; s,^\.\./,,' | sort"""


class Case(NamedTuple):
    script: str
    before: str = ":"  # a line for bash that prepares its folder
    moves: Optional[bool] = False  # Its calls leave other machines; None if they may.


STATE = {
    "precision behind the guard": Case("""
from mpmath import mp, mpf
def third(x):
    return str(mpf(x) / 3)
if __name__ == "__main__":
    mp.dps = 50
    show(third)
"""),
    "style behind the guard": Case("""
import matplotlib.pyplot as plt
def colour(_):
    return plt.rcParams["axes.facecolor"]
if __name__ == "__main__":
    for style in ["ggplot"]:
        plt.style.use(style)
    show(colour)
"""),
    "setter in a loop": Case("""
import mimetypes
def kind(_):
    return mimetypes.guess_type("a.xyzzy")
if __name__ == "__main__":
    for name in ["xyzzy"]:
        mimetypes.add_type("text/" + name, "." + name)
    show(kind)
""", moves=True),
    "block of a library": Case("""
from mpmath import mpf, workdps
def third(x):
    return str(mpf(x) / 3)
with workdps(40):
    show(third)
""", moves=True),
    "block that gives a value": Case("""
import gmpy2
def third(x):
    return str(gmpy2.mpfr(x) / 3)
def main():
    with gmpy2.context(precision=200) as context:
        show(third)
main()
""", moves=True),
    "block of an earlier object": Case("""
from mpmath import mpf, workdps
def third(x):
    return str(mpf(x) / 3)
precise = workdps(40)
with precise:
    show(third)
""", moves=True),
    "block of a stack": Case("""
import contextlib, mpmath
def third(x):
    return str(mpmath.mpf(x) / 3)
with contextlib.ExitStack() as stack:
    stack.enter_context(mpmath.workdps(40))
    show(third)
""", moves=True),
    "block of a mock": Case("""
import random
from unittest import mock
def draw(_):
    return random.randint(0, 1 << 30)
with mock.patch("random.randint", return_value=4) as fake:
    show(draw)
""", moves=True),
    "block in the script's own manager": Case("""
import contextlib, mpmath
def third(x):
    return str(mpmath.mpf(x) / 3)
@contextlib.contextmanager
def precise():
    with mpmath.workdps(40):
        yield
with precise():
    show(third)
""", moves=True),
    "block of an attribute": Case("""
import mpmath
def third(x):
    return str(mpmath.mpf(x) / 3)
class Study:
    def __init__(self, precision):
        self.precision = precision
    def run(self):
        with self.precision:
            show(third)
Study(mpmath.workdps(40)).run()
""", moves=True),
    "block that is entered by hand": Case("""
import mpmath
def third(x):
    return str(mpmath.mpf(x) / 3)
precise = mpmath.workdps(40)
precise.__enter__()
show(third)
""", moves=True),
    "block of an imported patch": Case("""
import math
from unittest.mock import patch
def turn(x):
    return math.pi * x
with patch.object(math, "pi", 3):
    show(turn)
""", moves=True),
    "started patch": Case("""
import math
from unittest.mock import patch
def turn(x):
    return math.pi * x
patch("math.pi", 3).start()
show(turn)
""", moves=True),
    "block of a generator's file": Case("""
import PIL.Image
def mode(x):
    return PIL.Image.new("L", (x, x)).mode
def sizes():
    with PIL.Image.open("dot.png") as image:
        yield from image.size
PIL.Image.new("L", (1, 1)).save("dot.png")
show(mode, sizes())
"""),
    "block that has ended": Case("""
import mpmath
def third(x):
    return str(mpmath.mpf(x) / 3)
with mpmath.workdps(40) as nothing:
    print(third(1))
show(third)
"""),
    "decorator of a library": Case("""
from mpmath import mpf, workdps
def third(x):
    return str(mpf(x) / 3)
@workdps(40)
def main():
    show(third)
main()
""", moves=True),
    "command of click": Case("""
import click
def styled(x):
    return click.style(str(x), bold=True)
@click.command()
@click.argument("pool")
def main(pool):
    show(styled)
main()
"""),
    "block of a file": Case("""
import PIL.Image
def mode(x):
    return PIL.Image.new("L", (x, x)).mode
def main():
    PIL.Image.new("L", (1, 1)).save("dot.png")
    with PIL.Image.open("dot.png") as image:
        show(mode)
main()
"""),
    "seed of numpy": Case("""
import numpy
def draw(_):
    return numpy.random.randint(1 << 30)
numpy.random.seed(7)
show(draw, [0])
"""),
    "changed connection": Case("""
import sqlite3
DB = sqlite3.connect(":memory:", check_same_thread=False)
def look(x):
    return DB.execute("select a + ? from t", [x]).fetchall()
if __name__ == "__main__":
    DB.executescript("create table t(a); insert into t values (40)")
    show(look)
""", moves=True),
    "connection from the initializer": Case("""
import sqlite3
def connect():
    global DB
    DB = sqlite3.connect("file:d.db?mode=ro", uri=True)
def look(x):
    return DB.execute("select a + ? from t", [x]).fetchall()
show(look, initializer=connect)
""", "sqlite3 d.db 'create table t(a); insert into t values (40)'"),
    "started generator": Case("""
NUMBERS = (n for n in range(9))
def following(_):
    return next(NUMBERS)
next(NUMBERS)
show(following, [0])
""", moves=True),
    "shared value": Case("""
import multiprocessing
def keep(value):
    global COUNT
    COUNT = value
def add(x):
    with COUNT.get_lock():
        COUNT.value += x
count = multiprocessing.Value("i")
show(add, initializer=keep, initargs=[count])
print(count.value)
""", moves=True),
    "manager": Case("""
import multiprocessing
def add(found):
    found.append(1)
with multiprocessing.Manager() as manager:
    found = manager.list()
    show(add, [found] * 4)
    print(list(found))
""", moves=True),
    "mapped array": Case("""
import numpy
CELLS = numpy.memmap("cells", "u1", "w+", shape=4)
def fill(x):
    CELLS[x] = 65 + x
show(fill)
print(CELLS.tolist())
""", moves=True),
    "signal handler": Case("""
import signal
def late(*_):
    raise TimeoutError("late")
def slow(_):
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    time.sleep(20)
signal.signal(signal.SIGALRM, late)
show(slow)
""", moves=True),
    "import that empties a log": Case("""
import work
print("before", file=open("log", "a"))
show(work.negate)
""", """printf 'open("log", "w")\\ndef negate(x): return -x' >work.py""", True),
    "variable with a computed name": Case("""
def read(_):
    return os.environ.get("ruoloc"[::-1].upper())
show(read)
"""),
    "secret with a computed name": Case("""
def read(_):
    return os.environ.get("nekot_ipa"[::-1].upper())
show(read)
""", moves=True),
}  # fmt: skip

FILES = {
    "write, move and remove": Case("""
import shutil
def work(x):
    os.makedirs("out", exist_ok=True)
    open(f"../data/{x}.new", "w").write(open(f"in/{x}").read() * 2)
    shutil.move(f"in/{x}", f"out/{x}")
    os.remove(f"../data/{x}")
show(work)
""", "mkdir in ../data; for n in 0 1 2 3; do echo $n | tee in/$n >../data/$n; done"),
    "write and then raise": Case("""
def work(x):
    with open(f"{x}.txt", "w") as file:
        file.write("new")
    raise ValueError(x)
show(work)
""", "echo old >0.txt"),
    "append to one log": Case("""
def work(x):
    time.sleep(0.2)
    with open("log", "a") as log:
        print(x, file=log)
show(work, range(12))
""", "echo first >log"),
    "log of the initializer": Case("""
import logging
def begin():
    logging.basicConfig(filename="log", format="%(message)s")
def work(x):
    time.sleep(0.2)
    logging.warning(x)
show(work, range(12), initializer=begin)
"""),
    "change between calls": Case("""
def read(_):
    return open("k."[::-1]).read(), sorted(os.listdir("../data"))
with Pool() as pool:
    for n in "123":
        for name in ".k", "../data/" + n:
            with open(name, "w") as file:
                file.write(n)
        print(list(pool.map(read, range(3))))
""", "mkdir ../data"),
    "counter under flock": Case("""
import fcntl
def work(_):
    with open("count", "r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        number = int(file.read())
        time.sleep(0.1)
        file.seek(0)
        file.write(str(number + 1))
    return number
show(work, range(8), sorted)
""", "printf 0 >count", True),
    "directory as a lock": Case("""
def work(_):
    while True:
        try:
            os.mkdir("lock")
            break
        except FileExistsError:
            time.sleep(0.01)
    number = len(os.listdir("out"))
    time.sleep(0.1)
    open(f"out/{number}", "w").close()
    os.rmdir("lock")
    return number
show(work, range(6), sorted)
""", "mkdir out", True),
    "one database": Case("""
import sqlite3
def work(x):
    with sqlite3.connect("d.db", timeout=30) as db:
        db.execute("insert into t values (?)", [x])
        time.sleep(0.1)
show(work, range(8))
print(sorted(sqlite3.connect("d.db").execute("select * from t")))
os.remove("d.db")
""", "sqlite3 d.db 'create table t(a)'", True),
    "race to create": Case("""
def work(_):
    time.sleep(0.3)
    try:
        with open("claim", "x") as file:
            return file.write("mine")
    except FileExistsError:
        return 0
show(work, range(8), sorted)
""", moves=None),
    "poll for contents": Case("""
def work(_):
    while open("state").read() != "go":
        time.sleep(0.05)
    return "went"
with Pool() as pool:
    future = pool.submit(work, 0)
    while not future.running():
        time.sleep(0.05)
    time.sleep(2)
    with open("state", "w") as file:
        file.write("go")
    print(future.result())
""", "printf wait >state", None),
    "calls that wait for each other": Case("""
def work(x):
    open(f"here{x}", "w").close()
    while not os.path.exists(f"here{1 - x}"):
        time.sleep(0.05)
    return x
show(work, [0, 1])
""", moves=True),
    "temporary file": Case("""
import tempfile
def work(x):
    with tempfile.NamedTemporaryFile("w", delete=False) as file:
        file.write(str(x))
    return file.name
with Pool() as pool:
    for name in pool.map(work, range(4)):
        print(open(name).read())
        os.remove(name)
"""),
    "hard link": Case("""
def work(x):
    os.link("a", f"b{x}")
show(work)
print(os.stat("a").st_nlink)
""", "echo a >a", True),
    "renamed directory": Case("""
def work(x):
    os.rename(f"d{x}", f"e{x}")
show(work, [0, 1])
""", "mkdir d0 d1; echo a >d0/a", None),
    "private file": Case("""
def read(_):
    return open("terces/.."[::-1]).read()
show(read)
""", "(umask 077; echo mine >../secret)", True),
    "server on localhost": Case("""
import socket, threading
def ask(port):
    socket.getaddrinfo("localhost", port, flags=socket.AI_ADDRCONFIG)
    with socket.socket() as link:
        time.sleep(0.5)  # Its worker reports on it before it connects.
        link.connect(("127.0.0.1", port))
        return link.recv(9)
def serve():
    while True:
        server.accept()[0].send(b"hello")
server = socket.create_server(("127.0.0.1", 0))
threading.Thread(target=serve, daemon=True).start()
show(ask, [server.getsockname()[1]] * 4)
""", moves=True),
    "program": Case("""
def work(x):
    return subprocess.check_output(f"gzip -n {x}; zcat {x}.gz", shell=True)
show(work)
""", "for n in 0 1 2 3; do echo $n >$n; done"),
}  # fmt: skip
CASES = {**STATE, **FILES}
LIBRARIES = "click", "gmpy2", "matplotlib", "mpmath"


def lay_out(folder, case):
    """Write a case's script into a folder."""
    (folder / "either.py").write_text(EITHER)
    (folder / "script.py").write_text(HEAD + case.script)


def line_for(case, python, pool):
    """Return the line for bash that runs a case, and then lists its files."""
    run = f"COLOUR=red API_TOKEN=hunter2-x {python} script.py {pool}"
    return f"set -e; {case.before}; {run}; {LISTING}"
