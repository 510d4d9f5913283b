"""A task that uses a server or a lock of its caller's machine runs there.

These nodes share one network. lab/bare_machines/test_servers.py gives each its own.
"""

import fcntl
import os
import socket
import sqlite3
import threading
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import until
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
CLIENT = """import ast, socket
family, kind, address = ast.literal_eval(open("address").read())
client = socket.socket(family, kind)
if kind == socket.SOCK_STREAM:
    client.connect(address)
else:
    client.sendto(b"?", address)
print(client.recv(9).decode())
"""
OWN_SERVERS = """import socket
for family, address in (2, ("127.0.0.1", 0)), (1, "own.sock"), (1, ""):
    server = socket.socket(family)
    server.bind(address)
    server.listen()
    socket.socket(family).connect(server.getsockname())
__import__("os").unlink("own.sock")
"""


@contextmanager
def serving(caller, family, kind, address):
    """Answer every client, and yield a list that grows with each."""
    clients = []

    def serve():
        with suppress(OSError):
            while kind == socket.SOCK_STREAM:
                with server.accept()[0] as client:
                    clients.append(client)
                    client.sendall(b"home")
            for _, sender in iter(lambda: server.recvfrom(9), (b"", None)):
                clients.append(sender)
                server.sendto(b"home", sender)

    with socket.socket(family, kind) as server:
        server.bind(address)
        if kind == socket.SOCK_STREAM:
            server.listen()
        if str(address).startswith("/"):
            os.chmod(address, 0o777)
        words = int(family), int(kind), server.getsockname()
        (caller.folder / "address").write_text(repr(words))
        (caller.folder / "client.py").write_text(CLIENT)
        threading.Thread(target=serve, daemon=True).start()
        try:
            yield clients
        finally:
            with suppress(OSError):  # It wakes the thread, even for datagrams.
                server.shutdown(socket.SHUT_RDWR)


def await_void(caller, task, text):
    until("it is void", lambda: text in caller.check(f"leoronic_why {task}"))


def finish(caller, task):
    return caller.check(
        f"leoronic_undrain >&2; leoronic_wait {task}; leoronic logs {task}"
    )


# --- servers --------------------------------------------------------------------------


@in_ways(Way.FULL, Way.PLAIN)
@pytest.mark.parametrize(
    "family, kind, address",
    [
        (socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", 0)),
        (socket.AF_INET, socket.SOCK_DGRAM, ("127.0.0.1", 0)),
        (socket.AF_UNIX, socket.SOCK_STREAM, "server.sock"),
        extra(socket.AF_UNIX, socket.SOCK_STREAM, ""),
    ],
    ids=["tcp", "udp", "file", "abstract"],
)
def test_a_run_is_stopped_before_it_reaches_the_callers_server(
    caller, family, kind, address
):
    caller.expect_ways(Way.LOCAL)
    address = str(caller.top / address) if address == "server.sock" else address
    with serving(caller, family, kind, address) as clients:
        caller.check("leoronic_add --name t python3 client.py")
        await_void(caller, "t", "it uses your server at")
        assert not clients
        assert (finish(caller, "t"), len(clients)) == ("home\n", 1)


@in_ways(Way.LOCAL)
def test_a_socket_file_in_the_directory_needs_a_direct_run(caller):
    caller.expect_ways(Way.DIRECT)
    with serving(caller, socket.AF_UNIX, socket.SOCK_STREAM, str(caller.folder / "s")):
        assert caller.check("leoronic_run python3 client.py") == "home\n"


@in_ways(Way.FULL)
def test_among_short_tasks_only_the_one_that_connects_is_void(caller):
    caller.expect_ways(Way.FULL, Way.LOCAL)
    with serving(
        caller, socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", 0)
    ) as clients:
        port = "$(tr -dc 0-9, <address | cut -d, -f4)"
        line = f"if [ {{}} = 37 ]; then cat </dev/tcp/127.0.0.1/{port}; fi; echo {{}}"
        caller.check(f"seq 60 | leoronic_map --no-wait --name job '{line}'")
        await_void(caller, "job", "it uses your server at")
        expected = [f"home{n}" if n == 37 else str(n) for n in range(1, 61)]
        assert (finish(caller, "job").split(), len(clients)) == (expected, 1)


@in_ways(Way.FULL, Way.PLAIN)
def test_its_own_listeners_its_node_and_a_closed_port_do_not_move_a_task(caller):
    (caller.folder / "own.py").write_text(OWN_SERVERS)
    nested = "source leoronic_utilities && leoronic_nodes >/dev/null"
    line = f"python3 own.py && {nested} && ! cat </dev/tcp/127.0.0.1/1"
    assert caller.check(f"leoronic_run --retries 0 '{line} && echo fine'") == "fine\n"


@in_ways(Way.LOCAL)
def test_a_run_that_has_used_a_server_is_not_repeated(caller):
    with serving(
        caller, socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", 0)
    ) as clients:
        line = "leoronic_run 'python3 client.py; flock -n lock true'"
        code, _, err = caller.sh(f"exec 9>lock; flock 9; {line}")
    assert (code, len(clients)) == (1, 1) and "after it had connected" in err, err


@in_ways(Way.PLAIN)
def test_a_spelled_out_server_keeps_only_an_unobserved_copy_at_home(caller):
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        address = "localhost:%d" % server.getsockname()[1]
        line = f"'echo http://{address}/a || passwd'"
        assert caller.check(f"leoronic_run {line}")  # The port is closed.
        server.listen()
        assert caller.check(f"leoronic_run echo http://{address}/a")
        _, task, err = caller.sh(f"leoronic_add {line}")
    assert f"only this machine runs the job, since it uses {address}" in err
    caller.check(f"leoronic_undrain; leoronic_wait {task}")


# --- locks ----------------------------------------------------------------------------


def test_a_lock_that_is_taken_after_the_add_excludes_the_task(caller):
    caller.expect_ways(Way.DIRECT)
    worker = caller.worker.address
    line = "flock -n lock echo free || echo busy"
    caller.check(f"touch lock; leoronic_drain {worker}; leoronic_add --name t '{line}'")
    with (caller.folder / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        caller.check(f"leoronic_undrain {worker}")
        await_void(caller, "t", "it uses lock, which is locked")
        assert finish(caller, "t") == "busy\n"


def test_a_database_that_is_being_written_makes_the_job_direct(caller):
    caller.expect_ways(Way.DIRECT)
    (caller.folder / "read.py").write_text(
        "import sqlite3\nprint(*sqlite3.connect('db', 60).execute('SELECT n FROM t'))"
    )
    with closing(
        sqlite3.connect(str(caller.folder / "db"), isolation_level=None)
    ) as db:
        db.execute("CREATE TABLE t (n)")
        caller.check(f"leoronic_drain {caller.worker.address}")
        caller.check("leoronic_add --name t python3 read.py")
        db.execute("BEGIN EXCLUSIVE")
        caller.check(f"leoronic_undrain {caller.worker.address}")
        await_void(caller, "t", "it uses db, which is locked")
    assert finish(caller, "t") == "\n"


@in_ways(Way.FULL)
def test_so_does_a_lock_outside_the_directory(caller):
    caller.expect_ways(Way.DIRECT)
    lock = caller.top / "lock"
    with lock.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        caller.check("leoronic_add --name t 'flock -n 3 3<../lock || echo busy'")
        await_void(caller, "t", "which is locked")
        assert finish(caller, "t") == "busy\n"


TRY_LOCKF = (
    "python3 -c 'import fcntl, sys; fcntl.lockf(open(sys.argv[1], \"a\"), 6)' "
    "{} 2>&- && echo free || echo busy"
)


@contextmanager
def locked(path):
    with path.open("a") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        yield


@pytest.mark.parametrize(
    "name, size, line, printed",
    [
        ("sent", 2, "wc -c <sent", "2"),
        ("a/b/large", 5 << 20, "cat a/b/large | wc -c", str(5 << 20)),
        ("a/unsent", 2 << 20, "head -c1 $(echo tnesnu/a | rev) | wc -c", "1"),
        ("a/empty", 0, TRY_LOCKF.format("$(echo ytpme/a | rev)"), "busy"),
    ],
    ids=["sent", "lent", "unsent", "empty"],
)
def test_it_is_enough_to_open_a_locked_file(caller, name, size, line, printed):
    caller.expect_ways(Way.DIRECT)
    path = caller.folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(bytes(size))
    worker = caller.worker.address
    caller.check(
        f'leoronic_drain {worker}; leoronic_add --name t "$L"', env={"L": line}
    )
    with locked(path):
        caller.check(f"leoronic_undrain {worker}")
        await_void(caller, "t", f"it uses {name}, which is locked")
        assert finish(caller, "t").strip() == printed


@in_ways(Way.FULL)
@pytest.mark.parametrize("text", ["", "data"], ids=["empty", "data"])
def test_a_file_outside_is_checked_again_when_it_is_cached(caller, text):
    caller.expect_ways(Way.FULL, Way.DIRECT)
    (caller.top / "file").write_text(text)
    line = "'cat $(echo elif/.. | rev)'"
    assert caller.check(f"leoronic_run {line}") == text
    with locked(caller.top / "file"):
        caller.check(f"leoronic_add --name t {line}")
        await_void(caller, "t", "file, which is locked")
        assert finish(caller, "t") == text


@in_ways(Way.FULL, Way.LOCAL)
def test_a_short_task_among_many_does_not_count_if_its_input_is_locked(caller):
    caller.check("for n in $(seq 100 160); do echo $n >$n; done")
    with locked(caller.folder / "137"):
        caller.check("leoronic_map --no-wait --name job cat -- 1*")
        await_void(caller, "job", "it uses 137, which is locked")
        assert finish(caller, "job").split() == list(map(str, range(100, 161)))
    task = caller.node.rows()[37]["id"]
    assert "in the real directory" in caller.check(f"leoronic_why {task}")
    caller.expect_ways(*caller.ways_used())


def test_listing_a_locked_file_or_being_sent_it_changes_nothing(caller):
    caller.check("mkdir a; touch a/empty; echo 1 >a/full; echo 2 >beside")
    (caller.folder / "s.sh").write_text("ls -l . a >/dev/null; echo fine")
    with ExitStack() as stack:
        for name in "a/empty", "a/full", "beside":
            stack.enter_context(locked(caller.folder / name))
        assert caller.check("leoronic_run --send beside bash s.sh") == "fine\n"


def test_a_lock_for_reading_or_on_an_unused_file_changes_nothing(caller):
    locks = "touch shared unused; exec 8<shared 9<unused; flock -s 8; flock 9"
    assert caller.check(f"{locks}; leoronic_run flock -sn shared echo free") == "free\n"
