"""The current functions work with a released node that is still running."""

import pytest

from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, until
from tests.support.versions import released_sessions
from tests.support.versions.releases import RELEASES, SINCE_1_2, checkout, newest_in_ci

pytestmark = pytest.mark.slow
TASK = "1K 1 1K true '' ''"
SESSION = f"""
set -e
echo "{TASK} 'echo file' a" >../tasks
leoronic_add_tasks_from_file ../tasks
leoronic_add_tasks_from_file <(echo "{TASK} 'echo pipe' b")
leoronic_add_tasks_from_str "{TASK} 'echo text' c"
leoronic_add_task {TASK} 'echo é' d
leoronic_wait a b c "$LEORONIC_ID"
for id in a b c d; do leoronic_get_output $id; done
"""
SWEEP = f"leoronic_add_sweep {TASK} 'echo {{}} >{{}}.out' >/dev/null; leoronic_wait"
FROM_STDIN = {1: SWEEP, 2: "leoronic_map 'echo {} >{}.out'"}


@pytest.mark.parametrize("release", RELEASES[:2], ids=lambda release: release.commit)
def test_a_node_at_its_default_place_is_found_used_and_stopped(release):
    with Member(program=checkout(release.commit), env={"LEORONIC_HOME": ""}) as node:
        node.program = CHECKOUT
        code, out, err = node.sh(SESSION)
        assert (code, out.decode().split()) == (
            0,
            [*"abcd", "file", "pipe", "text", "é"],
        )

        assert node.sh(FROM_STDIN[release.format], stdin=b"x\r\ny z\n")[0] == 0
        assert (node.directory / "x.out").read_text() == "x\n"
        assert (node.directory / "y z.out").read_text() == "y z\n"

        for too_new in ("echo a | leoronic_run sort", "leoronic_map echo ::: a b"):
            code, out, err = node.sh(too_new)
            assert (code, out) == (2, b"") and b"leoronic_stop; leoronic" in err
        assert node.sh("leoronic_add_tasks_from_file missing")[0] == 2

        assert node.sh("leoronic_stop")[0] == 0
        until("the node has stopped", lambda: not node.is_up())


@pytest.mark.parametrize("release", newest_in_ci(SINCE_1_2), ids="{0.commit}".format)
def test_a_node_of_a_release_serves_the_same_sessions_as_it_did(release, tmp_path):
    sessions = [
        each for each in released_sessions.CURRENT if release.commit in each.releases
    ]
    short_way = [s for s in sessions if s.title.startswith(("run ", "map ", "a pool "))]
    assert len(short_way) >= 5
    env = {"LEORONIC_HOME": "", "LEORONIC_CORES": "4"}
    with Member(program=checkout(release.commit), env=env) as node:
        for number, session in enumerate(short_way):
            (tmp_path / str(number)).mkdir()
            released_sessions.play(session, node, CHECKOUT, tmp_path / str(number))
        node.program = CHECKOUT
        assert node.sh(SESSION)[1].split()[-1] == "é".encode()
        assert node.sh("leoronic_stop")[0] == 0
        until("the node has stopped", lambda: not node.is_up())
