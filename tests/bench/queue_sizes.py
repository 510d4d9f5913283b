"""The time of each command and of the page's requests, with few and many tasks.

    bash tests/run --bench queue_sizes
    QUEUE_SIZES="10 20000" bash ...

The tasks are one finished map of `echo`. Each figure is the first call's, since that is
the one that finds nothing cached.
"""

import os
import sys
import time

from tests.support.clusters.nodes import Member

COMMANDS = {
    "`run true`": "leoronic_run true",
    "`add true`": "leoronic_add true",
    "`jobs`": "leoronic_jobs",
    "`get` of one task": "leoronic_get one ../got",
    "`logs` of the job": "leoronic_logs big",
    "`why` for the job, in a pipe": "leoronic_why big",
}
# The requests of each view, as in commands/web/page/.
VIEWS = {
    "the page's jobs": ["now", "overview"],
    "its view of the job": ["job big reported=2000", "images big", "tasks job=big"],
    "a search there": ["tasks job=big text=777"],
    "the report there": ["job big"],
}
ASK = """import sys, time; from leoronic.shared import control
began = time.monotonic()
for words in sys.argv[1:]: control.ask("view", *words.split())
print(time.monotonic() - began)"""


def seconds_with(count, python):
    """Return the seconds of each row."""
    with Member(python=python, env={"LEORONIC_CORES": "2"}) as node:
        folder = node.top / "work"
        folder.mkdir()

        def output_of(script):
            code, out, err = node.sh(script, timeout=1800, cwd=folder)
            assert code == 0, err
            return out

        output_of(f"seq {count} | leoronic_map --name big 'echo {{}}' >/dev/null")
        output_of("leoronic_run --name one 'echo 1 >result'")
        time.sleep(1)
        timed = "TIMEFORMAT=%%R; { time %s &>/dev/null; } 2>&1"
        scripts = [timed % command for command in COMMANDS.values()]
        ask = f"PYTHONPATH={node.program}/python {sys.executable} -c '{ASK}'"
        scripts += (f"{ask} '" + "' '".join(each) + "'" for each in VIEWS.values())
        return [float(output_of(script)) for script in scripts]


def measure(python):
    """Print the table. A queue keeps 100,000 finished tasks."""
    counts = list(map(int, os.environ.get("QUEUE_SIZES", "10 99000").split()))
    columns = [seconds_with(count, python) for count in counts]
    print(f"| seconds | {' | '.join(f'{count:,} tasks' for count in counts)} |")
    print("|---" * (len(counts) + 1) + "|")
    for title, *seconds in zip([*COMMANDS, *VIEWS], *columns):
        print(f"| {title} | {' | '.join(f'{each:.2g}' for each in seconds)} |")
