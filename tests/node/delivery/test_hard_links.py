"""A file's other names change only if the task provably wrote into it."""

import os
import tempfile
from pathlib import Path

import pytest

from node.workspace import inodes, workspace
from tests.support.fakes.round_trips import RoundTrips, tree, write

KEPT = ["the other hard links of a keep the old contents"]


@pytest.fixture
def machine(tmp_path):
    machine = RoundTrips(tmp_path)
    write(machine.directory, a="old")
    os.link(machine.directory / "a", machine.directory / "b")
    return machine


def test_without_proof_they_keep_their_contents_and_a_note_says_so(
    machine, monkeypatch
):
    monkeypatch.setattr(workspace, "generation_of", lambda fd: b"")
    monkeypatch.setattr(inodes, "_is_tmpfs", lambda device: False)
    assert machine.trip("printf 2 >a", "a").notes == KEPT
    assert tree(machine.directory) == {"a": "2", "b": "old"}


@pytest.mark.parametrize(
    "line", ["rm a; printf 2 >a", "sed -i s/old/1/ a; sed -i s/1/2/ a"]
)
def test_an_inode_number_that_a_disk_reuses_is_no_proof(machine, line):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as disk:
        machine.work = Path(disk)
        machine.trip(line, "a")
    assert tree(machine.directory) == {"a": "2", "b": "old"}


def test_a_borrowed_node_cannot_reach_them(machine):
    assert machine.trip("printf 2 >a", "a", is_untrusted=True).notes == KEPT
    assert tree(machine.directory) == {"a": "2", "b": "old"}


def test_a_failed_task_leaves_a_backup(machine):
    machine.trip("printf 2 >a; false", "a")
    assert tree(machine.directory) == {"a": "2", "b": "2", "a.~1~": "old"}


def test_writes_to_two_names_of_one_file_are_both_kept(machine):
    (note,) = machine.trip("printf 1 >>a; printf 2 >>b", "a", "b").notes
    assert tree(machine.directory) == {"a": "old1", "b": "old1", "b.1": "old2"}
    assert note.endswith("b.1")
