"""Real nodes with LEORONIC_DISKLESS, as on a PC that has booted from a stick."""

import json
import os
import subprocess

import pytest

from commands.boot.cluster_access import _remembered_comrades
from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.nodes import Cluster
from tests.support.faults.small_disks import shrink_working_disk
from tests.support.helpers import until

pytestmark = pytest.mark.slow
DISKLESS = {"LEORONIC_DISKLESS": "on", "LEORONIC_TAGS": "diskless"}


def screen_of(node):
    script = 'source "$0"; leoronic__ask console'
    command = ["bash", "-c", script, str(node.program / "leoronic_utilities")]
    with subprocess.Popen(command, env=node.env, stdout=subprocess.PIPE) as process:
        shown = b""
        for line in process.stdout:
            shown += line
            if b"power button" in line:
                break
        process.kill()
    return shown.decode()


def test_it_takes_only_tasks_that_are_meant_for_it_and_is_not_missed_afterwards():
    cluster = Cluster(2)
    laptop, pc = cluster.nodes
    pc.env.update(DISKLESS)
    laptop.env["LEORONIC_PEERS"] = ""
    with cluster:
        laptop.call("leoronic_drain")
        until("both know it", lambda: pc.ready() == [pc.address])
        vague = "", "worker:has_command ls", "worker:tag " + os.uname().machine
        unmeant = [laptop.add("true", condition) for condition in vague]
        for condition in "worker:tag diskless", "worker:is " + pc.address:
            assert laptop.run("echo here", condition) == b"here\n"
        assert {laptop.state(task) for task in unmeant} == {"waiting"}
        assert "it has no disk" in laptop.call("leoronic_why", unmeant[0])

        laptop.call("leoronic_add", "--name", "long", "sleep 999")
        until("its screen shows it", lambda: "running long" in screen_of(pc))
        jobs = json.loads(laptop.call("leoronic_jobs", "--json"))
        assert [job["safe"] for job in jobs if job["running"]] == [0]
        assert abs(int(pc.sh("leoronic__ask clock_lag")[1])) <= 500  # It is one clock.
        assert b"make a new image" in laptop.ask("new_cookie")[2]

        pc.stop()
        until("it has left", lambda: list(laptop.members()) == [laptop.address])
        laptop.stop()
        assert _remembered_comrades(str(laptop.home)) == []
        assert _remembered_comrades(str(pc.home)) == [laptop.address]


@in_ways(Way.FULL, Way.DIRECTORY, Way.PLAIN)
def test_a_run_that_fills_its_storage_never_counts_even_with_exit_0(caller):
    caller.worker.env.update(DISKLESS)
    shrink_working_disk(caller)

    assert caller.check("leoronic_run 'echo fits >small'; cat small") == "fits\n"
    caller.check_ways()
    silent = "head -c 40M /dev/zero 2>&- >big; sleep 1; wc -c <big >size; rm big"
    brief = "fallocate -l 40M big; wc -c <big >size; rm big"
    # Without a view, nothing shows a reservation that the disk has refused.
    lines = [silent] if caller.way is Way.PLAIN else [silent, brief]
    for line in lines:
        code, _, err = caller.sh(f"leoronic_run --retries 0 '{line}'")
        assert code == 1 and "run out of room" in err
    caller.check(f"leoronic_add --name large '{lines[-1]}'")
    until("it is void", lambda: "out of room" in caller.check("leoronic_why large"))
    assert not (caller.folder / "size").exists()
    caller.check("leoronic_undrain; leoronic_wait large")
    assert int((caller.folder / "size").read_text()) == 40 << 20
    caller.expect_ways(caller.way, Way.LOCAL)
