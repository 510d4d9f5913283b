"""Recognising the caches that Python and its tools write unasked. Pure."""

from __future__ import annotations

import re

# Python's and Numba's compiled code, also under its temporary names.
_BYTECODE = re.compile(r"(?:^|/)__pycache__/[^/]+\.(?:py[co]|nb[ci])(?:\.[^/]*)?\Z")
OF_TOOLS = r"\.(?:pytest|mypy|ruff)_cache"  # folders at the top of a project
_OF_TOOLS = re.compile(rf"(?:^|/){OF_TOOLS}/")


def is_bytecode(path: str) -> bool:
    """Return whether a file is compiled code."""
    return _BYTECODE.search(path) is not None


def is_cache(path: str) -> bool:
    """Return whether a file is a by-product that any task can make again."""
    return is_bytecode(path) or _OF_TOOLS.search(path) is not None
