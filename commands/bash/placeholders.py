"""Putting values into a command line so that they stay text. Pure.

    {}  the value           {.}  without its extension    {/}  its last part
    {#} its number          {//} its directory            {/.} last part, no extension

With several lists or a table, {2}, {2/.} and {column} pick one value of a row.
With --max-args, the word around a placeholder is repeated for each value.

The command is parsed once, which gives the quoting around each placeholder. A value is
then written in the form that fits that quoting. Where no such form exists, as inside
backquotes, the value goes into a variable at the start of the line. The text after
bash -c or eval is parsed twice, so a value there is quoted twice, unless the
placeholder stands where a command would: then the values are meant to be commands.

Whatever a value contains, it is never expanded, split or run. Where that cannot be
guaranteed, the value is refused.

Absolute paths inside the caller's directory are redirected to the task's workspace by
the same means: the directory's name is treated as one more placeholder.
"""

from __future__ import annotations

import re
import shlex
from enum import Enum
from typing import Mapping, Sequence

from commands.bash import known_programs, syntax
from commands.bash.repeated_words import NotRepeatable, find_repeated
from commands.bash.scanner import (
    FIRST_MARKER,
    MARKER,
    MARKERS_MAX,
    PlaceholderMatch,
    Quoting,
)
from records.compat import NamedTuple

WORKSPACE = "LEORONIC_WORKSPACE"  # on the node, the absolute path of the workspace
NUMBER, ROOT = "#", "root"  # the parts that are not taken from a value
SIMPLE = re.compile(r"\{(#|\.|/|//|/\.|)\}")
# The most that one shell's quoting adds to a value, and the most that it multiplies.
QUOTING_CHARS, ESCAPED = 60, 4
VALUE_CHARS_MAX = 4096  # of a value as the record keeps it; no path is longer
UTF8_BYTES = 4  # of a character

_PLAIN = re.compile(r"[A-Za-z0-9_@%+:./-][A-Za-z0-9_@%+:./=,-]*")
_ARITHMETIC = re.compile(r"[-+*/%0-9. ]+|0[xX][0-9a-fA-F]+")
_VARIABLE_AT_END = re.compile(r"\$\w*$")
_WITHIN_A_PATH = re.compile(  # a marker that continues a path, as in out/{}
    r"(?<=[\w./:}*%s-])(?<!^-[A-Za-z])(?<!\s-[A-Za-z])%s"
    % (MARKER.pattern[1:-1], MARKER.pattern)
)
_COMPARISONS = ("-eq", "-ne", "-lt", "-le", "-gt", "-ge")
_USE_A_VARIABLE = "Assign it first, as in x={}; and write $x there"


class PlaceholderError(ValueError):
    """A command or a value cannot be used; the message says why."""


def directory_of(value: str) -> str:
    """Return what dirname prints: a for a/b and for a/b/."""
    head, slash, _ = value.rstrip("/").rpartition("/")
    return head.rstrip("/") or ("/" if slash or value.startswith("/") else ".")


def without_extension(value: str) -> str:
    """Remove the extension. As in GNU parallel, .bashrc is nothing else."""
    stem, dot, extension = value.rpartition(".")
    return stem if dot and "/" not in extension else value


class ValuePlaceholder(NamedTuple):
    """What a placeholder stands for: a part of one column, or of all (None)."""

    part: str
    column: int | None = None


class RowKind(str, Enum):
    """What the values of one task are."""

    COLUMNS = "columns"  # one of each list
    GROUP = "group"  # several of one list
    NONE = "none"  # It has only a number.


class Fields(NamedTuple):
    """Which placeholders a command may use."""

    columns: int = 0  # {1} to {columns}
    names: Mapping[str, int] = {}  # the column of each {name}
    kind: RowKind = RowKind.COLUMNS

    def pattern(self) -> str:
        """Return a regular expression for all of them."""
        if self.kind is RowKind.NONE:
            return r"\{#\}"
        keys = [*map(str, range(1, self.columns + 1)), *self.names]
        keys = sorted(keys, key=len, reverse=True)
        key = "|".join([*map(re.escape, keys), ""])
        return r"\{(?:#|(?P<key>%s)(?P<part>\.|/|//|/\.|))\}" % key

    def slot(self, found: re.Match[str]) -> ValuePlaceholder:
        """Return the meaning of a match of `pattern`."""
        if found[0] == "{#}":
            return ValuePlaceholder(NUMBER)
        key = found["key"]
        part = found["part"]
        if not key:
            return ValuePlaceholder(part)
        return ValuePlaceholder(
            part, self.names[key] if key in self.names else int(key) - 1
        )

    def texts(
        self, slot: ValuePlaceholder, number: int, row: Sequence[str]
    ) -> Sequence[str]:
        """Return what a placeholder becomes: one text, or one for each column."""
        if slot.part == NUMBER:
            return [str(number)]
        values = row if slot.column is None else [row[slot.column]]
        return [self._part(slot.part, value) for value in values]

    def _part(self, part: str, value: str) -> str:
        if part == "//":
            return directory_of(value)
        if part.startswith("/"):
            value = value.rpartition("/")[2]
        return without_extension(value) if part.endswith(".") else value


class _Context(NamedTuple):
    """The surroundings of a placeholder, for one of the shells that parse it."""

    quoting: Quoting
    needs_variable: bool = False  # because no form of quoting is reliable here
    is_tight: bool = False  # even a plain value would join with its neighbours
    in_braces: bool = False  # where a comma would separate alternatives


class _Hole(NamedTuple):
    """A placeholder of the command."""

    before: str  # the command's text since the previous placeholder
    source: str
    slot: ValuePlaceholder
    contexts: list[_Context]  # innermost shell first
    keeps_paths: bool  # an absolute path here must stay as it was typed


def shown_values(row: Sequence[str], is_grouped: bool) -> str:
    """Return what the task of a row is called by."""
    return " ".join(map(shlex.quote, row) if is_grouped else row)[:VALUE_CHARS_MAX]


def join_words(words: Sequence[str], fields: Fields | None) -> str:
    """Return one word as it is, and several as a program with its arguments."""
    if len(words) == 1:
        return words[0]
    if fields is None:
        return " ".join(map(shlex.quote, words))
    pattern = re.compile(fields.pattern())
    return " ".join(_quote_around(word, pattern) for word in words)


def _quote_around(word: str, pattern: re.Pattern[str]) -> str:
    pieces = []
    start = 0
    for found in pattern.finditer(word):
        if found.start() > start:
            pieces.append(shlex.quote(word[start : found.start()]))
        pieces.append(found[0])
        start = found.end()
    if word[start:] or not pieces:
        pieces.append(shlex.quote(word[start:]))
    return "".join(pieces)


class Template:
    """A command line with placeholders.

    Without `fields` it has none. With them, a command that uses none gets {} appended.
    Paths below one of `roots`, the names of the caller's directory, are redirected.
    """

    def __init__(
        self, text: str, fields: Fields | None, roots: Sequence[str] = ()
    ) -> None:
        self.fields = fields or Fields()
        self._roots = sorted({root for root in roots if root != "/"}, key=len)[::-1]
        patterns = [fields.pattern()] if fields else []
        patterns += map(_root_pattern, self._roots)
        self._pattern = re.compile("|".join(patterns) or "(?!)")
        self._read(text)
        has_values = fields and fields.kind is not RowKind.NONE
        if has_values and all(slot.part == ROOT for slot in self.slots.values()):
            self._append_placeholder(text.rstrip(" \t\n"))
        self._plural: set[str] = set()  # the markers that stand for a whole group
        self._repeated: dict[str, str] = {}  # their words, by the last one in each
        if self.fields.kind is RowKind.GROUP:
            self._find_repeated()

    def _find_repeated(self) -> None:
        for marker, hole in self._holes.items():
            is_value = hole.slot.part not in (NUMBER, ROOT) and hole.slot.column is None
            if is_value and hole.contexts[0].quoting is not Quoting.COMMENT:
                self._plural.add(marker)
        try:
            for word in find_repeated(self.lines, self._plural):
                self._repeated[max(self._plural.intersection(word))] = word
        except NotRepeatable as where:
            raise PlaceholderError(
                f"with --max-args, {{}} is several words, so it cannot be {where}. "
                'Use the number {#} there, or a loop: for f in {}; do ... "$f"; done'
            ) from None

    def _append_placeholder(self, text: str) -> None:
        self._read(text + " {}")
        last = self._holes[max(self._holes)] if self._holes and not self._rest else None
        quoting = last.contexts[-1].quoting if last else Quoting.COMMENT
        if quoting is not Quoting.BARE:
            raise PlaceholderError(
                f"the command has no {{}} and ends {quoting.value}. "
                "Write {} where the value belongs"
            )

    def _read(self, text: str) -> None:
        matches = list(self._pattern.finditer(text))
        if len(matches) > MARKERS_MAX:
            raise PlaceholderError(
                f"the command has more than {MARKERS_MAX} placeholders or absolute "
                "paths. Put it into a script"
            )
        by_marker = {chr(FIRST_MARKER + i): found for i, found in enumerate(matches)}
        spots = {
            m.start(): PlaceholderMatch(m.end(), marker)
            for marker, m in by_marker.items()
        }
        self.lines = list(known_programs.lines_within(syntax.parse(text, spots)))
        commands = [command for line in self.lines for command in line.commands]
        self._is_root_relative = not any(
            known_programs.changes_directory(invocation)
            for command in commands
            if command.words
            for invocation in known_programs.invocations(command.words)
        )
        kept = {marker for c in commands for marker in _markers_that_keep_paths(c)}
        contexts = _contexts(self.lines)
        polls = [c.words for c in commands if _is_polling(c)]
        markers = (m for words in polls for m in MARKER.findall("".join(words)))
        self._polls_directory = any(by_marker[m][0][0] != "{" for m in markers)
        self._polled = [word for words in polls for word in words[1:]]
        self.slots: dict[str, ValuePlaceholder] = {}  # by marker
        self._holes: dict[str, _Hole] = {}  # likewise
        start = 0
        for marker in sorted(self.lines[0].places):
            found = by_marker[marker]
            slot = (
                self.fields.slot(found)
                if found[0][0] == "{"
                else ValuePlaceholder(ROOT)
            )
            self.slots[marker] = slot
            before = text[start : found.start()]
            self._holes[marker] = _Hole(
                before, found[0], slot, contexts[marker], marker in kept
            )
            start = found.end()
        self._rest = text[start:]
        self._delimiters = {word for line in self.lines for word in line.delimiters}
        self._documents = self._count_delimiters(text)

    def polls_files(self, variables: Mapping[str, str]) -> bool:
        """Return whether it may wait for somebody else to change the caller's files."""

        def expanded(word: str) -> str:
            return _FIRST_VARIABLE.sub(lambda m: variables.get(m[1], "-"), word)

        paths = map(expanded, self._polled)
        return self._polls_directory or any(map(_OUTSIDE.match, paths))

    def fill(
        self, number: int = 1, row: Sequence[str] = (), whole: str | None = None
    ) -> str:
        """Return the command for one row. `whole` is used for {} if given."""
        variables: list[str] = []
        pieces = []
        for marker, hole in self._holes.items():
            pieces.append(hole.before)
            values = [whole] if whole is not None and hole.source == "{}" else row
            pieces.append(self._render(marker, number, values, variables))
        assignments = (
            f"export leoronic_{index}={shlex.quote(text)}; "
            for index, text in enumerate(variables, 1)
        )
        command = "".join([*pieces, self._rest])
        if self._delimiters and self._count_delimiters(command) != self._documents:
            raise PlaceholderError("it would end the here-document that it is in")
        return "".join([*assignments, command])

    def is_sure_to_fit(self, rows: Sequence[Sequence[str]], most_bytes: int) -> bool:
        """Return True only if `fill` gives each row a command of at most so many bytes.

        This is much quicker than trying them all.
        """
        contexts = [hole.contexts for hole in self._holes.values()]
        quotings = {context.quoting for each in contexts for context in each}
        if self._delimiters or not quotings <= {*_REFERENCES, Quoting.COMMENT}:
            return False
        values = max(map(len, rows), default=0)
        chars = max(map(len, map("".join, rows)), default=0) + QUOTING_CHARS * values
        text = len(self._rest) + sum(len(each.before) for each in self._holes.values())
        depth: int = max(map(len, contexts), default=0)
        size: int = (text * max(values, 1) + chars * len(contexts)) * ESCAPED**depth
        return UTF8_BYTES * size <= most_bytes

    def _count_delimiters(self, text: str) -> int:
        return sum(line.lstrip("\t") in self._delimiters for line in text.split("\n"))

    def _render(
        self, marker: str, number: int, row: Sequence[str], variables: list[str]
    ) -> str:
        hole = self._holes[marker]
        is_kept = hole.slot.part == ROOT and hole.keeps_paths
        if is_kept or hole.contexts[0].quoting is Quoting.COMMENT:
            return hole.source

        def filled(text: str, index: int) -> str:
            def inner_text(found: re.Match[str]) -> str:
                values = [row[index]] if found[0] in self._plural else row
                return self._inner(self._holes[found[0]], number, values, variables)

            return MARKER.sub(inner_text, text)

        if marker not in self._plural:
            text = self._inner(hole, number, row, variables)
        elif marker not in self._repeated:
            text = filled(marker, 0)
        else:  # The command's own text begins the first word, and ends the last one.
            head, _, tail = self._repeated[marker].partition(marker)
            others = (filled(f"{tail} {head}{marker}", i) for i in range(1, len(row)))
            text = "".join([filled(marker, 0), *others])
        for context in hole.contexts[1:]:
            text = _quote(text, context, variables)
        return text

    def _inner(
        self, hole: _Hole, number: int, row: Sequence[str], variables: list[str]
    ) -> str:
        """Return what a placeholder becomes for the innermost shell."""
        if hole.slot.part == ROOT:
            return (
                hole.source if hole.keeps_paths else self._workspace(hole.contexts[0])
            )
        values = self.fields.texts(hole.slot, number, row)
        return " ".join([self._value(hole, value, variables) for value in values])

    def _value(self, hole: _Hole, value: str, variables: list[str]) -> str:
        context = hole.contexts[0]
        if value[:1] == "/" and not hole.keeps_paths:
            for root in self._roots:
                if value == root:
                    return self._workspace(context)
                if value.startswith(root + "/"):
                    rest = value[len(root) :]
                    return self._workspace(context) + _quote(rest, context, variables)
        return _quote(value, context, variables)

    def _workspace(self, context: _Context) -> str:
        if self._is_root_relative or context.quoting not in _REFERENCES:
            return "."
        return _REFERENCES[context.quoting] % WORKSPACE


def _root_pattern(root: str) -> str:
    """Match a directory's name at the start of a path, with or without backslashes."""
    name = "".join(c if c.isalnum() else r"\\?" + re.escape(c) for c in root[1:])
    start = r"(?:(?<![\w./~:}*-])|(?<=\s-[A-Za-z]))"
    return start + "/" + name + r"(?![^/\s'\"`;&|()<>,:])"


# A path that may lie outside the directory, and is not the node's own.
_OUTSIDE = re.compile(r"\.\./|~/|/(?!(?:dev|proc|sys|run)/)")
_FIRST_VARIABLE = re.compile(r"\A\$\{(\w+)\}")


def _is_polling(command: syntax.Command) -> bool:
    """Such a loop waits for somebody else, who cannot reach the workspace."""
    program = known_programs.program_of(command.words[0]) if command.words else ""
    return command.is_loop_condition and program in ("test", "[")


def _markers_that_keep_paths(command: syntax.Command) -> list[str]:
    """Return the markers in a command for which a path is not a file of the task."""
    words = command.all_words
    kept = [marker for word in words for marker in _WITHIN_A_PATH.findall(word)]
    program = known_programs.program_of(command.words[0]) if command.words else ""
    is_printed = program in known_programs.PRINTERS and not command.is_output_used
    if is_printed or _is_polling(command) or program in known_programs.REMOTE_TOOLS:
        kept += MARKER.findall("".join(command.words))
    elif program and "/bin/" in words[0]:  # installed, as in a virtual environment
        kept += MARKER.findall(words[0])
    return kept


def _contexts(lines: Sequence[syntax.CommandLine]) -> dict[str, list[_Context]]:
    """Return the contexts of each marker, innermost first."""
    contexts: dict[str, list[_Context]] = {marker: [] for marker in lines[0].places}
    for line in lines:
        is_inner = line is not lines[0]
        code = {c.words[0] for c in line.commands if c.words and is_inner}
        compared = {m for command in line.commands for m in _compared_markers(command)}
        markers = MARKER.findall(line.text) if is_inner else line.places
        for marker in markers:
            if marker in compared:
                contexts[marker].insert(0, _Context(Quoting.EVALUATED))
            elif marker not in code:
                contexts[marker].insert(0, _context(line, marker))
    return contexts


def _compared_markers(command: syntax.Command) -> list[str]:
    """Return the markers that let or [[ ]] would evaluate as arithmetic."""
    words = command.words
    if words[:1] == ["let"]:
        return MARKER.findall("".join(words))
    if not command.is_conditional:
        return []
    indexes = [index for index, word in enumerate(words) if word in _COMPARISONS]
    return MARKER.findall("".join("".join(words[i - 1 : i + 2]) for i in indexes))


def _context(line: syntax.CommandLine, marker: str) -> _Context:
    place = line.places.get(marker)
    if place is None:  # It follows a backslash.
        return _Context(Quoting.EVALUATED)
    before = line.text[max(place.start - 100, 0) : place.start]
    expands = place.quoting not in (Quoting.SINGLE, Quoting.LITERAL_DOCUMENT)
    if expands and before.endswith("$") and not before.endswith("\\$"):
        return _Context(Quoting.EVALUATED)
    is_tight = expands and _VARIABLE_AT_END.search(before) is not None
    if place.quoting is Quoting.BARE:
        is_tight |= line.text[place.end : place.end + 1] in ("<", ">")
    needs_variable = place.in_backquotes or not line.is_complete
    in_braces = "{" in SIMPLE.sub("", before).rpartition(" ")[2]
    return _Context(place.quoting, needs_variable, is_tight, in_braces)


# How to refer to a variable so that it is expanded, but not split.
_REFERENCES = {
    Quoting.BARE: '"${%s}"',
    Quoting.SINGLE: "'\"${%s}\"'",
    Quoting.DOUBLE: "${%s}",
    Quoting.ANSI: "'\"${%s}\"$'",
    Quoting.PARAMETER: '"${%s}"',
    Quoting.DOCUMENT: "${%s}",
}
# How to put text into single quotes, by leaving and re-entering the quotes around it.
_LITERALS = {
    Quoting.BARE: "'%s'",
    Quoting.SINGLE: "%s",
    Quoting.DOUBLE: "\"'%s'\"",
    Quoting.ANSI: "''%s'$'",
}


def _quote(text: str, context: _Context, variables: list[str]) -> str:
    """Return what means `text` in a context. May add it to `variables`."""
    quoting = context.quoting
    if quoting is Quoting.ARITHMETIC:
        if not _ARITHMETIC.fullmatch(text):
            raise PlaceholderError(f"it is not a number, but is used {quoting.value}")
        return text
    if quoting is Quoting.LITERAL_DOCUMENT and not context.needs_variable:
        return text
    is_plain = _PLAIN.fullmatch(text) and not (context.in_braces and "," in text)
    if is_plain and not context.is_tight and quoting is not Quoting.DOCUMENT:
        return text
    if quoting not in _REFERENCES:
        raise PlaceholderError(
            f"it cannot be quoted {quoting.value}. {_USE_A_VARIABLE}"
        )
    if context.needs_variable or quoting in (Quoting.PARAMETER, Quoting.DOCUMENT):
        if text not in variables:
            variables.append(text)
        return _REFERENCES[quoting] % f"leoronic_{variables.index(text) + 1}"
    return _LITERALS[quoting] % text.replace("'", "'\\''")
