"""Blocks: when they are compressed, what differences cost, and their bounds."""

import os
import random
import zlib
from types import SimpleNamespace

import pytest

from node.transfer import packing
from node.transfer.blocks import (
    BLOCK_BYTES,
    COPIED,
    DEFLATED,
    PLAIN,
    Block,
    BlockReader,
    copied,
    expand_all,
    plain,
)
from node.transfer.differences import Differ

TEXT = b"".join(b"%d,sensor-%d,ok\n" % (n, n % 40) for n in range(50000))
SLOW_LINK = 1e4


def test_text_is_compressed_on_a_slow_link():
    data = packing.pack_all(3 * TEXT, SLOW_LINK)
    assert len(data) < len(TEXT) and expand_all(data, 3 * len(TEXT)) == 3 * TEXT


def test_noise_a_fast_link_and_a_slow_processor_do_not_compress(monkeypatch):
    assert packing.packed(plain(os.urandom(BLOCK_BYTES)), SLOW_LINK).kind == PLAIN
    assert packing.packed(plain(TEXT), 119e6).kind == PLAIN
    monkeypatch.setattr(packing.time, "thread_time", iter([0.0, 1.0]).__next__)
    assert packing.packed(plain(TEXT), SLOW_LINK).kind == PLAIN


@pytest.mark.parametrize(
    "blocks",
    [
        [Block(DEFLATED, 5000, zlib.compress(bytes(BLOCK_BYTES)))],
        [Block(DEFLATED, BLOCK_BYTES + 1, zlib.compress(bytes(BLOCK_BYTES + 1)))],
        [Block(DEFLATED, BLOCK_BYTES, zlib.compress(bytes(BLOCK_BYTES)))] * 3,
        [Block(DEFLATED, 5000, b"not zlib")],
        [Block(COPIED + 1, 5000, b"x")],
        [copied(0, 5000)],
    ],
    ids=["beyond its head", "too large", "too many", "damaged", "unknown", "no base"],
)
def test_blocks_that_break_a_bound_are_refused(blocks):
    with pytest.raises(OSError, match="do not match"):
        expand_all(b"".join(block.encoded() for block in blocks), 2 * BLOCK_BYTES)


@pytest.mark.parametrize("seed", range(10))
def test_differences_rebuild_an_edited_file_from_little(tmp_path, seed):
    rng, old = random.Random(seed), os.urandom(4 * BLOCK_BYTES)
    new = old
    for _ in range(3):
        at, removed = rng.randrange(len(new)), rng.randrange(10000)
        new = new[:at] + os.urandom(rng.randrange(10000)) + new[at + removed :]
    (tmp_path / "base").write_bytes(old)
    parts = (plain(new[n : n + BLOCK_BYTES]) for n in range(0, len(new), BLOCK_BYTES))
    with (tmp_path / "base").open("rb") as base:
        sent = b"".join(block.encoded() for block in Differ(base).blocks(parts))
        reader, step = BlockReader(len(new)), rng.randrange(1, 50)
        pieces = (sent[n : n + step] for n in range(0, len(sent), step))
        found = [block.expanded(base) for p in pieces for block in reader.feed(p)]
    assert b"".join(found) == new and len(sent) < len(new) // 20


def test_an_upload_never_reports_more_progress_than_its_content():
    upload = packing.Upload(SimpleNamespace(link_bytes_s=1e12, needs_timing=False))
    blocks = [Block(DEFLATED, 5000, zlib.compress(bytes(5000))), plain(bytes(5000))]
    pieces = upload.pieces(iter(blocks))
    assert sum(upload.content_bytes(len(piece)) for piece in pieces) == 10_000
