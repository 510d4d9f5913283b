"""The programs that a command line calls. Pure: nothing is looked up here.

Only a task that may use another machine's programs is checked for these. Where a line
may change how programs are found, the rest of it is left out, and where there is any
doubt, a call is not *certain*.
"""

from __future__ import annotations

import re
from typing import Iterator, Mapping, Sequence

from commands.bash import known_programs, syntax
from commands.bash.scanner import escape
from commands.bash.words import expand, is_known, literal

BUILTINS = frozenset(
    ". : [ alias bg bind break builtin caller cd command compgen complete compopt "
    "continue declare dirs disown echo enable eval exec exit export false fc fg "
    "getopts hash help history jobs kill let local logout mapfile popd printf pushd "
    "pwd read readarray readonly return set shift shopt source suspend test time times "
    "trap true type typeset ulimit umask unalias unset wait".split()
)
# After one of these, a name may mean something else than it does in the caller's shell.
_REDEFINING = frozenset(". source eval alias enable module ml conda spack nvm".split())
# They only ask whether a program exists.
_PROBING = frozenset("type which hash whereis".split())
# After these, the next command is reached, and its program is no more installed.
_HARMLESS = frozenset(": cat cd echo mkdir printf set sleep touch true".split())
_PLAIN_WRAPPER = re.compile(r"time|nice|nohup|timeout|exec|[\d.]+[smhd]?")
_LOGIN_OPTION = re.compile(r"-[a-z]*[li][a-z]*|--login")
_PATTERN = re.compile(r"(?<!\\)[*?[{]")  # also a placeholder of a map


class CalledPrograms:
    """What a line calls. `variables` are those that it is given."""

    def __init__(self, command: str, variables: Mapping[str, str]) -> None:
        self.names: dict[str, bool] = {}  # a name or a path -> whether it is certain
        self.sourced: list[str] = []  # paths
        self.probed: set[str] = set()  # the line works without these
        self.may_run_files = False  # it has a program whose name is a path or unknown
        lines = list(known_programs.lines_within(syntax.parse(command)))
        assigned = {n for one in lines for c in one.commands for n, _ in c.assignments}
        known = {**variables, "HOME": "~", "PWD": "."}
        self._variables = {
            name: [escape(known[name]) if name != "HOME" else "~"]
            for name in known.keys() & {n for one in lines for n in one.variables_read}
            if name not in assigned
        }
        self._functions = {name for line in lines for name in line.functions}
        self._is_redefined = "BASH_ENV" in variables
        self._has_trap = False
        for line in lines:
            self._read(line, line is lines[0] and line.is_complete)
        is_understood = (
            all(line.is_complete for line in lines) and not self._is_redefined
        )
        # Whether it runs no code: every program is one whose behaviour is known.
        self.is_tools_only = is_understood and not (
            self.may_run_files
            or self._has_trap
            or self.names.keys() - known_programs.PLAIN_TOOLS
        )

    def _read(self, line: syntax.CommandLine, is_outermost: bool) -> None:
        is_reached = is_outermost and not line.has_branches
        for command in line.commands:
            self._is_redefined |= _sets_path(command)
            if not command.words:
                continue
            is_certain = is_reached and not _hides_errors(command)
            for word, is_direct in _program_words(command.words):
                self._add(word, is_certain and is_direct)
            self._note_effects(next(known_programs.invocations(command.words)), command)
            is_piped = command.is_output_used and not command.subshells
            is_reached &= is_piped or command.words[0] in _HARMLESS

    def _add(self, word: str, is_certain: bool) -> None:
        name = word if word == "[" else self._text_of(word)  # Alone, it is no pattern.
        self._has_trap |= name == "trap"
        if name in BUILTINS or name in self._functions or name in _REDEFINING:
            return
        self.may_run_files |= not name or "/" in name
        if name and ("/" in name or not self._is_redefined):
            self.names[name] = self.names.get(name, False) or is_certain

    def _text_of(self, word: str) -> str:
        """Return what a word certainly expands to, or ''."""
        alternatives = expand(word, self._variables, 1)
        text = alternatives[0]
        if len(alternatives) > 1 or not is_known(text) or _PATTERN.search(text):
            return ""
        is_split = text != word and len(text.split()) != 1  # as in CC="gcc -O2"; $CC
        return "" if is_split or not text.isprintable() else literal(text)

    def _note_effects(self, words: Sequence[str], command: syntax.Command) -> None:
        if words[0] in _PROBING or _is_probe(command.words):
            self.probed.update(map(literal, command.words[1:]))
        if words[0] in (".", "source"):
            self.sourced += filter(None, map(self._text_of, words[1:2]))
        is_shell = known_programs.program_of(words[0]) in known_programs.SHELLS
        is_login = is_shell and any(map(_LOGIN_OPTION.fullmatch, words[1:3]))
        self._is_redefined |= is_login or words[0] in _REDEFINING


def ignores_arguments(word: str) -> bool:
    """Return whether a command's plain arguments cannot change the certain calls."""
    program = known_programs.program_of(word)
    starters = known_programs.WRAPPERS, known_programs.SHELLS, _PROBING, _REDEFINING
    return not any(program in each for each in starters) and word != "command"


def _is_probe(words: Sequence[str]) -> bool:
    return words[0] == "command" and "".join(words[1:2]) in ("-v", "-V", "-pv")


def _program_words(words: Sequence[str]) -> Iterator[tuple[str, bool]]:
    """Yield the programs of a simple command, each with whether it is surely one."""
    if _is_probe(words):
        return
    first, *nested = known_programs.invocations(words)
    wrappers = words[: len(words) - len(first)]
    for index, word in enumerate(wrappers):
        if known_programs.program_of(word) in known_programs.WRAPPERS:
            yield word, index == 0
    if "busybox" not in map(known_programs.program_of, wrappers):
        yield first[0], all(map(_PLAIN_WRAPPER.fullmatch, wrappers))
    yield from ((each[0], False) for each in nested)


def _sets_path(command: syntax.Command) -> bool:
    assignments = (word.startswith(("PATH=", "PATH+=")) for word in command.words)
    return "PATH" in dict(command.assignments) or any(assignments)


def _hides_errors(command: syntax.Command) -> bool:
    """Return whether a command seems optional, as in `notify 2>/dev/null; work`."""
    targets = (each.word for each in command.redirections if each.operator[0] in "2&")
    return not command.is_output_used and any(targets)
