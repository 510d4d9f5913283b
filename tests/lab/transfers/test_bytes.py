"""Jobs with large files on links of 100 Mbit/s, while machines are lost."""

import json
import os
import random
import shlex
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.helpers import until
from tests.support.machines.netlab import small_disk
from tests.support.shells import Terminal

MB = 10**6
RATE = "100mbit"
# A line that waits for a file outside its directory would otherwise run directly.
IN_COPIES = "--programs", "node"
GATED = "--no-wait", *IN_COPIES


def start(lab, comrades, ghosts=0):
    lan = lab(comrades, is_up=False)
    machines = [*lan.nodes, *(lan.ghost() for _ in range(ghosts))]
    for machine in machines:
        machine.env.update(LEORONIC_CORES="2", LEORONIC_RELAY_CORE="off")
        lan.slow_down(machine, RATE)
    lan.start()
    for ghost in machines[comrades:]:
        ghost.start()
        ghost.await_attached(lan.nodes[0])
    return lan, machines


def make_inputs(node, count, megabytes):
    inputs = {"%d.in" % n: os.urandom(int(megabytes * MB)) for n in range(count)}
    for name, data in inputs.items():
        (node.directory / name).write_bytes(data)
    return inputs


def gated_map(lan, inputs):
    """Add a job that prints each input's first bytes once the gate exists."""
    gate = lan.nodes[0].top / "gate"
    command = "until [ -e '%s' ]; do sleep 0.1; done; od -An -tx1 -N8 {}" % gate
    words = (*GATED, "--name", "job", command, "--", *inputs)
    lan.nodes[0].call("leoronic_map", *words)
    return gate


def check_outputs(node, inputs):
    assert node.ask("wait", "job", timeout=120)[0] == 0
    printed = node.call("leoronic_get_output", "job").replace(" ", "").split()
    assert printed == [data[:8].hex() for data in inputs.values()]


def sent_bytes(machine):
    (card,) = json.loads(machine.ip("-s", "-j", "link", "show", "eth0"))
    return card["stats64"]["tx"]["bytes"]


def test_a_job_that_is_reported_safe_survives_its_submitter(lab):
    lan, (submitter, other, *_) = start(lab, 4)
    inputs = make_inputs(submitter, 24, 3)
    gate = gated_map(lan, inputs)

    def safe():
        return json.loads(submitter.call("leoronic_jobs", "--json"))[0]["safe"]

    until("the job is safe", lambda: safe() == len(inputs))
    lan.cut_power(submitter)
    gate.touch()
    check_outputs(other, inputs)


@pytest.mark.parametrize("survivor", [1, 3])
def test_once_a_job_has_spread_any_one_comrade_finishes_it(lab, survivor):
    lan, nodes = start(lab, 4)
    inputs = make_inputs(nodes[0], 24, 2)
    gate = gated_map(lan, inputs)

    def has_all(node):
        sizes = [path.stat().st_size for path in node.home.glob("files/[0-9a-f]*")]
        return sizes.count(2 * MB) == len(inputs)

    until("the inputs are everywhere", lambda: all(map(has_all, nodes)), 90)
    for node in nodes[:survivor] + nodes[survivor + 1 :]:
        lan.cut_power(node)
    gate.touch()
    check_outputs(nodes[survivor], inputs)


@pytest.mark.parametrize("victim", [1, 2, 3])
def test_a_map_finishes_whenever_another_machine_is_lost(lab, victim):
    lan, machines = start(lab, 3, ghosts=1)
    inputs = make_inputs(machines[0], 40, 3)
    delay_s = random.uniform(0.3, 6)
    print("the power fails after %.2f s" % delay_s)
    script = "leoronic_map 'sleep 1; head -c 1000000 {} >{.}.out' -- *.in"
    with ThreadPoolExecutor() as threads:
        outcome = threads.submit(machines[0].sh, script, 180)
        time.sleep(delay_s)
        lan.cut_power(machines[victim])
        code, _, err = outcome.result()
    assert code == 0, err
    for name, data in inputs.items():
        result = (machines[0].directory / name).with_suffix(".out")
        assert result.read_bytes() == data[:MB]


@pytest.mark.parametrize("has_firewalls", [False, True])
def test_a_shared_file_reaches_all_ghosts(lab, has_firewalls):
    lan, (comrade, *ghosts) = start(lab, 1, ghosts=3)
    for one in ghosts if has_firewalls else ():
        for other in ghosts[: ghosts.index(one)]:
            lan.isolate_pair(one, other)
    (data,) = make_inputs(comrade, 1, 30).values()
    before, gate = sent_bytes(comrade), comrade.top / "gate"
    command = "until [ -e '%s' ]; do sleep 0.1; done; tail -c 8 0.in | od -An -tx1 # {}"
    comrade.call("leoronic_map", *GATED, command % gate, "--", *"abcdefgh")
    until("all tasks run", lambda: set(comrade.states().values()) == {"running"}, 40)
    gate.touch()
    assert comrade.wait() == 0
    outputs = {comrade.output(row["id"]).decode() for row in comrade.rows()}
    assert {"".join(text.split()) for text in outputs} == {data[-8:].hex()}
    copies = 3 if has_firewalls else 1
    assert sent_bytes(comrade) - before < 1.15 * copies * len(data)


def test_an_add_shows_its_progress_until_the_files_are_on_a_second_machine(lab):
    lan, (first, second) = start(lab, 2)
    make_inputs(first, 1, 40)
    for node in lan.nodes:
        node.call("leoronic_drain")
    shell = Terminal(dict(first.env, TERM="xterm"))
    try:
        words = [*first.prefix, "bash", str(first.program / "leoronic"), "add"]
        line = " ".join(map(shlex.quote, [*words, "wc -c 0.in"]))
        directory = shlex.quote(str(first.directory))
        shell.type(f"cd {directory}; {line}; echo code $?\n".encode())
        shell.expect(b"copying the input files to a second machine: ")
        shell.expect(b"code 0")
    finally:
        shell.close()
    assert 40 * MB in [path.stat().st_size for path in second.home.glob("files/*")]


def test_a_task_that_lacked_disk_space_because_of_the_store_is_retried(lab):
    lan = lab(1, is_up=False)
    (node,) = lan.nodes
    home = node.directory
    make_inputs(node, 1, 100)
    with small_disk(node, "300m") as disk:
        node.directory = disk / "work"
        node.directory.mkdir()
        lan.start()
        node.call("leoronic_run", "wc -c 0.in", cwd=home)
        hungry = "head -c %dM /dev/zero >scratch && rm scratch && echo fits"
        assert node.call("leoronic_run", hungry % 250, cwd=home) == "fits\n"
        node.call("leoronic_run", "wc -c 0.in", cwd=home)
        code, _, err = node.ask("run", hungry % 400, cwd=home)
        assert code == 1 and b"No space left" in err


def test_a_task_is_retried_if_the_store_has_shrunk_since_it_lacked_space(lab):
    lan = lab(1, is_up=False)
    (node,) = lan.nodes
    home = node.directory
    make_inputs(node, 1, 100)
    failed, gate = (shlex.quote(str(node.top / name)) for name in ("failed", "gate"))
    wait = f"touch {failed}; until test -e {gate}; do sleep 0.1; done; false"
    hungry = f"head -c 250M /dev/zero >scratch && rm scratch || {{ {wait}; }}"
    with small_disk(node, "300m") as disk:
        node.directory = disk / "work"
        node.directory.mkdir()
        lan.start()
        holder = node.add("true", "worker:tag never", "0.in", cwd=home)
        node.call("leoronic_add", *IN_COPIES, "--name", "hungry", hungry, cwd=home)
        until("the disk has been full", (node.top / "failed").exists)
        node.call("leoronic_del_task", holder)
        node.call("leoronic_clean", holder)
        until("the input is gone", lambda: shutil.disk_usage(disk).free > 50 * MB)
        (node.top / "gate").touch()
        node.call("leoronic_wait", "hungry")
