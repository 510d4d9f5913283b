"""Seeded fuzzing of the manifest reader, and of the code that uses its manifests.

A damaged or made-up manifest is either refused with BadManifest, or it can be built
as a workspace and delivered without anything being written outside either directory.
"""

import json
import os
import random
import tarfile
from contextlib import suppress
from hashlib import sha256

import pytest

from node.contents.filesystem import remove_tree
from node.contents.manifest import MAGIC, TRAILER_BYTES, BadManifest
from node.delivery.staging import ContentUnavailable
from node.legacy.loading import load_manifest
from node.workspace.layout import Layout
from tests.fuzz.inputs import INPUTS, NUMBERS
from tests.fuzz.mutations import changed, mangled
from tests.support.fakes.round_trips import Ended, RoundTrips, write

PATHS = ["a", "d", "d/x", "link", "link/x", "d/../../x", "../x", "d//x", "\udcc3\udca9"]
PATHS += ["\u00e9", "\u00e9/x", ".", "d/", "d/e/f"]


def with_index(inline, fields):
    index = json.dumps(fields).encode()
    return inline + index + b"\n%012d" % len(index)


def made_up(dice, good):
    """Return a good manifest with wrong bytes, wrong values or rearranged paths."""
    length = int(good[-TRAILER_BYTES:]) + TRAILER_BYTES
    inline, fields = good[:-length], json.loads(good[-length:-TRAILER_BYTES])
    way = dice.randrange(3)
    if way == 0:
        return mangled(good, dice)
    if way == 1:
        return with_index(inline, changed(fields, dice))
    for row in dice.sample(fields["entries"], dice.randint(1, 3)):
        row[0] = dice.choice(PATHS)
    return with_index(inline, fields)


def made_up_archive(dice):
    """Return an archive of format 2, probably a damaged one."""
    data = b""
    for _ in range(3):
        member = tarfile.TarInfo(dice.choice(PATHS + ["b", "c", "e"] * 5))
        member.type = bytes([dice.choice(b"000000125S")])
        member.size = 512 * member.isreg()
        comment = {"time": 5, "was": [3, 5]}
        comment = changed(comment, dice) if dice.random() < 0.2 else comment
        member.pax_headers = {"comment": json.dumps(comment)[:1000]}
        data += member.tobuf(tarfile.PAX_FORMAT) + bytes(member.size)
    return mangled(data, dice) if dice.random() < 0.3 else data


@pytest.mark.timeout(max(180, INPUTS // 50))
@pytest.mark.parametrize("seeds", NUMBERS)
def test_no_manifest_crashes_the_reader_or_writes_outside(seeds, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda fd: None)
    machine = RoundTrips(tmp_path)
    write(machine.directory, a="old", gone="x")
    task = machine.add("a", "gone", mirror=True)
    line = "echo new >a; mkdir d; echo x >d/x; ln -s .. link; rm gone"
    good = machine.run(task, line).manifest.source
    assert good.startswith(MAGIC)
    around, accepted = sorted(os.listdir(str(tmp_path))), set()
    for seed in seeds:
        dice = random.Random(seed)
        data = made_up(dice, good) if seed % 4 else made_up_archive(dice)
        try:
            manifest = load_manifest(data)
        except BadManifest:
            continue
        accepted.add(sha256(data).digest())
        workspace, layout = machine.workspace(), Layout()
        layout.add_inputs(manifest)
        with suppress(OSError):
            workspace.build(layout, bool)
        assert os.listdir(str(machine.work)) == [os.path.basename(workspace.path)], seed
        workspace.remove()
        remove_tree(str(machine.directory))
        write(machine.directory, a="old", gone="x")
        with suppress(ContentUnavailable):
            machine.deliver(Ended(manifest, task.origin._replace(run=str(seed)), ""))
        assert sorted(os.listdir(str(tmp_path))) == around, seed
    # In a long run, more and more of the accepted ones are repeats.
    assert min(len(seeds), 1000) // 20 < len(accepted) < len(seeds) // 2
