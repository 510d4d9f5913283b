"""Cold ghosts get a program from each other, and not through their clairvoyant."""

import pytest

from tests.support import requires
from tests.support.machines.bare_lan import Setup, bare_lan

GHOSTS = 3


@pytest.mark.parametrize("are_apart", [pytest.param(False, marks=pytest.mark.ci), True])
def test_a_program_spreads_among_ghosts(are_apart):
    requires.programs("convert")
    with bare_lan(*[Setup(is_ghost=True)] * GHOSTS) as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        if are_apart:
            lan.keep_workers_apart()
        line = "leoronic_map -c 2 'convert rose: {}.ppm' -- 1 2 3"
        sums = laptop.check(f"{line}; convert rose: 0.ppm; md5sum *", folder)
        assert sums.split()[::2] == [sums.split()[0]] * (1 + GHOSTS)
        sizes = sorted(each.received_bytes() for each in lan.workers)
        assert sizes[-2] > sizes[-1] / 2  # At least two have had a task.
        assert (laptop.received_bytes() > sizes[-1] / 2) == are_apart
