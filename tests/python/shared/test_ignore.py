"""Tests that a .leoronicignore leaves out the files that git would."""

import os
import random
import shutil
import subprocess

import pytest

from leoronic.shared import small_files
from leoronic.shared.file_choice import FileChoice
from leoronic.shared.ignore import FILE_NAME, IgnoreRules
from leoronic.shared.tree import Tree
from tests.support.helpers import cpu_s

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


def chosen(top):
    choice = FileChoice()
    small_files.add_small_files(Tree(str(top), lambda path: False), choice)
    return {path for path in choice.paths if not (top / path).is_dir()}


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
    assert chosen(top) == kept, data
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


def test_the_rules_tell_files_from_directories_and_anchor_at_the_top():
    rules = IgnoreRules(["*.o", "!keep.o", "build/", "/top", "a/**/z", ""])
    ignored = ["x.o", "d/x.o", "top", "a/z", "a/b/c/z"]
    kept = ["keep.o", "build", "d/top", "z", "x.oo"]
    assert [p for p in ignored + kept if rules.matches(p, False)] == ignored
    assert rules.matches("d/build", True)


def random_pattern(generator):
    def name():
        if generator.random() < 0.75:
            return generator.choice(WORDS)
        members = "".join(generator.choices(MEMBERS, k=generator.randint(1, 3)))
        start, end = (
            generator.choice(["[", "[", "[!", "[^"]),
            generator.choice(["", ".log", "*"]),
        )
        return f"{start}{members}]{end}"

    path = "/".join(name() for _ in range(generator.choice([1, 1, 1, 2, 2, 3])))
    starts, ends = ["", "", "", "/", "!", "!", "!/"], ["", "", "", "", "/", "  ", "/ "]
    return generator.choice(starts) + path + generator.choice(ends)


@needs_git
@pytest.mark.parametrize("seeds", [30, pytest.param(SEEDS, marks=pytest.mark.slow)])
def test_random_patterns_leave_out_the_files_that_git_leaves_out(top, seeds):
    outcomes = set()
    for seed in range(seeds):
        generator = random.Random(seed)
        lines = [random_pattern(generator) for _ in range(generator.randint(1, 8))]
        text = generator.choice(["\n", "\r\n"]).join(
            [*lines, *generator.choice([[], [""]])]
        )
        data = text.encode(generator.choice(["utf-8", "utf-8-sig"]))
        outcomes.add(frozenset(check_against_git(top, data)))
    assert len(outcomes) > seeds // 10


def test_a_link_does_not_bring_an_ignored_file(tmp_path):
    make(tmp_path, ["raw/secret", "key.pem", "x"])
    (tmp_path / "one").symlink_to("raw/secret")
    (tmp_path / "two").symlink_to("key.pem")
    (tmp_path / FILE_NAME).write_text("raw/\n*.pem\n")
    assert chosen(tmp_path) == {"x"}


def test_ignored_files_do_not_use_up_the_search(tmp_path, monkeypatch):
    make(tmp_path, ["src/x", *(f"data/{number}" for number in range(20))])
    (tmp_path / FILE_NAME).write_text("data/**\n")
    monkeypatch.setattr(small_files, "SMALL_LOOKS_MAX", 10)
    assert chosen(tmp_path) == {"src/x"}


@pytest.mark.parametrize("start, piece", [("", "*a"), ("", "**/"), ("[", "a-[:a:]")])
def test_no_pattern_takes_exponential_time(start, piece):
    def cost(count):
        path = "/".join(["a" * 100] * 30)
        pattern = start + piece * count + "b"
        return cpu_s(lambda: IgnoreRules([pattern]).matches(path, False))

    assert cost(24) < 1000 * cost(3)
