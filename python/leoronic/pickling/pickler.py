"""A pickler that sends the user's live functions and classes by value.

While it pickles, it notes in a `Uses` what the object depends on; reachable.py follows
those notes to the globals. Large strings of bytes become *blobs*, which are named by
their digest so that many calls can share one.

Python 3.7 has no Pickler.reducer_override, so objects are replaced through
persistent_id: it returns a Reduction, which is pickled in the object's place.
"""

from __future__ import annotations

import functools
import io
import itertools
import os
import pickle
import re
import sys
import threading
import types
import typing
import weakref
from typing import Callable, Collection, Dict, Iterable, cast

from .. import classes, modules, restore
from ..messages import LARGE_BYTES, PROTOCOL
from ..source import export_code
from . import library_classes
from .bytecode import usage_of
from .descriptors import replace_descriptor
from .mapped_arrays import MappedArrays, is_mapped
from .uses import Blob, Reduction, Uses

if typing.TYPE_CHECKING:
    from types import CellType as Cell  # novermin

ATOMS = frozenset([int, float, bool, complex, type(None)])
SCALARS = ATOMS | {str, bytes}
FLAT_ITEMS = 1000  # a list of this many scalars is pickled separately, at C speed
STRINGS_MAX, PATH_CHARS = 10000, 1000  # of the strings that are tried as file names
LOCKS = {type(threading.Lock()): False, type(threading.RLock()): True}
CACHED: type = type(functools.lru_cache()(len))
# Built-in types such as that of functions, which pickle cannot find by their names.
TYPE_NAMES = {cls: name for name, cls in vars(types).items() if type(cls) is type}
IMPORT_PARTS = ("__builtins__", "__loader__", "__spec__")
PATHS = ("PosixPath", "PurePosixPath", "PureWindowsPath")
# Objects that stand for "this process's": a copy would detach them from the module's.
SINGLETONS = (
    ("random", "random.__self__"),
    ("numpy.random", "random_sample.__self__"),
    ("mpmath", "mp"),
    ("os", "environ"),
    ("sys", "stdout"),
    ("sys", "stderr"),
    ("dataclasses", "MISSING"),
)
SINGLETON_TYPES = frozenset(
    "Random RandomState MPContext _Environ TextIOWrapper OutStream "
    "_MISSING_TYPE".split()
)
PROXY = "multiprocessing.managers.BaseProxy"
CONNECTION = "multiprocessing.connection.Connection"
Reducers = Dict[type, Callable[[object], "tuple[object, ...]"]]

_obstacles: weakref.WeakKeyDictionary[type, str] = weakref.WeakKeyDictionary()
class_addresses: set[str] = set()  # of the classes that libraries may name by id()


def is_named(item: object) -> bool:
    """Return whether a function or class can be found by its module and name."""
    found: object = sys.modules.get(getattr(item, "__module__", None) or "")
    for name in str(getattr(item, "__qualname__", "?")).split("."):
        found = getattr(found, name, None)
    return found is item


def obstacle_to_copying(cls: type) -> str:
    """Return why a class that a library has built cannot be sent by value, or ""."""
    if type(cls) is type or not classes.foreign_metaclasses(cls):
        return ""
    if cls not in _obstacles:
        bases = (base for base in cls.__bases__ if modules.is_own(base.__module__))
        inherited = next(filter(None, map(obstacle_to_copying, bases)), "")
        _obstacles[cls] = inherited or library_classes.obstacle_to_copying(cls)
        if not _obstacles[cls]:
            uses = Uses()
            try:
                pack(GlobalsPacker, (cls, *classes.attributes_of(cls)), uses, ())
            except Exception as problem:
                _obstacles[cls] = str(problem)
            class_addresses.update(str(id(one)) for one in uses.classes)
    return _obstacles[cls]


def comes_from_source(cls: type) -> bool:
    """Return whether one of the user's classes is found by name, and not copied."""
    if not is_named(cls):
        return False
    if cls.__module__ in modules.MAIN_NAMES:
        return bool(obstacle_to_copying(cls))
    return modules.is_unedited(cls.__module__)


@functools.lru_cache(maxsize=256)
def _names_of_bases(cls: type) -> set[str]:
    return {f"{base.__module__}.{base.__name__}" for base in cls.__mro__}


def _is_found_by_name(sentinel: object) -> bool:
    module = sys.modules.get(sentinel.__module__)
    found = getattr(module, getattr(sentinel, "__name__", ""), None)
    return found is sentinel and sentinel.__module__ not in modules.MAIN_NAMES


def is_under(path: str, directories: Iterable[str]) -> bool:
    """Return whether an absolute path is one of these directories or inside one."""
    return any(path == top or path.startswith(top + "/") for top in directories)


class Packer(pickle.Pickler):
    """Pickles one object. Paths under `roots` are adapted to the node that loads it."""

    sends_globals = False  # True: functions go whole, not by name; locks are allowed

    def __init__(self, uses: Uses, roots: Iterable[str] = ()) -> None:
        self._file = io.BytesIO()
        super().__init__(self._file, PROTOCOL)
        self.uses = uses
        self.roots = tuple(roots)
        self.extra_reducers: Reducers = {}
        # By id, with the original, which must stay alive for its id to stay its own.
        self._replaced: dict[int, tuple[object, object]] = {}
        self._filled_cells: set[int] = set()

    def pack(self, item: object) -> bytes:
        """Return the pickle of an object."""
        self.dump(item)
        return self._file.getvalue()

    def persistent_id(self, item: object) -> object:
        """Return what to pickle in an object's place; None to pickle it as usual."""
        kind = type(item)
        if kind in ATOMS or kind is Reduction:
            return None
        if id(item) in self._replaced:
            return self._replaced[id(item)][1]
        replacement = self._replace(item)
        if replacement is not None:
            self._replaced.setdefault(id(item), (item, replacement))
        return replacement

    def _replace(self, item: object) -> object:
        kind = type(item)
        if kind is str:
            return self.replace_string(cast("str", item))
        if kind is bytes:
            data = cast("bytes", item)
            return (
                self._blob(restore.load_blob, data) if len(data) > LARGE_BYTES else None
            )
        if kind in (list, tuple, dict, set, frozenset):
            if kind not in (tuple, frozenset):
                self.uses.mutable[id(item)] = item
            return self.replace_collection(cast("Collection[object]", item))
        if issubclass(kind, type):
            return self._replace_class(cast("type", item))
        if kind is types.FunctionType or kind is CACHED:
            return self._replace_function(cast("types.FunctionType", item))
        if issubclass(kind, types.ModuleType):
            return self._replace_module(cast("types.ModuleType", item))
        return replace_descriptor(item) or self._replace_instance(item)

    # --- data -------------------------------------------------------------------------

    def _blob(self, load: Callable[[str], object], data: bytes) -> Reduction | None:
        blob = Blob.of(data)
        self.uses.blobs[blob.digest] = blob
        return Reduction(load, blob.digest)

    def replace_string(self, text: str) -> object:
        """Note a string that may name a file; replace a long one or a path."""
        if len(text) > LARGE_BYTES:
            return self._blob(restore.load_text, text.encode("utf-8", "surrogatepass"))
        if len(text) < PATH_CHARS and len(self.uses.strings) < STRINGS_MAX:
            self.uses.strings.add(text)
        if text[:1] == "/" and is_under(text, self.roots):
            return Reduction(restore.local_path, os.fsencode(text))
        return None

    def replace_collection(self, items: Collection[object]) -> object:
        """Send a long collection of scalars as a blob."""
        if len(items) < FLAT_ITEMS:
            return None
        inner = [*items, *items.values()] if isinstance(items, dict) else items
        if not SCALARS.issuperset(map(type, inner)):
            return None
        data = pickle.dumps(items, PROTOCOL)
        if any(os.fsencode(root) in data for root in self.roots):
            return None
        first = itertools.islice(inner, STRINGS_MAX)
        self.uses.strings.update(item for item in first if isinstance(item, str))
        return self._blob(restore.load_part, data)

    def _replace_instance(self, item: object) -> object:
        kind: type = type(item)
        if kind.__module__.startswith("pathlib") and kind.__name__ in PATHS:
            return Reduction(restore.make_path, kind.__name__, str(item))
        self._note_handle(kind)
        if kind.__name__ == "sentinel" and not _is_found_by_name(item):
            name = getattr(item, "__name__", "")
            return Reduction(restore.find_sentinel, self.token(item), name)
        if kind.__name__ in SINGLETON_TYPES:
            for module, name in SINGLETONS:
                if module in sys.modules and restore.find(module, name) is item:
                    return Reduction(restore.find, module, name)
        in_place = self._replace_in_global(item) if self.sends_globals else None
        if in_place is not None:
            return in_place
        if kind in self.extra_reducers:
            self.uses.imported.add("cloudpickle")
            self.uses.needs_same_python = True
            function, arguments = self.extra_reducers[kind](item)[:2]
            return Reduction(function, *cast("tuple[object, ...]", arguments))
        if kind is not types.BuiltinFunctionType:
            self.uses.mutable[id(item)] = item
        if callable(item):
            self._note_home(item)
        return None

    def _note_handle(self, kind: type) -> None:
        """Look out for what can be pickled, but leads nowhere on a node."""
        if CONNECTION in _names_of_bases(kind):
            raise pickle.PicklingError("a Pipe works only in children of the script")
        if PROXY in _names_of_bases(kind):
            self.uses.obstacle = "it uses a Manager, which works only on this machine"

    def _replace_in_global(self, item: object) -> Reduction | None:
        """Replace what a forked process would inherit, and pickle would get wrong."""
        kind = type(item)
        if kind in LOCKS:
            return Reduction(restore.make_lock, LOCKS[kind])
        if kind is object:
            return Reduction(restore.find_sentinel, self.token(item))
        if kind is itertools.count and re.fullmatch(r"count\([-\d, ]+\)", repr(item)):
            self.uses.mutable[id(item)] = item  # Python 3.14 cannot pickle it.
            return Reduction(kind, *map(int, re.findall(r"-?\d+", repr(item))))
        if is_mapped(item) and getattr(item, "flags").writeable:  # noqa: B009
            raise pickle.PicklingError("an array is mapped for writing")
        if modules.is_own(kind.__module__) and classes.has_own_constructor_only(item):
            self.uses.mutable[id(item)] = item  # It may be a singleton.
            empty = self._once(item, restore.make_instance, kind)
            return Reduction(restore.fill_instance, empty, tuple(vars(item).items()))
        return None

    def _note_home(self, item: object) -> None:
        """Note the module of a callable that pickle may save by its name alone."""
        module = getattr(item, "__module__", None)
        if not isinstance(module, str):
            return
        if not modules.is_own(module):
            self.uses.packages.add(module)
        elif is_named(item) and isinstance(item.__reduce_ex__(PROTOCOL), str):
            self._note_import(module, getattr(item, "__qualname__", ""))

    def _note_import(self, module: str, name: str) -> None:
        if module in modules.MAIN_NAMES:
            remedy = "To use other machines, move it to a module"
            self.uses.obstacle = f"{name} can't be copied. {remedy}"
        else:
            self.uses.imported.add(module)

    # --- modules and classes ----------------------------------------------------------

    def _replace_module(self, module: types.ModuleType) -> Reduction:
        name = module.__name__
        if name not in sys.modules:  # It was made by hand, or loaded from a path.
            empty = self._once(module, types.ModuleType, name)
            contents = tuple(
                p for p in vars(module).items() if p[0] not in IMPORT_PARTS
            )
            return Reduction(restore.fill_instance, empty, contents)
        if modules.is_own(name):
            self.uses.modules[name] = None
        else:
            self.uses.packages.add(name)
        return Reduction(restore.find, name)

    def _replace_class(self, cls: type) -> Reduction | None:
        module = cls.__module__
        if module == "builtins" and not is_named(cls) and cls in TYPE_NAMES:
            if cls not in (type(None), type(...), type(NotImplemented)):
                return Reduction(restore.find, "types", TYPE_NAMES[cls])
        if not modules.is_own(module) and (module == "builtins" or is_named(cls)):
            self.uses.packages.add(module)
            return None
        derived = library_classes.replace_derived_type(cls)
        if derived is not None:
            return derived
        replacement = self.replace_own_class(cls)
        self.uses.classes[cls] = None
        return replacement

    def token(self, item: object) -> str:
        """Return what identifies a class or a sentinel in this pickle."""
        if isinstance(item, type):
            return classes.token_of(item)
        return restore.token_of_sentinel(item)

    def replace_own_class(self, cls: type) -> Reduction:
        """Return how to find or rebuild a class, apart from its attributes."""
        identity = self.token(cls), cls.__module__, cls.__qualname__
        if comes_from_source(cls):
            self._note_import(cls.__module__, cls.__qualname__)
            return Reduction(restore.find_class, *identity)
        obstacle = obstacle_to_copying(cls)
        if obstacle:
            raise pickle.PicklingError(
                f"{cls.__qualname__} can't be copied: {obstacle}"
            )
        empty = Reduction(classes.rebuild, *identity, classes.recipe_of(cls))
        return Reduction(restore.first, empty, self.documentation(cls, empty))

    # --- functions --------------------------------------------------------------------

    def _replace_function(self, function: types.FunctionType) -> Reduction | None:
        module = function.__module__
        name = function.__qualname__
        if is_named(function) and not modules.is_own(module):
            self.uses.packages.add(module)
            return None
        if is_named(function) and "." not in name and not self.sends_globals:
            self.uses.names[module, name] = None
            return Reduction(restore.find, module, name)
        attributes = vars(function)
        if type(function) is CACHED:
            maxsize = getattr(function, "cache_info")().maxsize  # noqa: B009
            typed = attributes.get("cache_parameters", dict)().get("typed", False)
            wrapped = attributes["__wrapped__"]
            return Reduction(restore.make_cached, wrapped, maxsize, typed)
        if {"registry", "dispatch", "register"} <= attributes.keys():
            cases = tuple(attributes["registry"].items())
            return Reduction(restore.make_dispatcher, cases)
        return self._function_by_value(function)

    def _function_by_value(self, function: types.FunctionType) -> Reduction:
        code = function.__code__
        cells = dict(zip(code.co_freevars, function.__closure__ or ()))
        namespace, own_globals = self._globals_of(function)
        empty_cells = tuple(
            (name, self._once(cell, restore.make_cell)) for name, cell in cells.items()
        )
        empty = Reduction(
            restore.make_function, self.code(code), namespace, empty_cells
        )
        # From here on, references back to the function get the unfinished one.
        self._replaced[id(function)] = function, empty
        names = "__name__", "__qualname__", "__module__", "__defaults__"
        attributes = tuple((name, getattr(function, name)) for name in names)
        tables = (
            ("__dict__", tuple(vars(function).items())),
            ("__kwdefaults__", tuple((function.__kwdefaults__ or {}).items())),
            ("__annotations__", classes.annotations_of(function)),
        )
        contents = tuple(self._cell_contents(cells))
        fill = Reduction(
            restore.fill_function, empty, attributes, tables, contents, own_globals
        )
        return Reduction(
            restore.first, empty, fill, self.documentation(function, empty)
        )

    def documentation(self, owner: object, rebuilt: Reduction) -> object:
        """Return the step that restores the docstring of a function or class."""
        return Reduction(setattr, rebuilt, "__doc__", owner.__doc__)

    def code(self, code: types.CodeType) -> bytes:
        """Return what stands for a code object in this pickle."""
        exported = export_code(code)
        self.uses.needs_same_python |= not exported.has_source
        return exported.data

    def _once(self, item: object, *call: object) -> object:
        """Return one Reduction for an object, however often it is met."""
        return self._replaced.setdefault(id(item), (item, Reduction(*call)))[1]

    def _cell_contents(self, cells: dict[str, Cell]) -> Iterable[tuple[object, object]]:
        for name, cell in cells.items():
            if name != "__class__":
                self.uses.mutable[id(cell)] = cell
            if id(cell) not in self._filled_cells:
                self._filled_cells.add(id(cell))
                try:
                    yield self._replaced[id(cell)][1], cell.cell_contents
                except ValueError:
                    continue  # The variable has not been assigned yet.

    def _globals_of(self, function: types.FunctionType) -> tuple[object, classes.Pairs]:
        """Return a function's namespace, and the globals that must travel with it."""
        namespace = function.__globals__
        name = str(namespace.get("__name__"))
        if getattr(sys.modules.get(name), "__dict__", None) is namespace:
            if modules.is_own(name):
                self.uses.code[name, function.__code__] = None
            else:
                self.uses.packages.add(name)
            return Reduction(restore.module_namespace, name), ()
        self.uses.code["", function.__code__] = None
        used = sorted(
            {dotted[0] for dotted in usage_of(function.__code__).dotted_names}
        )
        own_globals = tuple((key, namespace[key]) for key in used if key in namespace)
        return self._once(namespace, restore.new_namespace, name), own_globals


PackerType = Callable[[Uses, Iterable[str]], Packer]


class GlobalsPacker(Packer):
    """Pickles the values of globals and class attributes."""

    sends_globals = True


def pack(kind: PackerType, item: object, uses: Uses, roots: Iterable[str]) -> bytes:
    """Pickle an object, with cloudpickle's help for types that pickle refuses."""
    data = _pack(kind, item, uses, roots)
    if isinstance(item, MappedArrays) and item.collect(uses.mutable.values()):
        return _pack(kind, item, uses, roots)  # Now it lists them too.
    return data


def _pack(kind: PackerType, item: object, uses: Uses, roots: Iterable[str]) -> bytes:
    try:
        return kind(uses, roots).pack(item)
    except (TypeError, pickle.PicklingError):
        reducers = _cloudpickle_reducers()
        if not reducers:
            raise
    packer = kind(uses, roots)
    packer.extra_reducers = reducers
    return packer.pack(item)


@functools.lru_cache(maxsize=None)
def _cloudpickle_reducers() -> Reducers:
    try:
        pickler = restore.find("cloudpickle", "CloudPickler")
    except (AttributeError, ImportError):
        return {}
    table: Reducers = dict(getattr(pickler, "dispatch_table", {}))
    # It would replace an open file with a copy of the text, which is a different thing.
    table.pop(io.TextIOWrapper, None)
    return table
