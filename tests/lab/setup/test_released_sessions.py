"""The sessions of released_face.txt hold on the release that they describe."""

import pytest

from tests.support.helpers import CHECKOUT
from tests.support.versions import released_sessions
from tests.support.versions.released_sessions import LAST_RELEASE, SESSIONS, play
from tests.support.versions.releases import checkout

node_of = released_sessions.node_of


@pytest.mark.parametrize("session", SESSIONS, ids=lambda session: session.title)
def test_a_session_holds_on_the_last_release(session, node_of, tmp_path):
    release = checkout(LAST_RELEASE)
    play(session, node_of(release), release, tmp_path)


def test_an_endless_input_is_refused_with_the_option_that_ignores_it(node_of):
    node = node_of(CHECKOUT)
    code, out, err = node.sh("yes | leoronic_run echo", timeout=150)
    assert (code, out, node.rows()) == (2, b"", []) and b"add -n" in err
