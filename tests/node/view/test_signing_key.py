"""A node has one signing key, however many adds ask for it at once."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from node.view.caller.indexing import KEY_BYTES, signing_key


@pytest.mark.parametrize("stored", [None, b"", b"cut", bytes(KEY_BYTES + 1)])
def test_simultaneous_first_adds_get_the_same_key(tmp_path, monkeypatch, stored):
    def slowly(size, urandom=os.urandom):
        time.sleep(0.05)  # Meanwhile, the other threads find no key either.
        return urandom(size)

    monkeypatch.setattr(os, "urandom", slowly)
    if stored is not None:
        (tmp_path / "view.key").write_bytes(stored)
    with ThreadPoolExecutor(8) as pool:
        (key,) = set(pool.map(signing_key, [str(tmp_path)] * 32))
    assert len(key) == KEY_BYTES and (tmp_path / "view.key").read_bytes() == key
