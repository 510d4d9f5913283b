"""With --programs any, a machine without a full view gets no task that needs one."""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.nodes import Member
from tests.support.samples import git_cases

pytestmark = pytest.mark.slow
PHOTOS = "touch {1..5100}.jpg; echo 'ls | grep -c jpg' >count.sh"
# Add a task, wait until `why` has a text, and then let the caller's machine work.
AT_LAST = """
id=$(leoronic_add "$line")
until leoronic_why $id | grep -qF "$text"; do sleep 0.1; done
leoronic_undrain >&2; leoronic_wait $id; leoronic_get_output $id
"""


@in_ways(Way.DIRECTORY, Way.PLAIN)
@pytest.mark.parametrize(
    "line, script, text",
    [
        ("cat ../conf | cat", "", "it needs ../conf"),
        ("sh s", "cat ../conf || echo default", "it needs ../conf"),
        ("sh s", "cat ~/rate || echo default", "it needs your home directory"),
        ("xargs cat <s | cat", "../conf", "it needs ../conf"),
        ("git log --format=%s | cat", "", "it needs ../.git"),
    ],
)
def test_a_task_that_spells_out_a_path_outside_waits(caller, line, script, text):
    (caller.folder / "s").write_text(script + "\n")
    caller.check(
        "echo 9 | tee ../conf >~/rate; git init -q ..\n"
        "git -c user.name=a -c user.email=a@b commit -qm 9 --allow-empty"
    )
    assert caller.check(f"line='{line}' text='{text}'" + AT_LAST) == "9\n"
    caller.expect_ways(Way.LOCAL)


@in_ways(Way.DIRECTORY, Way.PLAIN)
def test_an_absolute_path_is_looked_for_on_the_worker(caller):
    (caller.shared / "both").write_text("both\n")
    assert caller.check(f"leoronic_run cat {caller.shared}/both") == "both\n"
    script = 'echo 9 >../conf; line="cat ${PWD@Q}/../conf | cat" text="it lacks /home"'
    assert caller.check(script + AT_LAST, env={"HOME": "/nowhere"}) == "9\n"
    caller.expect_ways(caller.way, Way.LOCAL)


@in_ways(Way.PLAIN)
def test_in_a_large_folder_only_a_line_that_names_its_files_needs_no_view(caller):
    code, _, err = caller.sh("touch {1..6000}.jpg; leoronic_map 'gzip -k {}' -- ?.jpg")
    assert code == 0, err
    assert len(list(caller.folder.glob("*.gz"))) == 9
    script = f"{PHOTOS}; line='sh count.sh' text='it needs the whole directory'"
    assert caller.check(script + AT_LAST) == "6009\n"
    caller.expect_ways(Way.PLAIN, Way.LOCAL)


def test_an_ordinary_script_in_a_small_folder_runs_in_every_way(caller):
    (caller.folder / "s.sh").write_text(
        "#!/bin/bash\n# See ../README and ~/notes.\necho wait... >/dev/null\n"
        "[[ $1 =~ 1 ]]; printf '%s\\n' {1..3} | awk '$1 ~ /2/' | sed s/2/$1/\n"
    )
    assert caller.check("leoronic_map bash s.sh -- 1 5") == "1\n5\n"


@in_ways(Way.DIRECTORY, Way.PLAIN)
def test_a_file_above_is_refused_for_a_machine_that_would_not_see_it(caller):
    run = f"touch ../conf; leoronic_run --on {caller.worker.address} cat ../conf"
    code, _, err = caller.sh(run)
    assert code == 2 and "sees only this directory, so not ../conf" in err
    caller.expect_ways()


def test_a_single_machine_without_views_gives_the_local_result(tmp_path):
    folder = tmp_path / "work"
    folder.mkdir()
    (tmp_path / "conf").write_text("9\n")
    with Member(env={"LEORONIC_VIEW": "off"}) as node:
        code, out, err = node.sh("leoronic_run 'cat ../conf | wc -l'", cwd=folder)
        assert (code, out) == (0, b"1\n"), err
        script = "mkdir sub; echo 'cd sub; cd ..; echo 1' >s; leoronic_run sh s"
        assert node.sh(script, cwd=folder)[:2] == (0, b"1\n")
        script = PHOTOS + "; leoronic_run sh count.sh"
        assert node.sh(script, cwd=folder)[:2] == (0, b"5100\n")


@in_ways(Way.PLAIN)
@pytest.mark.parametrize(
    "script",
    [
        """echo 'BEGIN { getline <"../conf" }' >s; leoronic_add awk -f s""",
        "echo 'cat ../conf' >.rc; echo '. ./.rc' >s; leoronic_add sh s",
        "echo 'cat ../conf' | leoronic_add -i bash",
        "f() { g; }; g() { cat ../conf; }; export -f f g; leoronic_add f",
        "echo 'cat $D/conf' >s.sh; D=.. leoronic_add sh s.sh",
        "leoronic_add 'cat $(dirname a)/../conf'",
    ],
)
def test_a_path_counts_in_whatever_form_the_code_comes(caller, script):
    code, task, err = caller.sh("touch ../conf; " + script)
    assert code == 0 and "left out" not in err
    assert "it needs .." in caller.check("leoronic_why " + task)
    caller.expect_ways()


def test_git_finds_linked_worktrees_and_their_repository(caller):
    script = f"""{git_cases.SETUP}
        git tag -am1 v1; git worktree add -q ../tree
        git -c protocol.file.allow=always submodule -q add "$PWD" module
        touch -d '1 year ago' .git/worktrees/tree/*
        first=$(cd ../tree; leoronic_add 'echo "v $(git describe)" >out')
        second=$(cd module; leoronic_add 'echo "v $(git describe)" >out')
    """
    if not caller.way.has_callers_programs:
        caller.expect_ways(Way.LOCAL)
        script += (
            "leoronic_why $first | grep -F worktrees/tree >&2; leoronic_undrain >&2"
        )
    script += """
        leoronic_wait $first $second; leoronic_run git gc -q
        cat ../tree/out module/out; git -C ../tree describe
    """
    assert caller.check(script) == "v v1\nv v1\nv1\n"


@in_ways(Way.PLAIN)
def test_a_chosen_machine_cannot_prune_a_worktree_that_it_lacks(caller):
    caller.check(git_cases.SETUP + "git worktree add -q ../tree")
    code, _, err = caller.sh("leoronic_run --on worker git worktree prune")
    assert code == 1 and "the task pruned the worktree" in err, err
    caller.check("git -C ../tree status")
