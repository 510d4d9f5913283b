"""A laptop with three slow, bare machines, beside the laptop alone (needs root).

    bash tests/run --bench laptop
    python3 -m tests.bench.laptop photos:wifi few:wired       # only these

Cgroup quotas give the laptop 0.9 of a core and each other machine 0.2, so the limit is
1.67 times the laptop's speed. Each row has a new cluster with empty caches. The same
line runs in a local loop before and after the two maps, and all results must be equal.

A shared host's speed changes by 40% within a minute. So the tasks with a given length
compute until they have used their processor time, and not for a number of steps.
"""

import shlex
import sys
from collections import Counter
from typing import NamedTuple

from tests.bench.views import called_s
from tests.support.machines import netlab
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan

LAPTOP, OLD = CALLER._replace(share=0.9), Setup(share=0.2)
LINKS = "wired", "wifi"
SUM = (
    'awk \'BEGIN { f = "/proc/self/schedstat"; while ($1 < BUSY * 1e9) { '
    "for (i = 0; i < 10000; i++) s += i % 7; getline <f; close(f) }; print ARGV[1] }'"
    " {}"
)
SUM_IN_R = "Rscript -e 'while (sum(proc.time()[-3]) < BUSY) sum(sqrt(1:1e5)); 1' {}"
PHOTOS = """
convert -size 400x300 -seed 1 plasma: -resize 1600x1200 model.jpg
for n in $(seq 60); do { cat model.jpg; echo $n; } >p$n.jpg; done
rm model.jpg
"""
LARGE = "for n in $(seq 12); do head -c 40MB /dev/urandom >$n.bin; done"
SWEEP = """
python3 -m venv --without-pip --system-site-packages .venv
cat >fit.py <<END
import sys, time, pandas
while time.process_time() < float(sys.argv[1]):
    pandas.Series(range(100000)).sum()
print(sys.argv[2])
END
"""
MODEL = (
    SWEEP
    + """
head -c 150MB /dev/urandom >../model
sed -i '1a weights = open("../model", "rb").read()' fit.py
"""
)
FIT = ".venv/bin/python fit.py BUSY {}"


class Job(NamedTuple):
    line: str
    values: str
    task_s: float = 0  # on the laptop; BUSY in the line is the processor time for that
    prepare: str = ":"


JOBS = {
    "few": Job(SUM, "{1..4}", 2.5),
    "many": Job(SUM, "{1..80}", 0.55),
    "photos": Job("convert {} -resize 25% small-{}", "p*.jpg", prepare=PHOTOS),
    "R": Job(SUM_IN_R, "{1..12}", 1.2),
    "sweep": Job(FIT, "{1..6}", 1.4, SWEEP),
    "model": Job(FIT, "{1..6}", 6, MODEL),
    "checksums": Job("sha512sum {}", "*.bin", prepare=LARGE),
    "short": Job(SUM, "{1..1000}", 0.02),
}


def loop_of(line, values):
    return "for value in %s; do %s; done" % (values, line.replace("{}", "$value"))


def measure_job(name, link):
    """Print the row of one job."""
    job, results = JOBS[name], set()
    with bare_lan(OLD, OLD, OLD, first=LAPTOP, is_drained=False) as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        if link == "wifi":
            lan.use_wifi(laptop)
        laptop.check(job.prepare + "\nsync -f .", folder)
        line = job.line.replace("BUSY", f"{job.task_s * LAPTOP.share:.3f}")

        def timed(command):
            seconds = called_s(laptop, folder, command + " >../printed")
            take = "shopt -s nullglob; cat ../printed small-* | cksum; rm -f small-*"
            results.add(laptop.check(take, folder))
            return seconds

        local_s, runs, before = timed(loop_of(line, job.values)), [], Counter()
        for _ in range(2):
            seconds = timed(f"leoronic_map {shlex.quote(line)} -- {job.values}")
            done = Counter(row["node"] == laptop.name for row in laptop.rows())
            runs.append((seconds, (done - before)[False]))
            before = done
        local_s = (local_s + timed(loop_of(line, job.values))) / 2
    assert len(results) == 1, "the results differ"
    cells = [name, link, f"{local_s:.1f}"]
    cells += [f"{local_s / seconds:.2f} ({away})" for seconds, away in runs]
    print("| %s |" % " | ".join(cells), flush=True)


def measure(rows=()):
    """Print the table, or the rows that are named as JOB:LINK."""
    if netlab.missing():
        print("laptop: " + netlab.missing())
        return
    print("| job | link | alone, s | first run (tasks elsewhere) | second run |")
    print("|" + "---|" * 5)
    for row in rows or [f"{name}:{link}" for name in JOBS for link in LINKS]:
        measure_job(*row.split(":"))


if __name__ == "__main__":
    measure(sys.argv[1:])
