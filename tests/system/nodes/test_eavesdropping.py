"""A recording of every cable and loopback interface shows nothing of a job (D21)."""

import os
from pathlib import Path

import pytest

from node import wire
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.machines.capture import CHACHA20, Capture, first_cipher
from tests.support.machines.slurmlab import MACHINES, PATIENCE_S, Borrowing, SlurmLab

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
SECRETS = b"SECRET-command", b"SECRET-name", b"SECRET-content", b"secret-CONTENT"
SHARED_BYTES = 12 << 20  # so large that one ghost passes it to the next
# The output and the result are the input in another case, so they are no copy of it.
TASK = (
    ": SECRET-command; head -qc 99999 SECRET-name.all SECRET-name.{} |"
    " tr a-zA-Z A-Za-z | tee SECRET-name.{}.$LEORONIC_NODE; sleep 2"
)


def control_port(home):
    return int(Path(home, "control").read_text().split()[0])


def test_a_map_with_files_on_comrades_ghosts_and_a_pilot_cannot_be_read():
    with SlurmLab() as lab:
        captures = []
        for machine in ("home", "login"):
            with lab.network_of(machine):
                captures.append(Capture())
        settings = {
            "PATH": f"{lab.top}/bin:{os.environ['PATH']}",
            "LEORONIC_CORES": "1",
        }
        cluster = GhostCluster(2, 3, env={**settings, "LEORONIC_RELAY_CORE": "off"})
        first = cluster.nodes[0]
        line = b"SECRET-content\n"
        # Amid noise, because compression would shrink the file and hide its lines.
        noise = (line + os.urandom(4096) for _ in range(SHARED_BYTES // 4096))
        (first.directory / "SECRET-name.all").write_bytes(line * 7000 + b"".join(noise))
        for number in range(1, 17):
            (first.directory / f"SECRET-name.{number}").write_bytes(line * number)
        # Processes that start here belong to the home machine's network.
        with lab.network_of("home"), cluster, Borrowing(first):
            printed = b""
            for places, last in (("", 16), ("--on borrowed", 2)):
                script = f"seq {last} | leoronic_map {places} '{TASK}'"
                code, out, err = first.sh(script, timeout=2 * PATIENCE_S)
                assert code == 0, err
                printed += out
            workers = {row["node"] for row in first.rows()}
            nodes = [*cluster.nodes, *cluster.ghosts]
            local = {control_port(node.home) for node in nodes}
        flows = {**captures[0].stop(), **captures[1].stop()}

    assert printed.count(b"secret-CONTENT") > 18 * 6000 and len(workers) >= 6
    # The control port is on loopback only. That it is readable shows that this works.
    shells = b"".join(sent for ends, sent in flows.items() if local & {*ends})
    assert all(secret in shells for secret in (SECRETS[0], SECRETS[1], SECRETS[3]))
    for ends, sent in flows.items():
        if not local & {*ends}:
            assert not [secret for secret in SECRETS if secret in sent], ends

    links = {ends: sent for ends, sent in flows.items() if sent.startswith(wire.MAGIC)}
    assert set(map(first_cipher, links.values())) - {b""} == {CHACHA20}
    carried = {
        (e[0], e[2]) for e, sent in links.items() if len(sent) > SHARED_BYTES / 2
    }
    ghosts = {ghost.address for ghost in cluster.ghosts}
    assert (first.address, cluster.nodes[1].address) in carried
    assert any(source == first.address and to in ghosts for source, to in carried)
    assert any(source in ghosts and to in ghosts for source, to in carried)
    assert any(source == MACHINES["login"] for source, _ in carried)
