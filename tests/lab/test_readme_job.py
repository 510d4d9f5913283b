"""The README's job, typed into a shell: join two bare machines, map, close the laptop.

No machine has a LEORONIC_ setting. Each sshd runs from this host's system, and its
forced command enters the machine's bare system as an ordinary user. The links have no
speed limit: with one, a fast laptop would finish before it may be closed.
"""

import os
import pty
import re
import select
import shlex
import shutil
import signal
import subprocess
from contextlib import closing, suppress

import pytest

from commands.following.progress import MAY_LEAVE
from tests.support import bare_lan, netlab, requires
from tests.support.helpers import CHECKOUT, until
from tests.support.manual_examples import fenced

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1800)]  # with debootstrap
HEADING = "## Shrink a folder of photos on three machines"
COUNT = 200  # The job must outlast the copying of ImageMagick to the others.
SCENES = 4
WAIT_S = 400
PROMPT = r"\[(\d+)\]\$ $"  # with the last exit code
EXPECTED = (
    r"^\[0\]\$ |^(> )? +'convert |^ann@old[23]: joined as a comrade"
    r"|leoronic: (made the cluster's cookie|old1 is ready|pid \d+|sends IMG)"
    r"|^leoronic: after a machine reboots"
    r"|^leoronic: old[23]: 2 cores at \d+% of .*; can use your programs$"
    r"|^leoronic: \d+ done in \w+: old\d \d+, old\d \d+, old\d \d+$"
)
SERVER = """
HostKey {keys}/key
AuthorizedKeysFile {keys}/key.pub
PidFile none
StrictModes no
UsePAM no
PermitUserRC no
ForceCommand exec sh {login}
"""
START_SERVER = """
mount -t tmpfs none /run && mkdir /run/sshd && mount --bind "$2" /etc/passwd &&
exec "$0" -f "$1"
"""
NOTIFY_SEND = '#!/bin/sh\necho "$1; $(ls ~/photos/small | wc -l) here" >>~/notified\n'
# Each photo is one of a few scenes with its number as the comment, which convert keeps.
MAKE_SCENES = f"""
convert -seed 1 -size 600x400 plasma: -resize 400% scene.ppm
for n in $(seq 0 {SCENES - 1}); do
    convert scene.ppm -roll +$n+0 -set comment 'photo NNN' large$n.jpg
    convert large$n.jpg -resize 50% small$n.jpg
done
"""


class Shell:
    """An interactive bash on a terminal, in the folder of the program."""

    def __init__(self, machine):
        self.shown = ""
        self._screen, terminal = pty.openpty()
        # With job control, bash would notice the SIGSTOP that stands for sleep.
        settings = ["TERM=xterm", "PS1=[$?]$ ", "PROMPT_COMMAND=set +m"]
        bash = ["env", *settings, "bash", "--norc", "--noediting"]
        self._process = subprocess.Popen(
            ["setsid", "--ctty", *machine.prefix, *bash],
            cwd=str(machine.user_home / "leoronic"),
            env=machine.env,
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
        )
        os.close(terminal)

    def type(self, command):
        os.write(self._screen, command.encode() + b"\n")

    def expect(self, pattern):
        """Read until the new text has this pattern; return the match."""
        start = len(self.shown)
        while not re.search(pattern, self.shown[start:]):
            assert select.select([self._screen], [], [], WAIT_S)[0], pattern
            self.shown += os.read(self._screen, 65536).decode(errors="replace")
        return re.search(pattern, self.shown[start:])

    def lines(self):
        """Return the lines that stay on the screen."""
        text = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", self.shown)
        return [line.rpartition("\r")[2] for line in text.split("\r\n")]

    def close(self):
        print(self.shown.replace("\r\n", "\n").replace("\r", "\n~ "))
        self._process.kill()
        self._process.wait()
        os.close(self._screen)


def readme_commands():
    section = (CHECKOUT / "README.md").read_text().split(HEADING)[1].split("\n## ")[0]
    assert f"`{MAY_LEAVE}`" in section
    return re.split(r"(?<!\\)\n", "".join(fenced("sh", section)).strip())


def install(lan, machine, system):
    """Give a machine the account ann, with no settings and no state."""
    machine.install(bare_lan.CALLER._replace(system=system), lan.scratch)
    machine.env = {n: v for n, v in machine.env.items() if "LEORONIC_" not in n}
    shutil.rmtree(str(machine.user_home / ".leoronic"))
    (machine.program / ".leoronic_cookie").unlink()


def start_sshd(machine, keys):
    login, config = keys / f"{machine.name}.sh", keys / f"{machine.name}.conf"
    in_network, in_system = machine.prefix[:4], machine.prefix[4:]
    settings = [f"{name}={value}" for name, value in machine.env.items()]
    enter = " ".join(map(shlex.quote, ["env", *settings, *in_system]))
    home = shlex.quote(str(machine.user_home))
    login.write_text(f'cd {home} && exec {enter} bash -c "$SSH_ORIGINAL_COMMAND"\n')
    config.write_text(SERVER.format(keys=keys, login=login))
    passwd = keys / f"{machine.name}.passwd"  # Only root can enter the system.
    passwd.write_text("ann:*:0:0::/:/bin/sh\nsshd:*:100:65534::/:/bin/false\n")
    words = [START_SERVER, shutil.which("sshd"), str(config), str(passwd)]
    netlab.run(*in_network, "unshare", "--mount", "sh", "-c", *words)


def equip_laptop(laptop, others, keys):
    """Give it the program, logins on the others, notify-send and the photos."""
    shutil.copytree(str(laptop.program), str(laptop.user_home / "leoronic"))
    ssh = laptop.folder(".ssh")
    shutil.copy(str(keys / "key"), str(ssh / "id_ed25519"))
    (ssh / "known_hosts").write_text("* " + (keys / "key.pub").read_text())
    hosts = [f"Host {other.name}\nHostName {other.address}\n" for other in others]
    (ssh / "config").write_text("".join(hosts))
    notifier = laptop.user_home / "tools/bin/notify-send"
    notifier.write_text(NOTIFY_SEND)
    notifier.chmod(0o755)
    laptop.own(laptop.user_home)
    laptop.check(MAKE_SCENES, cwd=laptop.folder("scenes"))
    folder = laptop.folder("photos")
    for name, data in photos_of(laptop, "large"):
        (folder / name).write_bytes(data)
    laptop.own(folder)


def photos_of(laptop, size):
    """Yield the name and the contents of each photo, large or small."""
    for n in range(COUNT):
        scene = (laptop.user_home / f"scenes/{size}{n % SCENES}.jpg").read_bytes()
        assert b"photo NNN" in scene
        yield f"IMG {n + 1}.jpg", scene.replace(b"photo NNN", b"photo %03d" % n)


@pytest.fixture
def lan(tmp_path):
    """Yield the laptop old1 and the bare old2 and old3, where only sshd runs."""
    netlab.require()
    requires.programs("convert", "ssh", "sshd")
    netlab.run("ssh-keygen", "-qt", "ed25519", "-N", "", "-f", str(tmp_path / "key"))
    with closing(bare_lan.BareLan()) as lan:
        laptop, others = lan.first, [lan.machine(), lan.machine()]
        lan.prove_closed()
        bare_lan._make_devices(lan.scratch / "dev")
        install(lan, laptop, bare_lan.HOST)
        for machine in others:
            install(lan, machine, bare_lan.BARE)
            start_sshd(machine, tmp_path)
        equip_laptop(laptop, others, tmp_path)
        for machine in others:
            probe = f"ssh {machine.name} 'type -p convert leoronic; id -u'"
            until("ssh works", lambda probe=probe: laptop.sh(probe)[0] == 0)
            assert laptop.check(probe) == f"{machine.uid}\n"
        yield lan
        for machine in lan.all:
            machine.power_off()
            for log in machine.user_home.glob(".*/**/log"):
                print(f"{machine.name}:\n{log.read_text()[-4000:]}")


def signal_all(machine, number):
    """Signal every process of a machine, including those that start meanwhile."""
    signalled = set()
    while set(machine.pids()) - signalled:
        for pid in set(machine.pids()) - signalled:
            signalled.add(pid)
            with suppress(ProcessLookupError):
                os.kill(pid, number)


def test_photos_are_shrunk_on_three_machines_while_the_laptop_is_closed(lan):
    laptop, worker, _ = lan.all
    photos, notified = laptop.user_home / "photos", laptop.user_home / "notified"
    *preparations, job = readme_commands()
    with closing(Shell(laptop)) as shell:
        shell.expect(PROMPT)
        for command in preparations:
            shell.type(command)
            assert shell.expect(PROMPT)[1] == "0", command
        shell.type(job)
        assert shell.expect(f"{MAY_LEAVE}|{PROMPT}")[0] == MAY_LEAVE
        lan.unplug(laptop)
        signal_all(laptop, signal.SIGSTOP)

        assert set(worker.states().values()) != {"done"}
        all_done = ["done"] * COUNT
        until("all are done", lambda: [*worker.states().values()] == all_done, WAIT_S)
        assert not notified.exists()

        signal_all(laptop, signal.SIGCONT)
        lan.plug(laptop)
        assert shell.expect(PROMPT)[1] == "0"
        until("it is notified", notified.exists)

    assert [line for line in shell.lines() if not re.search(EXPECTED, line)] == []
    assert {row["node"] for row in laptop.rows()} == {one.name for one in lan.all}
    small = photos_of(laptop, "small")
    assert [n for n, data in small if (photos / "small" / n).read_bytes() != data] == []
    assert len(os.listdir(str(photos / "small"))) == COUNT
    assert notified.read_text() == f"{COUNT} photos done, 0 failed; {COUNT} here\n"
