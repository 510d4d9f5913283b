"""Reads from the user's source which statements the script may have run so far.

State inside a library or an unpicklable object cannot be read, so the statements that
changed it are the only evidence. The walk starts at the script's first line, enters the
user's modules and the functions that are called by name, and stops at the current line.
"""

from __future__ import annotations

import ast
import builtins
import functools
import os
import sys
import threading
import types
import warnings
from collections import Counter
from typing import Iterator, NamedTuple, Sequence

from .. import modules
from .bytecode import Import

UNKNOWN = object()
FUNCTIONS = ast.FunctionDef, ast.AsyncFunctionDef
YIELDS = ast.Yield, ast.YieldFrom
BLOCKS = "body", "handlers", "cases", "orelse", "finalbody"
PURE = (
    bool,
    dict,
    float,
    int,
    len,
    list,
    max,
    min,
    str,
    tuple,
    os.getenv,
    os.environ.get,
)
SCALARS = bool, bytes, float, int, str, type(None)


class CodeScope(NamedTuple):
    """The top level of one of the user's modules, or a function in it."""

    module: str
    tree: ast.Module
    function: ast.stmt | None = None

    def lookup(self, name: str) -> object:
        """Return the current value of a global or an imported name, or UNKNOWN."""
        local = _locals_of(self.function) if self.function else {}
        if name not in local:
            usual = vars(builtins).get(name, UNKNOWN)
            return vars(sys.modules[self.module]).get(name, usual)
        module, _, member = local[name].partition(":")
        found = sys.modules.get(module, UNKNOWN)
        return member_of(found, member) if member else found

    def objects_along(self, node: ast.AST) -> list[object]:
        """Return the values of a, a.b and a.b.c for `a.b.c`, without running code."""
        if isinstance(node, ast.Name):
            return [self.lookup(node.id)]
        if isinstance(node, ast.Attribute):
            before = self.objects_along(node.value)
            return [*before, member_of(before[-1], node.attr)]
        if isinstance(node, (ast.Subscript, ast.Call)):
            inner = node.func if isinstance(node, ast.Call) else node.value
            return [*self.objects_along(inner), UNKNOWN]
        return [UNKNOWN]

    def evaluate(self, node: ast.expr) -> object:
        """Return the value that an expression had, or UNKNOWN if it may differ now."""
        names = {}
        for part in parts_of(node):
            if isinstance(part, ast.Name):
                names[part.id] = self.lookup(part.id)
                if names[part.id] is UNKNOWN or part.id in _variables_of(self.tree):
                    return UNKNOWN
            elif isinstance(part, ast.Lambda):
                return UNKNOWN
            elif isinstance(part, ast.Call) and self.evaluate(part.func) not in PURE:
                return UNKNOWN
        if any(hasattr(type(value), "__next__") for value in names.values()):
            return UNKNOWN  # Reading an iterator would change it.
        try:
            return eval(compile(ast.Expression(node), "<setting>", "eval"), names)
        except Exception:
            return UNKNOWN


class Step(NamedTuple):
    """A statement that may have run."""

    node: ast.stmt
    scope: CodeScope
    origin: str  # the module whose import runs it; "" if it is behind a main guard
    is_certain: bool  # it has run, at this place in the order


class OpenManager(NamedTuple):
    """A context manager whose block is running."""

    node: ast.expr  # that has given it
    scope: CodeScope
    values: list[object]  # it, and what it has given, as far as they are known


def member_of(owner: object, name: str) -> object:
    """Return an attribute that is stored in an object itself, or UNKNOWN."""
    try:
        return vars(owner).get(name, UNKNOWN)
    except Exception:  # A proxy may raise anything.
        return UNKNOWN


# --- syntax ---------------------------------------------------------------------------


def own_scopes() -> dict[str, CodeScope]:
    """Return the top levels of the script and of the user's imported modules."""
    scopes = {}
    for name in ["__main__", *_own_modules(tuple(sys.modules))]:
        source = modules.source_of(name)
        cells = vars(sys.modules[name]).get("In") if name == "__main__" else None
        texts = [source.text if source else "", *(cells if type(cells) is list else ())]
        scopes[name] = CodeScope(name, parse(*map(str, texts)))
    return scopes


@functools.lru_cache(maxsize=1)
def _own_modules(loaded: tuple[str, ...]) -> list[str]:
    """Classify the modules again only when others have been loaded."""
    return list(modules.loaded_own_modules())


@functools.lru_cache(maxsize=1024)
def parse(*texts: str) -> ast.Module:
    """Return the statements of those texts that are valid Python."""
    tree = ast.parse("")
    if len(texts) > 1:
        tree.body = [node for text in texts for node in parse(text).body]
        return tree
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # The user has already seen them.
            return ast.parse(texts[0])
    except (SyntaxError, ValueError):
        return tree


@functools.lru_cache(maxsize=1 << 16)
def parts_of(node: ast.AST) -> Sequence[ast.AST]:
    """Return all nodes of an expression, or of a statement without its blocks."""
    blocks = set(_blocks_of(node)) if isinstance(node, ast.stmt) else ()
    heads = (child for child in ast.iter_child_nodes(node) if child not in blocks)
    return [node, *(part for head in heads for part in ast.walk(head))]


def _blocks_of(node: ast.AST) -> list[ast.stmt]:
    return [child for block in BLOCKS for child in getattr(node, block, ())]


def _within(node: ast.AST) -> Iterator[ast.stmt]:
    """Yield the statements in a node's blocks, without the bodies of functions."""
    for child in _blocks_of(node):
        yield child
        if not isinstance(child, FUNCTIONS):
            yield from _within(child)


@functools.lru_cache(maxsize=1024)
def all_in(scope: CodeScope) -> list[tuple[ast.stmt, CodeScope]]:
    """Return every statement of a scope and of its functions, whether it ran or not."""
    found = []
    scopes = [scope]
    for inner in scopes:
        for node in _within(inner.function or inner.tree):
            found.append((node, inner))
            if isinstance(node, FUNCTIONS):
                scopes.append(scope._replace(function=node))
    return found


def targets_of(node: ast.AST) -> list[ast.expr]:
    """Return the names, attributes and items that a statement assigns or deletes."""
    todo = [*getattr(node, "targets", ()), getattr(node, "target", None)]
    todo += [item.optional_vars for item in getattr(node, "items", ())]
    for target in todo:
        todo += getattr(target, "elts", ())
    return [t for t in todo if isinstance(t, (ast.Name, ast.Attribute, ast.Subscript))]


def imported_by(node: ast.AST) -> dict[str, str]:
    """Return the names that an import binds, each with "module" or "module:member"."""
    if isinstance(node, ast.ImportFrom) and not node.level:
        return {a.asname or a.name: f"{node.module}:{a.name}" for a in node.names}
    if not isinstance(node, ast.Import):
        return {}
    tops = [modules.top_level(a.name) for a in node.names if not a.asname]
    return {
        **{t: t for t in tops},
        **{a.asname: a.name for a in node.names if a.asname},
    }


def modules_of(node: ast.AST, importer: str) -> list[str]:
    """Return the loaded modules that an import statement names."""
    imports = []
    if isinstance(node, ast.Import):
        imports = [Import(0, alias.name, ()) for alias in node.names]
    elif isinstance(node, ast.ImportFrom):
        names = tuple(alias.name for alias in node.names)
        imports = [Import(node.level, node.module or "", names)]
    package = vars(sys.modules[importer]).get("__package__")
    return [n for one in imports for n in one.modules(package) if n in sys.modules]


def _assigned_in(node: ast.AST) -> list[str]:
    targets = (target for inner in _within(node) for target in targets_of(inner))
    return [target.id for target in targets if isinstance(target, ast.Name)]


@functools.lru_cache(maxsize=1 << 14)
def _locals_of(function: ast.stmt) -> dict[str, str]:
    """Return a function's variables, each with what is imported into it, or ""."""
    parameters = [p.arg for p in parts_of(function) if isinstance(p, ast.arg)]
    names = dict.fromkeys([*parameters, *_assigned_in(function)], "")
    for node in _within(function):
        names.update(imported_by(node))
        if isinstance(node, ast.Global):
            names = {name: names[name] for name in names.keys() - set(node.names)}
    return names


@functools.lru_cache(maxsize=1024)
def _variables_of(tree: ast.Module) -> set[str]:
    """Return the globals that may have had more than one value."""
    names = {name for name, count in Counter(_assigned_in(tree)).items() if count > 1}
    for node, _ in all_in(CodeScope("", tree)):
        if isinstance(node, ast.Global):
            names.update(node.names)
        elif isinstance(node, (ast.For, ast.While)):
            names.update(getattr(target, "id", "") for target in targets_of(node))
            names.update(_assigned_in(node))
    return names


@functools.lru_cache(maxsize=1024)
def _definitions_in(scope: CodeScope) -> dict[tuple[str, int], ast.stmt]:
    """Return the functions of a module by name, with their first line and with 0."""
    return {
        (node.name, line): node
        for node, _ in all_in(scope)
        if isinstance(node, FUNCTIONS)
        for line in (0, min([node.lineno, *(d.lineno for d in node.decorator_list)]))
    }


@functools.lru_cache(maxsize=1 << 14)
def aliases_in(scope: CodeScope) -> dict[str, ast.expr]:
    """Return the variables that are assigned once, from no later one, and from what."""
    counts = Counter(_assigned_in(scope.function or scope.tree))
    found: dict[str, ast.expr] = {}
    for node in _within(scope.function or scope.tree):
        if isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            used = (p.id for p in parts_of(node.value) if isinstance(p, ast.Name))
            name = node.targets[0].id
            if counts[name] == 1 and all(n in found or not counts[n] for n in used):
                found[name] = node.value
    return found


def is_main_guard(node: ast.AST) -> bool:
    """Return whether a statement is like `if __name__ == "__main__":`."""
    return isinstance(node, ast.If) and any(
        isinstance(part, ast.Name) and part.id == "__name__" for part in parts_of(node)
    )


# --- the walk -------------------------------------------------------------------------


class PastSteps:
    """The steps that the user's code may have taken until now, in their order."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.scopes = own_scopes()
        self._visits: Counter[tuple[CodeScope, str]] = Counter()
        self._lines: dict[CodeScope, int] = {}  # where the running scopes are
        self._frames: dict[CodeScope, types.FrameType] = {}
        frames = sys._current_frames()
        for thread in threading.main_thread().ident, threading.get_ident():
            frame = frames.get(thread or 0)
            while frame is not None:
                scope = self._scope_of(frame.f_globals, frame.f_code)
                if scope is not None and modules.is_unedited(scope.module):
                    self._lines.setdefault(scope, frame.f_lineno or sys.maxsize)
                    self._frames.setdefault(scope, frame)
                frame = frame.f_back
        frames.clear()  # It holds this frame, and so the variables of all callers.
        for name in self.scopes:
            self._import(name)
        for scope in self._lines:  # A library may have called it, as click does.
            if all(scope != visited for visited, _ in self._visits):
                self._enter(scope, "", is_certain=False)

    def open_managers(self) -> Iterator[OpenManager]:
        """Yield the context managers that the running code may have entered."""
        for node, scope, _, _ in self.steps:
            for manager, *targets in self._entered_by(node, scope):
                values = [self._value_of(e, scope) for e in (manager, *targets) if e]
                yield OpenManager(manager, scope, values)
        for scope, frame in self._frames.items():
            yield from _decorating(scope, frame)

    def _entered_by(
        self, node: ast.stmt, scope: CodeScope
    ) -> Iterator[tuple[ast.expr, ast.expr | None]]:
        """Yield each manager that a statement may have left open, and its variable."""
        for item in getattr(node, "items", ()):
            if self._may_be_open(item, node, scope):
                yield item.context_expr, item.optional_vars
        for part in parts_of(node):
            if isinstance(part, ast.Call) and isinstance(part.func, ast.Attribute):
                managers = {"enter_context": part.args, "__enter__": [part.func.value]}
                entered = managers.get(part.func.attr, ())
                yield from zip(entered, [*targets_of(node), None])

    def _may_be_open(
        self, item: ast.withitem, node: ast.stmt, scope: CodeScope
    ) -> bool:
        """Return whether the block of a `with` is running, or may be suspended."""
        parts = list(ast.walk(node))
        last_line = max(getattr(part, "lineno", 0) for part in parts)
        if self._lines.get(scope, sys.maxsize) <= last_line:
            return True
        # A plain generator that names the value is taken to be reading a file.
        is_plain = not getattr(scope.function, "decorator_list", ())
        yields = any(isinstance(part, YIELDS) for part in parts)
        return yields and not (is_plain and item.optional_vars)

    def _value_of(self, node: ast.expr, scope: CodeScope) -> object:
        """Return what a variable holds now, even a running function's; or UNKNOWN."""
        if isinstance(node, ast.Attribute):
            return member_of(self._value_of(node.value, scope), node.attr)
        if not isinstance(node, ast.Name):
            return UNKNOWN
        running = self._frames[scope].f_locals if scope in self._frames else {}
        return running.get(node.id, scope.lookup(node.id))

    def _scope_of(
        self, names: dict[str, object], code: types.CodeType
    ) -> CodeScope | None:
        scope = self.scopes.get(str(names.get("__name__")))
        if scope is None or code.co_name == "<module>":
            return scope
        known = _definitions_in(scope)
        name = code.co_name
        function = known.get((name, code.co_firstlineno)) or known.get((name, 0))
        return scope._replace(function=function) if function else None

    def _import(self, name: str) -> None:
        if name in self.scopes and not self._visits[self.scopes[name], name]:
            self._enter(self.scopes[name], name, is_certain=True)

    def _enter(self, scope: CodeScope, origin: str, is_certain: bool) -> None:
        self._visits[scope, origin] += 1
        visits = self._visits[scope, origin]
        if visits <= 2:  # The second stands for all later ones.
            is_certain &= visits == 1 and modules.is_unedited(scope.module)
            outer = Step(ast.Pass(), scope, origin, is_certain)
            last_line = self._lines.get(scope, sys.maxsize)
            self._walk(_blocks_of(scope.function or scope.tree), outer, last_line)

    def _walk(self, block: Sequence[ast.stmt], outer: Step, last_line: int) -> None:
        for node in block:
            if getattr(node, "lineno", 0) > last_line:
                return
            if isinstance(node, FUNCTIONS):
                continue
            step = outer._replace(node=node)
            if isinstance(node, ast.stmt):  # not an `except` or a `case`
                self._follow(step)
                self.steps.append(step)
            self._walk_blocks(step, last_line)
            if any(isinstance(inner, ast.Return) for inner in (node, *_within(node))):
                outer = outer._replace(is_certain=False)

    def _follow(self, step: Step) -> None:
        for name in modules_of(step.node, step.scope.module):
            self._import(name)
        for part in parts_of(step.node):
            if not isinstance(part, ast.Call):
                continue
            called = step.scope.objects_along(part.func)[-1]
            if issubclass(type(called), type):
                called = member_of(called, "__init__")
            for function in called, member_of(called, "__wrapped__"):
                if type(function) is types.FunctionType:
                    scope = self._scope_of(function.__globals__, function.__code__)
                    is_whole = part is getattr(step.node, "value", None)
                    if scope is not None:
                        self._enter(scope, step.origin, step.is_certain and is_whole)

    def _walk_blocks(self, step: Step, last_line: int) -> None:
        node = step.node
        doubtful = step._replace(is_certain=False)
        outcome = _outcome(node.test, step.scope) if isinstance(node, ast.If) else None
        if is_main_guard(node) and step.scope.module == "__main__":
            step = step._replace(origin="")
            doubtful = doubtful._replace(origin="")
        if isinstance(node, ast.If) and outcome is not None:
            self._walk(node.body if outcome else node.orelse, step, last_line)
        elif isinstance(node, (ast.For, ast.While)):
            self._walk(_blocks_of(node), doubtful, sys.maxsize)
        else:
            self._walk(_blocks_of(node), doubtful, last_line)


def _decorating(scope: CodeScope, frame: types.FrameType) -> Iterator[OpenManager]:
    """Yield the decorators of a running function that are context managers."""
    top = scope._replace(function=None)
    for node in reversed(getattr(scope.function, "decorator_list", ())):
        frame = frame.f_back or frame  # That is its wrapper, if each has made one.
        owner = frame.f_locals.get("self")
        maker = top.objects_along(getattr(node, "func", node))[-1]
        kinds = type(owner), maker if issubclass(type(maker), type) else object
        if any(hasattr(kind, "__enter__") for kind in kinds):
            yield OpenManager(node, top, [owner])


def _outcome(test: ast.expr, scope: CodeScope) -> bool | None:
    """Return how a test came out; None if its branch may have changed what it reads."""
    for part in parts_of(test):
        value = scope.lookup(part.id) if isinstance(part, ast.Name) else None
        is_input = any(value is known for known in (os, sys, *PURE))
        if not (
            is_input or type(value) in SCALARS or type(value).__module__ == "argparse"
        ):
            return None
    value = scope.evaluate(test)
    return None if value is UNKNOWN else bool(value)
