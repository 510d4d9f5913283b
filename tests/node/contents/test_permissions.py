"""No delivered file can be used by more people than after a local command."""

import os
import subprocess

import pytest

from node.delivery import staging
from tests.support import requires
from tests.support.fakes.round_trips import RoundTrips, write

PRIVATE_GROUP, STRANGER = 54321, 54322
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for other groups")


@pytest.fixture
def machine(tmp_path):
    umask = os.umask(0o022)
    yield RoundTrips(tmp_path)
    os.umask(umask)


@pytest.fixture
def home(machine):
    return machine.directory


def mode(path):
    return path.stat().st_mode & 0o7777


def set_acl(path, *words):
    requires.programs("setfacl")
    if subprocess.call(["setfacl", *words, str(path)]):
        pytest.skip("this file system has no ACLs")


def rights(path):
    requires.programs("getfacl")
    words = ["getfacl", "--numeric", "--absolute-names", str(path)]
    return subprocess.check_output(words, text=True).splitlines()[1:]


def with_private_group(path):
    os.chown(str(path), STRANGER, PRIVATE_GROUP)
    path.chmod(0o640)


def with_acl(path):
    path.chmod(0o600)
    set_acl(path, "-m", f"u:{STRANGER}:rw")


def with_denial(path):
    set_acl(path, "-m", f"u:{STRANGER}:-")


RESTRICTIONS = [pytest.param(with_private_group, marks=as_root), with_acl, with_denial]


@pytest.mark.parametrize("restrict", RESTRICTIONS)
@pytest.mark.parametrize("sent", [["f"], []])
@pytest.mark.parametrize("line", ["echo 2 >>f", "echo >>f; sed -i s/1/2/ f; false"])
def test_a_changed_file_keeps_its_owner_group_and_acl(
    machine, home, restrict, sent, line
):
    requires.programs("getfacl")
    write(home, f="1")
    restrict(home / "f")
    before = rights(home / "f")
    machine.trip(line, *sent)
    assert (home / "f").read_text() != "1" and rights(home / "f") == before


@pytest.mark.parametrize("restrict", RESTRICTIONS)
def test_a_copy_without_the_group_or_acl_of_its_original_is_private(
    machine, home, restrict
):
    write(home, f="1")
    restrict(home / "f")
    ended = machine.run(machine.add("f"), "cp -p f copy; gzip -k f; echo 2 >>f")
    machine.deliver(ended)
    machine.deliver(ended, overwrite=False, directory=machine.work)
    assert {mode(home / "copy"), mode(home / "f.gz"), mode(machine.work / "f")} == {
        0o600
    }


@as_root
@pytest.mark.parametrize("line", ["mv secret shared", "sed -i s/1/2/ secret"])
def test_a_file_that_may_have_changed_its_group_becomes_private(machine, home, line):
    write(home, secret="1", shared="2")
    (home / "secret").chmod(0o640)
    with_private_group(home / "shared")
    name = line.split()[-1]
    (note,) = machine.trip(line, "secret", "shared").notes
    assert mode(home / name) == 0o600 and note.startswith(f"{name} got mode 600")


@as_root
@pytest.mark.parametrize(
    "how", ["chmod 640 f; chgrp 54321 f", "setfacl -m u:54322:rw f"]
)
def test_a_file_whose_group_or_acl_the_task_set_becomes_private(machine, home, how):
    set_acl(machine.state, "-m", f"u:{STRANGER}:-")  # Skips without ACLs.
    machine.trip(f"umask 077; echo 1 >f; {how}")
    assert mode(home / "f") == 0o600


@as_root
def test_one_input_of_another_group_does_not_make_results_private(machine, home):
    write(home, f="1")
    (home / "f").chmod(0o664)
    os.chown(str(home), -1, PRIVATE_GROUP)
    home.chmod(0o2775)
    assert not machine.trip("umask 002; wc f >count; mkdir d", "f").notes
    assert (mode(home / "count"), mode(home / "d")) == (0o664, 0o2775)


@as_root
def test_files_of_a_shared_directory_stay_shared(machine, home):
    os.chown(str(home), -1, PRIVATE_GROUP)
    home.chmod(0o2770)
    write(home, f="1")
    (home / "f").chmod(0o660)
    machine.trip("umask 007; sort f >sorted; mkdir d", "f")
    assert (mode(home / "sorted"), mode(home / "d")) == (0o660, 0o2770)


@as_root
def test_a_file_whose_group_cannot_be_kept_becomes_private(machine, home, monkeypatch):
    def refuse(*args):
        raise PermissionError

    write(home, f="1")
    with_private_group(home / "f")
    monkeypatch.setattr(os, "chown", refuse)
    machine.trip("echo 2 >>f", "f")
    assert mode(home / "f") == 0o600


def test_a_default_acl_limits_new_files_and_does_not_open_old_ones(machine, home):
    write(home, old="1")
    (home / "old").chmod(0o640)
    before = rights(home / "old")
    set_acl(home, "-d", "-m", f"u:{STRANGER}:r,g::-,o::-")
    machine.trip("echo 2 | tee -a old new; mkdir d", "old")
    assert (mode(home / "new"), mode(home / "d")) == (0o640, 0o740)
    assert rights(home / "old") == before


def test_a_default_acl_on_the_worker_does_not_override_the_umask(machine, home):
    set_acl(machine.work, "-d", "-m", "g::rwx,o::rwx")
    machine.trip("umask 077; echo 1 >f")
    assert mode(home / "f") == 0o600


def test_a_local_chmod_during_the_task_is_kept(machine, home):
    write(home, f="1", d__x="1")
    ended = machine.run(machine.add("f", "d/x"), "echo 2 >>f; chmod u+x f; chmod g+w d")
    (home / "f").chmod(0o600)
    (home / "d").chmod(0o1750)
    machine.deliver(ended)
    assert (mode(home / "f"), mode(home / "d")) == (0o700, 0o1770)


def test_a_result_beside_a_private_file_is_private(machine, home):
    ended = machine.run(machine.add(), "echo 1 >f")
    write(home, f="2")
    (home / "f").chmod(0o600)
    machine.deliver(ended, overwrite=False)
    assert mode(home / "f.1") == 0o600


@pytest.mark.parametrize("umask", ["000", "027"])
def test_a_file_that_was_not_sent_never_gains_permissions(machine, home, umask):
    write(home, f="1")
    (home / "f").chmod(0o600)
    machine.trip(f"umask {umask}; echo 2 >f")
    assert mode(home / "f") == 0o600


@pytest.mark.parametrize("results", ["*", "x"])
@pytest.mark.parametrize("exists", [False, True])
def test_a_directory_is_private_before_anything_is_written_to_it(
    machine, home, monkeypatch, results, exists
):
    line = "mkdir -m 700 d; echo 1 >d/x"
    ended = machine.run(machine.add(), line, results=[results])
    if exists:
        (home / "d").mkdir()
    modes = []
    monkeypatch.setattr(staging, "write_all", lambda *_: modes.append(mode(home / "d")))
    machine.deliver(ended)
    assert modes == [0o700] and mode(home / "d") == 0o700


def test_results_from_a_private_directory_are_private_wherever_they_go(machine, home):
    write(home, d__x="1")
    (home / "d").chmod(0o700)
    ended = machine.run(machine.add("d/x"), "cp d/x d/y")
    machine.deliver(ended, overwrite=False, directory=machine.work)
    assert mode(machine.work / "d") == 0o700
