"""A map gives the result of a local loop, and runs where it should.

support/samples/differential.py has the rows and the comparison. For more combinations
of them: bash tests/run --differential 500
"""

import os
import shutil

import pytest

from tests.support.machines.bare_lan import CALLER, Setup, bare_lan
from tests.support.samples.differential import DIRECT, HELPER, ROWS, combined, compare

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1200)]  # with debootstrap

SEEDS = int(os.environ.get("LEORONIC_DIFFERENTIAL_SEEDS", "4"))
CASES = [
    *(pytest.param(row, id=name) for name, row in ROWS.items()),
    *(pytest.param(combined(seed), id=f"seed {seed}") for seed in range(SEEDS)),
]


@pytest.fixture(params=CASES)
def row(request):
    if "Rscript" in request.param.needs and not shutil.which("Rscript"):
        pytest.skip("needs Rscript")
    return request.param


@pytest.fixture(scope="class")
def lan(request):
    """Start the machines that the class names."""
    first, others = request.cls.FIRST, request.cls.OTHERS
    with bare_lan(*others, first=first, rate="", is_drained=False) as started:
        yield started


class TestWithHelpers:
    """One helper has views and one has none. Both have only Debian 11's Python."""

    FIRST = CALLER
    OTHERS = Setup(), Setup(has_views=False)

    def test_a_row_gives_the_local_result_where_it_may_run(self, lan, row):
        machine = lan.workers[0] if row.where is HELPER else lan.first
        places = compare(lan.first, row, occupies_home=True)
        assert places == {(machine.name, row.where is DIRECT)}

    def test_direct_keeps_a_job_from_the_helpers(self, lan):
        row = ROWS["a file above"]._replace(options="--direct")
        places = compare(lan.first, row, occupies_home=True)
        assert places == {(lan.first.name, True)}

    def test_with_any_programs_the_helper_without_views_takes_part(self, lan):
        with_views, without = lan.workers
        lan.first.call("leoronic_drain", with_views.address)
        try:
            row = ROWS["tools"]._replace(options="--programs any")
            places = compare(lan.first, row, occupies_home=True)
        finally:
            lan.first.call("leoronic_undrain", with_views.address)
        assert places == {(without.name, False)}


class TestAloneWithoutViews:
    """The caller is like Ubuntu 24.04 before its fix."""

    FIRST = CALLER._replace(has_views=False)
    OTHERS = ()

    def test_a_row_gives_the_local_result_in_a_copy_or_directly(self, lan, row):
        places = compare(lan.first, row, occupies_home=False)
        assert places == {(lan.first.name, row.is_direct_without_views)}
