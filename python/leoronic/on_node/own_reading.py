"""On a node: keeps what Python and this package read out of the tracer's sight.

Some of it rests on private names of importlib. If a later Python lacks one, imports
are slower or results are computed again sooner, but nothing becomes wrong.
"""

from __future__ import annotations

import linecache
import os
import sys
from contextlib import contextmanager
from importlib.machinery import FileFinder, SourceFileLoader
from typing import Callable, Iterator, Sequence

from .look_log import PAUSE, RESUME
from .system_calls import UNREPORTED

# Python lists each folder of sys.path, and reads the script to show a warning. Results
# would then depend on every name beside the script, and on every line in it.
HIDDEN = (
    (FileFinder, "_fill_cache"),
    (linecache, "updatecache"),
    (linecache, "checkcache"),
)


@contextmanager
def unobserved() -> Iterator[None]:
    """Use files in this thread, without making results depend on them."""
    os.access(PAUSE, os.F_OK)
    try:
        yield
    finally:
        os.access(RESUME, os.F_OK)


class FailedImports:
    """The last finder in sys.meta_path. It shows the tracer what was sought in vain."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> None:
        """Look where the module would be."""
        start = name.rpartition(".")[2]
        for folder in sys.path if path is None else path:
            for ending in ".py", "/__init__.py":
                os.access(f"{folder or '.'}/{start}{ending}", os.F_OK)


def hide(is_irrelevant: Callable[[str], object]) -> None:
    """Hide Python's own reading, and let imports pass where the tracer would not care.

    A large package would otherwise stop for the tracer thousands of times.
    """

    def mark(path: object) -> int | None:
        is_absolute = isinstance(path, str) and path[:1] == "/"
        return UNREPORTED if is_absolute and is_irrelevant(str(path)) else None

    def status(path: str) -> os.stat_result:
        return os.stat(path, dir_fd=mark(path))

    def get_data(loader: object, path: str) -> bytes:
        with open(
            path, "rb", opener=lambda p, f: os.open(p, f, dir_fd=mark(p))
        ) as file:
            return file.read()

    for owner, name in HIDDEN:
        if hasattr(owner, name):
            setattr(owner, name, unobserved()(getattr(owner, name)))
    vars(sys.modules[FileFinder.__module__])["_path_stat"] = status
    SourceFileLoader.get_data = get_data  # type: ignore[assignment]
    sys.meta_path.append(FailedImports())
