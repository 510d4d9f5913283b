"""A repository arrives as a whole or not at all."""

import errno
import os
import shutil
import subprocess
import tempfile
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from node.delivery import staging
from tests.support import requires
from tests.support.fakes.round_trips import RoundTrips, next_tick, tree, write
from tests.support.samples import git_cases

COMMIT = "echo 2 >a; git commit -qam two && git gc -q"
LEFT = "the repository .git was left as it is: "


class Project(RoundTrips):
    """A machine whose tasks are sent the whole directory."""

    def sh(self, script):
        words = ["bash", "-ec", script]
        return subprocess.check_output(words, cwd=self.directory, text=True)

    def ended(self, line, after=(), results=("*",), **origin):
        paths = [str(p.relative_to(self.directory)) for p in self.directory.rglob("*")]
        task = self.add(*paths, **origin)
        next_tick(self.directory)
        return self.run(task, line, after, results=results)

    def log(self, folder="."):
        return self.sh(f"git -C {folder} log --format=%s").split()

    def withheld(self, ended):
        """Deliver a result that must not change the repository; return the reason."""
        before = tree(self.directory / ".git"), self.sh("find .git | sort")
        (problem,) = self.deliver(ended).problems
        assert (tree(self.directory / ".git"), self.sh("find .git | sort")) == before
        assert problem.startswith(LEFT)
        return problem[len(LEFT) :]


@pytest.fixture
def project():
    requires.programs("git")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as top:  # Syncs cost nothing.
        machine = Project(Path(top))
        machine.sh(git_cases.SETUP)
        yield machine
        machine.home.journal.close()


@pytest.mark.medium
@pytest.mark.parametrize(
    "line, why",
    [
        (COMMIT + "; false", "the task failed"),
        ("rm .git/HEAD", "no longer be a repository"),
        ("rm -r .git/objects/*", "no longer be a repository"),
        ("find .git -type f -delete", "no longer be a repository"),
        ("rm -rf .git/*; git init -q; git add .", "may not remove files"),
    ],
)
def test_a_task_that_fails_or_destroys_the_history_changes_nothing(project, line, why):
    assert why in project.withheld(project.ended(line))


@pytest.mark.medium
@pytest.mark.parametrize(
    "change",
    [
        "git commit -qm mine --allow-empty",
        "git tag mine",
        "rm .git/refs/heads/old",
        "git rm -q --cached b",
        "git gc -q",
        "touch .git/index.lock",
    ],
)
def test_a_change_at_home_keeps_all_of_the_tasks_out(project, change):
    ended = project.ended(COMMIT)
    project.sh(change)
    assert "changed here" in project.withheld(ended)


def test_edits_survive_a_stash_that_does_not_arrive(project):
    write(project.directory, a="only copy")
    ended = project.ended("git stash -q")
    project.sh("git tag mine")
    project.withheld(ended)
    assert tree(project.directory)["a.~1~"] == "only copy"


@pytest.mark.medium
@pytest.mark.parametrize(
    "setup",
    [
        "true",
        "git update-index --index-version 4",
        "rm -rf .git; export GIT_DEFAULT_HASH=sha256" + git_cases.SETUP,
    ],
    ids=["usual", "version 4", "SHA-256"],
)
def test_a_refreshed_index_is_no_change_on_either_side(project, setup):
    project.sh(setup)
    assert not project.ended("git status").manifest.entries
    ended = project.ended(COMMIT)
    project.sh("touch -d 2001-01-01 b; git status; git clone -q . ../clone")
    assert not project.deliver(ended).problems and project.log() == ["two", "one"]


def test_of_concurrent_commits_one_arrives_and_of_new_tags_all(project):
    for ended in [project.ended(f"git tag {name}", job="j") for name in "xy"]:
        assert not project.deliver(ended).problems
    lines = (f"git commit -q --allow-empty -m {name}" for name in "xy")
    first, second = [project.ended(line, job="k") for line in lines]
    assert not project.deliver(first).problems
    assert "changed here" in project.withheld(second)
    assert project.sh("git tag").split() == ["x", "y"] and project.log() == ["x", "one"]


def test_the_commits_of_a_chain_build_on_each_other(project):
    first = project.ended(COMMIT)
    second = project.ended("git commit -qm three --allow-empty", after=[first])
    assert not project.deliver(first).problems + project.deliver(second).problems
    assert project.log() == ["three", "two", "one"]


def test_a_tag_arrives_only_after_the_commit_of_an_earlier_step(project):
    first = project.ended("git commit -qm two --allow-empty")
    project.sh("touch .git/index.lock")
    project.withheld(first)
    project.sh("rm .git/index.lock")
    second = project.ended("git tag v2", after=[first])
    assert "an earlier step" in project.withheld(second)
    assert not project.deliver(first).problems + project.deliver(second).problems
    assert project.sh("git log -1 --format=%s v2") == "two\n"


def test_nested_and_bare_repositories_are_units_of_their_own(project):
    project.sh("mkdir in; cp -a .git a b in; cp -a .git bare.git")
    bare = "git --git-dir bare.git branch -qD old"
    ended = project.ended(f"{COMMIT}; {bare}; cd in; {COMMIT}")
    project.sh("git tag mine")
    project.withheld(ended)
    assert project.log("in") == ["two", "one"]
    assert "old" not in project.sh("git --git-dir bare.git branch")


def test_removing_a_repository_needs_mirror_and_no_change_at_home(project):
    assert project.deliver(project.ended("rm -rf .git")).not_removed == [".git"]
    ended = project.ended("rm -rf .git", mirror=True)
    project.sh("git tag mine")
    project.withheld(ended)
    late = project.ended(COMMIT)
    assert not project.deliver(project.ended("rm -rf .git", mirror=True)).problems
    assert project.deliver(late).problems == [LEFT + "it is no longer here"]
    assert not (project.directory / ".git").exists()


def test_a_new_repository_arrives_but_is_never_mixed_into_another(project):
    assert not project.deliver(project.ended("git clone -q . new; false")).problems
    assert project.log("new") == ["one"]
    assert "another one" in project.withheld(project.run(project.add(), "git init -q"))


def test_a_results_pattern_takes_all_of_a_repository_or_nothing(project):
    project.deliver(project.ended(COMMIT, results=["main"]))
    assert project.log() == ["two", "one"] and tree(project.directory)["a"] == "1\n"


@pytest.mark.parametrize("names", [".hg requires store", ".svn wc.db pristine"])
def test_removals_arrive_in_other_systems_but_not_in_mere_namesakes(project, names):
    root, file, store = names.split()
    paths = f"{root}/{file}", f"{root}/{store}/x", f"{root}/old", f"d/{root}/old"
    write(project.directory, **dict.fromkeys(paths, ""))
    placed = project.deliver(project.ended(f"rm {root}/old d/{root}/old"))
    assert placed.not_removed == [paths[3]] and paths[2] not in tree(project.directory)


def test_a_full_disk_leaves_the_repository_as_it_is(project, monkeypatch):
    def write_all(fd, data):
        if data.startswith(b"PACK"):
            raise OSError(errno.ENOSPC, "the disk is full")
        os.write(fd, data)

    monkeypatch.setattr(staging, "write_all", write_all)
    assert project.withheld(project.ended(COMMIT)) == "the disk is full"


def test_a_borrowed_node_reaches_no_repository_behind_a_link(project):
    ended = project.ended(COMMIT, is_untrusted=True)
    project.sh("mv .git ../far; ln -s ../far .git")
    assert "may not write" in project.withheld(ended)


class Killed(BaseException):
    """The node was killed: none of its later operations has any effect."""


def deliver_until(project, ended, fatal):
    """Return whether a delivery needs no more than some number of changes to names."""
    numbers = count()

    def failing(effect):
        def call(*args, **options):
            if next(numbers) >= fatal:
                raise Killed
            return effect(*args, **options)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        for name in ("rename", "link", "unlink", "mkdir", "rmdir"):
            patch.setattr(os, name, failing(getattr(os, name)))
        return bool(project.deliver(ended))
    return False


@pytest.mark.slow
def test_a_crash_at_any_point_keeps_the_history_and_the_repeat_completes_it(project):
    line = f"git branch -m old old/new; {COMMIT}; cp -a . ../../expected"
    ended = project.ended(line)
    shutil.copytree(project.directory, project.top / "before")
    for fatal in count():
        shutil.rmtree(project.directory)
        shutil.copytree(project.top / "before", project.directory)
        is_done = deliver_until(project, ended, fatal)
        assert project.log() in (["one"], ["two", "one"])
        assert not project.deliver(ended).problems, fatal
        assert tree(project.directory) == tree(project.top / "expected"), fatal
        if is_done:
            break
    assert fatal > 20


@pytest.mark.parametrize(
    "line", ["git worktree prune", "git -c gc.worktreePruneExpire=now gc -q"]
)
def test_a_worktree_that_the_task_could_not_see_is_not_pruned(project, line):
    project.sh("git worktree add -q ../tree; mv ../tree ../unseen")
    ended = project.ended(line)
    project.sh("mv ../unseen ../tree")
    assert "pruned the worktree" in project.withheld(ended)


@pytest.mark.parametrize(
    "script, line",
    [
        ("git worktree add -q ../tree; rm -r ../tree", "git worktree prune"),
        ("git worktree add -q tree", "rm -r tree .git/worktrees"),
    ],
)
def test_a_worktree_that_is_gone_is_pruned(project, script, line):
    project.sh(script)
    assert not project.deliver(project.ended(line, mirror=True)).problems
    assert not (project.directory / ".git/worktrees/tree").exists()
