"""The checksums of what has been read notice each edit there, and none elsewhere."""

import random
import zlib

import pytest

from node.contents.seen_bytes import SPANS_MAX, SeenBytes


def matches(seen, tmp_path, data):
    (tmp_path / "a").write_bytes(data)
    with (tmp_path / "a").open("rb") as file:
        return SeenBytes(seen.encode()).matches(file.fileno())


@pytest.mark.parametrize("seed", range(10))
def test_reads_in_any_order_notice_exactly_the_edits_of_their_bytes(tmp_path, seed):
    draw, seen, offsets = random.Random(seed), SeenBytes(), set()
    data = bytes(draw.choices(range(256), k=3000))
    for _ in range(20):
        start, size = draw.randrange(2700), draw.randrange(300)
        seen.add(start, data[start : start + size])
        offsets.update(range(start, start + size))
    assert seen.size == len(offsets) and matches(seen, tmp_path, data)
    for at in draw.sample(range(len(data)), 30):
        edited = data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]
        assert matches(seen, tmp_path, edited) == (at not in offsets)
    assert not matches(seen, tmp_path, data[: max(offsets)])
    seen.add(0, data)
    assert seen.spans == [(0, len(data), zlib.crc32(data), zlib.adler32(data))]


def test_an_edit_of_a_block_that_ends_in_its_own_crc_is_noticed(tmp_path):
    old, new = (t + zlib.crc32(t).to_bytes(4, "little") for t in (b"old", b"new"))
    assert zlib.crc32(old) == zlib.crc32(new)
    seen = SeenBytes()
    seen.add(0, old)
    assert not matches(seen, tmp_path, new)


def test_too_many_scattered_reads_cannot_be_compared_until_all_is_read():
    seen, size = SeenBytes(), 2 * SPANS_MAX + 10
    for offset in range(1, size, 2):
        seen.add(offset, b"\0")
    assert not SeenBytes(seen.encode()).is_comparable(size)
    seen.add(0, bytes(size))
    assert SeenBytes(seen.encode()).is_comparable(size)


@pytest.mark.parametrize(
    "text", ["x", "0,1,2", "5,4,0,1", "-2,4,0,1", "0,4,0,1 2,6,0,1"]
)
def test_a_malformed_text_is_refused(text):
    with pytest.raises(ValueError):
        SeenBytes(text)
