"""Large inputs are read where they are, and no change to them goes unnoticed (D23)."""

import os
import sqlite3
from contextlib import closing, contextmanager

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import (
    IN_PLACE,
    SMALL_LIMIT,
    Gate,
    await_bound,
    library,
    stored,
    sums,
)
from tests.support.clusters.user_cluster import give_to
from tests.support.helpers import until
from tests.support.machines.netlab import run

SETTINGS_OF_NODES = SMALL_LIMIT
LATER = "leoronic_map --no-copy --no-wait --name job"
CHANGED = "has changed or gone since the task was added"
DIRECT_BYTES = 5 << 20  # Since Linux 6.16, the view's server does not see such reads.
# A single byte would equal the random one that it replaces once in 256 times.
EDIT = "printf NEW-TITLE | dd of=a seek=300000 bs=1 conv=notrunc status=none"
CHANGES = {
    "edited": EDIT,
    "edited in secret": f"touch -r a ../time; {EDIT}; touch -r ../time a",
    "replaced": "tr a-z A-Z <a >../new; touch -r a ../new; mv ../new a",
    "removed": "rm a",
}
changes = pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)


def hold(caller):
    """Drain the worker; return the command that ends that."""
    caller.check(f"leoronic_drain {caller.worker.address}")
    until("nobody is ready", lambda: not caller.node.ready() + caller.worker.ready())
    return f"leoronic_undrain {caller.worker.address}"


@contextmanager
def stopped_worker(caller):
    """Within this, no task starts and no file is copied to another machine."""
    if caller.worker is caller.node:
        release = hold(caller)
        yield
        caller.check(release)
    else:
        caller.worker.stop()
        yield
        caller.start_worker()


def test_a_waiting_map_copies_none_of_its_large_inputs(caller):
    files = library(caller.folder, ["a", "in/b c", "in/é"])
    files.update(library(caller.folder, ["large"], DIRECT_BYTES))
    give_to(caller.uid, caller.top)
    before = [os.stat(caller.folder / name).st_ctime_ns for name in files]
    code, out, err = caller.sh("leoronic_map 'md5sum <{}; : <>{}' -- a in/* large")
    assert (code, out) == (0, sums(*files.values())) and IN_PLACE in err, err
    assert not set(files.values()) & set(stored(caller.node))
    assert before == [os.stat(caller.folder / name).st_ctime_ns for name in files]
    await_bound(caller.worker)


@in_ways(Way.LOCAL)
def test_other_calls_copy_so_that_a_script_may_remove_their_inputs(caller):
    data = library(caller.top, "a", 2_000_000)["a"]
    release = hold(caller)
    for call in (
        "leoronic_add --name job 'md5sum <a'",
        "leoronic_map --no-wait --name job 'md5sum <{}' -- a",
    ):
        code, _, err = caller.sh(f"cp ../a .; {call} && rm a")
        assert code == 0 and "to read them in place, add: --no-copy" in err
    script = f"{release}; leoronic_wait job; leoronic_get_output job"
    assert caller.check(script) == sums(data, data)
    for call in (
        "run 'wc a'",
        "map 'wc a' -- 1 2",
        "map --send a wc -- a",
        "map --at +1s wc -- a",
    ):
        err = caller.sh("cp ../a .; leoronic_" + call.replace(" ", " --dry-run ", 1))[2]
        assert "are copied first" in err and IN_PLACE not in err, call


@in_ways(Way.LOCAL)
def test_code_small_files_open_files_and_logged_databases_are_still_copied(caller):
    library(caller.folder, ["data", "log"])
    caller.check("cp /bin/cat show; echo small >small; printf '#%9000s\n' >s.sh")
    release = hold(caller)
    with closing(sqlite3.connect(str(caller.top / "db"))) as database:
        database.executescript(
            "PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT zeroblob(9000)"
        )
        caller.check("cp ../db ../db-wal .")
    line = "sh s.sh; ./show small; wc -c <log; grep -c CREATE db; wc -c <{}"
    caller.check(f"{LATER} '{line}' -- data 7>>log; rm s.sh show small log db db-wal")
    script = f"{release}; leoronic_wait job; leoronic_get_output job"
    assert caller.check(script) == "small\n400000\n1\n400000\n"


@pytest.mark.parametrize("name", ["edited in secret", "replaced"])
def test_an_unread_file_with_its_size_and_time_is_taken_as_it_is_now(caller, name):
    library(caller.folder, "a")
    with stopped_worker(caller):
        line = f"{LATER} 'md5sum <{{}} >new; mv new {{}}' -- a"
        mine = caller.check(f"{line} >&2; {CHANGES[name]}; md5sum <a")
    assert caller.check("leoronic_wait job; cat *") == mine


@pytest.mark.parametrize("name", ["edited", "removed"])
def test_a_change_before_its_task_fails_that_task_alone(caller, name):
    files, change = library(caller.folder), CHANGES[name]
    with stopped_worker(caller):
        caller.check(f"{LATER} 'md5sum <{{}} >{{}}.sum; :' -- a b c; {change}")
    code, _, err = caller.sh("leoronic_wait job")
    assert code == 1 and f"a {CHANGED}" in err, err
    assert caller.check("cat *.sum") == sums(files["b"], files["c"])
    code, _, err = caller.sh("leoronic_retry --same-files job")
    assert code == 1 and f"a {CHANGED}" in err, err
    files = library(caller.folder, "a")
    assert caller.check("leoronic_retry job >&2; leoronic_wait job; cat a.sum") == sums(
        files["a"]
    )


def change_while_it_is_read(caller, change, size):
    """Return the file's first contents, and the exit code and messages of its job."""
    data, gate = library(caller.folder, "a", size)["a"], Gate(caller)
    line = f"{{ head -c 9; {gate.line}; cat; }} <{{}} | md5sum >sum"
    caller.check(f"{LATER} '{line}' -- a")
    gate.await_start()
    caller.check(change)
    gate.open()
    code, _, err = caller.sh("leoronic_wait job")
    return data, code, err


@changes
@pytest.mark.parametrize("size", [3_000_000, DIRECT_BYTES])
@in_ways(Way.LOCAL)
def test_no_task_succeeds_on_a_mixture_of_two_versions(caller, change, size):
    _, code, err = change_while_it_is_read(caller, change, size)
    assert code == 1 and "a has changed" in err, err
    assert not (caller.folder / "sum").exists()


@in_ways(Way.FULL, Way.PLAIN)
def test_a_worker_that_has_a_whole_copy_goes_on_with_it(caller):
    data, code, err = change_while_it_is_read(caller, EDIT, DIRECT_BYTES)
    assert (code, caller.check("cat sum")) == (0, sums(data)), err


@pytest.mark.parametrize("size", [3_000_000, DIRECT_BYTES])
@in_ways(Way.LOCAL, Way.FULL, Way.PLAIN)
def test_an_indexer_that_marks_the_files_fails_no_task(caller, size):
    files, gate = library(caller.folder, "ab", size), Gate(caller)
    line = f"{{ head -c 9; {gate.line}; cat; }} <{{}} | md5sum >{{}}.n; mv {{}}.n {{}}"
    caller.check(f"{LATER} --at-most 1 '{line}' -- a b")
    gate.await_start()
    for name in files:
        os.setxattr(caller.folder / name, "user.indexed", b"1")
    gate.open()
    assert caller.check("leoronic_wait job; cat *") == sums(*files.values())


@pytest.mark.parametrize("action", ["echo new >{}", "rm {}"])
@pytest.mark.parametrize("name", ["edited in secret", "replaced"])
@in_ways(Way.FULL, Way.PLAIN)
def test_a_result_spares_a_file_that_changed_after_it_was_read(caller, action, name):
    library(caller.folder, "a")
    gate = Gate(caller)
    caller.check(f"{LATER} --mirror '{action}; {gate.line}' -- a")
    gate.await_start()
    mine = caller.check(CHANGES[name] + "; md5sum <a")
    gate.open()
    assert "changed" in caller.sh("leoronic_wait job")[2]
    assert caller.check("md5sum <a") == mine


@pytest.mark.parametrize(
    "line", ["echo x >>{}", "{ cat {}; echo x; } >{}.new; mv {}.new {}"]
)
def test_tasks_replace_their_inputs_once_and_the_library_does_not_double(caller, line):
    earlier = set(stored(caller.node))
    files, gate = library(caller.folder, "abcd"), Gate(caller)
    caller.check(f"leoronic_add --name other '{gate.line}'")  # It could open any file.
    call = f"leoronic_map --resume --name job '{line}' -- a b c d"
    caller.check(call)
    assert not set(files.values()) & set(stored(caller.node))
    gate.open()
    await_bound(caller.node, earlier=earlier)
    assert "skipping 4 values" in caller.sh(call + "; leoronic_wait other")[2]
    now = {path.name: path.read_bytes() for path in caller.folder.iterdir()}
    assert now == {name: data + b"x\n" for name, data in files.items()}


@pytest.mark.parametrize("action", ["echo new >a", "rm a"])
@in_ways(Way.LOCAL, Way.FULL, Way.PLAIN)
def test_a_replaced_file_is_kept_for_the_tasks_that_name_it(caller, action):
    data, gate = library(caller.folder, "a", 2_000_000)["a"], Gate(caller)
    caller.check(f"{LATER} --at-most 1 '{gate.line}; md5sum <a; : {{}}' -- 1 2")
    gate.await_start()
    caller.check(f"leoronic_run --no-copy --mirror '{action}'")
    assert caller.check("cat * 2>/dev/null || :") == "new\n" * (action != "rm a")
    gate.open()
    assert caller.check("leoronic_wait job; leoronic_get_output job") == sums(data) * 2
    await_bound(caller.node)


@in_ways(Way.LOCAL, Way.PLAIN)
def test_links_to_a_library_behave_as_they_do_locally(caller):
    files = library(caller.top, ["disk/a", "disk/b", "disk/c"])
    caller.check(
        """ln -s ../disk/a ../disk/b ../disk .
        leoronic_map --no-copy 'echo x >>{}' -- a disk/c
        leoronic_run --no-copy 'md5sum <b >new; mv new b'
        test -L a -a -L disk -a ! -L b"""
    )
    a, b, c = files.values()
    script = "cat b; for f in disk/*; do md5sum <$f; done"
    assert caller.check(script) == sums(b, a + b"x\n", b, c + b"x\n")


@in_ways(Way.LOCAL)
def test_resume_repeats_only_what_has_changed_however_the_files_were_read(caller):
    files = library(caller.folder, "abcd")
    call = "leoronic_map --resume --name job 'md5sum <{}' --"
    assert caller.check(call + " a") == sums(files["a"])  # a copy
    assert caller.check(call + " a b c d") == sums(*map(files.get, "bcd"))
    assert caller.check(call + " b") == ""
    os.setxattr(caller.folder / "d", "user.indexed", b"1")
    new = library(caller.folder, "c")["c"]
    assert caller.check(call + " a b c d") == sums(new)


@in_ways(Way.LOCAL)
def test_after_ctrl_c_the_files_must_be_left_alone_and_the_line_attaches(caller):
    files, gate = library(caller.folder), Gate(caller)
    call = f"leoronic_map '{gate.line}; md5sum <{{}}' -- a b c"
    interrupt = (
        f"until test -e {caller.shared}/began; do sleep 0.05; done; kill -INT %1"
    )
    err = caller.sh(f"set -m; {call} & {interrupt}; wait")[2]
    assert "leave their input files alone until they end" in err
    opening = (
        f"tee /dev/stderr | {{ grep -qm1 attaching; touch {caller.shared}/go; cat; }}"
    )
    code, out, err = caller.sh(f"{call} 2> >({opening} >&2)")
    assert (code, out, gate.starts) == (0, sums(*files.values()), 3), err


@in_ways(Way.FULL, Way.DIRECTORY)
@pytest.mark.parametrize("option", ["", "--no-copy"])
def test_a_shared_file_travels_only_in_the_parts_that_tasks_read(caller, option):
    data = library(caller.folder, "a", 20_000_000)["a"]
    line = "dd if=a bs=1000 skip={} count=1 status=none | md5sum"
    out = caller.check(f"leoronic_map {option} '{line}' -- 0 9000 19999")
    assert out == sums(*(data[n * 1000 :][:1000] for n in (0, 9000, 19999)))
    assert max(map(len, stored(caller.worker))) < len(data)


@in_ways(Way.FULL)
def test_a_task_fails_if_the_part_that_it_has_of_a_shared_file_changes(caller):
    library(caller.folder, "a", 3_000_000)
    gate = Gate(caller)
    line = f"head -c 300001 a | wc -c; {gate.line}; tail -c 9 a; : {{}}"
    wait = f"until test -e {caller.shared}/began; do sleep 0.05; done"
    change = f"{wait}; {CHANGES['edited in secret']}; touch {caller.shared}/go"
    code, _, err = caller.sh(f"({change}) & leoronic_map --no-copy '{line}' -- 1 2")
    assert code == 1 and "a has changed" in err and "2 of 2 tasks failed" in err, err


@pytest.mark.parametrize("call", ["run", "map"])
def test_a_task_may_have_more_files_in_place_than_its_record_lists(caller, call):
    names = [f"d/{'é' * 100}{n:03}" for n in range(320 if call == "run" else 50)]
    files = library(caller.folder, names, 2000)
    values = " -- 1" * (call == "map")
    out = caller.check(f"leoronic_{call} --no-copy 'cat d/* | md5sum; :'{values}")
    assert out == sums(b"".join(files.values()))
    assert not any(files[names[-1]] in each for each in stored(caller.node))


@in_ways(Way.LOCAL)
@pytest.mark.parametrize("ignored", ["", "d"])
def test_files_beyond_the_listed_part_of_the_directory_are_read(caller, ignored):
    files = library(caller.folder, ["d/a", "d/b", "d/c"])
    caller.check(f"touch d/x{{1..5001}}; echo '{ignored and 'd/?'}' >.leoronicignore")
    assert caller.check("leoronic_map 'md5sum <{}' -- d/?") == sums(*files.values())


@pytest.mark.parametrize("kind", ["read-only", "exFAT"])
@in_ways(Way.LOCAL, Way.FULL, Way.PLAIN)
def test_a_library_may_be_on_another_kind_of_disk(caller, kind):
    disk = caller.exfat_folder() if kind == "exFAT" else caller.folder
    files = library(disk, "ab", DIRECT_BYTES)
    give_to(caller.uid, caller.top)
    if kind == "read-only":
        run("mount", "--bind", "-o", "ro", str(disk), str(disk))
    try:
        code, out, err = caller.sh("leoronic_map 'md5sum <{}' -- a b", disk)
    finally:
        if kind == "read-only":
            run("umount", "--lazy", str(disk))
    assert (code, out) == (0, sums(*files.values())) and IN_PLACE in err, err


@pytest.mark.extra
@pytest.mark.parametrize("folder, values", [(".", "disk/?"), ("disk", "?")])
@in_ways(Way.LOCAL, Way.FULL, Way.PLAIN)
def test_tasks_wait_while_their_disk_is_unplugged(caller, folder, values):
    files, disk = library(caller.top / "device"), caller.folder / "disk"
    disk.mkdir()
    plug_in = "mount", "--bind", str(caller.top / "device"), str(disk)
    run(*plug_in)
    with stopped_worker(caller):
        caller.check(f"{LATER} 'md5sum <{{}}; :' -- {values}", caller.folder / folder)
        run("umount", "--lazy", str(disk))
    until("it says so", lambda: "is not mounted" in caller.sh("leoronic_why job")[1])
    assert "failed" not in caller.node.states().values()
    run(*plug_in)
    try:
        out = caller.check("leoronic_wait job; leoronic_get_output job")
        assert out == sums(*files.values())
    finally:
        run("umount", "--lazy", str(disk))


@in_ways(Way.FULL)
def test_files_stay_in_place_on_a_ghosts_machine(caller):
    files = library(caller.folder, "abcd")
    caller.check("leoronic_map 'cp {} {}.o' -- ?", from_ghost=True)
    await_bound(caller.worker, caller.ghost)
    assert caller.check("for f in ?.o; do md5sum <$f; done") == sums(*files.values())


@in_ways(Way.LOCAL)
def test_a_job_outlasts_a_crash_of_the_callers_node(caller):
    files, gate = library(caller.folder), Gate(caller)
    caller.check(f"{LATER} '{gate.line}; md5sum <{{}}' -- a b c")
    gate.await_start()
    caller.node.kill9()
    gate.open()
    caller.node.start()
    assert caller.check("leoronic_wait job; leoronic_get_output job") == sums(
        *files.values()
    )
