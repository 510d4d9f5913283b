"""What users of other tools type either works, or is answered with what to type."""

import re
import shlex
import subprocess

import pytest

from commands.adding.foreign_options import advice_on_options
from commands.bash.placeholders import Fields, Template
from commands.inputs.slurm_scripts import ignored_directives
from commands.manual import help as manual
from commands.manual import other_tools_page
from commands.port import other_tools
from commands.port.errors import UsageError
from leoronic.shared.task_options import TASK_OPTIONS
from node.advice import in_message
from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import CHECKOUT

REFUSED = {
    "map -j 50%": "write --jobs 2",
    "map -P-1": "write --jobs 3",
    "map -j 200%": "leave it out",
    "map -j x": "whole number",
    "run -j4": "leoronic_map",
    "map -I ''": "-I {}",
    "map -I% echo {} %": "{} is a placeholder",
    "map -a f echo -- a": "only one",
    "map -a f --csv g": "only one",
    "map -a f --pipepart": "missing",
    "map -a f --pipepart g": "--pipepart FILE",
    "map -n2 -I{} echo {} -- a": "Leave out -I or -n",
    "map -n 0": "# {}",
    "map -n0": "# {}",
    "map -rn0": "write -0",
    "map -i{}": "not needed",
    "map -X": "--max-args",
    "map -m": "--max-args",
    "map -N0": "# {}",
    "map --pipe": "--pipepart FILE",
    "map --pipepart -a f --recstart '>'": "--record-start",
    "map --colsep ,": "--separator",
    "map --joblog log": "not needed",
    "map --halt now,fail=1": "--halt alone",
    "map --halt=soon,fail=20%": "--halt alone",
    "map --halt now,success=1": "! COMMAND",
    "map -S old1,old2": "--on NODE",
    "map --block 1M": "--pipepart",
    "map --onall": "--everywhere",
    "map --everywhere": "leoronic_run",
    "map -N2 echo {1} {2} :::": "only 1 value",
    "map -N2 echo ::: 1 :::": "one list",
    r"map -N2 'echo \\{2}' :::": "only 1 value",
    "map -N2 grep -E x{2} -- a": "a count for the program",
    "map -d ,": "tr , '\\n'",
    r"map --colsep '\t'": r"--separator '\t'",
    "map :::": "bash -c {}",
    "run --all": "--everywhere",
    "run --mem=2G": "-m 2G",
    "run --mem 4000": "-m 4000M",
    "map --delay 100ms": "sleep T;",
    "add -J all": "--name NAME",
    "map --pipepart f --recstart '>'": "--record-start '>'",
    "add_task --timeout 5 sleep": "leoronic_add --timeout 5 sleep true",
    "run -n 4": "-c 4",
    "add --array=1-5:2,9%2": "job.sh' -- {1..5..2} 9",
    "add --time 1:00:00": "--timeout",
    "run --on all": "--everywhere",
    "run --on old2,old3": "add_tag",
    "run --on old[2-3]": "add_tag",
}


@pytest.mark.parametrize("line", REFUSED)
def test_the_error_names_the_counterpart(line):
    comrade = OfflineComrade()
    comrade.settle()
    answer = comrade.ask(*shlex.split(line), "true")
    assert answer.code == 2 and not comrade.core.queue.records.live
    assert REFUSED[line] in "".join(answer.err)


def test_r_does_not_take_a_commands_last_dashes_for_an_empty_list():
    answer = OfflineComrade().ask(*"map -r rm --".split())
    assert answer.code == 2 and "no values follow" in answer.err[0]


def test_halt_is_refused_for_more_tasks_than_the_queue_remembers():
    comrade = OfflineComrade()
    comrade.core.queue.keep = 2
    answer = comrade.ask(*"map --halt true -- 1 2 3".split())
    assert answer.code == 2 and "--max-args" in answer.err[0]


def test_all_foreign_options_are_named_at_once_and_none_of_the_commands():
    words = "-L 4 -k --shuf --name -X --joblog=log make -L4".split()
    named = [text.split()[1] for text in advice_on_options("map", words)]
    assert named == ["-L", "--shuf", "--joblog"]
    assert len(advice_on_options("map", "--shuf --nonall -S a,b date".split())) == 1


@pytest.mark.parametrize(
    "option, command, printed",
    [
        (["--tagstring", "{}"], r"printf '1\n2\n%.0s'", "a &|\t1\na &|\t2\n"),
        (["--colsep", " "], "printf %s.", "a.&|."),
    ],
)
def test_advised_lines_do_what_the_option_did(option, command, printed):
    advised = re.search("'(.*)'$", advice_on_options("map", option)[0])[1]
    line = Template(advised.replace("COMMAND", command), Fields()).fill(1, ["a &|"])
    assert subprocess.check_output(["bash", "-c", line], text=True) == printed


@pytest.mark.parametrize("verb", ["run", "map", "add", "submit"])
def test_no_option_of_every_verb_is_taken_for_another_tools(verb):
    for option in TASK_OPTIONS:
        for spelling in option.spellings if "submit" in option.takers else ():
            for value in ("2", "1.5G", "10m") if option.metavar else ("{}", "7z"):
                assert not list(advice_on_options(verb, [spelling, value, "true"]))


@pytest.mark.parametrize(
    "line, commands",
    [
        ("-k --keep-order --bar --eta --progress --will-cite echo ::: a", ["echo a"]),
        ("-N2 mv {2} {1.} -- a.x b c.x d", ["mv b a", "mv d c"]),
        ("-N2 grep -E [x]{2} -- a b", ["grep -E '[x]{2}' a b"]),
        ("-N2 \"echo x''{2}\" -- a b", ["echo x''b"]),
        ("-N1 'cat >{}' -- a", ["cat >a"]),
        ("'date # {}' -- a", ["date # {}"]),
        ("-n2 echo -- a b c", ["echo a b", "echo c"]),
        ("-c 1 -krn 2 --name n1 echo -- a b c", ["echo a b", "echo c"]),
        ("--env n1=n1 --max-procs=2 echo -- a b", ["echo a", "echo b"]),
        ("-n 7z -- a", ["7z a"]),
        ("head -n1 -- a", ["head -n1 a"]),
        ("-I{} mv {} {}.x -- a", ["mv a a.x"]),
        ("-I @ 'mv @ @.x' -- a", ["mv a a.x"]),
        ("-I{} rm -- {} -- a", ["rm -- a"]),
        ("-I X cat X -- aX", ["cat aX"]),
        ("-I{} 'cat {}' -- a{}", ["cat 'a{}'"]),
        ("-I{} date -- a", ["date # {}"]),
    ],
)
def test_lines_of_gnu_parallel_that_work(line, commands):
    answer = OfflineComrade().ask("map", "--dry-run", "--no-send", *shlex.split(line))
    assert (answer.code, answer.lines) == (0, commands), answer.err


@pytest.mark.parametrize(
    "options, limit",
    [
        ("-j2", 2),
        ("-0P 4", 4),
        ("--jobs=3", 3),
        ("-j0", 0),
        ("--at-most 5 -j 0", 0),
        ("-j 2 --at-most 5", 5),
    ],
)
def test_j_limits_the_whole_job_and_says_so(options, limit):
    comrade = OfflineComrade()
    words = *options.split(), "--no-send", "--no-wait", "true", "--", "a"
    answer = comrade.ask("map", *words)
    assert [record.needs.at_most for record in comrade.records()] == [limit]
    is_said = "whole cluster" in "".join(answer.err)
    assert is_said == (limit in (2, 3, 4)) == ("second copies" in "".join(answer.err))


@pytest.mark.parametrize(
    "line, is_refused",
    [
        ("cat {} '|' wc", True),
        ("gzip -c {} '>'{}.gz", True),
        ("echo {}';' date", True),
        ("ls '$HOME'/{}", True),
        ("grep -c '>' {}", False),
        ("find {} -exec true ';'", False),
        ("'cat {} | wc'", False),
    ],
)
def test_syntax_that_only_gnu_parallel_would_give_to_bash_is_refused(line, is_refused):
    words = "map", "--dry-run", "--no-send", *shlex.split(line), ":::", "|"
    answer = OfflineComrade().ask(*words)
    assert answer.code == (2 if is_refused else 0)
    assert ("single quotes" in "".join(answer.err)) == is_refused


def test_all_advice_is_spelled_as_the_user_types():
    for row in other_tools.COUNTERPARTS:
        lead = "did you mean: " if row.topic is other_tools.Topic.VERB else "x; "
        assert "leoronic_" not in in_message(lead + row.advice_for(), "leoronic ")


@pytest.mark.parametrize(
    "word, advice",
    [
        ("submit", "leoronic_add"),
        ("follow", "leoronic_logs --follow"),
        ("history", "leoronic_jobs --all"),
        ("sinfo", "leoronic_nodes"),
        ("parallel", "leoronic_map"),
        ("gzip", "leoronic_map"),
        ("install", "leoronic --install"),
        ("sprio", "leoronic_help"),
        ("harvest", "leoronic_help"),
    ],
)
def test_an_unknown_verb_gets_the_one_that_does_it_or_no_guess(word, advice):
    with pytest.raises(UsageError, match=advice + "$"):
        manual._answer(["--unknown", word])


def test_the_page_is_up_to_date_and_advises_only_what_exists():
    page = (CHECKOUT / "docs/reference/other-tools.md").read_text().splitlines()
    assert page == list(other_tools_page.as_markdown()), page[0]
    assert max(map(len, other_tools_page.as_text("leoronic ", 79))) < 80
    advice = " ".join(row.advice for row in other_tools.COUNTERPARTS)
    ours = {option.spelling for option in TASK_OPTIONS}
    assert set(re.findall(r"`(-[\w-]+)", advice)) <= ours


def test_the_help_of_map_has_the_common_options():
    text = OfflineComrade().ask("map", "--help").out.decode()
    assert all(f"\n{name} " in text for name in ("--at-most", "-m", "--dry-run"))


def test_directives_are_translated_unless_the_line_sees_to_them():
    texts = {"j": "#SBATCH -a 0-9:3,20%2\n#SBATCH -c4\n#SBATCH --x\n##SBATCH --mem=1G"}
    cores, unknown, array = ignored_directives("bash j", texts)
    assert cores.endswith("-c 4") and unknown.endswith("is ignored")
    assert array.endswith("bash j' -- {0..9..3} 20")
    assert not ignored_directives("sbatch j", texts)


@in_ways(Way.FULL)
def test_slips_in_a_real_shell(caller):
    (caller.folder / "job.sh").write_text(
        "#SBATCH --array=2-3\necho $SLURM_ARRAY_TASK_ID"
    )
    assert "bash job.sh" in caller.sh("leoronic add job.sh")[2]
    advice = re.search("type: (.*)", caller.sh("leoronic run bash job.sh")[2])[1]
    code, out, err = caller.sh(advice)
    assert (code, out) == (0, "2\n3\n") and "SBATCH" not in err

    code, _, err = caller.sh("leoronic map echo {} >{}.gz -- a")
    assert code == 0 and "outside the quotes" in err
    assert caller.sh("leoronic map echo {} >all.gz -- a") == (0, "", "")

    advice = re.search(
        "write: ('.*?')", caller.sh("leoronic map --results out echo -- a")[2]
    )
    caller.check(f"leoronic map {advice[1].replace('COMMAND', 'echo')} -- a b")
    assert caller.check("cat out/*") == "a\nb\n"

    here, there = caller.node.address, caller.worker.address
    code, _, err = caller.sh(f"leoronic run --on {here} --on {there} true")
    assert code == 2 and "add_tag" in err
    caller.check(f"leoronic add --on old9 true; leoronic add --on {here} --on gpu true")
