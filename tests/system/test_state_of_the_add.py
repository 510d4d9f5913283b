"""A task sees its directory as it was at the add, however large that is, or fails."""

import pytest

from records.ways import Way
from tests.support.every_way import VIEWS, in_ways

pytestmark = pytest.mark.slow


def added_before(caller, line, change):
    """Return a script that changes something between the add and the run."""
    node = caller.worker.address
    return (
        f"leoronic_drain {node} >&2; id=$(leoronic_add '{line}'); {change}\n"
        f"leoronic_undrain {node} >&2; leoronic_wait $id && leoronic_get_output $id\n"
    )


@in_ways(*VIEWS)
@pytest.mark.parametrize("place", ["touch {1..5100}.jpg", "export HOME=$PWD"])
def test_a_file_that_was_removed_after_the_add_is_named(caller, place):
    caller.check("echo 'cat z/.rate || echo default' >s.sh")
    for removed in ("z/.rate", "z"):
        script = f"{place}; mkdir -p z; echo 9 >z/.rate\n"
        code, _, err = caller.sh(
            script + added_before(caller, "sh s.sh", "rm -r " + removed)
        )
        assert code == 1 and "z/.rate has changed since the task was added" in err


@pytest.mark.parametrize("place", ["touch {1..5100}.jpg", "export HOME=$PWD"])
def test_a_file_that_came_after_the_add_is_absent(caller, place):
    script = f"{place}; mkdir notes; echo a | tee notes/a >notes/b\n"
    change = "echo c >notes/c; mkdir notes/d; rm notes/b"
    script += added_before(caller, "tar czf b.tgz notes", change)
    assert caller.check(script + "tar tf b.tgz | sort") == "notes/\nnotes/a\nnotes/b\n"


@in_ways(Way.FULL, Way.LOCAL)
@pytest.mark.parametrize("line", ["tool {}", "sh s.sh {}"])
def test_a_program_that_is_replaced_during_a_map_is_named(caller, line):
    script = f"""
        mkdir ../bin; PATH=${{PWD%/*}}/bin:$PATH; echo 'tool $1' >s.sh
        version() {{
            printf '#!/bin/sh\\necho %s\\n' $1 >../t; chmod +x ../t; mv ../t ../bin/tool
        }}
        version 1; leoronic_map '{line}' -- 1 2
        leoronic_map --no-wait --name job '{line}' -- 1 2; version 2; leoronic_wait job
    """
    code, _, err = caller.sh(script)
    assert code == 0 and err.count("changed after") == 1
    assert "bin/tool changed after job was added" in err


@pytest.mark.extra
@in_ways(*VIEWS)
def test_a_folder_that_is_listed_by_names_alone_is_as_at_the_add(caller):
    caller.check("seq 32000 | xargs touch; echo a >9998; ln -s 9998 link; mkdir sub")
    caller.check("echo 'cat link n$()ew; ls | cksum' >s.sh")
    caller.check("echo 'find . ! -empty ! -type d | sort' >>s.sh")
    expected = caller.check("sh s.sh")
    assert caller.check(added_before(caller, "sh s.sh", "echo b >new")) == expected
    for change in ("echo b >9998", "rm 9998"):
        code, _, err = caller.sh(added_before(caller, "sh s.sh", change))
        assert code == 1 and "9998 has changed since the task was added" in err
