"""A chunk leaves the caller once: later workers are referred to the first (D18)."""

import json
from collections import OrderedDict

import pytest

from leoronic.shared.tree import Tree
from node.receipts.receipt_store import ReceiptStore
from node.view.caller import file_service, file_source, indexing
from node.view.caller.kept_versions import KeptVersions
from node.view.entries import CHUNK_BYTES, short_hash
from node.view.view_frames import split_message

CHUNK = bytes(CHUNK_BYTES)
SAME, OTHER = short_hash(CHUNK), short_hash(b"another build")


@pytest.fixture
def read(tmp_path):
    """Ask for a file of three chunks; return those that are sent, and the referrals."""
    path, state = tmp_path / "work/data", str(tmp_path / "state")
    for name in "work", "state":
        (tmp_path / name).mkdir()
    path.write_bytes(3 * CHUNK)
    tree = Tree(str(path.parent), lambda path: False)
    index = indexing.make_index(tree, indexing.Claims([], (), ()), {}, state)
    site = file_source.SourceSite(
        None,
        [state],
        KeptVersions(state),
        ReceiptStore(f"{state}/receipts"),
        lambda path: 0,
    )
    source, holders = file_source.FileSource(index, site), OrderedDict()
    about = dict(job="", since=0, path=str(path), row=indexing.row_at(str(path)))

    def ask(node, own_hashes=("", "", ""), may_refer=True):
        chunks = list(enumerate(own_hashes))
        text = json.dumps(dict(about, ask="read", chunks=chunks, may_refer=may_refer))
        answer = file_service.answer(source, json.loads(text), node, holders)
        head, _ = split_message(answer)
        return [n for n, size in head["sizes"] if size], dict(head["referred"])

    return ask


@pytest.mark.parametrize("own", ["", OTHER], ids=["absent", "another build"])
def test_two_workers_that_ask_at_once_do_not_wait_for_each_other(
    read, monkeypatch, own
):
    second = []

    def interrupted(data):
        monkeypatch.undo()
        second.append(read("b", [own] * 3))
        return file_source._compressed(data)

    monkeypatch.setattr(file_source, "_compressed", interrupted)
    assert read("a", [own] * 3) == ([0, 1, 2], {})
    assert second == [([], {0: "a", 1: "a", 2: "a"})]


def test_only_a_worker_that_was_sent_a_chunk_is_named_as_its_holder(read):
    assert read(file_service.HOME) == ([0, 1, 2], {})
    assert read("a", [SAME, OTHER, ""]) == ([1, 2], {})
    assert read("b", ["", "", SAME]) == ([0], {1: "a"})
    assert read(file_service.HOME) == ([0, 1, 2], {})


def test_a_worker_that_was_referred_in_vain_becomes_the_holder(read):
    read("a")
    assert read("b", may_refer=False) == ([0, 1, 2], {})
    assert read("c") == ([], {0: "b", 1: "b", 2: "b"})
