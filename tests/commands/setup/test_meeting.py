"""Where `join` has a machine dialled, and its advice if the two do not meet."""

import pytest

from commands.setup import client, meeting
from commands.setup.meeting import FailedDial, NetworkPosition
from node.version import VERSION

OLD2, OTHER_CARD, ROUTER, LAPTOP = "10.0.0.2", "10.9.0.2", "10.0.0.1", "10.0.2.15"
BEHIND_NAT = NetworkPosition([OLD2, OLD2, OTHER_CARD], ROUTER, [LAPTOP], "7117", False)
ON_THE_LAN = BEHIND_NAT._replace(caller=LAPTOP)
SILENT = [FailedDial(OLD2, "silent", "it doesn't answer")]


@pytest.mark.parametrize(
    "reached, hostname, dialled",
    [
        (OLD2, OLD2, [OLD2, OTHER_CARD]),
        (OLD2, ROUTER, [OLD2, ROUTER, OTHER_CARD]),  # forwarded ports
        ("127.0.0.1", "127.0.0.1", [OLD2, OTHER_CARD]),  # a tunnel
        ("fe80::2", OLD2, [OLD2, OTHER_CARD]),
    ],
)
def test_every_usable_address_is_tried_once(monkeypatch, reached, hostname, dialled):
    asked = []
    monkeypatch.setattr(client, "ask", lambda *words: asked.extend(words) or "[]")
    meeting.dial(BEHIND_NAT._replace(addresses=[reached, OLD2, OTHER_CARD]), hostname)
    assert asked == ["dial", *dialled]


def test_a_node_of_another_version_is_to_be_updated(monkeypatch):
    monkeypatch.setattr(client, "present_nodes", lambda: [{"version": "1.6"}])
    advice = meeting.explain(BEHIND_NAT, [])
    assert "leoronic_update" in advice and "firewall" not in advice


@pytest.mark.parametrize(
    "there, failures, advice",
    [
        (ON_THE_LAN, SILENT, "firewalls of both machines"),
        (ON_THE_LAN._replace(is_ghost=True), [], "firewalls of both machines"),
        (BEHIND_NAT, SILENT, "in its firewall"),
        (BEHIND_NAT._replace(is_ghost=True), [], "as a comrade first"),
        (BEHIND_NAT, [FailedDial(OLD2, "wrong_version", "update it")], "update it"),
    ],
)
def test_the_advice_fits_what_was_seen(monkeypatch, there, failures, advice):
    monkeypatch.setattr(client, "present_nodes", lambda: [{"version": VERSION}])
    assert advice in meeting.explain(there, failures)
