"""The variables that a command's own code appears to read, and the programs it calls.

This is a search for the usual spellings, not a parser. A variable that it misses is
sent all the same.
"""

from __future__ import annotations

import os
import re
from collections import deque
from itertools import islice
from typing import Iterable, Mapping, Sequence

from commands.bash import compilers, known_programs
from commands.software.searches import once_per_text
from leoronic.shared.tree import Tree
from node.running.environment import is_executable
from node.software import probing
from records.compat import NamedTuple

FILES_MAX, BYTES_MAX = 200, 2 << 20  # that are searched for one call
NAMES_MAX = 1000
MAKEFILES = ("GNUmakefile", "makefile", "Makefile")
# Make's built-in rules read these, although no makefile mentions them.
_OF_MAKE = "CC CXX FC CFLAGS CXXFLAGS CPPFLAGS FFLAGS LDFLAGS LDLIBS MAKEFLAGS".split()

_NAME = r"([A-Za-z_][A-Za-z0-9_]{0,200})"
# environ["X"], environ.get("X"), getenv("X"), ENV["X"], $ENV{X}, process.env.X,
# ENVIRON["X"]
_LOOKUP = re.compile(
    r"(?:(?:environ|ENV(?:IRON)?|\benv)(?:\[|\.(?:get|fetch|setdefault)\()|[Gg]etenv\(|env::var\()"
    rf" ?[\"']{_NAME}|(?:\$ENV\{{[\"']?|process\.env\.){_NAME}"
)
_SHELL_READ = re.compile(rf"\$\{{?#?{_NAME}")
_MAKE_READ = re.compile(rf"\$\$?[({{]{_NAME}|\$\${_NAME}")
# X=${X:-1} and make's X ?= 1 still depend on the environment.
_SET = re.compile(
    rf"(?<![\w$-]){_NAME} {{0,40}}:?=(?![\"']?\$\{{?\1\b)"
    rf"|\b(?:for|read(?: -\w{{1,9}}){{0,9}}) {_NAME}"
)
_SHELL_START = re.compile(r"#!.{0,100}\b(?:ba|da|z|k)?sh\b")
_COMMENT = re.compile(r"^[ \t]*#.*", re.MULTILINE)
_COMMAND = re.compile(
    r"(?m)(?:^|[;|&(`]|\b(?:do|then|else|exec) )[ \t@]{0,40}([\w.+-]+)"
)
_FILTER_SCRIPT = re.compile(r"(?:awk|\bsed)\s[^|;&]{0,200}?-f\s*([\w./+-]+)")


class Code(NamedTuple):
    """What was found in the code that a command runs."""

    is_run: bool = False  # the command runs code from the caller's directory
    variables: Mapping[str, str] = {}  # each with a file that reads it
    commands: Sequence[str] = ()  # the words with which its shell commands begin
    texts: Mapping[str, str] = {}  # of the files that it may run, by path
    is_compiled: bool = False  # and not run; the texts have only what it includes


def _names(pattern: re.Pattern[str], text: str) -> list[str]:
    return [found[1] or found[2] for found in pattern.finditer(text)]


def looked_up_in(code: str) -> list[str]:
    """Return the variables that code in a language such as Python looks up."""
    return _names(_LOOKUP, code)


def is_program(path: str) -> bool:
    """Return whether a file is one. On FAT and many shares, the mode says so of all."""
    path = os.path.expanduser(path)
    return is_executable(path) and bool(probing.requirements_of_file(path))


def is_shell_code(path: str, code: str) -> bool:
    """Return whether a file consists of shell commands, as a makefile partly does."""
    if code.startswith("#!"):
        return _SHELL_START.match(code) is not None
    return os.path.splitext(path)[1] in ("", ".sh", ".bash", ".mk")


def _scripts_in(code: str) -> set[str]:
    """Return the words that follow an interpreter, and so are code by any name."""
    words = [w for w in re.findall(r"[\w./+-]+", code) if not w.startswith("-")]
    return {
        os.path.normpath(word)
        for before, word in zip(words, words[1:])
        if before.rstrip("0123456789") in known_programs.INTERPRETERS
        if not word.startswith(("/", "..")) and word not in known_programs.INTERPRETERS
    }


def _read_by(path: str, code: str) -> list[str]:
    is_shell = path.endswith((".sh", ".bash")) or _SHELL_START.match(code)
    code = _COMMENT.sub("", code)
    if _is_makefile(path):
        expanded = _names(_MAKE_READ, code) + _OF_MAKE
    elif is_shell:
        expanded = [found[1] for found in _SHELL_READ.finditer(code)]
    else:
        return looked_up_in(code)
    assigned = set(_names(_SET, code))
    return [name for name in expanded + looked_up_in(code) if name not in assigned]


def _is_makefile(path: str) -> bool:
    return os.path.basename(path) in MAKEFILES or path.endswith(".mk")


def code_in(tree: Tree, path: str, most_bytes: int, is_source: bool = False) -> str:
    """Return the start of a file if it is code, otherwise ''."""
    is_source |= known_programs.looks_like_code(path) or _is_makefile(path)
    full = tree.full(path)
    if not (is_source or os.access(full, os.X_OK)) or not os.path.isfile(full):
        return ""
    try:
        with open(full, "rb") as file:
            start = file.read(2)
            if is_source or start == b"#!":
                return (start + file.read(most_bytes)).decode("ascii", "replace")
    except OSError:
        pass  # Sending the file reports that.
    return ""


class _Finds(NamedTuple):
    """What was found in one file of code; Code explains the fields."""

    words: Sequence[str]
    variables: Sequence[str]
    scripts: Sequence[str] = ()
    commands: Sequence[str] = ()


@once_per_text
def _finds_in(path: str, code: str) -> _Finds:
    words = tuple(set(re.findall(r"\w+", code)))
    finds = _Finds(words, _read_by(path, code))
    if not is_shell_code(path, code):
        return finds
    commands = _COMMAND.findall(_COMMENT.sub("", code))
    return finds._replace(scripts=sorted(_scripts_in(code)), commands=commands)


def includes(tree: Tree, named: Iterable[str], nearby: Sequence[str]) -> Code:
    """Like `search`, for a line that only compiles."""
    by_name = {os.path.basename(path): path for path in nearby}
    texts = {}
    waiting = list(named)
    left_bytes = BYTES_MAX
    for path in islice(waiting, FILES_MAX):  # It grows meanwhile.
        source = code_in(tree, path, max(left_bytes, 0))
        left_bytes -= len(source)
        texts[path] = compilers.includes_in(source)
        names = map(os.path.basename, texts[path].split('"'))
        waiting += [by_name.pop(name) for name in names if name in by_name]
    return Code(is_run=True, texts=texts, is_compiled=True)


def search(
    tree: Tree, command: str, named: Iterable[str], nearby: Sequence[str]
) -> Code:
    """Search the code that a command runs. Blocks on the disk.

    It searches the `named` files, and those `nearby` that the command or a searched
    file mentions, as an import does. If that finds no code, the program looks for it
    by itself, as a test runner does, and may run any of those nearby.
    """
    by_word = _by_word(nearby)

    def mentioned_by(words: Iterable[str]) -> list[str]:
        return [p for word in sorted(by_word.keys() & words) for p in by_word.pop(word)]

    readers: dict[str, str] = {}
    texts: dict[str, str] = {}
    scripts = _scripts_in(command)
    commands: list[str] = []
    waiting = deque([*mentioned_by(re.findall(r"\w+", command)), *named])
    left_bytes = BYTES_MAX
    for _ in range(FILES_MAX):
        if not waiting or left_bytes <= 0:
            break
        path = waiting.popleft()
        if path in texts:
            continue
        code = code_in(tree, path, left_bytes, path in scripts)
        left_bytes -= len(code)
        if not code:
            continue
        finds = _finds_in(path, code)
        texts[path] = code
        waiting += [
            each for each in finds.scripts if each not in scripts
        ]  # even hidden
        scripts.update(finds.scripts)
        commands += finds.commands
        for name in finds.variables:
            if len(readers) < NAMES_MAX:
                readers.setdefault(name, path)
        waiting.extendleft(mentioned_by(finds.words))
    texts = texts or _all_code(tree, nearby)
    return Code(True, readers, list(dict.fromkeys(commands)), texts)


def other_code(
    tree: Tree, command: str, code: Code, environ: Mapping[str, str]
) -> dict[str, str]:
    """Return the scripts of awk and sed, and the exported functions that are called."""
    paths = (each for each in _FILTER_SCRIPT.findall(command) if each[0] != "/")
    texts = {path: code_in(tree, path, BYTES_MAX, is_source=True) for path in paths}
    words = [*re.findall(r"[\w.:-]+", command), *code.commands]
    while words:
        name = f"BASH_FUNC_{words.pop()}%%"
        if name in environ and name not in texts:
            texts[name] = environ[name]
            words += re.findall(r"[\w.:-]+", environ[name])
    return texts


def _by_word(nearby: Sequence[str]) -> dict[str, list[str]]:
    """Return files by the word with which other code refers to them."""
    by_word: dict[str, list[str]] = {}
    for path in nearby:
        stem = os.path.basename(path).partition(".")[0]
        if stem in ("__init__", "__main__"):
            stem = os.path.basename(os.path.dirname(path))
        word = "make" if stem in MAKEFILES else re.split(r"\W", stem)[0]
        by_word.setdefault(word, []).append(path)
    return by_word


def _all_code(tree: Tree, paths: Sequence[str]) -> dict[str, str]:
    texts = {}
    left_bytes = BYTES_MAX
    for path in islice(filter(known_programs.looks_like_code, paths), FILES_MAX):
        texts[path] = code_in(tree, path, max(left_bytes, 0))
        left_bytes -= len(texts[path])
    return texts
