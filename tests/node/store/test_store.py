"""The store keeps acknowledged writes through crashes, full disks, errors and damage.

A small C library makes system calls fail or kill the process. The full disk is a tmpfs,
which needs root.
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
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.effects import Persist
from node.contents import content_store, eviction
from node.contents.hashing import digest_of
from node.errors import Quit
from node.loop import Loop, clock
from node.state import database, writer
from node.state.archive import Archive
from node.store import InUse, Store
from records.needs import File, Needs
from records.record import NewTask
from taskqueue import Queue
from tests.support.helpers import CHECKOUT, Told

TOP = str(CHECKOUT)
PATIENCE_S = 30.0
LARGE = b"y" * 70_000
IN_TOP = {"cwd": TOP, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


class StoreNode:
    """A node that has only an open store and an event loop."""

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
        """Request one write. Each value starts with its key, which `load` omits."""
        self._count += 1
        text = {k: "" if v is None else k + " " + v.decode() for k, v in rows.items()}
        effect = Persist(self._count, text, {"term": "7"})
        self.store.persist(effect, self.errors.__setitem__)
        return self._count

    def until(self, condition):
        deadline = clock() + PATIENCE_S
        while not condition():
            assert clock() < deadline, self.logged
            self.loop.turn(deadline)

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
    """Yield a state directory in memory, where fsync takes no time."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="leoronic ", dir=memory) as top:
        yield Path(top) / "home"


@pytest.fixture
def node(home):
    node = StoreNode(home)
    yield node
    node.close()


def opened(home):
    node = StoreNode(home)
    node.close()
    return node


def rows_in(home):
    """Return the stored rows; check that a second start finds them, and no damage."""
    first, again = opened(home), opened(home)
    assert (again.rows, again.notices) == (first.rows, [])
    return first.rows


def test_written_rows_are_there_after_a_restart(home):
    node = StoreNode(home)
    node.store.remember(node_id="me")
    assert node.write({"1-a": b"1", "2-a": b"2", "0-x": b"3"}) == ""
    assert node.write({"1-a": None, "2-a": b"new"}) == ""
    node.close()
    assert rows_in(home) == {"2-a": b"new", "0-x": b"3"}
    assert opened(home).store.meta == {"node_id": "me", "term": "7"}
    shutil.rmtree(str(home / "queue"))
    assert "has vanished" in opened(home).notices[0] and rows_in(home) == {}


def test_the_file_shrinks_once_most_rows_are_removed(home):
    node = StoreNode(home)
    keys = [f"{number}-a" for number in range(6000)]
    assert node.write(dict.fromkeys(keys, b"x" * 2000)) == ""
    assert (home / "queue/db").stat().st_size > 12e6
    for start in range(10, len(keys), 500):
        assert node.write(dict.fromkeys(keys[start : start + 500])) == ""
    assert (home / "queue/db").stat().st_size < 3e6
    assert node.write({"1-a": b"new"}) == ""
    node.close()
    assert rows_in(home) == {**dict.fromkeys(keys[:10], b"x" * 2000), "1-a": b"new"}


def test_an_interrupted_first_start_is_not_reported_as_damage(home):
    child = os.fork()
    if not child:
        database.SCHEMA = map(os._exit, [0])
        StoreNode(home)
        os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert opened(home).notices == []


def test_outputs_are_found_by_their_digests_after_a_restart(home):
    node = StoreNode(home)
    (home / "out").write_bytes(LARGE)
    digests = [
        node.store.keep_output(b"hello\n"),
        node.store.contents.adopt(home / "out"),
    ]
    assert digests == [digest_of(b"hello\n"), digest_of(LARGE)]
    node.write({})
    node.close()
    node = StoreNode(home)
    assert node.output(digests[0]) == b"hello\n"
    assert Path(node.store.contents.path(digests[1])).read_bytes() == LARGE
    assert node.output("0" * 64) is None
    node.close()


def test_only_the_newest_short_outputs_are_answered_without_the_disk(node):
    outputs = [b"%d" % n for n in range(writer.RECENT_OUTPUTS + 1)]
    outputs.append(bytes(writer.RECENT_BYTES_MAX + 1))
    digests = list(map(node.store.keep_output, outputs))
    node.write({})
    at_once = [each for each in digests if node.store.output(each).is_done]
    assert at_once == digests[1:-1]
    assert list(map(node.output, digests)) == outputs


def archive_some(node):
    """Keep more small outputs than the queue's database holds; return them."""
    outputs = [os.urandom(60_000) for _ in range(200)]
    digests = list(map(node.store.keep_output, outputs))
    node.write({})
    archive = Archive(node.store.home)
    node.until(lambda: archive.measure() or archive.size >= 4 << 20)
    return digests, outputs


def test_older_outputs_move_to_the_archive_and_are_found_there(home):
    node = StoreNode(home)
    digests, outputs = archive_some(node)
    node.close()
    node = StoreNode(home)
    assert list(map(node.output, digests)) == outputs
    node.close()


def test_a_damaged_archive_loses_only_its_own_outputs(home):
    node = StoreNode(home)
    digests, outputs = archive_some(node)
    node.close()
    (home / "outputs.db").write_bytes(b"no database" * 1000)
    node = StoreNode(home)
    assert (node.output(digests[0]), node.output(digests[-1])) == (None, outputs[-1])
    digests, outputs = archive_some(node)
    assert list(map(node.output, digests)) == outputs
    node.close()


def put(store, data):
    return store.contents.keep([data], len(data))


def test_inputs_of_unfinished_tasks_stay_even_if_an_equal_content_is_released(
    node, tmp_path, monkeypatch
):
    """For example, a task prints exactly what another one needs as its input."""
    store, queue = node.store, Queue(lambda *_: None)
    files, local_contents = store.contents.held, Told()

    def needed(inputs=()):
        waiting = queue.records.live.values()
        return {file.digest for task in waiting for file in task.needs.files}

    store.follow(
        SimpleNamespace(
            queue=queue,
            local_contents=local_contents,
            needed_contents=needed,
            may_be_input=lambda digest: digest in needed(),
        )
    )
    digests = [put(store, text) for text in (LARGE, b"old", b"new")]
    for age, digest in enumerate(digests):
        key = "%d-%s" % (age + 1, "0123456789abcdef")
        task = NewTask("true", Needs(files=(File("f", digest, 9, 0o644),)))
        queue.join(queue.new(key, task, "old1", 1.0))
        if age:
            queue.change(key, "deleted", True)
    (tmp_path / "out").write_bytes(LARGE)
    store.contents.adopt(str(tmp_path / "out"))
    for age, digest in enumerate(digests):
        os.utime(store.contents.path(digest), (age, age))
    for module in content_store, eviction:
        monkeypatch.setattr(module, "FREE_BYTES", 0)
        monkeypatch.setattr(module, "RESERVED_BYTES", 0)
    store.contents.use.release(digests)
    monkeypatch.setattr(
        content_store,
        "free_bytes",
        lambda _: 5 - len(os.listdir(store.contents.path(""))),
    )
    store.contents.eviction.make_room(3)
    assert (
        set(files)
        == {digests[0], digests[2]}
        == set(os.listdir(store.contents.path("")))
    )
    with pytest.raises(OSError, match="No space left"):
        store.contents.keep([], 9)
    assert set(files) == {digests[0]} == set(os.listdir(store.contents.path("")))
    node.until(lambda: len(local_contents.of("on_dropped")) == 2)
    assert local_contents.of("on_dropped") == [(digests[1],), (digests[2],)]


def test_a_start_deletes_files_that_no_task_names(home):
    node = StoreNode(home)
    kept = [put(node.store, text) for text in (b"named", b"stray")]
    node.write({"1-a": b'{"n":"[\\"%s\\"]"}' % kept[0].encode()})
    (home / "files" / "part-1-2").write_text("half a file")
    node.close()
    node = StoreNode(home)
    node.store.tidy()
    assert set(node.store.contents.held) == {kept[0]}
    node.close()
    assert os.listdir(str(home / "files")) == [kept[0]]


def test_outputs_that_a_full_disk_refuses_use_little_memory(node, monkeypatch):
    monkeypatch.setattr(writer, "free_bytes", lambda _: 0)
    node.store._journal._is_healthy = False
    for n in range(300):
        node.store.keep_output(b"%06d" % n * 10000)
        node.write({})
    assert sum(map(len, node.store.printed.values())) <= 8 << 20


def test_a_truncated_file_is_repaired_when_it_is_stored_again(node):
    path = Path(node.store.contents.path(put(node.store, LARGE)))
    path.write_bytes(b"")
    assert put(node.store, LARGE) == path.name and path.read_bytes() == LARGE


def test_the_directory_is_private_and_locked_by_one_process(home):
    home.mkdir(mode=0o775)  # as with Ubuntu's umask; nothing is in it yet
    node = StoreNode(home)
    assert stat.S_IMODE(home.stat().st_mode) == 0o700
    with pytest.raises(InUse, match="as process %d\n" % os.getpid()):
        StoreNode(home)
    assert node.write({"1-a": b"1"}) == ""
    node.close()
    home.chmod(0o777)
    with pytest.raises(Quit, match="others could write to it; set LEORONIC_HOME"):
        StoreNode(home)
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
    node = StoreNode(home)
    rows = {"%d-w" % n: b"%06d" % n * 50 for n in range(1, count + 1)}
    node.store.keep_output(b"hello, world")
    assert node.write(rows) == ""
    node.close()
    return rows


def flipped(data, at, bit=3):
    return data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :]


def lose_pages(data):
    """Overwrite three leaf pages, which hold tasks and no pointers to other pages."""
    leaves = [at for at in range(0, len(data), 8192) if data[at] == 10]
    for at in leaves[20:80:20]:
        data = data[:at] + os.urandom(8192) + data[at + 8192 :]
    return data


DAMAGE = {  # each with the most tasks that may be lost
    "a flipped bit": (lambda data: flipped(data, data.index(b"000777" * 50) + 9), 1),
    "a lost header": (lambda data: bytes(100) + data[100:], 0),
    "three lost pages": (lose_pages, 3 * 25),
    "its end is gone": (lambda data: data[: len(data) // 3 * 2], 1100),
    "rubbish": (lambda data: os.urandom(len(data)), 2000),
    "empty": (lambda data: b"", 2000),
}


@pytest.mark.parametrize("how", DAMAGE)
def test_a_damaged_database_is_kept_and_reported_and_its_rest_is_recovered(home, how):
    rows, path = filled(home), home / "queue" / "db"
    damage, most = DAMAGE[how]
    path.write_bytes(damage(path.read_bytes()))
    before = path.read_bytes()
    node = StoreNode(home)
    assert node.rows.items() <= rows.items() and len(node.rows) >= len(rows) - most
    (kept,) = home.glob("damaged-*")
    assert "was damaged" in node.notices[0] and str(kept) in node.notices[0]
    assert how == "empty" or (kept / "db").read_bytes() == before
    if most < 100:
        assert node.store.meta == {"term": "7"}
        assert node.store.find(digest_of(b"hello, world")) == b"hello, world"
    assert node.write({"1-new": b"1"}) == ""
    node.close()
    assert rows_in(home) == dict(node.rows, **{"1-new": b"1"})
    assert os.listdir(str(home / "queue")) == ["db"]


@pytest.mark.slow
def test_no_flipped_bit_yields_a_wrong_task_or_loses_one_silently(home, tmp_path):
    rows, rng, saved = filled(home, 400), random.Random(5), 0
    size = (home / "queue" / "db").stat().st_size
    spots = [*range(0, 100, 4), *(rng.randrange(size) for _ in range(35))]
    for spot in spots:
        copy = tmp_path / str(spot)
        shutil.copytree(str(home), str(copy))
        path = copy / "queue" / "db"
        path.write_bytes(flipped(path.read_bytes(), spot, rng.randrange(8)))
        node = opened(copy)
        assert node.rows.items() <= rows.items(), spot
        assert node.rows == rows or node.notices, spot
        saved += len(node.rows)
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
HOW = {  # how often a call fails, and with which errno; 0 kills the process
    "crash": (1, 0),
    "EIO once": (1, 5),
    "ENOSPC for ever": (1 << 30, 28),
}


def write_with_fault(home, pipe, **fault):
    """Write rows and a list while a call fails; report acknowledged keys on a pipe."""
    for name, value in fault.items():
        ctypes.c_int.in_dll(ctypes.CDLL(None), name).value = value
    try:
        node = StoreNode(home)
    except Quit as problem:
        assert str(problem).startswith("can't write to ")
        return
    for n in range(8):
        rows = {"%d-a" % n: b"", "99-a": b"%d" % n, "99-b": b"%d" % n}
        os.write(pipe, b"no " if node.write(rows) else b"%d-a " % n)
        node.write({"%d-list" % i: b"x" * 900 for i in range(400) if n == 3})
    node.close()


def sweep(home, call, how):
    """Make the nth call of a kind fail, for each n, and check the acknowledged rows."""
    failed, (often, code) = 0, HOW[how]
    for n in range(25):
        shutil.rmtree(str(home), ignore_errors=True)
        if not code:  # The crash may also interrupt the repair of a damaged database.
            rows, path = filled(home, 100), home / "queue" / "db"
            data = flipped(path.read_bytes(), 50)
            path.write_bytes(flipped(data, data.index(b"000077")))
        read_end, write_end = os.pipe()
        pid = os.fork()
        if not pid:
            write_with_fault(
                home, write_end, what=ord(call[0]), left=n, times=often, code=code
            )
            os._exit(0)
        os.close(write_end)
        with open(read_end, "rb") as file:
            acknowledged = set(file.read().decode().split())
        assert os.waitpid(pid, 0)[1] in (0, signal.SIGKILL)
        found = rows_in(home)
        assert acknowledged - {"no"} <= set(found), (n, acknowledged)
        assert code or set(rows) - {"77-w"} <= set(found), n
        assert found.get("99-a") == found.get("99-b"), n
        assert sum(key.endswith("list") for key in found) in (0, 400), n
        failed += "no" in acknowledged or "7-a" not in acknowledged
    assert failed > 1


@pytest.mark.medium
@pytest.mark.skipif(not shutil.which("cc"), reason="there is no C compiler")
@pytest.mark.parametrize(
    "call, how",
    [
        ("sync", "crash"),
        ("write", "EIO once"),
        *(
            pytest.param(*case, marks=pytest.mark.slow)
            for case in [
                ("rename", "crash"),
                ("sync", "EIO once"),
                ("sync", "ENOSPC for ever"),
                ("write", "crash"),
                ("write", "ENOSPC for ever"),
            ]
        ),
    ],
)
def test_a_failing_call_loses_no_acknowledged_write_and_leaves_no_partial_one(
    tmp_path, home, call, how
):
    (tmp_path / "faults.c").write_text(FAULTS)
    build = "cc -shared -fPIC -o faults.so faults.c -ldl"
    subprocess.run(build.split(), cwd=str(tmp_path), check=True)
    script = "import sys; from tests.node.store import test_store; "
    script += "test_store.sweep(test_store.Path(%r), %r, %r)" % (str(home), call, how)
    environ = dict(os.environ, LD_PRELOAD=str(tmp_path / "faults.so"))
    result = subprocess.run([sys.executable, "-c", script], env=environ, **IN_TOP)
    assert result.returncode == 0, result.stderr.decode()


def test_a_full_disk_accepts_changes_and_deletions_and_recovers_with_room(
    tmp_path, request
):
    mount = ["mount", "-t", "tmpfs", "-o", "size=24m", "none", str(tmp_path)]
    if subprocess.call(mount, stderr=subprocess.DEVNULL):
        pytest.skip("mounting a tmpfs needs root and permission")
    request.addfinalizer(lambda: subprocess.call(["umount", "-l", str(tmp_path)]))
    troubles = []
    node = StoreNode(tmp_path / "home", troubles.append)
    assert node.write({"%d-old" % n: b"waiting" * 20 for n in range(500)}) == ""
    filler = tmp_path / "filler"
    with open(str(filler), "wb", 0) as file:
        while os.statvfs(str(tmp_path)).f_bavail:
            file.write(bytes(4096))
    error, n = "", 0
    while not error:
        n += 1
        error = node.write({"%d-new" % n: os.urandom(2000).hex().encode()})
    assert "No space left" in error and troubles == [error]
    for n in range(200):
        changes = {"%d-old" % n: b"deleted" * 20, "%d-old" % (n + 250): None}
        assert node.write(changes) == "", n
        assert n % 50 or node.write({"1-x": b"1"}) == error
    filler.unlink()
    node.until(lambda: troubles == [error, ""])
    assert node.write({"1-x": b"1"}) == ""
    node.close()
    rows = rows_in(tmp_path / "home")
    assert rows["49-old"] == b"deleted" * 20 and "449-old" not in rows and "1-x" in rows


def test_a_removed_state_directory_is_reported(home):
    node = StoreNode(home)
    home.rename(home.with_name("away"))
    assert "No such file" in node.write({"1-a": b"1"})
    home.with_name("away").rename(home)
    node.close()
