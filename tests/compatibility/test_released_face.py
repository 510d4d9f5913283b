"""Scripts written for the last release keep working (D19).

released_face.txt holds the sessions. Each runs in three ways:

    current    the current functions and the current node
    upgraded   the release's functions, loaded in an open shell, and the current node
    released   the release itself, which proves that the session describes it correctly
               (lab/setup/test_released_sessions.py, since a release does not change)

test_released_names.py asks the release what it offers, so that nothing is forgotten.
"""

import pytest

from tests.support.helpers import CHECKOUT
from tests.support.versions import released_sessions
from tests.support.versions.released_sessions import LAST_RELEASE, SESSIONS, play
from tests.support.versions.releases import checkout

node_of = released_sessions.node_of
# The medium tier runs every fourth session.
TIERED = [
    pytest.param(session, id=session.title, marks=[pytest.mark.slow] if n % 4 else [])
    for n, session in enumerate(SESSIONS)
]


@pytest.mark.medium
@pytest.mark.parametrize("session", TIERED)
def test_a_session_works_with_the_current_version(session, node_of, tmp_path):
    play(session, node_of(CHECKOUT), CHECKOUT, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("session", SESSIONS, ids=lambda session: session.title)
def test_a_session_works_with_the_releases_functions_and_the_current_node(
    session, node_of, tmp_path
):
    play(session, node_of(CHECKOUT, "upgraded"), checkout(LAST_RELEASE), tmp_path)


@pytest.mark.medium
def test_a_message_says_that_a_shared_disk_gets_nothing_without_results(
    node_of, tmp_path
):
    node, line = node_of(CHECKOUT), "leoronic_run --no-results %s touch %s"
    for option, path, is_reported in (
        ("", '"$PWD/f"', True),
        ("", "f", False),
        ("--no-send", '"$PWD/f"', False),
    ):
        code, _, err = node.sh(line % (option, path), cwd=tmp_path)
        assert (code, b"add: --no-send" in err) == (0, is_reported), err
