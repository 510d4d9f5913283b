"""A LAN of unalike machines: one with this host's programs, and some with only Python.

    with bare_lan(Setup(), Setup(is_ghost=True), rate="100mbit") as lan:
        lan.first.sh("leoronic_run ls", cwd=lan.first.folder("work"))

Every node runs as an ordinary user, ann on the calling machines and bob on the workers.
Each machine has its own /home, /dev and user database. A machine with a Debian system
also has its own root, entered with pivot_root because the kernel refuses user
namespaces in a chroot.

These mounts exist only in the mount namespace of one command, and every `sh` makes a
new one. A test therefore reaches a machine's /home at `top / "home"`. A `cwd` below
that folder is translated, so commands see /home/ann/... and not a path in /tmp.
"""

import json
import os
import shutil
import stat
import tempfile
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple, Optional, Tuple

from tests.support import requires
from tests.support.clusters.nodes import await_component
from tests.support.faults import quotas
from tests.support.helpers import CHECKOUT, until
from tests.support.machines import netlab
from tests.support.machines.debian_roots import base_system

HOST = None  # this host's own root, with all of its programs
BARE = "bullseye", "amd64"
BARE_I386 = "bookworm", "i386"
FAST_ETHERNET = "100mbit"
AS_ON_OLD_KERNEL = "node/view/worker/lending", "DIRECT_SINCE = [99]"

# Neither is 65534, which is also the owner of unmapped files in a user namespace.
USERS = {"ann": 1501, "bob": 1502}
PATH = "/usr/bin:/bin"
DEVICES = {
    **{"null": (1, 3), "zero": (1, 5), "full": (1, 7), "random": (1, 8)},
    **{"urandom": (1, 9), "tty": (5, 0), "fuse": (10, 229)},
}
DEVICE_LINKS = {
    **{"fd": "/proc/self/fd", "ptmx": "pts/ptmx"},
    **{"stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2"},
}
ENTER = """
set -e
root=$1 top=$2 devices=$3 mounts=$4; shift 4
directory=$PWD
case $PWD in "$top"/home/*) directory=${PWD#"$top"} ;; esac
if [ "$root" ]; then
    mount --bind "$root" "$root"
    mount --bind "$top" "$root$top"
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
else
    mount --bind "$top/passwd" /etc/passwd
    mount --bind "$top/group" /etc/group
fi
eval "$mounts"
mount --bind "$top/home" "$root/home"
mount -t tmpfs -o mode=755,nosuid udev "$root/dev"
cp -a "$devices/." "$root/dev"
mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
if [ "$root" ]; then
    cd "$root"
    pivot_root . mnt
    hash -r
    umount -l /mnt
fi
cd "$directory"
unset OLDPWD
exec "$@"
"""


class Setup(NamedTuple):
    """What one machine is. A caller has the program `figures`, which copies files."""

    system: Optional[Tuple[str, str]] = BARE
    is_ghost: bool = False
    has_views: bool = True
    is_caller: bool = False
    share: float = 0  # of one core. With such a quota, the machine has one slot.
    mounts: str = ":"  # commands that root runs in each of its mount namespaces
    disk_mb: int = 0  # Its /home is an ext4 disk of this size.
    has_slow_disk: bool = False  # With a quota, that is like a hard disk of 2008.
    memory_mb: int = 0  # With a quota, all its processes together get this much.
    copy_limit: str = ""  # LEORONIC_COPY_LIMIT
    follows_mounts: bool = False  # It sees changes below the test's shared mounts.
    has_old_kernel: bool = False  # Its views read inputs as they do before Linux 6.16.


CALLER = Setup(HOST, is_caller=True)


class UserMachine(netlab.Machine):
    """A machine whose node and commands run as an ordinary user."""

    quota = None
    has_disk = False

    def install(self, setup, scratch):
        """Give it its system and its user."""
        self.setup = setup
        self.user = "ann" if setup.is_caller else "bob"
        self.uid = USERS[self.user]
        self.user_home = self.top / "home" / self.user
        self.home = self.user_home / ".leoronic" / "state"
        self.directory = self.user_home / "working directory"
        if setup.disk_mb:
            self._mount_disk(setup.disk_mb)
        if setup.copy_limit:
            self.env["LEORONIC_COPY_LIMIT"] = setup.copy_limit
        for path in (self.home, self.directory):
            path.mkdir(parents=True)
        root = self._make_root(scratch / self.name)
        for name in _bytecode_for(setup.system) if setup.system == BARE else ():
            (self.program / name).parent.mkdir(exist_ok=True)
            shutil.copy2(str(CHECKOUT / name), str(self.program / name))
        if setup.has_old_kernel:
            self.change_program(*AS_ON_OLD_KERNEL)
        path = PATH
        if setup.is_caller:
            tools = self.user_home / "tools" / "bin"
            tools.mkdir(parents=True)
            shutil.copy(f"{root}/bin/cat", str(tools / "figures"))
            path = f"{self.inside(tools)}:{PATH}"
        self.own(self.top)
        os.chown(str(self.top / "home"), 0, 0)

        self.env.update(HOME=self.inside(self.user_home), USER=self.user)
        self.env.update(LEORONIC_HOME=self.inside(self.home), LEORONIC_CORES="2")
        self.env["LEORONIC_PYTHON"] = "/usr/bin/python3"
        if not setup.has_views:
            self.env["LEORONIC_VIEW"] = "off"
        self.env["PATH"] += ":/usr/sbin:/usr/bin:/sbin:/bin"  # for the prefix only
        sharing = "--propagation=" + ("slave" if setup.follows_mounts else "private")
        self.prefix += ["unshare", "--mount", sharing, "sh", "-c", ENTER, "sh"]
        self.prefix += [root, str(self.top), str(scratch / "dev")]
        self.prefix += [f"{quotas.MOUNT if setup.share else ':'}; {setup.mounts}"]
        if setup.share:
            self._set_quota(setup)
        self.prefix += ["setarch", "i686"] if setup.system == BARE_I386 else []
        self.prefix += ["setpriv", f"--reuid={self.uid}", f"--regid={self.uid}"]
        self.prefix += ["--clear-groups", "env", "PATH=" + path]

    def _set_quota(self, setup):
        self.quota = quotas.Quota(self.space, setup.share)
        if setup.is_caller:
            self.quota.double_weight()
        if setup.has_slow_disk:
            self.quota.slow_down_disk(self.user_home)
        if setup.memory_mb:
            self.quota.limit_memory(setup.memory_mb << 20)
            self.env["LEORONIC_MEMORY"] = f"{setup.memory_mb}M"
        self.prefix[:0], self.env["LEORONIC_CORES"] = self.quota.prefix, "1"

    def _mount_disk(self, megabytes):
        """The disk lasts until the LAN is closed, in the tests' own mount namespace."""
        requires.own_mounts()
        requires.programs("mkfs.ext4")
        (self.top / "home").mkdir(exist_ok=True)
        with tempfile.NamedTemporaryFile(dir="/var/tmp") as image:
            image.truncate(megabytes * 10**6)
            netlab.run("mkfs.ext4", "-q", "-m0", "-b4096", image.name)
            netlab.run(
                "mount", "-o", "loop,noinit_itable", image.name, str(self.top / "home")
            )
        self.has_disk = True

    def close(self):
        try:
            if self.has_disk:
                if self.is_up():
                    self.stop()
                netlab.run("umount", "--lazy", str(self.top / "home"))
        finally:
            super().close()

    def used_bytes(self):
        """Return how much of the disk of its /home is in use."""
        return shutil.disk_usage(str(self.user_home)).used

    def _make_root(self, root):
        """Create its root and its user database; return the root, or '' for HOST."""
        source, target = Path("/etc"), self.top
        if self.setup.system is not HOST:
            base = base_system(*self.setup.system, "python3")
            netlab.run("cp", "-a", str(base), str(root))
            Path(f"{root}{self.top}").mkdir(parents=True)
            source = target = root / "etc"
        user, uid = self.user, self.uid
        entries = {
            "passwd": f"{user}:x:{uid}:{uid}::/home/{user}:/bin/bash\n",
            "group": f"{user}:x:{uid}:\n",
        }
        for name, entry in entries.items():
            (target / name).write_text(entry + (source / name).read_text())
        return "" if self.setup.system is HOST else str(root)

    def inside(self, path):
        """Return the path at which its commands see a file below `user_home`."""
        return "/" + str(path.relative_to(self.top))

    def own(self, top):
        """Give a folder and its contents to the machine's user."""
        for path in [top, *top.rglob("*")]:
            os.lchown(str(path), self.uid, self.uid)

    def folder(self, name):
        """Create a folder in the user's home directory, and return it."""
        path = self.user_home / name
        path.mkdir(parents=True)
        self.own(self.user_home / Path(name).parts[0])
        return path

    def check(self, script, cwd=None, timeout=300):
        """Run a script that must succeed; return its stdout."""
        code, out, err = self.sh("set -e\n" + script, timeout, cwd=cwd)
        assert code == 0, f"{script}: exit {code}\n{err.decode(errors='replace')}"
        return out.decode()

    def sent_bytes(self):
        """Return how many bytes its network card has sent."""
        return self._counted_bytes("tx")

    def received_bytes(self):
        return self._counted_bytes("rx")

    def _counted_bytes(self, direction):
        (card,) = json.loads(self.ip("-s", "-j", "link", "show", "eth0"))
        return card["stats64"][direction]["bytes"]


class UserGhost(UserMachine, netlab.Ghost):
    """Such a machine with a ghost."""


class BareLan(netlab.Lan):
    """The machines old1, old2 and so on. `nodes` has the comrades, and `all` all."""

    def __init__(self):
        super().__init__(1)
        self.first = self.nodes[0]
        self.scratch = Path(tempfile.mkdtemp(prefix="leoronic-roots-"))

    def machine(self, *words, kind=UserMachine):
        return super().machine(*words, kind=kind)

    @property
    def workers(self):
        return [machine for machine in self.all if not machine.setup.is_caller]

    @property
    def callers(self):
        return [machine for machine in self.all if machine.setup.is_caller]

    def build(self, first, others, rate):
        """Install and start the machines, and wait until they see each other."""
        _make_devices(self.scratch / "dev")
        self.first.install(first, self.scratch)
        for setup in others:
            machine = self.machine(kind=UserGhost if setup.is_ghost else UserMachine)
            machine.install(setup, self.scratch)
            self.nodes += [] if setup.is_ghost else [machine]
        for machine in self.all:
            self.slow_down(machine, rate)
            machine.start()
        await_component(self.all)

    def use_wifi(self, machine):
        """Give a machine 30 Mbit/s, and 8 ms each way."""
        self.slow_down(machine, "30mbit")
        self.delay(machine, 8)

    def keep_workers_apart(self):
        """Have each worker's firewall drop all that another worker sends."""
        for machine in self.workers:
            others = ", ".join(w.address for w in self.workers if w is not machine)
            chain = f"type filter hook input priority 0; ip saddr {{ {others} }} drop;"
            table = f"table ip apart {{ chain input {{ {chain} }}; }}"
            netlab.run("ip", "netns", "exec", machine.space, "nft", table)

    def drain_callers(self):
        """Drain the calling machines, and wait until all comrades know it."""
        for machine in self.callers:
            machine.call("leoronic_drain")
        workers = {machine.address for machine in self.workers}
        until(
            "only the workers are ready",
            lambda: all(set(node.ready()) == workers for node in self.nodes),
        )

    def close(self):
        try:
            super().close()
            for machine in self.all:
                if machine.quota:
                    machine.quota.remove()
        finally:
            if hasattr(self, "scratch"):  # Lan's constructor closes after an error.
                shutil.rmtree(str(self.scratch))


@lru_cache()
def _bytecode_for(system):
    """Compile the checkout with a system's Python, as each node would at its start."""
    script = """mount --bind "$1" "$0/mnt" && exec chroot "$0" sh -c 'cd /mnt &&
        python3 -m compileall -qq *.py cluster commands node python records roles
        python3 -c "import sys; print(sys.implementation.cache_tag)"'"""
    root = str(base_system(*system, "python3"))
    tag = netlab.run("unshare", "--mount", "sh", "-c", script, root, str(CHECKOUT))
    found = CHECKOUT.glob(f"**/__pycache__/*.{tag.strip()}.pyc")
    names = (path.relative_to(CHECKOUT) for path in found)
    return [name for name in names if name.parts[0] != "tests"]


def _make_devices(folder):
    """Create the model of a machine's /dev, with the modes that udev sets."""
    for name in ("pts", "shm"):
        (folder / name).mkdir(parents=True)
    (folder / "shm").chmod(0o1777)
    for name, numbers in DEVICES.items():
        os.mknod(str(folder / name), stat.S_IFCHR, os.makedev(*numbers))
        (folder / name).chmod(0o666)
    for name, target in DEVICE_LINKS.items():
        (folder / name).symlink_to(target)


@contextmanager
def bare_lan(*others, first=CALLER, rate=FAST_ETHERNET, is_drained=True, programs=""):
    """Start a comrade as the first machine, and one more machine for each Setup.

    `rate` limits every link, unless it is ''. With `is_drained`, callers do not work.
    `programs` is LEORONIC_PROGRAMS in the shells of the first machine.
    """
    netlab.require()
    lan = BareLan()
    try:
        lan.build(first, others, rate)
        lan.first.env["LEORONIC_PROGRAMS"] = programs
        if is_drained:
            lan.drain_callers()
        yield lan
    except Exception:
        for machine in lan.all:
            if machine.log.exists():
                print(machine.told())
        raise
    finally:
        lan.close()
