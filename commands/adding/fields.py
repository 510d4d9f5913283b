"""Reading one task from its words: options, the seven fields, and perhaps an ID."""

from __future__ import annotations

import os
import re
import shlex
from functools import lru_cache, partial
from getopt import GetoptError, getopt
from typing import Sequence, Tuple

import conditions
from commands.port.errors import (
    UsageError,
    invalid_argument,
    parse_argument,
    parse_seconds,
)
from node import text
from node.patterns import time_limit
from node.units import parse_size
from records import encoding
from records.keys import is_name
from records.record import File, Needs, NewTask

OPTIONS = ("keep-names", "timeout=", "retries=", "priority=")
OPTION_WORDS_MAX = 4000  # getopt copies its words for each option that it finds
TASKS_MAX = 1_000_000  # in one call
LINES_PER_TASK_MAX = 3  # on average, with blank lines and comments
CORES_MAX = 100_000
PRIORITY_MAX = 1_000_000

Options = Tuple[Tuple[str, str], ...]  # as getopt returns them


def parse_task(words: Sequence[str]) -> NewTask:
    """Read a task. Its FILES have only names, and its conditions still hold ids."""
    options, fields = split_task(words, OPTIONS)
    needs = parse_needs(tuple(fields[:6]), options)
    return NewTask(fields[6], needs, checked_name("ID", "".join(fields[7:])))


def split_task(
    words: Sequence[str], known: Sequence[str]
) -> tuple[Options, Sequence[str]]:
    """Separate a task's options from its 7 or 8 fields."""
    options: Options = ()
    fields = words
    if words and words[0].startswith("--"):  # -5 is a wrong MEMORY, not an option
        try:
            options, fields = split_options(words, "", known)
        except GetoptError as error:
            message = f"{error.msg} before MEMORY. See: leoronic_task_format"
            raise UsageError(message) from None
    if 7 <= len(fields) <= 8:
        return options, fields
    problem = f"a task has 7 fields, or 8 with an ID, and you gave {len(fields)}"
    if not fields or re.match(r"[0-9.,]+\s*[A-Za-z]{0,3}$", fields[0]):
        raise UsageError(
            f'{problem}. Write "" for an empty one, and COMMANDS in quotes'
        )
    command = " ".join(map(shlex.quote, fields))
    raise UsageError(f"{problem}. Type: leoronic_add {command}")


def split_options(
    words: Sequence[str], short: str, long: Sequence[str]
) -> tuple[Options, list[str]]:
    """Return the leading options and the other words. Raises GetoptError."""
    options, rest = getopt(list(words[:OPTION_WORDS_MAX]), short, list(long))
    if not rest and len(words) > OPTION_WORDS_MAX:
        raise GetoptError("there are too many options")
    return tuple(options), [*rest, *words[OPTION_WORDS_MAX:]]


def checked_name(argument: str, name: str) -> str:
    """Return an id or a job's name if it is valid or empty."""
    if name and not is_name(name):
        remedy = "Use up to 64 letters, digits, dots, dashes or underscores"
        raise invalid_argument(argument, name, f"{remedy}, but not all or last")
    return name


@lru_cache(maxsize=64)
def parse_needs(fields: tuple[str, ...], options: Options) -> Needs:
    """Read the first six fields and the options, which a list's tasks mostly share."""
    memory, cores, storage, concurrency, condition_list, file_list = fields
    given = dict(options)
    try:
        with time_limit():  # for a regular expression that is slow to compile
            parsed_conditions = conditions.parse(condition_list)
    except conditions.WrongCondition as error:
        raise UsageError(str(error)) from None
    except TimeoutError:
        raise UsageError("CONDITIONS takes too long to read. Shorten it") from None
    paths = dict.fromkeys(conditions.split_list(file_list))
    return Needs(
        memory=_size("MEMORY", memory),
        cores=_integer("CORES", cores, 1, CORES_MAX),
        storage=_size("STORAGE", storage),
        concurrency=parse_truth("CONCURRENCY", concurrency),
        conditions=tuple(parsed_conditions),
        files=tuple(File(path, "", 0, 0) for path in paths),
        keep_names="--keep-names" in given,
        timeout=parse_seconds("--timeout", given.get("--timeout", "0")),
        retries=_integer(
            "--retries", given.get("--retries", "0"), 0, encoding.RETRIES_MAX
        ),
        priority=_integer(
            "--priority", given.get("--priority", "0"), -PRIORITY_MAX, PRIORITY_MAX
        ),
    )


def parse_truth(name: str, word: str) -> bool:
    """Read a field that is true or false."""
    return parse_argument(name, word, text.parse_bool, "Write true or false")


def _size(name: str, word: str) -> int:
    remedy = "Write bytes, or 64K, 512M, 2G"
    return parse_argument(name, word, lambda size: parse_size(_whole(size)), remedy)


def _integer(name: str, word: str, low: int, high: int) -> int:
    parser = partial(_parse_int, low=low, high=high)
    remedy = f"Write a whole number from {low} to {high}"
    return parse_argument(name, word, parser, remedy)


def _whole(word: str) -> str:
    # Spreadsheets write 2.0. But 2.000 may mean two thousand, so it is refused.
    return re.sub(r"(?<=\d)[.,]00?$", "", text.plain(word))


def _parse_int(word: str, low: int, high: int) -> int:
    number = int(_whole(word[:100]))
    if not low <= number <= high:
        raise ValueError(word)
    return number


def check_count(count: int, what: str) -> None:
    """Refuse more tasks than one call may add."""
    if count > TASKS_MAX:
        raise UsageError(
            f"{what} would make more than {TASKS_MAX:,} tasks, the limit for one "
            "call. Add them in parts"
        )


def check_line_count(data: bytes, what: str) -> None:
    """Refuse a list with far too many lines, before splitting it fills the memory."""
    lines = max(data.count(b"\n"), data.count(b"\r")) or data.count(b"\0")
    check_count(lines // LINES_PER_TASK_MAX, what)


def check_command(command: str) -> None:
    """Refuse a command that a record cannot hold."""
    if not command.strip():
        raise UsageError("COMMANDS is empty. Write what bash should run")
    if len(os.fsencode(command)) > encoding.COMMAND_BYTES_MAX:
        raise UsageError(
            f"COMMANDS is too long: the limit is {encoding.COMMAND_BYTES_MAX:,} bytes. "
            "Put it into a script, and name that instead"
        )


def check_needs(needs: Needs) -> None:
    """Refuse needs that a record cannot hold."""
    try:
        size = len(encoding.encode_needs(needs))
    except ValueError:
        raise UsageError(_too_large(needs)) from None
    if size > encoding.NEEDS_BYTES_MAX:
        raise UsageError(
            f"the list of a task's FILES, CONDITIONS and variables is too large: "
            f"{size:,} bytes, and the limit is {encoding.NEEDS_BYTES_MAX:,}. Pack the "
            "files into an archive, or use leoronic_add"
        )


def _too_large(needs: Needs) -> str:
    """Say which part of needs a record cannot hold, and what the limit is."""
    variables = needs.workspace.env if needs.workspace else ()
    parts = (
        ("a variable for --env", variables, encoding.COMMAND_BYTES_MAX),
        ("one of CONDITIONS", needs.conditions, encoding.CONDITION_BYTES_MAX),
        ("--results", [needs.results or ""], encoding.PATH_BYTES_MAX),
        ("a name in FILES", [f.name for f in needs.files], encoding.PATH_BYTES_MAX),
    )
    for name, texts, most in parts:
        if any(len(os.fsencode(each)) > most for each in texts):
            return f"{name} is too large: the limit is {most:,} bytes"
    if len(needs.conditions) > encoding.CONDITIONS_MAX:
        return f"CONDITIONS is too large: the limit is {encoding.CONDITIONS_MAX:,}"
    return "a size, or the number of files or variables, is too large"
