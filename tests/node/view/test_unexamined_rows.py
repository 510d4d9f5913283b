"""A huge folder costs a status only for the names that are looked up."""

import json
import time
from collections import OrderedDict

import pytest

from leoronic.shared.tree import Tree
from node.receipts.receipt_store import ReceiptStore
from node.view import entries
from node.view.caller import file_service, indexing
from node.view.caller.file_source import FileSource, SourceSite
from node.view.caller.kept_versions import KeptVersions
from node.view.chunk_cache import ChunkCache
from node.view.entries import LOOKUPS_MAX
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource, Unanswered
from node.view.server.tracing import Coverage
from node.view.trace_file import TraceFile, write_trace
from node.view.view_frames import split_message

COUNT = 1000


class HugeFolder:
    """A caller with such a folder, and a worker's mirror of it."""

    def __init__(self, tmp_path, job):
        self.top, state, self.job = tmp_path / "work", str(tmp_path / "state"), job
        self.top.mkdir()
        for number in range(COUNT):
            (self.top / str(number)).touch()
        (tmp_path / "state").mkdir()
        tree = Tree(str(self.top), lambda path: False)
        claims = indexing.Claims((), (), (), entries_max=0)
        index = indexing.make_index(tree, claims, {}, state)._replace(examined_max=10)
        notes = (
            KeptVersions(state),
            ReceiptStore(f"{state}/receipts"),
            lambda path: time.time_ns(),
        )
        self.source = FileSource(index, SourceSite(None, [state], *notes))
        self.since_ns, self.requests, self.scope = time.time_ns(), [], index.scope
        supply = MirrorSource(self.ask, index.scope, False)
        self.mirror = Mirror(supply, ChunkCache(state), (), {})

    def ask(self, request, then):
        self.requests.append(request)
        sent = json.loads(
            json.dumps({"job": self.job, "since": self.since_ns, **request})
        )
        then(*split_message(file_service.answer(self.source, sent, "w", OrderedDict())))

    def row(self, name):
        try:
            return self.mirror.row(f"{self.top}/{name}")
        except Unanswered:
            return self.row(name)


@pytest.fixture(params=["", "job"])
def huge(tmp_path, request):
    return HugeFolder(tmp_path, request.param)


def test_one_lookup_reads_one_status(huge, monkeypatch):
    paths, row_at = [], indexing.row_at
    monkeypatch.setattr(indexing, "row_at", lambda p: paths.append(p) or row_at(p))
    assert (huge.row("absent"), huge.row(7)) == (None, row_at(f"{huge.top}/7"))
    assert len(paths) <= 2
    assert bool(huge.mirror.names.folders) == bool(huge.job), (
        "only a trace needs the names"
    )


def test_many_lookups_take_few_requests(huge):
    for name in range(COUNT):
        assert huge.row(name) == indexing.row_at(f"{huge.top}/{name}")
    assert len(huge.requests) < 15 + LOOKUPS_MAX * (not huge.job)


def test_a_name_that_is_removed_after_the_listing_does_not_seem_absent(tmp_path):
    huge = HugeFolder(tmp_path, "job")
    huge.row("absent")
    (huge.top / "7").unlink()
    assert huge.row(7) == entries.GONE


def test_a_result_that_came_after_the_add_is_not_listed(huge):
    time.sleep(0.02)  # for the clock of the file system
    (huge.top / "result").touch()
    assert huge.row("result") is None


def test_the_target_of_a_link_with_a_credentials_name_is_withheld(huge):
    (huge.top / "id_rsa").symlink_to("7")
    asker = file_service.Requester("", 0, False)
    assert huge.source.is_withheld(asker, f"{huge.top}/7", huge.row(7))


def test_a_trace_does_not_cover_a_name_that_it_has_not_examined(tmp_path):
    huge = HugeFolder(tmp_path, "job")
    huge.row(7)
    write_trace(
        str(tmp_path / "trace"), huge.mirror.names.folders, huge.mirror.names.seen, ()
    )
    trace, coverage = TraceFile(str(tmp_path / "trace")), Coverage(huge.scope)
    huge.row("absent")
    assert not coverage.gaps([huge.mirror], trace).has_data
    huge.row(8)
    assert coverage.gaps([huge.mirror], trace).has_data


def test_an_index_can_leave_out_the_folders_without_chosen_files(tmp_path):
    top = tmp_path / "work"
    for folder in "a", "b", "c/in", "d", "e":
        (top / folder).mkdir(parents=True)
        for number in range(5):
            (top / folder / str(number)).touch()
    tree = Tree(str(top), lambda path: False)
    claims = indexing.Claims((), (), (), chosen={"c/in/1", "e"})
    index = indexing.make_index(tree, claims, {}, str(tmp_path))
    assert index.is_complete and len(index.folders) == 7
    index = indexing.make_index(tree, claims._replace(aside_max=7), {}, str(tmp_path))
    assert not index.is_complete and set(index.folders) == {"", "a", "c", "c/in", "e"}
