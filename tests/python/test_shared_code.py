"""Tests that a node finds the code that it shares with the pool, and no other."""

import pytest

from node.update.sources import Sources
from tests.support.clusters.nodes import Member
from tests.support.helpers import copy_program

FAILING = "raise SystemExit('the wrong module was imported')\n"


@pytest.mark.medium
def test_no_file_of_the_user_can_take_the_place_of_the_package(tmp_path):
    program = copy_program(tmp_path / "program")
    for name in "leoronic.py", "python.py", "python/leoronic.py", "python/net.py":
        (program / name).write_text(FAILING)
    with Member(program=program) as node:
        (node.directory / "show.sh").write_text("cat small")
        (node.directory / "small").write_text("sent")
        assert node.call("leoronic_run", "bash show.sh") == "sent"


@pytest.mark.slow
def test_an_update_checks_the_shared_code_and_not_the_users(tmp_path):
    program = copy_program(tmp_path / "program")
    for name in "leoronic.py", "python.py":
        (program / name).write_text("def (")
    shared = program / "python/leoronic/shared/tree.py"
    shared.write_text(shared.read_text().replace("SHELL_OPTIONS", "RENAMED"))
    fault = "python/leoronic/shared/tree.py does not define SHELL_OPTIONS"
    assert Sources(str(program)).faults == {fault}
