"""Scripts written for a release keep working (D19).

released_face.txt holds the sessions. Each runs in three ways:

    today      today's functions and today's node
    upgraded   a release's functions, still loaded in an open shell, and today's node
    released   the release itself, which proves that the session describes it correctly
               (lab/test_released_sessions.py, since the releases do not change)

test_released_names.py asks each release what it offers, so that nothing is forgotten.
"""

import pytest

from tests.support import released_sessions
from tests.support.helpers import CHECKOUT
from tests.support.released_sessions import CURRENT, on_releases, play
from tests.support.releases import checkout

node_of = released_sessions.node_of


@pytest.mark.parametrize("session", CURRENT, ids=lambda session: session.title)
def test_today(session, node_of, tmp_path):
    play(session, node_of(CHECKOUT), CHECKOUT, tmp_path)


@pytest.mark.parametrize("release, session", on_releases(CURRENT))
def test_upgraded(release, session, node_of, tmp_path):
    play(session, node_of(CHECKOUT, release), checkout(release), tmp_path)


def test_a_message_says_that_a_shared_disk_gets_nothing_without_results(
    node_of, tmp_path
):
    node, line = node_of(CHECKOUT), "leoronic_run --no-results %s touch %s"
    for option, path, is_said in (
        ("", '"$PWD/f"', True),
        ("", "f", False),
        ("--no-send", '"$PWD/f"', False),
    ):
        code, _, err = node.sh(line % (option, path), cwd=tmp_path)
        assert (code, b"add: --no-send" in err) == (0, is_said), err
