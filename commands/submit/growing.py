"""Adding a map's tasks while its inputs are still being read.

Copying and hashing up to 1 GiB takes many seconds on an old machine, and the cluster
should work meanwhile. No result is delivered until the last input has been read, so the
tasks see the same files as if they had all been added at once.
"""

from __future__ import annotations

from cluster.scheduling.halting import is_halted
from commands.adding.enqueue import add_to_queue
from commands.port.call import Call
from commands.port.errors import CommandError, Refused
from commands.port.wording import counted
from commands.submit.building import Builder
from commands.submit.notifying import Notification
from records.record import UNFINISHED, Label, NewTask, Record, State


async def add_while_reading(
    call: Call, first: list[NewTask], rest: Builder, notification: Notification
) -> list[Record]:
    """Add the first tasks, which have their label, and the rest as they are made."""
    name = Label(first[0].label).name
    total = len(first) + rest.remaining
    remedy = (
        f"Repeat the command to add the rest, or stop them: leoronic_del_task {name}"
    )
    hold = call.core.deliveries.hold(first[0].home, name)
    try:
        call.on_interrupt(f"only the first tasks of {name} were added. {remedy}")
        added = await add_to_queue(call, first, wait_for_files=False, is_followed=True)
        while rest.remaining:
            call.progress(f"reading the input files: {len(added)} of {counted(total)}")
            try:
                tasks = await rest.more_tasks()
                if _was_stopped(call, added):
                    break
                tasks = [notification.mark(task, added[0].label) for task in tasks]
                added += await add_to_queue(
                    call, tasks, wait_for_files=False, is_quiet=True
                )
            except CommandError as error:
                part = f"Only the first {len(added)} of {counted(total)} were added"
                raise Refused(f"{error.problem}. {part}. {remedy}") from None
        if len(added) < total:
            raise Refused(f"{name} was deleted while its tasks were being added")
        return added
    finally:
        call.core.deliveries.release(hold)
        call.control.changed.set()


def _was_stopped(call: Call, added: list[Record]) -> bool:
    """Return whether the user has deleted the job, as opposed to some of its tasks."""
    newest = call.core.queue.records.get(added[-1].key)
    if newest is None or newest.state is not State.DELETED or is_halted(newest):
        return False
    live = call.core.queue.records.live
    return not any(r.key in live and live[r.key].state in UNFINISHED for r in added)
