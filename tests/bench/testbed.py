"""Machines with links of limited speed, for Leoronic and for GNU parallel over ssh.

They are the laboratory's network namespaces (netlab.py), which have no way out. Each
has its own sshd, with temporary keys.
"""

import json
import os
import shlex
import shutil
import subprocess
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from tests.support.clusters.nodes import await_component
from tests.support.helpers import until
from tests.support.machines import netlab

SLOTS = 2
RATE_KBIT = 100000
BYTES_S = 11.9e6  # what TCP carries over that

SSHD_CONFIG = """
ListenAddress {address}
HostKey "{keys}/host"
AuthorizedKeysFile "{keys}/user.pub"
PidFile none
StrictModes no
PasswordAuthentication no
PermitRootLogin prohibit-password
MaxStartups 100
MaxSessions 100
SetEnv "HOME={home}"
"""
SSH_CONFIG = """
IdentityFile {keys}/user
IdentitiesOnly yes
IdentityAgent none
UserKnownHostsFile {keys}/known
BatchMode yes
ControlMaster auto
ControlPath {keys}/%h
ControlPersist 600
"""


def missing():
    """Return why these benchmarks cannot run here, or '' if they can."""
    absent = [
        n for n in ("tc", "parallel", "ssh", "sshd", "rsync") if not shutil.which(n)
    ]
    return netlab.missing() or ("needs " + ", ".join(absent) if absent else "")


class Testbed:
    """Some machines of SLOTS cores. The first one submits the work, and works too."""

    def __init__(self, comrades, ghosts=0, shrink=1):
        self.rate = "%dkbit" % (RATE_KBIT / shrink)
        self.lan = netlab.Lan(comrades)
        self.machines = [*self.lan.nodes, *(self.lan.ghost() for _ in range(ghosts))]
        self.submitter = self.machines[0]
        self.folder = self.submitter.top / "job"
        self.folder.mkdir()
        # ssh and rsync cannot take the space in the machines' own paths.
        self.keys = Path("/tmp/%s-ssh" % self.lan.prefix)
        self._servers = []

    def __enter__(self):
        try:
            for machine in self.machines:
                machine.env.update(LEORONIC_CORES=str(SLOTS), LEORONIC_RELAY_CORE="off")
                self.lan.slow_down(machine, self.rate)
        except BaseException:
            self.lan.close()
            raise
        return self

    def __exit__(self, *problem):
        self.lan.close()  # which also ends whatever runs in the namespaces
        for server in self._servers:
            server.wait()
        shutil.rmtree(str(self.keys), ignore_errors=True)

    def start_leoronic(self):
        for machine in self.machines:
            machine.start()
        await_component(
            self.lan.nodes[:1] if len(self.machines) == 1 else self.machines
        )

    def start_ssh(self):
        """Start the servers and connect to them; return the command `parallel`."""
        self.lan.prove_closed()
        remote = self.keys / "work"
        remote.mkdir(parents=True)
        # With `--workdir .`, all machines would share one folder in root's real home.
        (self.keys / "job").symlink_to(self.folder)
        os.makedirs("/run/sshd", exist_ok=True)
        for name in ("host", "user"):
            netlab.run(
                "ssh-keygen", "-qt", "ed25519", "-N", "", "-f", str(self.keys / name)
            )
        host_key = (self.keys / "host.pub").read_text()
        (self.keys / "known").write_text("* " + host_key)
        (self.keys / "config").write_text(SSH_CONFIG.format(keys=self.keys))
        ssh = "ssh -F %s/config" % self.keys
        for machine in self.machines[1:]:
            self._start_server(machine, remote)
            connect = "%s %s true </dev/null &>/dev/null" % (ssh, machine.address)
            until("ssh works", lambda line=connect: self.submitter.sh(line)[0] == 0)
        logins = ["%d/:" % SLOTS]
        logins += ["%d/%s" % (SLOTS, machine.address) for machine in self.machines[1:]]
        places = "-S %s --workdir %s/job" % (",".join(logins), self.keys)
        return "parallel --will-cite --ssh '%s' %s" % (ssh, places)

    def _start_server(self, machine, remote):
        config = machine.top / "sshd_config"
        config.write_text(
            SSHD_CONFIG.format(address=machine.address, keys=self.keys, home=remote)
        )
        # Each machine sees its own directory at the path of the submitter's job.
        script = 'mount --bind "$1" "$2" && exec "$3" -D -e -f "$4"'
        words = [machine.directory, self.folder, shutil.which("sshd"), config]
        command = [*machine.prefix, "sh", "-c", script, "sh", *map(str, words)]
        with open(str(machine.top / "sshd.log"), "wb") as log:
            self._servers.append(subprocess.Popen(command, stdout=log, stderr=log))

    def run(self, script):
        """Run a script in the job's folder on the submitter; return its seconds."""
        began = time.monotonic()
        code, _, err = self.submitter.sh("set -e\n" + script, 900, cwd=self.folder)
        assert code == 0, "%s\n%s" % (shlex.quote(script), err.decode())
        return time.monotonic() - began

    def sent_bytes(self):
        """Return what the submitter's card has sent."""
        (card,) = json.loads(self.submitter.ip("-s", "-j", "link", "show", "eth0"))
        return card["stats64"]["tx"]["bytes"]

    def written_bytes(self, machine):
        """Return what a node, with its finished tasks, has written to disks."""
        total = 0
        for pid in machine.pids():
            with suppress(OSError):
                lines = Path("/proc", str(pid), "io").read_text().splitlines()
                total += int(dict(line.split(": ") for line in lines)["write_bytes"])
        return total

    def stored_bytes(self):
        """Return the size of the largest content store."""

        def size(machine):
            total = 0
            for path in machine.home.glob("files/*"):
                with suppress(FileNotFoundError):
                    total += path.stat().st_size
            return total

        return max(map(size, self.machines))

    def tasks_per_machine(self):
        counts = Counter(row["node"] for row in self.submitter.rows())
        return "/".join(str(counts[machine.name]) for machine in self.machines)
