"""Small working disks for the nodes of user_cluster.py."""

import os

from tests.support import requires
from tests.support.helpers import until
from tests.support.machines.netlab import run


def shrink_working_disk(caller, options="size=32m"):
    """Put the workspaces of the node that runs a test's tasks on a tmpfs."""
    requires.as_root(os.geteuid() == 0, "mounts a disk")
    worker = caller.worker
    enter = worker.prefix[2].split()[1:5]  # its mount namespace, as root
    worker.stop()
    run(*enter, "mount", "-t", "tmpfs", "-o", options, "none", str(worker.directory))
    worker.start()
    ready = [worker.address]
    until("it is back", lambda: caller.node.ready() == worker.ready() == ready)
