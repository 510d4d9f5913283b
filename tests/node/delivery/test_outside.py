"""The home decides what a result may touch outside its directory."""

import os
import random
import tempfile
from pathlib import Path
from stat import S_ISDIR

import pytest

from node.contents.hashing import digest_of
from node.contents.manifest import (
    DIRECTORY_VERSION,
    MAGIC,
    Entry,
    InodeFate,
    Kind,
    ManifestWriter,
    Reach,
)
from node.delivery.delivery import Deliveries, DeliveryRequest, DeliveryStatus
from node.delivery.directory_thread import BatchedDelivery, run_batch
from node.view import entries
from node.view.directory_index import DirectoryIndex, Scope
from node.view.writes.outside_files import OutsideFiles
from node.workspace.earlier_results import ResultLocation, _read
from tests.support.fakes.round_trips import RoundTrips, tree, write

OLD = ".leoronic_outside"
in_both_formats = pytest.mark.parametrize("is_old", [False, True], ids=["5", "4"])


def scope_of(directory, home, *prefixes):
    return Scope(directory, directory, home, 1, 1, (), (), (), prefixes, {}, ())


class Site(RoundTrips):
    """A machine whose `top` is the user's home directory."""

    def __init__(self, top):
        super().__init__(top)
        write(top, **dict.fromkeys([".bashrc", ".ssh/key", "out/old"], "mine"))
        (top / "out/door").symlink_to("../.ssh")
        (top / "out/link").symlink_to("../.bashrc")
        self.scope = scope_of(str(self.directory), str(top), f"{top}/venv")
        index = entries.pack(DirectoryIndex(self.scope, "", {}, True, (), 0o755))
        self.index = self.contents.keep([index], len(index))

    def result(self, items, is_old=False):
        """Return a manifest with entries, or files, at paths from `top`."""
        writer, data = ManifestWriter(is_result=not is_old), MAGIC
        for item in items:
            entry = Entry(item, Kind.FILE, 0o644) if isinstance(item, str) else item
            entry = entry._replace(path=f"{OLD * is_old}{self.top}/{entry.path}")
            if entry.kind is Kind.FILE:
                data += b"".join(writer.inline(entry, [b"new"]))
            else:
                writer.add(entry)
        return data + writer.end()

    def place(self, data, overwrite=True, may_write_outside=True, **fields):
        origin = self.add(may_write_outside=may_write_outside, **fields).origin
        contents = (len(data), digest_of(data)), (), self.index
        request = DeliveryRequest(str(self.directory), overwrite, *contents, (), origin)
        deliveries = Deliveries("", None, None, None, self.contents, self.home)
        delivery = BatchedDelivery("", deliveries._place(request, data))
        run_batch([delivery])
        return delivery.outcome()

    def around(self):
        """Return how each path looks outside the directory and the state."""
        looks = {}
        for path in self.top.rglob("*"):
            if {self.directory, self.state}.isdisjoint(path.parents):
                status, name = path.lstat(), str(path.relative_to(self.top))
                looks[name] = status[:2], S_ISDIR(status[0]) or status.st_ctime_ns
        return looks


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@in_both_formats
def test_new_files_of_a_full_view_arrive(site, is_old):
    names = ["out/new", "made/.cache/r", ".named/x"]
    status, text = site.place(site.result(names, is_old))
    assert status is DeliveryStatus.DELIVERED and "outside the directory" in text
    assert [tree(site.top)[name] for name in names] == ["new"] * 3
    assert not os.listdir(site.directory)


@in_both_formats
@pytest.mark.parametrize(
    "name", ["venv/bin/x", "out/door/more", "state/x", "program/node/x.py"]
)
def test_a_path_that_the_job_could_not_write_is_kept_for_get(site, name, is_old):
    before, data = site.around(), site.result([name], is_old)
    status, text = site.place(data)
    assert status is DeliveryStatus.FAILED and "this job may not write to" in text
    assert site.place(data, overwrite=False).status is DeliveryStatus.DELIVERED
    assert site.around() == before
    assert tree(site.directory) == {f"{OLD}{site.top}/{name}": "new"}


def test_without_a_full_view_a_mark_is_refused_and_the_old_name_is_ordinary(site):
    before = site.around()
    for is_old, status in enumerate([DeliveryStatus.FAILED, DeliveryStatus.DELIVERED]):
        data = site.result(["out/new"], is_old)
        assert site.place(data, may_write_outside=False).status is status
    assert site.around() == before
    assert list(tree(site.directory)) == [f"{OLD}{site.top}/out/new"]


@in_both_formats
@pytest.mark.parametrize("is_untrusted", [False, True])
def test_a_later_view_gets_outside_files_only_from_a_full_view(
    site, is_old, is_untrusted
):
    data = site.result(["out/new", *["venv/bin/x"] * is_old], is_old)
    flags = is_untrusted, False, not is_untrusted
    link = ResultLocation("key", "run", "", len(data), "digest", 0, "", "", *flags)
    received = _read([link], str(site.directory), {"digest": data}, {}, [], False)
    layout = OutsideFiles(site.contents).inherit(received.outside, site.scope)
    files = ["/" + path for path, item in layout.items.items() if item.entry.digest]
    assert files == ([] if is_untrusted else [f"{site.top}/out/new"])


@pytest.mark.parametrize(
    "path, may_deliver, is_cache",
    [
        ("/home/ann/out/.cache/r", True, False),
        ("/data/var/cache/r", True, False),
        ("/tmp/r", True, False),
        ("/var/tmp/r", True, False),
        ("/run/media/ann/usb/r", True, False),
        ("/run/user/1/gvfs/share/r", True, False),
        ("/home/ann/.local/state/app/r", True, False),
        ("/home/ann/.cached", True, False),
        ("/home/ann/.npmrc", True, False),
        ("/home/ann/venv/results/r", True, False),
        ("/home/ann/.cache/r", True, True),
        ("/home/ann/.config/libreoffice/4/x", True, True),
        ("/home/ann/lib/__pycache__/m.cpython-311.pyc", True, True),
        ("/home/ann/p/.pytest_cache/v/x", True, True),
        ("/home/ann/.wget-hsts", True, True),
        ("/tmp/hsperfdata_ann/7", True, True),
        ("/var/cache/fontconfig/x", False, True),
        ("/home/ann/venv/lib/x.py", False, False),
        ("/home/ann/p/work/r", False, False),
        ("/etc/cron.d/x", False, False),
        ("/run/user/1/systemd/x", False, False),
    ],
)
def test_the_scope_decides_where_changes_may_be_delivered(path, may_deliver, is_cache):
    scope = scope_of("/home/ann/p/work", "/home/ann", "/home/ann/venv")
    assert (scope.may_deliver(path), scope.is_cache(path)) == (may_deliver, is_cache)


PATHS = (
    ".bashrc .ssh .ssh/key .ssh/x .new out out/old out/old/x out/link out/door".split()
)
PATHS += "out/door/key out/door/x d d/key d/.new out/.git/HEAD out/.git/refs/x".split()


def forged_entry(rng, path):
    entry = Entry(path, rng.choice([*Kind, Kind.FILE]), 0o777, reach=Reach.NAMED)
    return entry._replace(
        target=rng.choice([".", ".ssh", "out"]) if entry.kind is Kind.LINK else "",
        base=rng.choice(["", digest_of(b"mine"), digest_of(b"new"), DIRECTORY_VERSION]),
        is_recreated=rng.random() < 0.3,
        inode=rng.choice([*InodeFate]),
    )


@pytest.mark.medium
def test_forged_results_of_a_run_without_a_view_change_nothing_outside():
    for seed in range(int(os.environ.get("LEORONIC_SIM_SEEDS", "30"))):
        with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
            rng, site = random.Random(seed), Site(Path(top))
            names = "HEAD", "objects/x", "refs/x"
            write(site.top / "out/.git", **dict.fromkeys(names, "mine"))
            for _ in range(10):
                before = site.around()
                items = [forged_entry(rng, path) for path in rng.sample(PATHS, 2)]
                data = site.result(items, is_old=rng.random() < 0.3)
                site.place(data, rng.random() < 0.9, False, mirror=True)
                assert site.around() == before, seed
            site.home.journal.close()


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_file_outside_is_replaced_or_removed_only_as_the_task_saw_it(site, is_edited):
    old, other = site.top / "out/old", site.top / ".bashrc"
    base = digest_of(b"mine")
    for path in (old, other) if is_edited else ():
        path.write_text("edited")
    items = Entry("out/old", Kind.FILE, 0o644), Entry(".bashrc", Kind.REMOVED)
    data = site.result([each._replace(base=base) for each in items])
    status, _ = site.place(data, mirror=True, is_exact=True)
    assert (status is DeliveryStatus.FAILED) == other.exists() == is_edited
    assert old.read_text() == ("edited" if is_edited else "new")
