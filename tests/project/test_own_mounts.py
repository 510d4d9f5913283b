"""Tests that run side by side do not see, and so cannot keep, each other's disks."""

import os
from pathlib import Path

import pytest

from tests.support import requires
from tests.support.faults.removable_disks import removable_disk


@pytest.mark.slow
def test_a_disk_is_not_mounted_where_the_other_processes_start(request, tmp_path):
    requires.own_mounts()
    if not hasattr(request.config, "workerinput"):
        pytest.skip("needs a parallel run")
    with removable_disk(tmp_path / "usb", 0) as disk:
        assert str(disk.point) in Path("/proc/self/mountinfo").read_text()
        assert (
            str(disk.point) not in Path(f"/proc/{os.getppid()}/mountinfo").read_text()
        )
