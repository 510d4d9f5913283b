"""What a series of calls remembers is used only while it is true."""

import json
import os
import time
import tracemalloc
from collections import Counter, OrderedDict

import pytest

from leoronic.shared import file_status
from leoronic.shared.tree import Tree
from node.receipts.receipt_store import ReceiptStore
from node.remembered import Remembered, forget_all
from node.view import places
from node.view.caller import added_names, confirming, file_service, indexing
from node.view.caller.added_names import AddedNames
from node.view.caller.file_source import FileSource, SourceSite
from node.view.caller.kept_versions import KeptVersions
from node.view.chunk_cache import ChunkCache
from node.view.directory_index import ROWS_AT_ONCE, pack_index, parse_index
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource, Unanswered
from node.view.view_frames import split_message

TICK_S = 0.02


class Calls:
    """A caller's directory, and one mirror that its calls hand on."""

    def __init__(self, folder):
        self.top, self.state = folder / "work", f"{folder}/state"
        for name in "state", "work/a", "work/b", "include":
            (folder / name).mkdir(parents=True)
        for name in "work/a/1", "work/b/1", "work/b/2", "work/b/3", "include/x.h":
            (folder / name).write_text("1")
        self.include, self.asked, self.holders = folder / "include", [], OrderedDict()

    def index(self, **claims):
        time.sleep(TICK_S)
        claims = indexing.Claims([str(self.include)], (), (), words=(), **claims)
        tree = Tree(str(self.top), lambda path: False)
        return parse_index(
            pack_index(indexing.make_index(tree, claims, {}, self.state))
        )

    def supply(self):
        index, notes = (
            self.index(),
            (KeptVersions(self.state), ReceiptStore(f"{self.state}/receipts")),
        )
        self.source = FileSource(index, SourceSite(None, [self.state], *notes, len))
        supply = MirrorSource(lambda r, then: then(*self.ask(r)), index.scope, False)
        supply.has_label = False
        supply.since_ns = self.since_ns = time.time_ns()
        return supply

    def ask(self, request, node="w"):
        self.asked.append(request["ask"])
        sent = json.loads(json.dumps({"job": "", "since": self.since_ns, **request}))
        return split_message(file_service.answer(self.source, sent, node, self.holders))

    def size_in(self, mirror, name):
        try:
            row = mirror.row(f"{self.include}/{name}")
        except Unanswered:
            return self.size_in(mirror, name)
        return row and row.size

    def hand_on(self, mirror):
        self.asked.clear()
        return mirror.forget(self.ask(mirror.hand_over(self.supply()))[0], ())


@pytest.fixture
def calls(tmp_path, monkeypatch):
    for module, name in (file_status, "TICK_NS"), (confirming, "COARSEST_NS"):
        monkeypatch.setattr(module, name, int(TICK_S * 1e9 / 2))
    return Calls(tmp_path)


@pytest.mark.parametrize("is_system", [False, True])
def test_a_mirror_forgets_exactly_what_has_changed(calls, monkeypatch, is_system):
    folder = calls.include
    monkeypatch.setattr(places, "is_system", lambda p: is_system and p == str(folder))
    monkeypatch.setattr(indexing, "_own_folders", lambda *arguments: [])
    (folder / "unused.h").write_text("1")
    mirror = Mirror(calls.supply(), ChunkCache(calls.state), (), {})
    assert [calls.size_in(mirror, name) for name in ("x.h", "y.h")] == [1, None]
    assert not calls.hand_on(mirror)
    assert [calls.size_in(mirror, name) for name in ("x.h", "z.h")] == [1, None]
    assert calls.asked == ["confirm"] + ["list"] * (not is_system)

    for name, is_seen in ("unused.h", False), ("x.h", True), ("y.h", True):
        (folder / name).write_text("22")
        assert (f"{folder}/{name}" in calls.hand_on(mirror)) == is_seen
        assert calls.size_in(mirror, name) == 2


def test_an_index_shows_an_edit_and_shares_the_other_folders(calls):
    before = calls.index()
    (calls.top / "a/1").write_text("22")
    after = calls.index()
    assert (before.row("a/1").size, after.row("a/1").size) == (1, 2)
    assert after.folders["b"] is before.folders["b"]


@pytest.mark.parametrize("name", ['q":{', "line\nfeed,\n", "\udcff"])
def test_an_index_keeps_odd_names(calls, name):
    (calls.top / name).mkdir()
    (calls.top / name / name).write_text("333")
    (calls.top / "link").symlink_to(name)
    index = calls.index()
    assert index.row(f"{name}/{name}").size == 3
    data = pack_index(index)
    forget_all()  # as on another node
    assert parse_index(data) == index


def rewrite_with_old_times(path):
    status = path.stat()
    path.write_text("2")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


CHANGES = {
    "rewritten": rewrite_with_old_times,
    "mode": lambda path: path.chmod(0o700),
    "renamed": lambda path: path.rename(path.with_name("\udcff\n")),
    "removed": lambda path: path.unlink(),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_folder_is_listed_again_only_after_a_change(calls, monkeypatch, change):
    before = calls.index()
    CHANGES[change](calls.top / "b/2")
    current = indexing.list_folder(f"{calls.top}/b")
    assert calls.index().folders["b"] == current != before.folders["b"]
    monkeypatch.setattr(indexing, "list_folder", None)
    assert calls.index().folders["b"] == current


@pytest.mark.parametrize("count", [0, ROWS_AT_ONCE, 2 * ROWS_AT_ONCE + 1])
def test_an_index_keeps_a_folder_of_any_size(calls, count):
    index = calls.index()
    rows = {str(number): index.row("a/1") for number in range(count)}
    data = pack_index(index._replace(folders={"": rows}))
    forget_all()  # as on another node
    assert parse_index(data).folders == {"": rows}


@pytest.mark.medium
def test_making_an_index_takes_under_a_kibibyte_for_each_file(calls):
    """Python keeps the memory of this peak, so it adds to the size of an idle node."""
    count = 3000
    for number in range(count):
        (calls.top / str(number)).touch()
    tracemalloc.start()
    try:
        assert calls.index().is_complete
        assert tracemalloc.get_traced_memory()[1] < count * 1024
    finally:
        tracemalloc.stop()


def test_each_node_keeps_one_copy_of_a_listing(calls):
    made = calls.index().amended({"b/1": None})
    data = pack_index(made)
    assert parse_index(data).folders["b"] is made.folders["b"]
    forget_all()  # as on another node
    assert parse_index(data).folders["b"] is parse_index(data).folders["b"]


def test_a_stale_value_leaves_its_room_to_others():
    known = Remembered(2)
    for key in "ab":
        known.put(key, "old", key, 1)
    assert known.get("a", "new") is None
    known.put("c", "old", "c", 1)
    assert [known.get(key, "old") for key in "abc"] == [None, "b", "c"]


def test_only_changed_folders_are_listed_again_and_each_add_keeps_its_names(
    calls, monkeypatch
):
    def add():
        return calls.index(entries_max=0, keeps_names=True).names

    first, listed, names_in = add(), [], added_names._names_in
    monkeypatch.setattr(
        added_names, "_names_in", lambda f, most: listed.append(f) or names_in(f, most)
    )
    (calls.top / "a/1").rename(calls.top / "a/2")
    second = add()
    assert listed == [f"{calls.top}/a"]
    (calls.top / "a").rename(calls.include / "a")
    stored = [AddedNames(calls.state).load(key) for key in (first, second, add())]
    assert [list(each.get("a", "-")) for each in stored] == [["1"], ["2"], ["-"]]


def test_a_short_index_still_claims_the_targets_of_links(calls, tmp_path):
    (tmp_path / "z.h").touch()
    (calls.top / "b/z.h").symlink_to(tmp_path / "z.h")
    scope = calls.index(entries_max=0, keeps_names=True).scope
    assert str(tmp_path / "z.h") in scope.named


def test_no_worker_passes_a_chunk_to_more_than_two(calls):
    calls.supply()
    path = str(calls.include / "x.h")
    request = {"ask": "read", "path": path, "row": indexing.row_at(path)}
    request.update(chunks=[(0, "")], may_refer=True)
    heads = [calls.ask(request, str(number))[0] for number in range(40)]
    sources = Counter(node for head in heads for _, node in head["referred"])
    assert (sum(sources.values()), max(sources.values())) == (39, 2)


def test_memory_is_bounded():
    memory = Remembered(10)
    for number in range(100):
        memory.put(number, "old", "value", 3)
    assert 1 <= sum(bool(memory.get(n, "old")) for n in range(100)) <= 3
    assert memory.get(99, "new") is None
