"""leoronic_add: add a command to the queue, without waiting for it."""

from __future__ import annotations

from commands.adding.enqueue import add_and_print_ids
from commands.adding.options import Options
from commands.port.call import Call
from commands.submit.steps import build_single


async def add(call: Call) -> None:
    """leoronic_add [OPTION...] COMMAND...: add a command to the queue; print its id.

    Like leoronic_run, but it does not wait: the results come back on their own,
    even if you log out. The options are those of leoronic_run.
    """
    built = await build_single(call, Options(call, "add"))
    if built is not None:
        await add_and_print_ids(call, built.tasks)
