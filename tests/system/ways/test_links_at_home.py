"""Commands that use links out of the directory, in every way."""

import os
import shlex
import subprocess

import pytest

from records.ways import Way
from tests.support.fakes.round_trips import tree, write
from tests.support.tiers import slow_except

AS_LOCAL = [
    "rm -r data",
    "rm -r sub",
    "rm in",
    "rm data/a",
    "rm -r data/deep",
    "rm data/*.tmp",
    "cd data && find . -name '*.tmp' -delete",
    "find data/ -name '*.tmp' -delete",
    "sed -i s/1/2/ in",
    "sed -i s/nothing/2/ in",
    "sed -i s/1/2/ data/a",
    "echo 2 >>in",
    "echo 2 >in",
    "echo 2 >data/new",
    "rm in; echo 2 >in",
    "echo 2 >new; mv new in",
    "ln -sf own in",
    "rm -r data; ln -s sub data",
    "rm -r data; echo 2 >data",
    "chmod 600 in",
]
# A local command skips the link or replaces it. The task sees a directory.
LEAVING_THE_TARGETS = [
    "find . -name '*.tmp' -delete",
    "find data -type f -delete",
    "find . -type f -exec sed -i s/1/2/ {} +",
    "find . -type f -exec truncate -s 0 {} +",
    "chmod -R a+rwx .",
    "rm -r data; mkdir data; echo 2 >data/a",
    "mv data old; mkdir data; mv old/a data",
    "bash clean.sh",
    "ls data/ >list; find . -name '*.tmp' -delete",
    "du -s data/ >/dev/null; chmod -R a+w .",
]


def directory(top):
    """Make `home`, with links into `raw` beside it."""
    home = top / "home"
    write(top, raw__a="1", raw__b__tmp="1", raw__deep__c="1", raw__g="1", home__own="1")
    write(top, **{"raw/x.tmp": "1", "home/clean.sh": "find . -name '*.tmp' -delete"})
    (home / "sub").mkdir()
    for name, target in ("data", "../raw"), ("in", "../raw/g"), ("sub/l", "../../raw"):
        (home / name).symlink_to(target)
    return home


def described(top):
    return {
        name: (text, os.lstat(str(top / name)).st_mode)
        for name, text in tree(top).items()
    }


def here_and_there(caller, line):
    here, there = caller.top / "here", caller.top / "there"
    subprocess.run(["bash", "-c", line], cwd=str(directory(here)), check=True)
    code, _, err = caller.sh(
        f"leoronic_run --mirror {shlex.quote(line)}", directory(there)
    )
    assert code == 0, err
    return here, there, err


@pytest.mark.parametrize("line", slow_except(AS_LOCAL, *AS_LOCAL[::3]))
def test_links_and_their_targets_end_up_as_after_a_local_bash(caller, line):
    here, there, err = here_and_there(caller, line)
    assert described(there) == described(here), err


@pytest.mark.parametrize(
    "line", slow_except(LEAVING_THE_TARGETS, *LEAVING_THE_TARGETS[::3])
)
def test_targets_that_a_local_bash_would_not_reach_stay(caller, line):
    if caller.way is not Way.LOCAL:  # The worker is to try it first.
        watch = "until leoronic_why last | grep -qE 'was void|done'; do sleep 0.1; done"
        caller.sh(f"{{ {watch}; leoronic_undrain; }} &>/dev/null &")
    here, there, err = here_and_there(caller, line)
    assert described(here / "raw").items() <= described(there / "raw").items(), err
    caller.allow_home()


def test_a_script_writes_through_a_link_and_the_previous_version_is_kept(caller):
    home = directory(caller.top / "script")
    write(home, w="echo 2 >data/a; echo 2 >in")
    code, _, err = caller.sh("leoronic_run bash w", home)
    raw = tree(home.parent / "raw")
    assert (code, raw["a"], raw["g"]) == (0, "2\n", "2\n"), err
    assert raw["a.~1~"] == raw["g.~1~"] == "1" and f"{home.parent}/raw/a.~1~" in err


def test_a_chain_writes_through_a_link_or_replaces_it(caller):
    home = directory(caller.top / "chain")
    script = """
        leoronic_add --name first 'echo 2 >>in'
        leoronic_add --name second --after first 'echo 3 >>in'
        leoronic_run --after second 'sed -i s/3/4/ in'
    """
    code, _, err = caller.sh(script, home)
    found = tree(home.parent)
    assert (code, found["raw/g"], found["home/in"]) == (0, "12\n3\n", "12\n4\n"), err
    assert not [name for name in found if "~" in name or name.endswith(".1")]


@pytest.mark.slow
def test_a_task_writes_through_hundreds_of_links(caller):
    top = caller.top / "many"
    write(top, home__own="", **{f"raw/f{number}": "1" for number in range(200)})
    for path in (top / "raw").iterdir():
        (top / "home" / path.name).symlink_to(path)
    code, _, err = caller.sh("leoronic_run 'echo 2 | tee -a f*'", top / "home")
    assert (code, list(tree(top / "raw").values())) == (0, ["12\n"] * 200), err
