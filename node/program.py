"""Which files make up the program, for packaging it and copying it to other machines.

The program's folder is often a working directory too, so it cannot simply be listed.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import Mapping

FOLDER = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
INSTALLED_MARKER = "installed"  # this file exists in a copy that a package installed
LAUNCHER = "leoronic"
ON_PATH = "/commands/setup/on_path"  # leoronic_utilities adds it to the PATH
BYTES_MAX = 32 << 20  # of a version that is distributed; each node holds it in memory
GZIP_LEVEL = 6  # The default of tarfile, 9, takes twice as long and saves under 1%.
TOP_FILES = (
    *("CHANGELOG.md", "README.md", "leoronic", "leoronic_utilities", "pyproject.toml"),
    *("comrade.py", "conditions.py", "ghost.py", "net.py", "sandbox.py"),
    "taskqueue.py",
)
SUBFOLDERS = (
    *("cluster", "commands", "docs", "node"),
    *("packaging", "python", "records", "roles"),
)
CLIENT = "python/leoronic/"  # the package that a node and a pool's script both use
CODE_FOLDERS = ("cluster/", "commands/", "node/", "records/", "roles/", CLIENT)
FIRST_STEP = (
    "leoronic: from version 2.0 on, a task's rm, mv or gzip removes your file, as in\n"
    "a local bash. To keep such files, add --no-remove. Stored jobs keep their rule.\n"
)


def list_files(folder: str = FOLDER) -> list[str]:
    """Return the relative paths of the program's files: no tests, caches or cookie."""
    paths = [name for name in TOP_FILES if os.path.isfile(os.path.join(folder, name))]
    for subfolder in SUBFOLDERS:
        for parent, folders, files in os.walk(os.path.join(folder, subfolder)):
            folders[:] = [name for name in folders if not _is_generated(name)]
            relative = os.path.relpath(parent, folder)
            paths += [f"{relative}/{name}" for name in files if not _is_generated(name)]
    return sorted(paths)


def _is_generated(name: str) -> bool:
    return (
        name in ("__pycache__", "build")
        or name.startswith(".")
        or name.endswith((".egg-info", ".pyc"))
    )


def archive(folder: str = FOLDER, extra: Mapping[str, bytes] | None = None) -> bytes:
    """Return the program's files as a .tar.gz, with `extra` private files by name."""
    import io
    import tarfile

    if len(sys.argv) == 2 and sys.argv[0] == "-c":
        _warn_updater()
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=GZIP_LEVEL) as tar:

        def add(name: str, data: bytes, mode: int) -> None:
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            entry.mode = mode
            tar.addfile(entry, io.BytesIO(data))

        for path in list_files(folder):
            data = read(os.path.join(folder, path))
            add(path, data, mode_for(data))
        for name, data in (extra or {}).items():
            add(name, data, 0o600)
    return packed.getvalue()


def _warn_updater() -> None:
    """Give the first upgrade step to the user of a version before 2.0.

    Its `update` asks for this version's archive with one argument, where later ones
    give two. It prints nothing that it is told, so this writes to its stderr.
    """
    with suppress(OSError), open(f"/proc/{os.getppid()}/fd/2", "a") as stderr:
        stderr.write(FIRST_STEP)


def read(path: str) -> bytes:
    """Return a file's contents."""
    with open(path, "rb") as file:
        return file.read()


def source_of(path: str) -> str:
    """Take a full path, by which update/sources.py knows that the file is needed."""
    return read(os.path.join(FOLDER, path)).decode()


def mode_for(data: bytes) -> int:
    """Return the permissions for a file of the program: scripts are executable."""
    return 0o755 if data.startswith(b"#!") else 0o644


def modules_of(*paths: str) -> list[tuple[str, str]]:
    """Return the names and the texts of modules that are sent to another process."""
    return [(path[:-3].replace("/", "."), source_of(path)) for path in paths]
