"""`bash leoronic --install` and `--uninstall`.

The PATH holds stand-ins for crontab and systemctl and nothing else that could change
this machine's configuration.
"""

import os
import re
import shutil
import subprocess
import sys

import pytest

from node.program import INSTALLED_MARKER
from tests.support.helpers import CHECKOUT, free_port

pytestmark = pytest.mark.medium
CRONTAB = """#!/bin/sh
[ "$1" = - ] && exec cat >"$HOME/crontab"
[ -e "$HOME/broken" ] && { echo 'permission denied' >&2; exit 1; }
cat "$HOME/crontab" 2>/dev/null || { echo 'no crontab for ann' >&2; exit 1; }
"""
SYSTEMCTL = '#!/bin/sh\necho "$*" >>"$HOME/systemctl-calls"\n'
PYTHON = "#!/bin/sh\necho ok\n"
OTHERS = "# mine\n\n@reboot  other  # leoronic\n5 * * * * echo 'a\\b'\n"


class User:
    """A user in a directory with an awkward name, on a machine with these tools."""

    def __init__(self, home, **tools):
        self.home, self.directory = home, home / "it's 100% $work"
        self.crontab = home / "crontab"
        self.unit = home / ".config/systemd/user/leoronic.service"
        self.program = CHECKOUT
        self.directory.mkdir()
        bin_ = home / "bin"
        bin_.mkdir()
        for name in "bash cat id ls mkdir mv readlink rm sh tr".split():
            (bin_ / name).symlink_to(shutil.which(name))
        for name, text in tools.items():
            (bin_ / name).write_text(text)
            (bin_ / name).chmod(0o755)
        self.env = {
            "PATH": str(bin_),
            "HOME": str(home),
            "LEORONIC_PYTHON": sys.executable,
            "LEORONIC_ADDRESS": "127.0.0.1",
            "LEORONIC_PORT": str(free_port()),
            "LEORONIC_DISCOVERY": "off",
            "LEORONIC_COOKIE_FILE": str(home / "cookie"),
            "LEORONIC_TAGS": "one two",
        }

    def run(self, *words):
        command = [shutil.which("bash"), str(self.program / "leoronic"), *words]
        return subprocess.run(
            command,
            cwd=str(self.directory),
            env=self.env,
            capture_output=True,
            text=True,
        )


@pytest.mark.slow
def test_the_cron_line_starts_a_node_with_the_settings_of_the_install(tmp_path):
    user = User(tmp_path, crontab=CRONTAB)
    preview = user.run("--install").stdout
    assert "Nothing was written" in preview and not user.crontab.exists()
    assert user.run("--install", "--yes").returncode == 0
    line = user.crontab.read_text()
    assert line in preview and "%" not in line.replace("\\%", "")
    as_cron_runs_it = line[len("@reboot ") :].replace("\\%", "%")
    subprocess.run(["/bin/sh", "-c", as_cron_runs_it], env={"HOME": str(tmp_path)})
    try:
        assert user.run("get_tags").stdout.split() == ["one", "two"]
        task = user.run("add_task", "1K", "1", "1K", "true", "", "", ">here").stdout
        assert user.run("wait", task.strip()).returncode == 0
        assert os.listdir(str(user.directory)) == ["here"]
    finally:
        assert user.run("stop").returncode == 0


# How each cron changes a command before the shell gets it.
CRONS = {
    "Debian": lambda line: re.sub(r"\\([%\\])|%.*", lambda m: m.group(1) or "", line),
    "cronie": lambda line: re.sub(
        r"\\(%)|(\\.)|%.*", lambda m: m.group(1) or m.group(2) or "", line
    ),
    "BusyBox": lambda line: line,
}
AWKWARD = r"""it's "100%" $HOME `x` & a\b a\\b a\%b a\'b \ """.strip()


@pytest.mark.parametrize("compatibility", ["", "4.2"])
def test_awkward_paths_and_settings_survive_every_cron(compatibility, tmp_path):
    user = User(tmp_path, crontab=CRONTAB)
    user.directory = tmp_path / AWKWARD
    user.directory.mkdir()
    user.env.update(BASH_COMPAT=compatibility, LEORONIC_HOME="/" + AWKWARD)
    assert user.run("--install", "--yes").returncode == 0
    line = user.crontab.read_text()[len("@reboot ") :].partition(" exec ")[0]
    line += " printenv PWD LEORONIC_HOME"
    line = line.replace("printenv", shutil.which("printenv"))
    for name, cron in CRONS.items():
        printed = subprocess.check_output(["/bin/sh", "-c", cron(line)], text=True)
        assert printed == f"{user.directory}\n/{AWKWARD}\n", name


@pytest.mark.parametrize("compatibility", ["", "4.2"])
def test_awkward_paths_and_settings_are_quoted_for_systemd(compatibility, tmp_path):
    user = User(tmp_path, systemctl=SYSTEMCTL)
    user.directory = tmp_path / "a%b\\"
    user.directory.mkdir()
    user.env.update(BASH_COMPAT=compatibility, LEORONIC_HOME=r"""/it's "5%" $a\b""")
    lines = user.run("--install").stdout.splitlines()
    assert f"WorkingDirectory={tmp_path}/a%%b\\/" in lines
    assert r'''Environment="LEORONIC_HOME=/it's \"5%%\" $a\\b"''' in lines
    user.env["LEORONIC_HOME"] = "/caf\udce9"
    done = user.run("--install", "--yes")
    assert done.returncode == 100 and "UTF-8" in done.stderr and not user.unit.exists()


def install_package(user, prefix):
    """Give a user the scripts of a package, and a Python that accepts all settings."""
    user.env["LEORONIC_PYTHON"] = "python3"
    user.program = program = prefix / "share/leoronic"
    program.mkdir(parents=True)
    shutil.copytree(CHECKOUT / "packaging/bin", prefix / "bin")
    (prefix / "bin/leoronic").chmod(0o755)
    shutil.copy(CHECKOUT / "leoronic", program)
    for name in ("commands", "comrade.py", "leoronic_utilities"):
        (program / name).symlink_to(CHECKOUT / name)
    (program / INSTALLED_MARKER).touch()


@pytest.mark.parametrize(
    "tools, expected",
    [
        ({"systemctl": SYSTEMCTL}, '\nExecStart="{}" "--ghost"\n'),
        ({"crontab": CRONTAB}, " exec '{}' --ghost >"),
    ],
    ids=["systemd", "cron"],
)
def test_a_package_starts_through_the_command_that_has_its_apparmor_profile(
    tools, expected, tmp_path
):
    user = User(tmp_path, python3=PYTHON, **tools)
    install_package(user, tmp_path / "usr")
    preview = user.run("--install", "--ghost").stdout
    assert expected.format(tmp_path / "usr/bin/leoronic") in preview


@pytest.mark.parametrize("prefix, is_package", [("usr", False), ("it's", True)])
def test_a_copied_folder_or_a_package_at_an_awkward_path_starts_through_bash(
    prefix, is_package, tmp_path
):
    user = User(tmp_path, python3=PYTHON, systemctl=SYSTEMCTL)
    install_package(user, tmp_path / prefix)
    if not is_package:
        (user.program / INSTALLED_MARKER).unlink()
    assert f'/bash" "{user.program}/leoronic"\n' in user.run("--install").stdout


def test_settings_are_checked_before_they_are_installed(tmp_path):
    user = User(tmp_path, crontab=CRONTAB)
    user.env.update(LEORONIC_CORE="1", LEORONIC_NICE="20")
    done = user.run("--install", "--yes")
    assert done.returncode == 100 and "LEORONIC_NICE is 20" in done.stderr
    assert not user.crontab.exists()
    del user.env["LEORONIC_NICE"]
    done = user.run("--install", "--yes")
    assert done.returncode == 0 and "LEORONIC_CORES?" in done.stderr


@pytest.mark.slow
def test_other_lines_of_the_crontab_stay_and_ours_is_there_once(tmp_path):
    user = User(tmp_path, crontab=CRONTAB)
    user.crontab.write_text(OTHERS)
    user.run("--install", "--yes")
    user.run("--install", "--ghost", "10.0.0.7", "--yes")
    assert user.crontab.read_text().startswith(OTHERS)
    (ours,) = user.crontab.read_text()[len(OTHERS) :].splitlines()
    assert ours.endswith("' --ghost 10.0.0.7 >/dev/null 2>&1 # leoronic --install")
    assert "Removed" in user.run("--uninstall").stdout
    assert user.crontab.read_text() == OTHERS
    again = user.run("--uninstall")
    assert again.returncode == 0 and "nothing was changed" in again.stdout


def test_an_unreadable_crontab_is_not_overwritten(tmp_path):
    user = User(tmp_path, crontab=CRONTAB)
    user.crontab.write_text(OTHERS)
    (tmp_path / "broken").touch()
    done = user.run("--install", "--yes")
    assert done.returncode == 111 and "permission denied" in done.stderr
    assert user.crontab.read_text() == OTHERS


@pytest.mark.slow
def test_systemd_gets_a_unit_and_only_our_own_is_replaced_or_removed(tmp_path):
    user = User(tmp_path, crontab=CRONTAB, systemctl=SYSTEMCTL)
    preview = user.run("--install").stdout
    assert not user.unit.exists()
    for _ in range(2):
        assert user.run("--install", "--yes").returncode == 0
    text = user.unit.read_text()
    assert text in preview and not user.crontab.exists()
    assert "\nWorkingDirectory=%s/it's 100%%%% $work\n" % tmp_path in text
    assert '\nEnvironment="LEORONIC_TAGS=one two"\n' in text
    assert (
        "--user enable leoronic.service" in (tmp_path / "systemctl-calls").read_text()
    )
    assert user.run("--uninstall").returncode == 0 and not user.unit.exists()
    user.unit.write_text("[Service]\n")
    assert user.run("--install", "--yes").returncode == 100
    assert user.run("--uninstall").returncode == 0
    assert user.unit.read_text() == "[Service]\n"


@pytest.mark.parametrize(
    "tools, words, tags, code, cause",
    [
        ({}, [], "", 111, "neither"),
        ({"crontab": CRONTAB}, ["--now"], "", 100, "unknown argument: --now"),
        ({"crontab": CRONTAB}, [], "a\n* * * * * b", 100, "line break"),
        ({"crontab": CRONTAB}, [], "a" * 1000, 100, "the limit is 990"),
    ],
    ids=["no tool", "option", "line break", "length"],
)
def test_an_impossible_install_is_refused_with_the_cause(
    tools, words, tags, code, cause, tmp_path
):
    user = User(tmp_path, **tools)
    user.env["LEORONIC_TAGS"] = tags
    done = user.run("--install", "--yes", *words)
    assert done.returncode == code and cause in done.stderr
    assert not user.crontab.exists()


def test_the_manuals_cron_line_works_as_written(tmp_path):
    user = User(tmp_path)
    (tmp_path / "leoronic").symlink_to(CHECKOUT)
    manual = (CHECKOUT / "docs/reference/machines.md").read_text()
    (line,) = re.findall("^@reboot (.*)", manual, re.MULTILINE)
    subprocess.run(["/bin/sh", "-c", line], cwd=str(tmp_path), env=user.env, check=True)
    assert user.run("stop").returncode == 0
