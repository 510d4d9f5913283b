"""Whether a line builds for the very processor that it runs on. May block.

Such a flag is recognised whatever program gets it: in the line, in the variables that
it reads, and in the files of options that it names.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from itertools import islice
from typing import Iterable, Iterator, Mapping

from commands.bash import known_programs, syntax

PROCESSOR = (  # see Submitter.home_only
    "it builds for this processor. To use others, name one in place of native, or "
    "add: --programs node"
)
TEXTS_MAX = 200  # Files of options may name each other.
FOLDERS_MAX = 16  # in which a relative name is looked for
FILE_BYTES_MAX = 1 << 20
_NATIVE = re.compile(r"""-(?:m?arch|m?cpu|mtune)=['"\\]{0,2}native\b""")
_VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)[^}]{0,200}\}")
_NAME = r"""((?:"[^"\n]{1,999}"|'[^'\n]{1,999}'|\\.|[^\s"'\\;&|()`<>]){1,999})"""
_OPTIONS_FILE = re.compile(
    r"""(?<![^\s=])(["'])@([^"'\n]{1,999})\1|"""
    r"""(?:(?<![^\s="'])@|(?:\$\(|`)(?:cat |< ?))""" + _NAME
)
_CD = re.compile(r"\bcd " + _NAME)


def builds_for_processor(
    command: str, top: str, environ: Mapping[str, str], read_by_code: Iterable[str]
) -> bool:
    """Return whether a line has such a flag, and does not run what it has built."""
    values = (environ[name] for name in read_by_code if name in environ)
    expanded = _VARIABLE.sub(lambda name: environ.get(name[1] or name[2], ""), command)
    text = " ".join([expanded, command, *values])
    if not any(map(_NATIVE.search, _with_files(text, top, environ.get("HOME", "~")))):
        return False
    commands = [each.words for each in syntax.parse(command).commands if each.words]
    programs = [next(known_programs.invocations(words))[0] for words in commands]
    later = [name for name in programs if name != "cd"][1:]
    return not any("/" in name and not name.startswith(("/", "~")) for name in later)


def _with_files(line: str, top: str, home: str) -> Iterator[str]:
    """Yield a line, and the contents of the files of options that it leads to."""

    def path_of(folder: str, word: str) -> str:
        name = re.sub(r"""["']|\\(.)""", r"\1", word)
        return os.path.join(folder, home + name[1:] if name[:2] == "~/" else name)

    folders = [top]
    for word in _CD.findall(line)[:FOLDERS_MAX]:
        folders += [path_of(top, word), path_of(folders[-1], word)]
    paths: list[str] = []

    def follow(text: str) -> str:
        for _, quoted, word in _OPTIONS_FILE.findall(text)[:TEXTS_MAX]:
            paths.extend({path_of(each, quoted or word) for each in folders} - {*paths})
        return text

    yield follow(line)
    for path in islice(paths, TEXTS_MAX):  # It grows meanwhile.
        with suppress(OSError, ValueError):  # The compiler reports that.
            if os.path.isfile(path):
                with open(path, "rb") as file:
                    yield follow(os.fsdecode(file.read(FILE_BYTES_MAX)))
