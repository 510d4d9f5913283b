"""Jobs over several GB, on disks that could not hold them twice (needs root).

    bash tests/run --bench library
    LIBRARY_JOBS='tight:1 parts:4' bash tests/run --bench library    # with sizes in GB

The laptop has 0.9 of a core, three bare machines have 0.3 each, and links 100 Mbit/s.
Each machine has an ext4 disk of its own. The same line runs in a local loop, and the
results must be equal. The inputs are dropped from the page cache before each run.
"""

import os
import shlex
import threading
import time
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

from tests.bench.laptop import LAPTOP, loop_of
from tests.bench.views import called_s
from tests.support.machines import netlab
from tests.support.machines.bare_lan import Setup, bare_lan

MB, TASKS = 10**6, 12
SETTLING_S = 3.0  # after a job, until its disk is measured
HALVE = "gzip -1 <{} | head -c HALF >{}.out"
TWELFTH = (
    "dd if=all bs=1MB skip=$(({} * PART)) count=PART status=none | gzip -1 | cksum"
)
JOBS = """tight:2.4 roomy:2.4 parts:2.4 checksums:2.4
    start:12x0.17 start:12x170"""


def cluster(laptop_mb, others_mb):
    others = [Setup(share=0.3, disk_mb=int(others_mb))] * 3
    laptop = LAPTOP._replace(disk_mb=int(laptop_mb))
    return bare_lan(*others, first=laptop, is_drained=False)


def write_inputs(laptop, names, megabytes):
    folder, block = laptop.folder("work"), os.urandom(MB)
    for name in names:
        with (folder / name).open("wb") as file:
            file.writelines(os.urandom(16) + block[16:] for _ in range(megabytes))
    laptop.own(folder)
    return folder


def timed(laptop, folder, command):
    """Run a command on cold inputs, and return its seconds."""
    laptop.check(
        "sync -f .; for f in *; do dd if=$f iflag=nocache count=0; done", folder
    )
    return called_s(laptop, folder, command + " >../printed")


def take_results(laptop, folder):
    return laptop.check(
        "shopt -s nullglob; cat ../printed *.out | cksum; rm -f *.out", folder
    )


@contextmanager
def disk_growth(machine):
    """Yield a list that gets samples of how much a disk has grown, in MB."""
    samples, before, over = [], machine.used_bytes(), threading.Event()

    def watch():
        while not over.wait(0.2):
            samples.append((machine.used_bytes() - before) // MB)

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield samples
        time.sleep(SETTLING_S)
    finally:
        over.set()
        watcher.join()


def compare(name, lan, folder, line, values):
    """Print the row of one map."""
    laptop = lan.first
    local_s = timed(laptop, folder, loop_of(line, values))
    expected, sent = take_results(laptop, folder), laptop.sent_bytes()
    laptop.check("sync -f .", folder)
    with disk_growth(laptop) as growth:
        seconds = timed(laptop, folder, f"leoronic_map {shlex.quote(line)} -- {values}")
    sent = laptop.sent_bytes() - sent
    results = sum(path.stat().st_size for path in folder.glob("*.out"))
    assert take_results(laptop, folder) == expected, "the results differ"
    counts = Counter(row["node"] for row in laptop.rows())
    shares = "/".join(str(counts[machine.name]) for machine in lan.all)
    cells = name, f"{local_s:.1f}", f"{local_s / seconds:.2f}", shares, sent // MB
    cells += results // MB, max(growth), growth[-1]
    print("| %s |" % " | ".join(map(str, cells)), flush=True)
    laptop.call("leoronic_clean")


def halve(name, gigabytes):
    """Results of half the inputs' size, on a tight or a roomy disk."""
    part = int(float(gigabytes) * 1000 / TASKS)
    with cluster(part * 20 if name == "tight" else 30_000, part * 6) as lan:
        folder = write_inputs(lan.first, [f"{n}.in" for n in range(TASKS)], part)
        line = HALVE.replace("HALF", str(part * MB // 2))
        compare(f"{name}, {gigabytes} GB", lan, folder, line, "*.in")


def parts(name, gigabytes):
    """Each task reads a twelfth of a file that no other disk could hold."""
    part = int(float(gigabytes) * 1000 / TASKS)
    with cluster(part * 20, part * 6) as lan:
        folder = write_inputs(lan.first, ["all"], part * TASKS)
        line = TWELFTH.replace("PART", str(part))
        compare(f"{name}, {gigabytes} GB", lan, folder, line, "{0..11}")


def checksums(name, gigabytes):
    """Tasks that are quicker than the link, a first time and after `clean`."""
    part = int(float(gigabytes) * 1000 / TASKS)
    with cluster(30_000, 30_000) as lan:
        folder = write_inputs(lan.first, [f"{n}.in" for n in range(TASKS)], part)
        for remark in "", ", again":
            compare(
                f"{name}, {gigabytes} GB{remark}", lan, folder, "sha512sum {}", "*.in"
            )


def start(name, shape):
    """The time until the first task starts, with COUNTxGB of sparse files."""
    count, gigabytes = shape.split("x")
    with bare_lan(first=LAPTOP, is_drained=False) as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        size, mark = int(float(gigabytes) * 1000 * MB), laptop.user_home / "started"
        laptop.check(f"seq -f %.0f.mkv {count} | xargs truncate -s {size}", folder)
        line = "head -c1 {} >/dev/null; date +%s.%N; sleep 600"
        call = f"ls | leoronic_map '{line}' >../started 2>../printed &"
        wait = "until test -s ../started; do sleep 0.2; done"
        began = float(laptop.check(f"date +%s.%N; {call} {wait}", folder, 900))
        status = Path(f"/proc/{laptop.pid}/status").read_text().split()
        peak = int(status[status.index("VmHWM:") + 1]) >> 10
        seconds = float(mark.read_text().split()[0]) - began
        print(f"{count} files of {gigabytes} GB: the first task starts after", end=" ")
        print(f"{seconds:.2f} s, and the node's peak is {peak} MiB", flush=True)


def measure():
    """Print the table."""
    if netlab.missing():
        print("library: " + netlab.missing())
        return
    print(
        "| job | loop, s | speed | tasks per machine | MB sent | MB of results", end=" "
    )
    print("| the disk's peak growth | at the end |\n|" + "---|" * 8)
    kinds = dict(
        tight=halve, roomy=halve, parts=parts, checksums=checksums, start=start
    )
    for job in os.environ.get("LIBRARY_JOBS", JOBS).split():
        name, size = job.split(":")
        kinds[name](name, size)
