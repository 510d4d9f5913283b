"""A rename in a view does what it does on a local disk, or the run does not count."""

import os
import sys

import pytest

from node.kernel import rename_filter
from node.view import abilities
from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import VIEWS, in_ways
from tests.support.clusters.nodes import Member
from tests.support.helpers import until
from tests.support.samples.as_local import tree

pytestmark = pytest.mark.slow
with_outside_paths = in_ways(Way.FULL, Way.LOCAL)

# Hidden files are not sent, so these folders are in a view's lower layer.
FILES = "mkdir -p .d/e/ro .full/x .none ../done; echo a >.d/a; echo b >.d/e/ro/b; "
FILES += "ln -s a .d/l; chmod 750 .d; touch -d @5 .d/a .file\n"
PERL = """perl -e '%s'"""
# Runs a command under a seccomp listener that hears of no call.
UNDER_LISTENER = f"""
import os, sys
exec(open({rename_filter.__file__!r}).read())
CALLS.clear()
os.set_inheritable(listen(), True)
os.execvp(sys.argv[1], sys.argv[1:])
"""


def local_and_remote(caller, line):
    """Return stdout and the files after a line, in a bash and as a task."""
    outcomes = []
    for how in "bash -c", "leoronic_run --mirror":
        caller.check("rm -rf ../done; find -mindepth 1 -delete")
        out = caller.check(f'{FILES}{how} "$LINE"', env={"LINE": line})
        outcomes.append((out, tree(caller.top)))
    return outcomes


@in_ways(*VIEWS)
@pytest.mark.parametrize(
    "code",
    [
        'rename ".d", "new"; print -M "new/a" > 9, -e ".d"',
        'open F, ">>.d/a"; rename ".d/", ".none/"; print F "z"',
        'print rename(".d", $_), "$!\\n" for qw(.full .file .d/e/x absent/x)',
    ],
)
def test_a_folder_that_was_not_sent_is_renamed(caller, code):
    local, remote = local_and_remote(caller, PERL % code)
    assert remote == local


@with_outside_paths
@pytest.mark.parametrize(
    "line",
    [
        "echo r >t; " + PERL % 'rename "t", "../done/r"',
        "mkdir -p t/u; echo r >t/u/r; ln -s u t/l; " + PERL % 'rename "t", "../done/t"',
        "echo r >../done/t; " + PERL % 'rename "../done/t", "r"',
        "echo r >t; " + PERL % 'rename $_, "../done"; print "$!\\n" for qw(t no t/)',
        "echo r >t; mv t ../done; mv -n .file ../done/t; mv .none ../done",
        'cd .full; echo r >t; python3 -c "import os; '
        "os.rename('t', 'r', dst_dir_fd=os.open('../../done', 0))\"",
    ],
)
def test_a_name_crosses_the_border_of_the_directory(caller, line):
    local, remote = local_and_remote(caller, line)
    assert remote == local


@in_ways(Way.LOCAL)
@pytest.mark.parametrize(
    "code, result",
    [
        ('$t = "$ENV{PWD}.t"; open F, ">$t"; rename $t, "r"; print F "late"', "r"),
        (
            'chdir ".none"; rename "$ENV{PWD}/.none", "$ENV{PWD}/n"; `echo -n late >r`',
            "n/r",
        ),
    ],
)
def test_a_file_in_use_is_renamed_in_a_direct_run(caller, code, result):
    caller.expect_ways(Way.DIRECT)
    (caller.folder / "s.pl").write_text(code)
    code, _, err = caller.sh(FILES + "leoronic_run perl s.pl")
    assert (code, (caller.folder / result).read_text()) == (0, "late"), err
    assert "which a view cannot do" in err


@in_ways(Way.LOCAL)
def test_a_program_that_makes_up_for_a_refusal_has_met_no_limit(caller):
    line = "exec 3>t; echo r >&3; mv t ../done/r; mv ../old ."
    caller.check(f"{FILES}echo o >../old; sleep 0.1; leoronic_run '{line}'")
    assert caller.check("cat ../done/r old; ls ..") == "r\no\ndone\nwork\n"


@in_ways(Way.LOCAL)
def test_a_refusal_concerns_one_of_many_short_tasks(caller):
    line = 'open F, ">../old" and rename "../old", "new" if {} == 40'
    script = f"leoronic_map {PERL % line} -- {{1..80}}"
    code, _, err = caller.sh(script)
    assert code == 0 and "the job ran directly" in err, err
    assert caller.check("ls . ..") == ".:\nnew\n\n..:\nwork\n"
    assert Way.DIRECT in caller.ways_used()
    caller.expect_ways(*caller.ways_used())


@in_ways(Way.LOCAL)
def test_no_rename_is_lost_to_a_signal_in_silence(caller):
    (caller.folder / "s.pl").write_text(
        "use Time::HiRes 'ualarm'; $SIG{ALRM} = sub {}; open F, '>0'; ualarm 50, 50;"
        "$n += rename $n + 0, $n + 1 for 1..2000; ualarm 0; print $n"
    )
    code, out, err = caller.sh("leoronic_run perl s.pl")
    assert code == 0 and (out == "2000" or "a signal interrupted a rename" in err), err


def test_a_node_under_another_seccomp_listener_renames_without_a_view(tmp_path):
    requires.as_root(os.geteuid() == 0 and os.path.exists("/dev/fuse"), "needs FUSE")
    folder = tmp_path / "work"
    folder.mkdir()
    (folder / "s.pl").write_text('rename ".d", "new"; rename ".full/x", ".none"')
    with Member(prefix=[sys.executable, "-c", UNDER_LISTENER]) as node:
        obstacle = abilities.NO_LISTENER.encode()
        until("doctor names it", lambda: obstacle in node.sh("leoronic_doctor")[1])
        code, _, err = node.sh(FILES + "leoronic_run --mirror perl s.pl", cwd=folder)
        (tmp_path / "above").write_text("seen")
        needs_view = node.sh("leoronic_run perl -pe1 ../above", cwd=folder)
    assert needs_view[:2] == (0, b"seen")
    assert (code, (folder / "new/e/ro/b").read_text()) == (0, "b\n"), err
    assert not (folder / ".d").exists() and not (folder / ".full/x").exists()
