"""Pools on a laptop with three slow, bare machines, beside local ones (needs root).

    bash tests/run --bench laptop_pools
    python3 -m tests.bench.laptop_pools short_search tables     # only these

The machines are those of laptop.py. Each timed program has a new cluster with empty
caches, and first runs locally. For the small ones, the figure is the
processor time of all machines together, so the host must be otherwise idle.
"""

import os
import shutil
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from tests.bench import pools
from tests.bench.laptop import LAPTOP, OLD
from tests.support.helpers import copy_program
from tests.support.machines import netlab
from tests.support.machines.bare_lan import bare_lan

PYTHON = "/usr/bin/python3"
PACKAGES = "scikit-learn", "pandas", "matplotlib"
TIMED = "one_second", "short_search", "medium_search", "long_search"
SMALL = "tables", "rounds", "plots", "evolution", "short_search"
RUN = (
    "source ~/venv/bin/activate; PYTHONPATH=~/leoronic/python OMP_NUM_THREADS=1 python"
)


def environment():
    """Return the folder of a virtual environment with the packages."""
    return str(Path(pools.environment(PYTHON, PACKAGES)).parents[1])


def busy_s():
    user, nice, system = Path("/proc/stat").read_text().split()[1:4]
    return (int(user) + int(nice) + int(system)) / os.sysconf("SC_CLK_TCK")


@contextmanager
def new_laptop(venv):
    """Yield a function that runs a program, and returns its time and processor time."""
    with bare_lan(OLD, OLD, OLD, first=LAPTOP, is_drained=False) as lan:
        laptop, results = lan.first, {}
        copy_program(laptop.user_home / "leoronic")
        netlab.run("cp", "-a", venv, str(laptop.user_home / "venv"))
        folder = laptop.folder("work")
        shutil.copy(Path(__file__).with_name("pool_programs.py"), folder)
        laptop.own(laptop.user_home)
        laptop.check('sed -i "s|%s|$HOME/venv|" ~/venv/bin/activate' % venv)
        laptop.check(f"{RUN} -m compileall -qq ~/leoronic/python; sync -f .")

        def run(program, kind):
            began, before = time.monotonic(), busy_s()
            out = laptop.check(f"{RUN} pool_programs.py {program} {kind}", folder, 1500)
            assert results.setdefault(program, out) == out, "the results differ"
            return time.monotonic() - began, busy_s() - before

        yield run


def measure_times(venv, programs):
    print("| program | local, s | on the cluster, s |\n" + "|---" * 3 + "|")
    for program in programs:
        program, _, kind = program.partition(":")
        with new_laptop(venv) as run:
            run("one_second", "local")  # The laptop's own files are in memory.
            local, first = (run(program, k)[0] for k in ("local", kind or "cluster"))
        print(f"| {program} | {local:.1f} | {first:.1f} |", flush=True)


def measure_costs(venv, programs):
    print("| program | local, processor s | more on the cluster |\n" + "|---" * 3 + "|")
    with new_laptop(venv) as run:
        for program in programs:
            kinds = "local", "local", "cluster", "cluster", "local"
            _, before, first, second, after = (run(program, kind)[1] for kind in kinds)
            local = (before + after) / 2
            print(
                f"| {program} | {local:.1f} | {(first + second) / 2 - local:.1f} |",
                flush=True,
            )


def measure(names=()):
    """Print both tables, or the rows with these names."""
    if netlab.missing():
        print("laptop_pools: " + netlab.missing())
        return
    venv = environment()
    measure_times(venv, [n for n in names or TIMED if n.partition(":")[0] in TIMED])
    measure_costs(venv, [name for name in SMALL if name in (names or SMALL)])


if __name__ == "__main__":
    measure(sys.argv[1:])
