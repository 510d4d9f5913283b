"""The values of a map: after --, in ::: lists, in a CSV file or on standard input."""

from __future__ import annotations

import os
import re
from functools import partial, reduce
from hashlib import sha256
from itertools import product, takewhile
from operator import mul
from typing import Callable, Sequence, TypeVar

from commands.adding.fields import check_command, check_count, check_line_count
from commands.adding.options import Options
from commands.bash.placeholders import (
    SIMPLE,
    VALUE_CHARS_MAX,
    Fields,
    PlaceholderError,
    RowKind,
    Template,
    join_words,
    shown_values,
)
from commands.port import other_tools, remote_work
from commands.port.call import Call
from commands.port.caller import CallerUnable
from commands.port.errors import UsageError, invalid_argument, reading_text
from commands.port.wording import counted, quoted
from commands.submit.braces import (
    KEYED,
    check_keys,
    check_stems,
    unusual_names,
    uses_positions,
)
from node import text
from records.compat import NamedTuple
from records.needs import File

VALUES_BYTES_MAX = 128 << 20
LIST_MARKS = (":::", ":::+", "::::", "::::+")
TABLE_OPTIONS = ("--separator", "--header", "--no-header")
PIECE_OPTIONS = ("--block", "--record-lines", "--record-start", "--header-lines")
POSITIONS_MAX = 99  # {1}, {2} and so on, with --max-args
PROBED_MAX = 100  # values that are looked up on the disk, to settle their line ends
_IN_WORKSPACE = re.compile(r"(?:^|/)\.leoronic-[0-9a-f]{12}(?:/|$)")
_OWN_DASHES = (
    "If that is the command's own, put the whole command in quotes, with {} where the "
    "value goes"
)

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
        return shown_values(self.rows[row], self.is_grouped)


def single(options: Options) -> Values:
    """Return the command of leoronic_run or leoronic_add."""
    return Values(join_words(options.words, None), None, [()])


async def read_values(call: Call, options: Options) -> Values:
    """Return the command and the values of a map."""
    if options.verb == "map":  # A pool writes its own commands.
        words = list(takewhile(lambda w: w not in ("--", *LIST_MARKS), options.words))
        problem = other_tools.about_placeholders(" ".join(words))
        problem = problem or other_tools.about_quoted_syntax(words)
        if problem:
            raise UsageError(problem)
    values = await _read_rows(call, options)
    size = options.number("--max-args")
    if "-I" in options and size > 1:
        raise UsageError(
            f"-I gives a task one value, and not {size}. Leave out -I or -n"
        )
    if "-I" in options:
        values = _without_appending(values)
    if size > 1:
        values = await call.parse_aside(values.command, partial(_grouped, values, size))
    if options.verb == "map" and values.fields and ".}" in values.command:
        await call.in_thread(check_stems, values.command, values.fields, values.rows)
    if "--tag" in options:
        await call.in_thread(_check_tags, values)
    return values


def _without_appending(values: Values) -> Values:
    """With -I, as in xargs, a command without a placeholder does not get the value."""
    if values.fields is None or re.search(values.fields.pattern(), values.command):
        return values
    command = values.command
    if "\n" in command or command.endswith("\\"):  # A comment could not follow it.
        return values._replace(command="# {}\n" + command)
    return values._replace(command=command + " # {}")


def _check_tags(values: Values) -> None:
    if any(len(values.shown(i)) >= VALUE_CHARS_MAX for i in range(len(values.rows))):
        raise UsageError(
            f"--tag takes fewer than {VALUE_CHARS_MAX:,} characters for a task's "
            "values. Give each task fewer or shorter ones"
        )


def _with_our_placeholder(words: Row, mark: str) -> Row:
    """Write {} for the text of -I in the words of a command."""
    if not mark:
        raise invalid_argument("-I", mark, "Write -I {}")
    if mark == "{}":
        return words
    taken = SIMPLE.search(" ".join(words).replace(mark, " "))
    if taken:
        raise UsageError(
            f"{taken[0]} is a placeholder even with -I {quoted(mark)}. "
            "Put the command that needs it as text into a script"
        )
    return [word.replace(mark, "{}") for word in words]


def _end_of_command(options: Options, is_piped: bool) -> int:
    """Return how many words are the command's. It may have a -- of its own."""
    words = options.words
    end = next((i for i, word in enumerate(words) if word in LIST_MARKS), len(words))
    if end < len(words) or "--csv" in options or "--" not in words:
        return end
    at = words.index("--")
    mark = options.get("-I", "{}" if "-a" in options else "")
    has_mark_before = any(mark in word for word in words[:at])
    is_own = mark and any(mark in word for word in words[at:])  # as in rm -- {}
    if has_mark_before and (at == 1 or mark != "{}"):  # A value may contain it.
        is_own = False
    has_list = "-a" in options or (is_piped and options.is_like_xargs)
    if is_own or (has_list and at + 1 == end):
        return next((i for i in range(at + 1, end) if words[i] == "--"), end)
    if "-r" in options and at + 1 == end:  # It would do nothing, without a word.
        raise UsageError(f"no values follow --. {_OWN_DASHES}")
    return at


def _group_fields(options: Options, words: Row, has_lists: bool) -> Fields:
    """Return the placeholders for one list of values."""
    size = options.number("--max-args")
    has_positions = has_lists or uses_positions(" ".join(words), size)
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
    _check_needed_options(options)
    has_other_use = "-i" in options or "-n" in options
    is_piped = call.caller.stdin_kind == "own" and not has_other_use
    end = _end_of_command(options, is_piped)
    words, rest = options.words[:end], options.words[end:]
    if "-I" in options:
        words = list(_with_our_placeholder(words, options.get("-I")))
    _check_words_after_a_line([*words, *rest])
    files = options.all("-a")
    if files and ("--csv" in options or rest[:1] == ["--"]):
        other = "--csv" if "--csv" in options else "--"
        raise UsageError(f"values come from -a and from {other}. Use only one")
    if files[1:] or (files and rest and rest[0] in LIST_MARKS):
        rest = ["::::", *files, *rest]
    has_lists = bool(rest) and rest[0] in LIST_MARKS
    if has_lists or "--csv" in options:
        _check_one_source(options, words, has_lists)
        if "--csv" in options:
            return await _from_table(call, options, words)
        return await _from_lists(call, options, words, rest)
    if rest and is_piped:
        problem = (
            f"standard input is not read, since the values follow --. {_OWN_DASHES}"
        )
        if options.is_like_xargs or not rest[1:] or any(map(SIMPLE.search, rest)):
            raise UsageError(problem)
        call.err(problem)
    values, sources = await _one_list(call, options, words, rest)
    check_count(len(values), "these values")
    values = await _without_copies(call, values)
    fields = _group_fields(options, words, has_lists=False)
    command = join_words(words, fields)
    if fields.columns or (options.verb == "map" and KEYED.search(command)):
        command = await _checked_command(call, words, fields, ())
    return Values(command, fields, [(value,) for value in values], sources)


async def _one_list(
    call: Call, options: Options, words: Row, rest: Row
) -> tuple[list[str], list[str]]:
    """Return the values after --, of -a or on standard input, and their `sources`."""
    if rest:
        is_whole_line = len(words) == 1 and SIMPLE.search(words[0])
        if "--" in rest[1:] and not is_whole_line:  # The first may be the command's.
            raise UsageError(
                "there is a second --. Put the whole command in quotes, with {} where "
                "the value goes"
            )
        return list(rest[1:]), []
    if "-a" in options:
        values, digest = await _from_file(call, options.get("-a"), options)
    else:
        _check_stdin_is_meant(options)
        values, digest = await from_stdin(
            call, "-0" in options, options.get("--encoding")
        )
        _check_delimiter(options, values)
    is_one_line = len(values) == 1 and "-0" not in options
    if "--max-args" in options and is_one_line and " " in values[0]:
        if not await _first_existing(call, values):
            raise UsageError(
                "the list is one line, and a line is one value. To split it at blanks, "
                "pipe it through: xargs -n1. To keep it whole, leave out the count"
            )
    return values, [digest]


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


async def from_stdin(
    call: Call, uses_nul: bool = False, encoding: str = ""
) -> tuple[list[str], str]:
    """Return the values on the caller's standard input, and the input's digest."""
    if not call.caller.can_ask:
        raise call.usage_error("there are no values")
    if call.caller.is_terminal(0):
        call.err("type one value on each line; Ctrl-D ends them")
    data = await call.caller.stdin().read_all(VALUES_BYTES_MAX)
    return await _read_list(call, "standard input", data, uses_nul, encoding)


async def _read_list(
    call: Call, source: str, data: bytes, uses_nul: bool, encoding: str
) -> tuple[list[str], str]:
    read = partial(text.read_values, nul=uses_nul)
    values, digest = await _decode(call, source, data, encoding, read)
    first = values[:PROBED_MAX]
    if b"\r\n" in data and not uses_nul and not any("\r" in each for each in values):
        # Every line of `find -name 'Icon?'` on a disk from a Mac ends in CRLF too.
        name = await _first_existing(call, [value + "\r" for value in first])
        if name:
            raise UsageError(
                f"{source} has Windows line ends, but the name {quoted(name)} exists "
                f"too. {text.ABOUT_RETURNS}"
            )
    return values, digest


async def _first_existing(call: Call, names: Row) -> str:
    request = [call.cwd, names]
    return str(await remote_work.run_on(call, call.ghost, first_existing, request))


def first_existing(
    site: remote_work.WorkSite, request: remote_work.Json
) -> remote_work.Json:
    """A remote function: return the first of some names that exists, or ''."""
    directory, names = request
    found = (name for name in names if os.path.lexists(os.path.join(directory, name)))
    return next(found, "")


async def _decode(
    call: Call, source: str, data: bytes, encoding: str, read: Callable[[bytes, str], T]
) -> tuple[T, str]:
    """Run a reader in a thread; return its result and the digest of its input."""
    check_line_count(data, source)
    with reading_text(source, encoding):
        result = await call.in_thread(read, data, encoding)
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
            read = [await _from_file(call, path, options) for path in items]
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


async def _from_file(call: Call, path: str, options: Options) -> tuple[list[str], str]:
    try:
        data = await _read_file(call, path)
    except CallerUnable as error:
        array = other_tools.find_counterpart("-a", path, other_tools.Topic.SLURM)
        if array is None:
            raise
        raise CallerUnable(f"{error}. For an array, {array.advice_for()}") from None
    encoding = options.get("--encoding")
    read = await _read_list(call, quoted(path), data, "-0" in options, encoding)
    _check_delimiter(options, read[0])
    return read


def _check_delimiter(options: Options, values: Row) -> None:
    """Refuse a -d at which xargs would split a list, although it is a valid size."""
    word = options.get("-d")
    if len(word) == 1 and word.isdigit() and any(word in value for value in values):
        raise UsageError(
            f"-d {word} may be a delimiter, or the disk space in bytes. To split the "
            f"list, pipe it through: tr {word} '\\n'. For the space, write -d {word}B"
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


async def _from_table(call: Call, options: Options, words: Row) -> Values:
    from commands.submit import csv_table  # Few nodes ever need it.

    path = options.get("--csv")
    keys = {key for word in words for key in KEYED.findall(word)}
    wanted = csv_table.TableSpec(keys, _separator(options), _has_header(options))
    data = await _read_file(call, path)
    notes: list[str] = []
    read_table = partial(csv_table.read_table, wanted=wanted, say=notes.append)
    encoding = options.get("--encoding")
    read, digest = await _decode(call, quoted(path), data, encoding, read_table)
    for note in notes:
        call.err(f"{quoted(path)}: {note}")
    names = unusual_names(" ".join(words), read.columns) if read.has_header else {}
    fields = Fields(len(read.columns), {**names, **read.names})
    command = await _checked_command(call, words, fields, read.columns)
    if read.doubt:
        raise UsageError(f"{quoted(path)} {read.doubt}")
    if not read.rows:
        raise UsageError(f"{quoted(path)} has a header, but no rows of values")
    check_count(len(read.rows), quoted(path))
    return Values(command, fields, read.rows, [digest])


def _separator(options: Options) -> str:
    if "--separator" not in options:
        return ""
    word = options.get("--separator")
    from commands.inputs.delimited import SEPARATOR_NAMES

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
    await call.in_thread(check_keys, command, fields, columns)
    return command
