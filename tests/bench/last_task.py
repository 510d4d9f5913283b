"""Jobs whose last tasks land on slow machines, beside the laptop alone (needs root).

    bash tests/run --bench last_task
    LAST_TASK_ROWS="misjudged:30 half:30" bash tests/run --bench last_task

A row is CASE, or CASE:SECONDS for another length of a task. Each is the first job of a
new cluster, without any option. To mislead the forecast, a machine's quota is lowered
after its node has measured its speed. As in laptop.py, a task computes until it has
used its processor time. So the laptop alone needs at least the sum of the tasks'
lengths, and the map is compared with that.
"""

import os
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, Tuple

from tests.bench.laptop import SUM
from tests.bench.views import called_s
from tests.support.machines import netlab
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan

LIMIT_S = 20


class Case(NamedTuple):
    lengths: Tuple[int, ...] = (1,) * 4  # in multiples of `task_s`
    laptop: float = 0.9  # its quota
    others: float = 0.2  # that of each, during the job
    measured: float = 0  # the same when they start, if it differs
    collapse: Tuple[float, ...] = ()  # their quota and its period, from mid-task on
    task_s: float = 15
    steps: int = 200000  # between two looks at its time, each of which opens a file


def uneven(position):
    return Case(tuple(10 if each == position else 1 for each in range(12)), task_s=8)


HALF = Case(laptop=0.72, others=0.36)
CASES = {
    "slow": Case(),
    "misjudged": Case(others=0.09, measured=0.9),
    "opening": Case(others=0.09, measured=0.9, steps=10000),
    "longer": Case(others=0.09, measured=0.9, task_s=30),
    "long_first": uneven(0),
    "long_middle": uneven(5),
    "long_last": uneven(11),
    "crawl": HALF._replace(collapse=(0.02, 0.05)),
    # Like a machine that swaps, the node itself stands still for a second at a time.
    "stall": HALF._replace(collapse=(0.02, 1.0)),
    "half": HALF,
    "many": Case((1,) * 80, task_s=3.75),
}


def limit_of(lan, line):
    """Return the speed of all machines at once without Leoronic, in cores.

    Four quotas on two cores give less than their sum.
    """

    def cores_of(machine):
        busy_s = LIMIT_S * machine.setup.share
        command = line.replace("{}", str(busy_s)) + " >/dev/null"
        return busy_s / called_s(machine, machine.user_home, command)

    for machine in lan.all:
        machine.stop()
    with ThreadPoolExecutor(len(lan.all)) as pool:
        return sum(pool.map(cores_of, lan.all))


def measure_case(name, case):
    """Print one row."""
    values = [f"{n * case.task_s * case.laptop:.3f}" for n in case.lengths]
    old, words = Setup(share=case.measured or case.others), " ".join(values)
    line = SUM.replace("BUSY", "ARGV[1]").replace("10000", str(case.steps))
    first = CALLER._replace(share=case.laptop)
    with bare_lan(old, old, old, first=first, is_drained=False) as lan:
        laptop, folder = lan.first, lan.first.folder("work")

        def limit(*quota):
            for machine in lan.workers if quota else ():
                machine.quota.set(*quota)

        limit(case.others)
        collapse = threading.Timer(case.task_s, limit, case.collapse)
        collapse.start()
        command = f"leoronic_map {shlex.quote(line)} -- {words} >../printed"
        map_s = called_s(laptop, folder, command, timeout=3600)
        assert laptop.check("cat ../printed", folder).split() == values
        collapse.join()
        limit(old.share)
        rows = laptop.rows()
        away = sum(row["node"] != laptop.name for row in rows)
        told = laptop.check("\n".join(f"leoronic_why {row['id']}" for row in rows))
        if name == "many":
            work_s = sum(map(float, values))
            name += f" (limit {work_s / limit_of(lan, line):.1f} s)"
    alone_s = sum(case.lengths) * case.task_s
    cells = [name, f"{case.task_s:g}", f"{alone_s:.1f}", f"{map_s:.1f}"]
    cells += [f"{alone_s / map_s:.2f}", away, told.count("has finished first")]
    print("| %s |" % " | ".join(map(str, cells)), flush=True)


def measure():
    """Print the table."""
    if netlab.missing():
        print("last_task: " + netlab.missing())
        return
    print("| case | task, s | alone, s | map, s | speed | elsewhere | by copies |")
    print("|" + "---|" * 7)
    for row in os.environ.get("LAST_TASK_ROWS", "").split() or CASES:
        name, _, seconds = row.partition(":")
        case = CASES[name]
        measure_case(name, case._replace(task_s=float(seconds or case.task_s)))
