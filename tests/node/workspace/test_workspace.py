"""A task's files: snapshots, workspaces and their reuse, and earlier results."""

import errno
import mmap
import os
import subprocess
from pathlib import Path

import pytest

from leoronic.shared import file_status
from node.contents.filesystem import OVERFLOW_PREFIX
from node.contents.hashing import digest_of
from node.contents.manifest import LARGE_BYTES, LARGE_FILES_MAX, Kind, Writing
from node.errors import InputError
from node.workspace import snapshot as snapshots
from node.workspace import workspace as workspaces
from node.workspace.result_index import EarlierResult, ResultIndex
from node.workspace.snapshot import Snapshot, store_file
from tests.support.fakes.round_trips import RoundTrips, tree, write

LARGE = "x" * LARGE_BYTES


@pytest.fixture
def machine(tmp_path):
    return RoundTrips(tmp_path)


@pytest.fixture
def home(machine):
    return machine.directory


def built(machine, layers, workspace=None):
    workspace = workspace or machine.workspace()
    workspace.build(machine.layout(layers), bool)
    return workspace


def changed(workspace, line):
    subprocess.run(["bash", "-c", line], cwd=workspace.path, check=True)
    return workspace.changes()


def paths(changes):
    return {entry.path: entry.kind for entry in changes.entries}


# --- snapshots ------------------------------------------------------------------------


def test_a_workspace_mirrors_names_modes_times_and_links(machine, home):
    odd = ["-rf", "$(id)", "new\nline", "\u00e9", os.fsdecode(b"bytes \xff")]
    write(home, d__e__x="x", large=LARGE, empty="", **dict.fromkeys(odd, "odd"))
    (home / "link").symlink_to("d/e/x")
    (home / "d/e/x").chmod(0o751)
    os.utime(str(home / "d/e"), ns=(1, 1234567890123456789))
    workspace = built(machine, machine.add(*tree(home)).layers)
    assert tree(workspace.path) == tree(home)
    for path in home.rglob("*"):
        copy, original = (
            Path(workspace.path, path.relative_to(home)).lstat(),
            path.lstat(),
        )
        assert (copy.st_mode, copy.st_mtime_ns) == (
            original.st_mode,
            original.st_mtime_ns,
        )
    assert workspace.changes().entries == []


def test_tasks_share_bundles_but_see_only_their_own_files_each_read_once(
    machine, home, monkeypatch
):
    write(home, script="s", scene=LARGE, **{f"in__{n}": str(n) for n in range(600)})
    reads, read = [], snapshots.unchanging_pieces
    monkeypatch.setattr(
        snapshots, "unchanging_pieces", lambda p: reads.append(p) or read(p)
    )
    own = [[f"in/{n}", "in/0", "scene"] for n in range(600)] + [[], []]
    inputs = Snapshot(machine.contents, str(home)).take(["script"], own)
    assert len(reads) == len(set(reads)) == 602
    assert (
        len(os.listdir(machine.contents.path(""))) == 5
    )  # script, scene, three bundles
    assert inputs[-1] is inputs[-2]
    expected = {"script": "s", "scene": LARGE, "in/0": "0", "in/599": "599"}
    assert tree(built(machine, inputs[599].layers).path) == expected
    for file in inputs[599].files:
        assert os.path.getsize(machine.contents.path(file.digest)) == file.size


def test_a_record_stays_small_however_many_files_a_task_has(machine, home, monkeypatch):
    monkeypatch.setattr("node.contents.manifest.LARGE_BYTES", 10)
    monkeypatch.setattr(os, "fsync", lambda fd: None)
    write(home, **{f"f{n}": f"{n:10}" for n in range(LARGE_FILES_MAX + 50)})
    (inputs,) = Snapshot(machine.contents, str(home)).take([], [list(tree(home))])
    assert len(inputs.files) <= LARGE_FILES_MAX + 1 and not inputs.layers[0].only
    assert tree(built(machine, inputs.layers).path) == tree(home)


def test_links_that_are_followed_or_lead_to_inputs_arrive_as_their_targets(
    machine, home
):
    write(machine.top, outside__x="x")
    (home / "data").symlink_to(machine.top / "outside")
    (home / "file").symlink_to(machine.top / "outside/x")
    snapshot = Snapshot(machine.contents, str(home), follow={"file"})
    (inputs,) = snapshot.take(["data", "data/x", "file"], [[]])
    assert tree(built(machine, inputs.layers).path) == {"data/x": "x", "file": "x"}


@pytest.mark.parametrize("text", ["small", LARGE], ids=["small", "large"])
def test_an_input_that_changes_while_it_is_read_is_refused(
    machine, home, monkeypatch, text
):
    write(home, log=text, other="fine")
    read = os.read

    def racing(fd, size):
        if os.readlink(f"/proc/self/fd/{fd}").endswith("log"):
            with open(str(home / "log"), "a") as log:
                log.write("more")
        return read(fd, size)

    monkeypatch.setattr(os, "read", racing)
    with pytest.raises(InputError, match="changed while it was read: 'log'"):
        machine.add("log")
    with pytest.raises(InputError, match="changed while it was read"):
        store_file(machine.contents, str(home / "log"), "log")
    assert not os.listdir(machine.contents.path(""))
    snapshot = Snapshot(machine.contents, str(home), optional={"log", "gone"})
    (inputs,) = snapshot.take([], [["log", "gone", "other"]])
    assert snapshot.skipped.keys() == {"log", "gone"}
    assert tree(built(machine, inputs.layers).path) == {"other": "fine"}


def test_a_step_does_without_a_file_that_is_removed_during_its_add(machine, home):
    write(home, early="1", late="2", other="3")
    snapshot = Snapshot(machine.contents, str(home))
    snapshot.is_step = True
    (home / "early").unlink()
    snapshot.sizes([["early", "late", "other"]])
    (home / "late").unlink()
    (inputs,) = snapshot.take(["early", "late", "other"], [[]])
    assert tree(built(machine, inputs.layers).path) == {"other": "3"}


@pytest.mark.parametrize("path", ["none", "fifo", "../x", "/etc/passwd", "file/x"])
def test_a_path_that_cannot_be_sent_is_refused_by_name(machine, home, path):
    os.mkfifo(str(home / "fifo"))
    write(home, file="")
    with pytest.raises(InputError) as refusal:
        machine.add(path)
    assert refusal.value.filename == path


# --- finding changes ------------------------------------------------------------------

HIDDEN_EDIT = (
    "touch -r a t; printf 2 | dd of=a conv=notrunc status=none; touch -r t a; rm t"
)


@pytest.mark.parametrize("text", ["1", LARGE * 10], ids=["small", "large"])
def test_an_edit_that_keeps_size_and_time_is_found(machine, home, text):
    write(home, a=text, b=text)
    workspace = built(machine, machine.add("a", "b").layers)
    assert paths(changed(workspace, HIDDEN_EDIT)) == {"a": Kind.FILE}


def test_on_a_disk_with_coarse_times_contents_are_compared(machine, home, monkeypatch):
    def coarse(status):
        return file_status.signature(status)._replace(changed_ns=10**9)

    monkeypatch.setattr(workspaces, "signature", coarse)
    write(home, a="1", b="1")
    ended = machine.run(machine.add("a", "b"), HIDDEN_EDIT)
    assert list(ended.manifest.entries) == ["a"]
    assert not machine.deliver(ended).notes and tree(home) == {"a": "2", "b": "1"}


def test_a_workspace_is_removed_whatever_the_task_did_to_it(machine, home):
    write(home, a="1")
    deep = "for i in {1..50}; do mkdir %s; cd $_; done" % ("d" * 100)
    ended = machine.run(
        machine.add("a"), f"mkdir x; echo 1 >x/y; chmod 0 x/y x; {deep}"
    )
    assert ended.manifest.entries["x/y"].size == 2 and ended.manifest.problems
    ended = machine.run(machine.add("a"), 'rm -r "$PWD"')
    assert ended.manifest.entries["a"].kind is Kind.REMOVED
    assert not os.listdir(str(machine.work))


def test_a_result_that_the_state_disk_cannot_hold_stays_on_the_working_disk(
    machine, home, monkeypatch
):
    def full(pieces, size):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(machine.contents, "keep", full)
    line = "seq 100000 >large; ln large linked; seq 30000 >inline"
    machine.deliver(machine.run(machine.add(), line))
    assert tree(home)["linked"].endswith("\n100000\n") and len(tree(home)) == 3
    kept = os.listdir(str(machine.work))
    assert len(kept) == 2 and all(name.startswith(OVERFLOW_PREFIX) for name in kept)


# --- reuse ----------------------------------------------------------------------------


def test_a_shared_input_is_copied_again_only_after_a_task_changed_it(
    machine, home, monkeypatch
):
    write(home, a=LARGE, d__1="1", d__2="2")
    first, second = Snapshot(machine.contents, str(home)).take(
        ["a"], [["d/1"], ["d/2"]]
    )
    copies, copy = [], workspaces.copy_content
    monkeypatch.setattr(workspaces, "copy_content", lambda *a: copies.append(copy(*a)))
    workspace = built(machine, first.layers)
    lines = {"mkdir -p x/y; touch x/y/z d/3": 1, HIDDEN_EDIT: 2, "chmod 700 a": 3}
    lines.update({"ln a ../elsewhere": 4, "rm a": 5, "cat a >/dev/null": 5})
    for line, expected in lines.items():
        assert workspace.tidy(changed(workspace, line))
        built(machine, second.layers, workspace)
        assert tree(workspace.path) == {"a": LARGE, "d/2": "2"}, line
        assert sorted(os.listdir(workspace.path)) == ["a", "d"]
        assert len(copies) == expected, line


def test_a_workspace_that_was_disturbed_while_idle_is_built_again(machine, home):
    write(home, a="1", b="2")
    layers = machine.add("a", "b").layers
    workspace = built(machine, layers)
    for line in ("echo x >a", "rm b"):
        assert workspace.tidy(workspace.changes())
        subprocess.run(["bash", "-c", line], cwd=workspace.path, check=True)
        assert tree(built(machine, layers, workspace).path) == tree(home)


# --- earlier results ------------------------------------------------------------------

LIST = "find . -mindepth 1 | cut -c3- | sort | xargs"


@pytest.mark.parametrize(
    "named, expected",
    [
        ([], "a b.txt out out/c out/d.txt"),
        (["unrelated"], "a b.txt out out/c out/d.txt"),
        (["a"], "a"),
        (["*.txt"], "b.txt"),
        (["out"], "out out/c out/d.txt"),
        (["a", "out/new"], "a out"),
        (["o*/*.txt"], "out out/d.txt"),
    ],
)
def test_a_task_receives_the_results_that_it_names_or_else_all(
    machine, named, expected
):
    one = machine.run(machine.add(), "mkdir out; touch a b.txt out/c out/d.txt")
    assert machine.run(machine.add(), LIST, [one], named).printed == expected + "\n"


def test_results_supersede_inputs_and_each_other_in_order(machine, home):
    write(home, mid="yesterday", gone="x", other="old")
    one = machine.run(machine.add("gone"), "printf 1 >mid; printf new >other; rm gone")
    two = machine.run(machine.add(), "printf 2 >>mid", [one])
    three = machine.run(machine.add(*tree(home)), "cat *", [one, two], ["mid"])
    assert three.printed == "12new" and not three.manifest.notes


def test_an_input_that_the_user_edited_after_the_result_wins(machine, home):
    one = machine.run(machine.add(), "printf 1 | tee a >b")
    two = machine.run(machine.add(), "printf 2 | tee a >b", [one])
    write(home, a="edited", b="1")  # Only the first task's b was delivered.
    layout = machine.layout(machine.add("a", "b").layers)
    results = ResultIndex([EarlierResult(e.manifest, 0) for e in (one, two)])
    layout.add_results(results, [], added_ns=2**62)
    workspace = machine.workspace()
    workspace.build(layout, bool)
    assert tree(workspace.path) == {"a": "edited", "b": "2"}


@pytest.mark.parametrize(
    "delivered, conflicts",
    [("", ["log"]), ("13", ["log"]), ("3", ["log"]), ("213", []), ("213edit", [])],
)
def test_an_input_with_only_some_appends_is_no_edit(
    machine, home, delivered, conflicts
):
    write(home, log="old")
    runs = [machine.run(machine.add("log"), f"printf {n} >>log") for n in "123"]
    for entries in (run.manifest.entries for run in runs):
        entries["log"] = entries["log"]._replace(writing=Writing.APPEND, added_from=3)
    write(home, log="old" + delivered)
    layout = machine.layout(machine.add("log").layers)
    results = ResultIndex([EarlierResult(run.manifest, 0) for run in runs])
    layout.add_results(results, [], added_ns=2**62)
    assert layout.conflicts == conflicts


def test_a_change_that_leaves_the_status_alone_is_stored(machine):
    path = machine.state / "mapped"
    path.write_bytes(bytes(3 << 20))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        for byte in (1, 1, 2):  # Only the first write to a page sets the time.
            mapped[-1] = byte
            stored = store_file(machine.contents, str(path), "mapped")
            assert stored.digest == digest_of(mapped[:])
