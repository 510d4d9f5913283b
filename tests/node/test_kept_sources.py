"""A node that loads code late still runs the version that it was started with."""

import shutil

import pytest

from tests.support.clusters.nodes import Member
from tests.support.helpers import copy_program


@pytest.mark.medium
def test_a_node_works_on_after_its_folder_was_overwritten_or_thinned_out(tmp_path):
    folder = copy_program(tmp_path / "program")
    with Member(program=folder) as node:
        for name in ("commands/submit/run.py", "roles/deliveries.py"):
            (folder / name).write_text("raise SystemExit('a newer version')")
        shutil.rmtree(str(folder / "commands/bash"))
        (node.directory / "input").write_text("kept\n")
        assert node.sh("leoronic_run 'cat input >copy' && cat copy")[:2] == (
            0,
            b"kept\n",
        )
        assert b"--timeout" in node.ask("run", "--help")[1]
        assert not (node.home / "sources").exists()
