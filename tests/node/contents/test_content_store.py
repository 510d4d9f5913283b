"""The content store while two threads use it."""

import itertools
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from node.contents.content_store import ContentStore
from node.contents.hashing import DIGEST, digests_in
from node.futures import NEVER


def test_a_content_that_is_stored_again_during_its_removal_stays(tmp_path):
    (tmp_path / "files").mkdir()
    store, storing = ContentStore(str(tmp_path)), []
    digest = store.keep([b"input"], 5)
    store.use.release([digest])
    (tmp_path / "again").write_bytes(b"input")
    with ThreadPoolExecutor(1) as thread:

        def store_again(digest):  # The removal is decided, and the file is still there.
            storing.append(thread.submit(store.adopt, str(tmp_path / "again")))
            wait(storing, 0.2)

        store.on_dropped = store_again
        store.drop([digest], NEVER)
        assert storing[0].result() == digest
    assert store.held == {digest: 5}
    assert Path(store.path(digest)).read_bytes() == b"input"


def test_digests_are_found_as_by_their_pattern():
    parts = "0a" * 32, "f" * 63, "9" * 130, "A" * 64, '\\"', "é", "g", "1"
    for text in map("".join, itertools.product(parts, repeat=3)):
        assert list(digests_in(text)) == DIGEST.findall(text)
