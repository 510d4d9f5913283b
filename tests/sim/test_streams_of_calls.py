"""Calls that come a few at a time, as from make -j, are placed like one long job."""

import pytest

from records.record import State
from tests.sim.homes import Home
from tests.sim.test_placement import is_over, submit


def build_s(home, count, jobs):
    began, counts = home.t, home.node("a").queue.counts
    for number in range(count):
        command = f"1 0 {chr(97 + number % 26)}{chr(97 + number // 26)}.c"
        submit(home, home.tasks(1, command, name="", usage="ab"))
        assert home.until(
            lambda: counts[State.WAITING] + counts[State.RUNNING] < jobs, 100, 0.01
        )
    assert home.until(lambda: is_over(home), 100, 0.01)
    return home.t - began


@pytest.mark.medium
def test_cold_slow_machines_join_although_few_calls_wait():
    assert build_s(Home(b=2, c=2), 60, jobs=4) < 60 / 1.5


@pytest.mark.medium
def test_calls_in_a_row_stay_on_a_faster_laptop():
    assert build_s(Home(b=2), 10, jobs=1) < 11
