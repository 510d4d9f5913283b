"""A map that an earlier release has run is resumed without converting a file twice."""

from contextlib import ExitStack

import pytest

from records.ways import Way
from tests.support.clusters.every_way import Caller
from tests.support.clusters.large_data import SMALL_LIMIT, library
from tests.support.clusters.user_cluster import user_cluster
from tests.support.versions.released_state import upgrade_machines
from tests.support.versions.releases import SINCE_1_5, V1_5, checkout, newest_in_ci


@pytest.mark.slow
@pytest.mark.parametrize("release", newest_in_ci(SINCE_1_5), ids="{0[0]}".format)
def test_its_log_and_its_own_results_are_no_changes(release):
    maps = """leoronic_map --resume bash convert.sh -- a b c >>night.log 2>&1
        leoronic_map --resume bash convert.sh -- ../d >>night.log 2>&1"""
    with ExitStack() as stack:
        starting = user_cluster(Way.LOCAL, checkout(release.commit), SMALL_LIMIT)
        ann = Caller(Way.LOCAL, stack.enter_context(starting), stack)
        files = library(ann.folder, ["a", "b", "c", "../d"])
        ann.check("echo 'echo x >>$1' >convert.sh\n" + maps)
        upgrade_machines(ann.node)
        ann.check(f"{maps}\necho >>convert.sh\n{maps}")
        for name, data in files.items():
            assert (ann.folder / name).read_bytes() == data + b"x\n"
        job = ann.node.rows()[0]["name"]
        report = ann.sh("leoronic_why " + job)[2]
        has_template = release is not V1_5
        shown = "command: bash convert.sh" + ("\n" if has_template else " a")
        assert shown in report, report
        assert "3 tasks: 3 done" in report and "ran for" in report
