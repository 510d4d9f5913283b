"""Tests that a pool's calls get the small files that the shell sends with a command."""

import errno
import os
import shutil

import pytest

from commands.inputs.selection import Selector
from leoronic.inputs.call_files import FileReader
from leoronic.inputs.named_paths import matches_of, named_paths, small_files_in, walk
from leoronic.messages import Root
from leoronic.shared import small_files
from leoronic.shared.file_choice import FileChoice
from leoronic.shared.tree import Tree


@pytest.fixture
def top(tmp_path, monkeypatch):
    """The working directory. Links may lead out of it, to its siblings."""
    (tmp_path / "top").mkdir()
    monkeypatch.chdir(tmp_path / "top")
    return tmp_path / "top"


def make(top, names):
    for name in names.split():
        (top / name).parent.mkdir(exist_ok=True, parents=True)
        (top / name).write_text("")


def chosen(top):
    return [os.path.relpath(path, top) for path in small_files_in(str(top))]


def entries_in(workspace):
    """Return the names that lead to something. A directory's ends in a slash."""
    paths = [path for path in walk(str(workspace)) if path != str(workspace)]
    return {os.path.relpath(p, workspace) + "/" * os.path.isdir(p) for p in paths}


def seen_by_a_command(top):
    tree, choice = Tree(str(top), lambda path: False), FileChoice()
    Selector(tree).add_small_files(choice, ())
    workspace = top.with_name("workspace of a command")
    workspace.mkdir()
    for path in choice.paths:
        source, copy = top / path, workspace / path
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.is_symlink() and path not in tree.followed:
            copy.symlink_to(os.readlink(source))
        elif source.is_dir():
            copy.mkdir(exist_ok=True)
        else:
            shutil.copy(source, copy)
    return entries_in(workspace)


def read_view(top, *names):
    """Return the files of a call whose code mentions these names."""
    return (
        FileReader().read([], set(names), set(), [Root(str(top), "", ".")], False).view
    )


def seen_by_both(top):
    """Check that a call and a command see the same entries, and return them."""
    workspace = top.with_name("workspace of a call")
    workspace.mkdir()
    read_view(top, "open").write(str(workspace))
    entries = entries_in(workspace)
    assert entries == seen_by_a_command(top)
    return entries


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_hidden_private_large_and_ignored_files_are_left_out(
    tmp_path, encoding, newline
):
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
def test_both_apply_the_ignore_rules_alike(top, rules):
    make(top, "x.c y.h b !x a/x.c a/b/x.c a/b/c/x.c t/CACHEDIR.TAG lost+found/x")
    for size in 1 << 20, (1 << 20) + 1:
        (top / str(size)).write_bytes(bytes(size))
    (top / ".leoronicignore").write_text(rules)
    assert seen_by_both(top).isdisjoint(["t/", "lost+found/", "1048577"])


@pytest.mark.parametrize("look", [chosen, seen_by_a_command])
def test_both_refuse_ignore_rules_that_are_not_text(top, look):
    (top / ".leoronicignore").write_bytes("donn\u00e9es/\r\n".encode("cp1252"))
    with pytest.raises(OSError, match="Save it as plain text in UTF-8.*leoronicignore"):
        look(top)


@pytest.mark.parametrize(
    "links, added",
    [
        ("conf>../shared", "conf/ conf/config.json"),
        ("one>../shared/config.json", "one"),
        ("alias>d", "alias/ alias/e/ alias/e/x"),
        ("alias>d/e/x again>alias", "alias again"),
        ("alias>d d/up>../other", "alias/ alias/e/ alias/e/x alias/up/ d/up/"),
        ("settings>.env tools>.tools cache>node_modules key>private", ""),
        ("dangling>none loop>loop self>. d/parent>.. above>..", ""),
        (
            "d/there>../other other/back>../d/e",
            "d/there/ d/there/back/ d/there/back/x other/back/ other/back/x",
        ),
    ],
)
def test_both_follow_the_same_links(top, links, added):
    make(top, "d/e/x .env .tools/x node_modules/x private ../shared/config.json")
    (top / "other").mkdir()
    (top / "private").chmod(0o600)
    for link, target in (each.split(">") for each in links.split()):
        (top / link).symlink_to(target)
    assert seen_by_both(top) == {"d/", "d/e/", "d/e/x", "other/", *added.split()}


def test_a_circle_of_links_is_copied_up_to_the_link_that_closes_it(top):
    make(top, "a/x b/y")
    (top / "a/there").symlink_to("../b")
    (top / "b/back").symlink_to("../a")
    expected = "a a/there a/there/y a/x b b/back b/back/x b/y"
    assert sorted(chosen(top)) == expected.split()


def test_links_to_links_make_only_a_bounded_number_of_copies(top):
    make(top, "30/x")
    for level in range(30):
        (top / str(level)).mkdir()
        for name in "ab":
            (top / str(level) / name).symlink_to(f"../{level + 1}")
    entries = small_files_in(str(top))
    assert str(top / "29/a/x") in entries
    assert len(entries) < 2 * small_files.SMALL_LOOKS_MAX


@pytest.mark.medium
def test_directories_do_not_count_as_files(top):
    make(top, " ".join(f"{number}/x" for number in range(600)))
    assert len(seen_by_both(top)) == 1200


@pytest.mark.parametrize(
    "limit, value, expected",
    [
        ("SMALL_FILES_MAX", 2, "a b d/ d/e/"),
        ("SMALL_BYTES_MAX", 5, "a c d/ d/e/ d/e/y"),
        ("SMALL_FILE_BYTES_MAX", 2, "c d/ d/e/ d/e/y d/x"),
        ("SMALL_LOOKS_MAX", 5, "a b c d/ d/e/"),
    ],
)
def test_both_stop_at_the_same_limits(top, monkeypatch, limit, value, expected):
    (top / "d/e").mkdir(parents=True)
    for name, size in {"a": 3, "b": 3, "c": 1, "d/x": 2, "d/e/y": 1}.items():
        (top / name).write_bytes(bytes(size))
    monkeypatch.setattr(small_files, limit, value)
    assert seen_by_both(top) == set(expected.split())


def test_neither_sends_the_home_directory_even_behind_a_link(top, monkeypatch):
    make(top, "diary")
    top.with_name("home").symlink_to(top)
    monkeypatch.setenv("HOME", str(top.with_name("home")))
    assert seen_by_both(top) == set()


@pytest.mark.parametrize(
    "search",
    [
        lambda: chosen(os.getcwd()),
        lambda: list(walk("d")),
        lambda: matches_of({"d/*e"}),
        lambda: named_paths({"d/late"}, [], False),
    ],
)
def test_a_file_whose_status_cannot_be_read_is_left_out(tmp_path, monkeypatch, search):
    def failing(examine):
        def call(path, **options):
            if str(path).endswith("late"):
                raise OSError(errno.EOVERFLOW, os.strerror(errno.EOVERFLOW))
            return examine(path, **options)

        return call

    make(tmp_path, "d/late")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "stat", failing(os.stat))
    monkeypatch.setattr(os, "lstat", failing(os.lstat))
    assert "late" not in str(search())
