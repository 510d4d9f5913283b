"""Benchmarks. Each figure is compared with a baseline, its *floor*, from the same run.

    bash tests/run --bench [NAME...]          all quick ones, or the named ones
    bash tests/run --bench --long [NAME...]   also those that take many minutes
    ... --rounds N                            measure each figure N times (5)
    ... --machines N --by comrades,parallel   for the work with files (work.py)
    ... --shrink N                            smaller files and slower links, for it too

No time is asserted, because absolute times mean little on shared machines. The output
is a Markdown table. A floor is measured right before its figure. Ratios are taken in
each round, and a ratio above 1 means better than the floor.
"""

import argparse
import os
import platform
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from tests.bench import (
    builds,
    byte_costs,
    classroom,
    growth,
    home_reads,
    laptop,
    laptop_pools,
    large_library,
    last_task,
    library,
    one_machine,
    pieces,
    placement_rules,
    pools,
    queue_sizes,
    real_jobs,
    views,
    work,
)
from tests.support.clusters.nodes import Member
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import CHECKOUT, cpu_of, free_port, processes_of, stat_of
from tests.support.machines.bare_lan import BARE
from tests.support.machines.debian_roots import base_system
from tests.support.versions import releases
from tests.support.versions.updates import Ghost

ADDRESSES = ["127.14.0.%d" % n for n in range(31, 39)]
MANY = 100000
WORN_TASKS = 18000  # after which idle memory is measured again
SETTLE_S = 6.0  # until a node has ended its helpers and returned free memory
IDLE_S = 20.0  # for which idle nodes are observed
USUAL = "/usr/bin/python3"  # the interpreter that most users have
PYTHON = USUAL if os.path.exists(USUAL) else sys.executable
options = argparse.Namespace(rounds=5, tasks=3000)  # The command line overrides these.


def row(what, values, floors=(), floor="", is_cost=False):
    """Print a figure's row, from its values and its floor's, one for each round."""
    number = lambda value: "%.0f" % value if value >= 100 else "%.3g" % value  # noqa: E731
    ratio = low = ""
    if floors:
        ratios = [f / v if is_cost else v / f for v, f in zip(values, floors)]
        ratio = "%.2f" % statistics.median(ratios)
        low = "%s %s" % (number(statistics.median(floors)), floor)
    spread = "%s .. %s" % (number(min(values)), number(max(values)))
    cells = [what, number(statistics.median(values)), spread, low, ratio]
    print("| %s |" % " | ".join(cells), flush=True)


def beside(floor, measure):
    """Measure a floor and a figure in turn; return the values and the floors."""
    pairs = [(floor(), measure()) for _ in range(options.rounds)]
    floors, values = zip(*pairs)
    return values, floors


def cluster(stack, count, cores, program=CHECKOUT):
    """Start comrades that know each other."""
    addresses = ADDRESSES[:count]
    port, env = free_port(addresses), {"LEORONIC_CORES": str(cores)}
    nodes = [Member(a, port, addresses, program, PYTHON, env) for a in addresses]
    return [stack.enter_context(node) for node in nodes]


def write_list(node, count, command="true", conditions=""):
    """Write a list of equal tasks."""
    line = "1K 1 1K true '%s' '' '%s'\n" % (conditions, command)
    (node.directory / "list").write_text(line * count)


def run(node, script):
    """Run a script with the utilities; return its stdout."""
    code, out, err = node.sh(script, timeout=1800)
    assert code == 0, err
    return out.decode(errors="replace")


def timed(node, script):
    """Return the seconds that a script takes, without bash's start."""
    out = run(node, "TIMEFORMAT=%%R; { time { %s; } >/dev/null; } 2>&1" % script)
    return float(out.split()[-1])


def seconds(command, **more):
    """Return the seconds that a program takes."""
    began = time.monotonic()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **more)
    return time.monotonic() - began


def xargs(node, command="true"):
    """Return tasks per second of xargs, in the environment of a node's tasks."""
    script = "seq %d | xargs -P2 -n1 bash -c '%s'" % (options.tasks, command)
    return options.tasks / timed(node, script)


def rate(node, command="true", after=""):
    """Return tasks per second, from adding a list until leoronic_wait returns."""
    write_list(node, options.tasks, command)
    took = timed(node, "ids=$(leoronic_add_tasks_from_file list); leoronic_wait $ids")
    return options.tasks / (took + (timed(node, after) if after else 0.0))


def one_node():
    """Short tasks on one node, journalled, beside xargs -P2."""
    fetch = "for id in $(leoronic_get_queue --csv | tail -n %d | cut -d, -f1); do "
    fetch = (fetch + "leoronic_get_output $id; done") % options.tasks
    with ExitStack() as stack:
        (node,) = cluster(stack, 1, cores=2)
        for command, after in (("true", ""), ("echo $HOME", ""), ("echo $HOME", fetch)):
            found = beside(
                partial(xargs, node, command), partial(rate, node, command, after)
            )
            what = "`%s`" % command + ", each output fetched" * bool(after)
            row(f"one node, {options.tasks} x {what}, tasks/s", *found, "xargs -P2")
        if shutil.which("tsp"):
            found = beside(partial(xargs, node), partial(task_spooler, node))
            row(f"task-spooler, {options.tasks} x `true`, tasks/s", *found, "xargs -P2")


def task_spooler(node):
    """Return tasks per second of a private task-spooler with two slots."""
    script = (
        f"for ((i = 0; i < {options.tasks}; i++)); do tsp bash -c true; done; "
        "while tsp -l | grep -q -w -e queued -e running; do sleep 0.01; done"
    )
    with tempfile.TemporaryDirectory() as folder:
        private = f"export TS_SOCKET={folder}/socket TS_SLOTS=2 TMPDIR={folder}; "
        run(node, private + "tsp -S 2 &>/dev/null")
        try:
            return options.tasks / timed(node, private + script)
        finally:
            run(node, private + "tsp -K")


def many_values():
    """Adding a map of many values, beside as many seven-field tasks."""

    def adding(script):
        with ExitStack() as stack:
            (node,) = cluster(stack, 1, cores=1)
            line = "1K 1 1K true '' '' 'echo %d'\n"
            (node.directory / "list").write_text("".join(line % n for n in range(MANY)))
            run(node, "leoronic_drain")
            return timed(node, script)

    values = "seq %d | leoronic_map --no-wait 'echo {}'"
    fields = partial(adding, "leoronic_add_tasks_from_file list")
    found = beside(fields, partial(adding, values % MANY))
    row(f"adding a map of {MANY:,} values, s", *found, "seven fields", is_cost=True)
    tenths = [adding(values % (MANY // 10)) for _ in range(options.rounds)]
    row(f"adding a map of {MANY // 10:,} values, s", tenths)


def beside_release():
    """The queue's own speed, beside the last release of 1.0 on the same machine."""
    commit = "da2bdfe"
    waiting = "1K 1 1K true 'worker:tag none' '' "
    loop = "for ((i = 0; i < 100; i++)); do leoronic_add_task %s; done"
    at_once = "1K 1 1K true '' '' true; leoronic_wait $LEORONIC_ID"

    def from_file(node):
        lines = ("%s'echo %d'\n" % (waiting, n) for n in range(MANY // 5))
        (node.directory / "list").write_text("".join(lines))
        return timed(node, "leoronic_add_tasks_from_file list")

    def each_ms(node, words):
        return timed(node, loop % words) * 10

    def one_round(program):
        with ExitStack() as stack:
            (node,) = cluster(stack, 1, 2, program)
            figures = [1000 / rate(node), 1000 / rate(node, "echo $HOME")]
            figures += [each_ms(node, at_once), each_ms(node, waiting + "true")]
            figures.append(from_file(node))
        with ExitStack() as stack:
            return [*figures, 1000 / rate(cluster(stack, 3, 1, program)[0])]

    names = (
        "one node, `true`, ms for each task",
        "one node, `echo $HOME`, ms for each task",
        "from adding a task to its end seen, ms",
        "`leoronic_add_task` in a loop, ms",
        f"{MANY // 5:,} tasks from a file, s",
        "three comrades, `true`, ms for each task",
    )
    old = partial(one_round, releases.checkout(commit))
    values, floors = beside(old, partial(one_round, CHECKOUT))
    for name, ours, theirs in zip(names, zip(*values), zip(*floors)):
        row(name, ours, theirs, commit, is_cost=True)


def short_tasks():
    """Short tasks of map and run, beside version 1.2. They take turns."""
    loop = "for ((i = 0; i < 50; i++)); do leoronic_run %s; done </dev/null"
    works = (
        ("map of `echo {}`", "leoronic_map 'echo {}' -- {1..500}", 500),
        ("map of `wc -c {}`", "leoronic_map 'wc -c {}' -- f{1..300}", 300),
        ("loop of `run true`", loop % "true", 50),
        ("loop of `run uname`", loop % "uname", 50),
    )
    programs = releases.checkout(releases.V1_2.commit), CHECKOUT
    for count, cores in ((1, 2), (3, 1)):
        with ExitStack() as stack:
            old, new = (cluster(stack, count, cores, each)[0] for each in programs)
            for what, script, tasks in works:

                def each_ms(node, script=script, tasks=tasks):
                    run(node, "for n in {1..300}; do echo $n >f$n; done")
                    return 1000 * timed(node, script) / tasks

                found = beside(partial(each_ms, old), partial(each_ms, new))
                name = f"{count} x {cores} cores, {what}, ms for each task"
                row(name, *found, releases.V1_2.commit, is_cost=True)


def one_node_full():
    """Short tasks on one node while 100,000 others wait for a missing tag."""
    with ExitStack() as stack:
        full, empty = (cluster(stack, 1, cores=2)[0] for _ in range(2))
        write_list(full, MANY, "true", "worker:tag none")
        run(full, "leoronic_add_tasks_from_file list >/dev/null")
        rate(full), rate(empty)
        found = beside(lambda: rate(empty), lambda: rate(full))
    row("one node, 100,000 other tasks waiting, tasks/s", *found, "with none")


def three_nodes():
    """Short tasks on three comrades on these processors, replicated."""
    with ExitStack() as stack:
        nodes = cluster(stack, 3, cores=1)
        rate(nodes[0])
        found = beside(partial(xargs, nodes[0]), partial(rate, nodes[0]))
    row("three comrades on this machine, tasks/s", *found, "xargs -P2")


def one_at_a_time():
    """Durable adds in a shell loop, beside the start of a bash."""
    waiting = "leoronic_add_task 1K 1 1K true 'worker:tag none' '' true"
    at_once = "leoronic_add_task 1K 1 1K true '' '' true; leoronic_wait $LEORONIC_ID"
    loop = "for ((i = 0; i < 100; i++)); do %s; done"
    with ExitStack() as stack:
        (node,) = cluster(stack, 1, cores=2)
        each = lambda script: timed(node, loop % script) * 10  # noqa: E731
        for what, script in (
            ("`leoronic_add_task` in a loop, ms", waiting),
            ("the same inside `$(...)`, ms", "x=$(%s)" % waiting),
            ("from adding a task to its end seen, ms", at_once),
        ):
            found = beside(lambda: each("bash -c true"), lambda s=script: each(s))
            row(what, *found, "`bash -c true`", is_cost=True)


def large_file():
    """1 GiB of FILES: hashed, sent to two others, used on one; beside one `cat`."""

    def cat(node):
        run(node, "head -c 1G /dev/urandom >large; sync large")
        with socket.socket() as listener, open(node.directory / "copy", "wb") as copy:
            listener.bind((node.address, 0))
            listener.listen()
            send = "cat large >/dev/tcp/%s/%d" % listener.getsockname()
            with subprocess.Popen(["bash", "-c", send], cwd=node.directory):
                began = time.monotonic()
                subprocess.run(
                    "cat", stdin=listener.accept()[0], stdout=copy, check=True
                )
                took = time.monotonic() - began
        os.unlink(copy.name)
        return 1024 / took

    add = "leoronic_add_task 1K 1 1K true 'worker:is %s' large 'wc -c <large'"
    script, pairs = add % ADDRESSES[2] + "; leoronic_wait", []
    for _ in range(options.rounds):
        with ExitStack() as stack:
            node = cluster(stack, 3, cores=1)[0]
            pairs.append((cat(node), 1024 / timed(node, script)))
    floors, values = zip(*pairs)
    row("1 GiB of FILES to three comrades, MiB/s", values, floors, "`cat` over TCP")


def large_input():
    """A task's first read of a large input, in a view and in a plain workspace."""

    def mib_s(view):
        with Member(ADDRESSES[0], python=PYTHON, env={"LEORONIC_VIEW": view}) as node:
            run(node, "head -c 256M /dev/urandom >large")
            line = "TIMEFORMAT=%R; { time cat large >/dev/null; } 2>&1"
            return 256 / float(run(node, f"leoronic_run '{line}'"))

    found = beside(partial(mib_s, "off"), partial(mib_s, "on"))
    row("reading an input of 256 MiB in a view, MiB/s", *found, "from a copy")


def first_task():
    """From `bash leoronic` to the end of the first task."""

    def measure():
        began = time.monotonic()
        with Member(ADDRESSES[0], python=PYTHON) as node:
            run(node, "leoronic_add_task 1K 1 1K true '' '' true; leoronic_wait")
            return time.monotonic() - began

    low = [PYTHON, "-c", "import sqlite3, json, socket"]
    found = beside(lambda: seconds(low), measure)
    row("from `bash leoronic` to the first task done, s", *found, "Python", True)


INSERT = """
import sqlite3; d = sqlite3.connect('rows.db'); d.execute('PRAGMA journal_mode=WAL')
d.execute('CREATE TABLE r(k, v)'); rows = ((str(i), 'x' * 150) for i in range(%d))
d.executemany('INSERT INTO r VALUES(?, ?)', rows); d.commit(); d.close()
"""


def many(count=MANY):
    """Many waiting tasks from a file: time, memory, a restart, and a new comrade."""
    adds, floor_values, memory, starts, joins = [], [], [], [], []
    for _ in range(options.rounds if count == MANY else 1):
        with ExitStack() as stack:
            (node,) = cluster(stack, 1, cores=1)
            line = "1K 1 1K true 'worker:tag none' '' 'echo %d'\n"
            with open(str(node.directory / "list"), "w") as file:
                file.writelines(line % i for i in range(count))
            before = pss(node.pid)
            floor_values.append(
                seconds([PYTHON, "-c", INSERT % count], cwd=str(node.top))
            )
            adds.append(timed(node, "leoronic_add_tasks_from_file list"))
            time.sleep(4)  # Free memory is returned once the queue is quiet.
            memory.append(pss(node.pid) - before)
            node.stop()
            began = time.monotonic()
            node.launch()
            node.await_ready(60 + count / 1000)
            starts.append(time.monotonic() - began)
            new = Member(ADDRESSES[1], node.port, [node.address], python=PYTHON)
            began = time.monotonic()
            stack.enter_context(new)
            while int(run(new, "leoronic_get_queue --csv | wc -l")) <= count:
                time.sleep(0.2)
            joins.append(time.monotonic() - began)
    row(f"{count:,} tasks from a file, s", adds, floor_values, "SQLite alone", True)
    row("memory that they take, MiB", memory)
    row("start again with them, s", starts)
    row("a fresh comrade has them, s", joins)


def million():
    """A million tasks queued."""
    many(10 * MANY)


def pss(*pids):
    """Return the proportional set size of these processes, in MiB."""
    files = [Path("/proc", str(pid), "smaps_rollup") for pid in pids]
    found = [re.search(r"\nPss:\s+(\d+)", f.read_text()) for f in files if f.exists()]
    return sum(int(each.group(1)) for each in found if each) / 1024


def anonymous(pid):
    """Return the memory of a process that no file backs, and none shares, in MiB."""
    text = Path("/proc", str(pid), "smaps_rollup").read_text()
    return int(re.search(r"\nAnonymous:\s+(\d+)", text).group(1)) / 1024


def pids_of(node):
    """Return the processes of a node, including its orphan killer and its relay."""
    parents = {int(p): stat_of(p)[1:2] for p in os.listdir("/proc") if p.isdigit()}
    found = [node.pid, *processes_of(node.home)]
    for pid in found:  # The list grows during the loop.
        found += [p for p, parent in parents.items() if parent == [str(pid)]]
    return set(found)


def run_s(pids):
    """Return the processor time of processes, from the scheduler's nanoseconds."""
    files = [
        f for pid in pids for f in Path("/proc", str(pid)).glob("task/*/schedstat")
    ]
    return sum(int(f.read_text().split()[0]) for f in files) / 1e9


def loopback(column):
    """Return a counter of loopback: column 8 is bytes sent, and 9 is packets."""
    text = Path("/proc/self/net/dev").read_text()
    return int(re.search(r"^ *lo:(.*)", text, re.M).group(1).split()[column])


def idle():
    """Memory, processor time and traffic of idle comrades and an idle ghost."""
    memory, floor_values, ghosts, busy, traffic = [], [], [], [], []
    for _ in range(options.rounds):
        with_ghost = GhostCluster(1, 1, 61)
        with_ghost.ghosts[0].env["LEORONIC_PYTHON"] = PYTHON  # to share no pages
        bare = [PYTHON, "-S", "-c", "import time; time.sleep(9)"]
        with ExitStack() as stack:  # alone, so that no other Python shares its pages
            (node,) = cluster(stack, 1, cores=2)
            time.sleep(1)
            memory.append(pss(*pids_of(node)))
        with subprocess.Popen(bare) as process:
            time.sleep(1)
            floor_values.append(pss(process.pid))
            process.kill()
        with with_ghost:
            time.sleep(1)
            ghosts.append(pss(with_ghost.ghosts[0].process.pid))
    row(
        "idle comrade, all its memory (PSS), MiB",
        memory,
        floor_values,
        "bare Python",
        True,
    )
    row("idle ghost, MiB", ghosts)
    with ExitStack() as stack:
        (node,) = cluster(stack, 1, cores=2)
        batches = max(WORN_TASKS // options.tasks, 1)
        for _ in range(batches):
            rate(node)
        time.sleep(SETTLE_S)
        what = f"idle comrade after {batches * options.tasks:,} tasks, MiB"
        row(what, [pss(*pids_of(node))])
        row("its anonymous memory, MiB", [anonymous(node.pid)])
    with ExitStack() as stack:
        pids = [node.pid for node in cluster(stack, 3, cores=2)]
        time.sleep(3)  # until they have met
        for _ in range(options.rounds):
            cpu, sent = run_s(pids), loopback(8)
            time.sleep(IDLE_S)
            busy.append((run_s(pids) - cpu) / 3 / IDLE_S * 100)
            # Three comrades have three links, and each byte is counted when it is sent.
            traffic.append((loopback(8) - sent) / 3 / IDLE_S)
    row("idle comrade of three, % of a core", busy)
    row("idle traffic for each peer, both ways, bytes/s", traffic)


def encryption():
    """Idle memory, receiving and real work beside version 1.2, in turns."""
    shared = "head -c 100M /dev/urandom >large"
    receive = "leoronic_add_task 1K 1 1K true 'worker:is %s' large true; leoronic_wait"
    inputs = "for n in {1..24}; do head -c 3M /dev/urandom >f$n; done; rm -f *.gz"

    def one_round(program):
        figures = []
        with ExitStack() as stack:
            (node,) = cluster(stack, 1, 1, program)
            time.sleep(1)
            figures.append(pss(*pids_of(node)))
        with ExitStack() as stack:
            first, second = cluster(stack, 2, 1, program)
            ghost = Ghost(ADDRESSES[2], first.port, ADDRESSES[:1], program, PYTHON)
            ghost.env["LEORONIC_CORES"] = "1"
            stack.enter_context(ghost)
            time.sleep(2)
            figures += [pss(*pids_of(second)), pss(*pids_of(ghost))]
            figures.append(pss(*pids_of(first)))
            figures += [anonymous(second.pid), anonymous(ghost.pid)]
            for receiver in (second, ghost):
                run(first, shared)
                before = cpu_of(receiver.pid)
                run(first, receive % receiver.address)
                figures.append(cpu_of(receiver.pid) - before)
                run(first, "leoronic_clean")
            run(first, inputs + "; leoronic_run -n true")
            figures.append(timed(first, "leoronic_map 'gzip -k {}' -- f{1..24}"))
            time.sleep(3)
            figures += [pss(*pids_of(second)), pss(*pids_of(ghost))]
            figures.append(pss(*pids_of(first)))
        return figures

    idle_nodes = "a comrade", "a ghost", "a comrade with its relay"
    names = (
        "idle: a comrade as the only node, MiB",
        *(f"idle: {each} in a cluster of three, MiB" for each in idle_nodes),
        *(f"idle: {each}, anonymous memory, MiB" for each in idle_nodes[:2]),
        *(f"{each} receives 100 MiB, processor s" for each in idle_nodes[:2]),
        "`gzip -k` of 24 files of 3 MiB on all three, s",
        *(f"idle after that work: {each}, MiB" for each in idle_nodes),
    )
    commit = releases.V1_2.commit
    old, new = (partial(one_round, x) for x in (releases.checkout(commit), CHECKOUT))
    old(), new()  # The first start in a folder compiles, and uses more memory.
    values, floors = beside(old, new)
    for name, ours, theirs in zip(names, zip(*values), zip(*floors)):
        row(name, ours, theirs, commit, is_cost=True)


# first_task comes first: the first start in a folder compiles, and uses 2 MiB more.
QUICK = (first_task, one_node, one_node_full, three_nodes, one_at_a_time, many, idle)
QUICK += (large_file, many_values, beside_release, short_tasks)
QUICK += (encryption, large_input)
BENCHES = {bench.__name__: bench for bench in (*QUICK, million)}
# These take many minutes, and print tables of their own.
ON_BARE_MACHINES = {
    "views": lambda: views.measure(options.rounds),
    "laptop": laptop.measure,
    "laptop_pools": laptop_pools.measure,
    "library": library.measure,
    "large_library": large_library.measure,
    "last_task": last_task.measure,
    "builds": builds.measure,
    "byte_costs": byte_costs.measure,
    "home_reads": home_reads.measure,
    "classroom": classroom.measure,
    "pieces": pieces.measure,
    "real_jobs": real_jobs.measure,
}
LONG = {
    "one_machine": lambda: one_machine.measure(options.rounds, PYTHON),
    "queue_sizes": lambda: queue_sizes.measure(PYTHON),
    "pools": lambda: pools.measure(options.rounds),
    "growth": growth.measure,
    "placement_rules": placement_rules.measure,
    **ON_BARE_MACHINES,
}
DOWNLOADS = {
    "pools": pools.environment,
    "laptop_pools": laptop_pools.environment,
    "builds": builds.fetch_sources,
    "real_jobs": builds.fetch_sources,
}


def download(names):
    """Put what these benchmarks need from a mirror into the tests' cache."""
    if set(names) & set(ON_BARE_MACHINES) and shutil.which("debootstrap"):
        base_system(*BARE, "python3")
    for name in set(names) & set(DOWNLOADS):
        DOWNLOADS[name]()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    choices = [[], *BENCHES, *work.WORKS, *LONG]
    parser.add_argument("names", nargs="*", choices=choices, default=[])
    parser.add_argument("--rounds", type=int, default=options.rounds)
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--machines", type=int, default=4)
    parser.add_argument("--shrink", type=int, default=1)
    parser.add_argument("--by", default="comrades,ghosts,parallel")
    parser.add_argument("--download", action="store_true", help="measure nothing")
    parser.parse_args(namespace=options)
    options.tasks *= 5 if options.long else 1
    usual = BENCHES if options.long else [bench.__name__ for bench in QUICK]
    names = options.names or [*usual, *work.WORKS, *(LONG if options.long else ())]
    if options.download:
        download(names)
        return
    print("%d x %s, %s" % (os.cpu_count(), platform.machine(), platform.platform()))
    benches = [BENCHES[name] for name in names if name in BENCHES]
    if benches:
        print("\n| what | median | least .. greatest | floor | ratio |")
        print("|" + "---|" * 5)
    for bench in benches:
        bench()
    works = [name for name in names if name in work.WORKS]
    if works:
        work.measure(works, options.machines, options.by.split(","), options.shrink)
    for name in names:
        if name in LONG:
            print()
            LONG[name]()


if __name__ == "__main__":
    main()
