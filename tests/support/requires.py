"""Skipping a test, with the reason, if a bare system lacks its prerequisites.

CI installs them all, so there a missing program fails the test instead.
"""

import os
import shutil

import pytest

from tests.runner.own_mounts import has_own_mounts
from tests.support.helpers import CHECKOUT

PACKAGES = {  # on Debian, where the name differs
    **{"cc": "gcc", "gcov": "gcc"},
    **{"ip": "iproute2", "getfacl": "acl", "setfacl": "acl"},
    **{"mkfs.exfat": "exfatprogs", "mount.exfat-fuse": "exfat-fuse"},
    **{"pdftotext": "poppler-utils", "Rscript": "r-base-core"},
    "/usr/lib/openssh/sftp-server": "openssh-sftp-server",
    **{"/usr/bin/javac": "default-jdk-headless", "/usr/bin/node": "nodejs"},
    "/usr/bin/go": "golang-go",
    "mkfs.ext4": "e2fsprogs",
    "convert": "imagemagick",
    "soffice": "libreoffice-writer",
    "/usr/bin/python3": "python3",
    "/usr/bin/f2py3": "python3-numpy",
    **{"getfattr": "attr", "setfattr": "attr"},
    **{
        "mcopy": "mtools",
        "dnsmasq": "dnsmasq-base",
        "qemu-system-x86_64": "qemu-system-x86",
        "qemu-system-i386": "qemu-system-x86",
        "qemu-system-aarch64": "qemu-system-arm",
        "qemu-arm-static": "qemu-user-static",
    },
}


def programs(*names):
    """Skip the current test unless these programs are installed."""
    __tracebackhide__ = True  # The summary names the test, not this file.
    missing = [name for name in names if not shutil.which(name)]
    if missing:
        packages = " ".join(PACKAGES.get(name, name) for name in missing)
        _skip(f"needs {' and '.join(missing)} (on Debian: apt install {packages})")


def history():
    """Skip the current test unless git can read the repository."""
    __tracebackhide__ = True
    programs("git")
    if not (CHECKOUT / ".git").exists():
        _skip("needs a git clone, and this folder has no .git")


def as_root(holds, reason):
    """Skip the current test unless root runs it and a condition holds.

    In CI, only another user may skip it.
    """
    __tracebackhide__ = True
    if os.geteuid() != 0:
        pytest.skip("needs root")
    if not holds:
        _skip(reason)


def own_mounts():
    """Skip the current test unless it may mount disks."""
    __tracebackhide__ = True
    as_root(has_own_mounts(), "needs the mount namespace that tests/run makes")


def _skip(reason):
    __tracebackhide__ = True
    assert not os.environ.get("CI"), reason
    pytest.skip(reason)
