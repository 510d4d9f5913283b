"""A result that equals an input does not travel back, and --mirror only renames it."""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import SMALL_LIMIT, Gate, library, stored

SETTINGS_OF_NODES = SMALL_LIMIT
MAP = "mkdir -p done; leoronic_map --no-copy"


def files_in(folder):
    paths = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in paths}


def in_done(files):
    return {"done/" + name: data for name, data in files.items()}


@pytest.mark.parametrize("option", ["", "--no-copy"])
def test_a_move_with_mirror_is_a_rename(caller, option):
    files = library(caller.folder, "ab")
    inodes = [(caller.folder / name).stat().st_ino for name in files]
    caller.check(f"mkdir done; leoronic_map {option} --mirror 'mv {{}} done/' -- a b")
    assert files_in(caller.folder) == in_done(files)
    assert [(caller.folder / name).stat().st_ino for name in in_done(files)] == inodes


@in_ways(Way.FULL, Way.PLAIN)
@pytest.mark.parametrize("verb", ["mv", "cp"])
def test_with_no_remove_it_is_copied_at_home(caller, verb):
    files = library(caller.folder, "ab")
    caller.check(f"{MAP} --no-remove '{verb} {{}} done/' -- a b")
    assert files_in(caller.folder) == {**files, **in_done(files)}
    assert (caller.folder / "a").stat().st_nlink == 1
    assert not set(files.values()) & set(stored(caller.node))


@in_ways(Way.FULL, Way.PLAIN)
def test_an_input_that_was_edited_meanwhile_does_not_stand_for_the_result(caller):
    files, gate = library(caller.folder, "a"), Gate(caller)
    caller.check(
        f"{MAP} --no-wait --name job --mirror 'mv {{}} done/; {gate.line}' -- a"
    )
    gate.await_start()
    caller.check("touch -r a ../time; printf edited 1<>a; touch -r ../time a")
    gate.open()
    assert "a was not removed here" in caller.sh("leoronic_wait job")[2]
    assert files_in(caller.folder) == {
        "a": b"edited" + files["a"][6:],
        **in_done(files),
    }


@in_ways(Way.FULL, Way.LOCAL)
@pytest.mark.parametrize(
    "line, names",
    [
        ("mv {} done/; false", ["a", "done/a"]),
        ("cp -p {} done/b; mv {} done/", ["done/a", "done/b"]),
        ("mv {} done/; chmod 600 done/{}", ["done/a"]),
    ],
)
def test_a_task_that_fails_or_does_more_than_move_has_its_usual_result(
    caller, line, names
):
    data = library(caller.folder, "a")["a"]
    code = caller.sh(f"{MAP} --mirror '{line}' -- a")[0]
    assert code == ("false" in line)
    assert files_in(caller.folder) == dict.fromkeys(names, data)
    status = (caller.folder / "done/a").stat()
    assert status.st_nlink == 1 and (status.st_mode & 0o777 == 0o600) == ("600" in line)
