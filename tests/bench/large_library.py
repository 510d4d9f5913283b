"""Whether a library of 100,000 files costs more for each than one of 100 (needs root).

    bash tests/run --bench large_library
    LIBRARY_ROWS="photos:3000 start:50000 cost:5000" bash ...

A row is a kind and a number of files. The files are in folders of 100, two levels deep,
and the map shows its progress on a terminal. The machines are those of real_jobs.py.

    photos  the first 200 s of a job with large photos, and the next, beside parallel
    start   the first task, and the nodes' memory, with files of 20 MB
    cost    the node's processor time for a task, with small photos on the laptop alone
    night   a whole job of small photos with a helper that has 512 MiB, and its --resume
    again   --resume with ten new files on one machine, beside find and version 1.6
"""

import json
import os
import select
import shlex
import shutil
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from tests.bench import testbed
from tests.bench.machine_shares import Shares, TaskRun
from tests.bench.real_inputs import output_of, with_comment, write_photo
from tests.bench.real_jobs import TIMED, USUAL, cluster, ssh_lan, timed_runs
from tests.support.clusters.nodes import Member
from tests.support.faults.lan_faults import on_a_terminal
from tests.support.helpers import CHECKOUT, cpu_of, memory_of
from tests.support.machines import netlab
from tests.support.machines.bare_lan import BARE, bare_lan
from tests.support.versions import releases

ROWS = """photos:100 photos:10000 start:100000 cost:2000 cost:20000 cost:100000
    night:20000 again:20000"""
WINDOW_S = float(os.environ.get("LIBRARY_SECONDS", 200))
WAYS = os.environ.get("LIBRARY_WAYS", "parallel cold").split()
TIMEOUT_S, LAST_TASKS_S = 7200, 10
COUNTED = 1000  # tasks over which `cost` measures
FIND = "find in -name '*.jpg' | sort"
HALVE = "mkdir -p out/{//}; convert -limit thread 1 {} -resize 50% out/{}"
SMALL_PHOTO = (
    "/usr/bin/convert -size 560x420 -seed 1 plasma: -attenuate 0.3 +noise Gaussian"
    " -quality 90 jpg:-"
)
DATA = {"LEORONIC_COPY_LIMIT": "64M"}  # A few thousand small photos then stay in place.


def write_small_photo(path, number):
    path.write_bytes(with_comment(output_of(SMALL_PHOTO), number))


def write_sparse(path, number):
    with path.open("wb") as file:
        file.truncate(20_000_000)


def write_library(folder, write, numbers):
    for number in numbers:
        album = folder / "in" / f"{2000 + number // 2000}" / f"album {number // 100:04}"
        album.mkdir(parents=True, exist_ok=True)
        write(album / f"IMG_{number:06}.jpg", number)


def cool(folder):
    """Take the files out of the page cache."""
    netlab.run("sync", "-f", str(folder))
    for path in folder.glob("in/*/*/*"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def library_on(laptop, write, count):
    folder = laptop.folder("library")
    write_library(folder, write, range(count))
    laptop.own(folder)
    cool(folder)
    return folder


@contextmanager
def running(laptop, folder, command):
    """Start a command, and yield a function that reads its terminal for a time."""
    with on_a_terminal(laptop, f"{FIND} | {command}; echo The end.", folder) as screen:
        has_ended = False

        def has_ended_within(seconds):
            nonlocal has_ended
            end = time.monotonic() + seconds
            while not has_ended:
                left_s = max(end - time.monotonic(), 0)
                if not select.select([screen], [], [], left_s)[0]:
                    break
                has_ended = b"The end." in os.read(screen, 65536)
            return has_ended

        yield has_ended_within


def mapping(laptop, folder, line):
    return running(laptop, folder, f"leoronic_map --name job {shlex.quote(line)}")


def job_on(machine):
    """Return the counts of `jobs --json`."""
    jobs = json.loads(machine.check("leoronic_jobs --json"))
    return jobs[0] if jobs else {"tasks": 0, "done": 0}


def done_runs(laptop):
    rows = json.loads(laptop.check("leoronic_get_queue --json done"))
    return [TaskRun(r["node"], r["started"], r["cpu_seconds"]) for r in rows]


def print_shares(way, shares, runs):
    runs = [run for run in runs if 0 <= run.started - shares.began <= shares.seconds]
    print(f"  {way}: {shares.speed(runs):.2f}, in {shares.seconds:.1f} s")
    print(*("    " + line for line in shares.lines(runs)), sep="\n", flush=True)


def watch(lan, has_ended_within):
    """Return the Shares of two periods, once the tasks begun in them have ended."""
    periods = {}
    for name in "first", "next":
        with Shares(lan.all) as periods[name]:
            has_ended = has_ended_within(WINDOW_S)
        if has_ended:
            return periods
    has_ended_within(LAST_TASKS_S)
    return periods


def photos(count):
    with tempfile.TemporaryDirectory() as originals:
        write_library(Path(originals), write_photo, range(count))

        def link(path, number):
            os.link(Path(originals, *path.parts[-4:]), path)

        if "parallel" in WAYS:
            photos_by_parallel(link, count)
        if "cold" in WAYS:
            with cluster(USUAL, BARE) as lan:
                folder = library_on(lan.first, link, count)
                with mapping(lan.first, folder, HALVE) as has_ended_within:
                    periods = watch(lan, has_ended_within)
                    runs = done_runs(lan.first)
                for name, shares in periods.items():
                    print_shares(f"cold, {name}", shares, runs)


def photos_by_parallel(write, count):
    with ssh_lan(USUAL) as (lan, parallel):
        folder = library_on(lan.first, write, count)
        parallel += " --cleanup --transferfile {} --return out/{}"
        line = shlex.quote(TIMED % f"({HALVE})")
        # After this signal, parallel waits for the tasks that it has started.
        limit = f"timeout --foreground -s HUP {2 * WINDOW_S + LAST_TASKS_S}"
        with running(lan.first, folder, f"{limit} {parallel} {line} &>../log") as wait:
            periods = watch(lan, wait)
            assert wait(TIMEOUT_S)
        runs = timed_runs((lan.first.user_home / "log").read_text())
        for name, shares in periods.items():
            print_shares(f"parallel, {name}", shares, runs)


def start(count):
    with cluster(USUAL._replace(helpers=2), BARE) as lan:
        laptop = lan.first
        folder = library_on(laptop, write_sparse, count)
        began = time.time()
        with mapping(
            laptop, folder, "head -c1 {} >{}.out; sleep 3"
        ) as has_ended_within:
            for machine in lan.all:
                while job_on(machine)["tasks"] < count:
                    assert not has_ended_within(10)
            known_s = time.time() - began
            assert not has_ended_within(30)
            peaks = ", ".join(f"{memory_of(each.pid):.0f}" for each in lan.all)
            first_s = min(run.started for run in done_runs(laptop)) - began
    print(f"  the first task starts after {first_s:.1f} s; all nodes have all tasks")
    print(f"  within {known_s:.0f} s; their peaks are {peaks} MiB", flush=True)


@contextmanager
def small_photos(count, *helpers):
    laptop = USUAL.laptop._replace(copy_limit="64M")
    with bare_lan(*helpers, first=laptop, is_drained=False) as lan:
        yield lan, library_on(lan.first, write_small_photo, count)


def results_in(folder):
    return sum(1 for _ in folder.glob("out/**/*.jpg"))


def cost(count):
    """The laptop is alone. Adding is measured while it is drained."""
    with small_photos(count) as (lan, folder):
        laptop = lan.first
        laptop.call("leoronic_drain")
        began = cpu_of(laptop.pid)
        with mapping(laptop, folder, HALVE) as has_ended_within:
            used = -1.0
            while cpu_of(laptop.pid) > used + 0.1:
                used = cpu_of(laptop.pid)
                assert not has_ended_within(2)
            assert job_on(laptop)["tasks"] == count
            laptop.call("leoronic_undrain")
            marks = []
            for wanted in 100, 100 + COUNTED:
                while results_in(folder) < wanted:
                    assert not has_ended_within(1)
                marks.append((results_in(folder), cpu_of(laptop.pid)))
    tasks, running_s = (after - before for before, after in zip(*marks))
    print(f"  {1000 * (used - began) / count:.2f} ms to add a task,", end=" ")
    print(f"and {1000 * running_s / tasks:.2f} ms to run it", flush=True)


def timed(node, script, folder):
    """Run a script; return its seconds, the node's processor time, and its messages."""
    began, used = time.monotonic(), cpu_of(node.pid)
    code, _, err = node.sh(script, TIMEOUT_S, cwd=folder)
    assert code == 0, err.decode(errors="replace")[-2000:]
    return time.monotonic() - began, cpu_of(node.pid) - used, err.decode()


def night(count):
    with small_photos(count, USUAL.helper._replace(memory_mb=512)) as (lan, folder):
        laptop = lan.first
        line = f"{FIND} | leoronic_map --name job --resume {shlex.quote(HALVE)}"
        with Shares(lan.all) as shares:
            _, used_s, _ = timed(laptop, line, folder)
        assert results_in(folder) == count
        peaks = ", ".join(f"{memory_of(each.pid):.0f}" for each in lan.all)
        print_shares("the job", shares, done_runs(laptop))
        print(f"  {1000 * used_s / count:.1f} ms for a task; peaks of {peaks} MiB")
        write_library(folder / "in/new", write_small_photo, range(count, count + 10))
        laptop.own(folder / "in/new")  # Any other photo would then be read again.
        seconds, used_s, told = timed(laptop, line, folder)
        assert f"skipping {count} values" in told and results_in(folder) == count + 10
        print(f"  --resume with ten more: {seconds:.1f} s, {used_s:.1f} s of the node")


def continued(node, line, folder, numbers):
    """Add files, and return the seconds until the first task, and the node's peak."""
    write_library(folder / "in/new", write_small_photo, numbers)
    node.stop()
    node.start()
    began = time.time()
    _, _, told = timed(node, line, folder)
    assert f"skipping {numbers[0]} values" in told, told
    peak = memory_of(node.pid)
    rows = json.loads(node.sh("leoronic_get_queue --json done", TIMEOUT_S)[1])
    first = min(row["started"] for row in rows if row["started"] > began)
    return f"first task after {first - began:.2f} s, peak of {peak:.0f} MiB"


def again(count):
    line = "mkdir -p out/{//}; cksum <{} >out/{}"
    line = f"{FIND} | leoronic_map --name job --resume {shlex.quote(line)}"
    programs = {"this": CHECKOUT, "1.6": releases.checkout(releases.V1_6.commit)}
    for name in os.environ.get("LIBRARY_PROGRAMS", "this 1.6").split():
        program = programs[name]
        with Member(program=program, env={"LEORONIC_CORES": "2", **DATA}) as node:
            folder = node.top / "library"
            write_library(folder, write_small_photo, range(count))
            job_s = timed(node, line, folder)[0]
            find_s = timed(node, f"{FIND} | xargs -d '\\n' stat >/dev/null", folder)[0]
            print(f"  {name}: the job {job_s:.0f} s; find and stat {find_s:.2f} s")
            numbers = [range(n, n + 10) for n in range(count, count + 30, 10)]
            print("    " + continued(node, line, folder, numbers[0]), flush=True)
            if program is CHECKOUT:
                timed(node, "leoronic_clean", folder)
                print("    after clean: " + continued(node, line, folder, numbers[1]))
                other = f"seq {count} | leoronic_map : ; leoronic_clean"
                timed(node, other, folder)
                told = continued(node, line, folder, numbers[2])
                print(f"    with {count} receipts of another job: {told}")


def measure():
    """Print the figures of each row."""
    lacking = "" if shutil.which("/usr/bin/convert") else "needs ImageMagick"
    why_not = netlab.missing() or testbed.missing() or lacking
    if why_not:
        print("large_library: " + why_not)
        return
    kinds = {kind.__name__: kind for kind in (photos, start, cost, night, again)}
    for row in os.environ.get("LIBRARY_ROWS", ROWS).split():
        print(row, flush=True)
        name, count = row.split(":")
        kinds[name](int(count))
