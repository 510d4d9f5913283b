"""Large numbers of tasks, clients, files and forged beacons."""

import os
import random
import subprocess
import sys
import time

import pytest

from node import wire
from node.links.beacons import BEACON, HERE
from node.tls.cookie_keys import key_of
from tests.support.clusters.nodes import at_once, await_component
from tests.support.figures import note, took, within
from tests.support.helpers import COOKIE, cpu_of, memory_of, until
from tests.support.machines.netlab import NEVER, PORT


@pytest.mark.timed
def test_two_halves_with_a_thousand_waiting_tasks_each_merge_without_a_stall(lab):
    lan = lab(4)
    lan.part(lan.nodes[2:])
    await_component(lan.nodes[:2])
    await_component(lan.nodes[2:])
    tasks = lan.add(1000, 0.5, name="l") + lan.add(1000, 0.5, by=3, name="r")
    until("both halves work", lambda: len(lan.ledger.lines("end")) > 40)
    at = time.time()
    lan.heal()
    await_component(lan.nodes, 30)
    time.sleep(5)
    starts = sorted(x.at for x in lan.ledger.lines("start") if x.at > at - 1)
    gap = max(b - a for a, b in zip(starts, starts[1:]))
    took("1000 | 1000 waiting, healed: longest without a start", gap, 2)
    lan.finish(tasks)


@pytest.mark.timed
def test_a_newcomer_gets_a_hundred_thousand_tasks(lab):
    lan = lab(3, is_up=False)
    count = 100000
    lan.start(lan.nodes[:2])
    lan.nodes[0].add_all(["echo some task of a user's own"] * count, NEVER)
    new, rng = lan.nodes[2], random.Random(73)
    lan.slow_down(new, "100mbit")
    for _ in range(5):  # It is killed while it receives them.
        new.launch()
        time.sleep(rng.uniform(0.3, 3.0))
        new.kill9()
    new.wipe()
    with within(60, "an empty node gets 100,000 tasks over 100 Mbit/s"):
        new.start()
        rows = lambda: new.sh("leoronic_get_queue --csv | wc -l")[1]  # noqa: E731
        until("it has all tasks", lambda: int(rows()) == 1 + count, 120)
    await_component(lan.nodes)


def test_fifty_clients_can_add_at_once(lab):
    lan = lab(3)
    node = lan.nodes[0]
    script = "for i in 1 2 3 4 5 6 7 8 9 10; do leoronic_add_task 1K 1 1K true "
    script += "'%s' '' true || exit; done" % NEVER
    done = at_once([lambda: node.sh(script, timeout=120) for _ in range(50)])
    acked = sum(len(out.split()) for _, out, _ in done)
    refused = [err for code, _, err in done if code]
    assert len(lan.settle()) >= acked and memory_of(node.pid) < 64
    assert all(err.startswith(b"leoronic: ") for err in refused)
    assert acked + 10 * len(refused) >= 500


def test_files_pass_between_two_without_a_link_and_a_ghost_of_the_third(lab):
    lan = lab(3, is_up=False)
    first, between, last = lan.nodes
    lan.isolate_pair(first, last)
    ghost = lan.ghost(between.address)
    lan.start()
    ghost.start()
    ghost.await_attached(between)
    data = os.urandom(300000)
    for node in (last, ghost):
        (node.directory / "data").write_bytes(data)
    first.call("leoronic_get_all_files", "all")
    for node in (last, ghost):
        assert (first.directory / "all" / node.name / "data").read_bytes() == data
    (first.directory / "sent").write_bytes(data)
    first.call("leoronic_send_file", "sent")
    for node in (between, last, ghost):
        assert (node.directory / "sent").read_bytes() == data


def collect(lan, while_waiting, most_mb):
    """Collect all files at the first node, with little memory."""
    first = lan.nodes[0]
    memory, done = memory_of(first.pid), first.directory / "done"
    first.sh("(leoronic_get_all_files all; echo $? >done) >out 2>&1 & sleep 1")
    while not (done.exists() and done.read_text()):
        while_waiting()
        time.sleep(0.2)
    assert done.read_text() == "0\n", (first.directory / "out").read_text()
    grown = memory_of(first.pid) - memory
    note("the collecting node grows by", "%d MiB" % most_mb, "%.0f MiB" % grown)
    assert grown < most_mb


@pytest.mark.parametrize(
    "rate, burst, size", [("64kbit", "4kb", 150000)] + [("100mbit", "64kb", 40000000)]
)
def test_files_are_collected_over_a_slow_link_and_one_that_is_cut(
    lab, rate, burst, size
):
    lan = lab(2)
    other, data, cuts = lan.nodes[1], os.urandom(size), [2.0] if size > 1e6 else []
    (other.directory / "data").write_bytes(data)
    lan.slow_down(other, rate, burst)

    def cut():
        if cuts:
            lan.unplug(other)
            time.sleep(cuts.pop())
            lan.plug(other)

    collect(lan, cut, 20)
    copy = lan.nodes[0].directory / "all" / other.name / "data"
    assert copy.read_bytes() == data
    assert size > 1e6 or not any("silent" in node.told() for node in lan.nodes)


@pytest.mark.timed
@pytest.mark.timeout(900)
def test_a_hundred_thousand_files_are_collected_while_the_nodes_answer(lab):
    lan = lab(2)
    first, other = lan.nodes
    make = "seq 100000 | split -l 1 -a 4 - many"
    subprocess.run(["bash", "-c", make], cwd=str(other.directory), check=True)

    def ask():
        with within(1, "100,000 files are collected: others wait"):
            assert len(first.ready()) == 2

    collect(lan, ask, 100)
    assert len(os.listdir(str(first.directory / "all" / other.name))) >= 100000


RATE, SECONDS = 10000, 8.0
# Broadcasts from addresses that no machine has.
FLOOD = """
import random, socket, struct, sys, time
data, port, rate, seconds = bytes.fromhex(sys.argv[1]), *map(int, sys.argv[2:])
out = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
out.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
began, sent = time.monotonic(), 0
while time.monotonic() < began + seconds:
    for _ in range(100):
        ends = bytes([10, 77, 0, random.randrange(100, 250), 10, 77, 0, 255])
        udp = struct.pack("!HHHH", 40000, port, 8 + len(data), 0) + data
        ip = struct.pack("!BBHHHBBH", 69, 0, 20 + len(udp), 1, 0, 64, 17, 0)
        out.sendto(ip + ends + udp, ("10.77.0.255", 0))
        sent += 1
    time.sleep(max(0.0, began + sent / rate - time.monotonic()))
print(sent)
"""


@pytest.mark.timed
def test_ten_thousand_forged_beacons_a_second_keep_no_node_out_and_cost_little(lab):
    lan = lab(2)
    stranger, newcomer, node = lan.machine(), lan.machine(), lan.nodes[0]
    cluster = key_of(COOKIE.strip().encode()).fingerprint
    beacon = BEACON.pack(wire.MAGIC, HERE, cluster, bytes(8), PORT)
    words = [beacon.hex(), str(PORT), str(RATE), "%d" % SECONDS]
    command = [*stranger.prefix, sys.executable, "-c", FLOOD, *words]
    flood = subprocess.Popen(command, stdout=subprocess.PIPE)
    began, cpu, memory = (
        time.monotonic(),
        cpu_of(node.pid),
        memory_of(node.pid, "VmRSS"),
    )
    time.sleep(1)
    with within(10, "10,000 forged beacons a second: a new node has joined"):
        newcomer.start()
        await_component([*lan.nodes, newcomer], 30)
    newcomer.run("true", "worker:is " + node.address)
    share = (cpu_of(node.pid) - cpu) / (time.monotonic() - began)
    grown = memory_of(node.pid, "VmRSS") - memory
    assert int(flood.communicate(timeout=20)[0]) > RATE * SECONDS / 2
    note("... of a core", "0.05", "%.3f" % share)
    note("... memory", "10 MB", "%.1f MB" % grown)
    assert share < 0.15 and grown < 10 and len(node.told()) < 20000
