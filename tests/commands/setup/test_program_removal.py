"""What `leave` removes from the program's folder."""

import fcntl
import os
import sys
import textwrap

import pytest

from commands.setup import leave_remote, remote_home
from commands.setup.program_removal import fingerprints_of, released_fingerprints
from node import program
from node.update.replacing import with_marked_lines, write_file
from tests.support.versions.releases import RELEASES, checkout


@pytest.fixture
def folder(tmp_path, monkeypatch):
    top = tmp_path / "leoronic"
    for module in leave_remote, remote_home:
        monkeypatch.setattr(module, "FOLDER", str(top))
        monkeypatch.setattr(module, "WORK", str(tmp_path / "work"))
    monkeypatch.setattr(remote_home, "BACKUP", str(top / ".leoronic_previous"))
    monkeypatch.setattr(remote_home, "GHOST_LOG", str(top / "log"))
    monkeypatch.setattr(os, "fsync", lambda fd: None)
    return top


def install(folder, source=program.FOLDER):
    for path in program.list_files(str(source)):
        write_file(f"{folder}/{path}", program.read(f"{source}/{path}"))
    write_file(f"{folder}/node/__pycache__/log.cpython-37.pyc", b"")


def leaves(folder):
    """Return the files, links and empty folders."""
    paths = set(folder.rglob("*"))
    return {str(p.relative_to(folder)) for p in paths - {p.parent for p in paths}}


def test_an_unchanged_program_goes_and_its_marked_lines_are_saved(folder):
    install(folder)
    launcher = folder / "leoronic"
    launcher.write_bytes(with_marked_lines(launcher.read_bytes(), b"echo up\n"))
    leave_remote._remove_program()
    assert leaves(folder.parent) == {"work/" + leave_remote.MARKED_LINES_NAME}


def test_a_copy_that_was_interrupted_is_known_as_ours(folder, monkeypatch):
    monkeypatch.setattr(program, "list_files", lambda *_: ["leoronic", "comrade.py"])
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr("node.update.switching.finish", sys.exit)
        remote_home.copy_program(remote_home.BACKUP)
    remote_home.copy_program(remote_home.BACKUP)
    assert (folder / "comrade.py").exists() and not remote_home.is_incomplete()


def test_a_visit_waits_for_one_that_is_still_at_work(folder, monkeypatch):
    earlier, waits = os.open(folder.parent, os.O_RDONLY), []
    fcntl.flock(earlier, fcntl.LOCK_EX)
    monkeypatch.setattr("time.sleep", lambda _: waits.append(os.close(earlier)))
    remote_home.Invitation("", "", [], "").await_turn()
    assert len(waits) == 1


def test_all_that_the_user_has_added_or_edited_stays(folder):
    install(folder)
    files = """conditions.py leoronic docs/upgrading.md node/mine.py thesis/.git/HEAD
        thesis/__pycache__/only.pyc node/__pycache__/notes .leoronic_previous/net.py"""
    for path in map(folder.joinpath, files.split()):
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a") as file:
            file.write("import node.mine\n")
    empty = "thesis/.git/refs/heads thesis/.git/objects docs/figures inbox".split()
    for name in empty:
        (folder / name).mkdir(parents=True)
    for name in "net.py", "node/tls":
        (folder / name).rename(folder.parent / os.path.basename(name))
        (folder / name).symlink_to(folder.parent / os.path.basename(name))
    leave_remote._provide_program()
    leave_remote._remove_program()
    assert leaves(folder) == {*files.split(), *empty, "net.py", "node/tls"}
    assert (folder / "node/tls/openssl.py").exists()


@pytest.mark.slow
def test_of_the_stopped_last_release_only_the_edited_file_stays(folder):
    old = checkout(RELEASES[-1].commit)
    wanted = fingerprints_of(str(old))
    lines = textwrap.fill(" ".join(sorted(wanted)), 120)
    assert wanted == released_fingerprints(), "Put into released_files.txt:\n" + lines
    install(folder, old)
    (folder / "conditions.py").write_text("MINE = 1")
    leave_remote._provide_program()
    (note,) = leave_remote._remove_program()
    (kept,) = map(folder.joinpath, leaves(folder))
    assert kept.read_text() == "MINE = 1" and str(kept.parent) in note
