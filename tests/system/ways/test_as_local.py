"""Ordinary command lines give the same result locally and in every way.

support/samples/as_local.py has the comparison. lab/bare_machines/test_views.py runs the
same lines on machines that have only Python.
"""

import pytest

from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.every_way import EVERY_WAY, tier_for
from tests.support.samples import as_local
from tests.support.tiers import extra, slow

# Neighbouring lines are variants of one kind.
IN_CI = {*as_local.AS_LOCAL[::3], *as_local.OWN_FILES[::2]}
CASES = [
    pytest.param(
        way,
        line,
        id=f"{way.value}: {line}",
        marks=tier_for(way) if line in IN_CI else pytest.mark.extra,
    )
    for way in EVERY_WAY
    for line in as_local.ALL_LINES
    if as_local.can_run(way, line)
]
AMONG_MANY = [
    pytest.param(
        *case.values,
        id=case.id,
        marks=pytest.mark.extra if n % 41 else pytest.mark.slow,
    )
    for n, case in enumerate(CASES)
]
# Root mounts views without a user namespace.
AS_ROOT = [
    extra(line) if number % 60 else slow(line)
    for number, line in enumerate(as_local.ALL_LINES)
]


@pytest.fixture(scope="module")
def cluster_of_root(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=103, views=True) as started:
        yield started


@pytest.mark.parametrize("way, line", CASES)
def test_a_line_has_the_same_result_as_in_a_local_bash(caller, line):
    as_local.check_callers_line(line, caller)


@pytest.mark.parametrize("way, line", AMONG_MANY)
def test_a_line_has_that_result_among_many_short_tasks(caller, line):
    as_local.check_callers_line(line, caller, as_local.AMONG_MANY)


@pytest.mark.parametrize("line", AS_ROOT)
def test_a_line_has_the_local_result_in_roots_view(cluster_of_root, line):
    as_local.check_distant_line(line, cluster_of_root)
