"""Skipping a test, with the reason, if a bare system lacks its prerequisites.

CI installs them all, so there a missing program fails the test instead.
"""

import os
import shutil

import pytest

from tests.support.helpers import CHECKOUT

PACKAGES = {  # on Debian, where the name differs
    **{"cc": "gcc", "ip": "iproute2", "getfacl": "acl", "setfacl": "acl"},
    **{"mkfs.exfat": "exfatprogs", "mount.exfat-fuse": "exfat-fuse"},
    "convert": "imagemagick",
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


def _skip(reason):
    __tracebackhide__ = True
    assert not os.environ.get("CI"), reason
    pytest.skip(reason)
