"""Tasks that share a view see nothing of each other.

Ranges are longer here than in a release, so that a busy machine forms them too.
"""

import os
from collections import Counter

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import copy_program
from tests.system.scheduling.test_short_tasks import COUNT, NUMBERS, ODD, run_map

pytestmark = [pytest.mark.slow, in_ways(Way.FULL, Way.LOCAL)]


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    program = copy_program(tmp_path_factory.mktemp("patient") / "leoronic")
    with (program / "records/record.py").open("a") as file:
        file.write("\nRANGE_S = 20.0\n")
    return program


def test_tasks_share_a_mount_and_see_no_trace_of_each_other(caller):
    caller.check("mkdir out; echo old >out/in; touch -d @5 out")
    line = "echo $LEORONIC_VIEW_ROOT $(ls -A . out) $(stat -c %Y out); "
    line += "touch {} out/{}; mkdir d{}"
    code, lines, err = run_map(caller, line, line)
    roots, seen = zip(*(each.split(" ", 1) for each in lines))
    assert (code, set(seen)) == (0, {".: out out: in 5"}), err
    assert max(Counter(roots).values()) >= 4


@pytest.mark.parametrize(
    "change",
    [
        "echo new >>a; echo new >>d/b",
        "rm a; mv d e",
        "chmod 700 d .",
        "rm -r d; mkdir d; ln -s a l",
    ],
)
def test_no_task_sees_what_a_sibling_has_done_to_the_inputs(caller, change):
    caller.check("mkdir d; echo a >a; echo b >d/b; cp -a . ../local")
    line = "echo $(cat a d/b; stat -c %a . d; ls)"
    code, lines, err = run_map(caller, line, change, "--mirror")
    assert (code, lines) == (0, ["a b 755 755 a d"] * (COUNT - 1)), err
    caller.check(f"(cd ../local; {change}); diff -r . ../local >&2")


def test_code_can_rename_a_folder_that_was_sent_whole(caller):
    caller.check("mkdir d; seq 300 | split -l 1 - d/")
    odd = """perl -e 'rename "d", "e"'"""  # It would ignore a failure.
    assert run_map(caller, ":", odd, "--send d")[0] == 0
    assert len(os.listdir(caller.folder / "e")) == 300


def test_only_the_task_that_lacked_something_is_void(caller):
    log = caller.shared / "log"
    caller.check("echo old >.unsent")
    worker = caller.worker.address
    line = f"echo {{}} >>{log}; [ {{}} != {ODD} ] || cat $(echo tnesnu. | rev)"
    code, _, err = caller.sh(
        f"leoronic_drain {worker}; leoronic_map --no-wait --name j '{line}' -- "
        f"{{1..{COUNT}}}; echo new >.unsent; leoronic_undrain {worker}; leoronic_wait j"
    )
    assert code == 1 and ".unsent has changed since the task was added" in err
    assert list(caller.node.states().values()).count("failed") == 1
    assert sorted(log.read_text().split(), key=int) == NUMBERS
