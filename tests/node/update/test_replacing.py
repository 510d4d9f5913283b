"""An update is all or nothing, wherever it is killed and whatever fails."""

import os
import shutil
import subprocess
import sys
from itertools import count, cycle

import pytest

from node.update import UpdateError
from node.update.replacing import replace
from tests.support.helpers import CHECKOUT
from tests.support.versions.updates import (
    KILLER,
    append,
    archive_of,
    files_of,
    kill_an_update,
    newer_version,
    update_with_little_room,
)

pytestmark = pytest.mark.timeout(300)
REAL = "leoronic leoronic_utilities node/__init__.py node/errors.py node/terminal.py"
REAL += " node/advice.py"
REAL += " node/tls/__init__.py node/tls/openssl.py"
ROLE = """from node import become
if __name__ == "__main__":
    become("%s")
from cluster import %s
from roles import shared
def main(arguments):
    print(%r, shared.NAME)
"""
STARTS = (
    ["bash", "leoronic"],
    [sys.executable, "comrade.py"],
    [sys.executable, "ghost.py"],
)
REPLACE = """import sys
__file__ = sys.argv[2] + "/here/"
from node.update.replacing import replace
%s
if sys.argv[4:]:  # The last file cannot be replaced.
    import os
    move = os.replace
    def refuse(source, target):
        if "/new/" in source and target.endswith("roles/shared.py"):
            raise PermissionError(13, "Permission denied", target)
        move(source, target)
    os.replace = refuse
replace(*sys.argv[1:4])
""" % KILLER.replace("os.path.dirname(os.path.abspath(__file__))", "__file__")


def small_version(folder, name):
    """Make a program with the real entry points and a module named after it."""
    files = {path: (CHECKOUT / path).read_text() for path in REAL.split()}
    files.update(
        {f"{role}.py": ROLE % (role, name, name) for role in ("comrade", "ghost")}
    )
    files.update(dict.fromkeys(["cluster/__init__.py", f"cluster/{name}.py"], "pass"))
    files.update({"roles/__init__.py": "pass", "roles/shared.py": f"NAME = {name!r}"})
    for path, text in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    return folder


@pytest.mark.medium
@pytest.mark.parametrize(
    "failure",
    [
        pytest.param([], id="installing", marks=pytest.mark.slow),
        pytest.param(["refused"], id="undoing"),
    ],
)
def test_every_way_of_starting_finds_one_version_after_a_kill_at_any_call(
    tmp_path, failure
):
    versions = {name: small_version(tmp_path / name, name) for name in ("old", "newer")}
    folder, found = tmp_path / "program", []
    paths = map(str, (versions["newer"], folder, tmp_path / "backup"))
    command = [sys.executable, "-S", "-c", REPLACE, *paths, *failure]
    # Before the last file is refused, the calls are those of an installation.
    word = "/old/" if failure else ""
    for times, start in zip(count(1), cycle(STARTS)):
        shutil.rmtree(str(folder), ignore_errors=True)
        shutil.copytree(str(versions["old"]), str(folder))
        (tmp_path / "kill point").write_text(f"{word}\n{times}\n")
        code = subprocess.call(command, cwd=str(CHECKOUT), stderr=subprocess.DEVNULL)
        name, also = subprocess.check_output(start, cwd=str(folder), text=True).split()
        files = files_of(folder).items()
        installed = {path: data for path, data in files if path[0] != "."}
        assert (also, installed) == (name, files_of(versions[name])), times
        found.append(name)
        if code != -9:
            break
    assert found == sorted(found, reverse=True) and len(found) > 5
    assert (found[0], found[-1]) == ("old", "old" if failure else "newer")
    assert not (folder / ".leoronic_update").exists()


def test_a_folder_in_the_place_of_a_new_file_changes_nothing(tmp_path):
    old, new = (small_version(tmp_path / name, name) for name in ("old", "newer"))
    (old / "cluster/newer.py").mkdir()
    before = files_of(old)
    with pytest.raises(UpdateError, match="cannot replace .*cluster/newer.py"):
        replace(str(new), str(old), str(tmp_path / "backup"))
    assert files_of(old) == before and not os.path.exists(f"{old}/.leoronic_update")


@pytest.fixture(scope="module")
def new(tmp_path_factory):
    folder = newer_version(tmp_path_factory.mktemp("update") / "new")
    return folder, archive_of(folder, folder.parent / "archive")


@pytest.mark.slow
def test_a_node_that_is_killed_between_two_renames_finishes_the_update(new):
    assert kill_an_update(*new, "/program/ghost.py')", 1) == "9.9"


@pytest.mark.slow
def test_a_full_disk_leaves_a_node_running_as_it_was(new):
    sizes = [64 << 10, 2 << 20]
    refusal, failure = update_with_little_room(*new, ["home", "program"], sizes)
    assert refusal == "it cannot store the new version: No space left on device"
    assert failure == "it cannot write the new version: No space left on device"


@pytest.mark.slow
def test_a_failed_trial_names_the_disk_only_if_that_is_nearly_full(tmp_path):
    folder = newer_version(tmp_path / "new")
    append(folder / "cluster/owner.py", "raise SystemExit('disk I/O error')\n")
    archive, sizes = archive_of(folder, tmp_path / "archive"), [10 << 20, 40 << 20]
    tight, roomy = update_with_little_room(folder, archive, ["home"], sizes)
    assert roomy == "the new version does not start: disk I/O error"
    assert tight == roomy + " (its disk is nearly full)"
