"""Compressed JSON from another node needs only bounded memory."""

import tracemalloc
import zlib

import pytest

from node import packed_json
from node.view import entries
from node.view.directory_index import Scope
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource, Unanswered

LIMIT = 1 << 20


@pytest.mark.medium
@pytest.mark.parametrize("size", [LIMIT // 2, 50 * LIMIT])
@pytest.mark.parametrize("unit", [b"[],", b"{},", b'"ab",', b'{"a":'])
def test_too_many_values_are_refused_before_they_are_parsed(unit, size):
    data = zlib.compress(b"[" + unit * (size // len(unit)) + b"0]")
    tracemalloc.start()
    try:
        with pytest.raises(packed_json.OverLimit, match="limit of 1 MiB"):
            packed_json.load(data, LIMIT)
        assert tracemalloc.get_traced_memory()[1] < 4 * LIMIT
    finally:
        tracemalloc.stop()


def test_a_text_may_be_as_long_as_the_limit():
    text = "x" * (LIMIT - 2)
    assert packed_json.load(entries.pack(text), LIMIT) == text
    with pytest.raises(packed_json.OverLimit):
        packed_json.load(entries.pack(text + "x"), LIMIT)


def test_a_listing_over_the_limit_is_denied_except_on_its_own_machine(monkeypatch):
    monkeypatch.setattr(
        entries, "EXPANDED_BYTES_MAX", entries.EXPANDED_BYTES_MAX // 100
    )
    row = entries.FileRow(0o100644, 10**6, 10**18, 10**18, 10**8)
    scope = Scope("/w", "/w", "/home/ann", 1, 1, (), (), (), (), {}, ())

    def look_up(count, is_local):
        body = entries.pack({f"photo {n}.jpg": row for n in range(count)})
        supply = MirrorSource(
            lambda request, on_answer: on_answer({}, body), scope, is_local
        )
        mirror = Mirror(supply, None, (), {})
        with pytest.raises(Unanswered):
            mirror.names.listing("/")
        return mirror.row("/photo 0.jpg")

    assert look_up(5000, False) == look_up(6000, True) == row
    with pytest.raises(entries.Denied, match=entries.TOO_LARGE):
        look_up(6000, False)
