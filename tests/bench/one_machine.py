"""Maps on a single machine, by the clock, beside `xargs -P2` and GNU parallel.

    bash tests/run --bench one_machine --rounds 3
    ONE_MACHINE="md5sum head" bash ...

Each run has a new folder with new inputs, which are on the disk and in the page cache.
All tools start one shell for each task, and must leave the same files and lines.
"""

import os
import shlex
import shutil
import statistics
import subprocess
import tempfile
from functools import partial
from pathlib import Path
from typing import Callable, NamedTuple

from tests.bench.real_inputs import write_noise, write_small_photo
from tests.support.clusters.nodes import Member

TOOLS = {
    "xargs": "xargs -P2 -I{} bash -c",
    "GNU parallel": "parallel --will-cite -j2",
    "Leoronic": "leoronic_map",
}
SCRIPT = """import json, sys
from library.folder1 import module1
print(json.dumps([open(sys.argv[1]).read(), module1.NUMBER]))
"""


class Work(NamedTuple):
    """A map, whose values are the files that `write` makes, or else numbers."""

    title: str
    line: str
    count: int
    name: str = "{}"
    write: Callable = lambda path, number: None


def write_text(path, number):
    path.write_text("".join(f"{number * n * n % 9973}\n" for n in range(2000)))


def write_project(path, number):
    """Write a value's file, and with the first one the script and its library."""
    path.write_text(str(number))
    if number == 1:
        path.with_name("script.py").write_text(SCRIPT)
        for each in range(5000):
            folder = path.with_name("library") / f"folder{each // 50}"
            folder.mkdir(parents=True, exist_ok=True)
            (folder / f"module{each % 50}.py").write_text(f"NUMBER = {each}\n" * 40)


LARGE = 24, "{}.bin", partial(write_noise, 40)
WORKS = {
    "echo": Work("1,000 `echo`", "echo {}", 1000),
    "gzip": Work(
        "`gzip -k` of 500 small files", "gzip -nk {}", 500, "{}.txt", write_text
    ),
    "md5sum": Work("`md5sum` of 24 files of 40 MB", "md5sum {}", *LARGE),
    "head": Work("`head -c 20M {} >{}.out` of those", "head -c 20M {} >{}.out", *LARGE),
    "convert": Work(
        "`convert` of 60 small photos",
        "convert -limit thread 1 {} -resize 25% jpg:{}.out",
        60,
        "{}.jpg",
        write_small_photo,
    ),
    "scripts": Work(
        "20 Python scripts in a tree of 5,000 files",
        "python3 -B script.py {}",
        20,
        "{}.txt",
        write_project,
    ),
}


def prepared_folder(node, work):
    """Return a new folder with the inputs of some work. Its values are in ../values."""
    folder = Path(tempfile.mkdtemp(dir=str(node.top))) / "work"
    folder.mkdir()
    values = {n: work.name.format(n) for n in range(1, work.count + 1)}
    for number, name in values.items():
        work.write(folder / name, number)
    folder.with_name("values").write_text("\n".join(values.values()) + "\n")
    subprocess.check_call(["sync", "-f", str(folder)])
    return folder


def run_once(node, work, tool):
    """Return the seconds that a tool takes, and what it has left and printed."""
    folder = prepared_folder(node, work)
    command = f"{TOOLS[tool]} {shlex.quote(work.line)} <../values >../lines 2>../errors"
    script = f"PATH=/usr/bin:/bin; TIMEFORMAT=%R; time {command}"
    code, _, seconds = node.sh(script, timeout=600, cwd=folder)
    assert code == 0, folder.with_name("errors").read_text()
    listing = "sort ../lines; find . -type f -exec cksum {} + | sort"
    left = subprocess.check_output(listing, shell=True, cwd=str(folder))
    shutil.rmtree(str(folder.parent))
    return float(seconds), left


def measure_row(node, work, tools, rounds):
    seconds = {tool: [] for tool in tools}
    results = set()
    for _ in range(rounds):
        for tool in tools:
            took, left = run_once(node, work, tool)
            seconds[tool].append(took)
            results.add(left)
    assert len(results) == 1, "the results differ"
    floors = seconds.pop("xargs")
    cells = [f"{statistics.median(floors):.2f}"]
    for times in seconds.values():
        share = statistics.median(floor / each for floor, each in zip(floors, times))
        cells.append(f"{share:.2f} ({statistics.median(times):.2f})")
    print(f"| {work.title} | {' | '.join(cells)} |", flush=True)


def measure(rounds, python):
    """Print the table."""
    tools = [t for t in TOOLS if t != "GNU parallel" or shutil.which("parallel")]
    shares = (f"{tool}'s share of its speed (s)" for tool in tools[1:])
    print(f"| work | xargs, s | {' | '.join(shares)} |\n|" + "---|" * (len(tools) + 1))
    with Member(python=python, env={"LEORONIC_CORES": "2"}) as node:
        for name in os.environ.get("ONE_MACHINE", " ".join(WORKS)).split():
            measure_row(node, WORKS[name], tools, rounds)
