"""The lines for which system/test_as_local.py has no time, on the same clusters."""

import pytest

from tests.support import as_local
from tests.support.distant_worker import distant_cluster

WITHOUT_VIEWS = [x for x in as_local.IN_DIRECTORY if x not in as_local.CI_WITHOUT_VIEWS]
WITH_VIEWS = [x for x in as_local.ALL_LINES if x not in as_local.CI_WITH_VIEWS]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=101) as started:
        yield started


@pytest.fixture(scope="module")
def cluster_with_views(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=103, views=True) as started:
        yield started


@pytest.mark.parametrize("line", WITHOUT_VIEWS)
def test_a_line_has_the_local_result_on_a_distant_node(cluster, line):
    as_local.check_distant_line(line, cluster)


@pytest.mark.parametrize("line", WITH_VIEWS)
def test_a_line_has_the_local_result_in_a_distant_nodes_view(cluster_with_views, line):
    as_local.check_distant_line(line, cluster_with_views)
