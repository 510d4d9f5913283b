"""What results may do at home, on real nodes of ordinary users and in every way."""

import os
import subprocess
import tarfile

import pytest

from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import VIEWS, in_ways
from tests.support.fakes.round_trips import tree, write
from tests.support.samples import git_cases

# --- names and disks ------------------------------------------------------------------


def test_a_change_of_case_renames_photos_on_exfat(caller):
    disk = caller.exfat_folder()
    photos = {"a": "small", "b": "medium" * 60000, "c": "large" * 500000}
    write(disk, **{name + ".JPG": text for name, text in photos.items()})
    caller.check("leoronic_map --mirror 'mv {} {.}.jpg' -- *.JPG", disk)
    assert sorted(os.listdir(disk)) == ["a.jpg", "b.jpg", "c.jpg"]
    assert tree(disk) == {name + ".jpg": text for name, text in photos.items()}


def archive(caller, names):
    """Make a.tar with an empty file for each name."""
    with tarfile.open(caller.folder / "a.tar", "w") as file:
        for name in names:
            file.addfile(tarfile.TarInfo(name))


def test_no_name_in_an_archive_leads_out_of_the_directory(caller):
    write(caller.home, **{".bashrc": "mine"})
    targets = caller.home / ".bashrc", caller.home / ".ssh/keys", caller.top / "new"
    tops = ".leoronic_outside", ".leoronic-outside"
    names = sorted(f"{top}{target}" for top in tops for target in targets)
    archive(caller, names)
    look = "'find .leo* -type f'"
    out = caller.check(f"""
        id=$(leoronic_add tar xf a.tar)
        leoronic_run --after $id {look}
        leoronic_wait $id >&2; leoronic_get $id ../copy
        leoronic_run {look}""")
    assert sorted(out.splitlines()) == sorted(names * 2)
    assert sorted(tree(caller.folder)) == [*names, "a.tar"]
    assert sorted(tree(caller.top / "copy")) == names
    assert targets[0].read_text() == "mine" and not any(
        map(os.path.exists, targets[1:])
    )
    # A task with credentials stays at home.
    caller.check(f"rm -r .leo*'{caller.home}/.ssh'")
    caller.check("leoronic_run --mirror rm -r .leoronic_outside .leoronic-outside")
    assert os.listdir(caller.folder) == ["a.tar"]


@in_ways(Way.FULL, Way.LOCAL)
def test_no_name_leads_out_of_the_directory_of_a_pool(caller):
    name = f".leoronic_outside{caller.top}/new"
    archive(caller, [name])
    script = """import leoronic, shutil
with leoronic.Cluster() as pool:
    pool.submit(shutil.unpack_archive, "a.tar").result()
"""
    write(caller.folder, **{"s.py": script})
    caller.check("python3 s.py", env={"PYTHONPATH": f"{caller.node.program}/python"})
    assert name in tree(caller.folder) and os.listdir(caller.top) == ["work"]


@in_ways(Way.FULL, Way.LOCAL)
def test_delivered_results_survive_a_power_cut(caller, tmp_path):
    """A copy of a mounted disk's image has only what has reached that disk."""

    def as_root(script):
        subprocess.run(["sh", "-ec", script, caller.folder], cwd=tmp_path, check=True)

    requires.programs("mkfs.ext4")
    as_root('mkfs.ext4 -q image 16M; mount -o loop,commit=600 image "$0"')
    try:
        caller.check("""leoronic_run 'for n in {1..50}; do echo $n >$n; done'
            leoronic_map 'mkdir -p d/{}; echo {} >d/{}/r' -- {1..9}""")
        before = tree(caller.folder)
        as_root('cp image cut; umount -l "$0"; mount -o loop cut "$0"')
        assert len(before) == 59 and tree(caller.folder) == before
    finally:
        as_root('umount -l "$0"')


# --- outside the directory ------------------------------------------------------------


@in_ways(Way.FULL, Way.LOCAL)
def test_a_folder_is_not_dropped_for_being_named_like_a_cache(caller):
    folders = ".cache", ".my_cache", "var/cache", "__pycache__"
    script = (
        f"cd ../out; for d in {' '.join(folders)}; do mkdir -p $d; echo b >$d/s; done"
    )
    write(caller.folder, script=script)
    caller.check(
        "mkdir -p ../out/.cache; leoronic_run 'echo a >../out/.cache/r; sh script'"
    )
    expected = {f"{folder}/s": "b\n" for folder in folders}
    assert tree(caller.top / "out") == {**expected, ".cache/r": "a\n"}


@in_ways(Way.FULL)
@pytest.mark.parametrize("from_ghost", [False, True])
def test_a_hidden_name_in_home_arrives_unless_it_is_a_cache(caller, from_ghost):
    name = caller.top.name
    write(caller.folder, script="cd; mkdir -p .cache; echo | tee .cache/c .other")
    line = f"leoronic_run 'sh script; seq 100000 >~/.{name}'"
    code, _, err = caller.sh(line, from_ghost=from_ghost)
    assert code == 0 and (caller.home / ".other").exists(), err
    assert (caller.home / f".{name}").read_text().endswith("\n100000\n")
    assert ".cache/c" not in tree(caller.home)


@in_ways(Way.FULL)
def test_a_chain_hands_on_its_files_outside_the_directory(caller):
    out = caller.check(
        """
        mkdir ../out; leoronic_drain $worker >&2
        one=$(leoronic_add 'seq 100000 >../out/r')
        two=$(leoronic_add --after $one 'echo two >>../out/r')
        three=$(cd ../out; leoronic_add --after $two tail -2 r)
        leoronic_undrain $worker >&2; leoronic_wait $one $two $three >&2
        leoronic_get_output $three; ls ../out; tail -1 ../out/r
        leoronic_get $one copy""",
        env={"worker": caller.worker.address},
    )
    assert out.split() == ["100000", "two", "r", "two"]
    assert list(tree(caller.folder / "copy")) == [
        f".leoronic_outside{caller.top}/out/r"
    ]


# --- attributes and hard links --------------------------------------------------------


def test_hard_links_and_attributes_end_up_as_after_a_local_command(caller):
    names = "appended", "edited", "twice", "anew", "equal"
    write(caller.folder, **dict.fromkeys(names, "one\n"))
    for name in names:
        os.setxattr(caller.folder / name, "user.tag", b"red")
    code, _, err = caller.sh("""cp -al . ../backup
        leoronic_run 'echo two >>appended; sed -i s/one/1/ edited twice
            sed -i s/1/2/ twice; rm anew; echo 3 >anew; sed -i s/x/y/ equal'""")
    assert code == 0 and "hard link" not in err
    texts = "one\ntwo\n", "1\n", "2\n", "3\n", "one\n"
    assert tree(caller.folder) == dict(zip(names, texts))
    old = dict.fromkeys(names, "one\n")
    assert tree(caller.top / "backup") == {**old, "appended": texts[0]}
    paths = [caller.folder / name for name in names]
    assert [path.stat().st_nlink for path in paths] == [2, 1, 1, 1, 1]
    assert {os.getxattr(path, "user.tag") for path in paths} == {b"red"}


@in_ways(*VIEWS)
def test_a_file_that_a_view_supplies_changes_its_links_only_with_proof(caller):
    old = "x" * (2 << 20)
    write(caller.folder, a=old, b=old, c=old, d=old + "d")
    caller.check("""cp -al . ../backup
        leoronic_run 'printf 2 >>a'; leoronic_run sed -i s/$/3/ b""")
    assert caller.ways_used() == {caller.way}
    caller.allow_home()
    caller.check("leoronic_run mv d c")
    for top, ends in (caller.folder, "23d"), (caller.top / "backup", "2xxd"):
        assert "".join(text[-1] for _, text in sorted(tree(top).items())) == ends


# --- repositories ---------------------------------------------------------------------


@pytest.fixture
def repository(caller):
    requires.programs("git")
    caller.check(git_cases.SETUP)
    return caller


def test_a_repository_ends_up_as_after_the_local_commands(repository):
    def state(folder, run):
        lines = "".join(f"{run} '{line}' >&2\n" for line in git_cases.STEPS)
        return repository.check(git_cases.FIXED_TIME + lines + git_cases.STATE, folder)

    repository.check("cp -a . ../local")
    local = state(repository.top / "local", "bash -c")
    assert state(repository.folder, "leoronic_run") == local


def test_commands_that_only_read_leave_a_repository_alone(repository):
    before = tree(repository.folder)
    code, _, err = repository.sh("leoronic_map 'git status -s; exit {}' -- 0 0 3")
    assert code == 1 and "index" not in err and "deliver" not in err
    assert tree(repository.folder) == before


def test_a_commit_that_meets_one_at_home_is_kept_for_get(repository):
    code, out, err = repository.sh(f"""echo 2 >a
        id=$(leoronic_add 'git commit -qam theirs; git gc -q; {pause(repository)}')
        until [ -e {repository.shared}/there ]; do sleep 0.05; done
        git commit -qam mine; cp -a .git ../before; touch {repository.shared}/go
        leoronic_wait $id >&2; echo $?
        set -e; leoronic_get $id; leoronic_get $id; diff -r .git ../before; echo .git*
        cp -rn .git.1/objects .git
        git log --format=%s $(tail -1 .git.1/logs/HEAD | cut -d' ' -f2)""")
    assert (code, out.split()) == (0, ["1", ".git", ".git.1", "theirs", "one"]), err
    assert "the repository .git was left as it is: it has changed here" in err


def pause(caller):
    """Return commands that announce the task, and then wait for the file `go`."""
    return f"d={caller.shared}; touch $d/there; until [ -e $d/go ]; do sleep 0.05; done"


def test_a_script_replaces_a_repository_unless_files_are_to_be_kept(repository):
    commit = "git -c user.name=A -c user.email=a@b commit -qm new"
    script = f"rm -rf .git; git init -q; git add a; {commit}"
    write(repository.folder, anew=script, pack="git commit -qam two; git gc -q")
    _, out, err = repository.sh("""echo 2 >a
        for words in 'sh pack' '--no-remove sh anew' 'sh anew'; do
            leoronic_run $words; echo $? $(git log --format=%s)
        done""")
    assert out.splitlines() == ["0 two one", "1 two one", "0 new"], err
    assert "may not remove files" in err
