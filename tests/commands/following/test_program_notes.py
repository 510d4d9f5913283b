"""When a wait says that another machine has used its own build of a program."""

import pytest

from commands.software.survey import _commonness
from records.submitter import Submitter
from tests.support.fakes.offline_cluster import OfflineCluster


def said(cluster, program, shell="one"):
    name = f"job{len(cluster.records())}"
    cluster.add_job(2, name, submitter=Submitter(cluster.worker("old1").lasting_id))
    cluster.finish("old2", build=program)
    cluster.finish("old1")
    client = cluster.client("wait", name, caller=f" {shell} 24 3 none")
    cluster.advance(3)
    assert client.answer.code == 0
    return "".join(client.answer.err)


@pytest.mark.parametrize("program", ["sleep", "/bin/ls", "sort", "mkdir"])
def test_a_standard_tool_is_not_mentioned_and_hides_no_other_program(program):
    assert said(OfflineCluster("old2"), program) == ""
    assert max([program, "awk", "xz", "sox"], key=_commonness) == program


def test_each_shell_is_told_once_and_with_advice():
    cluster = OfflineCluster("old2")
    assert "--programs mine" in said(cluster, "python3")
    assert said(cluster, "python3") == ""
    assert "old2 uses its own awk" in said(cluster, "awk")
    assert "old2 uses its own python3" in said(cluster, "python3", "another")
