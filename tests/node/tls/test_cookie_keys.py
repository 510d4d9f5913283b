"""Which cookies are stretched, and what a passphrase shows on the network."""

from hashlib import pbkdf2_hmac

import pytest

from node.tls.cookie_keys import CookieKey, key_of
from tests.support.fakes.link_pairs import PASSPHRASE, SECRET, Pair, client, server


def test_a_cookie_that_a_node_created_is_not_stretched():
    for cookie in (SECRET, b"12-" + SECRET):
        assert key_of(cookie).secret == cookie


@pytest.mark.medium
def test_any_other_cookie_is_stretched_before_anything_is_derived_from_it():
    key = key_of(PASSPHRASE)
    assert key.secret == pbkdf2_hmac(
        "sha256", PASSPHRASE, b"Leoronic passphrase", 600000
    )
    assert key_of(SECRET[:32]).secret != SECRET[:32]
    pair = Pair(client(PASSPHRASE), server(PASSPHRASE))
    assert all(end.is_up for end in pair.ends)
    sent = b"".join(pair.messages)
    cheap = CookieKey(PASSPHRASE, b"").code(b"cluster")[: len(key.fingerprint)]
    assert key.fingerprint in sent and cheap not in sent
