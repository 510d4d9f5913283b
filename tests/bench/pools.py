"""The Python pool beside other executors, on the same two cores.

    bash tests/run --bench pools [--rounds N]
    python3 tests/bench/pools.py [--rounds N] [WORK...] [EXECUTOR...]     only some

Each figure comes from a new run of the script pool_work.py, and the executors take
turns. The libraries are installed into a virtual environment of their own.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from tests.support.clusters.nodes import Member, await_component
from tests.support.helpers import CHECKOUT
from tests.support.machines import netlab
from tests.support.versions import releases

PACKAGES = "joblib", "scikit-learn", "dask[distributed]"
PYTHON = os.path.realpath(sys.executable)  # outside the environment of the tests
RELEASE = os.environ.get("RELEASE", "986b9a5e")  # the commit of the executor "released"
SLOW_MODULE = """
import time
END = time.process_time() + 1
while time.process_time() < END:
    pass
VALUE = 1
"""
WORKS = {
    "warm_call": "a warm call, ms",
    "rounds": "30 rounds of 8 calls, 1 s import, s",
    "grid_search": "GridSearchCV, 60 fits, s",
    "many_calls": "10,000 calls of 1 ms, s",
    "shared_argument": "10 MB shared by 1,000 calls, s",
    "large_array": "20 calls that get and return 40 MB, s",
    "read_files": "200 calls that each read a file of 1 MB, s",
    "paths": "1,000 uses of a path within a call, ms",
}
EXECUTORS = {
    "cluster": "Cluster",
    "named": "named",
    "processes": "ProcessPoolExecutor",
    "loky": "loky",
    "dask": "dask.distributed",
    "released": RELEASE,
}
LEFT_OUT = {
    ("grid_search", "named"),  # joblib makes the pool
    ("shared_argument", "dask"),  # It would hold 10 GB of copies.
}


def environment(python=PYTHON, packages=PACKAGES):
    """Return an interpreter that has the libraries, from the tests' cache."""
    script = 'source "$0"; environment "$@"'
    words = [CHECKOUT / "tests" / "environments.bash", python, "pools"]
    command = ["bash", "-c", script, *words, *packages]
    return subprocess.check_output(command, text=True).strip()


def run(node, python, work, executor):
    """Run the script as a user of a node would, and return its seconds."""
    shutil.copy(Path(__file__).with_name("pool_work.py"), node.directory)
    (node.directory / "slow.py").write_text(SLOW_MODULE)
    env = dict(node.env, PYTHONPATH=str(node.program / "python"))
    env["PYTHONDONTWRITEBYTECODE"] = "1"
    command = [*node.prefix, python, "pool_work.py", work, executor]
    return float(subprocess.check_output(command, cwd=node.directory, env=env))


def print_row(*cells):
    print("| %s |" % " | ".join(cells), flush=True)


def compare(works, executors, rounds):
    """Print the median seconds of each workload on each executor."""
    python, env = environment(), {"LEORONIC_CORES": "2"}
    print_row("work", *(EXECUTORS[executor] for executor in executors))
    print("|" + "---|" * (1 + len(executors)))
    for work in works:
        found = {e: [] for e in executors if (work, e) not in LEFT_OUT}
        for executor in [*found] * rounds:
            program = releases.checkout(RELEASE) if executor == "released" else CHECKOUT
            with Member(program=program, env=env) as node:
                found[executor].append(run(node, python, work, executor))
        scale = 1000 if WORKS[work].endswith(" ms") else 1
        medians = {e: "%.3g" % (scale * statistics.median(found[e])) for e in found}
        print_row(WORKS[work], *(medians.get(executor, "") for executor in executors))


def card_bytes(machine):
    """Return what a machine has received and sent."""
    (card,) = json.loads(machine.ip("-s", "-j", "link", "show", "eth0"))
    return card["stats64"]["rx"]["bytes"], card["stats64"]["tx"]["bytes"]


def count_traffic(executors):
    """Print what the shared argument costs the network cards of three machines."""
    if netlab.missing():
        print("\nno count of the links' bytes: " + netlab.missing())
        return
    print("\n| 10 MB shared by 1,000 calls, MB received / sent | script's | 2 | 3 |")
    print("|" + "---|" * 4)
    for executor in executors:
        with ExitStack() as stack:
            lan = netlab.Lan(3)
            stack.callback(lan.close)
            for machine in lan.nodes:
                machine.env["LEORONIC_CORES"] = "2"
                machine.start()
            await_component(lan.nodes)
            lan.nodes[0].call("leoronic_drain")  # or it would be done before the others
            run(lan.nodes[0], sys.executable, "shared_argument", executor)
            counts = [card_bytes(machine) for machine in lan.nodes]
        cells = ["%.1f / %.1f" % (rx / 1e6, tx / 1e6) for rx, tx in counts]
        print_row(EXECUTORS[executor], *cells)


def measure(rounds, names=()):
    """Measure everything, or the workloads and executors that are named."""
    works = [work for work in (*WORKS, "traffic") if work in names]
    executors = [executor for executor in EXECUTORS if executor in names] or EXECUTORS
    timed = [work for work in WORKS if work in works or not works]
    if timed:
        compare(timed, executors, rounds)
    if "traffic" in works or not works:
        count_traffic([e for e in executors if e in ("cluster", "named")])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", choices=[[], *WORKS, "traffic", *EXECUTORS])
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    measure(arguments.rounds, arguments.names)
