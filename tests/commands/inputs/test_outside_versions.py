"""Which files outside its directory a map notes, and what that costs."""

import time
from types import SimpleNamespace

from commands.inputs import outside_versions
from commands.inputs.outside_versions import (
    ChangeKind,
    SpelledPaths,
    SpellingCollector,
    changed_outside,
    note_versions,
)
from leoronic.shared.tree import Tree


def test_the_installation_that_a_wrapper_names_is_not_searched(tmp_path):
    for name in "work", ".tool", "data":
        (tmp_path / name).mkdir()
    code = f'ROOT="{tmp_path}/.tool"; cat ~/.toolrc ../data/$1 /etc/ >>../log'
    tree = Tree(str(tmp_path / "work"), lambda path: False)
    found = SpellingCollector(tree, str(tmp_path)).finish({"s.sh": code}, [], {})
    assert sorted(found.in_code) == [f"{tmp_path}/.toolrc", f"{tmp_path}/data"]


def test_equal_versions_are_stored_once_and_a_large_folder_is_reported(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(outside_versions, "WALKED_MAX", 2)
    data, site = tmp_path / "data", SimpleNamespace(state=str(tmp_path))
    data.mkdir()
    for name in "abc":
        (data / name).touch()
    now_us = time.time_ns() // 1000
    for listed_us in now_us, now_us + 1:
        note_versions(site.state, listed_us, SpelledPaths([str(data)]))
    assert len(list(tmp_path.glob("views/outside/*"))) == 1
    (data / "a").write_text("new")
    # The second add has no notes, like one of version 1.4, and is older than the files.
    adds = [(now_us, True), (1, True)]
    changes, unchecked = changed_outside(site, [[str(data)], [], adds, [], {}])
    noted, unnoted = (each[str(data)] for each in changes)
    assert [change[:2] for change in noted] == [(f"{data}/a", ChangeKind.REWRITTEN)]
    assert (len(unnoted), unchecked) == (2, [str(data)])
