"""A real Debian on an emulated Core 2 with 512 MB, on a closed LAN with a laptop.

    with old_computer("bookworm") as (laptop, old2):
        laptop.check("leoronic_join bob@old2")
        old2.cut_power()

The laptop is a machine of bare_lan.py. Emulation, unlike KVM, refuses the instructions
that the processor lacks. There is no boot loader: each boot takes the kernel that
/vmlinuz names on the machine's disk.
"""

import shlex
import shutil
import subprocess
from contextlib import contextmanager

from tests.support import netlab, quotas, requires
from tests.support.bare_lan import bare_lan
from tests.support.helpers import CHECKOUT, until

QEMU = "qemu-system-x86_64"
ADDRESS, TAP, BOB = netlab.NET + "12", "vm2", 1600
BOOT_S = 600
FULL_SPEED = 2.0  # cores of this host; the emulator has further threads
# Besides naming the disk and the card, these only make the emulation faster.
KERNEL_OPTIONS = """root=/dev/vda console=ttyS0 net.ifnames=0 quiet mitigations=off
    norandmaps systemd.mask=serial-getty@ttyS0.service systemd.mask=getty.target
    systemd.mask=timers.target"""
FILES = {
    "etc/hostname": "old2\n",
    "etc/hosts": "127.0.0.1 localhost\n127.0.1.1 old2\n",
    "etc/fstab": "/dev/vda / ext4 errors=remount-ro 0 1\n",
    "etc/network/interfaces.d/eth0": (
        f"allow-hotplug eth0\niface eth0 inet static\n address {ADDRESS}/24\n"
    ),
    "etc/sudoers.d/bob": "bob ALL=(ALL) NOPASSWD: ALL\n",
}
PHOTOS = """mkdir -p ~/photos && cd ~/photos && rm -rf small && mkdir small
for n in 1 2 3; do [ -e $n.jpg ] || convert -size 400x300 plasma: $n.jpg; done
leoronic_map 'convert {} -resize 50% small/{}' -- *.jpg
for n in *.jpg; do convert $n -resize 50% jpg:- | cmp - small/$n; done"""
SSH_CONFIG = f"""Host old2 {ADDRESS}
    HostName {ADDRESS}
    StrictHostKeyChecking no
    UserKnownHostsFile /dev/null
    BatchMode yes
    LogLevel error
"""


class OldComputer:
    """The machine old2. The laptop's user may log in as bob and as root."""

    def __init__(self, lan, suite):
        self._lan, self._laptop, self._process = lan, lan.first, None
        self._folder = lan.scratch / "old2"
        self._disk = str(self._folder / "disk")
        self._folder.mkdir()
        lan.add_tap(TAP)
        self._make_disk(suite, self._make_key())
        self.quota = quotas.Quota(lan.prefix + "-vm", FULL_SPEED)

    def _make_key(self):
        folder = self._laptop.folder(".ssh")
        key = folder / "id_ed25519"
        netlab.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key))
        (folder / "config").write_text(SSH_CONFIG)
        self._laptop.own(folder)
        return key.with_suffix(".pub").read_text()

    def _make_disk(self, suite, key):
        script = str(CHECKOUT / "tests/vm/system.bash")
        base = subprocess.check_output(["bash", script, suite], text=True).strip()
        root = self._folder / "root"
        netlab.run("cp", "-a", base, str(root))
        add_user = f"useradd -m -u {BOB} -s /bin/bash -p '*' -G sudo bob"
        netlab.run("chroot", str(root), "sh", "-c", add_user)
        keys = {f"{home}/.ssh/authorized_keys": key for home in ("root", "home/bob")}
        for name, text in {**FILES, **keys}.items():
            (root / name).parent.mkdir(exist_ok=True)
            (root / name).write_text(text)
        netlab.run("chown", "-R", f"{BOB}:{BOB}", str(root / "home/bob"))
        options = "-q -t ext4 -O ^orphan_file -E lazy_itable_init=0".split()
        netlab.run("mke2fs", *options, "-d", str(root), self._disk, "8G")
        shutil.rmtree(str(root))

    def switch_on(self):
        """Boot, and wait for sshd."""
        for name in ("vmlinuz", "initrd.img"):
            link = netlab.run("debugfs", "-R", "stat /" + name, self._disk)
            path = link.partition('link dest: "')[2].partition('"')[0]
            netlab.run(
                "debugfs", "-R", f"dump /{path} {self._folder / name}", self._disk
            )
        options = f"""-accel tcg -cpu core2duo -m 512 -nodefaults -display none
            -kernel vmlinuz -initrd initrd.img -serial file:console -no-reboot
            -drive file=disk,format=raw,if=virtio,cache=unsafe -device virtio-rng-pci
            -netdev tap,id=lan,ifname={TAP},script=no,downscript=no
            -device virtio-net-pci,netdev=lan,romfile= -append"""
        self._lan.prove_closed()
        command = [*self.quota.prefix, "ip", "netns", "exec", self._lan.switch]
        command += [QEMU, *options.split()]
        command.append(" ".join(KERNEL_OPTIONS.split()))
        self._process = subprocess.Popen(command, cwd=str(self._folder))
        until("old2 has booted", lambda: self.sh("true", "root")[0] == 0, BOOT_S)

    def reboot(self):
        self.sh("systemctl reboot", "root")
        self._process.wait(BOOT_S)
        self.switch_on()

    def cut_power(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def sh(self, script, user="bob"):
        """Log in and run a script; return the exit code, stdout and stderr."""
        line = f"ssh -n -o ConnectTimeout=20 {user}@old2 {shlex.quote(script)}"
        code, out, err = self._laptop.sh(line, BOOT_S)
        return code, out.decode(), err.decode()

    def check(self, script, user="bob"):
        """Run a script that must succeed; return its stdout."""
        code, out, err = self.sh("set -e\n" + script, user)
        assert code == 0, f"{script}: exit {code}\n{err}"
        return out


class User:
    """Types on the laptop, and prints the session."""

    def __init__(self, laptop):
        self.laptop = laptop

    def __call__(self, script, code=0):
        done, out, _ = self.laptop.sh("exec 2>&1; set -e; cd ~\n" + script, 1500)
        print(f"$ {script}\n{out.decode()}", flush=True)
        assert done == code, out.decode()
        return out.decode()

    def await_old2(self):
        until("old2 is ready", lambda: ADDRESS in self.laptop.ready(), 300)

    def leave(self, old2):
        assert "has left" in self("leoronic_leave bob@old2")
        assert "1 node, all is well" in self("leoronic_doctor")
        assert old2.sh("pgrep -u bob python3")[0] == 1
        left = old2.check("ls -A; crontab -l || :; ls .config/systemd/user || :")
        assert "leoronic" not in left.replace("leoronic-work", "")


@contextmanager
def old_computer(suite):
    """Yield a laptop whose node runs, and a machine that has only just booted."""
    for program in (QEMU, "debootstrap", "debugfs", "ssh"):
        requires.as_root(shutil.which(program), "needs " + program)
    with bare_lan(is_drained=False) as lan:
        computer = OldComputer(lan, suite)
        try:
            computer.switch_on()
            yield lan.first, computer
        finally:
            computer.cut_power()
            computer.quota.remove()
