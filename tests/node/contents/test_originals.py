"""A user's file as a content: no piece of another version ever leaves."""

import os
import time

import pytest

from leoronic.shared import file_status
from node.contents.content_store import ContentStore
from node.contents.seen_bytes import SeenBytes
from node.disk import PIECE_BYTES
from node.errors import FileChanged
from node.kernel import file_calls
from node.runs.home_checksums import HomeChecksums
from node.workspace.inputs_in_place import InputsInPlace
from node.workspace.snapshot import Snapshot


class Site:
    def __init__(self, top):
        (top / "files").mkdir()
        self.top, self.file = top, top / "a"
        self.data = os.urandom(2 * PIECE_BYTES)
        self.file.write_bytes(self.data)
        self.restart()
        snapshot = Snapshot(self.store, str(top))
        snapshot.in_place = InputsInPlace(self.store, "node", {"a"}, False)
        self.digest = snapshot.take((), [["a"]])[0].files[1].digest

    def restart(self):
        if hasattr(self, "store"):
            self.store.originals.table._close(is_damaged=False)
        self.store, self.changed = ContentStore(str(self.top)), []
        self.store.on_changed = lambda digest, path: self.changed.append(digest)
        self.store.open()

    def edit_in_secret(self):
        time_ns = self.file.stat().st_mtime_ns
        with self.file.open("r+b") as file:
            file.write(bytes(len(self.data)))
        os.utime(self.file, ns=(time_ns, time_ns))


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.mark.parametrize("has_chmod", [False, True])
def test_an_edit_during_a_transfer_stops_it_before_the_next_piece(site, has_chmod):
    pieces = site.store.pieces(site.digest)
    assert next(pieces) == site.data[:PIECE_BYTES]
    site.edit_in_secret()
    if has_chmod:
        site.file.chmod(0o604)
    with pytest.raises(FileChanged):
        next(pieces)
    assert site.changed == [site.digest]


def test_a_transfer_goes_on_after_a_chmod(site):
    pieces = site.store.pieces(site.digest)
    first = next(pieces)
    site.file.chmod(0o604)
    assert first + b"".join(pieces) == site.data


def test_a_new_status_is_compared_once_even_across_a_restart(site, monkeypatch):
    b"".join(site.store.pieces(site.digest))
    site.file.chmod(0o604)
    site.store.originals.locate(site.digest)
    site.restart()
    monkeypatch.delattr(os, "pread")
    reference, _ = site.store.originals.locate(site.digest)
    assert site.store.originals.checks.is_intact(reference, str(site.file))


def test_a_file_that_was_read_without_a_checksum_is_not_replaced_in_doubt(site):
    originals, path = site.store.originals, str(site.file)
    originals.checks.note_unchecked_read(originals.locate(site.digest)[0])
    assert originals.checks.is_intact(originals.locate(site.digest)[0], path)
    site.edit_in_secret()
    assert b"".join(site.store.pieces(site.digest)) == site.file.read_bytes()
    reference, _ = originals.locate(site.digest)
    assert not originals.checks.is_intact(reference, path)
    assert not originals.checks.is_current(reference)


@pytest.mark.parametrize("spare_s", [0.0, 100.0])
def test_a_task_that_is_quick_for_its_file_leaves_most_of_it_unread(site, spare_s):
    os.truncate(site.file, 1 << 40)
    snapshot = Snapshot(site.store, str(site.top))
    snapshot.in_place = InputsInPlace(site.store, "node", {"a"}, False)
    digest = snapshot.take((), [["a"]])[0].files[1].digest
    checksums = HomeChecksums(site.store.originals.checks)
    checksums.add(site.store.originals.locate(digest)[0])
    checksums.start([digest])
    checksums.finish(digest, until=time.monotonic() + spare_s)
    assert not checksums.is_whole(digest)
    seen = site.store.originals.locate(digest)[0].seen
    assert SeenBytes(seen).size < 256 << 20


def test_an_edit_during_a_copy_for_a_task_is_noticed(site):
    with pytest.raises(FileChanged), site.store.opened(site.digest):
        site.edit_in_secret()


def test_a_copy_that_is_cut_short_is_not_stored(site):
    with pytest.raises(OSError):
        site.store.keep_as(site.digest, [site.data[:-1]], len(site.data))
    assert site.digest not in site.store.held


def test_forgetting_a_content_leaves_the_users_file_alone(site):
    site.restart()
    assert b"".join(site.store.pieces(site.digest)) == site.data
    site.store.drop(site.store.known(), float("inf"))
    site.restart()
    assert not site.store.known() and site.file.read_bytes() == site.data


def test_a_damaged_table_does_not_stop_the_node(site):
    site.store.originals.table._close(is_damaged=False)
    (site.top / "references.db").write_bytes(b"damaged" * 1000)
    site.restart()
    assert not site.store.originals.has(site.digest)
    assert site.store.originals.table.of(site.digest) == []


def test_only_a_file_whose_blocks_shrink_is_expected_to_travel_compressed(site):
    (site.top / "b.bin").write_bytes(os.urandom(PIECE_BYTES) * 4)
    (site.top / "c.csv").write_bytes(b"1,2,3\n" * 100_000)
    estimated, names = [], ["b.bin", "c.csv"]
    site.store.on_estimated = lambda digest, estimates: estimated.append(digest)
    snapshot = Snapshot(site.store, str(site.top))
    snapshot.in_place = InputsInPlace(site.store, "node", set(names), False)
    files = snapshot.take((), [names])[0].files
    assert [file.name for file in files if file.digest in estimated] == ["c.csv"]


@pytest.mark.parametrize("question", ["readable", "is_current", "is_intact"])
def test_a_wrong_time_in_a_clients_cache_is_no_change(site, monkeypatch, question):
    """An SMB client shows the time at which the file was closed."""
    b"".join(site.store.pieces(site.digest))
    (reference,) = site.store.originals.references(site.digest)
    real_ns, refresh = reference.latest.modified_ns, file_calls.refresh_status

    def ask():
        path = [str(site.file)] if question == "is_intact" else []
        return getattr(site.store.originals.checks, question)(reference, *path)

    monkeypatch.setattr(file_status, "_kind_of", lambda device: "cifs")
    os.utime(site.file, ns=(0, real_ns + 10**10))
    assert not ask()
    site.restart()
    monkeypatch.setattr(
        file_calls,
        "refresh_status",
        lambda path: refresh(path) or os.utime(path, ns=(0, real_ns)),
    )
    assert ask()
