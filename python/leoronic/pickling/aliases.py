"""Finds the globals that a value contains, such as a table in a default argument.

They are bound too. Otherwise a worker that gets the value for one call, and the global
for another or for its initializer, would have two objects where the script has one.
"""

from __future__ import annotations

import sys
import types
from typing import Collection

from .bytecode import usage_of


class Aliases:
    """Looks at each module once, so it is good for one moment only."""

    def __init__(self) -> None:
        self._names: dict[str, dict[int, list[str]]] = {}  # by module and id of value
        self._used: dict[str, set[str]] = {}

    def within(self, module: str, ids: Collection[int]) -> list[str]:
        """Return the names that a module's functions use for objects with these ids."""
        if not ids or module not in sys.modules:
            return []
        if module not in self._names:
            self._names[module] = {}
            for name, value in vars(sys.modules[module]).copy().items():
                self._names[module].setdefault(id(value), []).append(name)
        known = self._names[module]
        names = {name for key in known if key in ids for name in known[key]}
        if names and module not in self._used:
            self._used[module] = _used_by_functions(sys.modules[module])
        # The others are temporary, such as the variable of a loop over a list.
        return sorted(names & self._used.get(module, names))


def _used_by_functions(module: types.ModuleType) -> set[str]:
    members = list(vars(module).values())
    for cls in [member for member in members if issubclass(type(member), type)]:
        members += vars(cls).values() if cls.__module__ == module.__name__ else ()
    return {
        dotted[0]
        for member in members
        if type(member) is types.FunctionType and member.__globals__ is vars(module)
        for dotted in usage_of(member.__code__).dotted_names
    }
