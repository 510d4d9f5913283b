"""Ordinary command lines give the same result locally and in every way.

support/as_local.py has the comparison. lab/test_views.py runs the same lines on
machines that have only Python.
"""

import pytest

from records.ways import Way
from tests.support import as_local
from tests.support.distant_worker import distant_cluster

QUICK = as_local.AS_LOCAL[::6]


CASES = [
    pytest.param(
        way,
        line,
        id=f"{way.value}: {line}",
        marks=() if way is Way.PLAIN and line in QUICK else pytest.mark.slow,
    )
    for way, line in as_local.cases(in_ci=True)
]


@pytest.fixture(scope="module")
def cluster_of_root(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=103, views=True) as started:
        yield started


def test_there_are_enough_cases():
    assert len(set(as_local.AS_LOCAL)) >= 80
    assert len(set(as_local.OWN_FILES)) >= 70


@pytest.mark.parametrize("way, line", CASES)
def test_a_line_has_the_same_result_as_in_a_local_bash(caller, line):
    as_local.check_callers_line(line, caller)


@pytest.mark.slow
@pytest.mark.parametrize("line", as_local.CI_AS_ROOT)
def test_a_line_has_the_local_result_in_roots_view(cluster_of_root, line):
    as_local.check_distant_line(line, cluster_of_root)
