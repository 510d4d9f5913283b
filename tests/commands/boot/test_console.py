"""What a PC's screen says about its cluster."""

import pytest

from commands.boot.console import COLUMNS, Connectivity, membership_lines
from net import Mismatch

ALONE = Connectivity(True, "192.0.2.9", 7117, [], True, {})
NEWER = {"192.0.2.1": Mismatch.COOKIE, "192.168.100.200": Mismatch.NEWER_PROTOCOL}


@pytest.mark.parametrize(
    "facts, text",
    [
        ({"has_cable": False, "address": ""}, "no cable"),
        ({"address": ""}, "no address"),
        ({}, "no cluster"),
        ({"mismatches": NEWER}, "200 has a newer protocol"),
        ({"mismatches": NEWER, "others": ["pc-1"]}, "200 has a newer protocol"),
        ({"mismatches": {"192.0.2.1": Mismatch.COOKIE}}, "a different cookie"),
        ({"others": ["pc-1"]}, "No machine with a disk"),
    ],
)
def test_it_gives_the_first_obstacle(facts, text):
    lines = membership_lines(ALONE._replace(**facts))
    assert text in " ".join(lines)
    assert len("Cluster  ") + max(map(len, lines)) <= COLUMNS


def test_other_clusters_do_not_matter_once_it_has_joined():
    found = ALONE._replace(others=["ann"], are_all_diskless=False, mismatches=NEWER)
    assert membership_lines(found) == ["joined, with ann"]
