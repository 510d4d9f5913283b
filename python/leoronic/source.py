"""Makes code objects portable between versions of Python.

Bytecode is what the script really runs, but only the same version can load it. Source
works everywhere, but may have been edited since it was loaded. So code travels as both,
and its source is included only if compiling that source reproduces the live bytecode.
"""

from __future__ import annotations
import __future__

import ast
import linecache
import marshal
import pickle
import sys
import warnings
from functools import lru_cache
from importlib.util import MAGIC_NUMBER
from types import CodeType
from typing import Iterator, NamedTuple

from .messages import PROTOCOL, digest_of

PYTHON = "%d.%d" % sys.version_info[:2]
ANNOTATIONS_FLAG = __future__.annotations.compiler_flag


class Excerpt(NamedTuple):
    """The top-level statement that contains a function, and where in it that is."""

    text: str
    first_line: int
    ordinal: int  # among the functions with the same name that start on the same line


class Portable(NamedTuple):
    """A code object in the form in which it is sent."""

    magic: bytes
    bytecode: bytes
    filename: str
    name: str
    line: int
    postpones_annotations: bool
    excerpt: Excerpt | None


class Exported(NamedTuple):
    """A pickled Portable, and what the script needs to know about it."""

    data: bytes
    digest: str  # unchanged by edits elsewhere in the file
    has_source: bool


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and all that it contains."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def export_code(code: CodeType) -> Exported:
    """Prepare a code object for sending."""
    return _export(code, code.co_filename)  # Equality of code ignores the file.


@lru_cache(maxsize=4096)
def _export(code: CodeType, filename: str) -> Exported:
    postpones = bool(code.co_flags & ANNOTATIONS_FLAG)
    candidates = (_find_in(text, code, postpones) for text in _texts_of(filename))
    excerpt = next(filter(None, candidates), None)
    name = code.co_name
    line = code.co_firstlineno
    portable = Portable(
        MAGIC_NUMBER, marshal.dumps(code), filename, name, line, postpones, excerpt
    )
    if excerpt is None:
        # Version 2 of marshal does not depend on reference counts.
        digest = digest_of(MAGIC_NUMBER, marshal.dumps(code, 2))
    else:
        position = f"{name} {line - excerpt.first_line} {excerpt.ordinal}"
        digest = digest_of(excerpt.text, position)
    return Exported(pickle.dumps(portable, PROTOCOL), digest, excerpt is not None)


def _texts_of(filename: str) -> Iterator[str]:
    """Yield texts that code from this file may have been compiled from."""
    yield "".join(linecache.getlines(filename))
    linecache.checkcache(filename)  # The module may have been reloaded.
    yield "".join(linecache.getlines(filename))
    cells = getattr(sys.modules["__main__"], "In", None)
    if filename.startswith("<") and isinstance(cells, list):
        yield from (cell for cell in reversed(cells) if isinstance(cell, str))


def _find_in(text: str, code: CodeType, postpones: bool) -> Excerpt | None:
    """Return the statement of `text` that compiles to exactly this code."""
    try:
        starts = _statement_starts(text)
        first = max(start for start in starts if start <= code.co_firstlineno)
        after = min((start for start in starts if start > first), default=sys.maxsize)
        lines = text.split("\n")[first - 1 : after - 1]
        while lines and lines[-1].strip()[:1] in ("", "#"):
            lines.pop()
        statement = "\n".join(lines) + "\n"
        alone = _compile("\n" * (first - 1) + statement, code.co_filename, postpones)
        # Modules are compiled whole and notebook cells statement by statement, which
        # gives slightly different bytecode.
        for unit in alone, _compile(text, code.co_filename, postpones):
            namesakes = _namesakes(unit, code.co_name, code.co_firstlineno)
            if code in namesakes:
                return Excerpt(statement, first, namesakes.index(code))
    except (SyntaxError, ValueError):
        pass  # The text is not the source of this code.
    return None


@lru_cache(maxsize=64)
def _statement_starts(text: str) -> list[int]:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        body = ast.parse(text).body
    return [
        min(node.lineno for node in [statement, *_decorators(statement)])
        for statement in body
    ]


def _decorators(statement: ast.stmt) -> list[ast.stmt]:
    return getattr(statement, "decorator_list", [])


@lru_cache(maxsize=64)
def _compile(text: str, filename: str, postpones_annotations: bool) -> CodeType:
    flags = ANNOTATIONS_FLAG if postpones_annotations else 0
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # The user has already seen these warnings.
        code: CodeType = compile(text, filename, "exec", flags, dont_inherit=True)
    return code


def _namesakes(unit: CodeType, name: str, line: int) -> list[CodeType]:
    return [
        code
        for code in nested_code(unit)
        if code.co_name == name and code.co_firstlineno == line
    ]


@lru_cache(maxsize=4096)
def import_code(data: bytes) -> CodeType:
    """Rebuild a code object from Exported.data."""
    portable: Portable = pickle.loads(data)
    excerpt = portable.excerpt
    if excerpt is not None:
        _show_in_tracebacks(portable.filename, excerpt)
    if portable.magic == MAGIC_NUMBER:
        code: CodeType = marshal.loads(portable.bytecode)
        return code
    if excerpt is None:
        raise ImportError(f"{portable.name} has no source, and this is Python {PYTHON}")
    text = "\n" * (excerpt.first_line - 1) + excerpt.text
    unit = _compile(text, portable.filename, portable.postpones_annotations)
    return _namesakes(unit, portable.name, portable.line)[excerpt.ordinal]


def _show_in_tracebacks(filename: str, excerpt: Excerpt) -> None:
    lines = list(linecache.getlines(filename))
    new = [line + "\n" for line in excerpt.text.split("\n")[:-1]]
    start = excerpt.first_line - 1
    lines += ["\n"] * (start - len(lines))
    lines[start : start + len(new)] = new
    linecache.cache[filename] = (0, None, lines, filename)
