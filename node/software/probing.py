"""Looking up what this machine has: programs, environments, libraries and locales.

records/submitter.py lists the kinds of requirements. Everything here may block, so it
runs in a thread.
"""

from __future__ import annotations

import os
import re
import time
from functools import lru_cache
from typing import Iterator, Mapping

from node.program import ON_PATH
from node.running.environment import is_executable, which
from node.software import likeness, system
from node.software.elf import read_binary
from records.submitter import (
    ARCHITECTURE,
    BUILD,
    COMPILER,
    ENVIRONMENT,
    LIBRARY,
    LOCALE,
    PACKAGES,
    PATH,
    PROGRAM,
    SHARED_HOME,
    requirement,
    split_requirement,
)

ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
SYSTEM_FOLDER = "/usr/bin"  # an environment that comes after it is not an active one

LIBRARY_FOLDERS = ("/lib", "/usr/lib", "/lib64", "/usr/lib64")
LOADER_SETTINGS, INCLUDES_MAX = "/etc/ld.so.conf", 3
LOCALES_S = 60.0  # how long the list of locales is trusted
LOCALE_COMMAND_S = 5.0
SHEBANG_BYTES_MAX = 256  # as in Linux


def meets(text: str, environ: Mapping[str, str]) -> bool:
    """Return whether a task with these variables finds a requirement met here."""
    kind, subject = split_requirement(text)
    try:
        if kind == PROGRAM:
            return bool(find_program(subject, environ)) or is_function(subject, environ)
        if kind == LIBRARY:
            return _has_library(subject, environ)
        if kind == BUILD:
            build, _, name = subject.partition(" ")
            path = find_program(name, environ)
            return not path or int(build) == likeness.build_of(path)
        if kind == COMPILER:
            return subject == system.native_code()
        if kind == PACKAGES:
            return subject == likeness.packages(environ.get("HOME", ""))
        if kind == SHARED_HOME:
            place, _, path = subject.partition(" ")
            return place == likeness.place_of(environ["HOME"] if path == "~" else path)
        test = _TESTS.get(kind)
        return test is not None and test(subject)
    except (KeyError, OSError, ValueError):  # No file can have such a name.
        return False


def find_program(name: str, environ: Mapping[str, str]) -> str:
    """Return the file that bash runs for a name or a path, or ''."""
    if "/" not in name:
        return which(name, environ)
    path = environ.get("HOME", "~") + name[1:] if name.startswith("~/") else name
    return path if is_executable(path) else ""


def is_function(name: str, environ: Mapping[str, str]) -> bool:
    """Return whether a shell function of this name is exported."""
    return f"BASH_FUNC_{name}%%" in environ or f"BASH_FUNC_{name}()" in environ


def is_environment(path: str) -> bool:
    """Return whether a directory is a venv or a conda environment."""
    return any(os.path.exists(f"{path}/{mark}") for mark in ENVIRONMENT_MARKS)


def path_folders(environ: Mapping[str, str]) -> list[str]:
    """Return the absolute folders of the PATH. The others depend on the directory."""
    folders = environ.get("PATH", os.defpath).split(os.pathsep)
    folders = [f for f in folders if not f.endswith(ON_PATH)]  # Each node has its own.
    return list(dict.fromkeys(f.rstrip("/") for f in folders if f.startswith("/")))


def active_environments(environ: Mapping[str, str]) -> list[str]:
    """Return the venvs and conda environments that are active, in the PATH's order."""
    folders = path_folders(environ)
    early = folders[: (folders + [SYSTEM_FOLDER]).index(SYSTEM_FOLDER)]
    parents = (folder[: -len("/bin")] for folder in early if folder.endswith("/bin"))
    return list(filter(is_environment, parents))


# --- what an executable file needs ----------------------------------------------------


def requirements_of_file(path: str) -> list[str]:
    """Return what a file needs to run: an interpreter, or a processor and libraries."""
    binary = read_binary(path)
    if binary is None:
        return [requirement(PROGRAM, name) for name in _interpreters(path)]
    needs = [requirement(ARCHITECTURE, binary.architecture)]
    for name, versions in binary.libraries.items():
        # A library that defines a version also defines the earlier ones of its series.
        newest = {v.rstrip("0123456789."): v for v in sorted(versions, key=_numbers)}
        for version in newest.values() or [""]:
            needs.append(requirement(LIBRARY, binary.architecture, name, version))
    return needs


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]{1,9}", version)]


def _interpreters(path: str) -> list[str]:
    """Return the program of a script's #! line, and the one that `env` is to find."""
    try:
        with open(path, "rb") as file:
            line = os.fsdecode(file.readline(SHEBANG_BYTES_MAX))
    except OSError:
        return []
    words = line[2:].split() if line.startswith("#!") and "\0" not in line else []
    if not words or not words[0].startswith("/"):
        return []
    found = (word for word in words[1:] if not word.startswith("-") and "=" not in word)
    return [words[0], *list(found)[: words[0].endswith("/env")]]


def _has_library(subject: str, environ: Mapping[str, str]) -> bool:
    architecture, name, *version = subject.split(" ")
    for folder in library_folders(environ):
        library = read_binary(os.path.join(folder, name))
        if library is not None and library.architecture == architecture:
            return set(version) <= set(library.versions)
    return False


def library_folders(environ: Mapping[str, str]) -> list[str]:
    """Return the folders in which the loader looks for libraries."""
    own = filter(None, environ.get("LD_LIBRARY_PATH", "").split(":"))
    return [*own, *_loader_folders(LOADER_SETTINGS, 0), *LIBRARY_FOLDERS]


def _loader_folders(path: str, depth: int) -> Iterator[str]:
    import glob  # Most nodes never run a sent executable.

    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            lines = [line.partition("#")[0].split() for line in file]
    except OSError:
        return
    for words in filter(None, lines):
        if words[0] != "include":
            yield words[0]
        elif depth < INCLUDES_MAX:
            patterns = (os.path.join(os.path.dirname(path), each) for each in words[1:])
            for included in (each for p in patterns for each in sorted(glob.glob(p))):
                yield from _loader_folders(included, depth + 1)


# --- locales --------------------------------------------------------------------------


def has_locale(name: str) -> bool:
    """Return whether a locale is installed. A system that cannot tell has them all."""
    if name in ("C", "POSIX"):
        return True
    installed = _locales(int(time.monotonic() / LOCALES_S))
    return installed is None or _plain_locale(name) in installed


def _plain_locale(name: str) -> str:
    return name.lower().replace("-", "")  # en_US.UTF-8 is listed as en_US.utf8.


@lru_cache(maxsize=1)
def _locales(period: int) -> frozenset[str] | None:
    import subprocess  # An idle node does without it.

    command = [which("locale", {"PATH": "/usr/bin:/bin"}) or "locale", "-a"]
    try:
        done = subprocess.run(command, capture_output=True, timeout=LOCALE_COMMAND_S)
    except (OSError, subprocess.TimeoutExpired):  # musl has no such program.
        return None
    return frozenset(map(_plain_locale, os.fsdecode(done.stdout).split()))


_TESTS = {
    ENVIRONMENT: is_environment,
    PATH: os.path.exists,
    LOCALE: has_locale,
    ARCHITECTURE: system.can_execute,
}
