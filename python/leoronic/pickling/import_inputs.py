"""Guesses which files the user's modules read while they are imported.

A node repeats those imports, and without its files an import fails.
"""

from __future__ import annotations

import ast
import functools
import re
from typing import Iterator

from . import statements

READER = re.compile(r"open|connect|read.*|load(?!s$).*|CDLL|LoadLibrary")


@functools.lru_cache(maxsize=256)
def read_by_importing(imported: frozenset[str]) -> frozenset[str]:
    """Return the strings in calls that read files, in these imports and nested ones."""
    if not imported:
        return frozenset()
    found: set[str] = set()
    by_origin: dict[str, list[statements.Step]] = {}
    for step in statements.PastSteps().steps:
        by_origin.setdefault(step.origin, []).append(step)
    todo = list(imported)
    for module in todo:
        todo += [module.rpartition(".")[0]] if "." in module else []
        for step in by_origin.pop(module, ()):
            todo += statements.modules_of(step.node, step.scope.module)
            found.update(_strings_read(step))
    return frozenset(found)


def _strings_read(step: statements.Step) -> Iterator[str]:
    for call in statements.parts_of(step.node):
        called = vars(call.func) if isinstance(call, ast.Call) else {}
        name = called.get("attr") or called.get("id", "")
        if READER.fullmatch(name):
            yield name  # Even with a computed path, the small files are needed.
            for part in statements.parts_of(call):
                value = vars(part).get("value", vars(part).get("s"))
                value = (
                    step.scope.lookup(part.id) if isinstance(part, ast.Name) else value
                )
                if type(value) is str or type(value).__name__ == "PosixPath":
                    yield str(value)
