"""Reading one word of a bash command line: quotes, escapes and expansions.

Pure, and tolerant: any text is accepted in time proportional to its length, and what
bash would reject only clears `is_complete`.

A word is returned in *normal form*, a string without quotes in which:

    * ? [ ] { } , ~    are special, as they are when unquoted in bash
    \\c                 is the character c, which was quoted
    ${name}            is a variable
    ${}                is text that is known only at run time, such as $(date)
    a marker           is a placeholder of leoronic_map

A marker is a lone high surrogate. Decoding bytes never yields one, so it cannot be
confused with anything that a user typed.
"""

from __future__ import annotations

import re
from contextlib import contextmanager
from enum import Enum
from typing import Iterator, Mapping

from records.compat import NamedTuple

UNKNOWN = "${}"
FIRST_MARKER, MARKERS_MAX = 0xD800, 1024
MARKER = re.compile(r"[\ud800-\udbff]")
WORD_ENDS = " \t\n;&|()<>"
NESTING_MAX = 40  # levels of $( ) and the like; each costs a few Python frames

_SPECIAL = re.compile(r"[\\*?\[\]{},$~]")
# Plain text is read in one step. It ends at a quote, at an expansion, at a bracket that
# may close one, and where a PlaceholderMatch can begin: at {, / or a marker.
_ENDS_PLAIN = r"""'"\\$`(){}/\ud800-\udbff"""
_PLAIN = re.compile(rf"(?:(?![?*+@!]\()[^{_ENDS_PLAIN} \t\n;&|<>])*")
_PLAIN_QUOTED = re.compile(rf"[^{_ENDS_PLAIN}\[\]]*")
_PLAIN_SINGLE = re.compile(r"[^'`{/\ud800-\udbff]*")
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERAND = re.compile(
    r"(?<![\w#])([A-Za-z_][A-Za-z0-9_]*)( ?(?:[-+*/]?=(?!=)|\+\+|--))?"
)
_DEFAULT = re.compile(r":?[-=+]")
# Without blanks or operators, it stays one word if an inner shell reads it again.
_SIMPLE_DEFAULT = re.compile(r"(?:[\w./*?+-]|\$\{\w*\}){1,200}")
_PWD = re.compile(r"\$\(pwd(?: -[LP])?\)|`pwd`")
_PARAMETER = re.compile(r"[#!]?(?:[A-Za-z0-9_]+|[@*#?$!-])?")
_SUBSCRIPTED = re.compile(r"[A-Za-z_][A-Za-z0-9_]*\[(?=[^\]\n]{0,200}\]\+?=)")
_BACKQUOTED = re.compile(r"(?:[^`\\]|\\.)*", re.DOTALL)
_EXTENDED_GLOBS = ("?(", "*(", "+(", "@(", "!(")
_ANSI_ESCAPES = {"n": "\n", "t": "\t", "r": "\r"}


class Quoting(Enum):
    """How bash treats the text at some position."""

    BARE = "outside quotes"
    SINGLE = "in single quotes"
    DOUBLE = "in double quotes"
    ANSI = "in $'...'"
    PARAMETER = "in ${...}"
    DOCUMENT = "in a here-document"
    LITERAL_DOCUMENT = "in a quoted here-document"
    ARITHMETIC = "in an arithmetic expression"
    COMMENT = "in a comment"
    EVALUATED = "where bash would evaluate it"


class PlaceholderMatch(NamedTuple):
    """Text that may be a placeholder: where it ends, and the marker to put for it."""

    end: int
    marker: str


class PlaceholderUse(NamedTuple):
    """A placeholder that the scanner came across."""

    start: int
    end: int
    quoting: Quoting
    in_backquotes: bool
    # The start and end of its word, if that is an argument or an item of a list.
    argument: tuple[int, int] | None = None


class TooDeep(Exception):
    """The text is nested more deeply than NESTING_MAX."""


def escape(text: str) -> str:
    """Return the normal form of quoted text."""
    return _SPECIAL.sub(r"\\\g<0>", text)


def _either(name: str, default: str) -> str:
    """Return the normal form of ${name:-default}, as two alternatives."""
    if not _SIMPLE_DEFAULT.fullmatch(default):
        return UNKNOWN
    return "{%s,%s}" % ("${%s}" % name if _NAME.fullmatch(name) else UNKNOWN, default)


class Scanner:
    """Reads words. A subclass reads the commands inside substitutions."""

    def __init__(self, text: str, spots: Mapping[int, PlaceholderMatch]) -> None:
        self.text = text
        self.position = 0
        self.end = len(text)  # is moved in while a part of the text is read
        self.places: dict[str, PlaceholderUse] = {}  # by marker
        self.is_complete = True
        self.open_quote: int | None = None  # the offset of one that is never closed
        self.variables_read: dict[str, None] = {}  # an ordered set
        self.counters: set[str] = set()  # variables that arithmetic assigns to
        self._spots = spots
        self._depth = 0
        self._in_backquotes = False
        self._evaluated: Quoting | None = None  # overrides the quoting of places
        self._is_arithmetic: dict[int, bool] = {}  # by the offset of a ((

    def read_commands(self, closer: str) -> None:
        """Read the commands of a substitution, up to and including `closer`."""
        raise NotImplementedError

    def peek(self, count: int = 1) -> str:
        """Return the next characters; fewer at the end."""
        return self.text[self.position : min(self.position + count, self.end)]

    def take(self, expected: str) -> bool:
        """Skip `expected` if it comes next."""
        if not self.text.startswith(expected, self.position, self.end):
            return False
        self.position += len(expected)
        return True

    def match(self, pattern: re.Pattern[str]) -> str:
        """Skip and return what `pattern` matches here; '' if nothing."""
        found = pattern.match(self.text, self.position, self.end)
        if found is None:
            return ""
        self.position = found.end()
        return found.group()

    @contextmanager
    def within(self, end: int) -> Iterator[None]:
        """Treat the text as ending at `end`, and continue from there afterwards."""
        outer_end = self.end
        self.end = end
        yield
        self.position = end
        self.end = outer_end

    @contextmanager
    def nested(self, evaluated: Quoting | None) -> Iterator[None]:
        """Go one level deeper. If bash evaluates the text there, quotes are no help."""
        if self._depth >= NESTING_MAX:
            raise TooDeep
        outer = self._evaluated
        self._evaluated = evaluated
        self._depth += 1
        yield
        self._depth -= 1
        self._evaluated = outer

    def read_word(self, is_argument: bool = False) -> str:
        """Read up to the next unquoted blank or operator."""
        start = self.position
        pieces = [self.match(_SUBSCRIPTED)]
        if pieces[0]:
            self.read_expression("[", "]", Quoting.EVALUATED)
        while self.position < self.end:
            if self.take("<(") or self.take(">("):
                self._read_substitution()
                pieces.append("/dev/fd/63")
            elif self.peek(2) in _EXTENDED_GLOBS and (is_argument or any(pieces)):
                self.position += 2
                self._read_extended_glob()
                pieces.append("*")
            elif self.peek() in WORD_ENDS:
                break
            else:
                pieces.append(self._read_bare())
        word = "".join(pieces)
        if is_argument and self.places:
            self._note_argument(word, (start, self.position))
        return word

    def _note_argument(self, word: str, span: tuple[int, int]) -> None:
        for marker in self.places.keys() & MARKER.findall(word):
            self.places[marker] = self.places[marker]._replace(argument=span)

    def read_quoted(self, quoting: Quoting, closer: str = "") -> str:
        """Read quoted text up to `closer`, or to the end if there is none."""
        start = self.position
        pieces: list[str] = []
        while self.position < self.end:
            if closer and self.take(closer):
                return "".join(pieces)
            pieces.append(self._read_quoted_piece(quoting))
        if closer:
            self._leave_open(start - 1)
        return "".join(pieces)

    def _leave_open(self, offset: int) -> None:
        """Note an unclosed quote. Bash parses a part of the text only if it uses it."""
        self.is_complete = False
        is_certain = self.end == len(self.text) and not self._evaluated
        if is_certain and self.open_quote is None:
            self.open_quote = offset

    def read_arithmetic(self) -> bool:
        """Read ((...)) if it comes next. `((a) | b)` is two subshells, as in bash."""
        if self.peek(2) != "((":
            return False
        start = self.position
        if start not in self._is_arithmetic:
            ahead = type(self)(self.text, self._spots)
            ahead.position, ahead.end, ahead._depth = start + 2, self.end, self._depth
            ahead._is_arithmetic = self._is_arithmetic
            ahead.read_expression("(", ")", Quoting.ARITHMETIC)
            self._is_arithmetic[start] = ahead.peek() in (")", "")
        if not self._is_arithmetic[start]:
            return False
        self.position += 1  # The inner parenthesis is balanced like any other.
        self.read_expression("(", ")", Quoting.ARITHMETIC)
        return True

    def read_expression(self, opener: str, closer: str, quoting: Quoting) -> None:
        """Read arithmetic or a subscript, up to the `closer` that balances it."""
        depth = 1
        with self.nested(quoting):
            while depth and self.position < self.end:
                if self.take(opener):
                    depth += 1
                elif self.take(closer):
                    depth -= 1
                else:
                    if self.peek() in "'\"":  # A bracket in quotes balances nothing.
                        piece = self._read_bare()
                    else:
                        piece = self._read_quoted_piece(Quoting.DOUBLE)
                    if quoting is Quoting.ARITHMETIC:
                        self._note_operands(piece)
        if depth:
            self.is_complete = False

    def _note_operands(self, arithmetic: str) -> None:
        for name, assignment in _OPERAND.findall(arithmetic):
            if assignment:
                self.counters.add(name)
            else:
                self._note_read(name)

    def _note_read(self, name: str) -> None:
        if _NAME.fullmatch(name):
            self.variables_read[name] = None

    def _read_placeholder(self, quoting: Quoting) -> str:
        """Return the marker of the placeholder that begins here, or ''."""
        spot = self._spots.get(self.position)
        if spot is None or spot.end > self.end:
            return ""
        if quoting is not Quoting.COMMENT:
            quoting = self._evaluated or quoting
        place = PlaceholderUse(self.position, spot.end, quoting, self._in_backquotes)
        self.places[spot.marker] = place
        self.position = spot.end
        return spot.marker

    def _read_character(self) -> str:
        character = self.peek()
        self.position += len(character)
        return character

    def _read_bare(self, quoting: Quoting = Quoting.BARE) -> str:
        """Read plain text, a quoted string or expansion outside quotes."""
        text = self._read_placeholder(quoting) or self.match(_PLAIN)
        if text:
            return text
        if self.take("'"):
            return self.read_quoted(Quoting.SINGLE, "'")
        if self.take("$'"):
            return self.read_quoted(Quoting.ANSI, "'")
        if self.take('"') or self.take('$"'):
            return self.read_quoted(Quoting.DOUBLE, '"')
        if self.take("\\"):
            return "" if self.take("\n") else escape(self._read_character())
        return self._read_expansion() or self._read_character()

    def _read_quoted_piece(self, quoting: Quoting) -> str:
        plain = _PLAIN_SINGLE if quoting is Quoting.SINGLE else _PLAIN_QUOTED
        text = self._read_placeholder(quoting) or escape(self.match(plain))
        if text:
            return text
        if quoting is Quoting.ANSI and self.take("\\"):
            character = self._read_character()
            return escape(_ANSI_ESCAPES.get(character, character))
        if quoting in (Quoting.DOUBLE, Quoting.DOCUMENT):
            if self.take("\\"):
                character = self._read_character()
                if character in '$`"\\\n':
                    return escape(character.strip("\n"))
                return escape("\\" + character)
            return self._read_expansion() or escape(self._read_character())
        return escape(self._read_character())

    def _read_expansion(self) -> str:
        """Read what begins with $ or a backquote; return '' if nothing does."""
        if self.match(_PWD):
            return "${PWD}"
        if self.take("`"):
            self._read_backquotes()
        elif not self.take("$"):
            return ""
        elif self.read_arithmetic():
            return UNKNOWN
        elif self.take("["):
            self.read_expression("[", "]", Quoting.ARITHMETIC)
        elif self.take("("):
            self._read_substitution()
        elif self.take("{"):
            return self._read_parameter()
        elif self.peek() and self.peek() in "0123456789@*#?$!-":
            self.position += 1
        else:
            name = self.match(_NAME)
            self._note_read(name)
            return "${%s}" % name if name else escape("$")
        return UNKNOWN

    def _read_substitution(self) -> None:
        with self.nested(None):
            self.read_commands(")")

    def _read_backquotes(self) -> None:
        """Read `...`, which ends at the next backquote whatever quotes are open."""
        start = self.position
        end = start + len(self.match(_BACKQUOTED))
        self.position = start
        outer = self._in_backquotes
        self._in_backquotes = True
        with self.nested(None), self.within(end):
            self.read_commands("")
        self._in_backquotes = outer
        if not self.take("`"):
            self._leave_open(start - 1)

    def _read_parameter(self) -> str:
        """Read ${...} after its opening brace."""
        name = self.match(_PARAMETER)
        self._note_read(name.lstrip("#!"))
        if self.take("}"):
            return "${%s}" % name if _NAME.fullmatch(name) else UNKNOWN
        if self.take("["):
            self.read_expression("[", "]", Quoting.EVALUATED)
        is_slice = self.peek() == ":" and self.peek(2)[1:] not in "-=?+"
        evaluated = Quoting.ARITHMETIC if is_slice else None
        has_default = bool(name and self.match(_DEFAULT))
        pieces: list[str] = []
        with self.nested(self._evaluated or evaluated if name else Quoting.EVALUATED):
            while self.position < self.end:
                if self.take("}"):
                    return _either(name, "".join(pieces)) if has_default else UNKNOWN
                if self.take("'"):
                    # Whether these quote anything depends on the quotes around them.
                    with self.nested(Quoting.EVALUATED):
                        pieces.append(self.read_quoted(Quoting.SINGLE, "'"))
                else:
                    pieces.append(self._read_bare(Quoting.PARAMETER))
        self.is_complete = False
        return UNKNOWN

    def _read_extended_glob(self) -> None:
        depth = 1
        while depth and self.position < self.end:
            depth += (self.peek() == "(") - (self.peek() == ")")
            self._read_bare()
