"""Every answer to "has this file changed?" agrees with a plain comparison of bytes.

Seeded sequences of edits, chmods, links, renames and new mounts run on real disks. They
run in a mount namespace of their own, so that no other test keeps a disk in use.
"""

import os
import random
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest

from leoronic.shared.file_status import Likeness, compare_path, stamp_of
from node.contents.content_store import ContentStore
from node.contents.references import reference_to
from node.contents.seen_bytes import SeenBytes
from node.contents.unsent_versions import served_version
from node.delivery.destination import DeliverySite
from node.errors import FileChanged
from node.receipts.disk_looks import DiskLooks
from node.receipts.receipt import FileVersion
from node.receipts.receipt_store import store_at
from node.workspace.inputs_in_place import InputsInPlace
from node.workspace.snapshot import Snapshot
from tests.support import requires
from tests.support.faults.disk_kinds import PROGRAMS, disk_of_kind, require_disk
from tests.support.helpers import CHECKOUT, until

SIZE = 20_000
STEPS = 60
OLD_S = 1_600_000_000  # Every disk can store this time, and needs no wait after it.


class Sequence:
    """One file, the jobs that have read it, and a worker that keeps all its copies."""

    def __init__(self, disk, state, seed):
        self.random, self.disk, self.state = random.Random(seed), disk, state
        self.hides_edits = disk.kind != "ext4"
        self.path = str(disk.folder / f"a{seed}")
        self.data, self.time_s = bytes(SIZE), OLD_S
        self.jobs, self.copies, self.outcomes = [], {}, Counter()
        (state / "files").mkdir(parents=True)
        self.store, self.refused = None, set()
        self.restart()
        self.write(self.path, "wb")

    def write(self, path, mode):
        with open(path, mode) as file:
            file.write(self.data)
        os.utime(path, (self.time_s, self.time_s))

    def edit_in_secret(self):
        data = bytearray(self.data)  # Few places make it return to earlier contents.
        data[self.random.choice([0, SIZE // 2, SIZE - 1])] ^= 1
        self.data = bytes(data)
        self.write(self.path, "r+b")

    def edit(self):
        self.time_s += 2
        self.edit_in_secret()

    def chmod(self):
        with suppress(PermissionError):  # exFAT has no modes.
            os.chmod(self.path, self.random.choice([0o644, 0o664]))

    def link(self):
        with suppress(OSError):  # ... and no links.
            os.link(self.path, f"{self.path}.{self.random.random()}")

    def rename_and_back(self):
        os.rename(self.path, self.path + ".away")
        os.rename(self.path + ".away", self.path)

    def replace_with_a_copy(self):
        self.write(self.path + ".new", "wb")
        os.rename(self.path + ".new", self.path)

    def mount_again(self):
        self.disk.mount_again()

    def restart(self):
        if self.store is not None:
            self.store.originals.table._close(is_damaged=False)
        self.store = ContentStore(str(self.state))
        self.store.open()

    def clean(self):
        self.store.use.release(self.store.known())
        self.store.drop(self.store.known(), float("inf"))
        self.jobs = []

    def add_job(self):
        name = os.path.basename(self.path)
        snapshot = Snapshot(self.store, str(self.disk.folder))
        snapshot.in_place = InputsInPlace(self.store, "node", {name}, False)
        digest = snapshot.take((), [[name]])[0].files[1].digest
        if digest not in self.copies:
            self.copies[digest] = b"".join(self.store.pieces(digest))
        assert self.copies[digest] == self.data
        status, seen = os.stat(self.path), SeenBytes()
        seen.add(0, self.data)
        job = SimpleNamespace(data=self.data, time_s=self.time_s, digest=digest)
        job.stamp, job.result = stamp_of(status), sha256(self.data).hexdigest()
        job.unsent, job.seen = served_version(job.stamp, seen), seen.encode()
        self.store.originals.add([reference_to(self.path, status, job.result)])
        self.jobs = [*self.jobs[-2:], job]

    def check(self, job):
        is_alike = job.time_s == self.time_s
        is_equal = is_alike and job.data == Path(self.path).read_bytes()
        likeness = compare_path(job.stamp, self.path)
        self.outcomes[likeness, is_equal] += 1
        assert (likeness is Likeness.CHANGED) == (not is_alike)
        assert is_equal or likeness is not Likeness.SAME
        delivery, status = DeliverySite(None, None, self.store), os.stat(self.path)
        for base in job.digest, job.unsent:
            assert delivery.is_as_given(base, self.path, status) == is_equal
        receipts = store_at(f"{self.state}/receipts")
        receipts.put_reads(job.digest, job.seen, self.path)
        known = FileVersion(*job.stamp, proof=job.digest)
        is_skipped = DiskLooks(str(self.disk.folder), receipts).has(self.path, known)
        assert is_skipped == (is_alike if self.hides_edits else is_equal)
        for digest in job.digest, job.result:
            try:
                with self.store.opened(digest) as file:
                    assert file.read() == job.data
            except FileChanged:
                # No status would show that the edit has been undone.
                assert not is_equal or (self.hides_edits and digest in self.refused)
                self.refused.add(digest)

    def run(self):
        steps = [self.add_job, self.edit_in_secret] * 3 + [self.edit, self.clean]
        steps += [self.chmod, self.link, self.rename_and_back, self.replace_with_a_copy]
        steps += [self.mount_again, self.restart]
        for step in self.random.choices(steps, k=STEPS):
            print(step.__name__, end=" ")
            step()
            for job in self.jobs:
                if self.random.random() < 0.5:  # Several steps may pass unobserved.
                    self.check(job)
        return self.outcomes


def run_seeds(kind, top, first, end):
    outcomes = Counter()
    with disk_of_kind(kind, Path(top, "disk")) as disk:
        for seed in range(int(first), int(end)):
            print(f"\nseed {seed}:", end=" ")
            outcomes += Sequence(disk, Path(top, str(seed)), seed).run()
    assert outcomes[Likeness.UNSURE, True] and outcomes[Likeness.UNSURE, False]
    assert bool(outcomes[Likeness.SAME, True]) == (kind == "ext4")


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", ["0 5", pytest.param("5 60", marks=pytest.mark.extra)]
)
@pytest.mark.parametrize("kind", PROGRAMS)
def test_the_answers_agree_with_the_bytes(tmp_path, kind, seeds):
    require_disk(kind)
    module = "tests.node.contents.test_changed_files"
    code = f"import node, sys, {module} as it; it.run_seeds(*sys.argv[1:])"
    words = [sys.executable, "-c", code, kind, str(tmp_path), *seeds.split()]
    assert subprocess.call(["unshare", "--mount", *words], cwd=str(CHECKOUT)) == 0


@pytest.mark.slow
def test_a_disk_that_does_not_answer_is_away_and_no_change(tmp_path):
    requires.own_mounts()
    with disk_of_kind("sshfs", tmp_path / "disk") as disk:
        sequence = Sequence(disk, tmp_path / "state", 0)
        sequence.add_job()
        job, path, status = sequence.jobs[0], sequence.path, os.stat(sequence.path)
        assert compare_path(job.stamp, path + ".gone") is Likeness.CHANGED
        disk.kill_server()
        until("it is away", lambda: compare_path(job.stamp, path) is Likeness.AWAY)
        for base in job.digest, job.unsent:
            with pytest.raises(OSError):
                DeliverySite(None, None, sequence.store).is_as_given(base, path, status)
