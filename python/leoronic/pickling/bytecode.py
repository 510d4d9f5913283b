"""Reads from a function's bytecode which globals, modules and strings it uses."""

from __future__ import annotations

import dis
from functools import lru_cache
from importlib.util import resolve_name
from types import CodeType
from typing import Iterator, NamedTuple

from ..source import nested_code

LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")
STORES = ("STORE_GLOBAL", "DELETE_GLOBAL")
ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD")
CALLS = ("CALL", "CALL_FUNCTION", "CALL_METHOD")
FILLERS = ("EXTENDED_ARG", "PRECALL", "PUSH_NULL")


class Import(NamedTuple):
    """An import statement: from <level dots><module> import <names>."""

    level: int
    module: str
    names: tuple[str, ...]

    def modules(self, package: str | None) -> list[str]:
        """Return the modules that it may load when it runs in this package."""
        try:
            full = resolve_name("." * self.level + self.module, package)
        except (ImportError, ValueError):
            return []
        parts = full.split(".")
        above = [".".join(parts[: count + 1]) for count in range(len(parts))]
        return above + [f"{full}.{member}" for member in self.names]


class CodeUsage(NamedTuple):
    """What a code object refers to, including the functions nested in it."""

    dotted_names: tuple[tuple[str, ...], ...]  # as os, path, join: a global comes first
    stored: frozenset[str]  # globals that it assigns
    imports: tuple[Import, ...]
    names: frozenset[str]  # of all globals and attributes
    strings: frozenset[str]
    attributes: frozenset[str]  # except methods that it calls without arguments


@lru_cache(maxsize=4096)
def usage_of(code: CodeType) -> CodeUsage:
    """Analyse a code object. The result is the same for every version of Python."""
    dotted_names: set[tuple[str, ...]] = set()
    stored: set[str] = set()
    imports: list[Import] = []
    names: set[str] = set()
    strings: set[str] = set()
    attributes: set[str] = set()
    for unit in nested_code(code):
        steps = [s for s in dis.get_instructions(unit) if s.opname not in FILLERS]
        names.update(unit.co_names)
        for index, step in enumerate(steps):
            if step.opname in LOADS:
                dotted_names.add((step.argval, *_attributes(steps, index + 1)))
            elif step.opname in (*ATTRIBUTES, "IMPORT_FROM"):
                if steps[index + 1].opname not in CALLS or steps[index + 1].arg:
                    attributes.add(step.argval)
            elif step.opname in STORES:
                stored.add(step.argval)
            elif step.opname == "IMPORT_NAME":
                level = steps[index - 2].argval
                members = steps[index - 1].argval
                imports.append(Import(level, step.argval, members or ()))
            elif step.opname == "LOAD_CONST":  # unlike co_consts, without docstrings
                strings.update(_strings_in(step.argval))
    return CodeUsage(
        tuple(sorted(dotted_names)),
        frozenset(stored),
        tuple(imports),
        frozenset(names),
        frozenset(strings),
        frozenset(attributes),
    )


def usage_of_source(text: str, path: str) -> CodeUsage | None:
    """Analyse a module that has not been imported; None if it does not compile."""
    try:
        return usage_of(compile(text, path, "exec", dont_inherit=True))
    except (SyntaxError, ValueError):
        return None  # The call will raise the same error.


def _attributes(steps: list[dis.Instruction], index: int) -> Iterator[str]:
    while index < len(steps) and steps[index].opname in ATTRIBUTES:
        yield steps[index].argval
        index += 1


def _strings_in(constant: object) -> Iterator[str]:
    if isinstance(constant, str):
        yield constant
    elif isinstance(constant, (tuple, frozenset)):
        for item in constant:
            yield from _strings_in(item)
