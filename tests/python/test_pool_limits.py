"""Tests that where a fork is hard to imitate, a pool is right or names the cause.

Most scripts run twice: on a Cluster, and on a process pool or loky for comparison.
"""

import subprocess
import sys

import pytest

from tests.support.clusters.nodes import Cluster
from tests.support.helpers import CHECKOUT
from tests.support.pools.pool_scripts import (
    AS_TASKS,
    HERE,
    NEWEST,
    VERSIONS,
    begin,
    python_of,
    run,
    scientific_python,
)
from tests.support.tiers import extra

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # with pip
OLDEST = VERSIONS.get("3.7", sys.executable)
ON_CLUSTER = "from leoronic import Cluster as Pool\n"
ON_PROCESSES = """
import concurrent.futures, functools, multiprocessing
context = multiprocessing.get_context(%r)
Pool = functools.partial(concurrent.futures.ProcessPoolExecutor, mp_context=context)
"""
ATTEMPT = """
def attempt(pool, *call):
    try:
        print(pool.submit(*call).result())
    except Exception as problem:
        print(type(problem).__name__, problem)
"""
# A folder with such a name holds installed packages.
WITH_LIBRARY = """
import os, sys
sys.path.append(os.path.abspath("site-packages"))
"""
LIBRARY = """
import types
options, paths, level, patched = {"gone": 1}, ["usual"], 0, False
_context, _state = types.SimpleNamespace(digits=1), {}
def get_context(): return _context
def set_state_of(key, value): _state[key] = value
def tune(): _state["tuned"] = True
def tuning(): return __import__("contextlib").nullcontext(tune())
def everything():
    tables = sorted(options.items()), sorted(_state.items())
    return tables, paths, level, patched, _context.digits

known = {}
class Registering(type):
    def __init__(cls, name, bases, body):
        known[name] = cls
"""


@pytest.fixture(scope="module")
def node():
    with Cluster(1, first=171, env={"LEORONIC_CORES": "2"}) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def script(node, tmp_path):
    """Run a script with a Cluster as its Pool; return its lines and its stderr."""
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages" / "library.py").write_text(LIBRARY)

    def output_of(text, start=ON_CLUSTER, **more):
        process = begin(node, tmp_path, start + ATTEMPT + text, **more)
        try:
            out, err = process.communicate(timeout=200)
        finally:
            process.kill()
        assert process.returncode == 0, err
        return out.splitlines(), err

    return output_of


@pytest.fixture
def compare(script):
    """Like `script`, and check that a process pool prints the same."""

    def output_of(text, method="fork", **more):
        lines, err = script(text, **more)
        assert lines == script(text, ON_PROCESSES % method, **more)[0], err
        return lines, err

    return output_of


@pytest.fixture
def libraries():
    return {"python": scientific_python()}


# --- imports and globals --------------------------------------------------------------


def test_an_import_that_fails_on_the_node_is_inherited(compare, tmp_path):
    (tmp_path / "fragile.py").write_text(
        "import os\ndef value(): return 1\n"
        "assert 'LEORONIC_TASK_ID' not in os.environ, 'no licence'"
    )
    (tmp_path / "tolerant.py").write_text(
        "try: import fragile\nexcept ImportError: pass\ndef value(): return 2"
    )
    text = """
import fragile, tolerant
with Pool(1) as pool:
    for function in fragile.value, tolerant.value, tolerant.value, int:
        attempt(pool, function)
"""
    assert compare(text)[0] == ["1", "2", "2", "0"]


def test_an_import_gets_the_files_that_it_reads(compare, tmp_path):
    (tmp_path / "size").write_text("7")
    (tmp_path / "config.py").write_text("with open('size') as file: SIZE = file.read()")
    (tmp_path / "user.py").write_text("from config import SIZE\ndef f(): return SIZE")
    text = "import user\nwith Pool(1) as pool: attempt(pool, user.f)"
    assert compare(text) == (["7"], "")


STORE = """
import hashlib, sqlite3
class Store:
    factor = 1
    shared = hashlib.md5()
    def __init__(self):
        self.scale, self.db = 1, sqlite3.connect(":memory:")
        self.db.execute("create table t (x)")
    def value(self):
        self.db.execute("insert into t values (1)")
        return self.scale * self.factor
STORE, HASH = Store(), hashlib.md5(b"a")
def value(): return STORE.value(), HASH.hexdigest()
"""


def test_a_global_that_cannot_be_pickled_is_inherited(compare, tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "plugin.py").write_text("import store\nstore.HASH.update(b'b')")
    text = """
import sqlite3, plugin, store
DB = sqlite3.connect(":memory:")
def both(): return store.value(), DB.execute("select 1").fetchone()
if __name__ == "__main__":
    with Pool(1) as pool:
        attempt(pool, store.value)
        attempt(pool, both)
    DB.close()
"""
    assert compare(text)[0][1].endswith("(1,))")


def test_a_changed_global_that_cannot_be_pickled_is_inherited(compare, tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "bare.py").write_text("import hashlib\nX = [1, hashlib.md5()]")
    text = """
import bare, hashlib, store
def check(function):
    with Pool(1) as pool:
        attempt(pool, function)
def computed(): return getattr(bare, "x".upper())[0]
def both(): return store.value(), store.Store.shared.hexdigest()
if __name__ == "__main__":
    store.HASH.update(b"b")
    check(both)
    store.HASH = hashlib.md5()
    store.Store.shared.update(b"b")
    store.STORE.scale = 5
    check(both)
    bare.X[0] = 2
    check(computed)
"""
    _, changed, computed = compare(text)[0]
    assert changed.startswith("((5, ") and computed == "2"


def test_a_method_called_eval_does_not_send_every_global(compare):
    text = """
import sys
class Loud:
    def __reduce__(self):
        print("pickled")
        return int, ()
class Model:
    def eval(self, mode=1): return mode
    def modules(self): return 2
UNUSED, MODEL, HIDDEN = Loud(), Model(), 3
def predict(): return MODEL.eval(), MODEL.eval(4), MODEL.modules()
def by_eval(): return eval("hidden".upper())
def by_module(): return getattr(sys.modules[__name__], "hidden".upper())
for function in predict, by_eval, by_module:
    with Pool(1) as pool:
        attempt(pool, function)
    UNUSED = None
"""
    assert compare(text)[0] == ["(1, 4, 2)", "3", "3"]


def test_lazy_imports_and_sentinels_of_python_3_15_are_sent(script, compare, tmp_path):
    (tmp_path / "own.py").write_text(
        "lazy import csv\nNONE = sentinel('NONE')\n"
        "def kind(x=NONE): return csv.__name__, x is NONE"
    )
    text = """
lazy import json
lazy import own
lazy from fractions import Fraction
M = sentinel("M")
print("top level")
def call(x=M):
    return json.dumps([x is M, repr(x)]), Fraction(1, 2), own.kind()
def echo(x): return x
with Pool(1%s) as pool:
    attempt(pool, call)
    attempt(pool, call, M)
    print(pool.submit(echo, M).result() is M, pool.submit(echo, own.NONE).result())
"""
    python = python_of("3.15")
    lines, _ = compare(text % "", python=python)
    assert len(lines) == 4 and lines[-1] == "True NONE"
    unforked = text % ", no_remove=True"  # A fork would prove nothing.
    assert script(unforked, python=python) == (lines, "")


# --- settings -------------------------------------------------------------------------


@pytest.mark.parametrize("python", [OLDEST, NEWEST], ids=["oldest", "newest"])
def test_settings_of_any_library_arrive_as_with_spawn(compare, tmp_path, python):
    (tmp_path / "style.py").write_text("import library\nlibrary.set_state_of('a', 1)")
    patch = "import library\nlibrary.patched = True"
    (tmp_path / "site-packages" / "patch.py").write_text(patch)
    text = """
import calendar, importlib, library, patch, style
from library import options as table
FAST = len(sys.argv) == 1
if FAST: library.level, other = 3, 4
if FAST:
    library.set_state_of("b", value=2)
else:
    library.set_state_of("never", 0)
def prepare():
    import library as inner
    inner.set_state_of("c", [FAST])
    context = inner.get_context()
    context.digits = 50
def unused():
    library.set_state_of("never", 0)
prepare()
table.update({"x": 1}, y=2)
for key in "pq":
    table[key] = key
del table["gone"]
library.paths.append("more")
calendar.setfirstweekday(6)
def look():
    late = importlib.import_module("LIBRARY".lower())
    return late.everything(), calendar.firstweekday()
if __name__ == "__main__":
    with Pool(1) as pool:
        attempt(pool, look)
    library.set_state_of("too late", 0)
"""
    (line,), err = compare(WITH_LIBRARY + text, "spawn", python=python)
    assert line.endswith("['usual', 'more'], 3, True, 50), 6)") and not err


@pytest.mark.parametrize(
    "statement",
    [
        "library.tune()",
        extra("x = 1; library.set_state_of(0, x); x = 2"),
        extra("if not library._state: library.set_state_of(0, 1)"),
        "if __name__ == '__main__': library.set_state_of(0, 1)",
    ],
)
def test_a_setting_that_cannot_be_repeated_is_inherited(compare, statement):
    text = """
import library
%s
if __name__ == "__main__":
    with Pool(1) as pool:
        attempt(pool, abs, 1)
        attempt(pool, library.everything)
"""
    assert "[])" not in compare(WITH_LIBRARY + text % statement)[0][1]


def test_a_block_with_a_name_and_a_timeout_of_sockets_are_inherited(compare):
    text = """
import library, socket
def look(): return library.everything(), socket.getdefaulttimeout()
with library.tuning() as unused, Pool(1) as pool:
    attempt(pool, library.everything)
if __name__ == "__main__":
    socket.setdefaulttimeout(77)
    with Pool(1) as pool:
        attempt(pool, look)
"""
    block, timeout = compare(WITH_LIBRARY + text)[0]
    assert "tuned" in block and timeout.endswith("77.0)")


def test_an_option_that_rules_out_forks_makes_such_a_call_raise(script):
    text = """
import library
library.tune()
with Pool(no_remove=True) as pool:
    attempt(pool, abs, 1)
    attempt(pool, library.everything)
"""
    unaffected, error = script(WITH_LIBRARY + text)[0]
    assert unaffected == "1" and "`no_remove` rules out" in error
    assert "library.tune" in error and "initializer" in error


def test_a_late_import_does_not_undo_what_the_script_has_set(compare, tmp_path):
    (tmp_path / "config.py").write_text("SIZE = 0")
    (tmp_path / "defaults.py").write_text(
        "import config, decimal, library\ndef nothing(): pass\n"
        "config.SIZE = library.level = decimal.getcontext().prec = 1\n"
        "library.set_state_of(0, 1)\nlibrary.paths.append(1)"
    )
    text = """
import config, decimal, defaults, library
config.SIZE = library.level = decimal.getcontext().prec = 2
library.set_state_of(0, 2)
def look(): return config.SIZE, decimal.getcontext().prec, library.everything()
with Pool(1) as pool:
    for function in look, defaults.nothing, look:
        attempt(pool, function)
"""
    before, _, after = compare(WITH_LIBRARY + text)[0]
    assert before == after and after.startswith("(2, 2, ")


def test_the_settings_of_matplotlib_arrive(compare, libraries):
    text = """
import matplotlib, matplotlib.style
matplotlib.use("pdf")
matplotlib.style.use("ggplot")
matplotlib.rc("lines", linewidth=7)
def look():
    keys = "backend", "axes.facecolor", "lines.linewidth", "font.size", "figure.dpi"
    return [matplotlib.rcParams[key] for key in keys]
if __name__ == "__main__":
    matplotlib.rcParams.update({"font.size": 3})
    for more in {}, {"figure.dpi": 9}:
        matplotlib.rcParams.update(more)
        with Pool(1) as pool:
            attempt(pool, look)
"""
    assert compare(text, **libraries)[0][1] == "['pdf', '#E5E5E5', 7.0, 3.0, 9.0]"


# --- classes --------------------------------------------------------------------------


@pytest.mark.parametrize(
    "here, there",
    [(HERE, HERE), (NEWEST, OLDEST), (OLDEST, NEWEST)],
    ids=["same", "older", "newer"],
)
def test_enumerations_and_structures_are_sent_by_value(node, tmp_path, here, there):
    def lines(argument):
        words = [here, "-B", str(CHECKOUT / "tests/support/pools/pool_class_cases.py")]
        env = dict(node.env, PYTHONPATH=str(CHECKOUT / "python"))
        out = subprocess.check_output([*words, argument], cwd=str(tmp_path), env=env)
        return out.splitlines()

    expected = lines("processes")
    assert lines("python=" + there) == expected
    assert len(expected) == 7


MODELS = """
import enum, os, typing
import attrs, pydantic
LIMIT = 1
T = typing.TypeVar("T")
class Kind(str, enum.Enum):
    A = "a"
class Part(pydantic.BaseModel):
    size: int = pydantic.Field(2, gt=0)
    kind: Kind = Kind.A
    scale: typing.ClassVar[int] = 1
    _note: str = "private"
    @pydantic.field_validator("size")
    @classmethod
    def capped(cls, size): return min(size, LIMIT)
    @pydantic.computed_field
    def area(self) -> int: return self.size * self.scale
class Whole(pydantic.BaseModel):
    parts: list[Part] = pydantic.Field(default_factory=lambda: [Part()])
    inner: typing.Optional["Whole"] = None
class Box(pydantic.BaseModel, typing.Generic[T]):
    item: T
@pydantic.dataclasses.dataclass
class Row:
    count: int
@attrs.define
class Cell:
    value: int = attrs.field(converter=int)
LIMIT, Part.scale, USUAL = 50, 3, Part()
def build(part):
    whole = Whole(parts=[part, {"size": "99"}], inner={})
    return whole, whole.model_dump_json(), USUAL._note, Whole.model_json_schema()
def others(): return Box[int](item="4").item, Row("5"), Cell("6")
def invalid(): return Part(size=0)
"""


def test_models_of_libraries_are_sent_by_value(compare, libraries):
    text = """
with Pool(1) as pool:
    attempt(pool, build, Part(size=7))
    attempt(pool, others)
    attempt(pool, invalid)
    print(type(pool.submit(Whole).result()) is Whole)
"""
    lines, err = compare(MODELS + text, **libraries)
    assert "area=150" in lines[0] and lines[-1] == "True" and not err


def test_a_named_pool_recognises_a_model_in_its_next_run(script, libraries):
    text = """
with Pool("models") as pool:
    attempt(pool, lambda part: (build(part)[1], os.getpid()), Part())
"""
    first, again = (script(MODELS + text, **libraries)[0] for _ in range(2))
    assert first == again and '"size":50' in first[0]
    changed = MODELS.replace("gt=0", "gt=100")
    assert script(changed + text, **libraries)[0][0].startswith("ValidationError")


def test_a_class_that_cannot_be_copied_is_inherited(compare):
    text = """
import ctypes, library
class Known(metaclass=library.Registering): pass
class Link(ctypes.Structure): pass
Link._fields_ = [("next", ctypes.POINTER(Link))]
C = ctypes.CDLL(None)
def known(): return library.known["Known"] is Known
def linked(): return bool(Link().next)
def compiled(): return C.abs(-2)
with Pool(1) as pool:
    for function in known, linked, compiled:
        attempt(pool, function)
"""
    assert compare(WITH_LIBRARY + text)[0] == ["True", "False", "2"]


# --- the executor ---------------------------------------------------------------------


def test_a_manager_works_and_a_pipe_is_refused(script):
    text = """
import multiprocessing
with multiprocessing.get_context("fork").Manager() as manager, Pool(1) as pool:
    SHARED = {"inner": manager.list()}
    attempt(pool, len, manager.dict())
    attempt(pool, lambda queues: queues[0].qsize(), [manager.Queue()])
    attempt(pool, lambda: len(SHARED["inner"]))
    attempt(pool, id, multiprocessing.Pipe()[0])
"""
    *sizes, pipe = script(text)[0]
    assert sizes == ["0"] * 3 and "works only in children" in pipe


def test_exits_and_late_submits_raise_as_in_a_process_pool(compare):
    text = """
import atexit, sys
from concurrent.futures.process import BrokenProcessPool
class Exits:
    def __reduce__(self): return sys.exit, (0,)
with Pool(1) as pool:
    print(isinstance(pool.submit(Exits).exception(), BrokenProcessPool))
with Pool(1) as pool:
    print(isinstance(pool.submit(id, Exits()).exception(), BrokenProcessPool))
atexit.register(attempt, Pool(1), abs, 1)
"""
    late = "RuntimeError cannot schedule new futures after interpreter shutdown"
    assert compare(text)[0] == ["True", "True", late]


def test_a_fork_or_an_exit_in_a_callback_leaves_nothing_waiting(script):
    text = """
import os, sys, time
with Pool(1) as pool:
    pool.submit(abs, 1).result()
    if not os.fork():
        attempt(pool, abs, 1)
        sys.stdout.flush()
        os._exit(0)
    os.wait()
with Pool(1) as pool:
    pool.submit(time.sleep, 0.5).add_done_callback(lambda _: sys.exit())
    attempt(pool, time.sleep, 999)
"""
    forked, exited = script(text)[0]
    assert "before a fork" in forked and "stopped by SystemExit" in exited


def test_the_traceback_of_a_call_names_its_node(script):
    text = """
import os
print(Pool().submit(lambda: int(os.getenv("LEORONIC_NODE"))).exception().__cause__)
"""
    lines, _ = script(text)
    assert lines[2] == "On %s:" % lines[-2].split("'")[1]


def test_a_process_is_replaced_after_max_tasks_per_child(script):
    text = """
import collections, os
def pid(_): return os.getpid()
if __name__ == "__main__":
    with Pool(%s max_workers=1, max_tasks_per_child=3) as pool:
        print(*collections.Counter(pool.map(pid, range(%d))).values())
"""
    assert script(text % ("", 8))[0] == ["3 3 2"]
    (counts,), _ = script(AS_TASKS + text % ("'few',", 14))
    assert max(map(int, counts.split())) == 3


def test_cancel_futures_spares_the_calls_that_have_a_core(script):
    text = """
import time
pool = Pool(2, %s)
calls = [pool.submit(time.sleep, 0.5) for _ in range(30)]
pool.shutdown(cancel_futures=True)
print(calls[0].cancelled(), calls[-1].cancelled(), all(c.done() for c in calls))
"""
    assert script(text % "")[0] == ["False True True"]
    assert script(text % "memory='900G'")[0] == ["True True True"]


# --- joblib ---------------------------------------------------------------------------


def test_joblib_gives_the_results_of_loky(node, tmp_path, libraries):
    text = """
import os, joblib, numpy, leoronic.joblib
from joblib import Parallel, delayed
leoronic.joblib.register()
def put(holder, index, value): holder["out"][index] = value
def remember(values): os.environ["TOTAL"] = str(sum(values))
def total(): return os.environ["total".upper()]
with joblib.parallel_config(BACKEND, n_jobs=2):
    grid = numpy.memmap("grid", ">f8", "w+", shape=(4, 3), order="F")
    Parallel()(delayed(put)({"out": grid}, i, i + 1) for i in range(4))
    Parallel()(delayed(put)({"out": grid[:, i]}, 0, -i) for i in range(3))
    print(numpy.fromfile("grid", ">f8").tolist())
    rows = numpy.memmap("rows", [("a", "i4"), ("b", "f4")], "w+", shape=2)
    Parallel()(delayed(put)({"out": numpy.asarray(rows)}, key, 7) for key in "ab")
    print(rows.tolist())
    try:
        Parallel()([delayed(put)({"out": numpy.memmap("grid", mode="r")}, 0, 1)])
    except ValueError as problem:
        print(problem)
    for middle in 1, 2:
        values = [0] * 2000 + [middle] + [0] * 2000
        print(Parallel(initializer=remember, initargs=(values,))([delayed(total)()]))
"""
    found = run(node, tmp_path, text, BACKEND="leoronic", **libraries)
    assert found == run(node, tmp_path, text, BACKEND="loky", **libraries)
    assert found.endswith("read-only\n['1']\n['2']\n")


def test_two_additions_to_one_mapped_element_raise_an_error(script, libraries):
    text = """
import joblib, numpy, time, leoronic.joblib
leoronic.joblib.register()
def add(cells):
    time.sleep(0.5)
    cells[0] += 1
cells = numpy.memmap("cells", "i4", "w+", shape=2)
with joblib.parallel_config("leoronic", n_jobs=2):
    try:
        joblib.Parallel()(joblib.delayed(add)(cells) for _ in range(4))
    except RuntimeError as problem:
        print(problem)
"""
    assert "changed the same element" in script(text, **libraries)[0][0]


def test_a_loop_of_joblib_gets_workers_with_its_own_setup(node, tmp_path, libraries):
    text = """
import decimal, multiprocessing, os, joblib, numpy, leoronic.joblib
leoronic.joblib.register()
def loop(function, **options):
    with joblib.parallel_config("leoronic", max_workers=1, **options):
        return joblib.Parallel()([joblib.delayed(function)()])[0]
def remember(values):
    global TOTAL
    TOTAL = int(values.sum())
print(loop(os.getpid) == loop(os.getpid))
for digits in 2, 3:
    decimal.getcontext().prec = digits
    print(loop(lambda: decimal.Decimal(1) / 3))
values = numpy.zeros(5000)
for values[2500] in 1, 2:
    print(loop(lambda: TOTAL, initializer=remember, initargs=[values]), flush=True)
child = multiprocessing.get_context("fork").Process(target=lambda: print(loop(int)))
child.start()
child.join()
"""
    found = run(node, tmp_path, text, **libraries).split()
    assert found == ["True", "0.33", "0.333", "1", "2", "0"]
