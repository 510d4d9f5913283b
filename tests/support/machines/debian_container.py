"""A minimal Debian system in a container."""

import os
import shutil
import subprocess

from tests.support.machines.debian_roots import base_system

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
