"""Recognising compiled code, which Python writes unasked. Pure."""

from __future__ import annotations

import re

# Python's and Numba's compiled code, also under its temporary names.
_BYTECODE = re.compile(r"(?:^|/)__pycache__/[^/]+\.(?:py[co]|nb[ci])(?:\.[^/]*)?\Z")


def is_cache(path: str) -> bool:
    """Return whether a file is a by-product that any task can make again."""
    return _BYTECODE.search(path) is not None
