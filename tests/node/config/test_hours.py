"""Parsing of LEORONIC_HOURS."""

import pytest

from node.config.hours import parse_hours


def test_hours_are_times_of_day_and_whole_days():
    hours = parse_hours("22-7 sat sun")
    monday = [hours.contains(0, minute) for minute in (0, 419, 420, 1319, 1320)]
    assert monday == [True, True, False, False, True] and hours.contains(6, 720)
    assert parse_hours("Fri-Monday").days == {4, 5, 6, 0}
    assert parse_hours("12:30 - 13:15, 0-24").spans == ((750, 45), (0, 1440))
    for wrong in (",", "22", "7-7", "22-25", "9:60-10", "s", "sat-", "night", "1-2-3"):
        with pytest.raises(ValueError):
            parse_hours(wrong)
