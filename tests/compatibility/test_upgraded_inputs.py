"""A release's jobs that read in place continue after an upgrade, and after `update`."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from node.version import VERSION
from records.ways import Way
from tests.support.clusters.every_way import Caller
from tests.support.clusters.large_data import (
    IN_PLACE,
    SMALL_LIMIT,
    Gate,
    library,
    stored,
    sums,
)
from tests.support.clusters.user_cluster import user_cluster
from tests.support.helpers import copy_program
from tests.support.tiers import extra
from tests.support.versions.released_state import upgrade_machines
from tests.support.versions.releases import SINCE_1_5, checkout, newest_in_ci

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(400),
    pytest.mark.parametrize("way", [Way.FULL, extra(Way.PLAIN), extra(Way.LOCAL)]),
    pytest.mark.parametrize("release", newest_in_ci(SINCE_1_5), ids="{0[0]}".format),
]


@pytest.fixture
def ann(way, release):
    with ExitStack() as stack:
        starting = user_cluster(way, checkout(release.commit), SMALL_LIMIT)
        yield Caller(way, stack.enter_context(starting), stack)


def test_stored_jobs_read_their_files_and_pieces_and_can_be_resumed(ann):
    files = library(ann.folder)
    resume = "leoronic_map --resume --name over 'md5sum <{}' -- a b c"
    pieces = "--name pieces --pipepart lines --block 500K --header 'tail -n +2'"
    later = "leoronic_map --no-copy --no-wait --if 'worker:tag go'"
    ann.check(
        f"""seq 200000 >lines; {resume}
        {later} --name files 'md5sum <{{}} >{{}}.sum' -- a b c
        {later} {pieces}"""
    )
    assert not set(files.values()) & set(stored(ann.node))
    upgrade_machines(*{ann.node, ann.worker})
    ann.worker.call("leoronic_add_tag", "go")
    ann.check("leoronic_wait files pieces; cmp <(leoronic logs pieces) <(seq 2 200000)")
    assert ann.check("cat ?.sum") == sums(*files.values())
    assert ann.check("leoronic_map --resume " + pieces) == ""
    changed = library(ann.folder, "b")["b"]
    assert ann.check(resume) == sums(changed)


def test_a_map_that_replaces_its_inputs_outlasts_an_update(ann):
    files, gate = library(ann.folder, "abcd"), Gate(ann)
    line = f"{{ head -c 9; {gate.line}; cat; echo; }} <{{}} >{{}}.new; mv {{}}.new {{}}"
    script = f"leoronic_map --on {ann.worker.address} --at-most 2 '{line}' -- a b c d"
    new = copy_program(ann.home / "new")
    with ThreadPoolExecutor(1) as thread:
        mapped = thread.submit(ann.sh, script, timeout=200)
        try:
            gate.await_start()
            ann.node.call("leoronic_update", str(new), timeout=200)
        finally:
            gate.open()
        code, _, err = mapped.result()
    assert code == 0 and IN_PLACE in err, err
    assert {row["version"] for row in ann.node.members().values()} == {VERSION}
    found = {path.name: path.read_bytes() for path in ann.folder.iterdir()}
    assert found == {name: data + b"\n" for name, data in files.items()}
