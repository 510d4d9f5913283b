"""`umount` either refuses, or really releases the disk."""

import os
import subprocess

import pytest

from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import Gate, library
from tests.support.faults.hanging_mounts import as_root_on
from tests.support.helpers import until

pytestmark = pytest.mark.slow


class UsbDisk:
    """An ext4 disk with a large file `f`, at `usb` in the caller's folder."""

    def __init__(self, caller):
        requires.as_root(os.path.exists("/dev/loop-control"), "needs loop devices")
        requires.programs("mkfs.ext4")
        self.point, self._image = caller.folder / "usb", caller.top / "image"
        self.point.mkdir()
        script = 'truncate -s 32M "$0"; mkfs.ext4 -q "$0"; mount -o loop "$0" "$1"'
        subprocess.check_call(["sh", "-ec", script, self._image, self.point])
        library(self.point, ["f", "sub/f"], 9 << 20)

    def unmount(self, *options):
        """Return what umount says."""
        words = ["env", "LC_ALL=C", "umount", *options, self.point]
        return subprocess.run(words, capture_output=True, text=True, check=False).stderr

    def is_released(self):
        return not subprocess.check_output(["losetup", "--associated", self._image])


@pytest.fixture
def disk(caller):
    usb = UsbDisk(caller)
    yield usb
    usb.unmount("--lazy")


@in_ways(Way.LOCAL)
@pytest.mark.parametrize(
    "folder, file",
    [("usb", "f"), ("usb/sub", "f"), (".", "usb/f"), ("d", "../usb/f"), ("d", "link")],
)
def test_a_disk_is_busy_for_as_long_as_a_task_uses_it(caller, disk, folder, file):
    gate = Gate(caller)
    add = f"leoronic_add --no-copy --name job 'wc <{file}; {gate.line}'"
    caller.check(f"mkdir d; ln -s ../usb/f d/link; cd {folder}; {add}")
    gate.await_start()
    assert "target is busy" in disk.unmount()
    gate.open()
    caller.check("leoronic_wait job")
    assert disk.unmount() == ""
    until("it is released", disk.is_released)


@in_ways(Way.LOCAL, Way.FULL)
def test_a_task_does_not_keep_another_disk(caller, disk):
    gate = Gate(caller)
    caller.check(f"mkdir d; cd d; leoronic_add --name job '{gate.line}'")
    gate.await_start()
    assert disk.unmount() == ""
    until("it is released", disk.is_released)
    gate.open()
    caller.check("leoronic_wait job")


@in_ways(Way.LOCAL)
def test_with_private_mounts_the_views_let_go_of_an_unmounted_disk(caller):
    caller.worker.stop()  # Its next view is made after the mount.
    caller.start_worker()
    as_root_on(caller.node, "mount --make-private -t tmpfs stick /mnt")
    count = "leoronic_run --programs node 'grep -c stick /proc/self/mountinfo'"
    assert caller.check(count) == "1\n"
    as_root_on(caller.node, "umount /mnt")
    assert caller.sh(count)[1] == "0\n"
