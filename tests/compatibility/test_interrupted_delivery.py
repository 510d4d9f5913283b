"""A delivery that any version has left unfinished leaves no temporary file."""

import pytest

from node.contents.filesystem import PART_PREFIX
from tests.support.clusters.nodes import Member
from tests.support.fakes.round_trips import tree
from tests.support.helpers import CHECKOUT, copy_program, until
from tests.support.versions.releases import (
    RELEASES,
    SINCE_1_3,
    ends_in_ci,
    newest_in_ci,
)
from tests.support.versions.updates import append, give_release

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
# Appended to a module of the node: no temporary file gets its real name.
STALL = f"""
import os, time

def stalling(function):
    def wrapper(source, *rest, **more):
        if {PART_PREFIX!r} in str(source):
            open(os.environ["HOME"] + "/stalled", "w").close()
            time.sleep(1000)
        return function(source, *rest, **more)
    return wrapper

os.link, os.rename, os.replace = map(stalling, (os.link, os.rename, os.replace))
"""
LINE = "mkdir -p d/e; echo 1 >a; echo 2 >d/e/b; seq 100000 >d/large"
LARGE = "".join(f"{n + 1}\n" for n in range(100000))
RESULTS = {"a": "1\n", "d/e/b": "2\n", "d/large": LARGE}
LOOKALIKE = {PART_PREFIX + "0123456789ab_0": "of another node, or the user's"}


def stalling_node(release=None):
    node = Member()
    if release:
        give_release(node, release)
    else:
        node.program = copy_program(node.top / "program")
    append(node.program / "net.py", STALL)
    return node


def stall(node, folder, line=LINE):
    node.call("leoronic_add", "--name", "job", line, cwd=folder)
    until("it delivers", (node.top / "stalled").exists)
    for name, text in LOOKALIKE.items():
        (folder / name).write_text(text)


def kill_and_upgrade(node):
    node.kill9()
    node.program = CHECKOUT
    node.start()


@pytest.mark.parametrize(
    "release", ends_in_ci(RELEASES[1:], 2), ids="{0.commit}".format
)
def test_the_files_of_a_killed_release_are_removed(release, tmp_path):
    with stalling_node(release) as node:
        stall(node, tmp_path)
        kill_and_upgrade(node)
        node.call("leoronic_wait", "job")
    assert tree(tmp_path) == {**RESULTS, **LOOKALIKE}


@pytest.mark.parametrize("release", newest_in_ci(SINCE_1_3), ids="{0.commit}".format)
def test_an_update_in_the_middle_of_a_delivery_leaves_only_results(release, tmp_path):
    with stalling_node(release) as node:
        stall(node, tmp_path, LINE + "; git init -q r; echo 3 >r/c; git -C r add c")
        node.call("leoronic_update", str(CHECKOUT), timeout=200)
        node.call("leoronic_wait", "job")
        assert node.sh("git -C r show :c", cwd=tmp_path)[1] == b"3\n"
    assert [path.name for path in tmp_path.rglob(PART_PREFIX + "*")] == [*LOOKALIKE]
    assert {name: (tmp_path / name).read_text() for name in RESULTS} == RESULTS


def test_the_next_delivery_clears_up_after_one_that_is_never_repeated(tmp_path):
    with stalling_node() as node:
        stall(node, tmp_path)
        node.call("leoronic_clean", "--force", "job")
        kill_and_upgrade(node)
        node.call("leoronic_run", "touch other", cwd=tmp_path)
    assert tree(tmp_path) == {"other": "", **LOOKALIKE}
