"""Machines with networks of their own: whose server does a task reach?"""

import json
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from node.runs.questions import RETRY_S
from tests.support.helpers import until
from tests.support.machines.bare_lan import Setup, bare_lan

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1200)]  # with debootstrap

# Greets clients at an address until the file `up` is gone.
SERVER = """import os, socket, sys
server = socket.create_server((sys.argv[1], 8123))
server.settimeout(0.05)
open("up", "w").close()
while os.path.exists("up"):
    try:
        server.accept()[0].sendall(b"hello")
    except socket.timeout:
        pass
"""
GREETING = "head -c 5 </dev/tcp/{}/$((8000 + 123))"


@pytest.fixture(scope="module")
def lan():
    with bare_lan(Setup(), rate="") as lan:
        lan.first.folder("work")
        yield lan


@contextmanager
def serving(machine, host):
    folder = machine.folder("server")
    (folder / "server.py").write_text(SERVER)
    start = (
        f"python3 server.py {host} &>/dev/null & until [ -e up ]; do sleep 0.05; done"
    )
    machine.sh(start, cwd=folder)
    try:
        yield
    finally:
        (folder / "up").unlink()


@contextmanager
def caller_off(lan):
    (worker,) = lan.workers
    lan.first.stop()
    try:
        yield
    finally:
        lan.first.start()
        lan.first.call("leoronic_drain")
        until(
            "only the worker is ready",
            lambda: lan.first.ready() == worker.ready() == [worker.address],
        )


def run(lan, options, line):
    script = f"leoronic_run {options} '{line}'"
    code, out, err = lan.first.sh(script, cwd=lan.first.user_home / "work")
    return code, out.decode(), err.decode()


def test_a_workers_server_refuses_a_task_that_has_not_asked_for_that_machine(lan):
    (worker,) = lan.workers
    line = GREETING.format("127.0.0.1") + " || echo refused"
    with serving(worker, "127.0.0.1"):
        assert run(lan, "", line)[:2] == (0, "refused\n")
        assert run(lan, f"--on {worker.address}", line)[:2] == (0, "hello")


def test_a_failure_after_a_connection_to_another_machine_is_not_repeated(lan):
    with serving(lan.first, lan.first.address):
        code, out, err = run(lan, "", GREETING.format(lan.first.address) + "; exit 3")
    assert (code, out) == (3, "hello")
    why = lan.first.call("leoronic_why", lan.first.rows()[-1]["id"])
    assert "it had connected" in err + why


def test_among_short_tasks_only_the_one_that_has_connected_is_marked(lan):
    datagram = f"echo >/dev/udp/{lan.first.address}/9"
    line = f"case {{}} in 20) {datagram}; exit 3;; 21) exit 4;; esac"
    script = f"seq 30 | leoronic_map '{line}'"
    code, _, err = lan.first.sh(script, cwd=lan.first.user_home / "work")
    marked = [each for each in err.splitlines() if b"it had connected" in each]
    assert code == 1 and marked and all(b"exit 3" in each for each in marked), err


def test_a_run_that_has_connected_waits_to_hear_of_its_callers_servers(lan):
    (worker,) = lan.workers
    gate = "touch /dev/shm/sent; until sleep 0.05; [ -e /dev/shm/go ]; do :; done"
    local = ": </dev/tcp/127.0.0.1/$((8000 + 123)) || echo refused"
    line = f"echo >/dev/udp/{lan.first.address}/9; {gate}; {local}"
    task = lan.first.sh(f"leoronic_add '{line}'", cwd=lan.first.user_home / "work")[1]
    memory = Path(f"/proc/{worker.pid}/root/dev/shm")
    until("it has sent", (memory / "sent").exists)
    with caller_off(lan):
        (memory / "go").touch()
        time.sleep(3 * RETRY_S)  # A void run would have ended.
        assert worker.state(task.decode().strip()) == "running"
    assert lan.first.wait(task.decode().strip()) == 0
    assert lan.first.output(task.decode().strip()) == b"refused\n"


def test_a_job_that_connects_goes_on_with_its_trace_while_its_caller_is_off(lan):
    (worker,) = lan.workers
    memory = Path(f"/proc/{worker.pid}/root/dev/shm")
    gate = "until sleep 0.05; [ {} = 1 -o {} = 2 -o -e /dev/shm/off ]; do :; done"
    line = f"echo >/dev/udp/{lan.first.address}/9; {gate}; echo {{}} | rev"
    script = f"seq 12 | leoronic_map --no-wait --name traced '{line}'"
    assert lan.first.sh(script, cwd=lan.first.user_home / "work")[0] == 0

    def is_safe():
        jobs = json.loads(lan.first.call("leoronic_jobs", "--json"))
        job = next(each for each in jobs if each["name"] == "traced")
        return (job["done"], job["safe"]) == (2, 12)

    until("the job has a trace", is_safe)
    with caller_off(lan):
        (memory / "off").touch()
        printed = worker.sh("leoronic_wait traced >&2 && leoronic logs traced")[1]
    assert printed.decode().split() == [str(n)[::-1] for n in range(1, 13)]
