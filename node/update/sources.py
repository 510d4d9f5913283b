"""Which files a version of the program needs, judging by its sources.

A node imports some modules late, and starts others as processes, so a start proves
little about them. This module follows every reference from the programs that a user
starts. A needed file that is absent makes a version incomplete. A Python file that is
present but not needed is the user's.

References are import statements, strings that name a module or a script in full,
`*_MODULES` tuples of names in the same package, and the names in the launcher.
"""

from __future__ import annotations

import ast
import os
import re
import symtable
from importlib.util import find_spec
from typing import Iterable, Iterator

from node import program
from node.program import CLIENT

STARTED = ("comrade", "ghost", "leoronic.joblib", "leoronic.on_node.task")
_PACKAGE = "(?:cluster|commands|node|python|records|roles)"
_MODULE = re.compile(rf'(?<!b)"({_PACKAGE}(?:\.[a-z]\w*)+)"')
_SCRIPT = re.compile(rf'["/]({_PACKAGE}(?:/\w+)+)\.py"')
_SIBLING = re.compile(r'__file__\), "(\w+)\.py"')
_SIBLINGS = re.compile(r"^\w+_MODULES = \((.*?)\)$", re.MULTILINE | re.DOTALL)
_LAUNCHED = re.compile(r"\b(?:become|start_node) ([a-z]+(?:\.\w+)+)")
_LOADED = re.compile(r"\b(?:load|need_file) (commands/[\w./]+)")
_ANY_NAME = "__getattr__"  # A module that defines this may supply any name.


class Sources:
    """The files that one version needs."""

    def __init__(self, folder: str) -> None:
        self.needed: set[str] = set()  # relative paths of Python files that exist
        self.faults: set[str] = set()  # sentences about what is missing or broken
        self._folder = folder
        self._globals: dict[str, set[str]] = {}  # by path
        self._unread: list[str] = []
        launcher = self._text_of(program.LAUNCHER)
        for path in _LOADED.findall(launcher):
            if not self._has(path):
                self.faults.add(f"{path} is missing")
        for module in (*STARTED, *_LAUNCHED.findall(launcher)):
            self._need(_from_top(module))
        while self._unread:
            self._follow(self._unread.pop())

    def _has(self, path: str) -> bool:
        return os.path.isfile(f"{self._folder}/{path}")

    def _text_of(self, path: str) -> str:
        if not self._has(path):
            return ""
        return program.read(f"{self._folder}/{path}").decode(errors="replace")

    def _path_of(self, module: str) -> str:
        """Return a module's file, or ''."""
        base = module.replace(".", "/")
        return next(filter(self._has, (f"{base}/__init__.py", f"{base}.py")), "")

    def _need(self, module: str) -> None:
        """Note a module and its packages, or that it is missing."""
        if not self._path_of(module):
            self.faults.add(module.replace(".", "/") + ".py is missing")
        while module not in ("", "python"):  # That folder is not a package.
            path = self._path_of(module)
            module = module.rpartition(".")[0]
            if path and path not in self.needed:
                self.needed.add(path)
                self._unread.append(path)

    def _need_names(self, module: str, names: Iterable[str]) -> None:
        """Note `from module import names`."""
        self._need(module)
        path = self._path_of(module)
        if not path:
            return
        for name in names:
            inner = f"{module}.{name}"
            if self._path_of(inner):
                self._need(inner)
            elif path.endswith("/__init__.py") and name not in self._globals_of(path):
                self._need(inner)
            elif self._globals_of(path).isdisjoint((name, _ANY_NAME)):
                self.faults.add(f"{path} does not define {name}")

    def _globals_of(self, path: str) -> set[str]:
        if path not in self._globals:
            try:
                table = symtable.symtable(self._text_of(path), path, "exec")
                self._globals[path] = set(table.get_identifiers())
            except (SyntaxError, ValueError):  # `_follow` reports it.
                self._globals[path] = {_ANY_NAME}
        return self._globals[path]

    def _follow(self, path: str) -> None:
        text = self._text_of(path)
        package = path.split("/")[:-1]
        try:
            tree = ast.parse(text, path)
        except (SyntaxError, ValueError) as error:
            self.faults.add(f"{path} is damaged: {error}")
            return
        if not tree.body:  # Every module has a docstring.
            self.faults.add(f"{path} is empty")
        for statement, is_guarded in _imports(tree, False):
            self._follow_import(statement, path, is_guarded)
        if not _is_client(path):
            for module in _named_modules(text, package):
                self._need(module)

    def _follow_import(
        self, statement: ast.Import | ast.ImportFrom, path: str, is_guarded: bool
    ) -> None:
        names = [alias.name for alias in statement.names]
        if isinstance(statement, ast.Import):
            for name in names:
                if _is_ours(name, path, is_guarded):
                    self._need(_from_top(name))
        elif statement.level:
            above = path.split("/")[: -statement.level]
            self._need_names(".".join(filter(None, [*above, statement.module])), names)
        elif statement.module and _is_ours(statement.module, path, is_guarded):
            self._need_names(_from_top(statement.module), names)


def _is_client(path: str) -> bool:
    return path.startswith(CLIENT) and path.endswith(".py")


def _from_top(module: str) -> str:
    """Return an imported module's name as seen from the program's folder."""
    return "python." + module if module.partition(".")[0] == "leoronic" else module


def _is_ours(module: str, importer: str, is_guarded: bool) -> bool:
    """Return whether an absolute import can only mean a file of the program."""
    top = module.partition(".")[0]
    if _is_client(importer):  # Only its relative imports mean files of ours.
        return False
    if top in (*program.SUBFOLDERS, "leoronic") or top + ".py" in program.TOP_FILES:
        return True
    return not is_guarded and find_spec(top) is None


def _imports(
    block: ast.AST, is_guarded: bool
) -> Iterator[tuple[ast.Import | ast.ImportFrom, bool]]:
    """Yield each import statement, and whether it is inside a `try`."""
    is_guarded = is_guarded or isinstance(block, ast.Try)
    for child in ast.iter_child_nodes(block):
        if isinstance(child, (ast.Import, ast.ImportFrom)):
            yield child, is_guarded
        elif isinstance(child, (ast.stmt, ast.ExceptHandler)):
            yield from _imports(child, is_guarded)


def _named_modules(text: str, package: list[str]) -> list[str]:
    """Return the modules that the strings of a source name."""
    listed = re.findall(r'"([\w.]+)"', " ".join(_SIBLINGS.findall(text)))
    siblings = [".".join([*package, name]) for name in listed + _SIBLING.findall(text)]
    scripts = [path.replace("/", ".") for path in _SCRIPT.findall(text)]
    return [*_MODULE.findall(text), *siblings, *scripts]
