"""A table of scripts gives the same with a Cluster as with forked processes.

The helpers have only Debian 11's Python.
"""

import pytest

from tests.lab.bare_machines.test_pool_views import PYTHON_OF_VENV, install
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan
from tests.support.pools import differential
from tests.support.tiers import in_ci

pytestmark = pytest.mark.timeout(900)  # with debootstrap and pip
HELPERS = Setup(), Setup(is_ghost=True)
WAYS = {
    "drained": (HELPERS, CALLER),
    "beside helpers": (HELPERS, CALLER),
    "alone": ((), CALLER),
    "alone without views": ((), CALLER._replace(has_views=False)),
}


@pytest.fixture(scope="module", params=[in_ci("drained"), *list(WAYS)[1:]])
def way(request):
    helpers, first = WAYS[request.param]
    is_drained = request.param == "drained"
    with bare_lan(*helpers, first=first, rate="", is_drained=is_drained) as lan:
        install(lan.first, *differential.LIBRARIES)
        yield lan.first, is_drained


@pytest.mark.parametrize("name", differential.CASES)
def test_a_script_gives_the_result_of_forked_processes(way, name):
    (caller, is_drained), case, found = way, differential.CASES[name], {}
    for pool in "processes", "leoronic":
        folder = caller.folder(f"{name} {pool}/work")
        differential.lay_out(folder, case)
        line = differential.line_for(case, PYTHON_OF_VENV, pool)
        code, found[pool], err = caller.sh(line, 90, cwd=folder)
        assert code == 0, err.decode()
    assert found["leoronic"].decode() == found["processes"].decode(), err.decode()
    if is_drained and case.moves is not None:
        assert (b"calls now run" in err) == case.moves, err.decode()


SENDS_FIRST = """
import socket, threading
def work(port):
    socket.create_connection((sys.argv[2], port)).recv(9)
    return socket.create_connection(("127.0.0.1", port)).recv(9)
def serve():
    while True:
        link = server.accept()[0]
        print("asked", flush=True)
        link.send(b"hello")
server = socket.create_server(("", 0))
threading.Thread(target=serve, daemon=True).start()
show(work, [server.getsockname()[1]])
"""


@pytest.mark.parametrize("way", [in_ci("drained")], indirect=True)
def test_a_call_that_has_used_a_server_raises_rather_than_use_it_again(way):
    caller, _ = way
    folder = caller.folder("sends first")
    differential.lay_out(folder, differential.Case(SENDS_FIRST))
    line = f"{PYTHON_OF_VENV} script.py leoronic {caller.address}"
    asked, outcome = caller.check(line, folder).splitlines()
    assert asked == "asked" and "TaskDied" in outcome and "retries=1" in outcome
