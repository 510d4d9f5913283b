"""Which small files of the script's directory go with a pool's calls."""

import errno
import os

import pytest

from commands.inputs.selection import FileChoice, Selector
from commands.tree import Tree
from python.leoronic.inputs.named_paths import (
    matches_of,
    named_paths,
    small_files,
    walk,
)


def make(top, names):
    for name in names.split():
        (top / name).parent.mkdir(exist_ok=True, parents=True)
        (top / name).write_text("")


def chosen(top):
    return [os.path.relpath(path, str(top)) for path in small_files(str(top), [])]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_hidden_private_large_and_ignored_files_stay(tmp_path, encoding, newline):
    make(tmp_path, "a.txt a.log keep.log .hidden private sub/top top raw/x env/x")
    (tmp_path / "private").chmod(0o600)
    (tmp_path / "env" / "pyvenv.cfg").write_text("")
    (tmp_path / "large").write_bytes(bytes((1 << 20) + 1))
    rules = newline.join(["*.log", "# a comment", "!keep.log", "/top", "raw/", ""])
    (tmp_path / ".leoronicignore").write_bytes(rules.encode(encoding))
    assert chosen(tmp_path) == ["a.txt", "keep.log", "sub", "sub/top"]


@pytest.mark.parametrize(
    "rules",
    ["", "a/*.c", "a/**/x.c", "**/b", "/*\n!/a", "b/\n!!x", "./x.c\n?.h", "a/**"],
)
def test_they_are_those_that_leoronic_run_sends(tmp_path, rules):
    make(tmp_path, "x.c y.h b !x a/x.c a/b/x.c a/b/c/x.c t/CACHEDIR.TAG lost+found/x")
    for size in 1 << 20, (1 << 20) + 1:
        (tmp_path / str(size)).write_bytes(bytes(size))
    (tmp_path / ".leoronicignore").write_text(rules)
    choice = FileChoice()
    Selector(Tree(str(tmp_path), lambda path: False)).add_small_files(choice, ())
    assert chosen(tmp_path) == list(choice.paths)


@pytest.mark.parametrize(
    "search",
    [
        lambda: chosen(os.getcwd()),
        lambda: list(walk("d")),
        lambda: matches_of({"d/*e"}),
        lambda: named_paths({"d/late"}, [], False),
    ],
)
def test_a_file_whose_status_cannot_be_read_is_reported(tmp_path, monkeypatch, search):
    def failing(path, **options):
        if str(path).endswith("late"):
            raise OSError(errno.EOVERFLOW, os.strerror(errno.EOVERFLOW))
        return examine(path, **options)

    make(tmp_path, "d/late")
    examine = os.stat
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "stat", failing)
    with pytest.warns(UserWarning, match="calls will not see d/late"):
        search()
