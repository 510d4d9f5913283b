"""A long map is continued like a short one, but reads only the files of rows that run.

Here "long" begins at five values. With --no-copy the inputs stay in place.
"""

import json

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import Gate
from tests.support.helpers import copy_program
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
PORTIONS = "\nWHOLE_ROWS_MAX, FIRST_ROWS, PORTION_ROWS = 4, 2, 4\n"
FILES = "mkdir in out ../out; for n in {1..9}; do echo $n >in/$n; done\n"
NUMBERS = [str(number) for number in range(1, 10)]
SAME_SIZE_AND_TIME = "cp -p {0} ../old; echo 0 >{0}; touch -r ../old {0}"
plain = in_ways(Way.PLAIN)


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    program = copy_program(tmp_path_factory.mktemp("portions") / "program")
    with (program / "commands/inputs/portions.py").open("a") as file:
        file.write(PORTIONS)
    return program


def resume(line, option="--resume"):
    return f"leoronic_map --name job {option} {line} -- in/?\n"


@pytest.mark.parametrize(
    "way, copying, from_ghost",
    [
        (Way.PLAIN, "", False),
        (Way.LOCAL, "--no-copy", False),
        extra(Way.PLAIN, "--no-copy", True),
        extra(Way.FULL, "", False),
        extra(Way.DIRECTORY, "--no-copy", False),
    ],
)
def test_only_the_rows_that_run_are_sent(caller, copying, from_ghost):
    line = resume(f"{copying} 'echo {{#}} $(<{{}}) | tee out/{{/}}'")
    caller.check(FILES + line, from_ghost=from_ghost)
    for change, printed, sent in [
        (":", "", ()),
        (SAME_SIZE_AND_TIME.format("in/7"), "7 0\n", ["in/7"]),
        ("echo edited >out/4", "", ()),
        ("echo a >in/a", "10 a\n", ["in/a"]),
    ]:
        code, out, err = caller.sh(f"{change}; {line}", from_ghost=from_ghost)
        assert (code, out) == (0, printed), err
        lines = "".join(each for each in err.splitlines() if "sends" in each)
        assert [word for word in lines.replace(",", "").split() if "in/" in word] == [
            *sent
        ]


@plain
def test_what_all_tasks_share_makes_all_run_again(caller):
    line = resume("'sh s.sh {}'")
    caller.check(FILES + "echo 'cat $1; : $MODE' >s.sh; export MODE=a\n" + line)
    for change, why in ("echo >>s.sh", "s.sh changed"), ("MODE=b", "may differ"):
        code, out, err = caller.sh(f"export MODE=a; {change}\n{line}{line}")
        assert (code, out.split()) == (0, NUMBERS) and why in err, err


@in_ways(Way.LOCAL)
@pytest.mark.parametrize("folder", ["out", "../out"])
def test_a_missing_result_is_named_or_made_again(caller, folder):
    line = f"'tee {folder}/{{/}} <{{}}'"
    caller.check(FILES + resume(line))
    code, out, err = caller.sh(f"rm {folder}/8; {resume(line, '--skip-missing')}")
    assert (code, out) == (0, "") and f"{folder}/8 is no longer here" in err, err
    assert caller.check(resume(line) * 2) == "8\n"


@plain
def test_no_file_is_converted_twice(caller):
    line = resume("'sh s.sh {}'")
    caller.check(FILES + "echo 'echo x >>$1' >s.sh\n" + line)
    for change in ":", "echo 5 >in/5", "echo >>s.sh":
        code, _, err = caller.sh(f"{change}\n{line}")
        assert code == 0 and "has already replaced in/1" in err, err
        assert caller.check("cat in/?").split()[1::2] == ["x"] * 9


@plain
def test_a_change_that_is_only_in_the_log_of_a_database_is_seen(caller):
    line = resume("'sqlite3 {} \"select count(*) from t\"'")
    create = "pragma journal_mode = wal; create table t (a)"
    caller.check(f"mkdir in; for n in {{1..5}}; do sqlite3 in/$n '{create}'; done")
    assert caller.check(line).split() == ["0"] * 5
    insert = "sqlite3 in/5 '.dbconfig no_ckpt_on_close on' 'insert into t values (1)'"
    assert caller.check(f"{insert} >/dev/null; {line}") == "1\n"


@plain
def test_the_same_line_attaches_to_unfinished_tasks_and_adds_new_rows(caller):
    gate = Gate(caller)
    line = f"leoronic_map --name job '{gate.line}; cat {{}}' -- in/?"
    count = "leoronic_jobs --json | grep -q '\"tasks\": %d'"
    wait = f"& until {count}; do sleep 0.1; done; kill -INT $!; wait\n"
    more = "for n in {a..f}; do echo $n >in/$n; done\n"
    caller.sh(f"set -m; {FILES}{line}{wait % 9}{more}{line}{wait % 15}")
    gate.open()
    assert caller.check(line.replace("job", "job --resume") + " >&2") == ""
    assert caller.check("leoronic_get_output job").split() == [*NUMBERS, *"abcdef"]
    assert gate.starts == json.loads(caller.check("leoronic_jobs --json"))[0]["tasks"]


@plain
def test_a_file_that_all_tasks_write_is_no_change_even_if_the_user_edits_it(caller):
    line = resume("'echo {} >>last; cat {}'").replace("in/?", "in/*")
    caller.check(f"{FILES} for n in {{10..30}}; do echo $n >in/$n; done; {line}")
    code, out, err = caller.sh(line)
    assert (code, out) == (0, "") and "skipping 30 values" in err, err
    assert caller.check(f"echo edited >last; {line} cat last") == "edited\n"
