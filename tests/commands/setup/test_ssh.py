"""The scripts that join and borrow send to other machines, run by local shells."""

import shutil
import subprocess

import pytest

from commands.borrow import setup
from commands.setup import ssh

SHELLS = list(filter(shutil.which, "sh bash zsh tcsh bsd-csh fish".split()))
PROFILE = """PATH=/usr/bin:/bin; echo welcome; read answer; cd /
module() { test -e /nowhere; [ "$2" = tool ] || { echo "no $2" >&2; return 1; }; }"""


@pytest.mark.parametrize("shell", SHELLS)
def test_a_script_means_the_same_to_every_login_shell(shell):
    text = "".join(map(chr, range(2, 127))) * 50 + "\\\\ \\0101 \\c !! \n"
    line = ssh.command_line("cat <<'END'\n%sEND" % text)
    assert subprocess.check_output([shell, "-c", line]) == text.encode()


def test_only_whole_lines_that_begin_with_the_mark_are_answers():
    reader, mark = ssh.AnswerReader(), ssh.MARK
    for byte in f"+ echo {mark} a 1\nhello\n{mark} b 2 3\r\n/home/me".encode():
        reader.feed(bytes([byte]))
    reader.finish()
    first = "b", "2 3", f"+ echo {mark} a 1; hello"
    assert list(reader.answers) == [first, (ssh.END, "", "/home/me")]


def set_up(home, line):
    """Return the setup's error, and the output of the program after it."""
    (home / ".bash_profile").write_text(PROFILE)
    (home / "lenient").write_text("false; true")
    script = setup.with_setup(line, "~", 'read word; echo "$word ${PATH%%:*}"')
    env = {"HOME": str(home), "PATH": "/mine:/usr/bin:/bin"}
    done = subprocess.run(
        ["bash", "-c", script], input=b"input\n", env=env, stdout=subprocess.PIPE
    )
    reader = ssh.AnswerReader()
    reader.feed(done.stdout)
    reader.finish()
    return setup.failure(reader.answers), reader.answers[-1].said


@pytest.mark.parametrize(
    "line",
    [
        "module load tool\n. ./lenient # a comment",
        "module load other || true",
        "cat; echo loading; exec >/dev/null; set -eu",
    ],
)
def test_a_setup_leaves_the_program_its_input_its_output_and_its_path(tmp_path, line):
    assert set_up(tmp_path, line) == ("", "input /mine")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("module load other; true", "no other"),
        ("module load other && true", "no other"),
        ("true\n(exit 4)\ntrue", "exit code 4"),
        ("exit", "it ended the shell"),
        ("echo 'open", "unexpected EOF"),
    ],
)
def test_a_failed_setup_is_explained_and_nothing_runs_after_it(tmp_path, line, reason):
    failure, printed = set_up(tmp_path, line)
    assert reason in failure and "welcome" not in failure and "input" not in printed
