"""A mount that hangs on a worker stops no task that leaves it alone."""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.faults.hanging_mounts import as_root_on, hanging_mount


@pytest.fixture
def worker(caller):
    """The worker, with a /mnt of its own."""
    as_root_on(caller.worker, "mount -t tmpfs -o mode=755 none /mnt")
    yield caller.worker
    as_root_on(caller.worker, "umount -l /mnt")


@in_ways(Way.FULL)
def test_a_task_runs_beside_it_and_beside_links_to_it(caller, worker):
    as_root_on(worker, "ln -s nas /mnt/link; ln -s /mnt/nas/a/b /mnt/deep")
    with hanging_mount(worker, "/mnt/nas"), hanging_mount(worker, "/home/nas"):
        assert caller.check("leoronic_run --retries 0 echo ok", timeout=20) == "ok\n"


@pytest.mark.extra
@in_ways(Way.DIRECTORY)
def test_the_directory_can_be_mounted_beside_it(caller):
    with hanging_mount(caller.worker, "/home/nas"):
        assert caller.check("leoronic_run --retries 0 echo ok", timeout=20) == "ok\n"
