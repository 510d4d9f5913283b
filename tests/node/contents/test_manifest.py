"""The manifest's format, and the archives of format 2 that are read as manifests."""

import json
import subprocess
import sys

import pytest

from node.contents.manifest import (
    MAGIC,
    BadManifest,
    Entry,
    Kind,
    ManifestWriter,
    read_manifest,
)
from node.legacy.loading import load_manifest
from node.workspace.layout import Layout
from tests.support.fakes.round_trips import Ended, RoundTrips, tree, write
from tests.support.versions.releases import checkout

DIGEST = "0" * 64


def manifest_of(*entries):
    writer = ManifestWriter()
    for entry in entries:
        writer.add(entry)
    return MAGIC + writer.end()


def file(path, **fields):
    return Entry(path, Kind.FILE, **{"digest": DIGEST, **fields})


def test_a_manifest_is_read_back_from_bytes_and_from_a_file(tmp_path):
    writer = ManifestWriter()
    data = MAGIC + b"".join(writer.inline(file("d/\udcff", mode=0o640), [b"ab", b"c"]))
    writer.add(file("large", size=1 << 40, time_ns=-1, base=DIGEST, is_fresh=True))
    writer.add(Entry("link", Kind.LINK, target="../elsewhere"))
    writer.add(Entry("link/was here", Kind.REMOVED))
    data += writer.end(["a note"], ["a problem"])
    assert len(data) == writer.size
    (tmp_path / "stored").write_bytes(data)
    for source in (data, str(tmp_path / "stored")):
        manifest = read_manifest(source)
        assert list(manifest.entries.values()) == writer.entries
        assert (manifest.notes, manifest.problems) == (["a note"], ["a problem"])
        assert b"".join(manifest.inline_pieces(writer.entries[0])) == b"abc"
    for length in range(len(data)):
        with pytest.raises(BadManifest):
            read_manifest(data[:length])


@pytest.mark.parametrize(
    "entries",
    [
        *(
            [file(path)]
            for path in ("", ".", "/a", "a/", "a//b", "../a", "a/../b", "a\0")
        ),
        [file("x" * 5000)],
        [file("a"), file("a")],
        [file("a"), file("a/b")],
        [Entry("a", Kind.LINK, target="/etc"), file("a/b/c")],
        [Entry("a", Kind.LINK)],
        [Entry("a", Kind.DIRECTORY, size=1)],
        [file("a", digest="../queue/db")],
        [file("a", mode=0o4755)],
        [file("a", size=-1)],
        [file("a", offset=0, size=1)],
        [file("a", offset=len(MAGIC), size=1)],
    ],
)
def test_entries_that_are_wrong_or_lead_outside_are_refused(entries):
    with pytest.raises(BadManifest):
        read_manifest(manifest_of(*entries))


PACK = """
import hashlib, json, socket, sys
socket.TCP_NOTSENT_LOWAT = 25  # That release needs these two, which some Pythons lack.
sys.modules["_sha2"] = hashlib
from node.files import pack
top, start, known = json.loads(sys.argv[1])
sys.stdout.buffer.writelines(pack(top, start, known))
"""


def packed_by_format_2(top, start, known):
    words = [sys.executable, "-B", "-c", PACK, json.dumps([str(top), start, known])]
    return subprocess.check_output(words, cwd=str(checkout("da2bdfe")))


@pytest.mark.slow
def test_inputs_of_format_2_make_a_workspace(tmp_path):
    machine = RoundTrips(tmp_path)
    write(machine.directory, d__a="a" * 512, d__e__b="", c="c" * 300001)
    layout, workspace = Layout(), machine.workspace()
    for name in ("d", "c"):
        layout.add_inputs(
            load_manifest(packed_by_format_2(machine.directory, name, None))
        )
    workspace.build(layout, bool)
    assert tree(workspace.path) == tree(machine.directory)
    assert workspace.changes().entries == []


@pytest.mark.slow
def test_a_result_of_format_2_replaces_its_input_unless_that_has_changed(tmp_path):
    machine, folder = RoundTrips(tmp_path), tmp_path / "folder"
    write(machine.directory, same="old", edited="old")
    statuses = {name: (machine.directory / name).stat() for name in ("same", "edited")}
    known = {name: [s.st_size, s.st_mtime_ns] for name, s in statuses.items()}
    origin = machine.add().origin
    write(machine.directory, edited="the user's")
    write(folder, same="result", edited="result", d__new="result")
    (folder / "link").symlink_to("d")
    archive = packed_by_format_2(folder, ".", known)
    placed = machine.deliver(Ended(load_manifest(archive), origin, ""))
    results = dict.fromkeys(["same", "edited.1", "d/new"], "result")
    assert tree(machine.directory) == {**results, "edited": "the user's"}
    assert placed.notes[0] == "link was left out: it is a link"
    for damaged in (archive[:1000], b"x" + archive[1:], archive[:-600]):
        with pytest.raises(BadManifest):
            load_manifest(damaged)
