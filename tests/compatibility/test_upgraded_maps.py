"""The map of an earlier release converts no file twice, and removes none unasked."""

from contextlib import ExitStack

import pytest

from records.ways import Way
from tests.support.clusters.every_way import Caller
from tests.support.clusters.large_data import SMALL_LIMIT, library
from tests.support.clusters.nodes import Member
from tests.support.clusters.user_cluster import user_cluster
from tests.support.versions.released_state import upgrade, upgrade_machines
from tests.support.versions.releases import (
    SINCE_1_5,
    V1_5,
    V1_6,
    checkout,
    newest_in_ci,
)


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
        assert "3 tasks: 3 done" in report and "lasted" in report


@pytest.mark.slow
def test_its_successes_become_receipts_that_outlast_clean():
    maps = """(cd ../raw; leoronic_map --resume 'sed -i s/x/xx/ {}; echo {}' -- *)
        leoronic_map --resume 'sh s.sh {} >{}.out; echo {}' -- a b c d
        leoronic_map --resume 'cp {} ../out/{}; echo out/{}' -- a b c d
        leoronic_map --resume 'echo quiet {}' -- 1\n"""
    setup = """set -e; mkdir ../raw ../out; echo x | tee ../raw/p >../raw/q
        touch a b c d; echo 'cat $1' >s.sh\n"""
    with Member(program=checkout(V1_6.commit)) as node:
        work = node.top / "project" / "work"
        work.mkdir(parents=True)

        def printed(script):
            code, out, err = node.sh("set -e\n" + script, cwd=work)
            assert code == 0, err.decode()
            return out.decode().splitlines()

        assert len(printed(setup + maps)) == 11
        printed("sleep 0.1; echo new >a; echo edit | tee c.out >../out/c")
        upgrade(node)
        changes = "leoronic_clean; mv ../raw/p ../raw/r; rm b.out ../out/d\n"
        assert printed(changes + maps) == ["a", "b", "out/a", "out/c", "out/d"]
        assert printed(maps + "cat ../raw/* c.out ../out/c.~1~") == [
            *("xx", "xx", "edit", "edit")
        ]
        assert printed(f"echo >>s.sh; {maps}cat c.out.~1~") == [*"abcd", "edit"]


@pytest.mark.slow
def test_a_stored_task_removes_files_directly_only_with_mirror():
    """Without views, a line that prints its directory has to run directly."""
    line = "--name {0} 'pwd; rm {{}}' -- {0}".format
    with Member(program=checkout(V1_6.commit), env={"LEORONIC_VIEW": "off"}) as node:
        work = node.top / "work"
        work.mkdir()
        script = f"""set -e; touch kept gone; leoronic_drain
            leoronic_map --no-wait {line("kept")}
            leoronic_map --no-wait --mirror {line("gone")}"""
        assert node.sh(script, cwd=work)[0] == 0
        upgrade(node)
        assert node.sh("leoronic_wait gone", cwd=work)[0] == 0
        for script in "leoronic_wait kept", "leoronic_wait $(leoronic_retry kept)":
            code, _, err = node.sh(script, cwd=work)
            assert code == 1 and b"was added before version 2.0" in err, err
            assert [path.name for path in work.iterdir()] == ["kept"]
        code, out, err = node.sh(f"leoronic_map --resume {line('kept')}", cwd=work)
        assert (code, out.decode()) == (0, f"{work}\n"), err
        assert not list(work.iterdir())
