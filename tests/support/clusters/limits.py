"""The limits of limits.md as bash scripts, tried on a real node under caps.

A case prepares an input of size $N and hands it to a node. `try_at` reports what that
cost the node. system/nodes/test_limits.py runs SMALL, and lab/load/test_large_limits.py
LARGE.
"""

import re
import time
from typing import NamedTuple

from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, cpu_of, memory_of

MIB = 1 << 20
SHELL_MIB = 64  # for the caller's shell, unless the input itself is in its memory
HELPERS = r"""
repeat() { yes "$1" | tr -d '\n' | head -c "$2"; }  # TEXT BYTES
lines() { yes "$1$(repeat x $((1023 - ${#1})))" | head -c "$2"; }  # START BYTES
waiting() { leoronic_top </dev/null | head -1 | tr -d , | grep -qw "$1 waiting"; }
TASK='0 1 0 true "" ""' NEVER='--on nobody' SPECIAL='"$a"*\;'"'?'"'${b}~[c]'
"""


class Case(NamedTuple):
    """One way to reach a limit."""

    row: str  # how the limit's row in docs/reference/limits.md begins
    most: int
    prepare: str  # bash, not measured
    call: str  # bash; it succeeds only if the whole input was taken
    beyond: str  # part of the message for a larger input
    node_mib: int = 400  # the cap on the node's memory, including threads' stacks
    shell_mib: int = SHELL_MIB
    seconds: int = 60  # the cap on each process's processor time
    step: int = 1  # the least by which the limit can be exceeded
    is_refused: bool = True  # otherwise the excess is not sent ahead


SMALL = {
    "line": Case(
        "a line of a task file",
        1_000_000,
        """{ echo -n "$TASK true #"; repeat "'a' " $N; } | head -c $N >list""",
        "leoronic_add_tasks_from_file list",
        "1,000,000 characters",
    ),
    "command": Case(
        "a command",
        120_000,
        "{ echo -n 'printf '; repeat x $((N - 7)); } >line",
        '[ $(leoronic_run "$(<line)" | wc -c; exit $PIPESTATUS) = $((N - 7)) ]',
        "120,000 bytes",
    ),
    "command of special characters": Case(
        "a command",
        120_000,
        '{ echo -n ": "; repeat "$SPECIAL " $N; } | head -c $N >line',
        'leoronic_add $NEVER "$(<line)"',
        "120,000 bytes",
    ),
    "special characters in a sweep": Case(
        "a command",
        120_000,
        '{ echo -n ": {} "; repeat "$SPECIAL " $N; } | head -c $N >line',
        'leoronic_add_sweep 0 1 0 true "worker:tag nobody" "" "$(<line)" -- ab',
        "120,000 bytes",
    ),
    "placeholders": Case(
        "placeholders",
        1024,
        "{ echo -n 'printf %s'; repeat ' {}' $((3 * N)); } >line",
        'leoronic_map "$(<line)" -- "\'" >out && [ $(wc -c <out) = $N ]',
        "1024 placeholders",
    ),
    "variable": Case(
        "a variable",
        120_000,
        "repeat x $((N - 2)) >value",  # with X and =
        "X=$(<value); leoronic_run --env X 'echo ${#X}' >out && grep -x ${#X} out",
        "120,000 bytes",
    ),
    "condition": Case(
        "a condition",
        10_000,
        "",
        'leoronic_add --if "worker:tag $(repeat x $((N - 11)))" true',
        "10,000 bytes",
    ),
    "id": Case(
        "an id",
        64,
        "",
        "leoronic_add_task 0 1 0 true '' '' true $(repeat x $N)",
        "64 letters",
    ),
    "name": Case(
        "an id", 64, "", "leoronic_run --name $(repeat x $N) true", "64 letters"
    ),
    "tag": Case("a tag", 200, "", "leoronic_add_tag $(repeat x $N)", "200"),
    "retries": Case("`--retries`", 100, "", "leoronic_run --retries $N true", "100"),
}
LARGE = {
    "tasks in a file": Case(
        "tasks in one call",
        1_000_000,
        """seq $N | sed "s/.*/0 1 0 true 'worker:tag nobody' '' 'echo &'/" >list""",
        "leoronic_add_tasks_from_file list >ids && [ $(wc -l <ids) = $N ]",
        "1,000,000 tasks",
        node_mib=2500,
        seconds=600,
    ),
    "values of a map": Case(
        "tasks in one call",
        1_000_000,
        "seq $N >values",
        "leoronic_map --no-wait $NEVER echo <values && waiting $N",
        "1,000,000 tasks",
        node_mib=2500,
        seconds=600,
    ),
    "rows of a table": Case(
        "tasks in one call",
        1_000_000,
        "{ echo 'a;b'; seq $N | sed 's/$/;x/'; } >rows.csv",
        "leoronic_map --no-wait $NEVER --csv rows.csv 'echo {a} {b}' && waiting $N",
        "1,000,000 tasks",
        node_mib=2500,
        seconds=600,
    ),
    "bytes of a task file": Case(
        "a task file",
        128 * MIB,
        """lines "0 1 0 true 'worker:tag nobody' '' " $N >list""",
        "leoronic_add_tasks_from_file list >ids && [ $(wc -l <ids) -ge $((N >> 10)) ]",
        "128M",
        node_mib=1500,
        seconds=300,
    ),
    "bytes of values": Case(
        "a task file",
        128 * MIB,
        "lines '' $N >values",
        "leoronic_map --no-wait $NEVER echo <values && waiting $(grep -c . values)",
        "128M",
        node_mib=2000,
        seconds=300,
    ),
    "arguments": Case(
        "the arguments",
        256 * MIB,
        "yes $(repeat x 65535) | head -c $((N - 8192)) >values",
        "mapfile -t all <values; "
        'leoronic_map --no-wait $NEVER echo -- "${all[@]}" && waiting ${#all[@]}',
        "256M",
        node_mib=3500,
        shell_mib=4000,
        seconds=600,
        step=8192,
    ),
    "exported variables": Case(
        "the exported variables",
        8 * MIB,
        "repeat x $((N - 8192)) >value",
        "(export X=$(<value); leoronic_add $NEVER true)",
        "8M",
        shell_mib=400,
        step=8192,
    ),
    "files": Case(
        "FILES",
        6000,
        "for ((i = 0; i < N; i++)); do echo $i >$i.txt; done",
        'leoronic_add_task 0 1 0 true "" "$(printf "%s;" *.txt)" "cat $(echo *.txt)" '
        "&& leoronic_wait && leoronic_get_output last | sort -u | wc -l | grep -x $N",
        "600,000",
        seconds=120,
        step=500,
    ),
    "standard input": Case(
        "standard input",
        1024 * MIB,
        "",
        "head -c $N /dev/zero | leoronic_run wc -c >out && grep -x $N out",
        "longer than 1",
        seconds=120,
    ),
    "bytes of a directory": Case(
        "a directory",
        100 * MIB,
        "mkdir d; head -c $N /dev/urandom >d/a",
        "leoronic_run 'ls d' | grep -x a",
        "over 100 MB",
        is_refused=False,
    ),
    "entries of a directory": Case(
        "a directory",
        10_000,
        "mkdir d; for ((i = 0; i < N; i++)); do echo $i >d/$i; done",
        "leoronic_run 'ls d' | wc -l | grep -x $N",
        "10,000",
        is_refused=False,
    ),
    "bytes of a small file": Case(
        "small files",
        MIB,
        "echo 'cat *.dat' >s.sh; head -c $N /dev/urandom >a.dat",
        "leoronic_run bash s.sh | cmp - a.dat",
        "over 1 MB",
        is_refused=False,
    ),
    "bytes of small files": Case(
        "small files",
        20 * MIB,
        "echo 'cat *.dat' >s.sh; head -c $((N - 10)) /dev/urandom "
        "| split -b 1M - x.; "
        "for name in x.*; do mv $name $name.dat; done",
        "leoronic_run bash s.sh | wc -c | grep -x $((N - 10))",  # s.sh has the rest
        "20 MB",
        is_refused=False,
    ),
    "number of small files": Case(
        "small files",
        1000,
        "echo 'cat *.dat' >s.sh; for ((i = 0; i < N; i++)); do echo $i >$i.dat; done",
        "leoronic_run bash s.sh | wc -l | grep -x $N",
        "1,000",
        is_refused=False,
    ),
}


class Outcome(NamedTuple):
    """The result of a call, and what it cost the node."""

    code: int
    err: str
    is_queue_empty: bool
    stored_kib: int
    cpu_s: float
    grown_mib: float
    wall_s: float


def capped_node(mib, seconds, **more):
    """Return a node that dies if it needs more memory or processor time."""
    return Member(prefix=["prlimit", f"--data={mib * MIB}", f"--cpu={seconds}"], **more)


def try_at(case, size):
    """Send a new node an input of this size. Node and shell must both survive."""
    with capped_node(case.node_mib, case.seconds) as node:
        folder = node.top / "user"
        folder.mkdir()
        start = f"{HELPERS}\nN={size}\n"
        node.prefix = []
        assert node.sh(start + case.prepare, timeout=600, cwd=folder)[0] == 0
        node.prefix = ["prlimit", f"--data={case.shell_mib * MIB}"]
        node.prefix.append(f"--cpu={case.seconds}")
        stored = _stored_kib(node)
        before = cpu_of(node.pid), memory_of(node.pid), time.monotonic()
        script = f"{start}{{ {case.call}; }} >/dev/null; echo $?"
        _, out, err = node.sh(script, timeout=2 * case.seconds, cwd=folder)
        message = err.decode(errors="replace")
        assert out and node.is_up(), message[-1000:] + node.told()
        after = cpu_of(node.pid), memory_of(node.pid), time.monotonic()
        is_empty = node.sh("leoronic_get_queue --csv | head -2 | wc -l")[1] == b"1\n"
        stored = _stored_kib(node) - stored
        costs = [late - early for early, late in zip(before, after)]
        return Outcome(int(out), message, is_empty, stored, *costs)


def _stored_kib(node):
    return int(node.sh('du -sk "$LEORONIC_HOME" 2>/dev/null | cut -f1')[1])


def check_beyond(case):
    """Check the answer to an input just beyond the limit; return it."""
    outcome = try_at(case, case.most + case.step)
    if case.is_refused:
        assert outcome.code != 0 and case.beyond in outcome.err, outcome
        assert outcome.is_queue_empty and outcome.stored_kib < 1024, outcome
    else:
        assert outcome.code == 0, "the task did not get the rest when it used it"
        # The limit is named only if no machine is known to fetch the rest.
        call = case.call.replace("leoronic_run", "leoronic_run --dry-run $NEVER")
        dry_run = try_at(case._replace(call=call), case.most + case.step)
        assert case.beyond in dry_run.err, dry_run
    return outcome


def check_growth(case):
    """Check that the limit and a tenth of it are accepted, at linear cost.

    Return both outcomes.
    """
    tenth, whole = try_at(case, case.most // 10), try_at(case, case.most)
    assert (tenth.code, whole.code) == (0, 0), (tenth, whole)
    # The factor allows for caches and a busy machine; quadratic cost gives 100.
    assert whole.cpu_s <= 30 * tenth.cpu_s + 2, (tenth, whole)
    assert whole.grown_mib <= 12 * tenth.grown_mib + 16, (tenth, whole)
    return tenth, whole


def documented(heading):
    """Return the first cell of each row in a section of docs/reference/limits.md."""
    text = (CHECKOUT / "docs/reference/limits.md").read_text("utf-8")
    section = text.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"(?m)^\| (.*?) \|", section)[1:]
