"""A release's jobs in full views continue after an upgrade, and after `update`.

The nodes belong to ordinary users. Only a full view gives the worker the program
`figures`, and the caller's machine is ruled out, because a restart ends its drain.
"""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from node.version import VERSION
from records.ways import Way
from tests.support.clusters.every_way import Caller
from tests.support.clusters.nodes import await_component
from tests.support.clusters.user_cluster import machine_for, user_cluster
from tests.support.fakes.round_trips import tree, write
from tests.support.helpers import copy_program, until
from tests.support.versions.released_state import upgrade_machines
from tests.support.versions.releases import SINCE_1_3, checkout, newest_in_ci
from tests.support.versions.updates import Ghost

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]
MAP = "leoronic_map --on worker --programs mine"
NOTIFY = "--notify 'echo $LEORONIC_JOB $LEORONIC_DONE $LEORONIC_FAILED $N >>../told'"
DELAY_S = 12  # longer than an upgrade usually takes
POOL = """
from leoronic import Cluster

def scaled(x):
    with open(LEDGER, "a") as file:
        print(x, file=file)
    with open("rotcaf/.."[::-1]) as file:
        return x * int(file.read())

with Cluster("scaled", on="worker") as pool:
    print(list(pool.map(scaled, [1, 2])))
"""


@pytest.fixture(params=newest_in_ci(SINCE_1_3), ids="{0.commit}".format)
def program(request):
    return checkout(request.param.commit)


@pytest.fixture
def cluster(program):
    with user_cluster(Way.FULL, program) as started:
        yield started


@pytest.fixture
def ann(cluster):
    with ExitStack() as stack:
        user = Caller(Way.FULL, cluster, stack)
        user.check("mkdir ~/bin; cp /bin/cat ~/bin/figures")
        user.node.env["PATH"] += f":{user.home}/bin"
        yield user


def gate(ann):
    """Return a command that notes a value's start, and waits for `open_gate`.

    It fetches `sleep` first, because the caller may be stopped once the start is noted.
    """
    wait = f"until sleep 0.05; test -e {ann.shared}/go-{{}}; do :; done"
    return f"sleep 0; echo $LEORONIC_ATTEMPT >>{ann.shared}/began-{{}}; {wait}"


def open_gate(ann, values):
    for value in values:
        (ann.shared / f"go-{value}").touch()


def starts(ann):
    """Return the attempt of each start so far."""
    return "".join(path.read_text() for path in ann.shared.glob("began-*")).split()


def notification(ann):
    path = ann.top / "told"
    return until("it is notified", lambda: path.exists() and path.read_text())


def test_waiting_maps_keep_their_views_times_and_notifications(cluster, ann):
    write(ann.top, beside="beside\n", **{"work/.unsent": "unsent\n"})
    write(ann.folder, show="figures $(echo tnesnu. ediseb/.. | rev); printenv N")
    began = time.time()
    ann.check(
        f"""export N=7
        {MAP} --name over {NOTIFY} true -- a
        leoronic_drain {ann.worker.address}
        {MAP} --no-wait --name held {NOTIFY} 'sh show >{{}}.out' -- a b
        {MAP} --no-wait --name soon --at +{DELAY_S}s 'date +{{}}' -- %s.%N
        {MAP} --no-wait --name tonight --at +9h true -- a"""
    )
    upgrade_machines(*cluster.nodes)
    at = ann.check("leoronic_wait held soon; leoronic_get_output soon")
    assert float(at) >= began + DELAY_S
    assert ann.check("cat a.out b.out") == "beside\nunsent\n7\n" * 2
    until("the second notification is there", lambda: "held" in notification(ann))
    assert notification(ann) == "over 1 0 7\nheld 2 0 7\n"
    assert ann.sh("leoronic_wait --timeout 0.2 tonight")[0] == 124
    assert ann.ways_used() == {Way.FULL}


def test_a_stored_trace_lets_a_map_finish_while_its_caller_is_off(ann):
    write(ann.folder, a="1", b="2", c="3")
    open_gate(ann, "a")
    line = f"{gate(ann)}; figures {{}} >{{}}.out"
    ann.check(f"{MAP} --no-wait --name job --at-most 1 {NOTIFY} '{line}' -- a b c")

    def is_safe():
        (job,) = json.loads(ann.check("leoronic_jobs --json"))
        return (job["done"], job["safe"]) == (1, 3)

    until("the worker has the trace", is_safe)
    ann.node.stop()
    upgrade_machines(ann.worker)
    open_gate(ann, "bc")
    until("all are done", lambda: [*ann.worker.states().values()] == ["done"] * 3)
    upgrade_machines(ann.node)
    assert notification(ann) == "job 3 0\n"
    assert ann.check("cat *.out") == "123" and ann.ways_used() == {Way.FULL}


def test_undelivered_results_outside_the_directory_reach_home_and_the_next_step(
    cluster, ann
):
    line = f"seq {{}} | tee {{}}.in >../out/{{}}; {gate(ann)}"
    ann.check(
        f"""mkdir ../out; {MAP} --no-wait --name job '{line}' -- 3 50000
        {MAP} --no-wait --name next --after job --if 'worker:tag go' \
            'figures ../out/{{}} | wc -l' -- 3 50000"""
    )
    until("both have written their files", lambda: len(starts(ann)) == 2)
    ann.node.stop()
    open_gate(ann, [3, 50000])
    until("both are done", lambda: [*ann.worker.states().values()].count("done") == 2)
    ann.worker.stop()  # A task shows as done before its end is on the disk.
    assert not tree(ann.top / "out")
    upgrade_machines(*cluster.nodes)
    ann.worker.call("leoronic_add_tag", "go")
    assert ann.check("leoronic_wait job next; leoronic_get_output next") == "3\n50000\n"
    numbers = {str(n): ann.check(f"seq {n}") for n in (3, 50000)}
    assert tree(ann.top / "out") == numbers
    assert tree(ann.folder) == {n + ".in": text for n, text in numbers.items()}
    assert starts(ann) == ["1", "1"]


def test_a_named_pool_and_resume_still_know_the_files_that_were_fetched(cluster, ann):
    ledger = ann.shared / "ledger"
    write(ann.top, factor="3\n", work__script=POOL.replace("LEDGER", repr(str(ledger))))

    def run():
        resume = f"{MAP} --resume --name job 'figures $(echo {{}} | rev)' -- rotcaf/.."
        script = resume + "; PYTHONPATH=${0%/*}/python python3 -B script"
        return ann.check(script), len(ledger.read_text().split())

    assert run() == ("3\n[3, 6]\n", 2)
    upgrade_machines(*cluster.nodes)
    await_component(cluster.nodes)
    assert run() == ("[3, 6]\n", 2)
    write(ann.top, factor="10\n")
    assert run() == ("10\n[10, 20]\n", 4)


def test_a_map_in_views_of_a_comrade_and_a_ghost_outlasts_an_update(
    program, cluster, ann
):
    env = {"LEORONIC_TAGS": "worker", "LEORONIC_CORES": "2"}
    ghost, new = cluster.node("127.0.0.31", Ghost, env), copy_program(ann.home / "new")
    write(ann.top, beside="beside\n")
    line = f"figures ../beside; {gate(ann)}; echo {{}} | tee {{}}.in >../out/{{}}"
    script = f"mkdir ../out; {MAP} --name job -c 2 {NOTIFY} '{line}' -- a b c"
    with machine_for(ghost, "bob", ann.home, program), ThreadPoolExecutor(1) as thread:
        ghost.start()
        cluster.await_attached(ghost, ann.worker, seen_by=ann.node)
        mapped = thread.submit(ann.check, script, timeout=200)
        try:
            until("both workers are busy", lambda: len(starts(ann)) == 2)
            assert len({row["node"] for row in ann.node.rows() if row["node"]}) == 2
            out = ann.node.call("leoronic_update", str(new), timeout=200)
        finally:
            open_gate(ann, "abc")
        assert (out.count(": updated"), mapped.result()) == (3, "beside\n" * 3)
        on_ghost = f"--on {ghost.address} --programs mine figures ../out/?"
        assert ann.check("leoronic_run " + on_ghost) == "a\nb\nc\n"
    assert [row["version"] for row in ann.node.members().values()] == [VERSION] * 3
    assert tree(ann.folder) == {value + ".in": value + "\n" for value in "abc"}
    assert (notification(ann), set(starts(ann))) == ("job 3 0\n", {"1"})
    assert ann.ways_used() == {Way.FULL}
