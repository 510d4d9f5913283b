"""Recognising a line that only compiles. Pure.

A compiler does not run its sources, so the paths and variables in them mean nothing to
the task, except in the directives that include other files.
"""

from __future__ import annotations

import re
from typing import Sequence

from commands.bash import known_programs, syntax
from commands.bash.words import literal

QUICK_CHARS = 10_000  # A longer line could hold up the event loop.
_STDIN = re.compile(r"""-(?![^\s'";|&)])|/dev/(?:stdin|fd)|/proc/|\$""")
_NAME = (
    r"(?:g?cc|c[89]9|[cg]\+\+|cpp|clang(?:\+\+)?|gfortran|f77|f95|nvcc|mpicc|mpicxx)"
    r"(?:-[\d.]+)?"
)
# These make code for the machine that they run on. A compiler that is called by its
# path finds its assembler and linker on the PATH.
FOR_OWN_MACHINE = _NAME + "|as|ld|rustc|go"
# With a target in front and a version behind, as in arm-none-eabi-gcc-12.
_COMPILER = re.compile(
    r"(?:/[\w./+-]*/)?"
    r"(?:(?:\w+-){0,3}(?:linux|gnu\w*|musl\w*|eabi\w*|elf|mingw32|android\w*|avr)-)?"
    + _NAME
)
_PLAIN_WRAPPER = re.compile(r"(?:/[\w./+-]*/)?(?:ccache|nice|nohup|timeout|env)")
_OUTPUT = re.compile(
    r"""(?:-o|-MF|>)[ '"]{0,3}(?=(/(?:tmp|var/tmp|dev/shm|run(?!/media))/.{0,1000}))"""
)
_READER = re.compile(r"(?:.*[-/])?(?:%s)|\$\{(?:CC|CXX|CPP|FC)\}" % FOR_OWN_MACHINE)
_INPUT_NAMES = "-", "/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"
_PIPE = re.compile(r"(?<!\|)\|(?!\|)")
_INCLUDE = re.compile(
    r"""(?:include|INCLUDE|embed|incbin)[ \t\\]{0,40}[<"']([^\n\\>"']{1,1000})"""
)


def programs_if_compiling(command: str) -> list[str]:
    """Return a line's compilers and their wrappers; nothing if it runs any other."""
    line = syntax.parse(command)
    programs: list[str] = []
    for words in (each.words for each in line.commands):
        if not words or words[0] == "cd":
            continue
        called = next(known_programs.invocations(words))
        wrappers = [
            word
            for word in words[: len(words) - len(called)]
            if known_programs.program_of(word) in known_programs.WRAPPERS
        ]
        is_plain = all(map(_PLAIN_WRAPPER.fullmatch, wrappers))
        if not (is_plain and _COMPILER.fullmatch(called[0])):
            return []
        programs += [*wrappers, called[0]]
    return programs if line.is_complete and not line.functions else []


def ignores_input(command: str) -> bool:
    """Return whether a line only compiles, and not from standard input."""
    is_short = len(command) <= QUICK_CHARS and not _STDIN.search(command)
    return is_short and bool(programs_if_compiling(command))


def reads_input(command: str) -> bool:
    """Return whether a compiler takes its source from the line's standard input."""
    commands = syntax.parse(command).commands
    if any(_is_fed(each) and not each.words for each in commands):  # as in { ...; } <f
        return False
    for each in commands:
        if each.words and not _is_fed(each):
            if _reads_source(next(known_programs.invocations(each.words))):
                return True
        if each.is_output_used and _PIPE.search(command):
            break  # A later compiler may read that.
    return False


def _is_fed(command: syntax.Command) -> bool:
    return any(each.operator.startswith(("<", "0<")) for each in command.redirections)


def _reads_source(words: Sequence[str]) -> bool:
    if not _READER.fullmatch(words[0]):
        return False
    given = [literal(w) for b, w in zip(words, words[1:]) if b not in ("-o", "-MF")]
    if known_programs.program_of(words[0]) == "cpp":  # It needs no name for its input.
        if all(re.match("-(?!-|dump|print)", word) for word in given):
            return True
    return any(word in _INPUT_NAMES for word in given)


def writes_temporary_files(command: str, directory: str) -> bool:
    """Return whether a compile writes to a folder that no view shows.

    Build tools and ccache have compilers write into /tmp or /run, and read that next.
    """
    paths = _OUTPUT.findall(command)
    return any(not (path + "/").startswith(directory + "/") for path in paths)


def includes_in(source: str) -> str:
    """Return a source reduced to the files that it includes."""
    return "".join(f'#include "{path}"\n' for path in _INCLUDE.findall(source))
