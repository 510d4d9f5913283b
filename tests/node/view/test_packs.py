"""Packs save requests, and never change what a task reads or what may leave."""

import json
import os
import shutil
import subprocess
import zlib
from collections import OrderedDict
from unittest.mock import patch

import pytest

from leoronic.shared.tree import Tree
from node.contents import cached_packs
from node.contents.content_store import ContentStore
from node.receipts.disk_looks import DiskLooks
from node.receipts.receipt_store import ReceiptStore
from node.view.caller import file_service, file_source, indexing
from node.view.caller.kept_versions import KeptVersions
from node.view.chunk_cache import ChunkCache
from node.view.entries import CHUNK_BYTES
from node.view.packs.footprint import PAGE_BYTES, Footprint, span
from node.view.packs.library import PackLibrary
from node.view.packs.pack_file import parse_table
from node.view.packs.sampling import Sampler
from node.view.packs.usages import Usage
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource, Unanswered
from node.view.server.tracing import Tracing
from node.view.trace_file import TraceFile
from node.view.view_frames import split_message

SIZE = 9 * CHUNK_BYTES + 100
STARTS = range(0, SIZE, CHUNK_BYTES)
FIRST_PAGES = sum(span(start, start + 1) for start in STARTS)
USAGE = Usage("ab", ["cat"], "")


class Caller:
    """A machine with a library in a prefix, and mirrors of it on other machines."""

    def __init__(self, top):
        for name in "work", "state/files", "env/bin", "worker":
            (top / name).mkdir(parents=True)
        self.top, self.state, self.asked = top, str(top / "state"), []
        self.contents, self.notes = (
            ContentStore(self.state),
            ReceiptStore(f"{self.state}/receipts"),
        )
        self.library = self.install("env/library")
        tree = Tree(str(top / "work"), lambda path: False)
        claims, environ = indexing.Claims([], (), ()), {"PATH": str(top / "env/bin")}
        index = indexing.make_index(tree, claims, environ, self.state)
        site = file_source.SourceSite(
            self.contents, [self.state], KeptVersions(self.state), self.notes, bool
        )
        self.source = file_source.FileSource(index, site)

    def changed(self):
        """Return the fetched files that a receipt would find changed."""
        disk = DiskLooks(str(self.top / "work"), self.notes)
        return [
            p for p, version in self.notes.fetched("job") if not disk.has(p, version)
        ]

    def install(self, name, mode=0o644, size=SIZE):
        new = self.top / "new"
        new.write_bytes(os.urandom(size))
        new.chmod(mode)
        new.rename(self.top / name)
        return self.top / name

    def learn(self, *paths, mask=FIRST_PAGES):
        seen = Footprint(is_exact=True)
        for path in paths:
            seen.add(str(path), os.path.getsize(path), mask)
        PackLibrary(self.state, self.contents).learn(USAGE.key, seen)

    def packs(self):
        """Return the tables by pack, as a node does that has just started."""
        return PackLibrary(self.state, self.contents).plan(USAGE, self.source).tables

    def packed(self):
        return {
            file.path for each in self.packs().values() for file in parse_table(each)
        }

    def ask(self, request, on_answer):
        self.asked.append(request["ask"])
        text = json.dumps(
            dict(request, job="job", basis="job", since=0, may_refer=False)
        )
        answer = file_service.answer(self.source, json.loads(text), "w", OrderedDict())
        on_answer(*split_message(answer))

    def mirror(self, packs):
        supply = MirrorSource(self.ask, self.source.scope, False)
        for pack in packs:
            supply.packs.add_pack(self.contents.path(pack.digest))
        return Mirror(supply, ChunkCache(str(self.top / "worker")), (), {})


@pytest.fixture
def caller(tmp_path):
    return Caller(tmp_path)


def check_reads(mirror, path, starts=STARTS, size=PAGE_BYTES):
    with open(path, "rb") as file:
        data, row = file.read(), indexing.row_at(str(path))
    for start in starts:
        try:
            found = mirror.read(str(path), row, start, size)
        except Unanswered:
            found = mirror.read(str(path), row, start, size)
        assert found == data[start : start + size]


def test_the_pages_that_were_used_need_no_request_and_all_others_are_fetched(caller):
    caller.learn(caller.library)
    (pack,) = caller.packs()
    mirror = caller.mirror([pack])
    check_reads(mirror, caller.library)
    assert not caller.asked and pack.size < 10 * PAGE_BYTES
    check_reads(mirror, caller.library, [7, CHUNK_BYTES - 9, SIZE - 200], 9000)


def test_a_page_counts_for_resume_once_it_has_been_read(caller):
    caller.learn(caller.library, caller.install("env/unread"))
    mirror = caller.mirror(caller.packs())
    check_reads(mirror, caller.library)
    mirror.report_reads()
    for name in "library", "unread":
        caller.install("env/" + name, size=1)
    assert caller.changed() == [str(caller.library)]


def test_only_whole_pages_of_the_current_version_are_handed_to_the_kernel(caller):
    caller.learn(caller.library, mask=FIRST_PAGES * 11)  # 11: pages 0, 1 and 3
    mirror, path = caller.mirror(caller.packs()), str(caller.library)
    data, pieces = (
        caller.library.read_bytes(),
        mirror.packed(path, indexing.row_at(path)),
    )
    spans = [(at, 2 * PAGE_BYTES) for at in STARTS]
    spans += [(at + 3 * PAGE_BYTES, PAGE_BYTES) for at in STARTS[:-1]]
    assert dict(pieces) == {at: data[at : at + size] for at, size in spans}
    assert path in mirror.reads.files  # for the trace, and for --resume
    caller.install("env/library")
    assert not list(mirror.packed(path, indexing.row_at(path)))


def test_the_pages_of_an_earlier_version_are_neither_read_nor_sent(caller):
    caller.learn(caller.library)
    old = caller.packs()
    check_reads(caller.mirror(old), caller.install("env/library"))
    assert old.keys().isdisjoint(caller.packs())


@pytest.mark.parametrize("damage", [os.unlink, lambda path: os.truncate(path, 5000)])
def test_a_damaged_pack_only_costs_requests_and_is_made_again(caller, damage):
    caller.learn(caller.library)
    (pack,) = caller.packs()
    mirror = caller.mirror([pack])
    damage(caller.contents.path(pack.digest))
    check_reads(mirror, caller.library)
    assert list(caller.packs()) == [pack]


def test_a_pack_has_only_programs_that_may_leave(caller):
    secret, later = caller.install("env/key", 0o600), caller.install("env/later")
    (caller.top / "env/link").symlink_to(secret)
    others = map(caller.install, ["env/.netrc", "work/data"])
    caller.learn(caller.library, secret, later, caller.top / "env/link", *others)
    assert caller.packed() == {str(caller.library), str(later)}
    later.chmod(0o600)
    assert caller.packed() == {str(caller.library)}


def test_each_page_is_stored_once_however_many_jobs_use_it(caller):
    for mask in FIRST_PAGES, FIRST_PAGES, FIRST_PAGES << 1, FIRST_PAGES:
        caller.learn(caller.library, mask=mask)
        packs = caller.packs()
    assert len(packs) == 2 and caller.contents.eviction.stored_bytes() < 20 * PAGE_BYTES
    check_reads(caller.mirror(packs), caller.library, size=2 * PAGE_BYTES)
    assert not caller.asked


def test_a_wasteful_pack_is_replaced_only_while_the_machine_stays_idle(caller):
    library, sampled = PackLibrary(caller.state, caller.contents), Footprint()
    sampled.add(str(caller.library), SIZE, span(0, SIZE))
    library.learn(USAGE.key, sampled)
    _, large = caller.packs()  # The first has the guesses about `cat`.
    caller.learn(caller.library)
    with pytest.raises(InterruptedError):
        library.plan(USAGE, caller.source, lambda: False)
    assert list(caller.packs()) == [large] and len(caller.contents.held) == 2
    (small,) = library.plan(USAGE, caller.source, lambda: True).tables
    assert small.size < large.size / 10 and list(caller.packs()) == [small]


def test_an_awaited_pack_is_compressed_only_once_the_machine_is_idle(caller):
    library, seen = PackLibrary(caller.state, caller.contents), Footprint(is_exact=True)
    caller.library.write_bytes(os.urandom(SIZE // 2).hex().encode())
    seen.add(str(caller.library), SIZE, span(0, SIZE))
    library.learn(USAGE.key, seen)
    (plain,) = caller.packs()
    check_reads(caller.mirror([plain]), caller.library)
    (small,) = library.plan(USAGE, caller.source, lambda: True).tables
    assert small.size < 0.7 * SIZE < plain.size and not caller.asked
    assert list(library.plan(USAGE, caller.source, lambda: True).tables) == [small]


def test_unknown_programs_are_guessed_and_a_twin_needs_only_the_table(caller):
    bash, mirror = os.path.realpath("/bin/bash"), caller.mirror(())
    assert {bash, os.path.realpath("/bin/cat")} < caller.packed()
    assert any("/libc" in path for path in caller.packed())
    mirror.source.packs.add_table(*caller.packs().values())
    check_reads(mirror, bash, [0, CHUNK_BYTES])
    assert not caller.asked


def test_a_sample_has_the_programs_of_a_session_but_not_those_of_its_leader(caller):
    sampler, pipes = Sampler(caller.source.scope), dict(stdin=-1, stdout=-1, bufsize=0)
    line = ["bash", "-c", "cat; :"]
    with subprocess.Popen(line, start_new_session=True, **pipes) as shell:
        shell.stdin.write(b"x")
        shell.stdout.read(1)
        sampler.look(shell.pid)
    names = set(map(os.path.basename, sampler.footprint().files))
    assert "cat" in names and "bash" not in names


def test_modules_come_with_their_siblings_which_do_not_count_for_resume(caller):
    modules = [caller.install(f"env/{n}.py", size=500) for n in range(5)]
    mirror = caller.mirror(())
    mirror.names.expect([str(caller.top / "env")])
    check_reads(mirror, modules[0], [0])
    caller.asked.clear()
    check_reads(mirror, modules[1], [0])
    assert not caller.asked
    mirror.report_reads()
    for module in modules:
        module.unlink()
    assert caller.changed() == list(map(str, modules[:2]))


@pytest.mark.parametrize("is_away", [False, True])
def test_a_trace_has_whole_programs_without_the_pack_or_is_not_made(caller, is_away):
    caller.learn(caller.library)
    mirror, path = caller.mirror(caller.packs()), str(caller.top / "trace")
    check_reads(mirror, caller.library)
    if is_away:
        mirror.source.ask = lambda request, then: then({"denied": "away"}, b"")
    tracing = Tracing([mirror], mirror.source)
    assert tracing.fetch_more()
    if is_away:
        pytest.raises(OSError, tracing.fetch_more)
    else:
        assert not tracing.fetch_more()
        tracing.write(path)
        assert len(list(TraceFile(path).chunks())) == len(STARTS)


def test_only_the_latest_traces_and_those_of_unfinished_jobs_stay(caller):
    contents, digests = caller.contents, []
    contents.use.needed = lambda inputs: set(digests[:1])
    for number in range(6):
        digests += contents.keep_many([([b"%d" % number], 1)], is_fresh=False)
        cached_packs.CachedPacks(caller.state, contents).note(
            cached_packs.TRACE, digests[-1:]
        )
    assert set(contents.held) == {digests[0], *digests[-2:]}


@pytest.mark.parametrize("is_damaged", [False, True])
def test_pages_that_another_pack_has_are_not_compressed_again(caller, is_damaged):
    caller.library.write_bytes(os.urandom(SIZE // 2).hex().encode().ljust(SIZE))
    caller.learn(caller.library)
    library = PackLibrary(caller.state, caller.contents)
    (earlier,) = library.plan(USAGE, caller.source, lambda: True).tables
    if is_damaged:
        os.chmod(caller.contents.path(earlier.digest), 0o600)
        with open(caller.contents.path(earlier.digest), "r+b") as file:
            os.pwrite(file.fileno(), b"damage", 100)
    copy = shutil.copy(str(caller.library), str(caller.top / "env/copy"))
    caller.learn(copy)
    with patch("node.view.packs.pack_file.zlib", wraps=zlib) as counted:
        (pack,) = set(caller.packs()) - {earlier}
    check_reads(caller.mirror([pack]), copy)
    assert not caller.asked and counted.compress.call_count == is_damaged
