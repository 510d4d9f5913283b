"""A real Slurm cluster behind a real sshd, and a home machine, in namespaces.

    home 10.77.0.11 --- 10.77.0.20 login 10.88.0.1 ---+--- n1 10.88.0.11
                                                      +--- n2 10.88.0.12

No interface leads out, and the login node does not route. The cluster's machines share
/home, have their own /tmp and process ids, and so cannot see the files of the home
machine. Debian's packages are unpacked into the tests' cache and laid over /usr inside
the namespaces, so nothing is installed on the host.
"""

import ctypes
import os
import shutil
import signal
import subprocess
import tempfile
import zlib
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.clusters.nodes import Member
from tests.support.helpers import cache_folder, until

psutil = pytest.importorskip("psutil")

PACKAGES = (
    *("slurmctld", "slurmd", "slurm-client", "munge"),
    *("openssh-server", "openssh-client", "tcsh"),
)
HOME_ADDRESS, LOGIN_ADDRESS = "10.77.0.11", "10.77.0.20"
MACHINES = {"login": "10.88.0.1", "n1": "10.88.0.11", "n2": "10.88.0.12"}
USER, UID = "guest", 4242
CLONE_NEWNET = 0x40000000
PATIENCE_S = 120  # for a pilot's start or end, on a busy machine

SLURM_CONF = """\
ClusterName=lab
SlurmctldHost=login
StateSaveLocation=/run/slurm-state
SlurmdSpoolDir=/run/slurm-spool
SlurmdParameters=config_overrides
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
SchedulerParameters=batch_sched_delay=0,sched_interval=1
MailProg=/bin/true
MessageTimeout=60
NodeName=n1,n2 CPUs=64 RealMemory=8000
PartitionName=short Nodes=ALL Default=YES MaxTime=60 DefMemPerCPU=100
PartitionName=closed Nodes=ALL State=DOWN DefMemPerCPU=100
PartitionName=secret Nodes=ALL Hidden=YES MaxTime=60 DefMemPerCPU=100
"""
PREPARE = """
hostname "$NAME"; ip link set lo up
mount -t sysfs sysfs /sys
mount -t overlay overlay -o "lowerdir=$UNPACKED/usr:/usr" /usr
mount -t overlay overlay -o "lowerdir=$LAB/etc:/etc" /etc
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/munge /run/sshd /run/slurm-state /run/slurm-spool
mount --bind "$LAB/munge" /run/munge
mount --bind "$LAB/home" /home
mount -t tmpfs tmpfs /tmp; mount -t tmpfs tmpfs /var/tmp; mount -t tmpfs tmpfs /var/log
"""


def output(*words, **more):
    done = subprocess.run(words, capture_output=True, text=True, timeout=300, **more)
    assert done.returncode == 0, "%s\n%s" % (words, done.stderr)
    return done.stdout


def unpacked(packages=PACKAGES):
    """Return the directory with the packages that the host lacks; fetch them once."""
    folder = Path(cache_folder(), "slurm-%d" % zlib.crc32(" ".join(packages).encode()))
    if not folder.exists():
        plan = output("apt-get", "-s", "install", "--no-install-recommends", *packages)
        lines = [line.split() for line in plan.splitlines()]
        names = {*packages, *(words[1] for words in lines if words[0] == "Inst")}
        new = Path(tempfile.mkdtemp(dir=str(folder.parent)))
        output("apt-get", "download", *names, cwd=str(new))
        for package in list(new.glob("*.deb")):
            output("dpkg", "-x", str(package), str(new))
            package.unlink()
        for path in list(new.glob("bin/*")):  # Only /usr is laid over the host's.
            path.rename(new / "usr/bin" / path.name)
        for daemon in ("slurmctld", "slurmd", "slurmstepd"):
            if not (new / "usr/sbin" / daemon).exists():
                (new / "usr/sbin" / daemon).symlink_to(daemon + "-wlm")
        new.chmod(0o755)
        try:
            new.rename(folder)
        except OSError:  # Another test file has been faster.
            shutil.rmtree(str(new))
    return folder


class SlurmLab:
    """The machines. `at_home` is the prefix that runs a command on the home machine."""

    packages, slurm_conf = PACKAGES, SLURM_CONF

    def __init__(self):
        needed = ("unshare", "nsenter", "ip", "apt-get", "ssh", "/usr/bin/python3")
        if os.geteuid() != 0 or not all(map(shutil.which, needed)):
            pytest.skip("Slurm's tests need root on Debian, iproute2 and ssh")
        self.top = Path(tempfile.mkdtemp(prefix="leoronic-slurm-"))
        self.shared = self.top / "home" / USER
        self._holders, self._pids = [], {}

    def __enter__(self):
        try:
            self._write_files()
            self._start_machines()
            self._start_services()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *problem):
        for pid in self._pids.values():  # The others end with the first process.
            os.kill(pid, signal.SIGKILL)
        for holder in self._holders:
            holder.wait()
        shutil.rmtree(str(self.top))

    def prefix(self, machine, *kinds):
        kinds = kinds or ("-n", "-m", "-u", "-p")
        return ["nsenter", "-t", str(self._pids[machine]), *kinds]

    def on(self, machine, script, **env):
        """Run a script as root on one of the cluster's machines; return its output."""
        env["PATH"] = "/usr/sbin:/usr/bin:/sbin:/bin"
        return output(*self.prefix(machine), "bash", "-ec", script, env=env)

    @contextmanager
    def network_of(self, machine):
        """Have the sockets that this thread makes belong to one of the machines."""
        setns = ctypes.CDLL(None).setns
        with open("/proc/thread-self/ns/net") as ours:
            with open("/proc/%d/ns/net" % self._pids[machine]) as theirs:
                assert setns(theirs.fileno(), CLONE_NEWNET) == 0
            try:
                yield
            finally:
                assert setns(ours.fileno(), CLONE_NEWNET) == 0

    def processes(self, machine):
        """Return the processes of one of the cluster's machines."""
        return psutil.Process(self._pids[machine]).children(recursive=True)

    def processes_at_home(self):
        """Return the processes in the home machine's network, such as ssh."""
        network = os.readlink("/proc/%d/ns/net" % self._pids["home"])
        found = []
        for process in psutil.process_iter():
            with suppress(OSError):
                if os.readlink("/proc/%d/ns/net" % process.pid) == network:
                    found.append(process)
        return found

    def jobs(self):
        """Return the state of each job that has not ended."""
        return dict(
            map(str.split, self.on("login", "squeue -h -o '%i %T'").splitlines())
        )

    def logins(self):
        """Count the successful logins to sshd."""
        return self.on("login", "cat /run/sshd.log").count("Accepted publickey")

    def bytes_from_home(self):
        """Count all bytes that the login node has received from the home machine."""
        return int(self.on("login", "cat /sys/class/net/to-home/statistics/rx_bytes"))

    def leftovers(self):
        """Return the files and processes that borrow has left on the cluster."""
        script = "ls -A /tmp; ls -A /home/guest; ps -u guest -o args= || :"
        found = "".join(self.on(name, script) for name in MACHINES).splitlines()
        return [line for line in found if "leoronic" in line]

    def await_starts(self, count):
        """Wait until `count` tasks have run `touch ~/started{}`; reset the count."""
        started = self.shared.glob
        until("they start", lambda: len(list(started("started*"))) == count, PATIENCE_S)
        for path in started("started*"):
            path.unlink()

    def await_clean(self):
        """Wait until no job, file or process of borrow's is left."""
        until("no job is left", lambda: not self.jobs(), PATIENCE_S)
        until("nothing is left", lambda: not self.leftovers(), PATIENCE_S)

    def comrade(self):
        """Return a comrade with one core on the home machine; start it with `with`."""
        path = "%s/bin:%s" % (self.top, os.environ["PATH"])
        return Member(prefix=self.at_home, env={"PATH": path, "LEORONIC_CORES": "1"})

    @contextmanager
    def customs(self, sshd="", ssh="", shell="/bin/bash", profile="", home=()):
        """Add to the configuration of sshd, ssh and /etc/profile for a while.

        `home` maps names in the user's home directory to scripts.
        """
        added = {"etc/lab-sshd.conf": sshd, "ssh.conf": ssh}
        added.update({"etc/profile.d/lab.sh": profile, "etc/passwd": ""})
        before = {name: (self.top / name).read_text() for name in added}
        texts = {name: before[name] + added[name] + "\n" for name in added}
        texts["etc/passwd"] = before["etc/passwd"].rpartition(":")[0] + ":%s\n" % shell
        for name in home:
            (self.shared / name).parent.mkdir(exist_ok=True)
            (self.shared / name).write_text(home[name] + "\n")
            (self.shared / name).chmod(0o755)
        self._reconfigure(texts)
        try:
            yield
        finally:
            self._reconfigure(before)
            for name in home:
                (self.shared / name).unlink()

    def _reconfigure(self, texts):
        def starts():
            return self.on("login", "cat /run/sshd.log").count("listening on 0.0.0.0")

        for name, text in texts.items():
            (self.top / name).write_text(text)
        earlier = starts()
        self.on("login", "kill -HUP $(cat /run/pid)")
        until("sshd listens again", lambda: starts() > earlier, PATIENCE_S)

    def cut_ssh(self):
        """End every ssh connection, as a router's restart would."""
        for process in self.processes("login"):
            try:
                if process.name().startswith("sshd") and process.uids().real == UID:
                    process.kill()
            except psutil.NoSuchProcess:
                pass

    def _write_files(self):
        hosts = {"localhost": "127.0.0.1", **MACHINES}
        files = {
            "etc/slurm/slurm.conf": self.slurm_conf,
            "etc/slurm/cgroup.conf": "CgroupPlugin=cgroup/v1\n",
            "etc/hosts": "".join("%s %s\n" % (a, name) for name, a in hosts.items()),
            "etc/nsswitch.conf": "hosts: files\n",
            "etc/passwd": "root:x:0:0::/:/bin/bash\nsshd:x:101:100::/:/bin/false\n"
            "%s:*:%d:100::/home/%s:/bin/bash\n" % (USER, UID, USER),
            "etc/lab-sshd.conf": "HostKey /etc/lab-key\nUseDNS no\nPidFile /run/pid\n",
            "etc/profile.d/lab.sh": "",
            "etc/lab-munge.key": os.urandom(64).hex(),
            "bin/ssh": '#!/bin/sh\nexec %s -F %s/ssh.conf "$@"\n'
            % (shutil.which("ssh"), self.top),
            "ssh.conf": "HostName %s\nIdentityFile %s/etc/lab-key\nBatchMode yes\n"
            "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
            % (LOGIN_ADDRESS, self.top),
        }
        for name, text in files.items():
            (self.top / name).parent.mkdir(parents=True, exist_ok=True)
            (self.top / name).write_text(text)
        (self.top / "bin/ssh").chmod(0o755)
        (self.top / "etc/lab-munge.key").chmod(0o600)
        (self.top / "munge").mkdir()
        key = str(self.top / "etc/lab-key")  # serves as the host's key and the user's
        output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
        (self.shared / ".ssh").mkdir(parents=True)
        shutil.copy(key + ".pub", str(self.shared / ".ssh/authorized_keys"))
        output("chown", "-R", "%d:100" % UID, str(self.shared))

    def _start_machines(self):
        init = "while :; do sleep 3600 & wait; done"  # It reaps orphans.
        words = "unshare -n -m -u -p -f --kill-child --mount-proc bash -c".split()
        for name in ("home", *MACHINES):
            holder = subprocess.Popen([*words, init], stderr=subprocess.DEVNULL)
            self._holders.append(holder)
            (first,) = until("a machine", psutil.Process(holder.pid).children)
            self._pids[name] = first.pid
            until("its first process", first.children)
        self.at_home = self.prefix("home", "-n")
        for name in MACHINES:
            folder = str(unpacked(self.packages))
            self.on(name, PREPARE, NAME=name, LAB=str(self.top), UNPACKED=folder)
        self._ip("home", "link set lo up")
        self._ip("login", "link add cluster up type bridge")
        self._ip("login", "addr add %s/24 dev cluster" % MACHINES["login"])
        self.on("login", "echo 0 >/proc/sys/net/ipv4/ip_forward")
        addresses = {"home": HOME_ADDRESS, "n1": MACHINES["n1"], "n2": MACHINES["n2"]}
        for name, address in addresses.items():
            peer = "peer name eth0 netns %d" % self._pids[name]
            self._ip("login", "link add to-%s up type veth %s" % (name, peer))
            self._ip(name, "addr add %s/24 dev eth0" % address)
            self._ip(name, "link set eth0 up")
            if name != "home":
                self._ip("login", "link set to-%s master cluster" % name)
        self._ip("login", "addr add %s/24 dev to-home" % LOGIN_ADDRESS)

    def _ip(self, machine, words):
        output(*self.prefix(machine, "-n"), "ip", *words.split())

    def _start_accounting(self):
        """Start the services that the controller needs; this cluster has none."""

    def _start_services(self):
        quiet = " </dev/null >/dev/null 2>&1"
        munge = "munged --force --key-file /etc/lab-munge.key --log-file /run/munge.log"
        self.on("login", munge + " --seed-file /run/munge.seed" + quiet)
        self._start_accounting()
        self.on("login", "slurmctld -c -L /run/slurm.log" + quiet)
        self.on(
            "login", "/usr/sbin/sshd -f /etc/lab-sshd.conf -E /run/sshd.log" + quiet
        )
        for name in ("n1", "n2"):
            self.on(name, "slurmd -L /run/slurm.log" + quiet)
        state = "sinfo -h -p short -o %D%t || :"
        until("nodes are idle", lambda: "2idle" in self.on("login", state), PATIENCE_S)


class Borrowing:
    """leoronic borrow, running beside a comrade until the `with` block ends."""

    def __init__(self, comrade, *words):
        self._log = comrade.top / "borrow.log"
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [
                    *comrade.prefix,
                    *comrade.command(),
                    "borrow",
                    USER + "@login",
                    *words,
                ],
                env=comrade.env,
                stdin=subprocess.DEVNULL,
                stderr=log,
                start_new_session=True,
            )

    def __enter__(self):
        return self

    def __exit__(self, *problem):
        try:
            self.interrupt()
        finally:
            self.process.kill()
            print(self.said())

    def interrupt(self):
        """Press Ctrl-C, which reaches the whole process group, and wait for the end."""
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGINT)
        return self.process.wait(PATIENCE_S)

    def said(self):
        return self._log.read_text()

    def await_saying(self, text, times=1, seconds=PATIENCE_S):
        def has_said():
            is_running = self.process.poll() is None
            is_said = self.said().count(text) >= times
            assert is_said or is_running, self.said()
            return is_said

        until(text, has_said, seconds)
