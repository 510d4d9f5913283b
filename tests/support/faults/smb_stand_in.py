"""A disk that passes for a Samba share whose server restarts. Mounts must be private.

It is a tmpfs with the name of a share. The table of connections has the form that
Linux 6.1 and 6.12 give it. tests/vm/test_file_servers.py has the real thing.
"""

import subprocess
from contextlib import contextmanager

TABLE = r"""Servers:
1) ConnectionId: 0x1 Hostname: other
TCP status: 1 Instance: {other}
	Shares:
	1) \\other\my films Mounts: 1 DevInfo: 0x22 Attributes: 0x1006f
2) ConnectionId: 0xd Hostname: nas
TCP status: 1 Instance: {nas}
	Shares:
	0) IPC: \\nas\IPC$ Mounts: 1 DevInfo: 0x0 Attributes: 0x0
	1) \\nas\my films Mounts: 1 DevInfo: 0x22 Attributes: 0x1006f
"""


class Share:
    """It is mounted at `point`, and `table` stands for the kernel's file."""

    def __init__(self, point, table):
        self.point, self._table = point, table
        self._instances = {"nas": 0, "other": 1}
        self.reconnect()

    def reconnect(self, server="nas"):
        self._instances[server] += 1
        new = self._table.with_suffix(".new")
        new.write_text(TABLE.format(**self._instances))
        new.chmod(0o644)
        new.replace(self._table)


@contextmanager
def smb_share(point, table, uid=0):
    point.mkdir(exist_ok=True)
    options = "-t", "tmpfs", "-o", f"uid={uid},gid={uid},mode=755"
    subprocess.check_call(["mount", *options, "//nas/my films/2024", str(point)])
    try:
        yield Share(point, table)
    finally:
        subprocess.check_call(["umount", "--lazy", str(point)])
