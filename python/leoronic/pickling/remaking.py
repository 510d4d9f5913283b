"""Tells whether a global that cannot be pickled can be made on a node."""

from __future__ import annotations

import ast
import contextvars
import inspect
import io
import types

from .. import modules


def can_be_made_again(module: str, name: str, value: object) -> bool:
    """Return whether running a module's source gives an equivalent of a global."""
    return not _is_irreplaceable(value) and _is_assigned_on_import(module, name)


def _is_irreplaceable(value: object) -> bool:
    """Return whether a new object would silently differ from an inherited one."""
    kind = type(value)
    if hasattr(value, "_b_base_"):  # of ctypes; a RawArray lies in shared memory
        return hasattr(value, "_wrapper")
    if kind.__module__.startswith("multiprocessing"):
        return not kind.__name__.endswith(("Lock", "Semaphore", "Context"))
    if isinstance(value, io.IOBase):  # Opening it again would empty or rewind it.
        mode = str(getattr(value, "mode", ""))
        return "w" in mode or ("r" in mode and _has_been_read(value))
    if isinstance(value, types.GeneratorType):
        return inspect.getgeneratorstate(value) != inspect.GEN_CREATED
    if kind.__module__ == "itertools":  # From 3.14 on, they cannot be pickled.
        return True
    is_variable = isinstance(value, contextvars.ContextVar)
    return is_variable and value in contextvars.copy_context()


def _has_been_read(file: io.IOBase) -> bool:
    try:
        return file.tell() > 0
    except OSError:  # A loop is reading it, or it is a pipe.
        return True
    except ValueError:  # It is closed.
        return False


def _is_assigned_on_import(module: str, name: str) -> bool:
    """Return whether running a module's source, outside its main guard, sets a name."""
    source = modules.source_of(module)
    if source is None or not modules.is_unedited(module):
        return False
    if module not in modules.MAIN_NAMES:
        return True  # The node checks the type of what the import has made.
    body = [
        statement
        for statement in ast.parse(source.text).body
        if not (
            isinstance(statement, ast.If) and "__name__" in ast.dump(statement.test)
        )
    ]
    tree = ast.parse("")
    tree.body = body
    return name in compile(tree, source.path, "exec", dont_inherit=True).co_names
