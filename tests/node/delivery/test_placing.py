"""Placing results in the user's directory: conflicts, removals and failing disks."""

import errno
import os
import tempfile
import time
from pathlib import Path

import pytest

from node.contents.delivery_notes import DELIVERED, make_report, split_report
from node.delivery import staging, syncing
from node.delivery.staging import ContentUnavailable
from tests.support.fakes.round_trips import RoundTrips, next_tick, tree, write


@pytest.fixture
def machine(tmp_path):
    return RoundTrips(tmp_path)


@pytest.fixture
def home(machine):
    return machine.directory


def mode(path):
    return path.stat().st_mode & 0o777


def test_files_links_directories_and_modes_are_placed_at_free_names(machine, home):
    line = "mkdir -p a/b empty; echo x >a/b/x; ln -s a/b/x l; chmod 750 a/b/x a"
    placed = machine.trip(line + "; head -c 300000 /dev/zero >large; mkfifo p")
    assert tree(home) == {"a/b/x": "x\n", "l": "-> a/b/x", "large": "\0" * 300000}
    assert (mode(home / "a"), mode(home / "a/b/x")) == (0o750, 0o750)
    assert (home / "empty").is_dir() and not placed.problems
    assert placed.notes == ["p stayed behind: only files and links can come back"]


def test_an_input_is_replaced_only_by_a_task_that_succeeded_with_all_its_inputs(
    machine, home
):
    write(home, a="1", b="1", c="1")
    assert not machine.trip("printf 2 >a", "a").notes
    failed = machine.trip("printf 2 >b; false", "b")
    assert failed.notes == ["b was replaced; the previous version is in b.~1~"]
    assert machine.trip("printf 2 >c", "c", had_everything=False).notes
    assert tree(home) == {"a": "2", "b": "2", "b.~1~": "1", "c": "2", "c.~1~": "1"}


def test_an_unsent_file_is_backed_up_but_an_earlier_result_is_not(machine, home):
    write(home, r="the user's")
    (home / "r").chmod(0o600)
    for text in "12":
        machine.trip(f"printf {text} >r")
    assert tree(home) == {"r": "2", "r.~1~": "the user's"} and mode(home / "r") == 0o600
    write(home, r="edited")
    machine.trip("printf 3 >r")
    assert tree(home) == {"r": "3", "r.~1~": "the user's", "r.~2~": "edited"}


@pytest.mark.parametrize("sent", [["x"], []])
def test_a_local_edit_wins_even_if_it_keeps_size_and_time(machine, home, sent):
    write(home, x="old")
    task, before = machine.add(*sent), (home / "x").stat().st_mtime_ns
    next_tick(home)
    write(home, x="new")
    os.utime(str(home / "x"), ns=(before, before))
    placed = machine.deliver(machine.run(task, "printf task >x"))
    assert tree(home) == {"x": "new", "x.1": "task"}
    assert placed.notes == ["x changed while the task ran; the result is in x.1"]


@pytest.mark.parametrize("before", ["", "first\n"])
def test_equal_appends_are_separate_changes(machine, home, before):
    if before:
        write(home, log=before)
    tasks = [machine.add(*tree(home)) for _ in range(3)]
    notes = [machine.deliver(machine.run(task, "echo x >>log")).notes for task in tasks]
    assert tree(home) == dict.fromkeys(["log", "log.1", "log.2"], before + "x\n")
    assert notes[2] == ["log was written by another task; this result is in log.2"]


def test_tasks_that_only_touch_or_make_caches_do_not_conflict(machine, home):
    write(home, s="script")
    line = "chmod +x s; touch done; mkdir __pycache__; echo $RANDOM >__pycache__/m.pyc"
    for task in [machine.add("s", job="j") for _ in range(3)]:
        assert not machine.deliver(machine.run(task, line)).notes
    assert sorted(tree(home)) == ["__pycache__/m.pyc", "done", "s"]
    assert mode(home / "s") == 0o755


def test_touching_a_file_does_not_make_it_a_result(machine, home):
    write(home, x="precious")
    machine.trip("touch x; false", "x")
    machine.trip("printf new >x")
    assert tree(home) == {"x": "new", "x.~1~": "precious"}


def test_a_retry_replaces_the_leftovers_but_a_failure_keeps_a_good_result(
    machine, home
):
    first, retry = machine.add(task="t"), machine.add(task="t")
    machine.deliver(machine.run(first, "printf half >o; false"))
    machine.deliver(machine.run(retry, "printf whole >o"))
    assert tree(home) == {"o": "whole"}
    machine.trip("printf broken >o; false")
    machine.trip("printf worse >o; false")
    assert tree(home) == {"o": "worse", "o.~1~": "whole"}


def test_tasks_of_a_job_replace_each_other_only_along_after(machine, home):
    one = machine.run(machine.add(job="j"), "printf 1 >x")
    two = machine.run(machine.add(job="j"), "printf 2 >>x", after=[one])
    machine.deliver(one), machine.deliver(two)
    assert tree(home) == {"x": "12"}
    machine.trip("printf 3 >x", "x", job="j")
    assert tree(home) == {"x": "12", "x.1": "3"}


def test_removals_are_reported_and_carried_out_only_by_mirror(machine, home):
    write(home, a="a", d__b="b", e="e")
    placed = machine.trip("mv a z; rm -r d", "a", "d/b")
    assert sorted(tree(home)) == ["a", "d/b", "e", "z"]
    assert placed.not_removed == ["a", "d"]
    assert "not removed" in machine.trip("rm a; false", "a", mirror=True).notes[0]
    task = machine.add("a", "d/b", "e", mirror=True)
    write(home, e="edited")
    placed = machine.deliver(machine.run(task, "rm -r a d e"))
    assert sorted(os.listdir(str(home))) == ["e", "z"]
    assert placed.notes == ["e was not removed here: it has changed"]


def test_a_directory_becomes_writable_before_its_new_files_are_written(
    machine, home, monkeypatch
):
    write(home, d__a="1")
    (home / "d").chmod(0o555)
    ended = machine.run(machine.add("d/a"), "chmod 750 d; echo 2 >d/b")
    modes = []
    monkeypatch.setattr(staging, "write_all", lambda *_: modes.append(mode(home / "d")))
    machine.deliver(ended)
    assert modes == [0o750] and mode(home / "d") == 0o750


def test_a_name_can_change_its_kind(machine, home):
    write(home, f="file", d__x="x", taken="mine")
    line = "rm -r f d; mkdir f taken; echo 1 >f/a; echo 2 >d; echo 3 >taken/a"
    assert len(machine.trip(line, "f", "d/x").notes) == 3
    assert tree(home) == {
        **{"f/a": "1\n", "f.~1~": "file", "d/x": "x", "d.1": "2\n"},
        **{"taken": "mine", "taken.1/a": "3\n"},
    }


def test_results_follow_the_users_links_as_local_writes_do(machine, home):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other:
        (home / "out").symlink_to(other)
        write(home, real="old")
        (home / "alias").symlink_to("real")
        (home / "edited").symlink_to("real")
        machine.trip("sed -i s/old/new/ edited", "edited", "real")
        machine.trip("mkdir out; printf 1 >out/a; printf 2 >alias")
        assert tree(Path(other)) == {"a": "1"}
    found = tree(home)
    assert (found["alias"], found["real"], found["edited"]) == ("-> real", "2", "new")


def test_a_link_to_an_absolute_path_in_the_workspace_works_after_delivery(
    machine, home
):
    machine.trip('mkdir d; echo 1 >a; ln -s "$PWD/a" d/l; ln -s /etc/passwd other')
    assert tree(home) == {"a": "1\n", "d/l": "-> ../a", "other": "-> /etc/passwd"}


def test_new_files_get_local_times_in_order_and_an_explicit_time_is_kept(machine, home):
    line = "echo >z; sleep 0.02; echo >a; touch -d 2001-02-03 old"
    ended = machine.run(machine.add(), line)
    an_hour = 3600 * 10**9
    for path in "az":  # The worker's clock is ahead.
        entry = ended.manifest.entries[path]
        ended.manifest.entries[path] = entry._replace(time_ns=entry.time_ns + an_hour)
    machine.deliver(ended)
    times = {name: (home / name).stat().st_mtime_ns for name in tree(home)}
    assert times["old"] == 981158400 * 10**9
    assert ended.origin.added_ns < times["z"] < times["a"] < time.time_ns()


def test_the_program_is_never_overwritten(machine):
    machine.directory = machine.program
    write(machine.program, **{"net.py": "old", "roles__x.py": "old", "mine.py": "old"})
    machine.trip("sed -i s/old/new/ *.py */*.py", *tree(machine.program))
    assert tree(machine.program) == {
        **{"net.py": "old", "net.py.1": "new", "mine.py": "new"},
        **{"roles/x.py": "old", "roles/x.py.1": "new"},
    }


def test_get_overwrites_nothing_and_copies_nothing_twice(machine, home):
    write(home, a="1", gone="1")
    ended = machine.run(machine.add("a", "gone", mirror=True), "printf 2 >a; mv gone b")
    notes = [machine.deliver(ended, overwrite=False).notes for _ in range(2)]
    assert tree(home) == {"a": "1", "a.1": "2", "b": "1", "gone": "1"}
    assert notes == [["a exists; the result is in a.1"], []]


def test_results_that_match_nothing_are_reported(machine, home):
    ended = machine.run(
        machine.add(), "mkdir q; touch a.o b.png q/c", results=["*.jpg", "q"]
    )
    notes = machine.deliver(ended).notes
    assert notes == ["--results *.jpg matches nothing that the task wrote"]
    assert list(tree(home)) == ["q/c"]


def test_a_disk_without_modes_times_or_links_still_gets_its_files(
    machine, home, monkeypatch
):
    write(home, a="1", mine="1")
    ended = machine.run(
        machine.add("a"), "printf 2 | tee a mine >new; mkdir d; touch d/x"
    )

    def refuse(*args, **options):
        raise PermissionError(errno.EPERM, "Operation not permitted")

    for name in ("chmod", "utime", "link"):
        monkeypatch.setattr(os, name, refuse)
    assert not machine.deliver(ended).problems
    assert tree(home) == {"a": "2", "mine": "2", "mine.~1~": "1", "new": "2", "d/x": ""}


def test_a_full_disk_is_reported_and_nothing_is_replaced_until_all_fits(
    machine, home, monkeypatch
):
    write(home, a="the only copy")
    ended = machine.run(machine.add("a"), "mv a moved; printf new >a")
    write_all = staging.write_all

    def small_disk(fd, data):
        if len(data) > 5:
            raise OSError(errno.ENOSPC, "No space left on device")
        write_all(fd, data)

    with monkeypatch.context() as patch:
        patch.setattr(staging, "write_all", small_disk)
        assert machine.deliver(ended).problems == ["moved: No space left on device"]
    assert tree(home) == {"a": "the only copy"}
    assert not machine.deliver(ended).problems
    assert tree(home) == {"a": "new", "moved": "the only copy"}


@pytest.mark.parametrize("name", ["x" * 255, "\u00e9" * 127])
def test_a_numbered_name_that_would_be_too_long_is_shortened(machine, home, name):
    write(home, **{name: "mine"})
    tasks = [machine.add(job="j") for _ in range(2)]
    ended = [machine.run(t, f"printf {n} >{name}") for n, t in enumerate(tasks)]
    notes = [make_report(machine.deliver(each).notes, []) for each in ended]
    assert not machine.deliver(ended[1], overwrite=False).notes
    backup, other = (note.rpartition(" ")[2] for note in notes)
    assert tree(home) == {name: "0", backup: "mine", other: "1"}
    assert max(map(len, notes)) <= 500 and (backup + other).isprintable()


def test_a_removal_spares_a_file_that_the_result_has_reached_through_a_link(
    machine, home
):
    write(home, d__x="the only copy")
    (home / "e").symlink_to(home / "d")
    machine.trip("mkdir e; mv d/x e", "d/x", mirror=True)
    assert (home / "d/x").read_text() == "the only copy"


def test_a_damaged_content_changes_none_of_the_users_files(machine, home):
    write(home, a="1")
    ended = machine.run(machine.add("a"), "printf 2 >a; head -c 300000 /dev/zero >z")
    stored = machine.contents.path(ended.manifest.entries["z"].digest)
    Path(stored).write_bytes(b"x" * 300000)
    with pytest.raises(ContentUnavailable):
        machine.deliver(ended)
    assert tree(home) == {"a": "1"}


def test_many_replaced_files_cost_one_sync_and_their_names_one(
    machine, home, monkeypatch
):
    write(home, **{f"f{number}": "a" for number in range(50)})
    ended = machine.run(machine.add(*tree(home)), "sed -i s/a/b/ *")
    syncs = []
    monkeypatch.setattr(syncing, "sync", syncs.append)
    monkeypatch.setattr(syncing, "write_out", lambda path: syncs.append(["all", path]))
    machine.deliver(ended)
    assert set(tree(home).values()) == {"b"}
    assert syncs == [["all", str(home)], str(home)]


def test_a_damaged_journal_is_replaced_and_costs_only_a_backup(machine, home):
    machine.trip("printf 1 >r")
    machine.home.journal.close()
    (machine.state / "delivered.db").write_bytes(b"not a database" * 1000)
    for text in "23":
        machine.trip(f"printf {text} >r")
    assert tree(home) == {"r": "3", "r.~1~": "1"}


def test_a_report_fits_a_record_and_its_removals_can_be_split_off():
    assert make_report([], []) == DELIVERED and split_report(DELIVERED) == ("", "")
    notes = [f"file {number} was replaced; see elsewhere" for number in range(100)]
    report = make_report(notes, ["a", "b", "c", "d"])
    shown, removal = split_report(report)
    assert len(report) < 500 and shown.startswith(notes[0]) and shown.endswith(" more")
    assert removal.startswith("the task removed a, b, c and 1 more")
    assert "--mirror" in removal
    assert split_report(make_report([], ["a"]))[0] == ""
    assert split_report(make_report(notes[:1], [])) == (notes[0], "")
