"""Migrations survive a kill at every step, damage and size, and nodes agree afterwards.

The releases write the state. compatibility/test_upgrade.py checks it as users see it.
"""

import linecache
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from commands.inputs.recipe import input_names
from node import disk
from node.contents.hashing import digest_of
from node.legacy import chain, format1_import
from node.loop import Loop
from node.state import database
from node.store import Store, opening
from node.version import FORMAT
from records.encoding import decode, text_of
from tests.support.clusters.nodes import Member
from tests.support.helpers import until
from tests.support.versions.released_state import INPUT, fill
from tests.support.versions.releases import SINCE_1_2, checkout, newest_in_ci

# `start` in this file supplies the last step: a kill just after the migration.
MIGRATING = {m.__file__ for m in (opening, chain, format1_import, disk)} | {__file__}
NUMBERED = [f"format {release.format}" for release in SINCE_1_2]
WRITES = re.compile(
    r"os\.(rename|replace|mkdir|rmdir|\w*link)|db\.execute|\.(create|finish)"
)


class Contents(NamedTuple):
    """The contents of a state directory."""

    records: list
    facts: dict
    outputs: dict
    files: dict


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    """Return folders by name. Each has a state directory `home`, `former` or both."""
    top = tmp_path_factory.mktemp("stored")

    def save(node, *places):
        node.kill9()
        for place in places:
            (top / place).parent.mkdir(exist_ok=True)
            skipped = shutil.ignore_patterns("*.do", "*.did", "*.feed")  # FIFOs
            shutil.copytree(str(node.home), str(top / place), ignore=skipped)

    with Member(program=checkout("aaea8d9")) as node:
        fill(node)
        save(node, "format 1/home", "former/former", "both/former")
        node.program = checkout("da2bdfe")
        node.start()
        node.run("echo newer")
        save(node, "set aside/home")
    with Member(program=checkout("da2bdfe")) as node:
        fill(node)
        node.sh("leoronic_run --name bad 'cat kept.txt; false'", cwd=node.top)
        node.call("leoronic_retry", "bad")
        save(node, "format 2/home", "both/home")
    for release in SINCE_1_2:
        with Member(program=checkout(release.commit)) as node:
            fill(node)
            chain = "leoronic_map --name a 'seq {} >{}' -- 1 2 && "
            assert node.sh(chain + "leoronic_add --after a --on go cat 1 2")[0] == 0
            save(node, f"format {release.format}/home")
    return {folder.name: folder for folder in top.iterdir()}


@pytest.fixture
def copy_of(stored):
    """Return a function that copies one of `stored` to where fsync takes no time."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="leoronic ", dir=memory) as top:

        def copy_of(name):
            target = Path(top) / "copy"
            shutil.rmtree(str(target), ignore_errors=True)
            shutil.copytree(str(stored[name]), str(target))
            return target

        yield copy_of


def start(top):
    """Open and tidy `home` as a comrade does; return its contents and the notices."""
    store = Store(str(top / "home"), Loop(lambda: None, print))
    notices = store.open([str(path) for path in top.glob("former")])
    records, facts = list(store.load()), store.meta
    store.tidy()
    outputs = dict(store._journal.db.execute("SELECT digest, data FROM outputs"))
    store.close(30)
    files = {path.name: path.read_bytes() for path in (top / "home/files").iterdir()}
    return Contents(records, facts, outputs, files), notices


def start_and_die(top, step):
    """Start in a child that is killed at a line; return whether it got that far.

    The step counts the lines of the migration that write, each at most twice.
    """
    pid = os.fork()
    if pid:
        status = os.waitpid(pid, 0)[1]
        assert status in (0, signal.SIGKILL)
        return status == signal.SIGKILL
    seen = []

    def trace(frame, event, _):
        if frame.f_code.co_filename not in MIGRATING:
            return None
        line = frame.f_code.co_filename, frame.f_lineno
        if (
            event == "line"
            and WRITES.search(linecache.getline(*line))
            and seen.count(line) < 2
        ):
            seen.append(line)
            if len(seen) > step:
                os.kill(os.getpid(), signal.SIGKILL)
        return trace

    try:
        sys.settrace(trace)
        start(top)
        os._exit(0)
    finally:
        os._exit(1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["format 1", "format 2", *newest_in_ci(NUMBERED), "former", "set aside", "both"],
)
def test_a_kill_at_any_step_of_a_migration_loses_nothing(copy_of, name):
    whole, _ = start(copy_of(name))
    assert len(whole.records) >= 11 and whole.outputs and whole.files
    step = 0
    while True:
        top = copy_of(name)
        if not start_and_die(top, step):
            break
        found, notices = start(top)
        assert found == whole, step
        assert not list(top.glob("home/damaged-*")), (step, notices)
        step += 1
    assert step >= 5


@pytest.mark.slow
@pytest.mark.parametrize("name", ["format 1", "format 2", *NUMBERED])
def test_every_format_becomes_canonical_records_that_no_step_changes(copy_of, name):
    top = copy_of(name)
    whole, _ = start(top)
    assert [text_of(decode(text)) for text in whole.records] == whole.records
    with closing(database.open_unchecked(str(top / "home/queue/db"))) as db:
        assert db.execute("PRAGMA user_version").fetchall() == [(FORMAT,)]
        db.execute("PRAGMA user_version=0")  # as after a repair
    assert start(top) == (whole, [])


@pytest.mark.slow
def test_a_queue_from_a_backup_is_converted_in_a_directory_of_today(copy_of):
    whole, _ = start(copy_of(NUMBERED[-1]))
    top = copy_of(NUMBERED[-1])
    (top / "home/format").write_text(f"{FORMAT}\n")
    assert start(top) == (whole, [])


@pytest.mark.slow
def test_a_retry_of_format_2_belongs_to_the_job_of_its_first_try(copy_of):
    records = {r.key: r for r in map(decode, start(copy_of("format 2"))[0].records)}
    (retry,) = (r for r in records.values() if r.origin and r.label)
    assert retry.label == records[retry.origin].label
    assert input_names(retry.needs) == ["kept.txt"]


@pytest.mark.slow
def test_nodes_that_migrate_separately_hold_the_same_canonical_records(copy_of):
    in_place, _ = start(copy_of("format 1"))
    assert start(copy_of("former"))[0] == in_place
    records = {record.shown: record for record in map(decode, in_place.records)}
    retries = [record for record in records.values() if record.origin]
    assert len(retries) == 2
    assert all(r.origin == records[r.name[: -len(".r1")]].key for r in retries)


@pytest.mark.slow
@pytest.mark.parametrize("name, folder", [("format 1", "home"), ("former", "former")])
@pytest.mark.parametrize("damage", ["header", "record"])
def test_a_damaged_format_1_database_is_salvaged_and_no_file_is_deleted(
    copy_of, name, folder, damage
):
    whole, _ = start(copy_of(name))
    top = copy_of(name)
    path = top / folder / "queue" / "db"
    db = sqlite3.connect(str(path))
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    db.close()
    data = path.read_bytes()
    if damage == "header":
        data = bytes(8192) + data[8192:]
    else:
        data = data.replace(b"cat in.bin", b"rm  in.bin")
    path.write_bytes(data)
    found, notices = start(top)
    lost = [text for text in whole.records if text not in found.records]
    assert ["cat in.bin" in text for text in lost] == [True] * (damage == "record")
    assert set(found.records) <= set(whole.records)
    assert found[1:] == whole[1:] and digest_of(INPUT) in found.files
    (kept,) = top.glob("home/damaged-*")
    assert (kept / "db").read_bytes() == data and str(kept) in " ".join(notices)
    assert start(top) == (found, [])


@pytest.mark.medium
@pytest.mark.parametrize("number", [2, 3])
def test_a_directory_in_the_layout_of_format_2_or_3_is_upgraded_with_its_tasks(number):
    """The layouts are imitated, so that one migration is tested without a release."""
    with Member() as node:
        task = node.add("echo kept", "worker:tag never")
        node.stop()
        (node.home / "format").write_text("3\n")
        if number == 2:
            (node.home / "format").unlink()
            db = database.open_unchecked(str(node.home / "queue" / "db"))
            db.execute("DROP VIEW rows")
            db.execute("ALTER TABLE records RENAME TO rows")
            db.close()
        node.start()
        assert node.states() == {task: "waiting"}
        assert (node.home / "format").read_text() == "%d\n" % FORMAT


@pytest.mark.slow
def test_an_unreadable_record_is_reported_and_its_files_stay_until_its_removal():
    with Member() as node:
        (node.top / "in.bin").write_bytes(INPUT)
        node.add("cat in.bin", "worker:tag never", "in.bin", cwd=node.top)
        other = node.add("echo other", "worker:tag never")
        node.stop()
        db = database.open_unchecked(str(node.home / "queue" / "db"))
        key, text = next(task for task in database.tasks(db) if "in.bin" in task[1])
        text = '{"from the future":1,' + text[1:]
        db.execute(database.PUT, database.sealed(key, text.encode()))
        db.close()
        stored_input = node.home / "files" / digest_of(INPUT)
        for _ in range(2):
            node.start()
            assert node.states() == {other: "waiting"}
            node.call("leoronic_clean")
            code, out, _ = node.ask("doctor")
            assert code == 1 and b"1 of the stored records could not be read" in out
            node.stop()
            assert stored_input.exists()
        (kept,) = node.home.glob("damaged-*")
        assert (kept / "records").read_text() == text + "\n"
        shutil.rmtree(str(kept))
        node.start()
        until("the input is deleted", lambda: not stored_input.exists())
        assert node.ask("doctor")[0] == 0


MULTIPLY = """
import sys, database
db = database.connect_existing(sys.argv[1] + "/queue/db")
rows = db.execute("SELECT key, value FROM rows").fetchall()
key, value = next(row for row in rows if b"echo small" in row[1])
db.execute("BEGIN")
for n in range(1000, 1000 + int(sys.argv[2])):
    new = b"%d-%s" % (n, key[-16:])
    db.execute(database.PUT, database.sealed(new, value.replace(key, new)))
db.execute("COMMIT")
db.close()
"""


@pytest.mark.extra
@pytest.mark.timeout(600)  # It computes throughout, beside other tests.
def test_ten_times_the_tasks_take_about_ten_times_as_long(copy_of):
    def seconds_for(count):
        top = copy_of("format 1")
        words = [sys.executable, "-B", "-c", MULTIPLY, str(top / "home"), str(count)]
        subprocess.run(words, cwd=str(checkout("aaea8d9")), check=True)
        store = Store(str(top / "home"), Loop(lambda: None, print))
        began = os.times().user  # The kernel's time depends on the disk's other work.
        store.open()
        seconds = os.times().user - began
        assert sum(1 for _ in database.tasks(store._journal.db)) == count + 11
        store.close(30)
        print("%d tasks: %.2f s of processor time" % (count, seconds))
        return seconds

    assert seconds_for(100_000) < 30 * seconds_for(10_000)  # Quadratic would be 100.
