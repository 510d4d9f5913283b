"""Hundreds of ghosts behind one real ssh tunnel: the task rate, and what it costs."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psutil
import pytest

from tests.support.clusters.real_ghosts import relays_of
from tests.support.fakes.fake_pilots import FakePilots
from tests.support.figures import note
from tests.support.machines.slurmlab import Borrowing, SlurmLab

TASKS = 5000
IDLE_S = 5


def parts_of(lab, home, borrow):
    """Return the processes between the queue and the pilots, by role."""

    def named(word, processes):
        found = []
        for process in processes:
            with suppress(psutil.NoSuchProcess):  # one of borrow's short commands
                found += [process] if word in " ".join(process.cmdline()) else []
        return found

    at_login, at_home = lab.processes("login"), lab.processes_at_home()
    return {
        "comrade": [psutil.Process(home.pid)],
        "relay": list(map(psutil.Process, relays_of(home))),
        "borrow": [psutil.Process(borrow.process.pid)],
        "ssh and sshd": named("[mux]", at_home) + named("sshd", at_login),
        "forwarder": named("forwarder.py", at_login),
        "the ghosts": [psutil.Process()],
    }


def processor_s(parts):
    return {
        name: sum(sum(process.cpu_times()[:2]) for process in processes)
        for name, processes in parts.items()
    }


@pytest.mark.parametrize("count", [200, 500])
@pytest.mark.timed
def test_ghosts_behind_one_tunnel_run_each_task_once(count):
    # Its own pilots stay pending: fake ones replace them.
    options = ("--", "--begin=now+1hour")
    job = "seq %d | leoronic_map -n --no-wait --name job --on borrowed true" % TASKS
    job += " && leoronic_wait job"
    with SlurmLab() as lab, lab.comrade() as home, Borrowing(home, *options) as borrow:
        with lab.network_of("n1"), FakePilots(lab, count) as many:
            many.await_attached()
            parts = parts_of(lab, home, borrow)
            many.go_on(2)
            attached = processor_s(parts)
            many.go_on(IDLE_S)
            idle, began = processor_s(parts), time.monotonic()
            with ThreadPoolExecutor(1) as pool:
                call = pool.submit(home.sh, job, timeout=200)
                many.until(call.done, 200)
            seconds, busy = time.monotonic() - began, processor_s(parts)
            memory = {n: sum(p.memory_info().rss for p in parts[n]) for n in parts}
        assert call.result()[0] == 0, call.result()
        assert len(many.started) == TASKS
        assert [row["state"] for row in home.rows()] == ["done"] * TASKS
        assert lab.logins() == 1
    note("%d ghosts: tasks a second" % count, "", "%.0f" % (TASKS / seconds))
    for name in parts:
        costs = (
            1000 * (busy[name] - idle[name]) / TASKS,
            100 * (idle[name] - attached[name]) / IDLE_S,
            memory[name] >> 20,
        )
        text = "%.2f ms a task, %.1f%% of a core when idle, %d MiB" % costs
        note("%d ghosts: %s" % (count, name), "", text)
