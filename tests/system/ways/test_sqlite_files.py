"""SQLite databases with a log beside them, in every way."""

import os
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from node.contents import sqlite_files
from tests.support.fakes.round_trips import RoundTrips
from tests.support.tiers import slow_except

SQL = """
import os, sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
for statement in sys.argv[2:]:
    if statement == "crash":
        os._exit(0)
    for row in database.execute(statement):
        print(*row, flush=True)
database.close()
"""
CREATE = "pragma journal_mode = wal", "create table t (n)", "insert into t values (1)"
INSERT = "insert into t values (2)"


@pytest.fixture
def home(caller):
    return caller.folder


def line(*statements, name="t.db"):
    return " ".join(map(shlex.quote, ["python3", "-c", SQL, name, *statements]))


def locally(home, *statements, **options):
    text = line(*statements, **options)
    return subprocess.check_output(text, shell=True, cwd=str(home), text=True).split()


def rows(home, name="t.db"):
    found = locally(home, "pragma integrity_check", "select n from t", name=name)
    assert found[0] == "ok"
    return found[1:]


def opened(home):
    """Return an open database whose only row is in its log."""
    database = sqlite3.connect(str(home / "t.db"), isolation_level=None)
    for statement in CREATE:
        database.execute(statement)
    return closing(database)


@pytest.mark.parametrize(
    "options", slow_except(["", "--mirror", "--mirror --send 't.db*'"], "--mirror")
)
@pytest.mark.parametrize("ending", [(), ("crash",)])
def test_a_row_reaches_a_database_that_a_program_has_open(
    caller, home, options, ending
):
    with opened(home) as database:
        code, _, err = caller.sh(
            f"leoronic_run {options} {line(INSERT, *ending)}", home
        )
        assert code == 0 and "removed" not in err, err
        database.execute("insert into t values (3)")
    assert rows(home) == ["1", "2", "3"] and os.listdir(str(home)) == ["t.db"]


def test_a_row_reaches_a_database_whose_program_has_crashed(caller, home):
    locally(home, *CREATE, "crash")
    first, second = line(INSERT), line("insert into t values (3)")
    script = f"leoronic_add --name a {first}; leoronic_run --after a {second}"
    code, _, err = caller.sh(script, home)
    assert (code, rows(home), os.listdir(str(home))) == (0, list("123"), ["t.db"]), err


def test_readers_see_the_log_and_change_nothing(caller, home):
    with opened(home):
        query = shlex.quote(line("select n from t") + " # {}")
        code, out, err = caller.sh(f"leoronic_map --send . {query} -- 1 2 3", home)
        assert (code, out.split()) == (0, ["1"] * 3), err
        assert sorted(os.listdir(str(home))) == ["t.db", "t.db-shm", "t.db-wal"]


def test_an_uncommitted_transaction_is_not_sent(caller, home):
    locally(home, *CREATE[1:], "insert into t select zeroblob(400000)")
    locally(home, "pragma cache_size = 1", "begin", "delete from t", "crash")
    assert (home / "t.db-journal").exists()
    code, out, err = caller.sh(f"leoronic_run {line('select count(*) from t')}", home)
    assert (code, out) == (0, "2\n"), err


def test_rows_that_were_added_at_home_meanwhile_stay(tmp_path):
    runner = RoundTrips(tmp_path)
    home = runner.directory
    locally(home, *CREATE, "crash")
    ended = runner.run(runner.add("t.db"), line(INSERT))
    locally(home, "insert into t values (3)", "crash")
    assert "t.db.1" in runner.deliver(ended).notes[0]
    assert (rows(home), rows(home, "t.db.1")) == (["1", "3"], ["1", "2"])


def test_a_locked_database_stays_and_the_result_is_beside_it(tmp_path, monkeypatch):
    runner = RoundTrips(tmp_path)
    home = runner.directory
    monkeypatch.setattr(sqlite_files, "LOCK_S", 0.0)
    locally(home, *CREATE, "crash")
    ended = runner.run(runner.add("t.db"), line(INSERT))
    holder = "import sqlite3; d = sqlite3.connect('t.db'); d.execute('begin immediate')"
    words = [sys.executable, "-c", holder + "; print(flush=True); input()"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(words, cwd=str(home), **pipes) as process:
        process.stdout.readline()
        notes = runner.deliver(ended).notes
        process.communicate(b"\n")
    assert notes == ["t.db is a database that is in use; the result is in t.db.1"]
    assert (rows(home), rows(home, "t.db.1")) == (["1"], ["1", "2"])


def test_a_database_that_was_not_sent_is_backed_up_with_its_log(tmp_path):
    runner = RoundTrips(tmp_path)
    locally(runner.directory, *CREATE, "crash")
    assert "t.db.~1~" in runner.trip(line(*CREATE[:2], INSERT)).notes[0]
    assert rows(runner.directory) == ["2"] and rows(runner.directory, "t.db.~1~") == [
        "1"
    ]


def test_the_log_of_a_removed_database_does_not_damage_a_new_one(tmp_path):
    runner = RoundTrips(tmp_path)
    locally(runner.directory, *CREATE, "crash")
    runner.trip("rm t.db", "t.db", mirror=True)
    assert "t.db-wal.~1~" in runner.trip(line(*CREATE[:2], INSERT)).notes[0]
    assert rows(runner.directory) == ["2"]


def test_mirror_removes_a_database_together_with_its_log(tmp_path):
    runner = RoundTrips(tmp_path)
    locally(runner.directory, *CREATE, "crash")
    names = os.listdir(str(runner.directory))
    assert not runner.trip("rm t.db*", *names, mirror=True).notes
    assert not os.listdir(str(runner.directory))


@pytest.mark.parametrize("first", ["true", line(INSERT)], ids=["read", "written"])
def test_a_database_and_its_log_get_the_mode_that_the_task_set(tmp_path, first):
    runner = RoundTrips(tmp_path)
    locally(runner.directory, *CREATE, "crash")
    runner.trip(f"{first}; chmod 600 t.db", "t.db")
    assert {p.stat().st_mode & 0o777 for p in runner.directory.glob("t.db*[bl]")} <= {
        0o600
    }
    assert (runner.directory / "t.db").stat().st_mode & 0o777 == 0o600


def test_a_database_that_replaces_a_link_leaves_the_target_alone(tmp_path):
    runner = RoundTrips(tmp_path)
    home = runner.directory
    locally(tmp_path, *CREATE)
    locally(home, *CREATE[:2], INSERT, name="new.db")
    (home / "t.db").symlink_to("../t.db")
    (home / "t.db-wal").touch()
    runner.deliver(runner.run(runner.add_line("mv new.db t.db"), "mv new.db t.db"))
    assert (rows(tmp_path), rows(home)) == (["1"], ["2"])
