"""Results for files that a process at home has open for writing."""

import ctypes
import errno
import fcntl
import mmap
import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from itertools import count

import pytest

from node.delivery import in_place, writers
from node.delivery.tar_reader import SENT, Unpacker
from node.delivery.tar_writer import pack_file
from node.view.caller.kept_versions import KeptVersions
from tests.support.fakes.round_trips import RoundTrips, tree, write
from tests.support.helpers import CHECKOUT

WE = writers._who(str(os.getpid()))
STAYS = f"f is open for writing in {WE}; the result is in f.1"
REWRITTEN = f"f was rewritten while {WE} had it open"
with_leases = pytest.mark.parametrize("disk", ["local"])


@pytest.fixture(params=["local", "without leases", "server"])
def disk(request):
    return request.param


@pytest.fixture
def machine(tmp_path, monkeypatch, disk):
    if disk != "local":
        answer = True if disk == "server" else None
        monkeypatch.setattr(writers, "is_lease_refused", lambda _: answer)
        monkeypatch.setattr(
            writers.ProcessSurvey, "is_on_server", lambda *_: bool(answer)
        )
    return RoundTrips(tmp_path)


@pytest.fixture
def home(machine):
    write(machine.directory, f="old")
    return machine.directory


@pytest.mark.parametrize(
    "line, files, notes",
    [
        ("printf er >>f", {"f": "older!"}, []),
        ("printf n >f", {"f": "n!"}, [REWRITTEN]),
        ("sed -i s/old/newer/ f", {"f": "newer!"}, [REWRITTEN]),
        (
            "printf n >f; false",
            {"f": "n!", "f.~1~": "old"},
            ["f was replaced; the previous version is in f.~1~"],
        ),
        ("ln -sf x f", {"f": "old!", "f.1": "-> x"}, [STAYS]),
        (
            "rm f",
            {"f": "old!"},
            [f"f was not removed here: it is open for writing in {WE}"],
        ),
    ],
    ids=["extended", "shortened", "edited", "failed", "link", "removed"],
)
def test_later_writes_reach_a_log(machine, home, line, files, notes):
    with open(home / "f", "a") as log:
        placed = machine.trip(line, "f", mirror=True)
        log.write("!")
    assert (tree(home), placed.notes, placed.problems) == (files, notes, [])


def test_a_writer_that_would_overwrite_the_result_keeps_its_file(machine, home):
    with open(home / "f", "w") as log:
        assert machine.trip("printf task >>f", "f").notes == [STAYS]
        log.write("script")
    assert tree(home) == {"f": "script", "f.1": "task"}


@pytest.mark.parametrize("cause", ["lock", "hard link", "set-id"])
def test_a_file_stays_if_writing_into_it_could_do_harm(machine, home, cause):
    with open(home / "f", "r+") as file:
        if cause == "lock":
            fcntl.flock(file, fcntl.LOCK_EX)
        elif cause == "hard link":
            os.link(home / "f", machine.top / "other")
        else:
            os.chmod(home / "f", 0o4755)
        assert machine.trip("sed -i s,old,new, f", "f").notes == [STAYS]
    assert tree(home) == {"f": "old", "f.1": "new"}


def test_readers_and_writers_of_a_namesake_do_not_count(machine, home):
    with open(home / "f") as reader, open(machine.top / "f", "w"):
        assert not machine.trip("printf new >f", "f").notes
        assert (reader.read(), tree(home)) == ("old", {"f": "new"})


def test_a_mapping_without_a_descriptor_is_updated_but_never_cut(machine, home):
    libc, size = ctypes.CDLL(None), ctypes.c_size_t(3)
    libc.mmap.restype = ctypes.POINTER(ctypes.c_char)
    with open(home / "f", "r+") as file:
        how = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED
        mapped = libc.mmap(None, size, *how, file.fileno(), ctypes.c_long(0))
    try:
        assert machine.trip("printf new >f", "f").notes == [REWRITTEN]
        mapped[0] = b"f"
        assert machine.trip(": >f", "f").notes == [STAYS]
    finally:
        libc.munmap(mapped, size)
    assert tree(home) == {"f": "few", "f.1": ""}


@pytest.mark.parametrize("first", ["select 1", "create table other (n)"])
def test_a_connection_without_a_log_sees_the_result_and_goes_on(machine, home, first):
    def execute(directory, statement="create table t as select 1"):
        with closing(sqlite3.connect(str(directory / "db"))) as database:
            return database.execute(statement).fetchall()

    with closing(sqlite3.connect(str(home / "db"), isolation_level=None)) as database:
        database.execute(first)
        ended = machine.run(machine.add("db"), execute)
        assert not machine.deliver(ended).notes and not machine.deliver(ended).notes
        database.execute("insert into t values (2)")
    assert execute(home, "select * from t") == [(1,), (2,)]
    assert sorted(tree(home)) == ["db", "f"]


def test_a_sent_file_that_is_open_is_kept_with_its_later_writes(machine, home):
    def send():
        unpacker = Unpacker(str(machine.work), SENT, machine.protected)
        unpacker.take(pack_file(str(home / "f"), "f"))
        return unpacker.backups

    assert send() == send() == []
    with open(machine.work / "f", "a") as log:
        assert send() == ["f.~1~"]
        log.write("!")
    assert tree(machine.work)["f.~1~"] == "old!"


def test_a_job_surveys_proc_at_most_once_for_unused_files(
    machine, home, disk, monkeypatch
):
    listed, names_in = [], writers._names_in
    monkeypatch.setattr(writers, "_names_in", lambda d: listed.append(d) or names_in(d))
    monkeypatch.setattr(writers, "SURVEY_NS", 10**15)
    write(home, g="old", h="old")
    for ended in [machine.run(machine.add(name), f": >{name}") for name in "fgh"]:
        assert not machine.deliver(ended).notes
    assert listed.count("/proc") == (disk != "local")
    with open(home / "f", "w"):  # The next job does not rely on that survey.
        assert machine.trip("echo >f", "f").notes == [STAYS]


@with_leases
def test_a_writer_that_proc_hides_keeps_its_file(machine, home, monkeypatch):
    monkeypatch.setattr(writers, "_names_in", lambda _: [])
    with open(home / "f", "a"):
        notes = machine.trip("printf er >>f", "f").notes
    assert notes == [STAYS.replace(WE, "another program")]


@with_leases
def test_mode_and_time_arrive_and_waiting_tasks_keep_their_version(
    machine, home, monkeypatch
):
    monkeypatch.setattr("node.view.caller.kept_versions.FREE_BYTES_MIN", 0)
    machine.home.kept = KeptVersions(str(machine.state))
    with open(home / "f", "a") as log:
        machine.trip("echo >>f; touch -d @1000 f; chmod 400 f", "f", has_others=True)
        status = os.fstat(log.fileno())
    assert (status.st_mode & 0o777, status.st_mtime, status.st_size) == (0o400, 1000, 4)
    assert list(tree(machine.state / "views/kept").values()) == ["old"]


@with_leases
def test_a_write_that_fails_is_a_problem_and_keeps_the_result(
    machine, home, monkeypatch
):
    def fail(fd, data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(in_place, "write_all", fail)
    with open(home / "f", "a"):
        (problem,) = machine.trip("printf new >f", "f").problems
    assert problem.startswith("f is partly written")
    assert tree(home) == {"f": "old", "f.1": "new"}


def deliver_and_crash(machine, ended, step):
    """Deliver in a child that dies before a change to the disk; return if it did."""
    steps = count()

    def mortal(call):
        return lambda *a, **k: os._exit(9) if next(steps) == step else call(*a, **k)

    pid = os.fork()
    if not pid:
        try:
            os.write = lambda fd, data, write=os.write: write(fd, data[:2])
            for name in ("write", "ftruncate", "fsync", "link", "unlink", "utime"):
                setattr(os, name, mortal(getattr(os, name)))
            machine.deliver(ended)
        finally:
            os._exit(0)
    return bool(os.waitpid(pid, 0)[1])


@pytest.mark.parametrize("stays_open", [True, False])
@pytest.mark.parametrize("ending", ["true", "false"])
@pytest.mark.parametrize("result", ["oldest", "newest"])
@pytest.mark.rotates("result")
@pytest.mark.slow
def test_a_delivery_can_be_repeated_after_a_crash(tmp_path, result, ending, stays_open):
    for step in count():
        machine = RoundTrips(tmp_path / str(step))
        write(machine.directory, f="old")
        ended = machine.run(machine.add("f"), f"printf {result} >f; {ending}")
        with open(machine.directory / "f", "a") as log:
            has_crashed = deliver_and_crash(machine, ended, step)
            if not stays_open:
                log.close()
            placed = machine.deliver(ended)
        machine.home.journal.close()
        files = tree(machine.directory)
        assert not placed.problems and set(files) <= {"f", "f.1", "f.~1~", "f.~2~"}
        assert ending == "true" or files["f.~1~"] == "old"
        assert not stays_open or len(set(files.values())) == len(files)
        if files["f"] != result:
            assert (files["f"], files["f.1"]) == ("oldes", result)
            assert "f.1" in placed.notes[0]
        if not has_crashed:
            break
    assert step > 5


BREAK_THE_LEASE = """
import fcntl, os, sys
from node.delivery import writers

def then_open(fd, command, argument, call=fcntl.fcntl):
    call(fd, command, argument)
    if (command, argument) == (fcntl.F_SETLEASE, fcntl.F_RDLCK):
        try:
            os.open(sys.argv[1], os.O_WRONLY | os.O_NONBLOCK)
        except BlockingIOError:
            print("broken")

fcntl.fcntl = then_open
writers.Writers().of(sys.argv[1], os.stat(sys.argv[1]))
"""


@with_leases
def test_a_writer_that_breaks_the_lease_does_not_end_the_node(home):
    words = [sys.executable, "-c", BREAK_THE_LEASE, str(home / "f")]
    assert subprocess.check_output(words, cwd=str(CHECKOUT)) == b"broken\n"
