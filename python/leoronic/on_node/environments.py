"""On a node: builds the virtual environment for Cluster(requirements=...), once."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from typing import Sequence

from ..messages import digest_of

INSIDE = "LEORONIC_POOL_ENVIRONMENT"  # set once this process runs in the environment
SHOWN_LINES = 3  # of the output of a failed step


def enter(requirements: Sequence[str]) -> str:
    """Restart this process in an environment that has the requirements.

    Returns "" if it is running there already, and otherwise why that is impossible.
    """
    if os.environ.pop(INSIDE, ""):
        return ""
    state = os.environ.get("LEORONIC_HOME") or os.path.expanduser("~/.leoronic")
    name = digest_of(sys.version, os.path.realpath(sys.executable), *requirements)
    folder = os.path.join(state, "environments", name[:16])
    python = os.path.join(folder, "bin", "python")
    try:
        os.makedirs(os.path.dirname(folder), exist_ok=True)
        with open(folder + ".lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # Other workers wait for the first one.
            if not os.path.exists(os.path.join(folder, "complete")):
                _build(folder, python, requirements)
        os.execve(python, [python, "-B", *sys.argv], {**os.environ, INSIDE: "1"})
    except subprocess.CalledProcessError as problem:
        lines = problem.output.decode("utf-8", "replace").strip().splitlines()
        return "the requirements could not be installed: " + " ".join(
            lines[-SHOWN_LINES:]
        )
    except OSError as problem:
        return f"the requirements could not be installed: {problem}"


def _build(folder: str, python: str, requirements: Sequence[str]) -> None:
    shutil.rmtree(folder, ignore_errors=True)  # what an interrupted build has left
    install = ["install", "--no-input", "--disable-pip-version-check", *requirements]
    try:
        _run(sys.executable, "-m", "venv", "--without-pip", folder)
        _run(*_pip_for(python), *install)
    except subprocess.CalledProcessError:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    with open(os.path.join(folder, "complete"), "w") as file:
        file.write("\n".join(requirements) + "\n")


def _pip_for(python: str) -> list[str]:
    """Return a pip for an environment. Installing one there takes several seconds."""
    outer = [sys.executable, "-m", "pip", "--python", python]  # needs pip 22.3
    try:
        _run(*outer, "help")
        return outer
    except subprocess.CalledProcessError:
        _run(sys.executable, "-m", "venv", os.path.dirname(os.path.dirname(python)))
        return [python, "-m", "pip"]


def _run(*command: str) -> None:
    subprocess.check_output(command, stderr=subprocess.STDOUT)
