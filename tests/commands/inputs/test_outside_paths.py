"""Which paths outside its directory a line or its code spells out."""

import subprocess

import pytest

from commands.bash import syntax
from commands.bash.mentions import find_mentions
from commands.inputs.outside_paths import OutsidePaths
from leoronic.shared.tree import Tree
from records.submitter import Submitter
from tests.support import requires
from tests.support.samples import git_cases


@pytest.fixture
def search(tmp_path):
    for path in ("ann/work/lib/x.h", "ann/work/src/a.c", "ann/conf", "my data/set/a"):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text("x")

    def search(text, file=""):
        text = text.replace("TOP", str(tmp_path))
        line = "true" if file else text
        tree = Tree(str(tmp_path / "ann/work"), lambda path: False)
        outside = OutsidePaths(tree, str(tmp_path / "ann"), [line])
        for mention in find_mentions(syntax.parse(line), {}).paths:
            outside.add_mention(mention)
        outside.add_code(file, file and text)
        outside.add_repositories(["lib/x.h"], {})
        return outside

    return search


@pytest.fixture
def find(search):
    return lambda *args: search(*args).applied_to(Submitter())


@pytest.mark.parametrize(
    "text, file, above, is_certain",
    [
        ("cat ../conf", "", "../conf", True),
        ("cp a ../new", "", "../new", True),
        ("mkdir d; cd d; cat ../../conf", "", "d/../../conf", True),
        ("cat $PWD/../conf", "", "./../conf", True),
        ("awk '{print >\"../new\"}'", "", "../new", False),
        ("grep -o ..", "", "..", False),
        ("python3 -c 'os.listdir(\"..\")'", "", "..", False),
        ('. "$(dirname "$0")/../conf"', "s.sh", "../conf", True),
        ("echo 1 >../out/$1", "s.sh", "../out/", False),
        ("cd ..; ls", "s.sh", "..", False),
        ("cd ..\r\nls\r\n", "s.sh", "..", False),
        ("CFLAGS = -I../include", "Makefile", "../include", False),
        ("open(os.path.join('..', name))", "s.py", "..", False),
        ('#include "../../conf"', "src/a.c", "../../conf", False),
        ("top = Path(__file__).parent.parent", "s.py", "..", False),
        ("top = Path(__file__).resolve().parents[1]", "s.py", "..", False),
        ("top = dirname(os.path.dirname(__file__))", "s.py", "..", False),
    ],
)
def test_a_path_through_the_parent_is_found(search, text, file, above, is_certain):
    outside = search(text, file)
    assert outside.applied_to(Submitter()) == Submitter(above=above)
    assert outside.needed_above == (above if is_certain else "")


@pytest.mark.parametrize(
    "text, file, path",
    [
        ("open('TOP/ann/work/lib/x.h')", "s.py", "/lib/x.h"),
        ("echo 1 >TOP/ann/work/new", "s.sh", "/new"),
        ("cd TOP/ann/work", "s.sh", ""),
    ],
)
def test_code_that_spells_out_the_real_directory_cannot_use_a_copy(
    search, tmp_path, text, file, path
):
    outside = search(text, file)
    assert outside.applied_to(Submitter()).above == f"{tmp_path}/ann/work{path}"
    assert not outside.needed_above


@pytest.mark.parametrize(
    "text, file",
    [
        *((line, "") for line in ("ls ~", "cat ~/x", "echo $HOME", "cat TOP/ann/conf")),
        *((line, "s.sh") for line in ('cat "${HOME}/x"', "cd ~", "f=~/x", "ls ~ann/x")),
        ("cd\nls", "s.sh"),
        ("cat ${1:-~/x}", "s.sh"),
        ("cp a ~ 2>&1", "s.sh"),
        ("cat $(HOME)/x", "Makefile"),
        ("os.environ['HOME']", "s.py"),
        ("Path.home() / 'x'", "s.py"),
        ("expanduser('~')", "s.py"),
        ('read.csv("~/x.csv")', "s.R"),
    ],
)
def test_the_home_directory_is_found(find, text, file):
    assert find(text, file).home


@pytest.mark.parametrize(
    "text, file, path",
    [
        ("cat 'TOP/my data/set/a'", "", "my data/set/a"),
        ("cat 'TOP/my data/set/'*", "", "my data/set/"),
        ("echo >'TOP/my data/new/x'", "", "my data"),
        ("open('TOP/my data/set/a')", "s.py", "my data/set/a"),
    ],
)
def test_a_worker_is_to_look_for_an_absolute_path(find, tmp_path, text, file, path):
    paths = [each.partition("//")[0] for each in find(text, file).paths]  # in /tmp
    assert f"{tmp_path}/{path}" in paths


@pytest.mark.parametrize(
    "text, file",
    [
        ("cd src && cat ../lib/x.h && cmake ..", ""),
        ("cat TOP/ann/work/lib/x.h /proc/cpuinfo >/dev/null", ""),
        ("echo {1..3} wait... | awk '$1 ~ /x/' >/tmp/no-such-file", ""),
        ("#!/bin/sh\n# ../x ~/y\n[[ a =~ b ]]  # or ../z\ngit diff a..b HEAD~", "s.sh"),
        ("$JAVA_HOME/bin/java; /bin/cat a/b; curl http://a.example/etc/passwd", "s.sh"),
        ("from .. import x\ny = ~mask / 2\nprint('...')", "s.py"),
        ("here = Path(__file__).parent / 'lib'", "s.py"),
        ("lm(y ~ x)", "s.R"),
        ("print if $x =~ /a/ for 1 .. 9", "s.pl"),
        ('#include "../lib/x.h"', "src/a.c"),
    ],
)
def test_ordinary_code_spells_out_nothing(find, text, file):
    assert find(text, file) == Submitter()


@pytest.mark.parametrize(
    "script, above",
    [
        (":", ""),
        ("mv .git store; echo gitdir: ../store >lib/.git", ""),
        ("git worktree add ../gone; rm -r ../gone", ""),
        ("mv .git ../store; echo gitdir: ../store >.git", "../store"),
        ("mv .git ../store; echo gitdir: ../../store >lib/.git", "../store"),
        ("git worktree add ../tree", "~/tree/.git"),
        ("git worktree add tree", "~/work/tree/.git"),
        ("mv .git ../store; rm -r lib; git clone -s ../store lib", "~/store/objects"),
    ],
)
def test_git_uses_the_folders_to_which_a_repository_refers(
    find, tmp_path, script, above
):
    requires.programs("git")
    words = ["bash", "-ec", git_cases.SETUP + script]
    subprocess.run(words, cwd=tmp_path / "ann/work", check=True)
    expected = Submitter(above=above.replace("~", f"{tmp_path}/ann"))
    assert find("git gc") == find("V = $(shell /bin/git tag)", "Makefile") == expected
    assert find("ls") == Submitter()


def test_git_needs_the_settings_that_say_what_to_keep(find, tmp_path):
    (tmp_path / "ann/.gitconfig").write_text("[user]\nname = Ann\n")
    assert not find("git gc").home
    (tmp_path / "ann/.gitconfig").write_text("[gc]\n\treflogExpire = never\n")
    assert find("git gc").home
