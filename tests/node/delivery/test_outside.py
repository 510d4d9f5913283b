"""The home decides what a result may touch outside its directory."""

import os
import random
import tempfile
from pathlib import Path
from stat import S_ISDIR

import pytest
from node.view.writes.outside_writes import OutsideWrites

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


def scope_of(directory, home, *written):
    return Scope(directory, directory, home, 1, 1, (), (), written, (), {}, ())


class Site(RoundTrips):
    """A machine whose `top` is the user's home directory. The line names ~/.named."""

    def __init__(self, top):
        super().__init__(top)
        write(top, **dict.fromkeys([".bashrc", ".ssh/key", "out/old"], "mine"))
        (top / "out/door").symlink_to("../.ssh")
        (top / "out/link").symlink_to("../.bashrc")
        self.scope = scope_of(str(self.directory), str(top), f"{top}/.named")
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
    "name", [".bashrc", ".ssh/more", "out/door/more", "state/x", "program/node/x.py"]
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
    data = site.result(["out/new", *[".bashrc"] * is_old], is_old)
    flags = is_untrusted, False, not is_untrusted
    link = ResultLocation("key", "run", "", len(data), "digest", 0, 0, "", "", *flags)
    received = _read([link], str(site.directory), {"digest": data}, {}, [], False)
    layout = OutsideFiles(site.contents).inherit(received.outside, site.scope)
    files = ["/" + path for path, item in layout.items.items() if item.entry.digest]
    assert files == ([] if is_untrusted else [f"{site.top}/out/new"])


@pytest.mark.parametrize(
    "path, may_create, is_cache",
    [
        ("/home/ann/out/.cache/r", True, False),
        ("/data/var/cache/r", True, False),
        ("/tmp/named/r", True, False),
        ("/home/ann/.cache/named/r", True, True),
        ("/home/ann/.cache/r", False, True),
        ("/home/ann/lib/__pycache__/m.cpython-311.pyc", False, True),
        ("/home/ann/p/.pytest_cache/v/x", False, True),
        ("/var/cache/fontconfig/x", False, True),
        ("/home/ann/.cached", False, False),
        ("/home/ann/.npm/_logs/debug-0.log", False, True),
        ("/home/ann/.wget-hsts", False, True),
        ("/home/ann/.npmrc", False, False),
        ("/home/ann/.npm-global/x", False, False),
        ("/home/ann/p/work/r", False, False),
        ("/etc/cron.d/x", False, False),
        ("/run/user/1/systemd/x", False, False),
        ("/tmp/other/r", False, False),
    ],
)
def test_the_scope_decides_where_files_may_be_created(path, may_create, is_cache):
    named = "/home/ann", "/home/ann/.cache/named", "/tmp/named"
    rules = OutsideWrites(scope_of("/home/ann/p/work", "/home/ann", *named))
    assert (rules.may_create(path), rules.scope.is_cache(path)) == (
        may_create,
        is_cache,
    )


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
def test_forged_results_change_nothing_outside_and_make_no_hidden_name():
    created = 0
    for seed in range(int(os.environ.get("LEORONIC_SIM_SEEDS", "30"))):
        with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
            rng, site = random.Random(seed), Site(Path(top))
            names = "HEAD", "objects/x", "refs/x"
            write(site.top / "out/.git", **dict.fromkeys(names, "mine"))
            for _ in range(10):
                before, is_full = site.around(), rng.random() < 0.8
                items = [forged_entry(rng, path) for path in rng.sample(PATHS, 2)]
                data = site.result(items, is_old=rng.random() < 0.3)
                site.place(data, rng.random() < 0.9, is_full, mirror=True)
                after = site.around()
                new = after.keys() - before.keys()
                assert before.items() <= after.items(), seed
                assert all(is_full and name[0] != "." for name in new), seed
                created += len(new)
            site.home.journal.close()
    assert created > 30


@pytest.mark.parametrize(
    "flaw", ["", "not in the record", "the user's", "edited", "borrowed"]
)
def test_only_an_unchanged_result_that_the_record_lists_is_replaced(site, flaw):
    old = site.top / "out/old"
    if flaw != "the user's":
        site.home.journal.note_outside_result(str(old), old.stat(), is_delivered=False)
    if flaw == "edited":
        old.write_text("edited")
    before = old.read_bytes()
    site.place(
        site.result([Entry("out/old", Kind.FILE, 0o644, base=digest_of(before))]),
        replaceable=[] if flaw == "not in the record" else [str(old)],
        is_untrusted=flaw == "borrowed",
        may_write_outside=flaw != "borrowed",
    )
    assert old.read_bytes() == (before if flaw else b"new")
