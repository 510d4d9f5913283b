"""Which cookies are stretched, and what a passphrase shows on the network."""

import subprocess
import sys
from hashlib import pbkdf2_hmac

import pytest

from node.tls.cookie_keys import key_of
from tests.support.fakes.link_pairs import PASSPHRASE, SECRET, Pair, client, server
from tests.support.versions.releases import V1_2, checkout


def test_a_cookie_that_a_node_created_is_not_stretched():
    for cookie in (SECRET, b"12-" + SECRET):
        assert key_of(cookie).secret == cookie and not key_of(cookie).is_stretched


@pytest.mark.medium
def test_any_other_cookie_is_stretched_before_anything_is_derived_from_it():
    key = key_of(PASSPHRASE)
    assert key.secret == pbkdf2_hmac(
        "sha256", PASSPHRASE, b"Leoronic passphrase", 600000
    )
    assert key.is_stretched and key_of(SECRET[:32]).is_stretched
    pair = Pair(client(PASSPHRASE), server(PASSPHRASE))
    assert all(end.is_up for end in pair.ends)
    sent = b"".join(pair.messages)
    assert key.fingerprint in sent and key.unstretched_fingerprint not in sent


@pytest.mark.slow
def test_the_unstretched_fingerprint_is_what_version_1_2_broadcasts():
    for cookie in (SECRET, PASSPHRASE):
        script = f"from node import wire; print(wire.fingerprint({cookie!r}).hex())"
        folder = str(checkout(V1_2.commit))
        theirs = subprocess.check_output([sys.executable, "-Bc", script], cwd=folder)
        assert key_of(cookie).unstretched_fingerprint.hex() == theirs.decode().strip()
