"""Where the disk is short, outputs that have been printed go first (D23)."""

import pytest

from node.contents import content_store
from node.contents.content_store import ContentStore

GIB = 1 << 30


@pytest.mark.parametrize("free, kept", [(3 * GIB, "abcd"), (GIB, "bcd")])
def test_a_printed_output_goes_long_before_the_disk_is_full(
    tmp_path, monkeypatch, free, kept
):
    monkeypatch.setattr(content_store, "total_bytes", lambda folder: 500 * GIB)
    monkeypatch.setattr(content_store, "free_bytes", lambda folder: free)
    (tmp_path / "files").mkdir()
    contents = ContentStore(str(tmp_path))
    digests = {name: contents.keep([name.encode()], 1) for name in "abcd"}
    contents.use.release(digests.values())
    contents.use.needed = lambda asked: {digests["b"]}
    contents.use.unread = lambda: {digests["c"]}  # by another command
    assert contents.use.on_printed(digests[name] for name in "abc")
    contents.eviction.evict_printed()
    assert set(contents.held) == {digests[name] for name in kept}
