"""A node runs the version that it was started with, whatever happens to its folder.

To stay small, a node imports some modules only when it needs them. By then a newer
version may have been copied over the folder, in preparation for `leoronic update`. So
at its start a node copies the sources that it has not imported into a file without a
name, and an import takes that copy if the original has changed or is gone.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TYPE_CHECKING, cast

from node import program
from records.compat import NamedTuple

if TYPE_CHECKING:
    from importlib.abc import Loader

PACKAGE_FILE = "/__init__.py"


class _Kept(NamedTuple):
    path: str  # within the program's folder
    offset: int
    size: int


class KeptSources:
    """A finder and loader for the modules that were not imported at the start."""

    def __init__(self, folder: str, copies: int) -> None:
        """`copies` is the descriptor of an empty file. Raises OSError."""
        self._folder = folder
        self._copies = copies
        self._kept: dict[str, _Kept] = {}  # by the module's name
        with open(copies, "wb", closefd=False) as file:
            for path in program.list_files(folder):
                name = _module_name(path)
                if name and name not in sys.modules:
                    with suppress(FileNotFoundError):  # Another node is updating it.
                        source = program.read(f"{folder}/{path}")
                        self._kept[name] = _Kept(path, file.tell(), len(source))
                        file.write(source)

    def _source(self, name: str) -> bytes:
        return os.pread(self._copies, self._kept[name].size, self._kept[name].offset)

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        """Return None for an unchanged module, which then loads from its bytecode."""
        if name not in self._kept:
            return None
        path = f"{self._folder}/{self._kept[name].path}"
        with suppress(OSError):
            if program.read(path) == self._source(name):
                return None
        spec = ModuleSpec(name, cast("Loader", self), origin=path)
        spec.has_location = True
        if path.endswith(PACKAGE_FILE):
            spec.submodule_search_locations = [os.path.dirname(path)]
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        """Ask for an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        """Run a module's kept source."""
        source = self._source(module.__name__)
        path = str(module.__file__)
        exec(compile(source, path, "exec", dont_inherit=True), vars(module))


def _module_name(path: str) -> str:
    """Return the name under which a node imports a file, or ''."""
    if not (path.endswith(".py") and path.startswith(program.CODE_FOLDERS)):
        return ""
    suffix = PACKAGE_FILE if path.endswith(PACKAGE_FILE) else ".py"
    start = len("python/") if path.startswith(program.CLIENT) else 0
    return path[start : -len(suffix)].replace("/", ".")


def keep_sources(home: str) -> None:
    """Keep the copies on the disk of a state directory, unless that is full."""
    path = os.path.join(home, "sources")
    with suppress(OSError):
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
        copies = os.open(path, flags, 0o600)
        try:
            os.unlink(path)
            sys.meta_path.insert(0, KeptSources(program.FOLDER, copies))
        except OSError:
            os.close(copies)
