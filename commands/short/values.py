"""The values of a map: after --, in ::: lists, in a CSV file or on standard input."""

from __future__ import annotations

import os
import re
from functools import reduce
from hashlib import sha256
from itertools import product
from operator import mul
from typing import Callable, NamedTuple, Sequence, TypeVar

from commands.adding.fields import check_command, check_count, check_line_count
from commands.call import Call
from commands.errors import UsageError
from commands.short import programs, syntax
from commands.short.options import Options
from commands.short.placeholders import SIMPLE, Fields, join_words
from commands.short.words import literal
from commands.wording import counted, listed, quoted
from node import text

VALUES_BYTES_MAX = 128 << 20
QUICK_CHARS = 1000  # a command of this length is parsed within a turn of the loop
LIST_MARKS = (":::", ":::+", "::::", "::::+")

# What looks like a placeholder with a key: {2}, {name}, {name/.}, but not ${name}.
_KEYED = re.compile(r"(?<![$\\])\{([^{}\n,$'\"]+?)(?:\.|/|//|/\.)?\}")
# Programs in whose arguments braces are ordinary syntax.
_BRACE_USERS = frozenset("awk gawk mawk jq yq grep egrep rg sed find".split())

Row = Sequence[str]
T = TypeVar("T")


class Values(NamedTuple):
    """A command, and the rows of values that it is to run for."""

    command: str
    fields: Fields | None  # None: not a map, and the one row is empty
    rows: Sequence[Row]
    sources: Sequence[str] = ()  # the digests of the files that the values came from


def single(options: Options) -> Values:
    """Return the command of leoronic_run or leoronic_add."""
    return Values(join_words(options.words, None), None, [()])


async def parse_aside(call: Call, command: str, parse: Callable[[], T]) -> T:
    """Run what parses a command: in a thread, if it could hold up the event loop."""
    return parse() if len(command) <= QUICK_CHARS else await call.in_thread(parse)


async def read_values(call: Call, options: Options) -> Values:
    """Return the command and the values of a map."""
    words = options.words
    _check_words_after_a_line(words)
    end = next((i for i, word in enumerate(words) if word in LIST_MARKS), len(words))
    if end < len(words) or "--csv" in options:
        _check_one_source(options, words[:end], has_lists=end < len(words))
        if "--csv" in options:
            return await _from_table(call, words, options.get("--csv"))
        return await _from_lists(call, words[:end], words[end:], "--null" in options)
    sources = []
    if "--" in words:
        end = words.index("--")
        words, values = words[:end], words[end + 1 :]
        if "--" in values:
            raise UsageError(
                "there is a second --. Put a command that contains -- in quotes, and "
                "give a value that is -- on standard input"
            )
    else:
        _check_stdin_is_meant(options)
        values, digest = await from_stdin(call, "--null" in options)
        sources.append(digest)
    check_count(len(values), "these values")
    command = join_words(words, Fields())
    if re.search(r"(?<!\S)\{[1-9][./]*\}", " ".join(words)):
        call.err("{1} is a placeholder only with ::: or --csv. Here, write {}")
    return Values(command, Fields(), [(value,) for value in values], sources)


def _check_words_after_a_line(words: Row) -> None:
    """Refuse a line for bash that is followed by anything but its values."""
    first, second = [*words, "--"][:2]
    has_placeholder = SIMPLE.search(first) or _KEYED.search(first)
    if second in ("--", *LIST_MARKS) or not has_placeholder or len(first.split()) < 2:
        return
    if second.startswith("-"):
        raise UsageError(f"put the option {quoted(second)} before the command")
    raise UsageError(f"put -- between the command and {quoted(second)}")


def _check_one_source(options: Options, words: Row, has_lists: bool) -> None:
    sources = ["--csv"] if "--csv" in options else []
    if has_lists:
        sources.append(":::")
    if "--" in words:  # It belongs to the command if a placeholder follows: rm -- {}
        following = " ".join(words[words.index("--") :])
        if not SIMPLE.search(following) and not _KEYED.search(following):
            sources.append("--")
    if len(sources) > 1:
        raise UsageError(f"values come from {' and from '.join(sources)}. Use only one")


def _check_stdin_is_meant(options: Options) -> None:
    first, *others = options.words
    if re.search(r"\s:::\+?\s", first) and not others:
        raise UsageError("::: must be outside the quotes of the command")
    if "-i" in options:
        raise UsageError(
            "with -i, standard input is for the tasks. Put values after --"
        )


async def from_stdin(call: Call, uses_nul: bool = False) -> tuple[list[str], str]:
    """Return the values on the caller's standard input, and the input's digest."""
    if not call.caller.can_ask:
        raise call.usage_error("there are no values")
    if call.caller.is_terminal(0):
        call.err("type one value on each line; Ctrl-D ends them")
    data = await call.caller.stdin().read_all(VALUES_BYTES_MAX)
    return await _decode(
        call,
        "standard input",
        data,
        lambda warn: text.read_values(data, uses_nul, warn),
    )


async def _decode(
    call: Call, source: str, data: bytes, read: Callable[[text.Warn], T]
) -> tuple[T, str]:
    """Run a reader in a thread; return its result and the digest of its input."""
    check_line_count(data, source)
    warnings: list[str] = []
    try:
        result = await call.in_thread(read, warnings.append)
    except text.TextError as error:
        raise UsageError(f"{source} {error}") from None
    for warning in warnings:
        call.err(f"{source}: {warning}")
    return result, sha256(data).hexdigest()


async def _from_lists(call: Call, words: Row, rest: Row, uses_nul: bool) -> Values:
    """Read ::: lists. Every list multiplies the rows, but :::+ pairs with the last."""
    factors: list[list[Row]] = []
    sources = []
    starts = [index for index, word in enumerate(rest) if word in LIST_MARKS]
    for start, end in zip(starts, [*starts[1:], len(rest)]):
        mark, items = rest[start], rest[start + 1 : end]
        lists = [items]
        if mark.startswith("::::"):
            read = [await _from_file(call, path, uses_nul) for path in items]
            lists = [values for values, _ in read]
            sources += [digest for _, digest in read]
        if not items or not all(lists):
            raise UsageError(f"there are no values after {mark}")
        for values in lists:
            _add_factor(factors, values, is_paired=mark.endswith("+"))
    check_count(reduce(mul, map(len, factors)), "these lists")
    fields = Fields(sum(len(factor[0]) for factor in factors))
    command = await _checked_command(call, words, fields, ())
    return Values(
        command, fields, await call.in_thread(_combinations, factors), sources
    )


async def _from_file(call: Call, path: str, uses_nul: bool) -> tuple[list[str], str]:
    data = await _read_file(call, path)
    return await _decode(
        call, quoted(path), data, lambda warn: text.read_values(data, uses_nul, warn)
    )


async def _read_file(call: Call, path: str) -> bytes:
    source = call.caller.stdin() if path == "-" else call.caller.file(path)
    return await source.read_all(VALUES_BYTES_MAX)


def _add_factor(factors: list[list[Row]], values: Row, is_paired: bool) -> None:
    if not is_paired:
        factors.append([(value,) for value in values])
    elif factors and len(factors[-1]) == len(values):
        factors[-1] = [(*row, value) for row, value in zip(factors[-1], values)]
    else:
        raise UsageError(":::+ needs a list before it with the same number of values")


def _combinations(factors: list[list[Row]]) -> list[Row]:
    return [[value for row in rows for value in row] for rows in product(*factors)]


async def _from_table(call: Call, words: Row, path: str) -> Values:
    keys = {key for word in words for key in _KEYED.findall(word)}
    wanted = [key for key in keys if not key.isdigit()]
    data = await _read_file(call, path)
    table, digest = await _decode(
        call, quoted(path), data, lambda warn: text.read_table(data, wanted, warn)
    )
    columns = {key: table.find(key) for key in wanted}
    names = {key: column for key, column in columns.items() if column is not None}
    rows, fields = table.rows, Fields(len(table.columns), names)
    command = await _checked_command(call, words, fields, table.columns)
    if not names:  # Then nothing says that the first row is a header.
        is_data = any(map(_looks_like_data, table.columns))
        role = "values, not as a header" if is_data else "a header, not as values"
        call.err(f"{quoted(path)}: the row {listed(table.columns)} is read as {role}")
        rows = [table.columns, *rows] if is_data else rows
    if not rows:
        raise UsageError(f"{quoted(path)} has a header, but no rows of values")
    check_count(len(rows), quoted(path))
    return Values(command, fields, rows, [digest])


def _looks_like_data(cell: str) -> bool:
    is_number = re.fullmatch(r"[-+]?[\d.,]+(?:[eE][-+]?\d+)?", cell)
    return bool(is_number or os.path.splitext(cell)[1][1:].isalnum())


async def _checked_command(call: Call, words: Row, fields: Fields, columns: Row) -> str:
    """Return the command; refuse it if it has a placeholder that means nothing."""
    command = join_words(words, fields)
    check_command(command)
    await parse_aside(call, command, lambda: _check_keys(command, fields, columns))
    return command


def _check_keys(command: str, fields: Fields, columns: Row) -> None:
    known = re.compile(fields.pattern())
    for simple in syntax.parse(known.sub("x", command)).commands:
        if not simple.words:
            continue
        invocation = next(programs.invocations(simple.words))
        program = programs.program_of(invocation[0])
        code = None if program in programs.SHELLS else programs.inline_code(invocation)
        names = [item.word for item in simple.redirections if not item.is_text]
        if program not in _BRACE_USERS and code is None:
            names += simple.words
        for key in _KEYED.findall(" , ".join(map(literal, names))):
            if key.isdigit() or (columns and re.fullmatch(r"\w[\w -]*", key)):
                raise UsageError(_unknown_key(key, fields, columns))


def _unknown_key(key: str, fields: Fields, columns: Row) -> str:
    if columns:
        return f"{{{key}}} is not a column. The columns are: {listed(columns, 20)}"
    lists = counted(fields.columns, "list")
    return f"the command uses {{{key}}}, but it has only {lists}"
