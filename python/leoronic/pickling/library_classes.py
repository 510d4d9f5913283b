"""Deals with the user's classes that a library's metaclass builds.

Most are copied attribute by attribute, like any other class. That fails if a part of
the class is elsewhere: in C, or in a table of the library. Those of ctypes are made
again from their fields.
"""

from __future__ import annotations

import gc
import operator
import sys
import types
import weakref

from .. import classes, modules, restore
from .uses import Reduction

TABLES = dict, list, set, tuple, types.MethodType
TABLE_DEPTH = 6  # from a module's globals, through a class and its tables, to an entry


def obstacle_to_copying(cls: type) -> str:
    """Return why a class's attributes are not all that there is to it, or ""."""
    if classes.is_structure(cls):
        return "its fields point to itself" if _is_recursive(cls) else ""
    packages = set()
    for metaclass in classes.foreign_metaclasses(cls):
        own = vars(metaclass)
        in_c = types.BuiltinFunctionType, types.WrapperDescriptorType
        if any(
            isinstance(own.get(n), in_c) for n in ("__new__", "__init__", "__call__")
        ):
            return f"{metaclass.__name__} builds it in compiled code"
        packages.add(modules.top_level(metaclass.__module__))
    keepers = [package for package in sorted(packages) if _keeps(package, cls)]
    return f"{keepers[0]} has registered it" if keepers else ""


def _is_recursive(structure: type) -> bool:
    found = [structure]
    for cls in found:
        inner = [field[1] for field in getattr(cls, "_fields_", ())]
        inner += [getattr(cls, "_type_", None)]
        if structure in inner:
            return True
        found += [one for one in inner if isinstance(one, type) and one not in found]
    return False


def _keeps(package: str, cls: type) -> bool:
    """Return whether a package's globals, or tables in them, refer to a class."""
    level: list[object] = [
        getattr(module, "__dict__", None)
        for name, module in sys.modules.copy().items()
        if modules.top_level(name) == package
    ]
    seen = {id(sys.modules), id(vars(sys.modules["builtins"]))}
    for _ in range(TABLE_DEPTH):
        found = {id(item): item for item in gc.get_referents(*level)}
        if id(cls) in found:
            return True
        level = [
            found[key] for key in found.keys() - seen if _is_in(package, found[key])
        ]
        seen.update(found)
    return False


def _is_in(package: str, item: object) -> bool:
    kind = type(item)
    if issubclass(kind, weakref.WeakValueDictionary):
        return False  # a cache
    home = (item if issubclass(kind, type) else kind).__module__
    return issubclass(kind, TABLES) or modules.top_level(str(home)) == package


def replace_derived_type(cls: type) -> Reduction | None:
    """Return how to get a type that ctypes derives from another; None for others."""
    ctypes = sys.modules.get("ctypes")
    own = vars(cls)
    if ctypes is None or "_type_" not in own:
        return None
    if issubclass(cls, ctypes.Array) and own["_type_"] * own.get("_length_", 0) is cls:
        return Reduction(operator.mul, own["_type_"], own["_length_"])
    if issubclass(cls, ctypes._Pointer) and ctypes.POINTER(own["_type_"]) is cls:
        return Reduction(classes.make_pointer, own["_type_"])
    if own.get("__ctype_be__") is cls and own.get("__ctype_le__", cls) is not cls:
        name = own["__ctype_le__"].__name__
        return Reduction(restore.find, "ctypes", f"{name}.__ctype_be__")
    return None
