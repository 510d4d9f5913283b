"""Tests of warm workers: reuse, large arguments, yielding cores, and lost workers."""

import json
import signal

import pytest

from tests.support.clusters.nodes import Cluster, until
from tests.support.helpers import PATIENCE_S
from tests.support.pools.pool_scripts import begin, run


@pytest.fixture(scope="module")
def node():
    with Cluster(1, first=111, env={"LEORONIC_CORES": "2"}) as cluster:
        yield cluster.nodes[0]


def free_cores(node):
    return json.loads(node.call("leoronic_nodes", "--json"))[0]["cores_free"]


def unfinished(node):
    return [
        state for state in node.states().values() if state in ("waiting", "running")
    ]


@pytest.mark.medium
@pytest.mark.parametrize("name, rounds, most", [("", 80, 2), ("rounds", 20, 6)])
def test_the_initializer_runs_once_for_each_worker(node, tmp_path, name, rounds, most):
    """Some `rounds` of the 80, one after another, use at most `most` processes.

    After a call that was held up, a named pool rightly uses tasks for a while.
    """
    text = """
import os
from leoronic import Cluster

TOKEN = None

def start():
    global TOKEN
    TOKEN = os.urandom(8)

with Cluster(NAME, initializer=start) as pool:
    tokens = [set(pool.map(lambda x: TOKEN, range(8))) for _ in range(80)]
spans = [set().union(*tokens[n : n + ROUNDS]) for n in range(81 - ROUNDS)]
print(min(map(len, spans)), None in set().union(*tokens))
"""
    count, has_none = run(node, tmp_path, text, NAME=name, ROUNDS=rounds).split()
    assert 1 <= int(count) <= most and has_none == "False"
    until("the workers have ended with the pool", lambda: not unfinished(node))


@pytest.mark.slow
def test_a_busy_pool_yields_to_other_tasks_and_ctrl_c_ends_it(node, tmp_path):
    text = """
import time
from leoronic import Cluster

pool = Cluster()
calls = [pool.submit(time.sleep, 0.1) for _ in range(5000)]
calls[3].result()
print("busy", flush=True)
calls[-1].result()
"""
    script = begin(node, tmp_path, text)
    try:
        assert script.stdout.readline() == "busy\n"
        until("the workers hold both cores", lambda: free_cores(node) == 0)
        assert node.run("echo between") == b"between\n"
        script.send_signal(signal.SIGINT)
        assert "KeyboardInterrupt" in script.communicate(timeout=PATIENCE_S)[1]
    finally:
        script.kill()
    until("no task is left", lambda: not unfinished(node))


@pytest.mark.slow
def test_calls_are_balanced_batched_and_share_large_arguments(node, tmp_path):
    text = """
import os, time
from functools import partial
from leoronic import Cluster
from leoronic.pool.worker_record import WorkerRecord

def where(seconds):
    time.sleep(seconds)
    return os.getpid()

def size(data, x):
    time.sleep(0.005)
    return len(data) + x

sent, send = [], WorkerRecord.send
WorkerRecord.send = lambda self, message: (sent.append(message), send(self, message))
with Cluster(progress=True) as pool:
    pids = list(pool.map(where, [0] * 4 + [0.4] * 8))[4:]
    print(sorted(pids.count(pid) for pid in set(pids))[0] >= 2, len(set(pids)))
    calls = [pool.submit(partial(pow, x), 2) for x in range(100)]
    print([call.result() for call in calls] == [x * x for x in range(100)])
    data = [float(x) for x in range(200000)]
    print(sum(pool.map(size, [data] * 40, range(40))) == 40 * 200000 + 780)
    print(sum(isinstance(message, bytes) for message in sent))
    print(len({row["id"] for row in pool.queue() if row["state"] == "running"}))
"""
    script = begin(node, tmp_path, text)
    out, err = script.communicate(timeout=PATIENCE_S)
    assert out.split() == ["True", "2", "True", "True", "1", "2"], err
    assert "[####################] 12/12 finished" in err


@pytest.mark.slow
def test_max_workers_a_lazy_map_and_nested_pools_work(node, tmp_path):
    text = """
import itertools, time
from leoronic import Cluster

def span(_):
    began = time.time()
    time.sleep(0.2)
    return began, time.time()

def outer(n):
    with Cluster() as inner:
        return sum(inner.map(lambda x: x * n, range(4)))

for name in "", "single":
    with Cluster(name, max_workers=1) as pool:
        spans = sorted(pool.map(span, range(4)))
        print(all(a[1] <= b[0] for a, b in zip(spans, spans[1:])))
with Cluster() as pool:
    numbers = itertools.count()
    results = pool.map(abs, numbers, buffersize=3)
    print(list(itertools.islice(results, 5)), next(numbers))
    print(list(pool.map(outer, range(4))))
"""
    lines = run(node, tmp_path, text).splitlines()
    assert lines == ["True", "True", "[0, 1, 2, 3, 4] 8", "[0, 6, 12, 18]"]


@pytest.mark.slow
def test_max_workers_counts_tasks_and_workers_together(node, tmp_path):
    text = """
import time
from leoronic import Cluster

def quick():
    return time.time()

def slow():
    time.sleep(1)
    return time.time()

with Cluster("both", max_workers=1) as pool:
    pool.submit(quick).result()  # From now on it would go to a warm worker.
    first = pool.submit(slow)
    while not (first.running() or first.done()):
        time.sleep(0.01)
    time.sleep(0.3)
    print(pool.submit(quick).result() >= first.result())
"""
    assert run(node, tmp_path, text) == "True\n"


@pytest.mark.slow
def test_a_node_that_joins_is_used_and_its_loss_loses_no_call(tmp_path, gates):
    text = """
import os, time
from leoronic import Cluster

def stay(x):
    address = os.environ["LEORONIC_NODE"].partition("@")[2]
    if address == "127.0.0.113":
        open("/proc/self/root" + REACHED, "w").close()
    while not os.path.exists("/proc/self/root" + GATE):  # The monitor ignores /proc.
        time.sleep(0.02)
    return x

with Cluster() as pool:
    calls = [pool.submit(stay, x) for x in range(6)]
    print(pool._max_workers, flush=True)
    print([call.result() for call in calls])
"""
    reached, gate, folder = gates / "reached", gates / "gate", tmp_path / "script"
    folder.mkdir()
    cluster = Cluster(2, first=112, env={"LEORONIC_CORES": "1"})
    try:
        cluster.nodes[0].start()
        script = begin(
            cluster.nodes[0], folder, text, REACHED=str(reached), GATE=str(gate)
        )
        assert script.stdout.readline() == "1\n"
        cluster.nodes[1].start()
        until("a call runs on the new node", reached.exists)
        cluster.nodes[1].kill9()
        gate.touch()
        out, err = script.communicate(timeout=PATIENCE_S)
        assert out == "[0, 1, 2, 3, 4, 5]\n", err
    finally:
        cluster.close()


@pytest.mark.slow
def test_a_slow_call_of_a_named_pool_outlives_its_script(node, tmp_path, gates):
    text = """
import os, time
from leoronic import Cluster

def wait(gate):
    while gate and not os.path.exists("/proc/self/root" + gate):
        time.sleep(0.02)
    if gate:
        open(gate + " passed", "w").close()

pool = Cluster("insured")
pool.submit(wait, "").result()  # After a quick call, the next goes to a warm worker.
pool.submit(wait, GATE).result()
"""
    gate, folder = gates / "gate", tmp_path / "script"
    folder.mkdir()
    script = begin(node, folder, text, GATE=str(gate))

    def names():
        return [name for name in node.states() if name.startswith("insured-")]

    until("the call is in the queue", lambda: len(names()) == 2)
    script.kill()
    script.communicate()
    until("the standby has taken over", lambda: node.state(names()[1]) == "running")
    gate.touch()
    until("the call has finished", (gates / "gate passed").exists)
