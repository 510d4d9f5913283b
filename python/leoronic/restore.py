"""Loads what pickler.py has pickled: the functions here are named by those pickles.

On a node they rebuild the script's functions, classes and globals. In the script they
find the originals again when a result refers to them.
"""

from __future__ import annotations

import builtins
import functools
import importlib
import io
import os
import pathlib
import pickle
import sys
import threading
import types
import typing
from typing import TYPE_CHECKING, Callable, Dict, cast

from . import classes
from .classes import Pairs
from .messages import Need
from .source import import_code

if TYPE_CHECKING:
    from types import CellType as Cell  # novermin

Namespace = Dict[str, object]


class Context:
    """What the pickles of this process are loaded against."""

    def __init__(self) -> None:
        self.read_blob: Callable[[str], bytes] = {"": b""}.__getitem__
        # Directories of the script that this node cannot see, and their mirrors here.
        self.moved: dict[str, str] = {}
        self.versions: dict[str, str] = {}  # of the bindings that have been applied
        self.values: dict[str, object] = {}  # that those bindings came with
        self.sentinels: dict[str, object] = {}  # by token
        self.tokens: dict[object, str] = {}  # of those
        # On a node: ends the process, whose calls then run where they have the need.
        self.give_up: Callable[[Need, str], None] = lambda need, why: None


context = Context()


class Unpickler(pickle.Unpickler):
    """Loads the pickles of any version of Python."""

    def persistent_load(self, pid: object) -> object:
        """Return the object that a packing.Reduction has already rebuilt."""
        return pid

    def find_class(self, module: str, name: str) -> object:
        """Find a global, even if its module has a different name in this version."""
        if module == "__mp_main__":
            module = "__main__"
        try:
            return super().find_class(module, name)
        except ModuleNotFoundError:
            package, _, last = module.rpartition(".")
            if not (package and last.startswith("_")):  # such as pathlib._local
                raise
            return super().find_class(package, name)


def loads(data: bytes) -> object:
    """Load a pickle."""
    return Unpickler(io.BytesIO(data)).load()


def load_blob(digest: str) -> bytes:
    """Return a large blob, which is read anew: numpy writes into what it is given."""
    return context.read_blob(digest)


def load_text(digest: str) -> str:
    """Return a long string that was sent as a blob."""
    return context.read_blob(digest).decode("utf-8", "surrogatepass")


def load_part(digest: str) -> object:
    """Return a new copy of an object that was pickled into a blob of its own."""
    return loads(context.read_blob(digest))


def local_path(data: bytes) -> str:
    """Return where a path of the script's machine is on this one."""
    path = os.fsdecode(data)
    for original, mirror in context.moved.items():
        if path == original or path.startswith(original + "/"):
            mirrored = mirror + path[len(original) :]
            # What was not sent may still be on a file server that this node shares.
            is_shared = not os.path.exists(mirrored) and os.path.exists(path)
            return path if is_shared else mirrored
    return path


def make_path(kind: str, text: str) -> object:
    """Make a pathlib object; its own pickle differs between versions."""
    return getattr(pathlib, kind)(text)


def make_lock(is_reentrant: bool) -> object:
    """Make a new lock in place of a global one."""
    return threading.RLock() if is_reentrant else threading.Lock()


def make_instance(cls: type) -> object:
    """Make an empty instance without running its class's __new__."""
    return object.__new__(cls)


def fill_instance(instance: object, attributes: Pairs) -> object:
    """Complete an instance or a module, and return it."""
    vars(instance).update(attributes)
    return instance


def token_of_sentinel(item: object) -> str:
    """Return the name by which a script and its workers agree on a sentinel."""
    token = context.tokens.setdefault(item, os.urandom(8).hex())
    context.sentinels[token] = item
    return token


def find_sentinel(token: str, *name: str) -> object:
    """Return the one object that stands for a sentinel or a bare object()."""
    if token not in context.sentinels:
        make = getattr(builtins, "sentinel", None) if name else None
        context.sentinels[token] = item = make(*name) if make else object()
        context.tokens[item] = token
    return context.sentinels[token]


def find(module: str, qualname: str = "") -> object:
    """Return a module, or what a dotted name means in it."""
    found: object = sys.modules.get(module) or importlib.import_module(module)
    if qualname:
        for name in qualname.split("."):
            found = getattr(found, name)
    return found


def find_class(token: str, module: str, qualname: str) -> type:
    """Return the class that a token stands for, or else the one with that name."""
    cls = classes.known(token)
    if cls is None:
        cls = cast("type", find(module, qualname))
        classes.remember(token, cls)
    return cls


def first(value: object, *effects: object) -> object:
    """Return `value`. Loading the other arguments has completed it."""
    return value


# --- functions ------------------------------------------------------------------------


def module_namespace(name: str) -> Namespace:
    """Return the globals of a module."""
    return vars(find(name))


def new_namespace(name: str) -> Namespace:
    """Return globals for functions that belong to no module."""
    return {"__name__": name, "__builtins__": builtins}


def make_cell() -> Cell:
    """Return an empty closure cell; Python 3.7 has no constructor for one."""
    contents = None
    closure = (lambda: contents).__closure__
    assert closure is not None
    del closure[0].cell_contents
    return closure[0]


def make_function(
    code: bytes, namespace: Namespace, cells: tuple[tuple[str, Cell], ...]
) -> types.FunctionType:
    """Make a function whose cells are still empty, since they may refer to it."""
    loaded = import_code(code)
    by_name = dict(cells)
    closure = tuple(by_name.get(name) or make_cell() for name in loaded.co_freevars)
    namespace.setdefault("__builtins__", builtins)
    return types.FunctionType(loaded, namespace, None, None, closure)


def fill_function(
    function: types.FunctionType,
    attributes: Pairs,
    tables: tuple[tuple[str, Pairs], ...],
    cells: tuple[tuple[Cell, object], ...],
    own_globals: Pairs,
) -> None:
    """Complete a function."""
    for name, value in attributes:
        setattr(function, name, value)
    for name, pairs in tables:
        setattr(function, name, dict(pairs))
    for cell, value in cells:
        cell.cell_contents = value
    function.__globals__.update(own_globals)


def make_cached(
    function: Callable[..., object], maxsize: int | None, typed: bool
) -> object:
    """Wrap a function in a new, empty lru_cache."""
    return functools.lru_cache(maxsize, typed)(function)


def make_dispatcher(cases: tuple[tuple[type, Callable[..., object]], ...]) -> object:
    """Make a singledispatch function."""
    dispatcher = functools.singledispatch(dict(cases)[object])
    for kind, function in cases:
        dispatcher.register(kind, function)
    return dispatcher


def make_cached_property(function: Callable[[object], object], name: str) -> object:
    """Make a cached_property that knows its name."""
    made = getattr(functools, "cached_property")(function)  # noqa: B009
    made.attrname = name
    return made


def make_partial_method(
    function: Callable[..., object], given: tuple[tuple[object, ...], Namespace]
) -> object:
    """Make a partialmethod, which Python 3.14 cannot unpickle."""
    return functools.partialmethod(function, *given[0], **given[1])


def make_alias(name: str, value: object) -> object:
    """Make what a `type` statement does; before Python 3.12, its value."""
    make = getattr(typing, "TypeAliasType", None)
    return make(name, value) if make else value


def make_mapping_proxy(items: tuple[tuple[object, object], ...]) -> object:
    """Make a read-only view of a dict."""
    return types.MappingProxyType(dict(items))


# --- globals and class attributes -----------------------------------------------------


def keep(bindings: tuple[tuple[bytes, bytes], ...], value: object, _: object) -> object:
    """Return the object that one of these bindings has, or else the new copy."""
    for key, version in bindings:
        if context.versions.get(key.decode()) == version.decode():
            return context.values[key.decode()]
    return value


def unbind(module: str, name: str) -> None:
    """Remove a global that the script has deleted since it was sent."""
    key = f"{module}:{name}"
    if context.versions.pop(key, None) is not None:
        del context.values[key]
        module_namespace(module).pop(name, None)


def bind(key: bytes, version: bytes, owner: object, name: str, value: object) -> None:
    """Set a global or an attribute, unless the script's value is unchanged.

    Skipping it preserves what the initializer and earlier calls have put there, as in
    the worker of a process pool.
    """
    if context.versions.get(key.decode()) == version.decode():
        return
    context.versions[key.decode()] = version.decode()
    context.values[key.decode()] = value
    if not isinstance(owner, type):
        vars(owner)[name] = value
    elif name == "__annotations__":
        classes.annotate(owner, cast("Pairs", value))
    elif name == classes.REGISTRATIONS:
        classes.register(cast("classes.Registrations", value))
    else:
        classes.set_attribute(owner, name, value)
    if isinstance(owner, type):
        classes.refresh_protocol(owner)
