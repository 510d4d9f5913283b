"""A ghost's choice of its clairvoyant, and the timing of its dials (D12)."""

import pytest

from cluster.attachment import FIND_S, ROUND_S, Attachment

FOUND = ["10.0.0.10", "10.0.0.9", "10.0.0.2"]
LOWEST, SECOND, _ = ALL = ["10.0.0.2", "10.0.0.9", "10.0.0.10"]


def choosing(wanted=""):
    """Return an Attachment that has found all comrades."""
    choice = Attachment(wanted, lambda: 0.5)
    choice.begin([], 0.0)
    any(map(choice.find, FOUND))
    return choice


def attached(at=LOWEST):
    """Return an Attachment that is linked to this comrade and knows the others."""
    choice = choosing(str(ALL.index(at)))
    assert choice.next(FIND_S) == at
    choice.on_up(FIND_S)
    choice.known.update(FOUND)
    assert choice.is_meant(ALL)
    return choice


def dials(choice, count, now=60.0):
    """Let the next dials fail, and return their addresses and times."""
    found = []
    while len(found) < count:
        now = max(now, choice.due)
        address = choice.next(now)
        if address:
            found.append((address, now))
            choice.on_failed(now)
    return found


@pytest.mark.parametrize("wanted, first", [("", 0), ("1", 1), ("3", 0), ("7", 1)])
def test_a_ghost_dials_the_lowest_address_or_the_one_at_its_index(wanted, first):
    choice = choosing(wanted)
    assert choice.next(FIND_S - 0.1) == ""  # It waits for discovery first.
    assert choice.next(FIND_S) == ALL[first]


def test_a_ghost_dials_a_given_address_at_once_and_keeps_returning_to_it():
    choice = Attachment(SECOND, lambda: 0.5)
    choice.begin([], 0.0)
    assert choice.next(0.0) == SECOND
    choice.on_up(0.0)
    choice.known.update(ALL)
    choice.on_lost(60.0, may_be_there=True)
    assert [address for address, _ in dials(choice, 1)] == [SECOND]
    assert choice.next(63.0) == LOWEST
    choice.on_up(63.0)
    assert choice.next(70.0) == "" and choice.next(100.0) == SECOND
    choice.on_failed(100.0)
    assert choice.at == LOWEST


@pytest.mark.parametrize("at", ALL)
def test_a_ghost_redials_a_lost_clairvoyant_then_the_others_then_all_in_turn(at):
    choice = attached(at)
    choice.on_lost(60.0, may_be_there=True)
    rest = [address for address in ALL if address != at]
    made = dials(choice, 33)
    assert [address for address, _ in made] == [at, *rest, *ALL * 10]
    times = [now for _, now in made]
    assert times[2] - times[0] < 1
    assert max(b - a for a, b in zip(times, times[1:])) <= ROUND_S


def test_a_ghost_waits_before_it_redials_after_a_short_lived_link():
    choice = attached()
    choice.on_lost(FIND_S + 0.1, may_be_there=True)
    ((_, now),) = dials(choice, 1, FIND_S)
    assert now > FIND_S + 0.5
