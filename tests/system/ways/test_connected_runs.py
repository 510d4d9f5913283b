"""A run that has used a server cannot be repeated, so it waits for an absent caller.

These tasks ask for the worker, so that its servers on loopback count as connections.
"""

import os
import socket
import time
from pathlib import Path

import pytest

from node.view.server.mounted_trees import ERROR_DELAY_S
from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import Gate
from tests.support.helpers import until
from tests.system.ways.test_servers_and_locks import serving

pytestmark = [pytest.mark.slow, in_ways(Way.FULL)]
DATA_BYTES = 3 << 20  # too many to be sent unasked
READ = "cat $(echo atad | rev) | wc -c"


@pytest.fixture
def clients(caller):
    (caller.folder / "data").write_bytes(os.urandom(DATA_BYTES))
    (caller.top / "far").mkdir()
    (caller.top / "far/data").write_bytes(os.urandom(DATA_BYTES))
    with serving(caller, socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", 0)) as each:
        yield each


def strand(caller, then, options="", values="sends", node=None, **more):
    """Add a job whose tasks go on with `then` once their caller's node has stopped."""
    gate = Gate(caller)
    (caller.folder / "s.sh").write_text(
        f"""rev </dev/null | cat | wc -c >/dev/null
        [ $1 != sends ] || python3 client.py >/dev/null
        echo $$ >{caller.shared}/pid
        {gate.line}
        {then}"""
    )
    options += f" --no-wait --name job --on {caller.worker.address} --programs mine"
    caller.check(f"leoronic_map {options} bash s.sh -- {values}", **more)
    gate.await_start(len(values.split()))
    (node or caller.node).stop()
    gate.open()
    time.sleep(3 * ERROR_DELAY_S)  # A denial would have ended them.
    return gate


def states(caller):
    return [row["state"] for row in caller.worker.rows()]


def output_at_last(caller, **more):
    return caller.check("leoronic_wait job >&2; leoronic logs job", **more).split()


@pytest.mark.parametrize(
    "then",
    [
        READ,
        "cd ../$(echo raf | rev); " + READ,
        f"exec 3<>$(echo atad | rev); echo {DATA_BYTES}",
    ],
    ids=["read", "lookup", "copy-up"],
)
def test_it_goes_on_when_its_caller_has_restarted(caller, clients, then):
    strand(caller, then)
    assert states(caller) == ["running"]
    caller.node.start()
    assert (output_at_last(caller), len(clients)) == ([str(DATA_BYTES)], 1)


def test_so_it_does_for_a_ghost_which_returns_with_another_id(caller, clients):
    assert caller.at_ghost
    strand(caller, READ, node=caller.ghost, from_ghost=True)
    assert states(caller) == ["running"]
    caller.ghost.start()
    assert (output_at_last(caller), len(clients)) == ([str(DATA_BYTES)], 1)
    caller.check("leoronic_drain", from_ghost=True)


def test_a_run_beside_it_that_has_not_connected_waits_in_the_queue(caller, clients):
    gate = strand(caller, READ, values="sends quiet")
    until("one is void", lambda: states(caller) == ["running", "waiting"])
    caller.node.start()
    assert output_at_last(caller) == [str(DATA_BYTES)] * 2
    assert (len(clients), gate.starts) == (1, 3)


@pytest.mark.parametrize("end", ["cancel", "stop", "timeout"])
def test_its_wait_can_be_ended(caller, clients, end):
    worker = caller.worker
    strand(caller, READ, "--timeout 8" if end == "timeout" else "")
    shell = int((caller.shared / "pid").read_text())
    if end == "cancel":
        worker.call("leoronic_cancel", "job")
    elif end == "stop":
        assert worker.stop() == 0
        worker.start()
    else:
        until("it times out", lambda: "time-out" in worker.call("leoronic_why", "job"))
    until("it has ended", lambda: "running" not in states(caller))
    until("its processes are gone", lambda: not Path(f"/proc/{shell}").exists())
    assert len(clients) == 1
    worker.empty_queue()
    caller.node.start()
    until("it forgets the job", lambda: not caller.node.rows())
    caller.expect_ways()
