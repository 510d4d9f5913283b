"""Every way into Leoronic on a system that it cannot run on. All are stand-ins."""

import os
import shutil
import subprocess
import sys

import pytest

from commands.port.errors import Refused
from commands.setup import visits
from node import NOT_LINUX
from tests.support import requires
from tests.support.helpers import CHECKOUT

SENTENCE = f"leoronic: {NOT_LINUX}\n"
NO_PROC = "leoronic: /proc is not mounted; as root, type: mount -t proc proc /proc\n"
BASH = shutil.which(os.environ.get("BASH_UNDER_TEST", "bash"))
SYSTEMS = {"darwin23": "Darwin", "freebsd14.0": "FreeBSD", "msys": "MINGW64_NT-10.0"}
CALLS = "", "--background", "--ghost", "--help", "--demo", "nodes", "run true", "join a"
# Runs a script as a Python of another platform would, which also lacks some modules.
AS_PLATFORM = """import runpy, sys
sys.platform, script = sys.argv[1:]
sys.modules.update(dict.fromkeys(["fcntl", "pwd", "resource", "termios"]))
runpy.run_path(script, run_name="__main__")"""


class Machine:
    """A home directory, and a PATH with nothing but bash, uname and dirname."""

    def __init__(self, top):
        self.home, self.bin = top / "home", top / "bin"
        self.home.mkdir()
        self.bin.mkdir()
        (self.bin / "bash").symlink_to(BASH)
        (self.bin / "dirname").symlink_to(shutil.which("dirname"))
        self.program("uname", 'echo "$KERNEL"')
        self.env = {"PATH": str(self.bin), "HOME": str(self.home)}
        self.env.update(LEORONIC_ADDRESS="127.0.0.1", LEORONIC_DISCOVERY="off")
        self.become("darwin23")

    def become(self, ostype):
        self.env.update(OSTYPE=ostype, KERNEL=SYSTEMS.get(ostype, "Linux"))

    def program(self, name, line):
        (self.bin / name).write_text(f"#!/bin/sh\n{line}\n")
        (self.bin / name).chmod(0o755)

    def run(self, *words):
        done = subprocess.run(
            list(map(str, words)),
            env=self.env,
            cwd=str(self.home),
            input="",
            capture_output=True,
            text=True,
        )
        assert not list(self.home.iterdir())
        return done.returncode, done.stdout, done.stderr


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


@pytest.mark.parametrize("ostype", SYSTEMS)
def test_every_call_of_the_launcher_says_that_linux_is_needed(machine, ostype):
    machine.become(ostype)
    for call in CALLS:
        said = machine.run(BASH, CHECKOUT / "leoronic", *call.split())
        assert said == (111, "", SENTENCE), call
    assert len(SENTENCE) <= 80


def test_so_does_sh_with_or_without_bash_and_with_windows_line_ends(machine, tmp_path):
    copy = tmp_path / "leoronic"
    copy.write_bytes((CHECKOUT / "leoronic").read_bytes().replace(b"\n", b"\r\n"))
    assert machine.run(BASH, copy) == (111, "", SENTENCE)
    assert machine.run("/bin/sh", CHECKOUT / "leoronic") == (111, "", SENTENCE)
    (machine.bin / "bash").unlink()
    assert machine.run("/bin/sh", CHECKOUT / "leoronic") == (111, "", SENTENCE)


def test_so_do_the_tests(machine):
    assert machine.run(BASH, CHECKOUT / "tests/run") == (2, "", SENTENCE)


def test_so_does_an_installed_command_without_gnu_readlink(machine, tmp_path):
    shutil.copy(str(CHECKOUT / "packaging/bin/leoronic"), str(machine.bin))
    (tmp_path / "share").mkdir()
    (tmp_path / "share/leoronic").symlink_to(CHECKOUT)
    (tmp_path / "by pipx").symlink_to(machine.bin / "leoronic")
    real = shutil.which("readlink")
    machine.program("readlink", f'[ "$1" != -f ] && exec {real} "$@"; ! echo no -f >&2')
    for command in (machine.bin / "leoronic", tmp_path / "by pipx"):
        assert machine.run(BASH, command) == (111, "", SENTENCE)


@pytest.mark.parametrize("shell", [BASH, "zsh", "dash"], ids=["bash", "zsh", "dash"])
@pytest.mark.parametrize("folder", [".", "packaging/bin"])
def test_sourcing_says_it_and_leaves_the_shell_open(machine, shell, folder):
    requires.programs(shell)
    script = 'OSTYPE=darwin23; . "$1"; echo "code $?"; command -v leoronic_run'
    file = CHECKOUT / folder / "leoronic_utilities"
    said = machine.run(shutil.which(shell), "-c", script, shell, file)
    assert said[1:] == ("code 2\n", SENTENCE)


def test_an_old_bash_on_linux_is_named(machine):
    machine.become("linux-gnu")
    script = 'BASH_VERSION=3.2.57; . "$1"; echo "code $?"'
    old = "leoronic: bash 4 or newer is needed; found 3.2.57\n"
    run = BASH, "-c", script, "bash"
    assert machine.run(*run, CHECKOUT / "leoronic") == (111, "", old)
    assert machine.run(*run, CHECKOUT / "leoronic_utilities") == (0, "code 2\n", old)


def test_linux_pays_no_process_and_may_have_any_ostype(machine):
    source = BASH, "-c", '. "$1" && type -t leoronic_run', "bash"
    machine.become("Custom")
    assert machine.run(*source, CHECKOUT / "leoronic_utilities")[1] == "function\n"
    del machine.env["OSTYPE"]
    machine.program("uname", "echo called >~/uname")  # which `run` would notice
    assert machine.run(*source, CHECKOUT / "leoronic_utilities")[1] == "function\n"
    assert machine.run(BASH, CHECKOUT / "leoronic", "nodes")[0] == 3


@pytest.mark.parametrize("platform", ["darwin", "win32"])
def test_python_says_it(machine, platform, tmp_path):
    machine.env["PYTHONPATH"] = str(CHECKOUT)
    python = sys.executable, "-Bc", AS_PLATFORM, platform
    for script in ("comrade.py", "ghost.py"):
        assert machine.run(*python, CHECKOUT / script) == (111, "", SENTENCE)
    machine.env["PYTHONPATH"] = str(CHECKOUT / "python")
    (tmp_path / "mine.py").write_text("from leoronic import Cluster")
    assert machine.run(*python, tmp_path / "mine.py")[2].endswith("Error: " + SENTENCE)


@pytest.mark.medium
def test_linux_without_proc_is_told_to_mount_it(machine):
    unshare = [shutil.which("unshare") or "false", "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode:
        pytest.skip("needs a mount namespace")
    machine.become("linux-gnu")
    machine.env["PATH"] = os.environ["PATH"]
    hide = *unshare, "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh"
    for call in ("", "--ghost", "run true", "join a", "--join-here"):
        said = machine.run(*hide, BASH, CHECKOUT / "leoronic", *call.split())
        assert said == (111, "", NO_PROC), call
    for script in ("comrade.py", "ghost.py"):
        said = machine.run(*hide, sys.executable, CHECKOUT / script)
        assert said == (111, "", NO_PROC)


def refusal_of_join(machine, monkeypatch, login):
    """Visit a machine whose sshd runs this line, with the command as $command."""
    machine.program("ssh", f'[ "$1" != -G ] || exit; for command; do :; done; {login}')
    for name, value in machine.env.items():
        monkeypatch.setenv(name, value)
    request = visits.HostRequest([], ["other"], [])
    with visits.visiting(request, "other", "--join-here", b"cookie") as visit:
        with pytest.raises(Refused) as refusal:
            visit.answer("joined")
    return str(refusal.value)


@pytest.mark.parametrize("ostype", SYSTEMS)
def test_join_says_it_and_sends_nothing(machine, monkeypatch, ostype):
    machine.become(ostype)
    login = 'echo Welcome; /bin/sh -c "$command"; /usr/bin/timeout 0.1 /bin/cat >~/got'
    assert refusal_of_join(machine, monkeypatch, login) == NOT_LINUX
    assert (machine.home / "got").read_text().replace("exit", "").strip() == ""


@pytest.mark.parametrize(
    "login",
    [
        pytest.param('/bin/sh -c "$command"', id="bsd"),
        pytest.param(r"printf 'bash is not recognized\r\n' >&2; exit 1", id="windows"),
    ],
)
def test_join_says_it_too_where_there_is_no_bash(machine, monkeypatch, login):
    (machine.bin / "bash").unlink()
    assert NOT_LINUX in refusal_of_join(machine, monkeypatch, login)
