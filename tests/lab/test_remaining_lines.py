"""The lines that system/test_as_local.py has no time for."""

import pytest

from tests.support import as_local
from tests.support.distant_worker import distant_cluster

LINES = [line for line in as_local.ALL_LINES if line not in as_local.CI_AS_ROOT]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=103, views=True) as started:
        yield started


@pytest.mark.parametrize("line", LINES)
def test_a_line_has_the_local_result_in_roots_view(cluster, line):
    as_local.check_distant_line(line, cluster)


@pytest.mark.parametrize("way, line", list(as_local.cases(in_ci=False)))
def test_a_line_has_the_local_result_in_the_other_directory_view(caller, line):
    as_local.check_callers_line(line, caller)
