"""On a node: keeps what Python and this package read out of the monitor's sight.

Some of it rests on private names of importlib. If a later Python lacks one, imports
are slower or results are computed again sooner, but nothing becomes wrong.
"""

from __future__ import annotations

import linecache
import os
import sys
from contextlib import contextmanager, nullcontext
from importlib.machinery import FileFinder, PathFinder, SourceFileLoader
from typing import Callable, Iterator, Sequence

from .look_log import PAUSE, RESUME
from .system_calls import UNREPORTED


@contextmanager
def unobserved() -> Iterator[None]:
    """Use files in this thread, without making results depend on them."""
    os.access(PAUSE, os.F_OK)
    try:
        yield
    finally:
        os.access(RESUME, os.F_OK)


class FailedImports:
    """The last finder in sys.meta_path: shows the monitor what was sought in vain."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> None:
        """Look where the module would be."""
        start = name.rpartition(".")[2]
        for folder in sys.path if path is None else path:
            for ending in ".py", "/__init__.py":
                os.access(f"{folder or '.'}/{start}{ending}", os.F_OK)


def _hide_listings() -> None:
    """Python lists each folder of sys.path, which includes that of the script."""
    fill_cache = getattr(FileFinder, "_fill_cache", None)
    find = getattr(PathFinder, "find_distributions", None)
    if fill_cache is not None:
        FileFinder._fill_cache = unobserved()(fill_cache)  # type: ignore[attr-defined]
    if find is not None:
        at_once = unobserved()(lambda *args, **more: iter(list(find(*args, **more))))
        PathFinder.find_distributions = staticmethod(at_once)  # type: ignore[method-assign]


def _hide_sources() -> None:
    """Python reads the script to show a warning. Calls may use linecache for data."""

    def for_sources(function: Callable[..., object]) -> Callable[..., object]:
        def call(filename: object = None, *args: object, **more: object) -> object:
            with unobserved() if str(filename).endswith(".py") else nullcontext():
                return function(filename, *args, **more)

        return call

    for name in "updatecache", "checkcache":
        setattr(linecache, name, for_sources(getattr(linecache, name)))


def hide(is_irrelevant: Callable[[str], object]) -> None:
    """Hide Python's own reading, and let imports pass where the monitor would not care.

    A large package would otherwise stop for the monitor thousands of times.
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

    _hide_listings()
    _hide_sources()
    vars(sys.modules[FileFinder.__module__])["_path_stat"] = status
    SourceFileLoader.get_data = get_data  # type: ignore[assignment]
    sys.meta_path.append(FailedImports())
