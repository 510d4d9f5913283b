"""Telling a mistyped placeholder from braces that are meant for a program. Pure.

A key in braces that is neither a column nor a position stays in the command as text.
That is right for awk '{print}', and wrong for {nmae}. So:

1. A word or a number in braces is refused among the arguments of an ordinary program,
   to which braces mean nothing.
2. Anywhere else, a key is suspect only if it is nearly the name of a column. It is
   refused, but only reported if it could be meant as it stands.

Braces are never suspect if a backslash or a quote interrupts them: \\{x\\} or {""x}.
"""

from __future__ import annotations

import re
from typing import Iterator, Sequence

from commands.adding.delimited import nearest
from commands.bash import known_programs, syntax
from commands.bash.placeholders import Fields, RowKind
from commands.bash.words import literal
from commands.port.errors import UsageError
from commands.port.wording import counted, listed, quoted

_PART = r"(?:\.|/|//|/\.)?"
# What looks like a placeholder with a key: {2}, {name}, {name/.}, but not ${name}.
KEYED = re.compile(rf"(?<![$\\])\{{([^{{}}\n,$'\"]+?){_PART}\}}")
COMPARISONS_MAX = 20_000  # of a key with a column, in search of a misspelling
COLUMNS_SHOWN = 20

_LANGUAGES = frozenset("awk gawk mawk jq yq".split())
_BRACE_USERS = _LANGUAGES | frozenset("grep egrep rg sed find".split())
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


def check_keys(command: str, fields: Fields, columns: Sequence[str]) -> list[str]:
    """Refuse a placeholder that means nothing; return warnings about doubtful ones."""
    rest = re.sub(fields.pattern(), "x", command)
    keys = list(dict.fromkeys(KEYED.findall(rest)))
    in_arguments, in_code = _keys_by_place(rest) if keys else (set(), set())
    unused = [c for i, c in enumerate(columns) if i not in fields.names.values()]
    warnings = []
    for number, key in enumerate(keys):
        may_compare = number * len(columns) <= COMPARISONS_MAX
        meant = _misspelt(key, columns) if may_compare else ""
        is_word = key.isdigit() or (columns and re.fullmatch(r"\w[\w -]*", key))
        if key in in_arguments and (is_word or meant):
            raise UsageError(_unknown_key(key, meant, fields, columns))
        if not meant or (key in in_code and _is_code(key, rest)):
            continue
        if meant in unused and not (key in in_code and meant.isidentifier()):
            raise UsageError(_unknown_key(key, meant, fields, columns))
        warnings.append(f"{{{key}}} is left as text. For the column, write {{{meant}}}")
    return warnings


def _keys_by_place(command: str) -> tuple[set[str], set[str]]:
    """Return the keys in the arguments of ordinary programs, and those in code."""
    arguments: list[str] = []
    code: list[str] = []
    for simple in _commands(command):
        invocation = next(known_programs.invocations(simple.words))
        program = known_programs.program_of(invocation[0])
        arguments += [item.word for item in simple.redirections if not item.is_text]
        if known_programs.inner_line(simple) is not None:
            continue  # Its commands follow.
        code += [item.word for item in simple.redirections if item.is_text]
        if program in _LANGUAGES or known_programs.inline_code(invocation) is not None:
            code += simple.words
        elif program not in _BRACE_USERS:
            arguments += simple.words
    return _keys_in(arguments), _keys_in(code)


def _commands(command: str) -> Iterator[syntax.Command]:
    for line in known_programs.lines_within(syntax.parse(command)):
        yield from (simple for simple in line.commands if simple.words)


def _keys_in(words: list[str]) -> set[str]:
    return set(KEYED.findall(" , ".join(map(literal, words))))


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


def _unknown_key(key: str, meant: str, fields: Fields, columns: Sequence[str]) -> str:
    shown = quoted(key)
    as_text = f'For braces that are text, write \\{{{shown}\\}} or {{""{shown}}}'
    if not columns:
        lists = counted(
            fields.columns, "value" if fields.kind is RowKind.GROUP else "list"
        )
        return f"the command uses {{{shown}}}, but it has only {lists}"
    problem = f"{{{shown}}} is not a column."
    if key in columns:
        return f"{problem} If the first row is a header, add --header"
    if meant:
        problem += f" Did you mean {{{quoted(meant)}}}?"
    names = listed([quoted(name) for name in columns], COLUMNS_SHOWN)
    return f"{problem} The columns are: {names}. {as_text}"
