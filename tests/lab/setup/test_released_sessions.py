"""The sessions of released_face.txt hold on the releases that they describe."""

import pytest

from tests.support.helpers import CHECKOUT
from tests.support.versions import released_sessions
from tests.support.versions.releases import checkout

node_of = released_sessions.node_of


@pytest.mark.parametrize(
    "release, session", released_sessions.on_releases(released_sessions.SESSIONS)
)
def test_a_session_holds_on_its_release(release, session, node_of, tmp_path):
    released_sessions.play(
        session, node_of(checkout(release)), checkout(release), tmp_path
    )


def test_an_endless_input_is_refused_with_the_option_that_ignores_it(node_of):
    node = node_of(CHECKOUT)
    code, out, err = node.sh("yes | leoronic_run echo", timeout=150)
    assert (code, out, node.rows()) == (2, b"", []) and b"add -n" in err
