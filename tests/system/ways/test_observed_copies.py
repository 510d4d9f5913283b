"""A copy at home notices connections, and set-id programs keep their rights there."""

import os
import shutil
import socket
import struct
import sys

import pytest

from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.nodes import Member
from tests.system.ways.test_renames import UNDER_LISTENER
from tests.system.ways.test_servers_and_locks import serving

pytestmark = pytest.mark.slow
SETTINGS_OF_NODES = {"LEORONIC_VIEW": "off"}
ON_LOOPBACK = socket.AF_INET, socket.SOCK_STREAM, ("127.0.0.1", 0)
UNDUMPABLE = "import ctypes; ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)\n"


@in_ways(Way.LOCAL)
@pytest.mark.parametrize(
    "line",
    [
        "python3 client.py; pwd -P",
        "python3 client.py; cat $(echo atad | rev)",
        "python3 hiding.py; pwd -P",
    ],
    ids=["path", "dummy", "hidden"],
)
def test_a_void_copy_that_has_connected_is_not_repeated(caller, line):
    caller.expect_ways(Way.PLAIN)
    (caller.folder / "data").write_bytes(bytes(3 << 20))
    with serving(caller, *ON_LOOPBACK) as clients:
        client = (caller.folder / "client.py").read_text()
        (caller.folder / "hiding.py").write_text(UNDUMPABLE + client)
        (caller.folder / "s.sh").write_text(line.replace("pwd -P", "readlink -f ."))
        code, _, err = caller.sh("leoronic_run bash s.sh")
    assert (code, len(clients)) == (1, 1), err
    assert "after it had connected" in err and "add: --direct" in err


@in_ways(Way.LOCAL)
def test_a_copy_at_home_reaches_the_callers_servers(caller):
    caller.expect_ways(Way.PLAIN)
    with serving(caller, *ON_LOOPBACK) as clients:
        assert (caller.check("leoronic_run python3 client.py"), len(clients)) == (
            "home\n",
            1,
        )


@in_ways(Way.LOCAL)
def test_a_socket_file_in_the_directory_needs_a_direct_run(caller):
    caller.expect_ways(Way.DIRECT)
    with serving(caller, socket.AF_UNIX, socket.SOCK_STREAM, str(caller.folder / "s")):
        (caller.folder / "address").write_text("1, 1, 's'")
        assert caller.check("leoronic_run python3 client.py") == "home\n"


@pytest.fixture(params=["set-uid", "set-gid", "capability"])
def peek(request, caller):
    """The variables with which `peek $SECRET` prints a file that only root may read."""
    folder = caller.home / f"tools-{caller.top.name}"
    folder.mkdir()
    program = shutil.copy("/bin/cat", str(folder / "peek"))
    (folder / "secret").write_text("1\n")
    (folder / "secret").chmod(0o640)
    if request.param == "capability":  # to read any file
        rights = struct.pack("<5I", 0x2000001, 4, 0, 0, 0)
        os.setxattr(program, "security.capability", rights)
    else:
        os.chmod(program, 0o4755 if request.param == "set-uid" else 0o2755)
    return {"PATH": f"{folder}:/usr/bin:/bin", "PLACE": str(folder / "secret")}


@in_ways(Way.LOCAL)
def test_a_named_set_id_program_works_at_once_even_after_a_connection(caller, peek):
    caller.expect_ways(Way.PLAIN)
    line = 'python3 client.py; peek "$PLACE"'
    (caller.folder / "s.sh").write_text(line)
    with serving(caller, *ON_LOOPBACK) as clients:
        for words in f"'{line}'", "bash s.sh":
            assert caller.check(f"leoronic_run {words}", env=peek) == "home\n1\n"
    assert len(clients) == 2


@in_ways(Way.LOCAL)
def test_a_computed_set_id_program_gets_its_rights_in_another_run(caller, peek):
    caller.expect_ways(Way.PLAIN)
    line = """': {}; $(echo keep | rev) "$PLACE" 2>&- | wc -l'"""
    assert caller.check(f"leoronic_map {line} -- a b c", env=peek) == "1\n" * 3


def test_a_node_under_another_listener_leaves_its_copies_their_rights(tmp_path):
    requires.as_root(os.geteuid() == 0, "needs a listener without giving up rights")
    powerless = ["setpriv", "--bounding-set", "-sys_admin"]
    prefix = [sys.executable, "-c", UNDER_LISTENER, *powerless]
    with Member(env=SETTINGS_OF_NODES, prefix=prefix) as node:
        line = "leoronic_run grep NoNewPrivs /proc/self/status"
        code, out, err = node.sh(line, cwd=tmp_path)
    assert (code, out.split()) == (0, [b"NoNewPrivs:", b"0"]), err
