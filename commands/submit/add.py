"""leoronic_add: add a command to the queue, without waiting for it."""

from __future__ import annotations

from commands.adding.enqueue import add_and_print_ids
from commands.adding.options import Options
from commands.port.call import Call
from commands.submit.notifying import Notification
from commands.submit.steps import announce_left_out, build_single


async def add(call: Call) -> None:
    """leoronic_add [OPTION...] COMMAND...: add a command to the queue; print its id.

    Like leoronic_run, but it does not wait: the results come back on their own,
    even if you log out. The options are those of leoronic_run.
    """
    options = Options(call, "add")
    notification = Notification(call, options)
    built = await build_single(call, options)
    if built is not None:
        announce_left_out(call, built, options.name)
        with notification:
            await notification.arrange(built.tasks, built.tasks[0].label)
            await add_and_print_ids(call, built.tasks)
