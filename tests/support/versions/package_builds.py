"""Building and installing packages of the program."""

import subprocess
import sys

from tests.support.helpers import free_port
from tests.support.versions.installs import PRINTED, SESSION

PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]


def run(*command, **options):
    done = subprocess.run(
        [*map(str, command)], capture_output=True, text=True, **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def install(venv, package, *options):
    if not venv.exists():
        run(sys.executable, "-m", "venv", "--without-pip", venv)
    run(*PIP, "--python", venv / "bin/python", "install", *options, package)


def first_session(top, bin_, python, **more):
    """Run the session as a new user; return that user's environment."""
    for name in ("home", "work"):
        (top / name).mkdir()
    env = {
        "PATH": f"{bin_}:/usr/bin:/bin",
        "HOME": str(top / "home"),
        "PYTHON": str(python),
        "LEORONIC_ADDRESS": "127.0.0.1",
        "LEORONIC_PORT": str(free_port()),
        "LEORONIC_DISCOVERY": "off",
        **more,
    }
    assert run("bash", "-c", SESSION, cwd=str(top / "work"), env=env) == PRINTED
    return env
