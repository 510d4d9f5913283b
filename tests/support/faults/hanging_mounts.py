"""Mounts whose server never answers, on the machines of user_cluster.py."""

import os
import subprocess
from contextlib import contextmanager


def as_root_on(node, script, *words, **more):
    """Run a script in the mount namespace of a node."""
    enter = ["nsenter", "-t", str(node.pid), "--mount", "sh", "-ec", script, "sh"]
    subprocess.run([*enter, *map(str, words)], check=True, **more)


@contextmanager
def hanging_mount(node, point):
    """Mount a FUSE file system that nobody serves."""
    fd = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fd},rootmode=40000,user_id=0,group_id=0,allow_other"
    mount = f'mkdir -p "$1"; mount -cint fuse -o {options} nas:/data "$1"'
    try:
        as_root_on(node, mount, point, pass_fds=[fd])
        yield
    finally:
        os.close(fd)
        as_root_on(node, 'umount -ciln "$1"; rmdir "$1"', point)
