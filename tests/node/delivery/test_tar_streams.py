"""Packing and unpacking the tar streams of leoronic_get_all_files and send_file."""

import errno
import json
import os
import stat
import subprocess

import pytest

from node.contents.filesystem import PART_PREFIX
from node.contents.protected import PROGRAM_NAMES, Protected
from node.delivery.tar_reader import SENT, Unpacker
from node.delivery.tar_writer import COLLECTED, pack_directory, pack_file
from node.disk import PIECE_BYTES
from tests.support import requires
from tests.support.fakes.round_trips import write
from tests.support.helpers import CHECKOUT
from tests.support.samples.sample_trees import fill, tree

UNPROTECTED = Protected("/no/program", "/no/state", [])


@pytest.fixture
def top(tmp_path):
    (tmp_path / "top").mkdir()
    return tmp_path / "top"


@pytest.fixture
def dest(tmp_path):
    return tmp_path / "a" / "b"


def copy(top, dest, protected=UNPROTECTED):
    """Collect a directory, in pieces that ignore the blocks of the archive."""
    unpacker = Unpacker(str(dest), COLLECTED, protected)
    data = b"".join(pack_directory(str(top), json.loads(unpacker.known()), protected))
    unpacker.take(data[at : at + 777] for at in range(0, len(data), 777))
    return unpacker


def test_a_copy_is_equal_and_only_changed_files_are_sent_again(top, dest):
    fill(top)
    assert copy(top, dest).new_files == 9 and tree(dest) == tree(top)
    assert stat.S_IMODE(dest.stat().st_mode) == 0o755  # whatever the umask
    assert copy(top, dest).new_files == 0
    (top / "-rf").write_text("grown more")
    (dest / "$(id)").unlink()
    found = copy(top, dest)
    assert (found.files, found.new_files, found.new_bytes) == (9, 2, 13)
    assert (found.missing, found.backups, tree(dest)) == ([], [], tree(top))


def test_a_damaged_stream_is_refused(top, dest):
    fill(top)
    data = b"".join(pack_directory(str(top), {}, UNPROTECTED))
    for damaged in (data[:1000], b"x" + data[1:], data[:2048] + b"x" + data[2049:]):
        with pytest.raises(OSError, match="the files are damaged"):
            Unpacker(str(dest), COLLECTED, UNPROTECTED).take([damaged])


def test_the_users_edits_and_new_files_in_a_copy_are_kept(top, dest, tmp_path):
    fill(top)
    (dest / "nothing").mkdir(parents=True)
    (dest / "-rf").write_text("mine")
    (tmp_path / "outside").mkdir()
    (dest / "sub dir").symlink_to(tmp_path / "outside")
    assert copy(top, dest).backups == ["-rf.~1~"]
    (dest / "-rf").write_text("mine, too")
    found = copy(top, dest)
    texts = [(dest / name).read_text() for name in ("-rf", "-rf.~1~", "-rf.~2~")]
    assert texts == ["odd", "mine", "mine, too"]
    assert not os.listdir(str(tmp_path / "outside"))
    missing = sorted(text.partition(":")[0] for text in found.missing)
    assert missing == ["nothing", "sub dir/deeper", "sub dir/deeper/x.txt"]


def test_secrets_the_program_earlier_copies_and_special_files_are_left_out(top, dest):
    private = "cookie .leoronic_cookie comrade.py .git__x state__x roles__x copy__x"
    private += " sub__.leoronic_cookie sub__.leoronic__x copy__" + COLLECTED
    write(top, **dict.fromkeys(f"{private} train.py sub__.env sub__docs".split(), ""))
    (top / "link").symlink_to("/etc")
    os.mkfifo(str(top / "pipe"))
    found = copy(
        top, dest, Protected(str(top), str(top / "state"), [str(top / "cookie")])
    )
    assert sorted(tree(dest)) == ["sub", "sub/.env", "sub/docs", "train.py"]
    assert found.left_out == ["link: it is a link", "pipe: it is not a regular file"]
    assert found.missing == []


def test_the_hidden_names_of_a_home_directory_are_left_out(top, dest, monkeypatch):
    monkeypatch.setenv("HOME", str(top / "ann"))
    write(top, **dict.fromkeys([".a", "ann__.ssh__key", "ann__work__.b"], ""))
    copy(top, dest, Protected("/no/program", "/no/state", []))
    assert sorted(tree(dest)) == [".a", "ann", "ann/work", "ann/work/.b"]


def test_every_name_in_the_programs_folder_is_protected():
    requires.history()
    git = ["git", "-c", "safe.directory=*", "-C", str(CHECKOUT), "ls-files"]
    paths = subprocess.check_output(git).decode().splitlines()
    names = {path.partition("/")[0] for path in paths if not path.startswith(".")}
    assert names <= PROGRAM_NAMES


def test_the_programs_own_files_are_never_overwritten(top, tmp_path):
    write(top, **{"net.py": "old", "mine.py": "old"})
    write(tmp_path, new="new")
    unpacker = Unpacker(str(top), SENT, Protected(str(top), "/no/state", []))
    for name in ("net.py", "mine.py"):
        unpacker.take(pack_file(str(tmp_path / "new"), name))
    assert unpacker.missing == ["net.py: it would replace a part of Leoronic"]
    found = {name: details[2] for name, details in tree(top).items()}
    assert found == {"net.py": b"old", "mine.py": b"new", "mine.py.~1~": b"old"}


def test_a_sent_file_replaces_another_without_leaving_the_name_free(
    top, tmp_path, monkeypatch
):
    write(top, data="old")
    write(tmp_path, data="new")
    readings, replace = [], os.replace

    def read_and_replace(source, destination):
        readings.append((top / "data").read_text())
        replace(source, destination)

    monkeypatch.setattr(os, "replace", read_and_replace)
    Unpacker(str(top), SENT, UNPROTECTED).take(
        pack_file(str(tmp_path / "data"), "data")
    )
    assert readings == ["old"] and (top / "data").read_text() == "new"


@pytest.mark.parametrize("has_links", [True, False])
def test_a_backup_never_replaces_a_file_that_has_just_taken_its_name(
    top, dest, monkeypatch, has_links
):
    write(top, a="new")
    write(dest, a="old")
    link = os.link

    def link_after_a_rival(source, destination, **options):
        if destination.endswith(".~1~"):
            write(dest, **{"a.~1~": "rival"})
        elif not has_links:
            raise PermissionError(errno.EPERM, "Operation not permitted")
        link(source, destination, **options)

    monkeypatch.setattr(os, "link", link_after_a_rival)
    assert copy(top, dest).backups == ["a.~2~"]
    found = {name: details[2] for name, details in tree(dest).items()}
    assert found == {"a": b"new", "a.~1~": b"rival", "a.~2~": b"old"}


def test_a_ledger_truncated_by_a_power_cut_does_not_stop_later_collections(top, dest):
    write(top, a="a")
    write(dest, **{COLLECTED: '["b", 1'})
    assert [copy(top, dest).new_files for _ in range(2)] == [1, 0]


def test_concurrent_collections_into_one_folder_do_not_interfere(top, dest):
    write(top, a="a" * 3000000, b="b" * 3000000)
    pieces = list(pack_directory(str(top), {}, UNPROTECTED))

    def interrupted():
        yield from pieces[:7]
        copy(top, dest)
        yield from pieces[7:]

    Unpacker(str(dest), COLLECTED, UNPROTECTED).take(interrupted())
    assert tree(dest) == tree(top)


@pytest.mark.parametrize("path", ["../x", "/x", "a/../../x", "", ".", "a//x"])
def test_nothing_is_written_outside_the_target(top, tmp_path, path):
    write(tmp_path, file="x")
    unpacker = Unpacker(str(top), SENT, UNPROTECTED)
    unpacker.take(pack_file(str(tmp_path / "file"), path))
    assert len(unpacker.missing) == 1
    assert sorted(name.name for name in tmp_path.rglob("*")) == [SENT, "file", "top"]


def test_a_file_that_changes_while_it_is_read_or_breaks_off_is_not_placed(
    top, tmp_path
):
    path = tmp_path / "file"
    path.write_bytes(bytes(3 * PIECE_BYTES))
    unpacker = Unpacker(str(top), SENT, UNPROTECTED)

    def interrupted(then):
        pieces = pack_file(str(path), "file")
        yield next(pieces) + next(pieces)
        names = [name[: len(PART_PREFIX)] for name in sorted(os.listdir(top))]
        assert names == [PART_PREFIX, SENT]
        then()
        yield from pieces

    with pytest.raises(OSError, match="No such file"):
        unpacker.take(interrupted((top / "none").read_bytes))
    assert os.listdir(str(top)) == [SENT]
    unpacker.take(interrupted(lambda: path.write_text("shorter")))
    assert unpacker.missing == ["file: it changed while it was read"]
    assert os.listdir(str(top)) == [SENT]


def test_a_file_that_goes_stale_while_it_is_read_does_not_affect_the_others(top, dest):
    write(top, a="a", b="b", c="c")
    is_stale, fstat = iter([0, 0, 0, 1]), os.fstat
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fstat", lambda fd: fstat(-next(is_stale, 0) or fd))
        pieces = list(pack_directory(str(top), {}, UNPROTECTED))
    unpacker = Unpacker(str(dest), COLLECTED, UNPROTECTED)
    unpacker.take(pieces)
    assert sorted(tree(dest)) == ["a", "c"] and len(unpacker.missing) == 1
