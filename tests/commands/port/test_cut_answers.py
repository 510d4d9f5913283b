"""A call on a ghost's machine whose answer breaks off on the way from the comrade."""

import os
import select
import socket
import threading
from contextlib import closing

import pytest

from commands.port.channel import WholeParts
from tests.support.clusters.nodes import Member
from tests.support.clusters.real_ghosts import Ghost
from tests.support.helpers import free_port, until

COMRADE, PROXY = "127.0.0.191", "127.0.0.192"
CUT_AFTER_BYTES = 400_000  # within the second block of output


def forward_until_cut(proxy, port):
    """Forward between the ghost and the comrade until the ghost has enough data."""
    forwarded = 0
    while forwarded < CUT_AFTER_BYTES:  # On a busy machine, the ghost may dial again.
        with proxy.accept()[0] as ghost, socket.socket() as comrade:
            comrade.connect((COMRADE, port))
            data = b"."
            while data and forwarded < CUT_AFTER_BYTES:
                source = select.select([ghost, comrade], [], [])[0][0]
                data = source.recv(4096)
                (ghost if source is comrade else comrade).sendall(data)
                forwarded += len(data) if source is comrade else 0


@pytest.mark.medium
def test_the_error_of_a_broken_link_is_not_part_of_the_output(tmp_path):
    data, port = os.urandom(2 << 20), free_port([COMRADE, PROXY])
    with Member(COMRADE, port) as comrade, socket.socket() as proxy:
        (comrade.directory / "data").write_bytes(data)
        assert comrade.wait(comrade.add("cat data", name="big")) == 0
        proxy.bind((PROXY, port))
        proxy.listen()
        threading.Thread(
            target=forward_until_cut, args=(proxy, port), daemon=True
        ).start()
        with closing(Ghost(tmp_path, comrade, 163, [])) as ghost:
            ghost.start(PROXY)
            until("the ghost is attached", lambda: "is ready" in ghost.printed())
            at_ghost = {"LEORONIC_HOME": str(ghost.home)}
            code, out, err = comrade.ask("get_output", "big", env=at_ghost)
    assert out and data.startswith(out), out[-200:]
    assert code == 3 and err.startswith(b"leoronic: the link to the comrade broke")


@pytest.mark.parametrize("size", [1, 2, 5, 100])
def test_only_whole_lines_and_blocks_are_passed_on(size):
    parts = [b"L O 9\n", b"O 8\nX 0\nR 1\n", b"R 1\n\n", b"P \n", b"O 0\n", b"X 0\n"]
    answer, whole, passed = b"".join(parts), WholeParts(), b""
    starts = [b"".join(parts[:count]) for count in range(len(parts) + 1)]
    for at in range(0, len(answer), size):
        passed += whole.feed(answer[at : at + size])
        assert passed == max(start for start in starts if len(start) <= at + size)
