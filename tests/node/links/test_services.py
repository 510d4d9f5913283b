"""The table of stream services: names on the wire, and what it allows a pilot."""

import json

import pytest

from cluster.frames import Order
from commands.borrow.guard import Guard
from node.links.services import PilotAccess, Service, pool_service, with_access

PILOT = "0123abcd"
# Spelled out, so that neither a name nor a right changes by accident.
SERVED_BY_PILOT = """content small live idle discard health usage memory transfers drain
    pause stop look_up""".split()
OPENED_BY_PILOT = "content small surplus chain hand_over".split()
CLOSED_TO_PILOT = """call chain_lost chunks collect cookie deliver detour ended inputs
    keep long_inputs nodes piece receive release_calls unread update view""".split()


def opening(service, by, to):
    """Return the fields of an OPEN frame, as the other end receives them."""
    fields = {"to": to, "by": by, "n": 7, "verb": service, "args": {}}
    return json.loads(json.dumps(fields))


def test_the_names_on_the_wire_are_kept_and_none_is_used_twice():
    names = [str(service) for service in Service.__members__.values()]
    assert len(names) == len(set(names))
    assert set(names) >= {*SERVED_BY_PILOT, *OPENED_BY_PILOT, *CLOSED_TO_PILOT}
    assert pool_service("t1") == "pool t1"


def test_a_pilot_takes_part_in_exactly_these_services():
    assert set(with_access(PilotAccess.SERVES)) == set(SERVED_BY_PILOT)
    assert set(with_access(PilotAccess.OPENS)) == set(OPENED_BY_PILOT)


@pytest.mark.parametrize("service", [*Service, pool_service("t1"), "unknown"], ids=str)
def test_the_guard_refuses_whatever_the_table_does_not_allow(service):
    guard = Guard(PILOT, lambda word: False)
    verdict = guard.from_home("OPEN", opening(service, "home", PILOT))
    assert (verdict.forward is not None) == (service in SERVED_BY_PILOT)
    if service not in OPENED_BY_PILOT:
        verdict = guard.from_pilot("OPEN", opening(service, PILOT, ""))
        assert verdict.forward is None and verdict.refusal["error"]


def test_a_pilot_hears_only_which_of_its_own_contents_are_surplus():
    guard, own, other = Guard(PILOT, lambda word: False), "a" * 64, "b" * 64
    guard.from_home("FETCH", Order(PILOT, own, 1 << 20, "home", False)._asdict())
    request = {**opening(Service.SURPLUS, PILOT, ""), "args": {"digests": [own, other]}}
    assert guard.from_pilot("OPEN", request).forward["args"] == {"digests": [own]}
