"""A plugin that gives each of the parallel processes a mount namespace of its own.

A new namespace copies all mounts of the one in which it is made. In a common one, a
test's machine would therefore keep the disks that other tests had mounted just then,
and these could not be released for as long as that machine exists.
"""

import ctypes
import os
import subprocess

CLONE_NEWNS = 0x20000
# The names of network namespaces are mounts too, and of no use to another process.
SEPARATE = (
    "mount --make-rprivate /; mkdir -p /run/netns; mount -t tmpfs none /run/netns"
)


def _namespace():
    return os.readlink("/proc/self/ns/mnt")


def has_own_mounts():
    """Return whether only the tests see what this process mounts."""
    return os.environ.get("TESTS_MOUNTS") == _namespace()


def pytest_configure(config):
    if hasattr(config, "workerinput") and has_own_mounts():
        libc = ctypes.CDLL(None, use_errno=True)
        assert libc.unshare(CLONE_NEWNS) == 0, os.strerror(ctypes.get_errno())
        subprocess.check_call(["sh", "-ec", SEPARATE])
        os.environ["TESTS_MOUNTS"] = _namespace()
