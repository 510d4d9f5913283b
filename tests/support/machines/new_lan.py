"""A new user's LAN: a laptop with Leoronic's folder, and two bare machines with sshd.

No machine has a LEORONIC_ setting. Each sshd runs from this host's system, and its
forced command enters the machine's bare system as an ordinary user.
"""

import shlex
import shutil
from contextlib import closing, contextmanager

from tests.support import requires
from tests.support.helpers import until
from tests.support.machines import bare_lan, netlab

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
    """Give it the program, and logins on the others."""
    shutil.copytree(str(laptop.program), str(laptop.user_home / "leoronic"))
    ssh = laptop.folder(".ssh")
    shutil.copy(str(keys / "key"), str(ssh / "id_ed25519"))
    (ssh / "known_hosts").write_text("* " + (keys / "key.pub").read_text())
    hosts = [f"Host {other.name}\nHostName {other.address}\n" for other in others]
    (ssh / "config").write_text("".join(hosts))
    laptop.own(laptop.user_home)


@contextmanager
def new_lan(tmp_path, count=2):
    """Yield the laptop old1 and the bare old2 and old3, where only sshd runs."""
    netlab.require()
    requires.programs("ssh", "sshd")
    netlab.run("ssh-keygen", "-qt", "ed25519", "-N", "", "-f", str(tmp_path / "key"))
    with closing(bare_lan.BareLan()) as lan:
        laptop, others = lan.first, [lan.machine() for _ in range(count)]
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
            for log in machine.top.glob("home/*/.*/**/log"):
                print(f"{machine.name}:\n{log.read_text()[-4000:]}")
