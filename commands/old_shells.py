"""Requests from shells that still have the first release's functions loaded (D19).

Those functions name some verbs differently, and expect the node to read a list of
tasks by itself. This module rewrites such a request into today's. Their two helper
verbs, count_all and top_frame, are beside the verbs that they serve.
"""

from __future__ import annotations

import os

from commands.port.call import Call
from commands.port.caller import ClientGeneration
from commands.port.errors import UsageError
from commands.port.wording import amount, quoted
from node.errors import words

LIST_BYTES_MAX = 128 << 20  # half of what a request may hold
RENAMED = {"add_tasks_str": "add_tasks", "add_tasks_sweep": "add_sweep"}


async def translate(call: Call) -> None:
    """Rewrite a call in place, if it comes from the first release's functions."""
    if call.caller.level is not ClientGeneration.FIRST_RELEASE:
        return
    if call.name == "add_tasks" and len(call.args) == 1 and call.args != ["--help"]:
        call.args = [await _read_list(call, call.args[0])]
    elif call.name == "add_tasks_sweep_text" and call.args:
        text, *fields = call.args
        values = [line.rstrip("\r") for line in text.lstrip("\ufeff").split("\n")]
        if not values[-1]:
            values.pop()
        call.name = "add_sweep"
        call.args = [*fields, "--", *values]
    else:
        call.name = RENAMED.get(call.name, call.name)


async def _read_list(call: Call, name: str) -> str:
    try:
        data = await call.in_thread(_read_start, call.path(name))
    except OSError as error:
        raise UsageError(f"can't read {quoted(name)}: {words(error)}") from None
    if len(data) > LIST_BYTES_MAX:
        limit = amount(LIST_BYTES_MAX)
        raise UsageError(f"{quoted(name)} exceeds the limit of {limit}. Split it")
    if b"\0" in data:
        raise UsageError(f"{quoted(name)} contains a NUL byte. Save it as UTF-8 text")
    return os.fsdecode(data)


def _read_start(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read(min(os.fstat(file.fileno()).st_size, LIST_BYTES_MAX) + 1)
