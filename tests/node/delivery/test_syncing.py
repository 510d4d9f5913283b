"""Results are on the disk before they count as delivered, and share their syncs."""

import errno
import os

import pytest

from node.delivery.directory_thread import BatchedDelivery, run_batch
from node.delivery.placing import ResultPlacement
from node.delivery.staging import Staging
from tests.support.fakes.round_trips import RoundTrips, tree, write


def batched(machine, line, *paths, **origin):
    def steps():
        placement = ResultPlacement(machine.home, top, *ended[:2], True)
        with Staging(ended.origin.run, None) as staging:
            yield from placement.steps(staging)

    ended, top = (
        machine.run(machine.add(*paths, **origin), line),
        str(machine.directory),
    )
    return BatchedDelivery(ended.origin.run, steps())


def test_contents_are_synced_before_their_names_and_each_folder_once(
    tmp_path, monkeypatch
):
    machine, synced = RoundTrips(tmp_path), []
    home = machine.directory
    write(home, old__x="")
    batch = [batched(machine, f"mkdir -p d/e; echo >d/e/{n}") for n in range(3)]
    batch.append(batched(machine, "rm old/x", "old/x", mirror=True))

    def fsync(fd):
        synced.append((os.fstat(fd).st_ino, len(list(home.glob("d/e/[0-9]")))))

    monkeypatch.setattr(os, "fsync", fsync)
    run_batch(batch)
    files = [((home / f"d/e/{n}").stat().st_ino, 0) for n in range(3)]
    folders = [((home / name).stat().st_ino, 3) for name in ("", "d", "d/e", "old")]
    assert sorted(synced) == sorted(files + folders)


def test_a_sync_that_fails_fails_the_delivery_and_replaces_nothing(
    tmp_path, monkeypatch
):
    def fsync(fd):
        raise OSError(errno.EIO, "broken")

    machine = RoundTrips(tmp_path)
    write(machine.directory, a="old")
    batch = [batched(machine, "echo >a", "a"), batched(machine, "echo >b")]
    monkeypatch.setattr(os, "fsync", fsync)
    run_batch(batch)
    for delivery in batch:
        with pytest.raises(OSError, match="broken"):
            delivery.outcome()
    assert tree(machine.directory) == {"a": "old"}
