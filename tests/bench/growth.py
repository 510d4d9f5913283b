"""Whether the node's work grows in step with a job, and its memory stays bounded.

    bash tests/run --bench growth

Times are the processor time of one comrade with two slots and of its view's server,
without the tasks' own. Memory is the comrade's peak after a start and one command.
"""

from contextlib import closing

from node.state import database
from records.encoding import decode, text_of
from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, children_of, cpu_of, memory_of, until

CALL_S = 3600.0
WAYS = {"view": "on", "plain": "off"}  # values of LEORONIC_VIEW
FINISHED = 100_000
LARGE_MAP = "leoronic_map --name large 'echo {}' <values"
COMMANDS = {
    "wait": "leoronic_wait large",
    "why": "leoronic_why large",
    "retry": "leoronic_retry large",
    "get_output": "leoronic_get_output large",
    "jobs": "leoronic_jobs",
    "map --resume": LARGE_MAP.replace("--name", "--resume --name"),
}


def comrade(view, program):
    return Member(program=program, env={"LEORONIC_CORES": "2", "LEORONIC_VIEW": view})


def check(node, script):
    """Run a script that must succeed, in a directory of the user's."""
    folder = node.top / "user"
    folder.mkdir(exist_ok=True)
    code, _, err = node.sh(f"set -e -o pipefail\n{script}", CALL_S, cwd=folder)
    assert code == 0, err.decode(errors="replace")[-2000:] + node.told()


def used_s(node):
    return cpu_of(node.pid, *children_of(node.pid, b"view_server"))


def cost_s(view, prepare, script, program=CHECKOUT):
    """Return the processor time that a script costs a new comrade."""
    with comrade(view, program) as node:
        check(node, "leoronic_run true\n" + prepare)
        before = used_s(node)
        check(node, script)
        return used_s(node) - before


def map_after_map(count):
    """Each task of the second map reads one result of the first."""
    first = f"seq {count} | leoronic_map --name first 'echo {{}} >{{}}.a'"
    second = f"seq {count} | leoronic_map --after first 'cat {{}}.a >{{}}.b'"
    return first, f"{second}; seq -f %g.b {count} | xargs cat | cmp - <(seq {count})"


def chain(count):
    """Each step reads the result of the one before it."""
    steps = f"""
        leoronic_add --name s0 'echo 0 >0'
        for ((n = 1; n < {count}; n++)); do
            leoronic_add --name s$n --after s$((n - 1)) "cat $((n - 1)) >$n"
        done
    """
    wait = f"leoronic_undrain; leoronic_wait; grep -x 0 {count - 1}"
    return "", f"leoronic_drain\n{steps}\n{wait}"


def shared_directory(count):
    """Each task is sent the same 10,000 files, and reads one."""
    files = "mkdir d; seq 10000 | split -l 1 -a 5 --numeric-suffixes=10001 - d/"
    tasks = f"seq 10001 {10000 + count} | leoronic_map --send d 'cd d; cat {{}}'"
    return files, f"{tasks} | cmp - <(seq {count})"


WORKS = {
    "a map after a map, tasks": (map_after_map, (300, 3000, 4200)),
    "a chain, steps": (chain, (30, 300)),
    "10,000 shared files, tasks": (shared_directory, (10, 100)),
}


def finish_like_the_first(node):
    """Give every task of a stopped comrade the run of the one that is done.

    Running 100,000 tasks would take ten minutes.
    """
    path = str(node.home / "queue/db")
    with closing(database.open_unchecked(path)) as db:
        records = [decode(text) for _, text in database.tasks(db)]
        (model,) = [record for record in records if record.runs]
        db.execute("BEGIN")
        for record in records:
            record.runs = model.runs
            row = database.sealed(record.key.encode(), text_of(record).encode())
            db.execute(database.PUT, row)
        db.execute("COMMIT")


def peaks_mib(count, program=CHECKOUT):
    """Yield each command, with the peak memory before and after it, and its time."""
    with comrade("on", program) as node:
        add = LARGE_MAP.replace("--name", "--no-wait --name")
        check(node, f"echo 1 >values; {add}")
        until("the first task is done", lambda: "done" in node.states().values())
        check(node, f"leoronic_drain; seq 2 {count} >values; {add}")
        check(node, f"seq {count} >values")
        node.stop()
        finish_like_the_first(node)
        for name, script in COMMANDS.items():
            node.start()
            before, began = memory_of(node.pid), used_s(node)
            check(node, script + " >/dev/null")
            yield name, before, memory_of(node.pid), used_s(node) - began
            node.stop()


def measure():
    """Print the tables."""
    print("| work | count | view, s | each, ms | plain, s | each, ms |")
    print("|" + "---|" * 6)
    for name, (work, counts) in WORKS.items():
        for count in counts:
            costs = [cost_s(view, *work(count)) for view in WAYS.values()]
            cells = [f"{each:.1f} | {1000 * each / count:.1f}" for each in costs]
            print(f"| {name} | {count:,} | {' | '.join(cells)} |", flush=True)
    print(f"\n| on a job of {FINISHED:,} | before, MiB | peak, MiB | processor, s |")
    print("|" + "---|" * 4)
    for name, before, peak, seconds in peaks_mib(FINISHED):
        print(f"| `{name}` | {before:.0f} | {peak:.0f} | {seconds:.1f} |", flush=True)


if __name__ == "__main__":
    measure()
