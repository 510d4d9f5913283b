"""A new copy of the program is compiled before its first job."""

import shutil

import pytest

from node.compiler import uncompiled
from tests.support.clusters.nodes import Member
from tests.support.helpers import copy_program, until

pytestmark = pytest.mark.slow


def test_a_node_compiles_the_modules_that_it_has_yet_to_import_and_runs_none(tmp_path):
    program = copy_program(tmp_path / "program")
    shutil.rmtree(str(program / "node/delivery/__pycache__"))
    (program / "node/mine.py").write_text(f"open({str(tmp_path / 'ran')!r}, 'w')")
    (program / "node/broken.py").write_text("(")
    assert str(program / "node/delivery/placing.py") in uncompiled(str(program))
    with Member(program=program):
        broken = [str(program / "node/broken.py")]
        until("it is compiled", lambda: uncompiled(str(program)) == broken, 60)
    assert not (tmp_path / "ran").exists()
