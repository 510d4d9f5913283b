"""A task on another node sees each version of a file, however it was edited."""

import hashlib
import os

import pytest

from tests.support.clusters.real_ghosts import GhostCluster

pytestmark = pytest.mark.slow
MIB = 1 << 20


def versions():
    old = os.urandom(2 * MIB) + b"a line of text\n" * 200000
    one_byte = old[:-9] + b"X" + old[-8:]
    return old, one_byte, old[MIB:] + old[:MIB], old[: MIB + 1], old, b""


def test_each_version_of_a_large_input_is_seen_in_every_way(caller):
    path = caller.folder / "data"
    for data in versions():
        path.write_bytes(data)
        os.utime(path, (1e9, 1e9))
        out = caller.check("leoronic_run sha256sum data")
        assert out.split()[0] == hashlib.sha256(data).hexdigest()


def test_each_version_of_a_large_input_reaches_a_comrade_and_a_ghost():
    with GhostCluster(2, 1) as cluster:
        first = cluster.nodes[0]
        path = first.directory / "data"
        for data in versions():
            path.write_bytes(data)
            os.utime(path, (1e9, 1e9))
            for node in (cluster.nodes[1], cluster.ghosts[0]):
                script = f"leoronic_run --on {node.address} 'sha256sum data' </dev/null"
                code, out, err = first.sh(script)
                assert code == 0, err
                assert out.split()[0].decode() == hashlib.sha256(data).hexdigest()
