"""Processor quotas, which slow a machine's tasks and its node alike (needs root)."""

import os
from itertools import product
from pathlib import Path

TOP = Path("/sys/fs/cgroup")
# With the usual 100 ms, a busy node would freeze for 80, unlike one on a slow machine.
PERIOD_S = 0.02
SLOW_DISK = {"bps": 50_000_000, "iops": 80}  # a laptop's, with 5,400 rpm
IS_UNIFIED = (TOP / "cgroup.controllers").exists()
# `ip netns exec` mounts a new /sys, in which a node would not find its quota.
MOUNT = (
    'mount -t cgroup2 none "$root/sys/fs/cgroup"'
    if IS_UNIFIED
    else 'mount -t tmpfs none "$root/sys/fs/cgroup"; mkdir "$root/sys/fs/cgroup/cpu"; '
    f'mount -t cgroup -o {(TOP / "cpu").resolve().name} none "$root/sys/fs/cgroup/cpu"'
)


class Quota:
    """A cgroup with a share of one core. `prefix` runs a command in it."""

    def __init__(self, name, share):
        self._path = TOP / name if IS_UNIFIED else TOP / "cpu" / name
        self._account = self._path if IS_UNIFIED else TOP / "cpuacct" / name
        self._disk = self._path if IS_UNIFIED else TOP / "blkio" / name
        self._groups, self.prefix = set(), []
        self._add_group(self._path)
        self._add_group(self._account)
        self.set(share)

    def _add_group(self, path):
        if path.resolve() not in self._groups:
            path.mkdir()
            self._groups.add(path.resolve())
            enter = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
            self.prefix += ["sh", "-c", enter, str(path)]

    def slow_down_disk(self, path):
        """Limit its use of the disk of a path. This may extend `prefix`.

        Version 1 of cgroups does not limit what the kernel writes in the background.
        """
        self._add_group(self._disk)
        number = path.stat().st_dev
        device = f"{os.major(number)}:{os.minor(number)}"
        for way, (unit, most) in product(("read", "write"), SLOW_DISK.items()):
            if IS_UNIFIED:
                (self._disk / "io.max").write_text(f"{device} {way[0]}{unit}={most}")
            else:
                limit = self._disk / f"blkio.throttle.{way}_{unit}_device"
                limit.write_text(f"{device} {most}")

    def limit_memory(self, size):
        """Limit the bytes of all its processes. This may extend `prefix`."""
        group = self._path if IS_UNIFIED else TOP / "memory" / self._path.name
        self._add_group(group)
        name = "memory.max" if IS_UNIFIED else "memory.limit_in_bytes"
        (group / name).write_text(str(size))

    def double_weight(self):
        """Let it have its whole quota even on one core with a smaller machine."""
        name, usual = ("cpu.weight", 100) if IS_UNIFIED else ("cpu.shares", 1024)
        (self._path / name).write_text(str(2 * usual))

    def used_s(self):
        """Return the processor time of all its processes so far."""
        if IS_UNIFIED:
            return int((self._account / "cpu.stat").read_text().split()[1]) / 1e6
        return int((self._account / "cpuacct.usage").read_text()) / 1e9

    def set(self, share, period_s=PERIOD_S):
        quota_us, period_us = round(share * period_s * 1e6), round(period_s * 1e6)
        if IS_UNIFIED:
            (self._path / "cpu.max").write_text(f"{quota_us} {period_us}")
        else:
            (self._path / "cpu.cfs_period_us").write_text(str(period_us))
            (self._path / "cpu.cfs_quota_us").write_text(str(quota_us))

    def remove(self):
        for group in self._groups:
            group.rmdir()
