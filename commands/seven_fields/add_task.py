"""The commands that add tasks with all seven fields."""

from __future__ import annotations

import os
from typing import Iterator

import conditions
from commands.adding import fields
from commands.adding.option_help import lists_options
from commands.port import usage as verb_help
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.wording import typed
from commands.seven_fields.batch import Draft, DraftBatch

LIST_BYTES_MAX = 128 << 20  # a million tasks of ordinary length


@lists_options("add_task")
async def add_task(call: Call) -> None:
    """leoronic_add_task [OPTION...] MEMORY CORES STORAGE CONCURRENCY CONDITIONS
    FILES COMMANDS [ID]: add a task with seven fields; print its id.

    The id is also stored in LEORONIC_ID. Any node may run the task, but those that
    have its programs are preferred. Files that it writes stay on that node.

    MEMORY       memory that must be available: bytes, or 64K, 512M, 2G
    CORES        cores that must be free: 1, 2, ...
    STORAGE      disk space that must be free, not counting FILES
    CONCURRENCY  true: may run beside other tasks; false: needs a node to itself
    CONDITIONS   what must hold before it starts, separated by ; ("" for none)
    FILES        files to send to its node, separated by ; ("" for none)
    COMMANDS     what bash runs there, in the node's working directory
    ID           your own id, to refer to the task and to add it only once

    OPTIONS

    leoronic_add_task 1024 1 1024 true "" "" "echo hello world"
    leoronic_add_task 1G 2 1G true "queue:is_first; worker:tag x" a.csv "wc a.csv"
    """
    task = fields.parse_task(call.args)
    await DraftBatch(call).add([Draft(1, task)])
    if task.name and len(task.command.split()) == 1 and call.caller.is_terminal(2):
        both = typed(f"{task.command} {task.name}")
        call.err(f"{task.name} is taken as the ID. If it is an argument, write {both}")


async def task_format(call: Call) -> None:
    """leoronic_task_format: print the fields of a task, examples and all conditions."""
    call.parse(0, 0)
    description = verb_help.parse(add_task).details + "\n"
    await call.print_all([description + "\nConditions:\n"])
    for usage, meaning in conditions.HELP.items():
        call.line("  " + usage)
        call.line("      " + meaning)
    call.line("The prefix is optional for: " + ", ".join(conditions.SHORT_VERBS))


async def add_tasks_from_file(call: Call) -> None:
    """leoronic_add_tasks_from_file [--encoding NAME] FILE: add the tasks of a
    file, all or none.

    Each line holds the arguments of leoronic_add_task, in shell quoting but
    without expansion. # begins a comment, and a backslash continues a line.
    Rows saved from a spreadsheet work too. FILE may be - for standard input.

    --encoding NAME  the encoding of a file that is not UTF-8, such as cp1252
    """
    is_plain = len(call.args) == 1  # Then it is the file, whatever it begins with.
    options, (path,) = ({}, call.args) if is_plain else call.parse(1, 1, "encoding=")
    source = call.caller.stdin() if path == "-" else call.caller.file(path)
    data = await source.read_all(LIST_BYTES_MAX)
    await _add_list(call, data, options.get("encoding", ""))


async def add_tasks_from_str(call: Call) -> None:
    """leoronic_add_tasks_from_str STRING: add the tasks of a string, all or none.

    Each line holds the arguments of leoronic_add_task, as in a file for
    leoronic_add_tasks_from_file.
    """
    if len(call.args) != 1:  # What looks like an option belongs to the first task.
        raise call.usage_error("this takes one text in quotes")
    await _add_list(call, os.fsencode(call.args[0]))


async def _add_list(call: Call, data: bytes, encoding: str = "") -> None:
    from commands.seven_fields import task_files  # Few nodes ever need it.

    fields.check_line_count(data, "the list")
    batch = DraftBatch(call, "line")

    def drafts() -> Iterator[Draft]:
        for number, words in task_files.read_list(data, batch.warn, encoding):
            try:
                yield Draft(number, fields.parse_task(words))
            except UsageError as error:
                raise batch.located(number, error) from None

    await batch.add(drafts())
