"""Telling a mistyped placeholder from braces that are meant for a program. Pure.

A key in braces that is neither a column nor a position stays in the command as text.
That is right for awk '{print}', and wrong for {nmae}. So:

1. A number in braces is refused among a program's arguments, unless it follows
   something that it could repeat, as in [0-9]{2}, or in a{2} for grep and sed.
2. A word in braces is refused among the arguments of an ordinary program, to which
   braces mean nothing. Without a table, only the file tools count as ordinary, unless
   the command has no placeholder at all.
3. Anywhere else, a key is refused only if it is nearly the name of a column, and is
   neither a statement nor a variable of the code around it.

Braces are never suspect if a backslash or a quote interrupts them: \\{x\\} or {""x}.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Iterator, Sequence

from commands.bash import known_programs, syntax
from commands.bash.placeholders import Fields, RowKind
from commands.bash.words import literal
from commands.inputs.delimited import nearest
from commands.port.errors import UsageError
from commands.port.wording import counted, listed, quoted
from records.compat import NamedTuple

_PART = r"(?:\.|/|//|/\.)?"
# What looks like a placeholder with a key: {2}, {name}, {name/.}, but not ${name}.
KEYED = re.compile(rf"(?<![$\\])\{{([^{{}}\n,$'\"]+?){_PART}\}}")
_POSITION = re.compile(r"(?<![$\\])\{([1-9][0-9]?)([./]{0,2})\}")
COMPARISONS_MAX = 20_000  # of a key with a column, in search of a misspelling
COLUMNS_SHOWN = 20
_FOR_VALUES = (
    "Write {} for the value, {.} {/} {//} or {/.} for a part of it, and {#} for its "
    "number; numbers and names need ::: or --csv"
)
_VALID = {
    RowKind.COLUMNS: _FOR_VALUES,
    RowKind.GROUP: "Write {} for the values, or count them from {1}",
    RowKind.NONE: "The piece is on standard input, and {#} is its number",
}

_LANGUAGES = frozenset("awk gawk mawk jq yq".split())
_BRACE_USERS = re.compile(r"\w*grep|rg|ag|ack|g?sed|find|rename")
_BEFORE_CODE = frozenset(["=~", "parallel"])  # a pattern; that program's placeholders
_FILE_TOOLS = (known_programs.DATA_TOOLS | {"", "mkdir"}) - known_programs.PRINTERS
# What a count may repeat, and the revisions of git, as in HEAD@{2}.
_BEFORE_COUNT = re.compile(r"(?:[])@]|\\\w+|(?:^|[/^(])\.)\Z")
_PIECE_AS_VALUE = re.compile(r"(?<![^\s/=])\{[./]{0,2}\}")
_AWK_STATEMENT = re.compile(r"\s*(?:printf?|next|nextfile|exit|getline|delete)\b")


def unusual_names(command: str, columns: Sequence[str]) -> dict[str, int]:
    """Return the columns in a command that KEYED misses, such as {size, kg}."""
    return {
        name: index
        for index, name in enumerate(columns)
        if "{" + name in command and KEYED.findall(f"{{{name}}}") != [name]
        if re.search(r"[^\W\d]", name)
        if re.search(re.escape("{" + name) + _PART + "}", command)
    }


def uses_positions(command: str, count: int) -> bool:
    """Return whether numbers in braces mean some of a task's `count` values.

    In a pattern they may be counts instead. A command that leaves that open is refused.
    """
    unclear = ""
    for found in _POSITION.finditer(command):
        before = command[max(found.start() - 20, 0) : found.start()]
        if int(found[1]) > count:
            continue
        if found[1] == "1" or found[2] or not re.search(r"[]\w.)@]\Z", before):
            return True
        if not re.search(r"(?:[])]|\\\w)\Z", before):
            unclear = found[1]
    if unclear:
        raise UsageError(
            f"{{{unclear}}} may be a value, or a count for the program. For the value, "
            f"put a quote before it, as in x''{{{unclear}}}. {_as_text(unclear)}"
        )
    return False


class _Argument(NamedTuple):
    """A word of a command that is not code. The program of a redirection is ''."""

    program: str
    text: str


def check_keys(command: str, fields: Fields, columns: Sequence[str]) -> None:
    """Refuse a placeholder that means nothing."""
    rest, used = re.subn(fields.pattern(), "x", command)
    keys = list(dict.fromkeys(KEYED.findall(rest)))
    if not keys:
        return
    arguments, code = _words_by_place(rest)
    in_code = set(KEYED.findall(" , ".join(code)))
    stray = {
        found[1]: found[1] if columns and found[1][0].isalnum() else found[0][1:-1]
        for argument in arguments
        for found in KEYED.finditer(argument.text)
        if _is_stray(found, argument.program, bool(columns), bool(used))
    }
    for number, key in enumerate(keys):
        may_compare = number * len(columns) <= COMPARISONS_MAX
        meant = _misspelt(key, columns) if may_compare else ""
        if key in stray or (meant and not (key in in_code and _is_code(key, rest))):
            raise UsageError(_unknown_key(stray.get(key, key), meant, fields, columns))


def check_stems(command: str, fields: Fields, rows: Sequence[Sequence[str]]) -> None:
    """Refuse a {.} that leaves nothing of a name such as .rc, and so names a folder."""
    hidden = [row for row in rows if any("/." in "/" + value for value in row)]
    for found in re.finditer(fields.pattern(), command) if hidden else ():
        slot = fields.slot(found)
        before = command[: found.start()].rstrip("'\"")[-1:]
        after = command[found.end() :].lstrip("'\"")[:1]
        if not slot.part.endswith(".") or after not in "/ \t\n;&|)`":
            continue
        whole = slot._replace(part="")
        for row in hidden:
            for value, stem in zip(*(fields.texts(x, 0, row) for x in (whole, slot))):
                is_folder = stem.endswith("/") if stem else "/" in (before, after)
                if is_folder and not value.endswith("/") and _does_more(command):
                    raise UsageError(
                        f"{found[0]} leaves nothing of the name {quoted(value)}, so it "
                        "would stand for a whole folder. Leave that value out"
                    )


@lru_cache(maxsize=1)
def _does_more(command: str) -> bool:
    """Return whether a command does anything but print its arguments."""
    return any(
        simple.redirections or simple.words[0] not in known_programs.PRINTERS
        for simple in _commands(command)
    )


def check_piece_command(command: str) -> None:
    """Refuse a command of --pipepart that expects its piece as a value."""
    if "{" not in command or re.search(r"xargs|parallel|-exec", command):
        return
    for program, text in _words_by_place(command)[0]:
        found = _PIECE_AS_VALUE.search(text)
        if found and not (found.start() and _BRACE_USERS.fullmatch(program)):
            raise UsageError(
                f"{found[0]} is no placeholder with --pipepart. The piece is on "
                "standard input, or /dev/stdin, and {#} is its number. "
                + _as_text(found[0][1:-1])
            )
    check_keys(command, Fields(kind=RowKind.NONE), ())


def _is_stray(
    found: re.Match[str], program: str, has_table: bool, has_value: bool
) -> bool:
    """Return whether a key in a program's argument must be meant as a placeholder."""
    key, before = found[1], found.string[max(found.start() - 20, 0) : found.start()]
    uses_braces = bool(_BRACE_USERS.fullmatch(program))
    if key.isdigit():
        if found[0] != f"{{{key}}}":
            return True
        is_count = _BEFORE_COUNT.search(before) or (
            uses_braces and before and key != "1"
        )
        return not is_count
    if uses_braces or not re.fullmatch(r"\w[\w -]*|[./# ]+", key):
        return False
    if has_table or not key[0].isalnum():
        return True
    return not before.endswith("%") and (
        program in _FILE_TOOLS or not (has_value or before)
    )


def _words_by_place(command: str) -> tuple[list[_Argument], list[str]]:
    """Return the arguments of programs, and the words that are code."""
    arguments: list[_Argument] = []
    code: list[str] = []
    for simple in _commands(command):
        invocation = next(known_programs.invocations(simple.words))
        program = known_programs.program_of(invocation[0])
        files = [item.word for item in simple.redirections if not item.is_text]
        arguments += [_Argument("", literal(word)) for word in files]
        if known_programs.inner_line(simple) is not None:
            continue  # Its commands follow.
        code += [item.word for item in simple.redirections if item.is_text]
        is_code = program in _LANGUAGES or not _BEFORE_CODE.isdisjoint(simple.words)
        if is_code or known_programs.inline_code(invocation) is not None:
            code += simple.words
        else:
            arguments += [_Argument(program, literal(word)) for word in simple.words]
    return arguments, list(map(literal, code))


def _commands(command: str) -> Iterator[syntax.Command]:
    for line in known_programs.lines_within(syntax.parse(command)):
        yield from (simple for simple in line.commands if simple.words)


def _misspelt(key: str, columns: Sequence[str]) -> str:
    """Return the column that a key is nearly the name of, or ''."""
    meant = nearest(key, columns)
    # Other punctuation is syntax: {rate:.2f}, {count++}, {.name}, {1..10}.
    syntax_used = set(re.findall(r"^\.|\.\.|[^\w .-]", key))
    is_syntax = any(each not in meant for each in syntax_used) or key[0] == "."
    return "" if is_syntax or key.isdigit() else meant


def _is_code(key: str, command: str) -> bool:
    """Return whether a key begins with a statement, or with a variable of the code."""
    word = re.split(r"\W", key.strip())[0]
    elsewhere = re.search(rf"(?<![\w{{]){re.escape(word)}\b(?!\.\w)", command)
    return bool(_AWK_STATEMENT.match(key) or (word and elsewhere))


def _as_text(key: str) -> str:
    return (
        f'For braces that are text, write \\{{{key}\\}}, or in quotes {{""{key}}} '
        f"or {{''{key}}}"
    )


def _unknown_key(key: str, meant: str, fields: Fields, columns: Sequence[str]) -> str:
    shown = quoted(key)
    as_text = _as_text(shown)
    if fields.columns and key[0].isdigit() and not columns:
        lists = counted(
            fields.columns, "value" if fields.kind is RowKind.GROUP else "list"
        )
        return f"the command uses {{{shown}}}, but it has only {lists}. {as_text}"
    if not columns:
        return f"{{{shown}}} is no placeholder here. {_VALID[fields.kind]}. {as_text}"
    problem = f"{{{shown}}} is not a column."
    if key in columns:
        return f"{problem} If the first row is a header, add --header"
    if meant:
        problem += f" Did you mean {{{quoted(meant)}}}?"
    names = listed([quoted(name) for name in columns], COLUMNS_SHOWN)
    return f"{problem} The columns are: {names}. {as_text}"
