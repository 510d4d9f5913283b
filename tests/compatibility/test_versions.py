"""Nodes with different protocol versions refuse each other, and both report why.

The newer node runs a copy of the program whose version.PROTOCOL is greater by one.
"""

import re
import time
from types import SimpleNamespace

import pytest

from node import version
from node.links.discovery import ALONE
from tests.support.clusters.nodes import Member
from tests.support.clusters.real_ghosts import Ghost
from tests.support.helpers import copy_program, free_port, until

pytestmark = pytest.mark.slow
OLD, NEW = "127.0.0.91", "127.0.0.92"
QUIET_S = 12.0  # long enough for several more dials
THEIRS = "it speaks version %d of Leoronic's protocol, this node version %d; "


@pytest.fixture(scope="module")
def mixed(tmp_path_factory):
    """Yield an old and a new comrade and an old ghost, after all have reported."""
    folder, port = tmp_path_factory.mktemp("versions"), free_port([OLD, NEW])
    program = copy_program(folder / "newer")
    text = (program / "node/version.py").read_text()
    line = r"(?m)^PROTOCOL = %d\b" % version.PROTOCOL
    text, count = re.subn(line, "PROTOCOL = %d" % (version.PROTOCOL + 1), text)
    assert count == 1
    (program / "node/version.py").write_text(text)
    older = Member(OLD, port, [NEW])
    newer = Member(NEW, port, [OLD], program=program)
    ghost = Ghost(folder, newer, 1, [NEW])
    try:
        for node in (older, newer, ghost):
            node.start()
        for node in (older, newer, ghost):
            until("it reports the mismatch", lambda: reports(node))  # noqa: B023
        until("it reports the ghost", lambda: reports(newer, ghost.address))
        time.sleep(QUIET_S)
        yield SimpleNamespace(older=older, newer=newer, ghost=ghost)
    finally:
        for node in (ghost, older, newer):
            node.close()


def reports(node, about=""):
    # A comrade that stays alone for long sums up the reasons once more.
    printed = node.printed().partition(ALONE[:20])[0]
    lines = [x for x in printed.splitlines() if "Leoronic's protocol" in x]
    return [line for line in lines if about in line]


def test_both_comrades_report_the_versions_and_the_remedy_once(mixed):
    one, two = version.PROTOCOL, version.PROTOCOL + 1
    (at_older,) = reports(mixed.older)
    assert NEW + ": " + THEIRS % (two, one) + "update this node" in at_older
    (at_newer,) = reports(mixed.newer, OLD)
    assert OLD + ": " + THEIRS % (one, two) + "update that node" in at_newer
    for node, other in ((mixed.older, NEW), (mixed.newer, OLD)):
        for utility in ("nodes", "doctor"):
            printed = b"".join(node.ask(utility)[1:]).decode()
            assert other + " is not a node of this cluster: it speaks" in printed, (
                utility
            )
        node.run("echo alone")  # Each keeps working alone.
        assert len(node.members()) == 1


def test_a_ghost_of_another_version_and_its_comrade_each_report_it_once(mixed):
    (line,) = reports(mixed.ghost)
    assert NEW + ": " in line and "update this node" in line
    assert len(reports(mixed.newer, mixed.ghost.address)) == 1
