"""The processor time of reading files in place on the caller's machine (needs root).

    bash tests/run --bench home_reads
    HOME_READS_MB=500 HOME_READS_FILES=2 bash ...

Each figure is for the whole machine, and the files are not cached. The cost of the same
map over small files is taken off, so that only the bytes count.
"""

import os
from functools import partial

from tests.bench.laptop import loop_of
from tests.bench.real_inputs import Job, write_inputs, write_noise
from tests.support.machines import netlab
from tests.support.machines.bare_lan import CALLER, bare_lan

FILES = int(os.environ.get("HOME_READS_FILES", "10"))
MEGABYTES, SMALL_MB = int(os.environ.get("HOME_READS_MB", "100")), 5
LINES = "cat {} >/dev/null", "md5sum {}", "sha256sum {}"


def used_ms(laptop, command, megabytes):
    folder = laptop.folder(os.urandom(4).hex())
    job = Job("", "{}.bin", partial(write_noise, megabytes))
    write_inputs(folder, job, range(FILES))
    laptop.own(folder)
    before_s = laptop.quota.used_s()
    laptop.check(command, folder)
    used_s = laptop.quota.used_s() - before_s
    laptop.check("rm *.bin", folder)
    return 1000 * used_s


def ms_for_each_mb(laptop, command):
    _, small, large = (
        used_ms(laptop, command, size) for size in (SMALL_MB, SMALL_MB, MEGABYTES)
    )
    return (large - small) / FILES / (MEGABYTES - SMALL_MB)


def measure():
    """Print the table."""
    if netlab.missing():
        print("home_reads: " + netlab.missing())
        return
    rows = {line: [] for line in LINES}
    for is_old in True, False:
        with bare_lan(
            first=CALLER._replace(share=1, has_old_kernel=is_old), is_drained=False
        ) as lan:
            for line, row in rows.items():
                commands = [loop_of(line, "*.bin")] if is_old else []
                commands.append(f"leoronic_map --no-copy '{line}' -- *.bin")
                row += (ms_for_each_mb(lan.first, each) for each in commands)
    print("| ms for each MB | a loop | before Linux 6.16 | since |\n|---|---|---|---|")
    for line, row in rows.items():
        print(f"| `{line}` | " + " | ".join(f"{ms:.2f}" for ms in row) + " |")
