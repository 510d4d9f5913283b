"""The environment variables of tasks, and the programs on their PATH."""

from __future__ import annotations

import os
from typing import Mapping


def task_environ(home: str, program: str) -> dict[str, str]:
    """Return the environment that this node was started with, adjusted for tasks.

    The program's folder comes last on the PATH, so that tasks can source
    leoronic_utilities.
    """
    path = "%s:%s" % (os.environ.get("PATH", os.defpath), program)
    environ = dict(os.environ, LEORONIC_HOME=home, PATH=path)
    for name in ("SHELLOPTS", "BASHOPTS"):  # the launcher's options
        environ.pop(name, None)
    with open("/proc/self/environ", "rb") as file:
        if b"\0LC_CTYPE=" not in b"\0" + file.read():
            environ.pop("LC_CTYPE", None)  # Python sets it in the C locale (PEP 538).
    # A bash that sees SSH_CLIENT, and believes that it is the outermost shell, takes
    # itself for one that sshd started and reads ~/.bashrc.
    level = environ.get("SHLVL", "")
    if not (level.isascii() and level.isdigit() and int(level) > 0):
        environ["SHLVL"] = "1"
    return environ


def which(name: str, environ: Mapping[str, str]) -> str:
    """Return the program that tasks find by this name, or "" if there is none."""
    if "/" in name:
        return ""
    for folder in environ.get("PATH", os.defpath).split(os.pathsep):
        path = os.path.join(folder, name)
        if is_executable(path):
            return os.path.abspath(path)
    return ""


def is_executable(path: str) -> bool:
    """Return whether a path is a file that this user may execute."""
    return os.access(path, os.X_OK) and os.path.isfile(path)
