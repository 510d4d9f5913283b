"""The .deb and the README's set-up commands on a bare Debian, in a container.

Needs root, debootstrap and a Debian mirror. Base systems are kept in the tests' cache.
Nodes run on loopback without discovery, or in a namespace that has no other network.
"""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.debian_roots import base_system
from tests.support.helpers import CHECKOUT
from tests.support.installs import PRINTED, SESSION

pytestmark = pytest.mark.timeout(1800)
SUITE = "bookworm"
# So that apt and pip reach their indexes the way they do on the host.
HOST_FILES = {
    "/etc/hosts": "etc",
    "/etc/resolv.conf": "etc",
    "/etc/ssl/certs/ca-certificates.crt": "opt",
}
HOST_VARIABLES = ("http_proxy", "https_proxy", "PIP_INDEX_URL")
ENTER = """
set -e
mount --bind "$0" "$0"
mount -t proc proc "$0/proc"
mount -t sysfs -o ro sys "$0/sys"
mount --rbind /dev "$0/dev"
# Unlike chroot, this lets the tests make namespaces and mounts of their own.
cd "$0"
pivot_root . mnt
umount -l /mnt
"$@" || exit  # The shell stays, to reap orphans as init does.
"""


class Debian:
    """A fresh copy of a minimal Debian, without Python."""

    def __init__(self, architecture, root):
        base = base_system(SUITE, architecture)
        subprocess.run(["cp", "-a", str(base), str(root)], check=True)
        self.root = root
        for path, folder in HOST_FILES.items():
            shutil.copy(path, str(root / folder))
        assert not (root / "usr/bin/python3").exists()

    def run(self, script, user="root", online=False, stdout=subprocess.PIPE):
        """Run a script in the user's home directory; return its output."""
        enter = ENTER if online else "ip link set lo up" + ENTER
        unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
        unshare += [] if online else ["--net"]
        env = {name: os.environ[name] for name in HOST_VARIABLES if name in os.environ}
        env.update(
            PATH="/usr/sbin:/usr/bin:/sbin:/bin",
            PYTHON="python3",
            PIP_CERT="/opt/ca-certificates.crt",
            DEBIAN_FRONTEND="noninteractive",
        )
        su = ["su", user, "-s", "/bin/bash", "-c", "cd\n" + script]
        done = subprocess.run(
            [*unshare, "sh", "-c", enter, str(self.root), *su],
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert done.returncode == 0, (done.stdout or "") + done.stderr
        return done.stdout


@pytest.mark.parametrize("architecture", ["amd64", "i386"])
def test_the_package_installs_runs_and_is_removed(architecture, tmp_path):
    debian = Debian(architecture, tmp_path / "root")
    build = [sys.executable, str(CHECKOUT / "packaging/build_deb.py")]
    subprocess.run([*build, str(debian.root / "opt")], check=True)
    install = "apt-get update && apt-get install -y --no-install-recommends /opt/*.deb"
    debian.run(install + " && useradd -m ann", online=True)
    assert list((debian.root / "usr/share/leoronic/node/__pycache__").iterdir())

    assert debian.run("mkdir work; cd work" + SESSION, user="ann") == PRINTED

    debian.run("dpkg --purge leoronic")
    assert not list((debian.root / "usr").rglob("*leoronic*"))


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param("tests/node/test_text.py", id="one file"),
        pytest.param("--jobs 3", id="all tests", marks=pytest.mark.long),
    ],
)
def test_the_two_set_up_commands_work_without_python_installed(arguments, tmp_path):
    debian = Debian("amd64", tmp_path / "root")
    folder = debian.root / "root/leoronic"
    private = shutil.ignore_patterns(".git", ".leoronic_cookie", "__pycache__")
    shutil.copytree(str(CHECKOUT), str(folder), ignore=private)
    (folder / "a.txt").write_text("text\n")
    # Online, to install Python. The temporary node stays on loopback by itself.
    first = "cd leoronic; bash leoronic map 'gzip -k {}' -- *.txt && zcat a.txt.gz"
    assert (
        debian.run("export LEORONIC_DISCOVERY=off; " + first, online=True) == "text\n"
    )
    # pytest's exit code is 0 only if some tests ran and none failed.
    debian.run("cd leoronic; bash tests/run -q " + arguments, online=True, stdout=None)
