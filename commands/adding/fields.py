"""Reading one task from its words: options, the seven fields, and perhaps an ID."""

from __future__ import annotations

import os
import re
from functools import lru_cache
from getopt import GetoptError
from typing import Sequence

import conditions
from commands.adding import option_parser
from commands.adding.option_parser import BY_FIELD, Given, with_options
from commands.port.errors import UsageError, invalid_argument, parse_argument
from commands.port.wording import typed
from node import text
from node.patterns import time_limit
from records.keys import is_name
from records.needs import (
    COMMAND_BYTES_MAX,
    CONDITION_BYTES_MAX,
    CONDITIONS_MAX,
    NEEDS_BYTES_MAX,
    NO_NEEDS,
    PATH_BYTES_MAX,
    File,
    Needs,
    encode_needs,
)
from records.record import NewTask

QUOTED_MAX = 500  # characters of a command in advice; a long message would be cut
TASKS_MAX = 1_000_000  # in one call
LINES_PER_TASK_MAX = 3  # on average, with blank lines and comments


def parse_task(words: Sequence[str]) -> NewTask:
    """Read a task. Its FILES have only names, and its conditions still hold ids."""
    options, fields = split_task("add_task", words)
    needs = parse_needs(tuple(fields[:6]), options)
    try:
        return NewTask(fields[6], needs, checked_name("ID", "".join(fields[7:])))
    except UsageError as error:
        raise UsageError(
            f"{error}. FILES and COMMANDS are one quoted word each"
        ) from None


def split_task(verb: str, words: Sequence[str]) -> tuple[Given, Sequence[str]]:
    """Separate a task's options from its 7 or 8 fields."""
    options: Given = ()
    fields = words
    if words and words[0].startswith("--"):  # -5 is a wrong MEMORY, not an option
        try:
            options, fields = option_parser.split(verb, words)
        except GetoptError as error:
            message = f"{error.msg} before MEMORY. See: leoronic_task_format"
            raise UsageError(message) from None
    if 7 <= len(fields) <= 8:
        return options, fields
    problem = f"a task has 7 fields, or 8 with an ID, and you gave {len(fields)}"
    if not fields or re.match(r"[0-9.,]+\s*[A-Za-z]{0,3}(?:$| \d)", fields[0]):
        raise UsageError(
            f'{problem}. Write "" for an empty one, and COMMANDS in quotes'
        )
    limits = (
        f"{o.spelling} {typed(word)} " for o, word in options if "add" in o.takers
    )
    command = " ".join(map(typed, fields))
    command = "".join(limits) + (command if len(command) <= QUOTED_MAX else "'COMMAND'")
    raise UsageError(f"{problem}. Type: leoronic_add {command}")


def checked_name(argument: str, name: str) -> str:
    """Return an id or a job's name if it is valid or empty."""
    if name and not is_name(name):
        remedy = "Use up to 64 letters, digits, dots, dashes or underscores"
        raise invalid_argument(argument, name, f"{remedy}, but not all or last")
    return name


@lru_cache(maxsize=64)
def parse_needs(fields: tuple[str, ...], options: Given) -> Needs:
    """Read the first six fields and the options, which a list's tasks mostly share."""
    memory, cores, storage, concurrency, condition_list, file_list = fields
    needs = NO_NEEDS._replace(conditions=parse_conditions(condition_list))
    sizes = (BY_FIELD[field] for field in ("memory", "cores", "storage"))
    needs = with_options(needs, tuple(zip(sizes, (memory, cores, storage))))
    paths = dict.fromkeys(conditions.split_list(file_list))
    needs = needs._replace(
        concurrency=parse_truth("CONCURRENCY", concurrency),
        files=tuple(File(path, "", 0, 0) for path in paths),
    )
    return with_options(needs, options)


def parse_conditions(condition_list: str) -> tuple[conditions.Condition, ...]:
    """Read conditions that are separated by semicolons."""
    try:
        with time_limit():  # for a regular expression that is slow to compile
            return tuple(conditions.parse(condition_list))
    except conditions.WrongCondition as error:
        raise UsageError(str(error)) from None
    except TimeoutError:
        raise UsageError("CONDITIONS takes too long to read. Shorten it") from None


def parse_truth(name: str, word: str) -> bool:
    """Read a field that is true or false."""
    return parse_argument(name, word, text.parse_bool, "Write true or false")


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
    if len(os.fsencode(command)) > COMMAND_BYTES_MAX:
        raise UsageError(
            f"COMMANDS is too long: the limit is {COMMAND_BYTES_MAX:,} bytes. "
            "Put it into a script, and name that instead"
        )


def check_needs(needs: Needs) -> None:
    """Refuse needs that a record cannot hold."""
    try:
        size = len(encode_needs(needs))
    except ValueError:
        raise UsageError(_too_large(needs)) from None
    if size > NEEDS_BYTES_MAX:
        raise UsageError(
            f"the list of a task's FILES, CONDITIONS and variables is too large: "
            f"{size:,} bytes, and the limit is {NEEDS_BYTES_MAX:,}. Pack the "
            "files into an archive, or use leoronic_add"
        )


def _too_large(needs: Needs) -> str:
    """Say which part of needs a record cannot hold, and what the limit is."""
    variables = needs.workspace.env if needs.workspace else ()
    parts = (
        ("a variable for --env", variables, COMMAND_BYTES_MAX),
        ("one of CONDITIONS", needs.conditions, CONDITION_BYTES_MAX),
        ("--results", [needs.results or ""], PATH_BYTES_MAX),
        ("a name in FILES", [f.name for f in needs.files], PATH_BYTES_MAX),
    )
    for name, texts, most in parts:
        if any(len(os.fsencode(each)) > most for each in texts):
            return f"{name} is too large: the limit is {most:,} bytes"
    if len(needs.conditions) > CONDITIONS_MAX:
        return f"CONDITIONS is too large: the limit is {CONDITIONS_MAX:,}"
    return "a size, or the number of files or variables, is too large"
