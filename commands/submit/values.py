"""The values of a map: after --, in ::: lists, in a CSV file or on standard input."""

from __future__ import annotations

import re
import shlex
from functools import reduce
from hashlib import sha256
from itertools import product, takewhile
from operator import mul
from typing import Callable, Sequence, TypeVar

from commands.adding.fields import check_command, check_count, check_line_count
from commands.adding.options import Options
from commands.bash.placeholders import (
    SIMPLE,
    Fields,
    PlaceholderError,
    RowKind,
    Template,
    join_words,
)
from commands.port import other_tools
from commands.port.call import Call
from commands.port.errors import UsageError, invalid_argument
from commands.port.wording import counted, quoted
from commands.submit.braces import KEYED, check_keys, unusual_names
from node import text
from records.compat import NamedTuple
from records.needs import File

VALUES_BYTES_MAX = 128 << 20
QUICK_CHARS = 1000  # a command of this length is parsed within a turn of the loop
LIST_MARKS = (":::", ":::+", "::::", "::::+")
TABLE_OPTIONS = ("--separator", "--header", "--no-header")
PIECE_OPTIONS = ("--block", "--record-lines", "--record-start", "--header-lines")
POSITIONS_MAX = 99  # {1}, {2} and so on, with --max-args
VALUE_CHARS_MAX = 4096  # of a value as the record keeps it; no path is longer
_POSITION = re.compile(r"(?<![$\\])\{([1-9][0-9]?)[./]{0,2}\}")
_IN_WORKSPACE = re.compile(r"(?:^|/)\.leoronic-[0-9a-f]{12}(?:/|$)")

Row = Sequence[str]
T = TypeVar("T")


class Values(NamedTuple):
    """A command, and the rows of values that it is to run for."""

    command: str
    fields: Fields | None  # None: not a map, and the one row is empty
    rows: Sequence[Row]
    sources: Sequence[str] = ()  # the digests of the files that the values came from
    pieces: Sequence[File] = ()  # with --pipepart, the standard input of each row

    @property
    def is_grouped(self) -> bool:
        """Whether a row has several values of one list."""
        return self.fields is not None and self.fields.kind is RowKind.GROUP

    def shown(self, row: int) -> str:
        """Return what the task of a row is called by."""
        if self.pieces:
            return f"piece {row + 1}"
        words = self.rows[row]
        return " ".join(map(shlex.quote, words) if self.is_grouped else words)[
            :VALUE_CHARS_MAX
        ]


def single(options: Options) -> Values:
    """Return the command of leoronic_run or leoronic_add."""
    return Values(join_words(options.words, None), None, [()])


async def parse_aside(call: Call, command: str, parse: Callable[[], T]) -> T:
    """Run what parses a command: in a thread, if it could hold up the event loop."""
    return parse() if len(command) <= QUICK_CHARS else await call.in_thread(parse)


async def read_values(call: Call, options: Options) -> Values:
    """Return the command and the values of a map."""
    values = await _read_rows(call, options)
    for advice in other_tools.about_placeholders(values.command):
        call.err(advice)
    words = takewhile(lambda word: word not in ("--", *LIST_MARKS), options.words)
    call.err(other_tools.about_quoted_syntax(list(words)))
    size = options.number("--max-args")
    if size <= 1:
        return values
    return await parse_aside(call, values.command, lambda: _grouped(values, size))


def _group_fields(options: Options, words: Row, has_lists: bool) -> Fields:
    """Return the placeholders for one list of values.

    Without :::, only a {1} shows that numbers in braces are not meant for a program.
    """
    size = options.number("--max-args")
    has_positions = has_lists or (size and "1" in _POSITION.findall(" ".join(words)))
    columns = min(size or 1, POSITIONS_MAX) if has_positions else 0
    return Fields(columns, kind=RowKind.GROUP if size > 1 else RowKind.COLUMNS)


def _grouped(values: Values, size: int) -> Values:
    if not values.is_grouped:
        raise UsageError("--max-args needs one list of values, not several or a table")
    try:
        slots = Template(values.command, values.fields).slots.values()
    except PlaceholderError as error:
        raise UsageError(str(error)) from None
    flat = [value for (value,) in values.rows]
    position = max((slot.column or 0 for slot in slots), default=0) + 1
    if 0 < len(flat) % size < position:
        raise UsageError(
            f"the command uses {{{position}}}, but only "
            f"{counted(len(flat) % size, 'value')} would be left for the last task"
        )
    return values._replace(rows=[flat[i : i + size] for i in range(0, len(flat), size)])


def _check_needed_options(options: Options) -> None:
    for option in PIECE_OPTIONS:
        if option in options:
            raise UsageError(f"{option} needs a file to cut. Add: --pipepart FILE")
    for option in TABLE_OPTIONS:
        if option in options and "--csv" not in options:
            raise UsageError(f"{option} describes a table. Give one with --csv FILE")


async def _read_rows(call: Call, options: Options) -> Values:
    words = options.words
    _check_words_after_a_line(words)
    _check_needed_options(options)
    end = next((i for i, word in enumerate(words) if word in LIST_MARKS), len(words))
    if end < len(words) or "--csv" in options:
        _check_one_source(options, words[:end], has_lists=end < len(words))
        if "--csv" in options:
            return await _from_table(call, options)
        return await _from_lists(call, options, words[:end], words[end:])
    sources = []
    if "--" in words:
        end = words.index("--")
        words, values = words[:end], words[end + 1 :]
        is_whole_line = len(words) == 1 and SIMPLE.search(words[0])
        if "--" in values and not is_whole_line:  # The first may be the command's own.
            raise UsageError(
                "there is a second --. Put the whole command in quotes, with {} where "
                "the value goes"
            )
    else:
        _check_stdin_is_meant(options)
        values, digest = await from_stdin(call, "-0" in options)
        sources.append(digest)
    check_count(len(values), "these values")
    values = await _without_copies(call, values)
    fields = _group_fields(options, words, has_lists=False)
    command = join_words(words, fields)
    if fields.columns:
        command = await _checked_command(call, words, fields, ())
    elif re.search(r"(?<!\S)\{[1-9][./]*\}", " ".join(words)):
        call.err("{1} is a placeholder only with ::: or --csv. Here, write {}")
    return Values(command, fields, [(value,) for value in values], sources)


async def _without_copies(call: Call, values: list[str]) -> list[str]:
    """Leave out what `find` has found in workspaces, unless a task names its own."""
    kept = [v for v in values if ".leoronic-" not in v or not _IN_WORKSPACE.search(v)]
    if len(kept) == len(values) or not call.caller.can_ask:
        return values
    if await call.caller.has_variable("LEORONIC_RUN"):
        return values
    skipped = counted(len(values) - len(kept), "value")
    call.err(f"skipping {skipped} in .leoronic-*, the temporary folders of tasks")
    return kept


def _check_words_after_a_line(words: Row) -> None:
    """Refuse a line for bash that is followed by anything but its values."""
    first, second = [*words, "--"][:2]
    has_placeholder = SIMPLE.search(first) or KEYED.search(first)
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
        if not SIMPLE.search(following) and not KEYED.search(following):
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


async def _from_lists(call: Call, options: Options, words: Row, rest: Row) -> Values:
    """Read ::: lists. Every list multiplies the rows, but :::+ pairs with the last."""
    factors: list[list[Row]] = []
    sources = []
    starts = [index for index, word in enumerate(rest) if word in LIST_MARKS]
    for start, end in zip(starts, [*starts[1:], len(rest)]):
        mark = rest[start]
        items = rest[start + 1 : end]
        lists = [items]
        if mark.startswith("::::"):
            read = [await _from_file(call, path, "-0" in options) for path in items]
            lists = [values for values, _ in read]
            sources += [digest for _, digest in read]
        if not items or not all(lists):
            raise UsageError(f"there are no values after {mark}")
        for values in lists:
            _add_factor(factors, values, is_paired=mark.endswith("+"))
    check_count(reduce(mul, map(len, factors)), "these lists")
    fields = Fields(sum(len(factor[0]) for factor in factors))
    if fields.columns == 1:
        fields = _group_fields(options, words, has_lists=True)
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


async def _from_table(call: Call, options: Options) -> Values:
    from commands.submit import csv_table  # Few nodes ever need it.

    words = options.words
    path = options.get("--csv")
    keys = {key for word in words for key in KEYED.findall(word)}
    wanted = csv_table.TableSpec(keys, _separator(options), _has_header(options))
    data = await _read_file(call, path)
    read, digest = await _decode(
        call, quoted(path), data, lambda warn: csv_table.read_table(data, wanted, warn)
    )
    names = unusual_names(" ".join(words), read.columns) if read.has_header else {}
    fields = Fields(len(read.columns), {**names, **read.names})
    command = await _checked_command(call, words, fields, read.columns)
    if not read.rows:
        raise UsageError(f"{quoted(path)} has a header, but no rows of values")
    check_count(len(read.rows), quoted(path))
    return Values(command, fields, read.rows, [digest])


def _separator(options: Options) -> str:
    if "--separator" not in options:
        return ""
    word = options.get("--separator")
    from commands.submit.csv_table import SEPARATOR_NAMES

    by_name = {name: each for each, name in SEPARATOR_NAMES.items()}
    separator = {"\\t": "\t", **by_name}.get(word.lower(), word)
    if len(separator) != 1 or separator in '"\r\n ':
        remedy = "Write tab, none, or one character that is not a blank or a quote"
        raise invalid_argument("--separator", word, remedy)
    return separator


def _has_header(options: Options) -> bool | None:
    if "--header" in options and "--no-header" in options:
        raise UsageError("give only one of --header and --no-header")
    return False if "--no-header" in options else "--header" in options or None


async def _checked_command(call: Call, words: Row, fields: Fields, columns: Row) -> str:
    """Return the command; refuse it if it has a placeholder that means nothing."""
    command = join_words(words, fields)
    check_command(command)
    for warning in await call.in_thread(check_keys, command, fields, columns):
        call.err(warning)
    return command
