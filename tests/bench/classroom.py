"""What a laptop sends and receives while its cold ghosts start ffmpeg (needs root).

    bash tests/run --bench classroom
    CLASSROOM_ROWS="1 8 8:apart" bash tests/run --bench classroom

A row is a number of bare ghosts. With `apart`, firewalls drop all between them. With
`working`, the laptop takes tasks too, and they last long enough to be shared.
"""

import os
import time

from tests.support.machines import netlab
from tests.support.machines.bare_lan import Setup, bare_lan

LINE = "ffmpeg -v error -f lavfi -i testsrc=d=1:s=160x120 -threads 1 {}.mp4"


def measure_row(count, case):
    ghosts, line = (
        [Setup(is_ghost=True)] * count,
        LINE + "; sleep 40" * (case == "working"),
    )
    with bare_lan(*ghosts, is_drained=case != "working") as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        if case == "apart":
            lan.keep_workers_apart()
        began, before = time.monotonic(), (laptop.sent_bytes(), laptop.received_bytes())
        laptop.check(f"leoronic_map '{line}' -- $(seq {2 * count})", folder, 900)
        seconds = time.monotonic() - began
        after = laptop.sent_bytes(), laptop.received_bytes()
        films = [(folder / f"{n + 1}.mp4").read_bytes() for n in range(2 * count)]
        assert len(set(films)) == 1
        used = len({row["node"] for row in laptop.rows()})
    sizes = (f"{(end - start) / 1e6:.1f}" for start, end in zip(before, after))
    return [str(used), *sizes, f"{seconds:.1f}"]


def measure():
    """Print the table."""
    if netlab.missing():
        print("classroom: " + netlab.missing())
        return
    print("| ghosts | with a task | sent, MB | received, MB | s |\n|" + "---|" * 5)
    for row in os.environ.get("CLASSROOM_ROWS", "1 8 20 20:working 8:apart").split():
        count, _, case = row.partition(":")
        print("| %s |" % " | ".join([row, *measure_row(int(count), case)]), flush=True)
