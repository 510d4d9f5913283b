"""The paths that a map spells out, in the form that its receipts have. May block.

Paths of the system are left out: the distribution's files are no inputs.
"""

from __future__ import annotations

import glob
import os
import re
from typing import Callable, Iterable, Iterator, Mapping, Sequence

from commands.bash.mentions import Extent, Mention
from commands.inputs import outside_paths
from commands.software import code_variables
from leoronic.shared.tree import Tree
from node.software import probing
from node.software.job_setting import OF_ONE_MACHINE
from node.view import places
from node.view.caller.exposure import is_wide

IN_CODE_MAX = 200  # paths; see code_variables.py for the bytes that are searched
# Variables that begin like this describe the run, so their values name no input.
RUN_VARIABLES = ("LEORONIC_", "PWD", "OLDPWD", "TMP")
_OF_THE_DISTRIBUTION = re.compile(r"/(?:usr/(?!local/)|s?bin/|lib\w*/)")
_REDIRECTION = re.compile(r""">[>|]?[ \t]*(?:"[^"\n]*"|'[^'\n]*'|[^\s;|&<>"'])+""")
# A word in quotes, or one with a slash or a star.
_PATH_IN_CODE = re.compile(
    r"""(?<=["'])[\w./*-]{1,200}(?=["'])"""
    r"""|(?<![^\s"'=(])(?=[\w.-]{0,200}[/*])[\w./*-]{1,200}"""
)


class Speller:
    """Spells the words of one directory's lines. ~ is the HOME of `environ`."""

    def __init__(self, tree: Tree, environ: Mapping[str, str]) -> None:
        self._tree = tree
        self._home = (environ.get("HOME") or os.path.expanduser("~")).rstrip("/")

    def spell(self, mention: Mention) -> str:
        """Return a mention's path or pattern, or '' if it can be no input."""
        word = mention.path
        if not word or "\0" in word:
            return ""
        if not (word.startswith(("/", "~/")) or ".." in word):
            return os.path.normpath(word)
        quote: Callable[[str], str] = glob.escape if mention.is_pattern else str
        word = quote(self._home) + word[1:] if word.startswith("~/") else word
        full = os.path.normpath(os.path.join(quote(self._tree.top), word))
        for root in map(quote, self._tree.roots):
            if places.is_within(full, root):
                return os.path.relpath(full, root)
        if not self._may_be_input(full):
            return ""
        return full if word.startswith("/") else os.path.normpath(word)

    def spell_values(self, values: Iterable[str]) -> list[str]:
        """Return the values of a row as its receipt has them."""
        return [self.spell(Mention(value)) or value for value in values]

    def _may_be_input(self, path: str) -> bool:
        if places.is_within_any(path, outside_paths.MACHINE_FOLDERS):
            return places.is_within_any(path, outside_paths.USER_FOLDERS)
        is_general = is_wide(path, self._home) or _OF_THE_DISTRIBUTION.match(path + "/")
        return not (is_general or places.is_within(self._tree.top, path))

    def in_code(self, code: Mapping[str, str], named: Sequence[str]) -> list[Mention]:
        """Return the outside paths in some code, and in the code that it names."""
        found: dict[Mention, None] = {}
        waiting = [*code, *named[:IN_CODE_MAX]]
        left_bytes = code_variables.BYTES_MAX
        for file in waiting:
            text = code.get(file, "")
            if not text and left_bytes > 0:
                relative = os.path.relpath(self._tree.full(file), self._tree.top)
                text = code_variables.code_in(self._tree, relative, left_bytes)
                left_bytes -= len(text)
            for mention in _mentions_in(file, text, self._home):
                path = self.spell(mention)
                is_new = mention not in found and len(found) < IN_CODE_MAX
                if is_new and path.startswith(("/", "../")):
                    found[mention] = None
                    waiting.append(path)
        return list(found)

    def listed_by(self, code: Mapping[str, str]) -> list[Mention]:
        """Return the folders and patterns inside that some code spells out.

        A view notes the files that it reads, but not that it has listed them.
        """
        found: dict[Mention, None] = {}
        for file, text in code.items():
            for word in _PATH_IN_CODE.findall(without_outputs(file, text)):
                path = self.spell(Mention(word))
                if path.startswith(("/", "../")) or not path.strip("*./"):
                    continue
                if "*" in path or os.path.isdir(self._tree.full(path)):
                    found[Mention(path, is_pattern="*" in path)] = None
        return list(found)[:IN_CODE_MAX]


def own_program(name: str, environ: Mapping[str, str]) -> str:
    """Return where the PATH leads, or '' if that is one of the distribution's files."""
    path = probing.find_program(name, environ)
    return (
        "" if _OF_THE_DISTRIBUTION.match(os.path.realpath(path or "/bin/x")) else path
    )


def in_variables(names: Iterable[str], environ: Mapping[str, str]) -> Iterator[Mention]:
    """Yield the values of the variables that code reads, as paths."""
    for name in environ.keys() & names:
        if not OF_ONE_MACHINE.fullmatch(name) and not name.startswith(RUN_VARIABLES):
            yield Mention(environ[name], Extent.ENTRY)


def without_outputs(file: str, code: str) -> str:
    """Return some code without the words to which it redirects."""
    is_shell = code_variables.is_shell_code(file, code)
    return _REDIRECTION.sub("", code) if is_shell else code


def _mentions_in(file: str, code: str, home: str) -> Iterator[Mention]:
    """Yield the outside paths in a file's code.

    Hidden and system folders, and those around the file, count without their contents:
    a wrapper script names the folder of a whole installation, which is no input.
    """
    for path in outside_paths.spelled_in(without_outputs(file, code)):
        is_hidden = path.startswith("~/.") or places.is_hidden_in(path, home)
        is_around = places.is_within(file, path)
        if is_hidden or is_around or places.is_system(path):
            yield Mention(path, Extent.ENTRY)
        else:
            yield Mention(path, is_pattern="*" in path)
        if path.startswith("../"):  # as for an include
            yield Mention(os.path.join(os.path.dirname(file), path), Extent.ENTRY)
