"""Tells the user's own modules from installed ones, and reads their source.

Installed modules come from a view, or from the node. The user's own travel with calls.
"""

from __future__ import annotations

import os
import sys
import sysconfig
import time
import tokenize
from functools import lru_cache
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder
from importlib.util import find_spec
from types import ModuleType

from .messages import OUTSIDE, Source

LIBRARY = os.path.dirname(os.__file__) + "/", sysconfig.get_paths()["stdlib"] + "/"
MAIN_NAMES = ("__main__", "__mp_main__")
STARTUP_S = 0.02  # no Python has imported a user's module sooner after its start
CLOCK_BOOTTIME = 7  # Pythons built for old systems, such as conda's, lack the name


def top_level(name: str) -> str:
    """Return the package at the top of a dotted name."""
    return name.partition(".")[0]


def _location(spec: ModuleSpec | None) -> str:
    if spec is None:
        return ""
    return spec.origin or next(iter(spec.submodule_search_locations or ()), "")


def location_of(name: str) -> str:
    """Return where a module's top-level package is, without importing anything."""
    module = sys.modules.get(top_level(name))
    if module is not None:
        known = getattr(module, "__dict__", {})
        return str(known.get("__file__") or _location(known.get("__spec__")))
    try:
        return _location(find_spec(top_level(name)))
    except (ImportError, ValueError):
        return ""


def is_standard(name: str) -> bool:
    """Return whether every node has a module: the standard library, or this package."""
    top = top_level(name)
    location = location_of(name)
    if top in sys.builtin_module_names or top == "leoronic" or location == "frozen":
        return True
    return location.startswith(LIBRARY) and "-packages/" not in location


def is_own(name: object) -> bool:
    """Return whether this is the name of one of the user's own modules."""
    if not isinstance(name, str) or not name:
        return False
    return name in MAIN_NAMES or _is_own(top_level(name), location_of(name))


@lru_cache(maxsize=None)
def _is_own(top: str, location: str) -> bool:
    if is_standard(top) or "-packages/" in location:
        return False
    if location.endswith(tuple(EXTENSION_SUFFIXES)):
        return False
    # A checkout with compiled parts cannot travel as source.
    compiled = (
        str(getattr(module, "__dict__", {}).get("__file__")).endswith(".so")
        for name, module in sys.modules.copy().items()
        if name.startswith(top + ".")
    )
    return not any(compiled)


def loaded_own_modules() -> dict[str, ModuleType]:
    """Return the user's modules that the script has imported, without the script."""
    modules = sys.modules.copy()
    own = {top for top in set(map(top_level, modules)) - set(MAIN_NAMES) if is_own(top)}
    return {
        name: module
        for name, module in modules.items()
        if top_level(name) in own and isinstance(module, ModuleType)
    }


@lru_cache(maxsize=None)
def _process_start() -> float:
    with open("/proc/self/stat") as file:
        ticks = int(file.read().rpartition(")")[2].split()[19])
    age = time.clock_gettime(CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    return time.time() - age


def is_unedited(name: str) -> bool:
    """Return whether a module's file is certainly the one that was imported."""
    try:
        changed = os.stat(vars(sys.modules[name])["__file__"]).st_ctime
        return changed < _process_start() + STARTUP_S
    except (KeyError, OSError, TypeError):
        return False


def place_of(path: str) -> str:
    """Return where a path of this machine is in a task's workspace."""
    relative = os.path.relpath(path)
    is_outside = relative == ".." or relative.startswith("../")
    return OUTSIDE + os.path.abspath(path) if is_outside else relative


def find_unloaded(name: str) -> ModuleSpec | None:
    """Find a module without importing it or the packages above it."""
    parent = name.rpartition(".")[0]
    try:
        if not parent or parent in sys.modules:
            return find_spec(name)
        above = find_unloaded(parent)
        if above is None or not above.submodule_search_locations:
            return None
        return PathFinder.find_spec(name, list(above.submodule_search_locations))
    except (AttributeError, ImportError, KeyError, ValueError):
        return None


def source_of(name: str) -> Source | None:
    """Return a module as it is sent; None if there is no such module."""
    module = sys.modules.get(name)
    spec = find_unloaded(name) if module is None else vars(module).get("__spec__")
    if module is not None:
        path = vars(module).get("__file__")
        folders = vars(module).get("__path__")
    elif spec is not None:
        path = spec.origin
        folders = spec.submodule_search_locations
    else:
        return None
    if not path and folders:  # a namespace package
        path = os.path.join(next(iter(folders)), "__init__.py")
    path = os.path.abspath(path) if isinstance(path, str) and path else ""
    text = _read(name, path, spec)
    place = place_of(path) if path else ""
    return Source(text, path, place, folders is not None, module is not None)


def _read(name: str, path: str, spec: ModuleSpec | None) -> str:
    """Return a module's source; "" if it has none, so that it is sent by value."""
    try:
        if os.path.isfile(path):
            with tokenize.open(path) as file:
                return file.read()
        get_source = getattr(getattr(spec, "loader", None), "get_source", None)
        return (get_source(name) or "") if get_source else ""  # such as in a zip file
    except (ImportError, OSError, SyntaxError, UnicodeError):
        return ""
