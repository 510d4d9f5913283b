"""A file that is stored to replace a dummy may get a new status at any moment."""

import os
from hashlib import sha256

import pytest

from leoronic.shared.tree import Tree
from node.contents.content_store import ContentStore
from node.contents.manifest import LARGE_BYTES
from node.receipts.receipt_store import ReceiptStore
from node.view.caller import indexing
from node.view.caller.file_source import FileSource, Requester, SourceSite
from node.view.caller.kept_versions import KeptVersions
from node.view.entries import CHANGED, Denied
from node.workspace.snapshot import Snapshot
from tests.support.helpers import until

DATA = os.urandom(LARGE_BYTES)
WORKER = Requester("", 0, False)
MOMENTS = {  # after which call
    "before the copy": (FileSource, "successor"),
    "during the copy": (os, "read"),
    "after the copy": (Snapshot, "take"),
}
moments = pytest.mark.parametrize("moment", MOMENTS.values(), ids=MOMENTS)


@pytest.fixture
def source(tmp_path, monkeypatch):
    """Serve the current directory, which has the files a and b."""
    work, state = tmp_path / "work", str(tmp_path / "state")
    work.mkdir()
    (tmp_path / "state/files").mkdir(parents=True)
    monkeypatch.chdir(work)
    for name, data in ("a", DATA), ("b", DATA[::-1]):
        (work / name).write_bytes(data)
        (work / name).chmod(0o644)
    tree = Tree(str(work), lambda path: False)
    index = indexing.make_index(tree, indexing.Claims([], (), ()), {}, state)
    notes = KeptVersions(state), ReceiptStore(f"{state}/receipts"), lambda path: 0
    return FileSource(index, SourceSite(ContentStore(state), [state], *notes))


@pytest.fixture
def once(monkeypatch, moment):
    """Return a function that arranges for one action at the moment."""
    real, actions = getattr(*moment), []

    def interrupted(*arguments):
        result = real(*arguments)
        while actions:
            actions.pop()()
        return result

    monkeypatch.setattr(*moment, interrupted)
    yield actions.append
    assert not actions


def chmod():
    before = os.stat("a").st_ctime_ns
    until(
        "a new status",
        lambda: os.chmod("a", 0o644) or os.stat("a").st_ctime_ns > before,
    )


def append(name):
    with open(name, "ab") as file:
        file.write(b"more")


def large(taken):
    return {file.name: file.digest for file in taken.files if file.name in ("a", "b")}


@moments
def test_a_chmod_is_no_change(source, once):
    once(chmod)
    assert large(source.take(WORKER, ["a"], [])) == {"a": sha256(DATA).hexdigest()}


@moments
def test_an_edit_is_refused(source, once):
    once(lambda: append("a"))
    with pytest.raises(Denied) as caught:
        source.take(WORKER, ["a"], [])
    assert caught.value.why == CHANGED


@moments
def test_an_edited_file_that_is_not_needed_is_left_out(source, once):
    once(lambda: append("b"))
    assert large(source.take(WORKER, ["a"], ["b"])) == {"a": sha256(DATA).hexdigest()}
