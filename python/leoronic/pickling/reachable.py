"""Collects the current values of everything that a call's code can reach.

Starting from the functions and classes in a call, it follows the globals that their
bytecode loads, and the attributes of the classes that it meets. Each becomes a
*binding*, which a node applies before the call. The user's modules are imported there
from source first. Only a fork of the script has what cannot be pickled.

A snapshot's key changes whenever anything that it reached changes, and is otherwise the
same in every run of the script. Named pools use it to recognise calls.
"""

from __future__ import annotations

import builtins
import enum
import functools
import os
import pkgutil
import re
import sys
import types
from contextlib import suppress
from typing import Mapping, NamedTuple

from .. import classes, modules
from ..messages import Root, Source, digest_of
from ..source import PYTHON
from . import pickler
from .aliases import Aliases
from .bytecode import CodeUsage, usage_of, usage_of_source
from .fingerprints import GlobalsFingerprinter
from .import_inputs import read_by_importing
from .process_state import variables_in
from .uses import Uses

# Code that uses these can reach any global of its module, or any module beside it.
ANY_GLOBAL = (globals, eval, exec, sys.modules)
ANY_MODULE = frozenset(["import_module", "__import__"])
ANY_ATTRIBUTE = frozenset(["getattr", "vars", "__dict__", "globals", "eval", "exec"])
READS_ARGUMENTS = frozenset(["argv", "parse_args", "parse_known_args"])
READS_VARIABLES = frozenset(["environ", "getenv", "expandvars"])
PREFIX = re.compile(r"([A-Z][A-Z\d_]*_)($|[%{])")
# What IPython keeps in a notebook's globals.
NOTEBOOK_NAME = re.compile(r"In|Out|exit|quit|get_ipython|open|_+|_i+\d*|_\d+|_[iod]h")
# What enum itself stores in a member.
MEMBER_PARTS = ("_name_", "_value_", "_sort_order_", "_inverted_", "__objclass__")
ABSENT = object()
BINDING_BYTES = 1000  # following a binding takes as long as pickling this much


class Binding(NamedTuple):
    """A global, or an attribute of a class or of an enumeration's member."""

    owner: object  # a module's name, or the object
    name: str
    value: object
    digest: str  # the same in every process
    tokens: str  # of the classes in the value, which tell redefinitions apart

    @property
    def identity(self) -> str:
        """What tells it from all other bindings in one worker."""
        if type(self.owner) is str:
            return f"{self.owner}:{self.name}"
        cls = self.owner if isinstance(self.owner, type) else type(self.owner)
        return f"{classes.token_of(cls)}:{_label(self.owner)}.{self.name}"


class Reachable:
    """Everything reachable from some starting points, as it is at this moment.

    `provided` are globals (module, name) that the pool's initializer assigns.
    """

    def __init__(
        self, start: Uses, roots: tuple[Root, ...], provided: set[tuple[str, str]]
    ) -> None:
        self.uses = Uses()
        self.names: set[str] = set()  # that the code mentions
        self.stored: set[tuple[str, str]] = set()  # globals that the code assigns
        self.is_constant = True  # nothing that it reached can change in place
        self.size = 0  # a measure of the work of taking it, in bytes pickled
        self.roots = roots
        self._provided = provided
        self.bindings: dict[tuple[int, str], Binding] = {}
        self._seen: set[object] = set()
        self._watched: list[tuple[Mapping[str, object], str, object]] = []
        self._code: list[tuple[types.FunctionType, types.CodeType]] = []
        self.late_imports: list[str] = []
        self.unloaded: dict[str, Source] = {}
        self.unsent: list[object] = []  # the values that a fork must have inherited
        self._skipped: list[tuple[object, str, object, Exception]] = []
        self.absent: list[tuple[str, str]] = []
        self._argument_strings = set(start.strings)
        self._aliases = Aliases()
        self._todo = [start]
        while self._todo:
            self._follow(self._todo.pop(0))
            if not self._todo and "__subclasses__" in self.names:
                self._add_subclasses()
            if not self._todo and "get_type_hints" in self.names:
                self._bind_hinted()
        self._settle_skipped()
        self._add_inputs_of_imports()
        self.variables = self._named_variables()
        self.packages = self._required_packages()
        self.python = PYTHON if self.uses.needs_same_python else ""
        self.key = self._make_key()
        self.version = digest_of(self.key, *sorted(self.versions().values()))

    def is_current(self) -> bool:
        """Return whether no global has been assigned since; mutation is not noticed."""
        return (
            all(space.get(name, ABSENT) is old for space, name, old in self._watched)
            and all(function.__code__ is code for function, code in self._code)
            and self.variables == self._named_variables()
        )

    # --- following references ---------------------------------------------------------

    def _is_new(self, *key: object) -> bool:
        is_new = key not in self._seen
        self._seen.add(key)
        return is_new

    def _follow(self, uses: Uses) -> None:
        self.uses.add(uses)
        for module, name in uses.names:
            self._bind_global(module, name)
        for module, code in uses.code:
            if self._is_new(module, code):
                self._follow_code(module, usage_of(code))
        for cls in uses.classes:
            if self._is_new(cls):
                self._follow_class(cls)
        for module in uses.modules:
            self._bind_module(module)

    def _follow_code(self, module: str, usage: CodeUsage) -> None:
        self.names |= usage.names
        self.uses.strings |= usage.strings
        package = getattr(sys.modules.get(module), "__package__", None)
        self._follow_imports(usage, package)
        if not module:
            return  # The function carries its globals itself.
        for dotted in usage.dotted_names:
            self._follow_dotted(module, dotted)
        for name in sorted(usage.stored):
            self.stored.add((module, name))
            self._bind_global(module, name, is_required=False)
        if "query" in usage.names:
            for text in sorted(usage.strings):
                for name in re.findall(r"@(\w+)", text):  # as in pandas
                    self._bind_global(module, name, is_required=False)
        if _reaches_any_global(module, usage):
            self._bind_module(module)

    def _follow_dotted(self, module: str, dotted: tuple[str, ...]) -> None:
        """Follow `a.b.c` for as long as it leads through modules."""
        for name in dotted:
            value = _global_of(module, name)
            inner = value.__name__ if isinstance(value, types.ModuleType) else ""
            is_module = bool(inner) and sys.modules.get(inner) is value
            if modules.is_own(module):
                self._bind_global(module, name, is_followed=not is_module)
            if not is_module:
                return
            module = inner
            if not modules.is_own(module):
                self.uses.packages.add(module)  # It may be a submodule to import.
        if modules.is_own(module):  # It is passed on, as in getattr(module, name).
            self._bind_module(module)

    def _follow_imports(self, usage: CodeUsage, package: str | None) -> None:
        if usage.names & ANY_MODULE:
            beside = pkgutil.iter_modules([sys.path[0] or "."])
            script = getattr(sys.modules["__main__"], "__file__", None) or ""
            skipped = os.path.splitext(os.path.basename(script))[0]
            for found in beside:
                if found.name != skipped:
                    self._add_tree(found.name)
        for statement in usage.imports:
            for name in statement.modules(package):
                self._import(name)

    def _add_tree(self, name: str) -> None:
        """Include a module and its submodules, any of which may be imported."""
        self._import(name, is_certain=False)
        spec = modules.find_unloaded(name)
        for found in pkgutil.iter_modules(
            (spec and spec.submodule_search_locations) or []
        ):
            self._add_tree(f"{name}.{found.name}")

    def _import(self, name: str, is_certain: bool = True) -> None:
        """Include a module that is imported while a call runs."""
        if not modules.location_of(name) or not self._is_new("import", name):
            return
        if not modules.is_own(name):
            self.uses.packages.add(modules.top_level(name))
            self.late_imports.append(name)
        elif name in sys.modules:
            self._bind_module(name)
        else:
            source = modules.source_of(name)
            if source is None:
                return  # It is a member of a module, not a module.
            self.unloaded[name], self.is_constant = source, False
            usage = usage_of_source(source.text, source.path)
            if usage is not None and is_certain:
                self.names |= usage.names
                self.uses.strings |= usage.strings
                parent = name if source.is_package else name.rpartition(".")[0]
                self._follow_imports(usage, parent)

    def _follow_class(self, cls: type) -> None:
        from_source = pickler.comes_from_source(cls)
        for name, value in classes.attributes_of(cls):
            self._watched.append((vars(cls), name, value))
            if not from_source:
                self._bind(cls, name, value)
            elif _may_replace(cls, name, value):
                self._bind(cls, name, value, is_required=False)
        registrations = classes.registrations_of(cls)
        if registrations:
            self._bind(cls, classes.REGISTRATIONS, registrations, is_required=False)
        if from_source:
            self.unsent += [cls] * (cls.__module__ in modules.MAIN_NAMES)
            # Its bases and fields come from the source, which is hashed for the key.
            above = *cls.__mro__[1:], type(cls)
            known = (
                c for c in above if modules.is_own(c.__module__) or pickler.is_named(c)
            )
            self._todo.append(_uses_of(*known))
            return
        self._bind(cls, "__annotations__", classes.annotations_of(cls), False)
        if pickler.is_named(cls) and "." not in cls.__qualname__:
            self._bind_global(cls.__module__, cls.__qualname__)  # for pickling results
        if issubclass(cls, enum.Enum):
            self._bind_members(cls)

    def _bind_members(self, cls: type[enum.Enum]) -> None:
        for member in cls.__members__.values():
            for name, value in vars(member).items():
                if name not in MEMBER_PARTS:
                    self._bind(member, name, value)

    def _add_subclasses(self) -> None:
        for cls in list(self.uses.classes):
            subclasses: list[type] = type.__subclasses__(cls)
            new = [sub for sub in subclasses if (sub,) not in self._seen]
            if new:
                self._todo.append(_uses_of(*new))
        self.is_constant = False

    def _bind_hinted(self) -> None:
        """Bind the globals that annotations in strings may name."""
        homes = {module for module, _ in self.uses.code}
        homes.update(cls.__module__ for cls in self.uses.classes)
        words = set(re.findall(r"\w+", " ".join(self.uses.strings)))
        for module in sorted(filter(modules.is_own, homes & sys.modules.keys())):
            for name in sorted(words & vars(sys.modules[module]).keys()):
                self._bind_global(module, name, is_required=False)

    # --- bindings ---------------------------------------------------------------------

    def _bind_module(self, module: str) -> None:
        """Bind every global of a module that can be pickled."""
        if not self._is_new("module", module) or module not in sys.modules:
            return
        self.is_constant = False
        namespace = vars(sys.modules[module])
        is_notebook = "In" in namespace and module == "__main__"
        for name in sorted(namespace):
            is_special = name.startswith("__") and name.endswith("__")
            if not is_special and not (is_notebook and NOTEBOOK_NAME.fullmatch(name)):
                self._bind_global(module, name, is_required=False)

    def _bind_global(
        self, module: str, name: str, is_required: bool = True, is_followed: bool = True
    ) -> None:
        namespace = vars(sys.modules[module])
        value = _global_of(module, name)
        if not self._is_new("global", module, name, is_required, is_followed):
            return
        self._watched.append((namespace, name, value))
        if value is ABSENT:
            self.absent.append((module, name))
        if value is ABSENT or name in ("__file__", "__name__", "__spec__"):
            return
        if isinstance(value, types.FunctionType):
            self._code.append((value, value.__code__))
        self._bind(module, name, value, is_required, is_followed)

    def _settle_skipped(self) -> None:
        """Keep calls from using, unnoticed, what an import left in place of a value."""
        is_computed = not self.names.isdisjoint(ANY_ATTRIBUTE)
        for owner, name, value, problem in self._skipped:
            is_named = name in self.names or name in self.uses.strings
            if is_named or (is_computed and type(owner) is str):
                if (owner, name) not in self.stored and owner != "__main__":
                    self._note_unsent(owner, name, value, problem)

    def _note_unsent(
        self, owner: object, name: str, value: object, why: Exception
    ) -> None:
        remedy = "To use other machines, create it in the pool's initializer"
        text = f"{_title(owner, name)} can't be sent ({why}). {remedy}"
        self.uses.obstacle = self.uses.obstacle or text
        self.unsent.append(value)

    def _bind(
        self,
        owner: object,
        name: str,
        value: object,
        is_required: bool = True,
        is_followed: bool = True,
    ) -> None:
        uses = Uses()
        paths = tuple(root.path for root in self.roots)
        try:
            if isinstance(owner, type) and _is_generated(owner, name, value):
                _, data, uses = _fingerprint_once((owner, name, id(value)), paths)
            else:
                data = pickler.pack(GlobalsFingerprinter, value, uses, paths)
        except Exception as problem:
            is_provided = type(owner) is str and (owner, name) in self._provided
            if is_required:
                self._todo.append(uses)
                if not is_provided:
                    self._note_unsent(owner, name, value, problem)
            elif _is_imported(owner) and not is_provided and name.isidentifier():
                self._skipped.append((owner, name, value, problem))
            return
        self.is_constant &= not uses.mutable
        blobs = sum(len(blob.data) for blob in uses.blobs.values())
        self.size += BINDING_BYTES + len(data) + blobs
        if not is_followed:
            uses.modules.clear()
        self._todo.append(uses)
        tokens = " ".join(map(classes.token_of, uses.classes))
        identity = sys.modules[owner] if type(owner) is str else owner
        binding = Binding(owner, name, value, digest_of(data), tokens)
        self.bindings[id(identity), name] = binding
        home = owner if type(owner) is str else getattr(owner, "__module__", "")
        for alias in self._aliases.within(home, uses.mutable):
            self._bind_global(home, alias, is_required=False)

    # --- the result -------------------------------------------------------------------

    def _add_inputs_of_imports(self) -> None:
        owners = {b.owner for b in self.bindings.values() if type(b.owner) is str}
        owners.update(module for module, _ in self.uses.code if module)
        imported = owners.difference(modules.MAIN_NAMES) | self.uses.imported
        strings = read_by_importing(frozenset(imported))
        if strings:
            self.names.update(["open", "__file__"])
            self.uses.strings |= strings

    def _named_variables(self) -> dict[str, str]:
        names = set(self._argument_strings)
        if self.names & READS_VARIABLES:
            # A string such as "APP_" or "APP_%d" stands for all that begin like it.
            starts = tuple(m[1] for m in map(PREFIX.match, self.uses.strings) if m)
            names |= self.uses.strings
            names.update(name for name in os.environ if name.startswith(starts))
        return variables_in(names)

    def _required_packages(self) -> tuple[str, ...]:
        """Return the installed modules to import before the call."""
        # Private modules differ between versions, and their packages import them.
        public = {re.split(r"(?:^|\.)_", name)[0] for name in self.uses.packages}
        skipped = "", "builtins", "leoronic"
        return tuple(sorted(n for n in public if modules.top_level(n) not in skipped))

    def _make_key(self) -> str:
        parts = sorted(
            f"{_label(binding.owner)} {binding.name} {binding.digest}"
            for binding in self.bindings.values()
        )
        # Source that a node runs may affect the call in ways that were not followed.
        executed = dict(self.unloaded)
        for name in self.uses.imported:
            executed[name] = modules.source_of(name) or executed[name]
        parts += [f"{name} {executed[name].text}" for name in sorted(executed)]
        parts += map(repr, sorted(self.variables.items()))
        if self.names & READS_ARGUMENTS:
            parts += sys.argv[1:]
        return digest_of(*parts)

    def versions(self) -> dict[str, str]:
        """Return the version of each binding, by its identity."""
        return {
            binding.identity: digest_of(binding.digest, binding.tokens)
            for binding in self.bindings.values()
        }

    def needs(self) -> str:
        """Return a key that is equal for snapshots which the same nodes can load."""
        own = {module for module, _ in self.uses.code} | self.uses.imported
        return digest_of(self.python, *self.packages, *sorted(own))


def _global_of(module: str, name: str) -> object:
    """Return a global, or ABSENT. A lazy import of Python 3.15 takes place now."""
    value = vars(sys.modules[module]).get(name, ABSENT)
    if type(value) is getattr(types, "LazyImportType", None):
        with suppress(Exception):  # The call will raise it, in a fork.
            return getattr(sys.modules[module], name)
    return value


def _reaches_any_global(module: str, usage: CodeUsage) -> bool:
    """Tell eval and sys.modules from their namesakes, such as model.eval()."""
    if "__globals__" in usage.attributes:
        return True
    if "eval" in usage.attributes and "pandas" in sys.modules:
        return True  # Its expressions name the caller's variables.
    namespace = vars(sys.modules[module])
    found = []
    for first, *rest in usage.dotted_names:
        value = namespace.get(first, vars(builtins).get(first))
        for name in rest:
            if type(value) is types.ModuleType:
                value = vars(value).get(name)
        found.append(value)
    for statement in usage.imports:
        if statement.module in ("sys", "builtins"):
            found += map(vars(sys.modules[statement.module]).get, usage.names)
    return not set(map(id, ANY_GLOBAL)).isdisjoint(map(id, found))


def _is_generated(cls: type, name: str, value: object) -> bool:
    """Return whether an attribute is data that a library's metaclass has computed."""
    if type(cls) is type or is_code(value) or vars(cls).get(name, ABSENT) is not value:
        return False
    return name in _names_of_library(cls)


@functools.lru_cache(maxsize=256)
def _names_of_library(cls: type) -> set[str]:
    if not classes.foreign_metaclasses(cls):
        return set()
    return {name for name in vars(cls) if name[:2] == "__" or name == "model_config"}


@functools.lru_cache(maxsize=4096)
def _fingerprint_once(
    attribute: tuple[type, str, int], roots: tuple[str, ...]
) -> tuple[object, bytes, Uses]:
    """Treat an attribute as a constant. The value is kept, since its id is the key."""
    value = vars(attribute[0])[attribute[1]]
    uses = Uses()
    data = pickler.pack(GlobalsFingerprinter, value, uses, roots)
    uses.mutable.clear()
    return value, data, uses


def _is_imported(owner: object) -> bool:
    """Return whether a node can get the owner of a binding by running source."""
    is_class = isinstance(owner, type) and pickler.comes_from_source(owner)
    return is_class or type(owner) is str


def _title(owner: object, name: str) -> str:
    return name if type(owner) is str else f"{_label(owner)}.{name}"


def _label(owner: object) -> str:
    if isinstance(owner, type):
        return f"{owner.__module__}.{owner.__qualname__}"
    if isinstance(owner, enum.Enum):
        return f"{_label(type(owner))}.{owner.name}"
    return str(owner)


def is_code(value: object) -> bool:
    """Return whether a value is a function, a class or the like."""
    kinds = types.FunctionType, types.ModuleType, type, classmethod, staticmethod
    return isinstance(value, (*kinds, property))


def _may_replace(cls: type, name: str, value: object) -> bool:
    """Return whether an attribute may be set on a class that its source has made."""
    if classes.foreign_metaclasses(cls):
        if name[:1] != "_" and _is_plain(value):
            return True
        return is_code(value) and modules.is_own(getattr(value, "__module__", None))
    if isinstance(value, types.FunctionType):
        return not value.__code__.co_filename.startswith("<")  # not a generated one
    return True


def _is_plain(value: object) -> bool:
    """Return whether a value is a scalar, or a collection of some."""
    if type(value) is dict:
        value = list(value.values())
    if isinstance(value, (list, tuple, set)):
        return bool(value) and pickler.SCALARS.issuperset(map(type, value))
    return type(value) in pickler.SCALARS


def _uses_of(*items: type) -> Uses:
    uses = Uses()
    pickler.Packer(uses).pack(items)
    return uses
