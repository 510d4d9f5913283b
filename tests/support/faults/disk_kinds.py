"""Real ext4, exFAT and sshfs disks that can be mounted again. Mounts must be private.

sshfs talks to its server through a pair of sockets, so it needs no network.
"""

import os
import socket
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager

from tests.support import requires
from tests.support.helpers import until

SFTP_SERVER = "/usr/lib/openssh/sftp-server"
PROGRAMS = {
    "ext4": ["mkfs.ext4"],
    "exFAT": ["mkfs.exfat", "mount.exfat-fuse"],
    "sshfs": ["sshfs", SFTP_SERVER],
}
IMAGE_BYTES = 128 << 20
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


def require_disk(kind):
    devices = "/dev/fuse", "/dev/loop-control"
    requires.as_root(all(map(os.path.exists, devices)), "needs FUSE and loop devices")
    requires.programs(*PROGRAMS[kind])


class MountedDisk:
    """A user's disk at `folder`. `source` is its device, or its server's folder."""

    def __init__(self, kind, source, folder, uid):
        self.kind, self.source, self.folder, self._uid = kind, source, folder, uid
        self._processes = []

    def mount(self):
        point, uid = str(self.folder), self._uid
        if self.kind == "ext4":
            subprocess.check_call(["mount", self.source, point])
            os.chown(point, uid, uid)
        elif self.kind == "exFAT":  # With -d, it stays in the foreground.
            words = ["mount.exfat-fuse", "-d", "-o", f"uid={uid},gid={uid}"]
            self._processes = [subprocess.Popen([*words, self.source, point], **QUIET)]
        else:
            options = f"passive,allow_other,uid={uid},gid={uid}"
            client = ["sshfs", "-f", "-o", options, f":{self.source}", point]
            both = [SFTP_SERVER], client
            for words, end in zip(both, socket.socketpair()):
                with end:
                    self._processes += [subprocess.Popen(words, stdin=end, stdout=end)]
        until("it is mounted", lambda: os.path.ismount(point))

    def mount_again(self):
        subprocess.check_call(["umount", str(self.folder)])
        while self._processes:
            self._processes.pop().wait()
        self.mount()

    def signal_server(self, number):
        self._processes[0].send_signal(number)

    def kill_server(self):
        while self._processes:
            self._processes[-1].kill()
            self._processes.pop().wait()


@contextmanager
def disk_of_kind(kind, folder, uid=0):
    """Mount an empty disk on a new folder."""
    require_disk(kind)
    folder.mkdir()
    with ExitStack() as stack:
        source = stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        os.chmod(source, 0o755)
        if kind != "sshfs":
            with open(f"{source}/image", "wb") as image:
                image.truncate(IMAGE_BYTES)
            subprocess.check_call([PROGRAMS[kind][0], image.name], **QUIET)
            words = ["losetup", "--find", "--show", image.name]
            source = subprocess.check_output(words, text=True).strip()
            stack.callback(subprocess.check_call, ["losetup", "--detach", source])
        disk = MountedDisk(kind, source, folder, uid)
        stack.callback(disk.kill_server)
        disk.mount()
        stack.callback(subprocess.check_call, ["umount", "--lazy", str(folder)])
        yield disk
