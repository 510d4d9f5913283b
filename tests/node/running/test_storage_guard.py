"""What counts as evidence that a disk was full."""

import errno
import os
from types import SimpleNamespace

import pytest

from node.futures import spawn
from node.loop import Loop
from node.running import storage_guard
from node.running.storage_guard import RoomLog, StorageGuard


@pytest.mark.parametrize(
    "samples_mb, is_doubtful, is_full",
    [
        ((100, 5, 100), False, True),
        ((100, 30, 100), False, False),
        ((100, 30, 100), True, True),
        ((100, 99), True, False),
        ((1000, 100), True, False),
        ((5, 4), False, False),
        ((5, 0), False, True),
        ((), True, False),
    ],
)
def test_the_samples_decide_and_a_doubt_lowers_the_bar(
    samples_mb, is_doubtful, is_full
):
    log = RoomLog()
    for free in samples_mb:
        log.bytes.note(free << 20)
    assert log.was_full(is_doubtful) == is_full


@pytest.mark.parametrize(
    "samples_mb, is_doubtful, is_full",
    [((100, 5, 100), False, True), ((0, 0), False, False), ((0, 0), True, True)],
)
def test_a_temporary_disk_counts_if_it_fills_up(samples_mb, is_doubtful, is_full):
    log = RoomLog()
    for free in samples_mb:
        log.temporary.note(free << 20)
    assert log.was_full(is_doubtful) == is_full


@pytest.mark.parametrize("number", [errno.EDQUOT, errno.EACCES])
def test_a_trial_write_finds_a_quota(tmp_path, monkeypatch, number):
    def refuse(*_):
        raise OSError(number, os.strerror(number))

    async def examine():
        await StorageGuard(loop, str(tmp_path), "/tmp").examine(log, is_doubtful=False)
        loop.is_over = True

    monkeypatch.setattr(storage_guard, "open", refuse, raising=False)
    loop, log = Loop(lambda: None, pytest.fail), RoomLog()
    spawn(examine())
    loop.run()
    assert log.was_full(False) == (number == errno.EDQUOT)
    assert (log.bytes_too_few(False) == 0) == (number == errno.EDQUOT)


def test_the_trial_write_does_not_follow_a_link(tmp_path):
    (tmp_path / "mine").write_text("mine")
    guard = StorageGuard(SimpleNamespace(thread=object), str(tmp_path), "/tmp")
    os.symlink("mine", guard._trial)
    guard._examine(RoomLog(), True)
    assert {p.name: p.read_text() for p in tmp_path.iterdir()} == {"mine": "mine"}
