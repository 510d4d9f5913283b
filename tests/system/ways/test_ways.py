"""An ordinary user's task has the identity and the surroundings of its way."""

import shlex

import pytest

from records.ways import Way
from tests.support.clusters.every_way import VIEWS, in_ways


@in_ways(*VIEWS)
def test_a_view_has_the_real_directory_and_only_one_user(caller):
    line = "pwd; id -u; cat /proc/self/[ug]id_map; grep CapEff /proc/self/status; :>new"
    directory, uid, *rest = caller.check(f"leoronic_run '{line}'").splitlines()
    on_node = caller.worker.top.stat().st_uid
    in_task = caller.uid if caller.way.has_callers_programs else on_node
    assert (directory, int(uid)) == (str(caller.folder), in_task)
    only_user = [uid, str(on_node), "1"]
    assert [x.split() for x in rest] == [only_user, only_user, ["CapEff:", "0" * 16]]
    assert (caller.folder / "new").stat().st_uid == caller.uid != 0


@pytest.mark.parametrize("from_ghost", [False, True])
def test_a_computed_path_outside_is_the_callers_where_the_programs_are(
    caller, from_ghost
):
    (caller.top / "beside").touch()
    line = "test -e $(echo __/beside | tr _ '\\56')"
    code, _, err = caller.sh(f"leoronic_run {shlex.quote(line)}", from_ghost=from_ghost)
    assert code == (0 if caller.way.has_callers_programs else 1), err


@in_ways(Way.PLAIN)
def test_a_plain_workspace_is_in_the_nodes_directory(caller):
    assert caller.check("leoronic_run pwd").startswith(f"{caller.worker.directory}/")
