"""leoronic_why: explain why a task waits, or how it ended."""

from __future__ import annotations

from commands.following import lookup
from commands.following.lookup import title
from commands.following.reasons import explanation, headline
from commands.port.call import Call


async def why(call: Call) -> None:
    """leoronic_why ID|NAME: explain why a task is waiting, or how it ended.

    For a waiting task, each condition and each node is listed with "ok" or
    "not yet". For a job, each of its tasks is explained.
    """
    _, words = call.parse(1, 1)
    for record in await lookup.select(call, words[0]):
        # Scripts read the id at the start of the first line.
        name = title(record) if call.width else record.shown
        call.line(headline(name, record))
        if name != title(record):
            call.line("  job " + lookup.short_title(record.label.name, record.value))
        for line in explanation(call.core, record):
            call.line("  " + line)
        await call.checkpoint()
