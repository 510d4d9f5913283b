"""Finds what the user's code has changed in libraries, whichever those are.

1. An attribute or item that the code assigns, or a dict, list or set that it changes
   through a method, is sent with its current value.
2. A call that is named like a setter, such as `plt.style.use("ggplot")`, is repeated,
   provided that a spawned process would repeat it and its arguments are still known.
3. After any other setter, calls run in a fork of the script. So they do after any other
   call of an installed package that has no result and is not named like output, and
   inside one of its context managers. Matplotlib's rcParams are read instead.
4. An installed module that is imported only to change another library is imported.

All of this happens only in workers that import the library. Add no names below: each
spelling that works teaches users to trust the next, and the initializer always works.

A setter is not repeated behind the main guard, or in a loop, a `try` or a notebook. A
block whose value can be closed is taken for a file's. For numpy, pandas and
scikit-learn, rule 3 covers other calls only if a spawned process would run them.
"""

from __future__ import annotations

import ast
import functools
import re
import sys
import types
from collections.abc import MutableMapping
from typing import Iterator, NamedTuple, cast

from .. import modules, settings
from ..settings import Setting
from . import statements
from .bytecode import usage_of
from .statements import UNKNOWN, CodeScope, PastSteps, Step

OF_THE_PROCESS = ("sys", "os", "leoronic")  # Changes to these do not travel.
# Calls of these concern the script's own process, or their effect is sent as a value.
NOT_REPEATED = frozenset(
    "asyncio atexit builtins copyreg decimal faulthandler gc joblib locale logging "
    "multiprocessing random readline resource signal threading tty warnings".split()
)
SETTER = re.compile(
    r"(re)?set(?!up$|p$).*|rc(defaults|_file)?"
    r"|((un)?register|use|enable|disable|config(ure)?|update)(_.*)?|(add|install)_.*"
)
GETTER = re.compile(r"get\w*(context|config|settings|options)")
OUTPUT = re.compile(
    r"(im)?(save|write|dump|show|print|pp|plot|display|download|close|assert).*"
    r"|to_.*|log(_.*)?|debug|info|warn(ing)?|error|echo|secho|tqdm"
)
OF_RC_PARAMS = re.compile(r"matplotlib\.(use|rc\w*|(pyplot\.)?style\.\w+|pyplot\.\w+)")
SEEDING = re.compile(r".*seed.*|set_(rng_)?state")  # Workers must not draw alike.
MOCK = "unittest.mock."
MUTATORS = frozenset(
    "add append clear discard extend insert pop remove setdefault update".split()
)


class LibraryPath(NamedTuple):
    """Something in a library; see settings.follow."""

    module: str
    path: tuple[object, ...]

    def get(self) -> object:
        """Return what is there now, or UNKNOWN."""
        try:
            return settings.follow(*self)
        except Exception:
            return UNKNOWN  # The statement has not run, or it meant something else.

    def then(self, step: object) -> LibraryPath:
        """Return a place inside this one."""
        return LibraryPath(self.module, (*self.path, step))


def all_settings(is_spawning: bool) -> list[Setting]:
    """Return the settings of this process. Values come last, since they are current.

    If the user `is_spawning`, no fork is needed for what a spawned process would lack.
    """
    history = PastSteps()
    # A whole table may be a cache, which a package fills in functions that never ran.
    has_run = {step.scope for step in history.steps}
    places = {
        settings.label(*place): place
        for top in history.scopes.values()
        for node, scope in _candidates_in(top)
        for place in _changed_by(node, scope)
        if place.path[-1] is not ... or scope in has_run or scope.module == "__main__"
    }
    values = (_value_at(places[label]) for label in sorted(places))
    imports = [one for top in history.scopes.values() for one in _imports_of(top)]
    calls = list(_calls_in(history, is_spawning))
    return [*imports, *calls, *settings.current(), *filter(None, values)]


# --- places ---------------------------------------------------------------------------


def _place_of(node: ast.expr, scope: CodeScope) -> LibraryPath | None:
    """Return what an expression names in a library."""
    if isinstance(node, ast.Name):
        home = _home_of(node.id, scope.lookup(node.id), scope)
        meaning = statements.aliases_in(scope).get(node.id)
        return _place_of(meaning, scope) if meaning and not home else home
    if isinstance(node, ast.Attribute):
        outer = _place_of(node.value, scope)
        if outer is not None:
            return outer.then(node.attr)
        *_, owner, value = scope.objects_along(node)
        is_own = type(owner) is types.ModuleType and modules.is_own(owner.__name__)
        return _home_of(node.attr, value, scope) if is_own else None
    if isinstance(node, ast.Subscript):
        outer = _place_of(node.value, scope)
        index = node.slice
        if outer is not None:
            is_wrapped = type(index).__name__ == "Index"  # before Python 3.9
            key = scope.evaluate(vars(index)["value"] if is_wrapped else index)
            return outer.then((key,)) if type(key) in statements.SCALARS else None
    if isinstance(node, ast.Call) and not (node.args or node.keywords):
        outer = _place_of(node.func, scope)  # as in get_context().precision = 100
        if outer is not None and _is_repeatable(outer):
            return outer.then(()) if GETTER.fullmatch(str(outer.path[-1])) else None
    return None


def _home_of(name: str, item: object, scope: CodeScope) -> LibraryPath | None:
    """Return where a library keeps an object that the user's code has a name for."""
    if item is UNKNOWN or type(item) in statements.SCALARS:
        return None
    if issubclass(type(item), types.ModuleType):
        module = cast("types.ModuleType", item).__name__
        return LibraryPath(module, ()) if _is_library(module) else None
    module = str((item if issubclass(type(item), type) else type(item)).__module__)
    homes = [modules.top_level(module), module]
    imported = _imports_in(scope._replace(function=None)).get(name, "").partition(":")
    for home, member in [*((home, name) for home in homes), imported[::2]]:
        if statements.member_of(sys.modules.get(home), member) is item:
            return LibraryPath(home, (member,)) if _is_library(home) else None
    for home in filter(_is_library, homes):  # under another name: rc = plt.rcParams
        for member, value in list(vars(sys.modules[home]).items()):
            if value is item and member != "_":
                return LibraryPath(home, (member,))
    return None


def _is_library(module: str) -> bool:
    is_excluded = modules.top_level(module) in OF_THE_PROCESS
    return module in sys.modules and not is_excluded and not modules.is_own(module)


def _is_repeatable(function: LibraryPath) -> bool:
    is_excluded = modules.top_level(function.module) in NOT_REPEATED
    return bool(function.path) and not is_excluded


@functools.lru_cache(maxsize=1024)
def _imports_in(top: CodeScope) -> dict[str, str]:
    imports = (statements.imported_by(node) for node, _ in statements.all_in(top))
    return {name: source for one in imports for name, source in one.items()}


# --- values ---------------------------------------------------------------------------


@functools.lru_cache(maxsize=1024)
def _candidates_in(top: CodeScope) -> list[tuple[ast.expr, CodeScope]]:
    """Return the targets and calls in a module that may change an object."""
    found: list[tuple[ast.expr, CodeScope]] = []
    for node, scope in statements.all_in(top):
        targets = statements.targets_of(node)
        found += [(one, scope) for one in targets if not isinstance(one, ast.Name)]
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
            called = vars(node.value.func)
            if called.get("attr") in MUTATORS or called.get("id") == "setattr":
                found.append((node.value, scope))
    return found


def _changed_by(node: ast.expr, scope: CodeScope) -> list[LibraryPath]:
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
        table = _table_at(node.func.value, scope)
        if table is None:
            return []
        keys = _updated_keys(node, scope) if node.func.attr == "update" else []
        return [table.then((key,)) for key in keys] or [table.then(...)]
    if isinstance(node, ast.Call):  # of setattr
        owner = _place_of(node.args[0], scope) if node.args[1:] else None
        name = owner and scope.evaluate(node.args[1])
        return [owner.then(name)] if owner and isinstance(name, str) else []
    if isinstance(node, ast.Attribute):
        owner = _place_of(node.value, scope)
        return [owner.then(node.attr)] if owner else []
    assert isinstance(node, ast.Subscript)
    item = _place_of(node, scope)
    if item is not None and isinstance(node.ctx, ast.Store):
        return [item]
    table = _table_at(node.value, scope)
    return [table.then(...)] if table else []


def _table_at(node: ast.expr, scope: CodeScope) -> LibraryPath | None:
    place = _place_of(node, scope)
    if place is None or not _is_repeatable(place):
        return None
    return place if isinstance(place.get(), (MutableMapping, list, set)) else None


def _updated_keys(call: ast.Call, scope: CodeScope) -> list[object]:
    """Return the keys that a call of update() sets; none if any is unknown."""
    keys: list[object] = [keyword.arg for keyword in call.keywords if keyword.arg]
    for given in [*call.args, *(k.value for k in call.keywords if not k.arg)]:
        if isinstance(given, ast.Dict):
            keys += [scope.evaluate(key) if key else UNKNOWN for key in given.keys]
        else:
            table = scope.evaluate(given)
            keys += table if type(table) is dict else [UNKNOWN]
    return keys if all(type(key) in statements.SCALARS for key in keys) else []


def _value_at(place: LibraryPath) -> Setting | None:
    if place.path[-1] is not ...:
        value = place.get()
        return None if value is UNKNOWN else settings.assignment(*place, value)
    table = LibraryPath(place.module, place.path[:-1]).get()
    return settings.assignment(*place, settings.copy_of(table))


# --- calls ----------------------------------------------------------------------------


def _function_of(node: ast.stmt, scope: CodeScope) -> LibraryPath | None:
    """Return the library's function that a statement calls for its effect."""
    call = getattr(node, "value", None)
    if not isinstance(call, ast.Call):
        return None
    name = vars(call.func).get("attr") or vars(call.func).get("id", "")
    if not isinstance(node, ast.Expr) and not name.startswith("set_"):
        return None
    if name == "setattr" and call.args and not _changed_by(call, scope):
        owner = _place_of(call.args[0], scope)
        return owner and owner.then("setattr")
    place = _place_of(call.func, scope)
    if place is None or not _is_repeatable(place) or SEEDING.fullmatch(name):
        return None
    is_read = (modules.top_level(place.module), place.path[-1]) in settings.READ_BACK
    if is_read or (name in MUTATORS and _changed_by(call, scope)):
        return None
    # Registrations with abstract classes travel with the user's classes.
    return None if getattr(place.get(), "__module__", "") == "abc" else place


def _calls_in(history: PastSteps, is_spawning: bool) -> Iterator[Setting]:
    has_guard = any(map(statements.is_main_guard, history.scopes["__main__"].tree.body))
    unrepeated = [] if is_spawning else list(_blocks_around(history))
    number = 0  # The keys of stored results rest on the numbers.
    for step in history.steps:
        place = _function_of(step.node, step.scope)
        if place is None:
            continue
        is_spawned = has_guard if step.origin == "__main__" else bool(step.origin)
        is_setter = bool(SETTER.fullmatch(str(place.path[-1])))
        is_counted = is_setter or (is_spawned and not modules.is_standard(place.module))
        number += is_counted
        arguments = _arguments_of(step) if is_setter else None
        if arguments is not None:
            for package in _affected_by(place):
                call = *place, arguments, step.origin, number
                yield Setting(package, settings.repeat, call)
        elif is_spawned or not is_spawning:
            if is_counted or _may_hide_state(place):
                unrepeated.append((place, step.origin))
    yield from _in_place_of(unrepeated)


def _blocks_around(history: PastSteps) -> Iterator[tuple[LibraryPath, str]]:
    """Yield the libraries' context managers that are open, except those of files."""
    patches = statements.member_of(sys.modules.get("unittest.mock"), "_patch")
    if getattr(patches, "_active_patches", None):  # Their start() has been called.
        yield LibraryPath("unittest.mock", ("patch",)), ""
    for manager, scope, values in history.open_managers():
        call = statements.aliases_in(scope).get(getattr(manager, "id", ""), manager)
        place = _place_of(getattr(call, "func", call), scope) or _class_of(values[0])
        if place is None or not _is_repeatable(place):
            continue
        is_file = any(hasattr(type(value), "close") for value in values)
        is_mock = settings.label(*place).startswith(MOCK)
        if is_mock or (_may_hide_state(place) and not is_file):
            yield place, ""


def _class_of(value: object) -> LibraryPath | None:
    module, name = str(type(value).__module__), type(value).__name__
    return LibraryPath(module, (name,)) if _is_library(module) else None


def _may_hide_state(place: LibraryPath) -> bool:
    package = modules.top_level(place.module)
    return not (package in settings.LIBRARIES or modules.is_standard(package))


def _in_place_of(calls: list[tuple[LibraryPath, str]]) -> Iterator[Setting]:
    """Yield the settings for calls that cannot be repeated, each with its origin."""
    reads_rc_params = False
    for place, origin in dict.fromkeys(calls):
        label = settings.label(*place)
        if OUTPUT.fullmatch(str(place.path[-1])):
            continue
        if OF_RC_PARAMS.fullmatch(label):
            reads_rc_params = True
            continue
        for package in _affected_by(place):
            yield Setting(package, settings.need_fork, (f"call of {label}", origin))
    yield from settings.of_matplotlib() if reads_rc_params else ()


def _arguments_of(step: Step) -> settings.Arguments | None:
    """Return the arguments with which a call may be repeated, if it may."""
    if not (step.origin and step.is_certain):
        return None
    call: ast.Call = vars(step.node)["value"]
    args = tuple(map(step.scope.evaluate, call.args))
    kwargs: dict[str, object] = {}
    for keyword in call.keywords:
        value = step.scope.evaluate(keyword.value)
        if keyword.arg is None and isinstance(value, dict):
            kwargs.update(value)
        else:
            kwargs[keyword.arg or ""] = value
    is_known = all(value is not UNKNOWN for value in (*args, *kwargs.values()))
    return (args, tuple(kwargs.items())) if is_known else None


def _affected_by(function: LibraryPath) -> list[str]:
    """Return a function's package, and those that it sets, as seaborn does."""
    if settings.label(*function).startswith(MOCK):
        return ["sys"]  # It may have changed any, and every worker has this one.
    packages = {modules.top_level(function.module)}
    todo = [function.get()]
    for one in todo:
        if type(one) is not types.FunctionType:
            continue
        for first, *rest in usage_of(one.__code__).dotted_names:
            value = one.__globals__.get(first)
            if type(value) is types.ModuleType and any(map(SETTER.fullmatch, rest)):
                if not modules.is_standard(value.__name__):
                    packages.add(modules.top_level(value.__name__))
            elif type(value) is types.FunctionType and value not in todo:
                todo += [value] if value.__globals__ is one.__globals__ else []
    return sorted(packages)


# --- imports --------------------------------------------------------------------------


def _imports_of(top: CodeScope) -> Iterator[Setting]:
    for node in _unused_imports(top):
        for name in statements.modules_of(node, top.module):
            if _is_library(name) and not modules.is_standard(name):
                for package in _changed_by_import(name):
                    yield Setting(package, settings.repeat_import, (name,))


@functools.lru_cache(maxsize=1024)
def _unused_imports(top: CodeScope) -> list[ast.Import]:
    """Return an import statement for each module whose name occurs nowhere else."""
    source = modules.source_of(top.module)
    text = source.text if source and source.text else ast.dump(top.tree)
    return [
        ast.Import([alias])
        for node, _ in statements.all_in(top)
        if isinstance(node, ast.Import)
        for alias in node.names
        if not alias.asname and f"{alias.name}." not in text
    ]


@functools.lru_cache(maxsize=None)
def _changed_by_import(name: str) -> list[str]:
    """Return the other packages that an installed module's top level changes."""
    source = modules.source_of(name)
    top = CodeScope(name, statements.parse(source.text if source else ""))
    targets = (node for node, scope in _candidates_in(top) if scope == top)
    places = [place for node in targets for place in _changed_by(node, top)]
    for node, scope in statements.all_in(top):
        function = _function_of(node, top) if scope == top else None
        if function is not None and SETTER.fullmatch(str(function.path[-1])):
            places.append(function)
    packages = {modules.top_level(place.module) for place in places}
    return sorted(packages - {modules.top_level(name)})
