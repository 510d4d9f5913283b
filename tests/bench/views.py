"""What a view costs, on a Debian 11 that has only Python, over 100 Mbit/s (needs root).

    bash tests/run --bench views
    python3 -m tests.bench.views convert:wifi pandas:wired      # only these cold starts

*Cold* is the first task on a new worker, as the caller waits for it. The *warm* times
run from a task's start to its end, as the queue has them, so they include entering the
view. They and the local time are the best of several rounds, taken side by side.

The second table has the *delay* of a cold worker's first task: the time of the call
less the local time with one OpenMP thread, as a task has.
The caller is drained. It has never seen the programs, or another
machine has run them in a view, or it has run them only itself. *Again* is a new job on
the same worker, after its view has ended.
"""

import shlex
import shutil
import sys
import time

from tests.support.clusters.nodes import await_component
from tests.support.helpers import until
from tests.support.machines import netlab
from tests.support.machines.bare_lan import Setup, bare_lan

MB = 1_000_000
SHORT_TASKS = 200
SETTLED_S = 4  # for the worker's report of its pages, and the idle caller's new pack
SOURCES = r"""
for n in $(seq 20); do
    printf '#include <stdio.h>\nint f%d(void) { return puts("f"); }\n' $n >f$n.c
done
echo 'int main(void) { return 0; }' >main.c
printf 'main: $(patsubst %%.c,%%.o,$(wildcard *.c))\n' >Makefile
"""
# name -> a script that prepares the directory, and the line that is measured
WORKS = {
    "true": (":", "/bin/true"),
    "convert": (
        "convert -size 400x300 -seed 1 plasma: -resize 4000x3000 photo.jpg",
        "convert photo.jpg -resize 25% small.jpg",
    ),
    "ffmpeg": (
        ":",
        "ffmpeg -nostdin -v error -y -f lavfi -i testsrc=d=2:s=1280x720 clip.mp4",
    ),
    "make": (SOURCES, "make -sB"),
    "import numpy": (":", "python3 -c 'import numpy'"),
    "pandas": (":", "python3 -c 'import pandas'"),
}
COLD_WORKS, LINKS = ("convert", "ffmpeg", "pandas"), ("wired", "wifi")


def called_s(caller, folder, command, timeout=300):
    """Return how long a command takes, without the start of its shell."""
    script = f"TIMEFORMAT=%3R; {{ time {command} 2>&3; }} 3>&2 2>&1"
    return float(caller.check(script, folder, timeout))


def last_task_s(caller):
    row = max(caller.rows(), key=lambda row: row["started"])
    return row["finished"] - row["started"]


def measure_work(name, rounds, worker):
    """Print the row of one work, on a worker with an empty cache."""
    prepare, line = WORKS[name]
    with bare_lan(worker) as lan:
        caller, folder = lan.first, lan.first.folder("work")
        # Local runs have a copy, so that their results are not sent along.
        local_folder = caller.folder("local")
        caller.check(prepare + "\ncp -a . ../local", folder)
        code, _, err = caller.sh(line, cwd=local_folder)
        if code:
            print(f"| {name} | cannot run here: {err.decode().strip()!r} |", flush=True)
            return
        options = "--alone --no-results"
        run = f"leoronic_run -n {options} {shlex.quote(line)}"
        map_ = f"leoronic_map {options} {shlex.quote(line + '; : {}')} --"

        before = caller.sent_bytes()
        cold = called_s(caller, folder, run)
        sent = caller.sent_bytes() - before
        times = []
        for number in range(rounds):
            here = called_s(caller, local_folder, "bash -c " + shlex.quote(line))
            caller.check(f"{map_} first{number} second{number}", folder)
            in_map = last_task_s(caller)
            caller.check(run, folder)
            times.append((here, in_map, last_task_s(caller)))
    local, *warm = map(min, zip(*times))
    cells = [name, f"{local:.3f}", f"{cold:.2f}", f"{sent / MB:.1f}"]
    cells += [f"{seconds:.3f} ({seconds / local:.2f})" for seconds in warm]
    print("| %s |" % " | ".join(cells), flush=True)


def restart(lan, machine, *lost):
    """Restart a node without some folders of its state."""
    machine.stop()
    for name in lost:
        shutil.rmtree(str(machine.home / name), ignore_errors=True)
    machine.start()
    lan.first.call("leoronic_undrain")
    await_component(lan.all)
    lan.drain_callers()


def measure_cold(name, link):
    """Print the delays of one work on one link."""
    prepare, line = WORKS[name]
    run = f"leoronic_run -n --no-results {shlex.quote(line)}"
    with bare_lan(Setup()) as lan:
        caller, (worker,), folder = lan.first, lan.workers, lan.first.folder("work")
        local_folder = caller.folder("local")
        caller.check(prepare + "\ncp -a . ../local\nsync -f .", folder)
        local_s = min(
            called_s(caller, local_folder, "OMP_NUM_THREADS=1 " + line)
            for _ in range(2)
        )
        if link == "wifi":
            lan.use_wifi(caller)

        def delay(*lost):
            restart(lan, worker, *lost)
            before, seconds = caller.sent_bytes(), called_s(caller, folder, run)
            time.sleep(SETTLED_S)
            return (
                f"{seconds - local_s:.2f} ({(caller.sent_bytes() - before) / MB:.1f})"
            )

        cells = [name, link, delay(), delay(), delay("views", "files")]
        restart(lan, caller, "views", "files")
        caller.call("leoronic_undrain")
        caller.check(run.replace(" -n ", f" -n --on {caller.name} "), folder)
        cached_packs = caller.home / "views" / "shelf"
        until(
            "the idle caller has made a pack", lambda: any(cached_packs.glob("*")), 60
        )
        cells.append(delay("views", "files"))
    print("| %s |" % " | ".join(cells), flush=True)


def measure_colds(rows):
    """Print the second table, for rows that are named as WORK:LINK."""
    print(
        "| work | link | never seen, s (MB) | again | seen in a view | seen at home |"
    )
    print("|" + "---|" * 6)
    for row in rows:
        measure_cold(*row.split(":"))


def short_task_ms(rounds):
    """Return the time per task of a map of `true`, with a view and without one."""
    with bare_lan(Setup(), Setup(has_views=False), programs="any") as lan:
        caller, folder = lan.first, lan.first.folder("work")
        job = f"leoronic_map --alone 'true {{}}' -- $(seq {SHORT_TASKS})"

        def on_all_but(idle):
            caller.call("leoronic_drain", idle.name)
            time.sleep(0.5)  # until the leader knows
            seconds = called_s(caller, folder, job)
            caller.call("leoronic_undrain", idle.name)
            caller.call("leoronic_clean")
            return 1000 * seconds / SHORT_TASKS

        with_view, plain = lan.workers
        times = [(on_all_but(plain), on_all_but(with_view)) for _ in range(rounds)]
    return map(min, zip(*times))


def measure(rounds=5):
    """Print the table."""
    if netlab.missing():
        print("views: " + netlab.missing())
        return
    print(
        "| work | local, s | cold, s | cold, MB "
        "| later task of a map, s (x local) | repeated run, s (x local) |"
    )
    print("|" + "---|" * 6)
    for name in WORKS:
        measure_work(name, rounds, Setup())
    with_view, plain = short_task_ms(rounds)
    print(
        f"\nA map of {SHORT_TASKS} `true`, one at a time: {with_view:.1f} ms for each "
        f"task with a view, and {plain:.1f} ms without.\n"
    )
    measure_colds(f"{name}:{link}" for name in COLD_WORKS for link in LINKS)


if __name__ == "__main__":
    measure_colds(sys.argv[1:]) if sys.argv[1:] else measure()
