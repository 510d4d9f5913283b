"""Which comrade a ghost goes to, and how soon (D12)."""

import pytest

from cluster.attachment import FIND_S, ROUND_S, Attachment

FOUND = ["10.0.0.10", "10.0.0.9", "10.0.0.2"]
LOWEST, SECOND, _ = ALL = ["10.0.0.2", "10.0.0.9", "10.0.0.10"]


def choosing(wanted=""):
    """Make a choice that has looked around."""
    choice = Attachment(wanted, lambda: 0.5)
    choice.begin([], 0.0)
    any(map(choice.find, FOUND))
    return choice


def attached(at=LOWEST):
    """Make a choice that has gone to this one, long ago, and knows the others."""
    choice = choosing(str(ALL.index(at)))
    assert choice.next(FIND_S) == at
    choice.on_up(FIND_S)
    choice.known.update(FOUND)
    assert choice.is_meant(ALL)
    return choice


def dials(choice, count, now=60.0):
    """Give the next dials, all of which come to nothing, and when they are."""
    found = []
    while len(found) < count:
        now = max(now, choice.due)
        address = choice.next(now)
        if address:
            found.append((address, now))
            choice.on_failed(now)
    return found


@pytest.mark.parametrize("wanted, first", [("", 0), ("1", 1), ("3", 0), ("7", 1)])
def test_it_goes_to_the_lowest_or_the_one_at_the_index_modulo_all(wanted, first):
    choice = choosing(wanted)
    assert choice.next(FIND_S - 0.1) == ""  # it looks around first
    assert choice.next(FIND_S) == ALL[first]


def test_it_goes_at_once_to_the_address_that_it_was_given_and_always_back_there():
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
def test_a_lost_clairvoyant_once_more_then_the_others_then_all_for_ever(at):
    choice = attached(at)
    choice.on_lost(60.0, may_be_there=True)
    rest = [address for address in ALL if address != at]
    made = dials(choice, 33)
    assert [address for address, _ in made] == [at, *rest, *ALL * 10]
    times = [now for _, now in made]
    assert times[2] - times[0] < 1
    assert max(b - a for a, b in zip(times, times[1:])) <= ROUND_S


def test_a_link_that_doesnt_hold_is_no_reason_to_dial_at_once():
    choice = attached()
    choice.on_lost(FIND_S + 0.1, may_be_there=True)
    ((_, now),) = dials(choice, 1, FIND_S)
    assert now > FIND_S + 0.5
