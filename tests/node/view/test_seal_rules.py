"""The rules for a sealed copy's files and memory, without any seccomp filter."""

import os
import subprocess
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from node.running import memory_guard
from node.running.interfaces import SlotBinding
from node.view.seal.path_rules import Breach, PathRules, SealPlan

WRITE = os.O_WRONLY | os.O_CREAT


@pytest.fixture
def opens(tmp_path):
    """Return a function that says why a file may not be opened, or ''."""
    top = tmp_path.resolve()
    for name in "work/state", "work2", "nas/films", "tmp":
        (top / name).mkdir(parents=True)
    for name in "nas/films/in", "nas/films/out", "work2/old":
        (top / name).touch()
    for name, target in {
        "up": "../work2",
        "dangling": "../new",
        "loop": "loop",
    }.items():
        (top / "work" / name).symlink_to(target)
    places = f"{top}/work", str(top), f"{top}/work/state"
    lists = [f"{top}/nas/films/in", f"{top}/moved"], [], [], [f"{top}/nas"]
    rules = PathRules(
        SealPlan(*places, time.time_ns(), *lists, True, True), f"{top}/tmp", []
    )

    def opens(path, flags, mode=0o666):
        try:
            target = rules.resolve(os.getpid(), os.path.join(top, "work", path))
            rules.open(target, flags, mode)
        except Breach as breach:
            return str(breach)
        return ""

    return opens


@pytest.mark.parametrize(
    "path", ["up/old", "up/../new", "dangling", "loop", "state/x", "../nas/films/in"]
)
def test_no_spelling_of_a_path_lets_a_write_out(opens, path):
    assert opens(path, WRITE)


@pytest.mark.parametrize(
    "path", ["a b\n\udcff", "up/../work/x", "../tmp/x", "/dev/null", "up/missing/x"]
)
def test_a_write_may_stay_inside_or_fail_anyway(opens, path):
    assert not opens(path, WRITE)


def test_on_a_file_server_only_named_inputs_may_be_seen(opens):
    assert not opens("../nas/films/in", os.O_RDONLY)
    for name in "out", "missing":
        assert "other machines can change" in opens(f"../nas/films/{name}", os.O_RDONLY)


def test_a_file_that_the_original_may_have_removed_is_not_just_missing(opens, tmp_path):
    assert not opens("up/missing", os.O_RDONLY)
    assert "has changed" in opens("../moved", os.O_RDONLY)
    time.sleep(0.05)  # The times of files lag behind the clock.
    (tmp_path / "work2/old").unlink()
    assert "has changed" in opens("up/old", os.O_RDONLY)


def test_tmpdir_may_have_temporary_files_but_no_locks(opens):
    assert not opens("../tmp/a", WRITE | os.O_EXCL, 0o600)
    assert "as a lock" in opens("../tmp/b", WRITE | os.O_EXCL)
    assert not opens("../tmp/c", os.O_RDONLY)
    assert "as a lock" in opens("../tmp/c", WRITE)
    assert "it writes to" in opens("/dev/shm/fixed name", WRITE | os.O_EXCL, 0o600)


def test_only_the_settings_of_its_own_processes_may_be_written(opens, tmp_path):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as own:
        for name in "coredump_filter", f"task/{own.pid}/comm":
            assert not opens(f"/proc/{own.pid}/{name}", os.O_RDWR)
        outside = f"/proc/{own.pid}/root{tmp_path}/work2/old"
        assert "it writes to" in opens(outside, os.O_RDWR)
    assert "it writes to" in opens(f"/proc/{os.getpid()}/coredump_filter", os.O_RDWR)


def test_a_device_may_not_even_be_read(opens):
    assert "it uses /dev/" in opens("/dev/ptmx", os.O_RDONLY)


def test_a_copy_is_the_first_to_go_when_memory_is_short():
    slots = (SimpleNamespace(binding=SlotBinding(is_sealed=b)) for b in (False, True))
    task, copy = (Mock(slot=slot) for slot in slots)
    assert memory_guard._end_largest([task, copy])
    assert copy.abort.called and not task.method_calls
