"""A .leoronicignore leaves out the files that git would, for the shell and the pool."""

import os
import random
import shutil
import subprocess

import pytest

from commands.ignore import FILE_NAME, IgnoreRules
from commands.inputs import selection
from commands.tree import Tree
from python.leoronic.inputs.named_paths import small_files
from tests.support.helpers import CHECKOUT, cpu_s

SEEDS = int(os.environ.get("IGNORE_SEEDS", 300))
DIRECTORIES = ["", "data/", "data/sub/", "data/sub/a/", "b/", "b/data/", "d e/"]
NAMES = ["keep", "a.log", "b.log", "B.log", "1.log", "^.log", "#a", "!a", "a ", " a"]
NAMES += ["a\t", "*", "[", "]", "-", "\\", "ab", "\u00e9", "x"]
WORDS = ["data", "sub", "keep", "a", "b", "x", "d e", "*", "*", "**", "**", "***", "."]
WORDS += ["*.log", "a*", "*a*", "*a**g", "?", "??", "?.log", "\u00e9", "", "\\#a", "#a"]
WORDS += ["\\!a", "a\\ ", " a", "a\t", "\\*", "\\[", "\\\\", "a\\", "\\k\\eep", "["]
MEMBERS = [*"ab1^!-][/ ", "a-c", "c-a", "A-Z", "\\]", "\\-", "\\\\", "*-\\]", "[:"]
MEMBERS += [f"[:{name}:]" for name in "alpha digit upper punct space nosuch".split()]

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="install git")


def make(top, paths):
    for path in paths:
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_text("")


def sent_by_the_shell(top):
    choice = selection.FileChoice()
    selection.Selector(Tree(str(top), lambda path: False)).add_small_files(choice, ())
    return {path for path in choice.paths if not (top / path).is_dir()}


def sent_by_the_pool(top):
    files = filter(os.path.isfile, small_files(str(top), []))
    return {os.path.relpath(path, str(top)) for path in files}


def git(top, *words):
    env = {"PATH": os.environ["PATH"], "HOME": str(top), "GIT_CONFIG_NOSYSTEM": "1"}
    return os.fsdecode(subprocess.check_output(["git", *words], cwd=top, env=env))


@pytest.fixture(scope="module")
def top(tmp_path_factory):
    top = tmp_path_factory.mktemp("tree")
    make(top, [directory + name for directory in DIRECTORIES for name in NAMES])
    git(top, "init", "-q")
    return top


def check_against_git(top, data):
    (top / FILE_NAME).write_bytes(data)
    listing = git(top, "ls-files", "-oz", "--exclude-from", FILE_NAME)
    kept = set(listing.split("\0")) - {"", FILE_NAME}
    assert sent_by_the_shell(top) == kept, data
    assert sent_by_the_pool(top) == kept, data
    return kept


@needs_git
@pytest.mark.parametrize(
    "rules, ignored, kept",
    [
        ("data/**\n!data/keep", "data/x", "data/keep"),
        ("data/*\n!data/keep", "data/sub/keep", "data/keep"),
        ("data/\n!data/keep", "data/keep", "keep"),
        ("[^b].log", "a.log", "b.log"),
        ("[[:upper:]].log", "B.log", "b.log"),
        ("\\#a\n#b", "#a", "x"),
        ("\\!a", "!a", "x"),
        ("a\\  \nx  ", "a ", " a"),
        ("/x\n./keep", "x", "keep"),
        ("x/**\nb/**/", "b/data/x", "x"),
    ],
)
def test_a_pattern_means_what_it_means_to_git(top, rules, ignored, kept):
    sent = check_against_git(top, rules.encode())
    assert kept in sent and ignored not in sent


def random_pattern(dice):
    def name():
        if dice.random() < 0.75:
            return dice.choice(WORDS)
        members = "".join(dice.choices(MEMBERS, k=dice.randint(1, 3)))
        start, end = dice.choice(["[", "[", "[!", "[^"]), dice.choice(["", ".log", "*"])
        return f"{start}{members}]{end}"

    path = "/".join(name() for _ in range(dice.choice([1, 1, 1, 2, 2, 3])))
    starts, ends = ["", "", "", "/", "!", "!", "!/"], ["", "", "", "", "/", "  ", "/ "]
    return dice.choice(starts) + path + dice.choice(ends)


@needs_git
def test_random_patterns_leave_out_the_files_that_git_leaves_out(top):
    outcomes = set()
    for seed in range(SEEDS):
        dice = random.Random(seed)
        lines = [random_pattern(dice) for _ in range(dice.randint(1, 8))]
        text = dice.choice(["\n", "\r\n"]).join([*lines, *dice.choice([[], [""]])])
        data = text.encode(dice.choice(["utf-8", "utf-8-sig"]))
        outcomes.add(frozenset(check_against_git(top, data)))
    assert len(outcomes) > SEEDS // 10


def test_a_link_does_not_bring_an_ignored_file(tmp_path):
    make(tmp_path, ["raw/secret", "key.pem", "x"])
    (tmp_path / "one").symlink_to("raw/secret")
    (tmp_path / "two").symlink_to("key.pem")
    (tmp_path / FILE_NAME).write_text("raw/\n*.pem\n")
    assert sent_by_the_shell(tmp_path) == sent_by_the_pool(tmp_path) == {"x"}


def test_ignored_files_do_not_use_up_the_search(tmp_path, monkeypatch):
    make(tmp_path, ["src/x", *(f"data/{number}" for number in range(20))])
    (tmp_path / FILE_NAME).write_text("data/**\n")
    monkeypatch.setattr(selection, "SMALL_LOOKS_MAX", 10)
    assert sent_by_the_shell(tmp_path) == {"src/x"}


@pytest.mark.parametrize("start, piece", [("", "*a"), ("", "**/"), ("[", "a-[:a:]")])
def test_no_pattern_takes_exponential_time(start, piece):
    def cost(count):
        path = "/".join(["a" * 100] * 30)
        pattern = start + piece * count + "b"
        return cpu_s(lambda: IgnoreRules([pattern]).matches(path, False))

    assert cost(24) < 1000 * cost(3)


def test_the_shell_and_the_pool_have_the_same_module():
    ours, theirs = (
        (CHECKOUT / folder / "ignore.py").read_text()
        for folder in ("commands", "python/leoronic/inputs")
    )
    assert ours == theirs
