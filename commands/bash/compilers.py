"""Recognising a line that only compiles. Pure.

A compiler does not run its sources, so the paths and variables in them mean nothing to
the task, except in the directives that include other files.
"""

from __future__ import annotations

import re

from commands.bash import known_programs, syntax

QUICK_CHARS = 10_000  # A longer line could hold up the event loop.
_STDIN = re.compile(r"""-(?![^\s'";|&)])|/dev/(?:stdin|fd)|/proc/|\$""")
_NAME = r"(?:g?cc|[cg]\+\+|cpp|clang(?:\+\+)?|gfortran|nvcc|mpicc|mpicxx)(?:-[\d.]+)?"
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
_NATIVE = re.compile(r"-m(?:arch|cpu|tune)=native")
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


def local_part(command: str, directory: str) -> str:
    """Return what a compile uses of its machine that no view shows, or ''.

    Build tools and ccache have compilers write into /tmp or /run, and read that next.
    """
    for path in _OUTPUT.findall(command):
        if not (path + "/").startswith(directory + "/"):
            return "the temporary files"
    return "the processor" if _NATIVE.search(command) else ""


def includes_in(source: str) -> str:
    """Return a source reduced to the files that it includes."""
    return "".join(f'#include "{path}"\n' for path in _INCLUDE.findall(source))
