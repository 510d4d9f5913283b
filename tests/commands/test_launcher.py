"""The launcher, `bash leoronic`: mostly with a stub in place of comrade.py."""

import os
import pty
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support import requires
from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, copy_program

BASH = shutil.which(os.environ.get("BASH_UNDER_TEST", "bash")) or "bash"
PYTHON = sys.executable  # suitable for a node
STUB = """
import os, sys
def main(arguments):
    for words in ([str(os.getpid()), *arguments], sys._xoptions, os.environ):
        for word in words:
            value = "=" + words[word] if words is os.environ else ""
            sys.stdout.buffer.write(os.fsencode(word + value) + b"\\0")
        sys.stdout.buffer.write(b"|\\0")
"""
FAKE = """#!/bin/sh
# An interpreter that prints a fixed answer to the launcher's probe
case "$*" in
*import*) printf 'ANSWER' ;;
*) echo "$0 $*" ;;
esac
"""


@pytest.fixture
def program(tmp_path):
    """Return a folder with copies of the launcher and utilities, and a stub."""
    folder = tmp_path / "pro gram"
    shutil.copytree(str(CHECKOUT / "node"), str(folder / "node"))
    for name in ("leoronic", "leoronic_utilities"):
        shutil.copy(str(CHECKOUT / name), str(folder))
    (folder / "comrade.py").write_text(STUB)
    return folder


def environment(program, **more):
    state = str(program.parent / "state dir")
    return {"LEORONIC_HOME": state, "LEORONIC_DISCOVERY": "off", **more}


def launch(program, *arguments, **more):
    """Run `bash leoronic` from /, with an environment of just these variables."""
    done = subprocess.run(
        [BASH, str(program / "leoronic"), *arguments],
        env=environment(program, **more),
        stdin=subprocess.DEVNULL,
        cwd="/",
        capture_output=True,
        timeout=60,
    )
    return done.returncode, done.stdout, done.stderr


def fake(folder, name, *answer, text=FAKE):
    """Create a fake interpreter that prints this answer to the launcher's probe."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / name
    path.write_text(text.replace("ANSWER", "".join(line + "\\n" for line in answer)))
    path.chmod(0o755)
    return path


@pytest.mark.medium
@pytest.mark.parametrize("options", [[], ["-efu", "-o", "pipefail"]])
@pytest.mark.parametrize(
    "given",
    [
        {},
        {"HOME": "/x", "LC_ALL": "POSIX", "PYTHONPATH": "/x", "PATH": "/bin"},
        {"PYTHONHOME": "/x", "BASH_ENV": "/x", "SHELLOPTS": "braceexpand:hashall"},
    ],
)
def test_the_launcher_becomes_the_comrade_and_keeps_the_environment(
    options, given, program
):
    given = environment(program, LEORONIC_PYTHON=PYTHON, **given)
    command = [BASH, *options, str(program / "leoronic"), "--background"]
    process = subprocess.Popen(command, env=given, stdout=subprocess.PIPE)
    arguments, flags, words = os.fsdecode(process.communicate()[0]).split("|\0")[:3]
    assert arguments.split("\0")[:-1] == [str(process.pid), "--background"]
    assert flags == "utf8\0"
    found = dict(word.split("=", 1) for word in words.split("\0")[:-1])
    # Any bash adds these, and Python LC_CTYPE where the locale is C (PEP 538).
    for name in ("_", "PWD", "SHLVL", "LC_CTYPE"):
        found.pop(name, None)
    assert ":/usr/bin:" in found["PATH"] or "PATH" in given
    if "SHELLOPTS" in given:  # the user's own, with those that bash was called with
        assert set(found.pop("SHELLOPTS").split(":")) >= {"braceexpand", "hashall"}
        assert "errexit" not in given.pop("SHELLOPTS")
    assert found == dict(given, PATH=found["PATH"])


@pytest.mark.medium
def test_the_launcher_starts_through_links_and_from_a_read_only_folder(
    program, tmp_path
):
    (tmp_path / "leo").symlink_to("pro gram/leoronic")
    program.chmod(0o555)
    env = environment(program, LEORONIC_PYTHON=PYTHON, PATH=os.environ["PATH"])
    for command in (["bash", "leo"], ["sh", str(tmp_path / "leo")], ["./leo"]):
        subprocess.run(command, cwd=str(tmp_path), env=env, check=True)
    program.chmod(0o755)


def test_a_wrong_call_or_an_incomplete_copy_is_reported(program):
    for arguments in (["--foo"], ["--help", "--demo"], [""]):
        code, out, err = launch(program, *arguments)
        assert (code, out) == (100, b"") and b"leoronic [--background" in err
    (program / "comrade.py").unlink()
    code, _, err = launch(program)
    assert code == 111 and b"comrade.py; copy the whole folder" in err


def test_a_verb_is_the_utility_of_that_name(program):
    with open(str(program / "leoronic_utilities"), "a") as file:
        file.write('leoronic_say() { printf "%s|" "$-" "$@"; cat; return 7; }\n')
    assert launch(program, "say", "a b", "") == (7, b"hB|a b||", b"")


@pytest.mark.medium
def test_a_mistyped_verb_gets_a_suggestion(tmp_path):
    env = {"PATH": os.environ["PATH"], "LEORONIC_HOME": str(tmp_path)}
    for wrong, meant in (("quee", b"get_queue"), ("add-task", b"add_task")):
        code, out, err = launch(CHECKOUT, wrong, **env)
        assert (code, out) == (100, b"") and meant in err


@pytest.mark.slow
def test_help_needs_no_node(tmp_path):
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "LEORONIC_HOME": ""}
    code, text, err = launch(CHECKOUT, "help", "run", **env)
    assert (code, err) == (0, b"") and b"--send" in text
    for option in ("--help", "-h"):
        assert launch(CHECKOUT, "run", option, **env) == (0, text, b"")
        assert b"LEORONIC_PORT" in launch(CHECKOUT, option, **env)[1]
    script = "source ./leoronic_utilities; cd /; leoronic_run --help; leoronic_help run"
    both = subprocess.check_output([BASH, "-c", script], cwd=str(CHECKOUT), env=env)
    spelled = launch(CHECKOUT, "help", "run", leoronic__spelling="leoronic_", **env)[1]
    assert both == spelled * 2 and spelled.startswith(b"leoronic_run ")
    assert b"get_queue" in launch(CHECKOUT, "help", **env)[1]
    assert os.listdir(str(tmp_path)) == []


@pytest.mark.slow
def test_a_copy_with_windows_line_ends_works(tmp_path):
    program = copy_program(tmp_path / "program")
    for path in program.rglob("*"):
        if path.is_file() and path.suffix in ("", ".py", ".bash"):
            path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
    with Member(program=program) as node:
        script = 'leoronic_run echo a; bash "${0%_*}" run "echo b; exit 7"'
        assert node.sh(script)[:2] == (7, b"a\nb\n")
        assert "command not found" not in node.printed()


def test_git_never_writes_windows_line_ends(tmp_path):
    requires.programs("git")
    for name in (".gitattributes", "leoronic"):
        shutil.copy(str(CHECKOUT / name), str(tmp_path))
    git = "git init -q; git add .; rm leoronic; git -c core.autocrlf=true checkout -q ."
    subprocess.run(git, shell=True, cwd=str(tmp_path), check=True)
    assert b"\r" not in (tmp_path / "leoronic").read_bytes()


def test_without_psutil_nothing_is_printed_or_installed(program, tmp_path):
    venv = tmp_path / "venv"
    subprocess.run([PYTHON, "-m", "venv", "--without-pip", str(venv)], check=True)
    code, _, err = launch(program, LEORONIC_PYTHON=str(venv / "bin/python"))
    assert (code, err) == (0, b"")
    assert not (tmp_path / "state dir").exists()


@pytest.mark.medium
def test_a_signal_that_was_ignored_stays_ignored():
    # Under nohup when the terminal closes, and in the background of a script at Ctrl-C.
    for how, number in (("nohup", signal.SIGHUP), ("", signal.SIGINT)):
        with Member(prefix=["bash", "-c", how + ' "$@" & wait', "bash"]) as node:
            node.prefix = []
            os.kill(int((node.home / "control").read_text().split()[2]), number)
            time.sleep(0.3)
            assert node.sh("leoronic_get_tags; leoronic_stop") == (0, b"", b"")


@pytest.mark.slow
def test_files_that_tasks_write_into_the_programs_folder_are_not_imported(tmp_path):
    program = copy_program(tmp_path / "program")
    for name in ("re.py", "signal.py", "json.py", "settings.py"):
        (program / name).write_text("raise SystemExit('written by a task')")
    node = Member(program=program, env={"PYTHONPATH": str(program)})
    node.directory.rmdir()
    node.directory.symlink_to(program)
    with node:
        ghost = [node.env["LEORONIC_PYTHON"], "ghost.py", "--help"]
        out = subprocess.check_output(ghost, cwd=str(program))
        assert out.startswith(b"usage: python3 ghost.py")


@pytest.mark.medium
def test_a_background_node_keeps_no_descriptor_of_its_caller():
    node = Member()
    ours, theirs = os.pipe()
    command = [*node.command(), "--background"]
    try:
        subprocess.run(command, env=node.env, pass_fds=[theirs], check=True)
        os.close(theirs)
        assert os.read(ours, 1) == b""  # No process has it open.
        assert node.sh("leoronic_get_tags; leoronic_stop")[0] == 0
    finally:
        node.close()


def test_the_first_suitable_python_is_used(program, tmp_path):
    bin_ = tmp_path / "b in"
    path = "%s:/usr/bin:/bin" % bin_
    fake(bin_, "python3", "is Python 3.5", "")
    fake(bin_, "python3.13", text="#!/bin/sh\necho not installed >&2; exit 127\n")
    fake(bin_, "python3.11", "ok", str(fake(tmp_path, "real python")))
    start = "%s -ES -W ignore -X utf8 %s/node/__init__.py comrade\n"
    code, out, err = launch(program, PATH=path)
    assert (code, err) == (0, b"")
    assert out.decode() == start % (tmp_path / "real python", program)


@pytest.mark.slow
def test_every_installed_python_is_judged_by_its_version(program):
    pyenv = (Path.home() / ".pyenv/versions").glob("*/bin/python")
    for python in [*map(str, pyenv), "/usr/bin/python2", "/nowhere"]:
        ask = [python, "-c", "import sys; print(sys.version_info >= (3, 7))"]
        is_there = os.path.exists(python)
        fits = is_there and subprocess.check_output(ask) == b"True\n"
        code, _, err = launch(program, LEORONIC_PYTHON=python)
        assert code == (0 if fits else 100), err
        assert fits or (b" is Python " if is_there else b"no such program") in err


@pytest.mark.parametrize("user", ["0", "1000"])
def test_where_python_is_missing_the_package_manager_is_offered(
    user, program, tmp_path
):
    launcher = program / "leoronic"
    text = launcher.read_text().replace("/usr/bin/python3", "/no/python3")
    launcher.write_text(text.replace("EUID", user))
    bin_ = tmp_path / "bin"
    fake(bin_, "get", "ok", "")
    install = '#!/bin/sh\n[ "$1" = update ] || cp "${0%/*}/get" "${0%/*}/python3"\n'
    fake(bin_, "apt-get", text=install)
    fake(bin_, "sudo", text='#!/bin/sh\n[ "$1" = -n ] || exec "$@"\n')
    for name in ("readlink", "cp", "sh"):
        (bin_ / name).symlink_to(shutil.which(name) or "/")
    line = b"apt-get update; apt-get install -y python3"
    code, out, err = launch(program, PATH=str(bin_))  # without a terminal
    assert b"Python 3.7 or newer is needed, with sqlite3 and ssl; found none\n" in err
    if user == "0":  # Root is not asked.
        assert (code, out.startswith(bytes(bin_ / "python3"))) == (0, True)
        return
    assert (code, out) == (111, b"") and err.endswith(b"with: sudo sh -c '%s'\n" % line)
    (bin_ / "sudo").rename(bin_ / "allowing")
    fake(bin_, "sudo", text="#!/bin/sh\necho Sorry, you may not run sudo >&2; exit 1\n")
    assert launch(program, PATH=str(bin_))[2].endswith(b"with: su -c '%s'\n" % line)
    (bin_ / "allowing").replace(bin_ / "sudo")
    for answer, expected in ((b"n\n", 111), (b"\n", 0)):
        ours, theirs = pty.openpty()
        os.write(ours, answer)
        env = environment(program, PATH=str(bin_))
        command = [BASH, str(launcher)]
        code = subprocess.call(command, env=env, stdin=theirs, stderr=theirs)
        assert code == expected
        printed = b""
        while b"install it now with: sudo" not in printed:
            printed += os.read(ours, 10000)
