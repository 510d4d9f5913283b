"""Any use of a dummy is noticed, and a look at its status is not."""

import os
import shutil
import sys
from contextlib import closing

import pytest

from node.contents.manifest import Entry, Kind
from node.kernel import inotify
from node.workspace.dummy_files import EVERYTHING, DummyFiles

SIZE, TIME_NS = 1 << 20, 1_500_000_000 * 10**9
PATHS = ["data", "sub/data", "sub/caf\udce9 \n" + "x" * 200]
ENTRIES = {path: Entry(path, Kind.FILE, 0o640, TIME_NS, SIZE) for path in PATHS}


def replace(path):
    path.with_name("new").write_text("new")
    path.with_name("new").replace(path)


def read_through_link(path):
    path.with_name("link").symlink_to(path)
    path.with_name("link").read_bytes()


# inotify reports these at once.
USES = {
    "open": lambda path: path.open("rb").close(),
    "read through a symbolic link": read_through_link,
    "write": lambda path: path.write_text("new"),
    "open to append": lambda path: path.open("ab").close(),
    "truncate": lambda path: os.truncate(path, 0),
    "chmod": lambda path: path.chmod(0o600),
    "touch": os.utime,
    "rename": lambda path: path.rename(path.with_name("moved")),
    "replace": replace,
    "remove": os.unlink,
}
LOOKS = {
    "stat": os.stat,
    "access": lambda path: os.access(path, os.R_OK),
    "list": lambda path: [entry.stat() for entry in os.scandir(path.parent)],
    "make a symbolic link": lambda path: path.with_name("link").symlink_to(path),
    "write beside it": lambda path: path.with_name("result").write_text("new"),
    "change its directory's mode": lambda path: path.parent.chmod(0o750),
}


@pytest.fixture
def top(tmp_path):
    (tmp_path / "top/sub").mkdir(parents=True)
    return tmp_path / "top"


@pytest.fixture
def unwatched(top):
    with closing(DummyFiles(str(top))) as dummies:
        yield dummies


@pytest.fixture
def dummies(unwatched):
    unwatched.create(ENTRIES, is_sparse=True)
    unwatched.watch()
    return unwatched


@pytest.mark.parametrize("is_sparse, size", [(True, SIZE), (False, 0)])
def test_a_dummy_has_the_status_of_its_file(top, unwatched, is_sparse, size):
    unwatched.create(ENTRIES, is_sparse)
    statuses = [(top / path).stat() for path in PATHS]
    found = {(one.st_size, one.st_mode & 0o777, one.st_mtime_ns) for one in statuses}
    assert found == {(size, 0o640, TIME_NS)}


@pytest.mark.parametrize("path", PATHS, ids=["top", "below", "odd name"])
@pytest.mark.parametrize("use", USES)
def test_a_use_is_noticed_at_once(top, dummies, use, path):
    USES[use](top / path)
    assert dummies.tripped() == path and dummies.used() == path


@pytest.mark.parametrize("look", LOOKS)
def test_a_look_is_no_use(top, dummies, look):
    for path in PATHS[:2]:
        LOOKS[look](top / path)
    assert (dummies.tripped(), dummies.used()) == ("", "")


@pytest.mark.parametrize("link", ["link", "../link"], ids=["inside", "outside"])
def test_a_hard_link_is_noticed_after_the_run(top, dummies, link):
    os.link(top / "sub/data", top / link)
    assert dummies.used() == "sub/data"


@pytest.mark.parametrize("is_replaced", [False, True])
def test_moving_its_directory_is_noticed_after_the_run(top, dummies, is_replaced):
    (top / "sub").rename(top / "moved")
    if is_replaced:
        (top / "sub").write_text("a file")
    assert dummies.used() in PATHS[1:]


def test_removing_its_directory_is_noticed_at_once(top, dummies):
    shutil.rmtree(top / "sub")
    assert dummies.tripped() in PATHS[1:]


def test_a_file_of_the_same_name_in_another_directory_is_free_to_use(top, unwatched):
    unwatched.create({path: ENTRIES[path] for path in PATHS[::2]}, is_sparse=True)
    unwatched.watch()
    (top / "sub/data").write_text("a result")
    assert unwatched.used() == ""


def test_the_first_use_is_reported_even_behind_many_other_events(
    top, dummies, monkeypatch
):
    monkeypatch.setattr(inotify, "READ_BYTES", 512)
    for number in range(100):
        (top / f"result{number}").touch()
    for path in ("sub/data", "data"):
        USES["open"](top / path)
        assert dummies.tripped() == "sub/data"


def test_a_lost_event_counts_as_a_use_of_everything(top, dummies):
    with open("/proc/sys/fs/inotify/max_queued_events") as setting:
        limit = int(setting.read())
    results = [top / "one", top / "two"]  # Equal events in a row would be merged.
    with results[0].open("wb", 0) as one, results[1].open("wb", 0) as two:
        for _ in range(limit // 2 + 1):
            one.write(b"x")
            two.write(b"x")
    assert dummies.used() == EVERYTHING


def test_a_run_that_cannot_be_watched_has_used_everything(unwatched, monkeypatch):
    monkeypatch.setitem(sys.modules, "ctypes", None)
    unwatched.watch()
    assert unwatched.used() == ""  # There is nothing to watch yet.
    unwatched.create(ENTRIES, is_sparse=True)
    unwatched.watch()
    assert unwatched.used() == EVERYTHING


def test_the_next_run_in_a_workspace_starts_afresh(top, dummies):
    USES["open"](top / "data")
    assert dummies.tripped() == "data"
    wanted = {path: ENTRIES[path] for path in PATHS[1:]}
    dummies.remove_others(wanted)
    (top / "data").write_text("sent this time")
    dummies.create(wanted, is_sparse=True)
    dummies.watch()
    assert (top / "data").read_text() == "sent this time" and not dummies.used()
    USES["open"](top / "sub/data")
    assert dummies.tripped() == "sub/data"


def test_closing_releases_the_descriptor_and_ends_the_watch(top, dummies):
    descriptor = dummies.fd
    dummies.close()
    with pytest.raises(OSError):
        os.fstat(descriptor)
    USES["open"](top / "data")
    assert dummies.used() == ""
