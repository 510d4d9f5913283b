"""Jobs that people build a cluster for: alone, with another tool and with Leoronic.

    bash tests/run --bench real_jobs
    REAL_JOBS="frames:12 build:lua" bash tests/run --bench real_jobs    # other sizes

This needs root. The machines are those of builds.py. The other tool's machines have the
laptop's programs, and Leoronic's have only Python and empty caches. Every task does
fixed work, and all three ways must give the same files.
"""

import os
import shlex
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from tests.bench import builds, testbed
from tests.bench.builds import HELPER, LAPTOP
from tests.bench.laptop import loop_of
from tests.bench.views import called_s
from tests.support.machines import netlab
from tests.support.machines.bare_lan import CALLER, HOST, Setup, bare_lan

ROWS = "frames:24 videos:24 build:ninja photos:60 checksums:12"
OTHERS = 3
TIMEOUT_S = 3600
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
FFMPEG = "ffmpeg -nostdin -v error"
VIDEOS = f"""
{FFMPEG} -f lavfi -i testsrc2=s=1280x720:d=4,noise=alls=9:allf=t \
    -c:v mpeg2video -q:v 3 -threads 1 -bitexact model.mkv
for n in $(seq COUNT); do
    {FFMPEG} -i model.mkv -c copy -metadata title=$n -bitexact $n.mkv
done
rm model.mkv
"""
PHOTOS = """
convert -size 400x300 -seed 1 plasma: -resize 1600x1200 model.jpg
for n in $(seq COUNT); do { cat model.jpg; echo $n; } >$n.jpg; done
rm model.jpg
"""
LARGE = "for n in $(seq COUNT); do yes $n | openssl enc -aes-128-ctr -K 1 -iv $n"
LARGE += " 2>/dev/null | head -c 40MB >$n.bin; done"


class Job(NamedTuple):
    """Task N reads `source`, if there is one, and writes N.out."""

    line: str
    source: str = ""
    prepare: str = ":"


JOBS = {
    "frames": Job(
        "convert -limit thread 1 -size 960x540 -seed {} plasma: -paint 10 jpg:{}.out"
    ),
    "videos": Job(
        FFMPEG + " -threads 1 -i {}.mkv -vf scale=854:-2 -c:v libx264 -threads 1"
        " -crf 26 -f mp4 {}.out",
        "{}.mkv",
        VIDEOS,
    ),
    "photos": Job("convert {}.jpg -resize 25% jpg:{}.out", "{}.jpg", PHOTOS),
    "checksums": Job("sha512sum {}.bin >{}.out", "{}.bin", LARGE),
}


def cluster(others):
    first = CALLER._replace(share=LAPTOP)
    return bare_lan(*[others] * OTHERS, first=first, is_drained=False)


@contextmanager
def ssh_lan():
    """Yield a laptop, and the command of GNU parallel. No node is running."""
    with cluster(Setup(HOST, share=HELPER)) as lan, ExitStack() as servers:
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
        yield laptop, f"parallel --will-cite --ssh '{ssh}' -S {logins} --workdir ."


def prepared_folder(laptop, job, count):
    folder = laptop.folder("work")
    laptop.check(job.prepare.replace("COUNT", count) + "\nsync -f .", folder, TIMEOUT_S)
    return folder


def timed(laptop, folder, command):
    """Return a command's seconds, and the checksums of its results. Remove those."""
    seconds = called_s(laptop, folder, command, TIMEOUT_S)
    return seconds, laptop.check("cksum *.out; rm *.out", folder)


def measure_map(name, count):
    job = JOBS[name]
    line = shlex.quote(job.line)
    values = f"$(seq {count})"
    with ssh_lan() as (laptop, parallel):
        folder = prepared_folder(laptop, job, count)
        megabytes = sum(path.stat().st_size for path in folder.iterdir()) // 10**6
        alone_s, expected = timed(laptop, folder, loop_of(job.line, values))
        parallel += " --cleanup --return {}.out"
        if job.source:
            parallel += " --transferfile " + job.source
        parallel_s, theirs = timed(laptop, folder, f"{parallel} {line} ::: {values}")
    with cluster(Setup(share=HELPER)) as lan:
        laptop = lan.first
        folder = prepared_folder(laptop, job, count)
        our_s, ours = timed(laptop, folder, f"leoronic_map {line} -- {values}")
        elsewhere = sum(row["node"] != laptop.name for row in laptop.rows())
    assert len(expected.splitlines()) == int(count)
    assert ours == theirs == expected, "the results differ"
    return [
        f"{megabytes} MB",
        f"alone {alone_s:.1f} s",
        f"GNU parallel {alone_s / parallel_s:.2f}",
        f"map {alone_s / our_s:.2f}",
        f"{elsewhere} of {count} elsewhere",
    ]


def measure():
    """Print a line for each row."""
    programs = "convert ffmpeg openssl distcc cmake ninja".split()
    lacking = [f"needs {name}" for name in programs if not shutil.which(name)]
    why_not = netlab.missing() or testbed.missing() or ", ".join(lacking)
    if why_not:
        print("real_jobs: " + why_not)
        return
    for row in os.environ.get("REAL_JOBS", ROWS).split():
        name, _, size = row.partition(":")
        cells = (
            builds.measure_speed(size) if name == "build" else measure_map(name, size)
        )
        print("| %s |" % " | ".join([row, *cells]), flush=True)
