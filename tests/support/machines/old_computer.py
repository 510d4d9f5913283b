"""Real Debians on emulated processors, on a closed LAN with a laptop.

    with old_computer(Debian("bookworm")) as (laptop, old2):
        laptop.check("leoronic_join bob@old2")
        old2.cut_power()

The laptop is a machine of bare_lan.py, or is emulated too. Emulation, unlike KVM,
refuses the instructions that the processor lacks. There is no boot loader: each boot
takes the kernel that /vmlinuz names on the machine's disk.
"""

import json
import shlex
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from typing import NamedTuple, Tuple

from tests.support import requires
from tests.support.faults import quotas
from tests.support.helpers import CHECKOUT, copy_program, until
from tests.support.machines import netlab
from tests.support.machines.bare_lan import bare_lan

QEMU = "qemu-system-x86_64"
# By the kernel's architecture: a Core 2, an Atom, and those of Raspberry Pis 4 and 2.
EMULATORS = {
    "amd64": f"{QEMU} -cpu core2duo",
    "i386": "qemu-system-i386 -cpu n270",
    "arm64": "qemu-system-aarch64 -machine virt -cpu cortex-a72",
    "armhf": "qemu-system-arm -machine virt,highmem=off -cpu cortex-a7",
}
ADDRESS, UID = netlab.NET + "12", 1600
ADDRESSES = {"old2": ADDRESS, "laptop": netlab.NET + "13", "nas": netlab.NET + "14"}
BOOT_S = 600
FULL_SPEED = 2.0  # cores of this host; the emulator has further threads
# Besides naming the disk and the card, these only make the emulation faster.
KERNEL_OPTIONS = """root=/dev/vda console={console} net.ifnames=0 quiet mitigations=off
    norandmaps systemd.mask=serial-getty@{console}.service systemd.mask=getty.target
    systemd.mask=timers.target"""
FILES = {
    "etc/hostname": "{name}\n",
    "etc/hosts": "127.0.0.1 localhost\n127.0.1.1 {name}\n",
    "etc/fstab": "/dev/vda / ext4 errors=remount-ro 0 1\n",
    "etc/network/interfaces.d/eth0": (
        "allow-hotplug eth0\niface eth0 inet static\n address {address}/24\n"
    ),
    "etc/sudoers.d/user": "{user} ALL=(ALL) NOPASSWD: ALL\n",
}
PHOTOS = """mkdir -p ~/photos && cd ~/photos && rm -rf small && mkdir small
for n in 1 2 3; do [ -e $n.jpg ] || convert -size 400x300 plasma: $n.jpg; done
leoronic_map 'convert {} -resize 50% small/{}' -- *.jpg
for n in *.jpg; do convert $n -resize 50% jpg:- | cmp - small/$n; done"""
HOG = "python3 -c 'a = [bytearray(b\"x\") * 2**20 for _ in range(700)]' | cat"
SSH_CONFIG = "".join(f"Host {n}\n HostName {a}\n" for n, a in ADDRESSES.items())
SSH_CONFIG += """Host *
    StrictHostKeyChecking no
    UserKnownHostsFile /dev/null
    BatchMode yes
    LogLevel error
"""


class Debian(NamedTuple):
    """What an emulated machine is."""

    suite: str
    architecture: str = "amd64"
    packages: Tuple[str, ...] = ()  # besides those of tests/vm/system.bash
    emulator: str = ""  # if not the architecture's usual one
    memory_mb: int = 512

    @property
    def command(self):
        return (self.emulator or EMULATORS[self.architecture]).split()


class OldComputer:
    """An emulated machine. The LAN's first user may log in as its user and as root."""

    name, user = "old2", "bob"

    def __init__(self, lan, system):
        self._lan, self._terminal, self._process = lan, lan.first, None
        self._folder, self._system = lan.scratch / self.name, system
        self._disk = str(self._folder / "disk")
        self._folder.mkdir()
        lan.add_tap("vm-" + self.name)
        self._make_disk()
        self.quota = quotas.Quota(f"{lan.prefix}-{self.name}", FULL_SPEED)

    def _make_disk(self):
        suite, architecture, packages, *_ = self._system
        script = str(CHECKOUT / "tests/vm/system.bash")
        command = ["bash", script, suite, architecture, *packages]
        base = subprocess.check_output(command, text=True).strip()
        root = self._folder / "root"
        home = root / "home" / self.user
        netlab.run("cp", "-a", base, str(root))
        account = f"-m -u {UID} -s /bin/bash -p * -G sudo {self.user}"
        netlab.run("useradd", "--root", str(root), *account.split())
        facts = {"name": self.name, "user": self.user, "address": ADDRESSES[self.name]}
        for name, text in FILES.items():
            (root / name).write_text(text.format(**facts))
        for each in home, root / "root":
            shutil.rmtree(str(each / ".ssh"), ignore_errors=True)
            shutil.copytree(str(self._terminal.user_home / ".ssh"), str(each / ".ssh"))
        self._fill_home(home)
        netlab.run("chown", "-R", f"{UID}:{UID}", str(home))
        options = "-q -t ext4 -O ^orphan_file -E lazy_itable_init=0".split()
        netlab.run("mke2fs", *options, "-d", str(root), self._disk, "20G")
        shutil.rmtree(str(root))

    def _fill_home(self, home):
        """It has nothing of Leoronic's."""

    def switch_on(self):
        """Boot, and wait for sshd."""
        self.press_power_button()
        self.await_sshd()

    def press_power_button(self):
        for name in ("vmlinuz", "initrd.img"):
            link = netlab.run("debugfs", "-R", "stat /" + name, self._disk)
            path = link.partition('link dest: "')[2].partition('"')[0]
            netlab.run(
                "debugfs", "-R", f"dump /{path} {self._folder / name}", self._disk
            )
        options = f"""-accel tcg -m {self._system.memory_mb} -nodefaults -display none
            -kernel vmlinuz -initrd initrd.img -serial file:console -no-reboot
            -drive file=disk,format=raw,if=virtio,cache=unsafe -device virtio-rng-pci
            -netdev tap,id=lan,ifname=vm-{self.name},script=no,downscript=no
            -device virtio-net-pci,netdev=lan,romfile=,mac={self._mac} -append"""
        console = "ttyAMA0" if self._system.architecture.startswith("arm") else "ttyS0"
        self._lan.prove_closed()
        command = [*self.quota.prefix, "ip", "netns", "exec", self._lan.switch]
        command += [*self._system.command, *options.split()]
        command.append(" ".join(KERNEL_OPTIONS.format(console=console).split()))
        self._process = subprocess.Popen(command, cwd=str(self._folder))

    @property
    def _mac(self):
        return "52:54:00:00:00:" + ADDRESSES[self.name].rpartition(".")[2]

    def await_sshd(self):
        until(f"{self.name} has booted", lambda: not self.ssh("true")[0], BOOT_S)

    def reboot(self):
        self.ssh("systemctl reboot", "root")
        self._process.wait(BOOT_S)
        self.switch_on()

    def cut_power(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def close(self):
        self.cut_power()
        self.quota.remove()

    def ssh(self, script, user="", timeout=BOOT_S):
        """Log in and run a script; return the exit code, stdout and stderr."""
        login = f"{user or self.user}@{self.name}"
        line = f"ssh -n -o ConnectTimeout=20 {login} {shlex.quote(script)}"
        return self._terminal.sh(line, timeout)

    def check(self, script, user=""):
        """Run a script that must succeed; return its stdout."""
        code, out, err = self.ssh("set -e\n" + script, user)
        assert code == 0, f"{script}: exit {code}\n{err.decode()}"
        return out.decode()


class EmulatedLaptop(OldComputer):
    """It has a copy of the program."""

    name, user = "laptop", "ann"
    program = "/home/ann/leoronic"

    def _fill_home(self, home):
        copy_program(home / "leoronic")

    def sh(self, script, timeout=BOOT_S):
        """Run a script with the utilities, as a machine of bare_lan.py does."""
        return self.ssh(f"source leoronic/leoronic_utilities\n{script}", "", timeout)


class User:
    """Types on the laptop, and prints the session."""

    def __init__(self, laptop, profile=""):
        self.laptop = laptop
        self._start = f"exec 2>&1; set -e; cd ~; {profile}\n"

    def __call__(self, script, code=0):
        done, out, _ = self.laptop.sh(self._start + script, 1500)
        print(f"$ {script}\n{out.decode()}", flush=True)
        assert done == code, out.decode()
        return out.decode()

    def old2(self):
        """Return old2's row of `leoronic nodes`."""
        rows = json.loads(self.laptop.sh("leoronic_nodes --json")[1])
        return next(row for row in rows if row["address"] == ADDRESS)

    def await_old2(self):
        until("old2 is ready", lambda: self.old2()["state"] == "ready", 300)

    def outlast_faults(self, old2):
        """old2 starts at boot, has views and does all the work."""
        count = "cat ${LEORONIC_HOME:-.leoronic/*}/log | grep -c 'old2 is lost' || :"
        losses = self(count)
        said = self(f"mkdir m; cd m; leoronic_run --retries 0 {shlex.quote(HOG)}", 137)
        assert "out of memory" in said and self(count) == losses

        old2.reboot()  # cron starts it
        self.await_old2()
        self(PHOTOS)
        self("cd m; leoronic_add --name cut 'sleep 15; echo whole >result'")
        until("it runs", lambda: self.old2()["running"], 100)
        old2.cut_power()
        old2.switch_on()
        assert self("leoronic_wait cut; cat m/result").endswith("whole\n")

    def update(self):
        new = f"cp -r {shlex.quote(str(self.laptop.program))} new; echo >>new/README.md"
        assert "old2: updated" in self(new + "; leoronic_update new")

    def leave(self, old2):
        assert "has left" in self("leoronic_leave bob@old2")
        assert "1 node, all is well" in self("leoronic_doctor")
        assert old2.ssh("pgrep -u bob python3")[0] == 1
        left = old2.check("ls -A; crontab -l || :; ls .config/systemd/user || :")
        assert "leoronic" not in left.replace("leoronic-work", "")


def _make_key(terminal):
    """All accounts get this folder, so each can log in to each other."""
    folder = terminal.folder(".ssh")
    key = folder / "id_ed25519"
    netlab.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key))
    shutil.copy(f"{key}.pub", str(folder / "authorized_keys"))
    (folder / "config").write_text(SSH_CONFIG)
    terminal.own(folder)


@contextmanager
def emulated(*machines):
    """Take pairs of a class and a Debian. Yield the LAN's own laptop, and those."""
    for program in ("debootstrap", "debugfs", "ssh"):
        requires.as_root(shutil.which(program), "needs " + program)
    for _, system in machines:
        requires.programs(system.command[0])
        if system.architecture.startswith("arm"):
            requires.programs("qemu-arm-static")
    with bare_lan(is_drained=False) as lan, ExitStack() as stack:
        _make_key(lan.first)
        computers = []
        for kind, system in machines:
            computers.append(kind(lan, system))
            stack.callback(computers[-1].close)
            computers[-1].press_power_button()
        for computer in computers:
            computer.await_sshd()
        yield (lan.first, *computers)


def old_computer(system):
    """Yield a laptop whose node runs, and a machine that has only just booted."""
    return emulated((OldComputer, system))


@contextmanager
def two_emulated(laptop_system, system, *more):
    """The same with an emulated laptop, and any further pairs for `emulated`."""
    machines = (EmulatedLaptop, laptop_system), (OldComputer, system), *more
    with emulated(*machines) as (terminal, laptop, *others):
        terminal.stop()
        laptop.check("mkdir work; cd work; bash ../leoronic/leoronic --background")
        yield (laptop, *others)
