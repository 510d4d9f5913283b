"""The store: what it promises, whatever crashes, fills up, fails or flips a bit.

Calls fail, or kill the process, by a small C library. Full disks are tmpfs (root only).
"""

import ctypes
import os
import random
import shutil
import signal
import sqlite3
import stat
import subprocess
import sys
import tempfile
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.effects import Persist
from node.contents import content_store
from node.contents.content_store import digest_of
from node.errors import Quit
from node.loop import Loop, clock
from node.state import database, writer
from node.state.archive import Archive
from node.store import InUse, Store
from records.record import File, Needs, NewTask
from taskqueue import Queue
from tests.support.helpers import CHECKOUT, Told

TOP = str(CHECKOUT)
PATIENCE_S = 30.0
LARGE = b"y" * 70_000
IN_TOP = {"cwd": TOP, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


class OfflineComrade:
    """An open store, and the loop that it answers in."""

    def __init__(self, home, on_trouble=bool):
        self.logged = []
        self.loop = Loop(lambda: None, self.logged.append)
        self.store = Store(str(home), self.loop, on_trouble)
        self.notices = self.store.open()
        rows = [row.encode().split(b" ", 1) for row in self.store.load()]
        self.rows = {key.decode(): value for key, value in rows}
        self.errors = {}
        self._count = 0

    def persist(self, rows):
        """Ask for one effect of the core; a row says its key, so that `load` does."""
        self._count += 1
        told = {k: "" if v is None else k + " " + v.decode() for k, v in rows.items()}
        effect = Persist(self._count, told, {"term": "7"})
        self.store.persist(effect, self.errors.__setitem__)
        return self._count

    def until(self, holds):
        until = clock() + PATIENCE_S
        while not holds():
            assert clock() < until, self.logged
            self.loop.turn(until)

    def write(self, rows):
        number = self.persist(rows)
        self.until(lambda: number in self.errors)
        return self.errors[number]

    def output(self, digest):
        found = self.store.output(digest)
        self.until(lambda: found.is_done)
        return found.result()

    def close(self):
        self.store.close(PATIENCE_S)


@pytest.fixture
def home():
    """Give a state directory in memory, where fsync takes no time."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="leoronic ", dir=memory) as top:
        yield Path(top) / "home"


@pytest.fixture
def desk(home):
    desk = OfflineComrade(home)
    yield desk
    desk.close()


def opened(home):
    desk = OfflineComrade(home)
    desk.close()
    return desk


def rows_in(home):
    """Read what is there, twice: a second look sees the same and finds no fault."""
    first, again = opened(home), opened(home)
    assert (again.rows, again.notices) == (first.rows, [])
    return first.rows


def test_what_was_written_is_there_after_a_restart(home):
    desk = OfflineComrade(home)
    desk.store.remember(node_id="me")
    assert desk.write({"1-a": b"1", "2-a": b"2", "0-x": b"3"}) == ""
    assert desk.write({"1-a": None, "2-a": b"new"}) == ""
    desk.close()
    assert rows_in(home) == {"2-a": b"new", "0-x": b"3"}
    assert opened(home).store.meta == {"node_id": "me", "term": "7"}
    shutil.rmtree(str(home / "queue"))
    assert "has vanished" in opened(home).notices[0] and rows_in(home) == {}


def test_a_first_start_that_was_cut_short_isnt_called_damage(home):
    child = os.fork()
    if not child:
        database.SCHEMA = map(os._exit, [0])
        OfflineComrade(home)
        os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert opened(home).notices == []


def test_outputs_are_found_by_their_digests_also_after_a_restart(home):
    desk = OfflineComrade(home)
    (home / "out").write_bytes(LARGE)
    digests = [
        desk.store.keep_output(b"hello\n"),
        desk.store.contents.adopt(home / "out"),
    ]
    assert digests == [digest_of(b"hello\n"), digest_of(LARGE)]
    desk.write({})
    desk.close()
    desk = OfflineComrade(home)
    assert desk.output(digests[0]) == b"hello\n"
    assert Path(desk.store.contents.path(digests[1])).read_bytes() == LARGE
    assert desk.output("0" * 64) is None
    desk.close()


def archive_some(desk):
    """Keep more small outputs than the queue's database holds; return them."""
    outputs = [os.urandom(60_000) for _ in range(200)]
    digests = list(map(desk.store.keep_output, outputs))
    desk.write({})
    archive = Archive(desk.store.home)
    desk.until(lambda: archive.measure() or archive.size >= 4 << 20)
    return digests, outputs


def test_older_outputs_move_to_the_archive_and_are_found_there(home):
    desk = OfflineComrade(home)
    digests, outputs = archive_some(desk)
    desk.close()
    desk = OfflineComrade(home)
    assert list(map(desk.output, digests)) == outputs
    desk.close()


def test_a_damaged_archive_costs_only_its_own_outputs(home):
    desk = OfflineComrade(home)
    digests, outputs = archive_some(desk)
    desk.close()
    (home / "outputs.db").write_bytes(b"no database" * 1000)
    desk = OfflineComrade(home)
    assert (desk.output(digests[0]), desk.output(digests[-1])) == (None, outputs[-1])
    digests, outputs = archive_some(desk)
    assert list(map(desk.output, digests)) == outputs
    desk.close()


def put(it, data):
    return it.contents.keep([data], len(data))


def test_what_unfinished_tasks_need_stays_whatever_has_the_same_content(
    desk, tmp_path, monkeypatch
):
    """For example, a task prints exactly what another one needs as its input."""
    it, queue = desk.store, Queue(lambda *_: None)
    files, stock = it.contents.held, Told()

    def needed():
        waiting = queue.records.live.values()
        return {file.digest for task in waiting for file in task.needs.files}

    it.follow(SimpleNamespace(queue=queue, stock=stock, needed_contents=needed))
    digests = [put(it, text) for text in (LARGE, b"old", b"new")]
    for age, digest in enumerate(digests):
        key = "%d-%s" % (age + 1, "0123456789abcdef")
        task = NewTask("true", Needs(files=(File("f", digest, 9, 0o644),)))
        queue.join(queue.new(key, task, "old1", 1.0))
        if age:
            queue.change(key, "deleted", True)
    (tmp_path / "out").write_bytes(LARGE)
    it.contents.adopt(str(tmp_path / "out"))
    for age, digest in enumerate(digests):
        os.utime(it.contents.path(digest), (age, age))
    monkeypatch.setattr(content_store, "FREE_BYTES", 0)
    monkeypatch.setattr(content_store, "RESERVED_BYTES", 0)
    it.contents.release(digests)
    monkeypatch.setattr(
        content_store, "free_bytes", lambda _: 5 - len(os.listdir(it.contents.path("")))
    )
    it.contents.make_room(3)
    assert (
        set(files) == {digests[0], digests[2]} == set(os.listdir(it.contents.path("")))
    )
    with pytest.raises(OSError, match="No space left"):
        it.contents.keep([], 9)
    assert set(files) == {digests[0]} == set(os.listdir(it.contents.path("")))
    desk.until(lambda: len(stock.of("on_dropped")) == 2)
    assert stock.of("on_dropped") == [(digests[1],), (digests[2],)]


def test_a_start_drops_what_no_task_names(home):
    desk = OfflineComrade(home)
    kept = [put(desk.store, text) for text in (b"named", b"stray")]
    desk.write({"1-a": b'{"n":"[\\"%s\\"]"}' % kept[0].encode()})
    (home / "files" / "part-1-2").write_text("half a file")
    desk.close()
    desk = OfflineComrade(home)
    desk.store.tidy()
    assert set(desk.store.contents.held) == {kept[0]}
    desk.close()
    assert os.listdir(str(home / "files")) == [kept[0]]


def test_outputs_that_a_full_disk_doesnt_take_use_little_memory(desk, monkeypatch):
    monkeypatch.setattr(writer, "free_bytes", lambda _: 0)
    desk.store._journal._is_healthy = False
    for n in range(300):
        desk.store.keep_output(b"%06d" % n * 10000)
        desk.write({})
    assert sum(map(len, desk.store.printed.values())) <= 8 << 20


def test_a_file_that_was_cut_off_is_whole_once_it_comes_again(desk):
    path = Path(desk.store.contents.path(put(desk.store, LARGE)))
    path.write_bytes(b"")
    assert put(desk.store, LARGE) == path.name and path.read_bytes() == LARGE


def test_the_directory_is_private_and_one_process_has_it(home):
    home.mkdir(mode=0o775)  # as with Ubuntu's umask; nothing is in it yet
    desk = OfflineComrade(home)
    assert stat.S_IMODE(home.stat().st_mode) == 0o700
    with pytest.raises(InUse, match="in use by process %d;" % os.getpid()):
        OfflineComrade(home)
    assert desk.write({"1-a": b"1"}) == ""
    desk.close()
    home.chmod(0o777)
    with pytest.raises(Quit, match="others could write to it; set LEORONIC_HOME"):
        OfflineComrade(home)
    home.chmod(0o700)
    other = sqlite3.connect(str(home / "queue" / "db"), isolation_level=None)
    other.execute("BEGIN EXCLUSIVE")
    code = "import sys; from node.loop import *; from node.store import *; "
    code += "Store(sys.argv[1], Loop(print, print)).open()"
    child = subprocess.run([sys.executable, "-c", code, str(home)], **IN_TOP)
    assert b"can't write to %s: database is locked" % bytes(home) in child.stderr
    other.close()
    assert rows_in(home) == {"1-a": b"1"}


def filled(home, count=2000):
    desk = OfflineComrade(home)
    rows = {"%d-w" % n: b"%06d" % n * 50 for n in range(1, count + 1)}
    desk.store.keep_output(b"hello, world")
    assert desk.write(rows) == ""
    desk.close()
    return rows


def flipped(data, at, bit=3):
    return data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :]


def lost(data):
    """Lose three pages that hold tasks, and no way to others."""
    leaves = [at for at in range(0, len(data), 8192) if data[at] == 10]
    for at in leaves[20:80:20]:
        data = data[:at] + os.urandom(8192) + data[at + 8192 :]
    return data


DAMAGE = {  # and the most tasks lost
    "a flipped bit": (lambda data: flipped(data, data.index(b"000777" * 50) + 9), 1),
    "a lost header": (lambda data: bytes(100) + data[100:], 0),
    "three lost pages": (lost, 3 * 25),
    "its end is gone": (lambda data: data[: len(data) // 3 * 2], 1100),
    "rubbish": (lambda data: os.urandom(len(data)), 2000),
    "empty": (lambda data: b"", 2000),
}


@pytest.mark.parametrize("how", DAMAGE)
def test_a_damaged_database_is_kept_and_said_and_what_can_be_read_lives_on(home, how):
    rows, path = filled(home), home / "queue" / "db"
    harm, most = DAMAGE[how]
    path.write_bytes(harm(path.read_bytes()))
    before = path.read_bytes()
    desk = OfflineComrade(home)
    assert desk.rows.items() <= rows.items() and len(desk.rows) >= len(rows) - most
    (kept,) = home.glob("damaged-*")
    assert "was damaged" in desk.notices[0] and str(kept) in desk.notices[0]
    assert how == "empty" or (kept / "db").read_bytes() == before
    if most < 100:
        assert desk.store.meta == {"term": "7"}
        assert desk.store.find(digest_of(b"hello, world")) == b"hello, world"
    assert desk.write({"1-new": b"1"}) == ""
    desk.close()
    assert rows_in(home) == dict(desk.rows, **{"1-new": b"1"})
    assert os.listdir(str(home / "queue")) == ["db"]


def test_no_flipped_bit_anywhere_gives_a_wrong_task_or_loses_one_silently(
    home, tmp_path
):
    rows, dice, saved = filled(home, 400), random.Random(5), 0
    size = (home / "queue" / "db").stat().st_size
    spots = [*range(0, 100, 4), *(dice.randrange(size) for _ in range(35))]
    for spot in spots:
        copy = tmp_path / str(spot)
        shutil.copytree(str(home), str(copy))
        path = copy / "queue" / "db"
        path.write_bytes(flipped(path.read_bytes(), spot, dice.randrange(8)))
        desk = opened(copy)
        assert desk.rows.items() <= rows.items(), spot
        assert desk.rows == rows or desk.notices, spot
        saved += len(desk.rows)
    assert saved > 0.99 * len(spots) * len(rows)


FAULTS = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <signal.h>
#include <unistd.h>
int what, left, times, code;  /* set from Python: which call fails, when, how often */
static int fails(int call) {
    if (call != what || left-- > 0 || times <= 0) return 0;
    if (!code) kill(getpid(), SIGKILL);
    times--;
    errno = code;
    return 1;
}
#define REAL(name) ((__typeof__(&name)) dlsym(RTLD_NEXT, #name))
int fsync(int fd) { return fails('s') ? -1 : REAL(fsync)(fd); }
int fdatasync(int fd) { return fails('s') ? -1 : REAL(fdatasync)(fd); }
ssize_t pwrite64(int fd, const void *b, size_t n, off64_t o) {
    return fails('w') ? -1 : REAL(pwrite64)(fd, b, n, o);
}
int rename(const char *a, const char *b) {
    return fails('r') ? -1 : REAL(rename)(a, b);
}
"""
HOW = {  # how often a call fails, and with which error; 0: the process dies there
    "crash": (1, 0),
    "EIO once": (1, 5),
    "ENOSPC for ever": (1 << 30, 28),
}


def work(home, told, **fault):
    """Write rows and a list while a call fails; tell what is promised."""
    for name, value in fault.items():
        ctypes.c_int.in_dll(ctypes.CDLL(None), name).value = value
    try:
        desk = OfflineComrade(home)
    except Quit as problem:
        assert str(problem).startswith("can't write to ")
        return
    for n in range(8):
        rows = {"%d-a" % n: b"", "99-a": b"%d" % n, "99-b": b"%d" % n}
        os.write(told, b"no " if desk.write(rows) else b"%d-a " % n)
        desk.write({"%d-list" % i: b"x" * 900 for i in range(400) if n == 3})
    desk.close()


def sweep(home, call, how):
    """Let the nth call of a kind fail, for each n; what is promised must be there."""
    failed, (often, code) = 0, HOW[how]
    for n in range(25):
        shutil.rmtree(str(home), ignore_errors=True)
        if not code:  # the database is damaged, and repaired meanwhile
            rows, path = filled(home, 100), home / "queue" / "db"
            data = flipped(path.read_bytes(), 50)
            path.write_bytes(flipped(data, data.index(b"000077")))
        told, tell = os.pipe()
        pid = os.fork()
        if not pid:
            work(home, tell, what=ord(call[0]), left=n, times=often, code=code)
            os._exit(0)
        os.close(tell)
        with open(told, "rb") as file:
            promised = set(file.read().decode().split())
        assert os.waitpid(pid, 0)[1] in (0, signal.SIGKILL)
        found = rows_in(home)
        assert promised - {"no"} <= set(found), (n, promised)
        assert code or set(rows) - {"77-w"} <= set(found), n
        assert found.get("99-a") == found.get("99-b"), n
        assert sum(key.endswith("list") for key in found) in (0, 400), n
        failed += "no" in promised or "7-a" not in promised
    assert failed > 1


@pytest.mark.skipif(not shutil.which("cc"), reason="there is no C compiler")
@pytest.mark.parametrize(
    "call, how", [("rename", "crash"), *product(["sync", "write"], HOW)]
)
def test_whichever_call_fails_nothing_promised_is_lost_and_nothing_is_half_there(
    tmp_path, home, call, how
):
    (tmp_path / "faults.c").write_text(FAULTS)
    compile = "cc -shared -fPIC -o faults.so faults.c -ldl"
    subprocess.run(compile.split(), cwd=str(tmp_path), check=True)
    script = "import sys; from tests.node.store import test_store; "
    script += "test_store.sweep(test_store.Path(%r), %r, %r)" % (str(home), call, how)
    environ = dict(os.environ, LD_PRELOAD=str(tmp_path / "faults.so"))
    result = subprocess.run([sys.executable, "-c", script], env=environ, **IN_TOP)
    assert result.returncode == 0, result.stderr.decode()


def test_a_full_disk_takes_changes_and_deletions_and_with_room_all_again(
    tmp_path, request
):
    mount = ["mount", "-t", "tmpfs", "-o", "size=24m", "none", str(tmp_path)]
    if subprocess.call(mount, stderr=subprocess.DEVNULL):
        pytest.skip("mounting a tmpfs needs root and permission")
    request.addfinalizer(lambda: subprocess.call(["umount", "-l", str(tmp_path)]))
    told = []
    desk = OfflineComrade(tmp_path / "home", told.append)
    assert desk.write({"%d-old" % n: b"waiting" * 20 for n in range(500)}) == ""
    hog = tmp_path / "hog"
    with open(str(hog), "wb", 0) as file:
        while os.statvfs(str(tmp_path)).f_bavail:
            file.write(bytes(4096))
    error, n = "", 0
    while not error:
        n += 1
        error = desk.write({"%d-new" % n: os.urandom(2000).hex().encode()})
    assert "No space left" in error and told == [error]
    for n in range(200):
        changes = {"%d-old" % n: b"deleted" * 20, "%d-old" % (n + 250): None}
        assert desk.write(changes) == "", n
        assert n % 50 or desk.write({"1-x": b"1"}) == error
    hog.unlink()
    desk.until(lambda: told == [error, ""])
    assert desk.write({"1-x": b"1"}) == ""
    desk.close()
    rows = rows_in(tmp_path / "home")
    assert rows["49-old"] == b"deleted" * 20 and "449-old" not in rows and "1-x" in rows


def test_a_directory_that_was_tidied_away_is_said(home):
    desk = OfflineComrade(home)
    home.rename(home.with_name("away"))
    assert "No such file" in desk.write({"1-a": b"1"})
    home.with_name("away").rename(home)
    desk.close()
