"""A bash command line as a flat list of its simple commands.

Pure, and tolerant like the scanner. The list includes the commands inside $( ), <( ),
backquotes, loops and functions, in the order in which they end. Control flow is not
kept: for deciding what a line may need, every branch counts.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Mapping

from commands.bash.scanner import (
    PlaceholderMatch,
    PlaceholderUse,
    Quoting,
    Scanner,
    TooDeep,
)
from commands.bash.words import literal, without_wildcards
from records.compat import NamedTuple

SHARED_CHARS_MAX = 1000  # of a line that is kept parsed; nobody modifies a CommandLine
_BLANKS = re.compile(r"(?:[ \t]|\\\n)+")
_REDIRECTION = re.compile(r"&>>?|[0-9]{0,4}(?:<<<|<<-?|<[&>]|>[>&|]|[<>](?!\())")
_OPERATOR = re.compile(r";;&?|;&|&&|\|[|&]?|[;&]")
_ASSIGNMENT = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)(?:\[.*?\])?\+?=")
_KEY = re.compile(r"^\[[^]]*\]=")  # of an item of an array
_TEST_OPERATOR = re.compile(r"[\n&|()<>]+")
# After these reserved words the next word is still the start of a command.
_TRANSPARENT = frozenset("! { } if then elif else fi do done coproc".split())
_BRANCHING = frozenset("! if while until case select function".split())
RESERVED = _TRANSPARENT | _BRANCHING | {"for", "esac", "in", "time", "[["}


class Redirection(NamedTuple):
    """An operator such as 2>> and its word; of a here-document, its text."""

    operator: str
    word: str

    @property
    def is_output(self) -> bool:
        """Whether the file is written."""
        return ">" in self.operator

    @property
    def is_text(self) -> bool:
        """Whether the word is the data itself, not the name of a file."""
        return "<<" in self.operator


class Command:
    """A simple command. All words are in the scanner's normal form."""

    def __init__(self, subshells: tuple[int, ...]) -> None:
        self.subshells = subshells  # the offsets of those that it runs in
        self.words: list[str] = []
        # A for loop or an array assigns several words to one name.
        self.assignments: list[tuple[str, str]] = []
        self.redirections: list[Redirection] = []
        self.is_output_used = False  # by a pipe or a substitution
        self.is_loop_condition = False  # it follows while or until
        self.is_conditional = False  # it is [[ ... ]], listed as the program test

    @property
    def all_words(self) -> list[str]:
        """The command's words, assigned values and redirection targets."""
        values = [value for _, value in self.assignments]
        return [*self.words, *values, *(item.word for item in self.redirections)]

    @property
    def is_empty(self) -> bool:
        """Whether nothing has been read into it yet."""
        return not (self.words or self.assignments or self.redirections)


class CommandLine(NamedTuple):
    """A parsed command line."""

    text: str
    commands: list[Command]
    places: Mapping[str, PlaceholderUse]  # by marker
    delimiters: list[str]  # of the here-documents whose text is not expanded
    is_complete: bool  # False if a quote or bracket is left open
    variables_read: list[str]
    counters: set[str]  # variables that arithmetic assigns to
    functions: list[str]  # that it defines
    has_branches: bool  # beyond && and for, it decides which commands run
    open_quote: int | None = None  # the offset of a quote that is never closed


class _Document(NamedTuple):
    """A here-document whose text begins after the next newline."""

    command: Command
    delimiter: str
    is_literal: bool
    strips_tabs: bool


def parse(
    text: str, spots: Mapping[int, PlaceholderMatch] | None = None
) -> CommandLine:
    """Parse a command line. `spots` maps offsets to possible placeholders."""
    if not spots and len(text) <= SHARED_CHARS_MAX:
        return _parse_short(text)
    return _parse(text, spots or {})


@lru_cache(maxsize=4)  # A call has its line read for several purposes.
def _parse_short(text: str) -> CommandLine:
    return _parse(text, {})


def _parse(text: str, spots: Mapping[int, PlaceholderMatch]) -> CommandLine:
    parser = _Parser(text, spots)
    try:
        parser.read_list("")
    except TooDeep:
        parser.is_complete = False
    return CommandLine(
        text,
        parser.commands,
        parser.places,
        parser.delimiters,
        parser.is_complete,
        list(parser.variables_read),
        parser.counters,
        parser.functions,
        parser.has_branches or bool(parser.functions),
        parser.open_quote,
    )


class _Parser(Scanner):
    """Splits a command line into its simple commands."""

    def __init__(self, text: str, spots: Mapping[int, PlaceholderMatch]) -> None:
        super().__init__(text, spots)
        self.commands: list[Command] = []
        self.delimiters: list[str] = []
        self.functions: list[str] = []
        self.has_branches = False
        self._documents: list[_Document] = []
        self._subshells: tuple[int, ...] = ()

    def read_commands(self, closer: str) -> None:
        first = len(self.commands)
        outer_documents = self._documents
        self._documents = []
        self._read_subshell(closer)
        self._documents = outer_documents
        for command in self.commands[first:]:
            command.is_output_used = True

    def _read_subshell(self, closer: str) -> None:
        outer = self._subshells
        self._subshells = (*self._subshells, self.position)
        self.read_list(closer)
        self._subshells = outer

    def read_list(self, closer: str) -> str:
        """Read commands up to ')', the end of a case item ('esac') or the end ('').

        Returns the token that ended the list.
        """
        command = Command(self._subshells)
        while True:
            self._skip_blanks()
            token = self._read_separator()
            if token is None:
                token = self._read_part(command)
            if token is None:
                continue
            self.has_branches |= token == "||"
            if not command.is_empty:
                command.is_output_used = token in ("|", "|&")
                self.commands.append(command)
            if token == "" or _closes(token, closer):
                self.is_complete &= bool(token) or not closer
                return token
            command = Command(self._subshells)

    def _skip_blanks(self) -> None:
        """Skip blanks and a comment."""
        self.match(_BLANKS)
        if self.peek() == "#":
            with self.within(self._end_of_line(self.position)):
                self.read_quoted(Quoting.COMMENT)

    def _end_of_line(self, start: int) -> int:
        end = self.text.find("\n", start, self.end)
        return self.end if end < 0 else end

    def _read_separator(self) -> str | None:
        """Read what ends a command: '' at the end of the text, None if nothing does."""
        if self.position >= self.end:
            return ""
        if self.take("\n"):
            self._read_documents()
            return "\n"
        if self.take(")"):
            return ")"
        if self.peek(2) == "&>":
            return None
        return self.match(_OPERATOR) or None

    def _read_part(self, command: Command) -> str | None:
        """Read a redirection, a group or a word; return a token if the command ends."""
        operator = self.match(_REDIRECTION)
        if operator:
            self._read_redirection(command, operator)
        elif self.read_arithmetic():
            self.has_branches = True
        elif self.take("("):
            with self.nested(None):
                self._read_subshell(")")
            # A word before it is a function's name.
            self.functions += command.words[:1]
            command.words.clear()
        elif command.words:
            command.words.append(self.read_word(is_argument=True))
        else:
            return self._read_first_word(command)
        return None

    def _read_first_word(self, command: Command) -> str | None:
        """Read an assignment, a reserved word or the name of a program."""
        start = self.position
        word = self.read_word()
        source = self.text[start : self.position]
        assignment = _ASSIGNMENT.match(source)
        self.has_branches |= source in _BRANCHING
        if assignment:
            self._read_assignment(command, assignment[1], word.partition("=")[2])
        elif source in ("while", "until"):
            command.is_loop_condition = True
        elif source in ("for", "select"):
            self._read_loop_head(command)
        elif source == "case":
            with self.nested(None):
                self._read_case()
        elif source == "[[":
            command.is_conditional = True
            words = self._read_words("]]", skipped=_TEST_OPERATOR)
            command.words += ["test", *map(without_wildcards, words)]
        elif source == "function":
            self._skip_blanks()
            self.functions.append(self.read_word())
        elif source == "esac":
            return source
        elif source not in _TRANSPARENT:
            command.words.append(word)
        return None

    def _read_words(
        self, last: str = "", skipped: re.Pattern[str] = _BLANKS
    ) -> list[str]:
        """Read words up to the word `last` or an operator that is not `skipped`."""
        words: list[str] = []
        while True:
            self._skip_blanks()
            start = self.position
            word = self.read_word(is_argument=not last)
            if self.position == start:
                if not self.match(skipped):
                    return words
            elif self.text[start : self.position] == last:
                return words
            else:
                words.append(word)

    def _read_assignment(self, command: Command, name: str, value: str) -> None:
        values = [value]
        if not value and self.take("("):
            words = self._read_words(skipped=re.compile("\n"))
            values = [_KEY.sub("", word) for word in words]
            self.is_complete &= self.take(")")
        command.assignments += [(name, value) for value in values]

    def _read_loop_head(self, command: Command) -> None:
        self._skip_blanks()
        name = self.read_word()
        self._skip_blanks()
        if name and self.take("in"):
            command.assignments += [(name, word) for word in self._read_words()]

    def _read_case(self) -> None:
        """Read a case statement. Its patterns name no files, so they are dropped."""
        self._read_words("in", skipped=re.compile("\n"))
        while self.position < self.end:
            self._read_words("esac", skipped=re.compile(r"[\n(|]"))
            if self.text.endswith("esac", 0, self.position):
                return
            if not self.take(")"):
                break
            if self.read_list("esac") == "esac":
                return
        self.is_complete = False

    def _read_redirection(self, command: Command, operator: str) -> None:
        self.match(_BLANKS)
        start = self.position
        if not operator.endswith(("<<", "<<-")) or operator.endswith("<<<"):
            command.redirections.append(Redirection(operator, self.read_word()))
            return
        with self.nested(Quoting.EVALUATED):
            delimiter = literal(self.read_word())
        is_literal = bool(re.search(r"['\"\\]", self.text[start : self.position]))
        if is_literal:
            self.delimiters.append(delimiter)
        strips_tabs = operator.endswith("-")
        self._documents.append(_Document(command, delimiter, is_literal, strips_tabs))

    def _read_documents(self) -> None:
        documents = self._documents
        self._documents = []
        for document in documents:
            end = self._find_delimiter(document)
            is_literal = document.is_literal
            quoting = Quoting.LITERAL_DOCUMENT if is_literal else Quoting.DOCUMENT
            with self.nested(None), self.within(end):
                text = self.read_quoted(quoting)
            document.command.redirections.append(Redirection("<<", text))
            self.position = min(self._end_of_line(end) + 1, self.end)

    def _find_delimiter(self, document: _Document) -> int:
        """Return where the line that ends a here-document begins."""
        start = self.position
        while start < self.end:
            end = self._end_of_line(start)
            line = self.text[start:end]
            if document.strips_tabs:
                line = line.lstrip("\t")
            if line == document.delimiter:
                return start
            start = end + 1
        return self.end


def _closes(token: str, closer: str) -> bool:
    if closer == "esac":
        return token in ("esac", ";;", ";&", ";;&")
    return token == closer
