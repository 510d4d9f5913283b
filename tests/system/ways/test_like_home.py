"""What a task finds besides files: rights, inodes, times and limits."""

import os
import shutil
import struct

import pytest

from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import until
from tests.support.machines.netlab import run
from tests.support.samples.as_local import PREPARE

pytestmark = pytest.mark.slow
with_callers_programs = in_ways(Way.FULL, Way.LOCAL)
# The job leaves the worker, and only then may the caller's machine take it.
THEN_AT_HOME = """id=$(leoronic_add {})
until leoronic_why $id | grep -q 'was void'; do sleep 0.1; done
leoronic_undrain >&2; leoronic_wait $id && leoronic_get_output $id
code=$?; leoronic_drain >&2; exit $code"""


def moved(caller, words, **more):
    """Run a task that cannot stay on the worker."""
    script = THEN_AT_HOME if caller.way is Way.FULL else "leoronic_run {}"
    return caller.sh(script.format(words), **more)


# --- rights ---------------------------------------------------------------------------


@pytest.fixture
def tools(caller):
    """A folder for the PATH whose files stay root's."""
    folder = caller.home / f"tools of {caller.top.name}"
    folder.mkdir()
    return folder


@with_callers_programs
@pytest.mark.parametrize("right", ["set-gid", "capability"])
def test_a_script_gets_the_rights_of_a_program(caller, tools, right):
    caller.expect_ways(Way.DIRECT)
    program, secret = shutil.copy("/bin/cat", str(tools / "peek")), tools / "secret"
    secret.write_text("1\n")
    secret.chmod(0o640)
    if right == "set-gid":
        os.chmod(program, 0o2755)
    else:  # to read any file
        os.setxattr(
            program, "security.capability", struct.pack("<5I", 0x2000001, 4, 0, 0, 0)
        )
    (caller.folder / "s.sh").write_text(
        'peek "$(dirname "$(type -p peek)")/secret" | wc -l'
    )
    code, out, err = moved(caller, "bash s.sh", env={"PATH": f"{tools}:/usr/bin:/bin"})
    assert (code, out) == (0, "1\n") and "the set-id program" in err, err


@with_callers_programs
def test_a_file_that_only_an_acl_opens_is_read(caller, tools):
    requires.programs("setfacl")
    (tools / "a").write_text("1\n")
    (tools / "a").chmod(0o600)
    run("setfacl", "-m", f"u:{caller.uid}:r", str(tools / "a"))
    assert caller.check(f"leoronic_run cat '{tools}/a'") == "1\n"


# --- inodes and times -----------------------------------------------------------------

REPOSITORY = PREPARE + (
    "mkdir data; seq 3 >data/a.csv; ln -s data/a.csv l; head -c 5M /dev/zero >big\n"
    "echo 'git diff-index --name-only HEAD' >data/s.sh; chmod +x data/s.sh\n"
    "repository; sleep 1; git status >/dev/null\n"
)


@with_callers_programs
def test_git_finds_a_clean_tree_clean_and_a_changed_file_changed(caller):
    requires.programs("git")
    caller.check(REPOSITORY)
    for line in "git diff-index --name-only HEAD", "data/s.sh", "git status --short":
        assert caller.check(f"leoronic_run {line}") == ""
    assert caller.check("cd data; leoronic_map ./s.sh -- {1..20}; ./s.sh") == ""
    line = "echo 4 >>data/a.csv; data/s.sh"
    assert caller.check(f"leoronic_run '{line}'; data/s.sh") == "data/a.csv\n" * 2


def test_a_result_keeps_the_time_that_a_build_tool_has_noted(caller):
    line = "sleep 0.1; echo >a; sleep 0.1; echo >b; stat -c %y a b"
    assert caller.check(f"leoronic_run '{line}'") == caller.check("stat -c %y a b")


def test_what_a_result_loses_is_reported(caller):
    line = "mkdir s; truncate -s 9M holes; chmod 2775 s"
    code, _, err = caller.sh(f"leoronic_run '{line}'")
    assert (
        code == 0 and "the holes of holes" in err and "sticky bit of s did not" in err
    )
    line = "mkdir s/t; echo >x; ln x y; rm x; head -c 2M /dev/zero >z"
    assert "back" not in caller.sh(f"chmod g+s s; leoronic_run '{line}'")[2]


@with_callers_programs
def test_a_disk_that_ignores_case_and_forgets_inodes(caller):
    disk = caller.exfat_folder()
    (disk / "s.sh").write_text("cat $(echo txt.atad/buS./. | rev)")
    (disk / ".Sub").mkdir()
    (disk / ".Sub" / "Data.TXT").write_text("1\n")
    worker = caller.worker.address
    task = caller.check(
        f"leoronic_drain {worker} >&2; leoronic_add sh s.sh", disk
    ).strip()
    before = (disk / ".Sub" / "Data.TXT").stat().st_ino

    def is_renumbered():  # The driver hears of an eviction a moment later.
        run("mount", "--internal-only", "-o", "remount", str(disk))
        return (disk / ".Sub" / "Data.TXT").stat().st_ino != before

    until("the inode has been evicted", is_renumbered)
    script = f"leoronic_undrain {worker} >&2; leoronic_wait {task}"
    assert caller.check(f"{script}; leoronic_get_output {task}", disk) == "1\n"


@with_callers_programs
def test_a_script_that_changes_the_case_of_a_name_loses_no_file(caller):
    disk = caller.exfat_folder()
    (disk / "s.pl").write_text('rename $_, lc for glob ".*G"')
    (disk / ".a.JPG").write_text("photo")
    caller.check("leoronic_run --mirror perl s.pl", disk)
    assert [path.read_text() for path in disk.glob(".*")] == ["photo"]


# --- the shell ------------------------------------------------------------------------


def test_a_task_has_the_callers_limits_and_number_of_threads(caller):
    show = "leoronic_run 'echo $(ulimit -Ss; ulimit -Sn) $OMP_NUM_THREADS'"
    usual = caller.check(show).split()
    files = caller.check("ulimit -Hn").strip()
    script = (
        f"{show}; ulimit -Ss 65536 -Sn hard; {show}; export OMP_NUM_THREADS=3; {show}"
    )
    assert caller.check(script).splitlines()[1:] == [
        f"65536 {files} {n}" for n in (1, 3)
    ]
    assert caller.check(show).split() == usual and usual[0] != "65536"


@in_ways(Way.FULL)
@pytest.mark.parametrize("words", ["-f s.awk", '"$(cat s.awk)"'])
def test_a_variable_that_awk_reads_is_sent_or_named(caller, words):
    (caller.folder / "s.awk").write_text(
        'BEGIN { print ENVIRON["SORT_KEY"] ENVIRON["API_KEY"] }'
    )
    run = "export SORT_KEY=2 API_KEY=3; leoronic_run"
    assert "add: --env API_KEY" in caller.sh(f"{run} --dry-run awk {words}")[2]
    assert caller.check(f"{run} --env API_KEY awk {words}") == "23\n"


# --- outside the directory ------------------------------------------------------------


@in_ways(Way.FULL)
def test_an_installation_is_real_and_other_hidden_writes_do_not_move_a_job(caller):
    caller.expect_ways(Way.FULL, Way.DIRECT)
    (caller.folder / "s.sh").write_text('install -D s.sh "$HOME/.local/$1/tool"')
    code, _, err = caller.sh("leoronic_run sh s.sh state")
    assert code == 0 and (caller.home / ".local/state/tool").exists(), err
    code, _, err = moved(caller, "sh s.sh bin")
    assert code == 0 and (caller.home / ".local/bin/tool").exists(), err


@in_ways(Way.FULL)
@pytest.mark.parametrize(
    "prepare, word",
    [
        ("echo 1 >~/.npmrc", "~/.npmrc"),
        ("mkdir -p ~/.cache/'a b'/m; echo 1 >~/.cache/'a b'/m/w", "~/.cache/'a b'/m/w"),
    ],
)
def test_the_remedy_for_a_private_file_works_as_printed(caller, prepare, word):
    caller.expect_ways(Way.FULL, Way.LOCAL)
    (caller.folder / "s.sh").write_text("cat " + word)
    caller.check(prepare + "; chmod -f 700 ~/.cache || :")
    code, out, err = moved(caller, "sh s.sh")
    assert (code, out) == (0, "1\n"), err
    remedy = err.partition("add: ")[2].splitlines()[0]
    assert caller.check(f"leoronic_run {remedy} sh s.sh") == "1\n"


def test_a_dry_run_describes_the_way(caller):
    script = "echo 1 >a; leoronic_run --dry-run cat $PWD/a; leoronic_run cat a"
    _, out, err = caller.sh(script.replace("$PWD", '"$PWD"'))
    assert f" in {caller.way.shown}, " in err and err.count("would run on") == 1
    assert (str(caller.folder) in out) == (caller.way is not Way.PLAIN)
    if caller.way.has_callers_programs:
        _, out, err = caller.sh("touch ../x; leoronic_run --dry-run cat ../x")
        assert "your programs and files" in err and "left out" not in err


def test_git_has_its_settings_and_secrets_are_only_at_home(caller):
    requires.programs("git")
    code, out, err = caller.sh(
        """export API_KEY=hush-4f9a1c77 GIT_CONFIG_COUNT=2
        export ARGS="-u $API_KEY" DIRENV_DIFF=$(env | gzip | base64 -w0)
        export GIT_CONFIG_KEY_0=http.extraHeader GIT_CONFIG_VALUE_0='Cookie: hush'
        export GIT_CONFIG_KEY_1=user.name GIT_CONFIG_VALUE_1=Ann
        leoronic_run 'git config user.name && env'"""
    )
    assert code == 0 and out.startswith("Ann\n"), err
    assert ("hush" in out) == ("DIRENV_DIFF" in out) == (caller.way is Way.LOCAL)


def test_a_closed_folder_is_read_elsewhere_only_if_the_line_names_a_file_in_it(caller):
    caller.check("mkdir -m 700 shut; echo 1 >shut/a; echo 2 >shut/b")
    (caller.folder / "s.sh").write_text("cat shut/b\n")
    assert caller.check("leoronic_run bash s.sh shut/a") == "2\n"
    if caller.way is Way.LOCAL:
        assert caller.check("leoronic_run bash s.sh") == "2\n"
        return
    caller.check("rm shut/b; echo 2 >shut/b")  # The worker has the first one.
    code, out, err = caller.sh("leoronic_run --retries 0 bash s.sh")
    assert code and "2" not in out and "--send shut/b" in err, err
    assert caller.check("leoronic_run --retries 0 --send shut/b bash s.sh") == "2\n"
    caller.check(
        """leoronic_run --name held bash s.sh 2>../said &
        until grep -qs 'waits for.*--send shut/b' ../said; do sleep 0.1; done
        leoronic_cancel held; wait"""
    )


@in_ways(Way.FULL, Way.PLAIN)
def test_a_grep_that_mostly_fails_holds_no_machine_back(caller):
    caller.check(f"leoronic_undrain; leoronic_run --on {caller.node.address} true")
    caller.check("leoronic_drain; touch {10..21}.txt; echo needle >21.txt")
    until("it is drained", lambda: caller.worker.ready() == [caller.worker.address])
    code, out, err = caller.sh("leoronic_map 'grep -l needle {}' -- *.txt")
    assert code and out == "21.txt\n" and "recent runs failed" not in err, err
    caller.expect_ways(caller.way, *caller.ways_used())
