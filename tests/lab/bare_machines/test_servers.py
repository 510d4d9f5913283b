"""Machines with networks of their own: whose server does a task reach?"""

from contextlib import contextmanager

import pytest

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
    worker.sh("until [ -e /dev/shm/sent ]; do sleep 0.05; done; sleep 1")
    lan.first.stop()
    worker.sh("touch /dev/shm/go; sleep 3")
    assert worker.state(task.decode().strip()) == "running"
    lan.first.start()
    assert lan.first.wait(task.decode().strip()) == 0
    assert lan.first.output(task.decode().strip()) == b"refused\n"
