"""Ordinary command lines give the same result locally and on a distant node.

The node cannot see the directory, except through a view. support/as_local.py has the
comparison, and lab/test_remaining_lines.py runs the lines that are left out here.
"""

import pytest

from tests.support import as_local
from tests.support.distant_worker import distant_cluster
from tests.support.tiers import slow_except

QUICK = as_local.AS_LOCAL[::6]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=101) as started:
        yield started


@pytest.fixture(scope="module")
def cluster_with_views(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=103, views=True) as started:
        yield started


def test_there_are_enough_cases():
    assert len(set(as_local.AS_LOCAL)) >= 80
    assert len(set(as_local.OWN_FILES)) >= 70


@pytest.mark.parametrize("line", slow_except(as_local.CI_WITHOUT_VIEWS, *QUICK))
def test_a_line_has_the_same_result_on_a_node_as_in_a_local_bash(cluster, line):
    as_local.check_distant_line(line, cluster)


@pytest.mark.slow
@pytest.mark.parametrize("line", as_local.CI_WITH_VIEWS)
def test_a_line_has_the_same_result_in_a_view_as_in_a_local_bash(
    cluster_with_views, line
):
    as_local.check_distant_line(line, cluster_with_views)
