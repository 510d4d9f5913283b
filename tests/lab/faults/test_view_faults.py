"""Faults of the caller, the worker and the view's server while tasks run in views.

None may cause a wrong result, a stuck process or a mount that stays. The moment and
the length of a fault depend on the seed; LEORONIC_SEED is added to all seeds.
"""

import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.faults.lan_faults import frozen, send
from tests.support.figures import note
from tests.support.helpers import children_of, environ_of, stat_of, until
from tests.support.machines.bare_lan import Setup, bare_lan
from tests.support.machines.netlab import long
from tests.support.tiers import in_ci

pytestmark = pytest.mark.timeout(1200)  # with debootstrap
SERVER = b"node.view.server.view_server"
TASKS = 12  # of 2 MB and half a second each, on two cores
JOB_S = 3.0  # at least, so a fault within this time meets running tasks
BRIEF_S = 0.2, 3.0  # a fault that the cluster rides out
LASTING_S = 22.0, 35.0  # a fault after which a node counts as lost
IDLE_S = 10.0  # after which a view ends
SEEDS = range(10)  # Odd seeds have lasting faults.


@pytest.fixture
def lan():
    with bare_lan(Setup()) as started:
        yield started


# --- processes and mounts -------------------------------------------------------------


def read_proc(pid, name):
    """Return a file of a process; '' if the process has ended."""
    with suppress(OSError):
        return Path("/proc", str(pid), name).read_text(errors="replace")
    return ""


def servers(worker):
    return children_of(worker.pid, SERVER)


def task_processes(machine):
    return [pid for pid in machine.pids() if b"LEORONIC_RUN" in environ_of(pid)]


def has_view_mounted(pid):
    mounts = (x.partition(" - ")[2] for x in read_proc(pid, "mountinfo").splitlines())
    return any(mount.startswith("fuse") and "leoronic" in mount for mount in mounts)


def leftovers(machine):
    """Describe the processes that an idle machine must not have."""
    found = []
    for pid in machine.pids():
        command = read_proc(pid, "cmdline").replace("\0", " ")
        faults = {
            "is in state D": stat_of(pid)[0] == "D",
            "belongs to a task": b"LEORONIC_RUN" in environ_of(pid),
            "has a view mounted": has_view_mounted(pid),
            "serves a view": SERVER.decode() in command,
        }
        found += [f"{pid} {what}: {command}" for what in faults if faults[what]]
    return found


def await_clean(machine):
    try:
        until("nothing is left", lambda: not leftovers(machine), IDLE_S + 20)
    except AssertionError:
        pytest.fail(f"on {machine.name}: " + "\n".join(leftovers(machine)))


# --- faults ---------------------------------------------------------------------------


@contextmanager
def killed(machine):
    """Kill only the node's main process, which must take its tasks and view along."""
    machine.kill9()
    yield
    await_clean(machine)
    machine.start()


@contextmanager
def unplugged(lan, machine):
    lan.unplug(machine)
    yield
    lan.plug(machine)


@contextmanager
def server_killed(worker):
    send(until("a view is served", lambda: servers(worker)), signal.SIGKILL)
    yield


FAULTS = {
    "the caller is killed": lambda lan: killed(lan.first),
    "the caller is frozen": lambda lan: frozen(lan.first.pids()),
    "the caller is unplugged": lambda lan: unplugged(lan, lan.first),
    "the worker is killed": lambda lan: killed(lan.workers[0]),
    "the worker is frozen": lambda lan: frozen([lan.workers[0].pid]),
    "the worker is unplugged": lambda lan: unplugged(lan, lan.workers[0]),
    "the server is killed": lambda lan: server_killed(lan.workers[0]),
    "the server is frozen": lambda lan: frozen(servers(lan.workers[0])),
}
IN_CI = "the caller is unplugged", "the worker is killed", "the server is killed"


def case(fault, seed):
    if seed == 0 and fault in IN_CI:
        return in_ci(fault, seed)
    return (fault, seed) if seed < 2 else long(fault, seed)


def await_finished(machine):
    def is_finished():
        return not {"waiting", "running"} & set(machine.states().values())

    until("all tasks have finished", is_finished, 180)


@pytest.mark.parametrize("fault, seed", [case(f, s) for f in FAULTS for s in SEEDS])
def test_a_fault_causes_no_wrong_result_and_leaves_nothing_behind(lan, fault, seed):
    seed += int(os.environ.get("LEORONIC_SEED", "0"))
    rng = random.Random(f"{fault} {seed}")
    first, worker = lan.nodes
    folder = first.folder("project/work")
    # The names are computed, so they are not prefetched, and the pipe hides errors.
    expected = first.check(
        f"""mkdir ../data
        echo 'sleep 0.5; figures ../data/$(($1)) | md5sum' >sum.sh
        for n in $(seq {TASKS}); do
            head -c 2000000 /dev/urandom >../data/$n
            md5sum <../data/$n
        done""",
        folder,
    )
    job = f"leoronic_map 'sh sum.sh {{}}' -- $(seq {TASKS})"

    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(first.sh, job, 300, cwd=folder)
        until("a view is served", lambda: servers(worker))
        time.sleep(rng.uniform(0, JOB_S))
        with FAULTS[fault](lan):
            time.sleep(rng.uniform(*(LASTING_S if seed % 2 else BRIEF_S)))
        code, out, err = call.result()
    note(f"{fault}: the map's exit code", "0", str(code))
    assert out.decode() == expected if code == 0 else err, err.decode()

    await_finished(first)
    for row in first.rows():
        if row["state"] == "done":
            right = expected.splitlines(True)[int(row["value"]) - 1]
            assert first.output(row["id"]).decode() == right, row
    again = first.check("leoronic_run sh sum.sh 1", folder)
    assert again == expected.splitlines(True)[0]
    for machine in lan.all:
        await_clean(machine)


# --- controlling a task that waits for a frozen caller --------------------------------


@contextmanager
def blocked_task(lan, *options, then=":"):
    """Add a task and freeze the caller; yield the task's id once it needs a file."""
    first, worker = lan.nodes
    folder = first.folder("project/work")
    first.check("echo late >../7", folder)
    script = f"sleep 3; figures ../$((3 + 4)); {then}"
    task = first.call("leoronic_add", *options, script, cwd=folder).strip()

    def is_asleep():
        commands = [read_proc(pid, "cmdline") for pid in task_processes(worker)]
        return "sleep\0" + "3\0" in commands

    until("the task has started", is_asleep)
    time.sleep(0.5)  # `sleep` loads its libraries.
    with frozen(first.pids()):
        until("the task has slept", lambda: not is_asleep())
        time.sleep(0.5)
        assert task_processes(worker), "the task does not wait for the caller"
        yield task


@pytest.mark.ci
def test_a_task_is_deleted_while_the_caller_is_frozen(lan):
    worker = lan.workers[0]
    with blocked_task(lan) as task:
        worker.call("leoronic_del_task", task)
        until("the task has ended", lambda: not task_processes(worker), 10)
        assert worker.state(task) == "deleted"
        await_clean(worker)


def test_a_task_times_out_while_the_caller_is_frozen(lan):
    worker = lan.workers[0]
    with blocked_task(lan, "--timeout", "8", then="sleep 600") as task:
        until("the task has ended", lambda: not task_processes(worker), 15)
        await_clean(worker)
    # That run was void if the caller was lost first, and the next one then times out.
    code, _, err = lan.first.sh(f"leoronic_wait {task}")
    assert code == 1 and b"time-out after 8s" in err, err
    await_clean(worker)


def test_a_task_is_paused_while_the_caller_is_frozen_but_its_server_is_not(lan):
    first, worker = lan.nodes
    with blocked_task(lan) as task:
        worker.call("leoronic_pause")
        time.sleep(1)
        assert {stat_of(pid)[0] for pid in servers(worker)} & set("RSD")
    until(
        "the task stands still",
        lambda: all(stat_of(pid)[0] == "T" for pid in task_processes(worker)),
    )
    assert worker.state(task) in ("running", "waiting")
    worker.call("leoronic_resume")
    assert first.wait(task) == 0
    assert first.output(task) == b"late\n"
    await_clean(worker)
