"""What is known about this machine's views without mounting one.

Every node loads this module, so it imports nothing that the node would not have.
"""

from __future__ import annotations

import os
import re
from hashlib import sha256

from node.kernel.mounts import boot_id
from node.kernel.resources import read_kernel_file

KERNEL_MIN = (5, 11)  # for overlayfs in a user namespace
IS_OFF = "LEORONIC_VIEW is off"
OLD_KERNEL = "its kernel is older than Linux 5.11"
NO_DEVICE = "it may not open /dev/fuse"
NO_NAMESPACES = "it may not create user namespaces"
APPARMOR = "AppArmor restricts user namespaces"
NO_OVERLAY = "it was started on an unsuitable file system"
NO_LISTENER = "it may not create a seccomp listener"
NO_CTYPES = "its Python lacks ctypes"
MAY_LACK_LISTENER = OLD_KERNEL, NO_LISTENER, NO_CTYPES  # for a copy's filter too


def first_obstacle(is_on: bool) -> str:
    """Return why this node cannot mount views, or '' if that is worth trying."""
    if not is_on:
        return IS_OFF
    release = re.findall("[0-9]+", os.uname().release)[:2]
    if tuple(map(int, release)) < KERNEL_MIN:
        return OLD_KERNEL
    return "" if os.access("/dev/fuse", os.R_OK | os.W_OK) else NO_DEVICE


def namespace_obstacle() -> str:
    """Return the likely reason why a namespace could not be used."""
    setting = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns"
    return APPARMOR if read_kernel_file(setting).strip() == b"1" else NO_NAMESPACES


def site() -> str:
    """Return a text that is equal for the nodes of one user that see the same files."""
    try:
        inodes = [os.stat(path)[1:3] for path in ("/proc/self/ns/mnt", "/")]
    except OSError:
        return os.urandom(8).hex()
    return sha256(repr((boot_id(), os.getuid(), inodes)).encode()).hexdigest()[:16]
