"""Jobs that people build a cluster for: alone, with another tool and with Leoronic.

    bash tests/run --bench real_jobs
    REAL_JOBS="songs:200 photos:150:eight build:lua" REAL_WAYS="parallel cold" bash ...

A row is a job of real_inputs.py, its number of tasks, and perhaps one of LANS. The ways
are `alone`, `parallel`, `cold` and `warm`: a second job, with other inputs. The way
`leaving` has --notify, and ends when the laptop may be switched off. The nodes read
inputs as on the kernels of Debian 12 and 13; `newer` is `cold` as on Linux 6.16.

This needs root. The machines are those of builds.py. The other tool's machines have the
laptop's programs, and Leoronic's have only Python and empty caches. Every task does
fixed work, and all ways must give the same files.
"""

import os
import re
import shlex
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from commands.following.progress import MAY_LEAVE
from tests.bench import builds, testbed
from tests.bench.builds import HELPER, LAPTOP
from tests.bench.laptop import loop_of
from tests.bench.machine_shares import Shares, TaskRun
from tests.bench.real_inputs import JOBS, write_inputs
from tests.support.faults.lan_faults import on_a_terminal
from tests.support.machines import netlab
from tests.support.machines.bare_lan import BARE, CALLER, HOST, Setup, bare_lan

ROWS = """photos:200 thumbnails:600 songs:48 clips:60 logs:20 frames:24 build:ninja
    photos:200:eight photos:200:disks clips:12:viewless halves:12"""
WAYS = "alone parallel cold warm"
TIMEOUT_S = 3600
# Bash measures a task that is not Leoronic's, without a further process.
TIMED = 'TIMEFORMAT="task $HOSTNAME $EPOCHREALTIME %%3U %%3S"; time %s'
SSH_PORT = 2222
SSHD = (
    "/usr/sbin/sshd -D -f /dev/null -h /home/bob/host -o PidFile=none -o StrictModes=no"
    f" -o AuthorizedKeysFile=user.pub -p {SSH_PORT}"
)
SSH_CONFIG = f"""
User bob
Port {SSH_PORT}
IdentityFile ~/user
IdentityAgent none
UserKnownHostsFile ~/known
BatchMode yes
ControlMaster auto
ControlPath ~/control-%h
ControlPersist 600
"""


class Machines(NamedTuple):
    """The machines of a row."""

    laptop: Setup = CALLER._replace(share=LAPTOP)
    helper: Setup = Setup(share=HELPER)
    helpers: int = 3


USUAL = Machines()
OLD_DISK = {"disk_mb": 20_000, "has_slow_disk": True}
LANS = {
    "": USUAL,
    # All are half as fast, so that they fit two cores. The limit is 5.
    "eight": Machines(CALLER._replace(share=LAPTOP / 2), Setup(share=HELPER / 2), 8),
    "disks": Machines(*(setup._replace(**OLD_DISK) for setup in USUAL[:2])),
    "viewless": Machines(helper=USUAL.helper._replace(has_views=False)),
}


def cluster(machines, system, has_old_kernel=True):
    helper = machines.helper._replace(system=system, has_old_kernel=has_old_kernel)
    laptop = machines.laptop._replace(has_old_kernel=has_old_kernel)
    return bare_lan(*[helper] * machines.helpers, first=laptop, is_drained=False)


@contextmanager
def ssh_lan(machines):
    """Yield a LAN, and the command of GNU parallel. No node is running."""
    with cluster(machines, HOST) as lan, ExitStack() as servers:
        laptop = lan.first
        for machine in lan.all:
            machine.stop()
        lan.prove_closed()
        make_keys = "for k in user host; do ssh-keygen -qt ed25519 -N '' -f ~/$k; done"
        laptop.check(make_keys + '; echo "* $(<~/host.pub)" >~/known')
        (laptop.user_home / "config").write_text(SSH_CONFIG)
        ssh = "ssh -F /home/ann/config"
        for machine in lan.workers:
            for name in ("host", "user.pub"):
                shutil.copy(laptop.user_home / name, machine.user_home)
            machine.own(machine.user_home)
            server = subprocess.Popen([*machine.prefix, *SSHD.split()], cwd="/")
            servers.enter_context(server)
            servers.callback(server.terminate)
            connect = f"{ssh} {machine.address} true </dev/null &>/dev/null"
            laptop.check(f"until {connect}; do sleep 0.1; done", timeout=30)
        logins = ",".join(["1/:", *(f"1/{each.address}" for each in lan.workers)])
        yield lan, f"parallel --will-cite --ssh '{ssh}' -S {logins} --workdir ."


def timed_runs(output):
    """Return the runs that TIMED has printed."""
    found = re.findall(r"(?m)^task (\S+) (\S+) (\S+) (\S+)$", output)
    return [TaskRun(name, float(at), float(u) + float(s)) for name, at, u, s in found]


def measure_way(lan, way, job, numbers, command):
    """Run a command on new inputs, print its figures, and return its results."""
    laptop, folder = lan.first, lan.first.folder(way)
    write_inputs(folder, job, numbers)
    laptop.own(folder)
    command = command.replace("VALUES", "{%d..%d}" % (numbers[0], numbers[-1]))
    with Shares([laptop] if way == "alone" else lan.all) as shares:
        output = laptop.check(f"{command} 2>&1", folder, TIMEOUT_S)
    runs = shares.queued_runs() if laptop.is_up() else timed_runs(output)
    print(f"  {way}: {shares.seconds:.1f} s, a speed of {shares.speed(runs):.2f}")
    print(*("    " + line for line in shares.lines(runs)), sep="\n", flush=True)
    if laptop.is_up() and len({run.machine for run in runs}) < len(lan.all):
        print(*(machine.told()[-2000:] for machine in lan.all), sep="\n", flush=True)
    results = laptop.check("cksum *.out", folder)
    sums = {line.split()[0] for line in results.splitlines()}
    assert len(sums) == len(runs) == len(numbers), "results are missing or equal"
    shutil.rmtree(str(folder))
    return results


def measure_leaving(lan, job, numbers):
    laptop, folder = lan.first, lan.first.folder("leaving")
    write_inputs(folder, job, numbers)
    laptop.own(folder)
    values = " ".join(map(str, numbers))
    command = f"leoronic_map --notify true {shlex.quote(job.line)} -- {values}"
    began, shown = time.monotonic(), b""
    with on_a_terminal(laptop, command + "; echo The end.", folder) as screen:
        while not (MAY_LEAVE.encode() in shown or b"The end." in shown):
            shown += os.read(screen, 4096)
    when = "never, in" if b"The end." in shown else "after"
    print(f"  leaving: {when} {time.monotonic() - began:.1f} s", flush=True)


def measure_map(ways, name, count, lan_name=""):
    job, machines = JOBS[name], LANS[lan_name]
    numbers, results = range(1, int(count) + 1), set()
    if ways & {"alone", "parallel"}:
        with ssh_lan(machines) as (lan, parallel):
            parallel += " --cleanup --return {}.out"
            parallel += f" --transferfile {job.source}" if job.source else ""
            commands = {
                "alone": loop_of(TIMED % job.line, "VALUES"),
                "parallel": f"{parallel} {shlex.quote(TIMED % job.line)} ::: VALUES",
            }
            for way in sorted(ways & set(commands)):
                results.add(measure_way(lan, way, job, numbers, commands[way]))
    command = f"leoronic_map {shlex.quote(job.line)} -- VALUES"
    if "newer" in ways:
        with cluster(machines, BARE, has_old_kernel=False) as lan:
            results.add(measure_way(lan, "newer", job, numbers, command))
    if ways & {"cold", "warm"}:
        with cluster(machines, BARE) as lan:
            results.add(measure_way(lan, "cold", job, numbers, command))
            if "warm" in ways:
                others = [number + len(numbers) for number in numbers]
                measure_way(lan, "warm", job, others, command)
    if "leaving" in ways:
        with cluster(machines, BARE) as lan:
            measure_leaving(lan, job, numbers)
    assert len(results) <= 1, "the results differ"


def measure():
    """Print the figures of each row."""
    programs = "/usr/bin/convert ffmpeg lame xz distcc cmake ninja".split()
    lacking = [f"needs {name}" for name in programs if not shutil.which(name)]
    why_not = netlab.missing() or testbed.missing() or ", ".join(lacking)
    if why_not:
        print("real_jobs: " + why_not)
        return
    ways = set(os.environ.get("REAL_WAYS", WAYS).split())
    for row in os.environ.get("REAL_JOBS", ROWS).split():
        print(row, flush=True)
        name, *details = row.split(":")
        if name == "build":
            print("  " + ", ".join(builds.measure_speed(*details)), flush=True)
        else:
            measure_map(ways, name, *details)
