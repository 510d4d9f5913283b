"""Large copies of seven-field FILES serve several runs, and never carry a change."""

import os

import pytest

from node.contents.content_store import ContentStore
from node.workspace import reuse
from node.workspace.copies import Copies, run_name
from records.needs import File, Needs

DATA = b"scene" * 1000


class Runs:
    def __init__(self, top, keep_names):
        self.work, self.notes = top / "work", top / "notes"
        for folder in (self.work, self.notes, top / "files"):
            folder.mkdir()
        self.contents = ContentStore(str(top))
        self.copies = Copies(str(self.work), str(self.notes), self.contents)
        self.keep_names = keep_names

    def place(self, key, data=DATA):
        """Place a file for a run, and return the path of its copy."""
        file = File("scene", self.contents.keep([data], len(data)), len(data), 0o644)
        needs = Needs(files=(file,), keep_names=self.keep_names)
        self.copies.place(run_name(key), needs, bool)
        return self.work / ("scene" if self.keep_names else run_name(key) + "-0-scene")

    def left(self):
        return [*self.work.iterdir(), *self.notes.iterdir()]


@pytest.fixture(params=[False, True], ids=["unique names", "kept names"])
def runs(request, tmp_path, monkeypatch):
    monkeypatch.setattr(reuse, "WORTH_KEEPING_BYTES", 1000)
    return Runs(tmp_path, request.param)


def test_an_untouched_copy_serves_the_next_run_and_is_removed_when_idle(runs):
    with runs.place("1").open("rb") as first:  # The inode's number cannot be reused.
        runs.copies.recycle(run_name("1"))
        path = runs.place("2")
        assert os.path.samestat(path.stat(), os.fstat(first.fileno()))
    assert path.read_bytes() == DATA
    runs.copies.recycle(run_name("2"))
    runs.copies.remove_idle()
    assert not runs.left()


def overwrite_keeping_times(path):
    status = path.stat()
    path.write_bytes(DATA.upper())
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def link_elsewhere(path):
    os.link(path, path.parent.parent / "link")


@pytest.mark.parametrize("change", [overwrite_keeping_times, link_elsewhere, os.unlink])
@pytest.mark.parametrize("is_idle", [False, True])
def test_a_copy_that_was_touched_is_made_again(runs, change, is_idle):
    path = runs.place("1")
    if is_idle:
        runs.copies.recycle(run_name("1"))
        (path,) = runs.work.iterdir()
        reuse.time.sleep(reuse.TICK_S)
    change(path)
    runs.copies.recycle(run_name("1"))
    path = runs.place("2")
    assert path.read_bytes() == DATA and path.stat().st_nlink == 1


def test_an_idle_copy_is_replaced_by_another_file_and_removed_after_a_crash(runs):
    runs.place("1")
    runs.copies.recycle(run_name("1"))
    assert runs.place("2", DATA * 2).read_bytes() == DATA * 2
    runs.copies.recycle(run_name("2"))
    assert [path.read_bytes() for path in runs.work.iterdir()] == [DATA * 2]
    restarted = Copies(str(runs.work), str(runs.notes), runs.contents)
    for run in restarted.noted_runs():
        restarted.remove(run)
    assert not runs.left()


@pytest.mark.parametrize("data", [b"", b"small", DATA], ids=len)
@pytest.mark.parametrize("ending", ["remove", "recycle"])
def test_a_changed_copy_stays_under_a_name_that_shows_what_it_was(runs, data, ending):
    path = runs.place("1", data)
    status = path.stat()
    path.write_bytes(data.upper() or b"x")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    getattr(runs.copies, ending)(run_name("1"))
    (left,) = runs.left()
    assert left.name.endswith("-scene") and left.read_bytes() == (data.upper() or b"x")
    unchanged = runs.place("2", data)
    unchanged.chmod(0o755)
    unchanged.touch()
    runs.copies.remove(run_name("2"))
    assert runs.left() == [left]


def test_after_a_crash_a_changed_copy_keeps_its_name(runs):
    path = runs.place("1")
    path.write_bytes(b"the user's")
    restarted = Copies(str(runs.work), str(runs.notes), runs.contents)
    restarted.remove(run_name("1"), has_crashed=True)
    assert runs.left() == [path] and path.read_bytes() == b"the user's"
