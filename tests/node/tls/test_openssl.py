"""Real nodes with other OpenSSL settings, other Pythons, and no module ssl."""

import subprocess
import sys

import pytest

from tests.support.clusters.nodes import Cluster, Member
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.fakes.link_pairs import PASSPHRASE
from tests.support.helpers import CHECKOUT, until
from tests.support.interpreters import find_python, python_without_ssl

SHOW = "echo ${OPENSSL_CONF-unset}"
# With these, OpenSSL would refuse both TLS 1.3 and our certificate.
HOSTILE = """openssl_conf = a
[a]
ssl_conf = b
[b]
system_default = c
[c]
MaxProtocol = TLSv1.2
SignatureAlgorithms = RSA+SHA256
"""
FIRST_CIPHER = """
from node.tls import openssl
assert openssl.load() == ""
import ssl
print(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).get_ciphers()[0]["name"])
"""


def test_chacha20_is_preferred():
    printed = subprocess.check_output(
        [sys.executable, "-c", FIRST_CIPHER], cwd=CHECKOUT
    )
    assert printed == b"TLS_CHACHA20_POLY1305_SHA256\n"


@pytest.mark.medium
def test_tasks_see_the_users_openssl_settings_and_links_do_not(tmp_path):
    (tmp_path / "settings").write_text(HOSTILE)
    with GhostCluster(1, 1) as cluster:
        (comrade,), (ghost,) = cluster.nodes, cluster.ghosts
        assert comrade.run(SHOW, "worker:is " + comrade.address) == b"unset\n"
        ghost.stop()
        ghost.env["OPENSSL_CONF"] = str(tmp_path / "settings")
        ghost.start()
        assert comrade.run(SHOW, "worker:tag spooky") == b"%s/settings\n" % bytes(
            tmp_path
        )


def test_a_python_without_ssl_is_refused_with_what_to_install(tmp_path):
    python = python_without_ssl(tmp_path)
    node = Member(python=python)
    try:
        for words in (node.command(), [python, str(CHECKOUT / "ghost.py")]):
            done = subprocess.run(words, env=node.env, capture_output=True, text=True)
            assert done.returncode in (100, 111) and "Traceback" not in done.stderr
            assert python in done.stderr and "No module named '_ssl'" in done.stderr
            assert "apt install python3" in done.stderr
        assert not node.home.exists()
    finally:
        node.close()


@pytest.mark.slow
def test_python_3_7_links_with_this_python_in_every_role():
    """.ci/run also runs this on the newest Python."""
    oldest, newest = find_python("3.7"), sys.executable
    if not oldest:
        pytest.skip("needs Python 3.7")
    for one, other in ((oldest, newest), (newest, oldest)):
        cluster = GhostCluster(2, 1, pythons=[one, other])
        cluster.ghosts[0].env["LEORONIC_PYTHON"] = other
        with cluster:
            first, second = cluster.nodes
            (first.directory / "input").write_bytes(bytes(range(256)) * 4000)
            for place in (second.address, cluster.ghosts[0].address):
                out = first.run("wc -c <input", "worker:is " + place, "input")
                assert out == b"1024000\n"


@pytest.mark.slow
def test_a_passphrase_links_nodes_and_lets_a_late_one_in_after_a_new_cookie():
    cluster = Cluster(2)
    first, late = cluster.nodes
    for node in cluster.nodes:
        (node.top / "cookie").write_bytes(PASSPHRASE + b"\r\n")
    with cluster:
        late.stop()
        first.ask("new_cookie")
        first.restart()
        late.start()
        assert first.run("echo back", "worker:is " + late.address) == b"back\n"
        new = (first.top / "cookie").read_text()
        assert new.startswith("1-")
        until("it has the new one", lambda: (late.top / "cookie").read_text() == new)
