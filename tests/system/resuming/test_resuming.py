"""--resume notices changes outside the directory, wherever the tasks have run.

Without a full view, another machine gets such a task only for a path that it has too.
"""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import Gate
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
SETUP = """
mkdir ../raw ../bin ../out; export PATH=${PWD%/*}/bin:$PATH
echo a >../raw/1; echo b >../raw/2; echo p >../p.ini
printf '#!/bin/sh\\ncat ../p.ini\\n' >../bin/mine; chmod +x ../bin/mine
echo 'cat ../raw/$1' >s.sh; echo ../p.ini >list
"""
# A line, a change, and the last word that it then prints.
CHANGES = {
    "value": ("cat -- ../raw/*", "echo c >../raw/2", "c"),
    "shared": ("'cat ../p.ini; : {}' -- 1", "echo q >../p.ini", "q"),
    "program": ("mine -- 1", "echo 'echo new' >>../bin/mine", "new"),
    "read by program": ("mine -- 1", "echo q >../p.ini", "q"),
    "folder in code": ("sh s.sh -- 1 2", "echo c >../raw/2", "c"),
    "new match": ("'cat ../raw/*; : {}' -- 1", "echo c >../raw/3", "c"),
    "removed": ("'cat ../raw/*; : {}' -- 1", "rm ../raw/2", "a"),
    "listed": ("'xargs cat <list; : {}' -- 1", "echo q >../p.ini", "q"),
    "older file": ("cat -- ../raw/1", "ln -sf ../bin/mine ../raw/1", "../p.ini"),
    "home": ("'cat \"$HOME/TOP/raw/{}\"' -- 1", "echo c >../raw/1", "c"),
    "after cd": ("'cd ../raw && cat {}' -- 1", "echo c >../raw/1", "c"),
}


@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize("case", CHANGES)
def test_a_changed_input_makes_its_value_run_again(caller, case):
    line, change, expected = CHANGES[case]
    resume = f"leoronic_map --resume {line}; echo =\n".replace("TOP", caller.top.name)
    out = caller.check(f"{SETUP}{resume * 2}{change}\n{resume * 2}")
    first, second, third, fourth, _ = map(str.split, out.split("="))
    assert first and (second, third[-1:]) == ([], [expected])
    assert fourth == []


def test_a_change_in_a_folder_that_all_machines_share_is_noticed(caller):
    common = caller.common_folder()
    for name in "12":
        (common / name).write_text(name)
    resume = f"leoronic_map --resume cat -- {common}/[12]"
    assert caller.check(f"{resume}; {resume}") == "12"
    (common / "2").write_text("new")
    code, out, err = caller.sh(resume)
    assert (code, out) == (0, "new") and "/2 changed" in err, err


def test_old_files_that_arrive_in_a_moved_folder_are_noticed(caller):
    resume = 'leoronic_map --resume "cat $S/in/*/f; : {}" -- 1\n'
    script = f"S={caller.common_folder()}; mkdir -p $S/in/a $S/b\n"
    script += "echo a >$S/in/a/f; echo b >$S/b/f\n"
    script += resume * 2 + "mv $S/b $S/in\n" + resume * 2
    assert caller.check(script).split() == ["a", "a", "b"]


@in_ways(Way.LOCAL)
@pytest.mark.parametrize(
    "line",
    [
        "cp ../raw/{} ../out/{}",
        "cp -t ../out ../raw/{}",
        "gzip ../raw/{}",
        "echo >>../p.ini",
        "echo >>list",
        "echo | tee -a ../p.ini",
        "sed -i s/^/x/ ../raw/{}",
    ],
)
def test_what_the_job_wrote_itself_is_no_change(caller, line):
    resume = f"leoronic_map --resume '{line}; echo {{}}' -- 1 2\n"
    code, out, err = caller.sh(SETUP + resume * 2)
    assert (code, out.split()) == (0, ["1", "2"]), err
    assert "changed while the earlier tasks ran" not in err


@in_ways(Way.LOCAL)
def test_an_edit_straight_after_a_map_is_not_taken_for_its_output(caller):
    script = "for i in {1..10}; do echo $i >../p; "
    script += "leoronic_map --resume cat -- ../p; done"
    assert caller.check(script).split() == list(map(str, range(1, 11)))


@in_ways(Way.LOCAL)
def test_the_last_write_of_a_short_task_lies_within_its_run(caller):
    resume = "leoronic_map --resume 'cp -vt ../out' -- {1..100} | wc -l\n"
    script = "mkdir ../out; touch {1..100}\n" + resume * 2
    assert caller.check(script).split() == ["100", "0"]


@in_ways(Way.FULL)
def test_a_map_from_a_ghost_tells_results_from_changes(caller):
    resume = "leoronic_map --resume 'cp -t ../out ../raw/{}; ls ../raw' -- 1\n"
    script = SETUP + resume * 2 + "rm ../raw/2 ../out/1\n" + resume
    assert caller.check(script, from_ghost=True).split() == ["1", "2", "1"]


@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize(
    "line, change",
    [
        ("cat ../raw/*", "echo c >../raw/3"),
        ("ls ../raw", "mv ../p.ini ../raw/3"),
        ("sh all.sh", "echo c >../raw/3"),
        ("ls ../raw/*", "rm ../raw/2"),
    ],
)
def test_a_change_during_the_job_is_named(caller, line, change):
    gate = Gate(caller)
    resume = f"leoronic_map --resume --name job %s '{line}; {gate.line}; : {{}}' -- a"
    caller.check(f"{SETUP}echo 'cat ../raw/*' >all.sh\n{resume % '--no-wait'}")
    gate.await_start()
    caller.check(change)
    gate.open()
    code, _, err = caller.sh("leoronic_wait job; " + resume % "")
    assert code == 0 and change.split()[-1].lstrip(">") in err, err


@pytest.mark.parametrize("way", [Way.FULL, extra(Way.DIRECTORY), extra(Way.PLAIN)])
@pytest.mark.parametrize("skew_s", [3600, -3600])
def test_the_clock_of_a_worker_decides_nothing(caller, skew_s):
    caller.worker.stop()
    skewed = f"import time\ntime.time = lambda real=time.time: real() + {skew_s}\n"
    with open(caller.worker.program / "node/loop.py", "a") as file:
        file.write(skewed)
    caller.worker.start()
    line = "cat $S/in/*; echo x >>$S/log; : {}"
    resume = f'leoronic_map --resume "{line}" -- 1\n'
    script = f"S={caller.common_folder()}; umask 0\n"
    script += "mkdir $S/in; touch $S/log; echo a >$S/in/1\n"
    for change in "echo b >$S/in/2", "rm $S/in/1":
        script += f"{resume * 2}{change}\n"
    assert caller.check(script + resume).split() == ["a", "a", "b", "b"]
