"""An error while an SMB server restarts is not the fault of a file (D25)."""

import errno
import os
from contextlib import closing, suppress

import pytest

from node.contents import disk_presence
from node.contents.disk_presence import DiskAway, DiskHold, NeededDisks, fault_of
from node.delivery import destination
from node.delivery.placing import ResultPlacement
from node.delivery.staging import Staging
from node.kernel import mounts
from node.view.caller.served_disks import served_from
from node.view.entries import CHANGED, NO_DISK, Denied
from records.noted_disks import NEEDED, RECONNECTED, SILENT, NotedDisk
from tests.support import requires
from tests.support.fakes.round_trips import RoundTrips, tree, write
from tests.support.faults.smb_stand_in import smb_share


@pytest.fixture
def machine(tmp_path):
    return RoundTrips(tmp_path)


@pytest.fixture
def share(machine, tmp_path, monkeypatch):
    requires.own_mounts()
    monkeypatch.setattr(mounts, "SMB_SERVERS", str(tmp_path / "table"))
    with smb_share(machine.directory, tmp_path / "table") as share:
        share.disk = NotedDisk(str(share.point), "tmpfs", "", NEEDED)
        yield share


def place(machine, share, ended, on_sync=lambda: None):
    top = str(share.point)
    placement = ResultPlacement(machine.home, top, ended.manifest, ended.origin, True)
    with closing(DiskHold()) as hold, Staging(ended.origin.run, iter) as staging:
        hold.add([share.disk])
        staging.disks = hold
        for _ in placement.steps(staging):
            on_sync()
    return placement


def test_a_file_that_was_written_before_a_restart_replaces_nothing(machine, share):
    write(share.point, a="old")
    ended = machine.run(machine.add("a"), "printf new >a")
    with pytest.raises(DiskAway, match=RECONNECTED):
        place(machine, share, ended, share.reconnect)
    assert tree(share.point) == {"a": "old"}
    place(machine, share, ended, lambda: share.reconnect("other"))
    assert tree(share.point) == {"a": "new"}


@pytest.mark.parametrize("number", [errno.EIO, errno.EBADF, errno.EAGAIN])
def test_a_file_that_could_not_be_read_is_no_conflict(
    machine, share, monkeypatch, number
):
    def fail(path):
        if number == errno.EIO:  # The others also come once the server is back.
            share.reconnect()
        raise OSError(number, os.strerror(number))

    write(share.point, a="old")
    ended = machine.run(machine.add("a"), "printf new >a")
    monkeypatch.setattr(destination, "pieces_of", fail)
    with suppress(DiskAway):
        assert place(machine, share, ended).obstacle
    assert tree(share.point) == {"a": "old"}


@pytest.mark.parametrize("error", [Denied(CHANGED, "/a"), OSError(errno.EBADF, "")])
def test_a_view_is_told_to_wait(share, error):
    reports = []
    with pytest.raises(Denied) as denied:
        with served_from((share.disk,), f"{share.point}/a", "read", reports.append):
            share.reconnect()
            raise error
    assert denied.value.why == NO_DISK and len(reports) == 1


def test_an_input_counts_as_changed_only_after_the_aftermath(share, monkeypatch):
    needed, path, now = NeededDisks(), f"{share.point}/a", [100.0]
    monkeypatch.setattr(disk_presence.time, "monotonic", lambda: now[0])
    needed.follow((share.disk,))
    needed.check_around(path)
    share.reconnect()
    for _ in "each reader":
        with pytest.raises(DiskAway, match=RECONNECTED):
            needed.check_around(path)
    now[0] += disk_presence.AFTERMATH_S
    needed.check_around(path)


def test_a_server_that_lacks_the_share_does_not_answer(share, monkeypatch):
    def fail(path):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory")

    assert not fault_of(share.disk)
    monkeypatch.setattr(os, "statvfs", fail)
    assert fault_of(share.disk) == SILENT
