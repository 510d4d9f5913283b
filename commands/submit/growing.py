"""Adding a map's tasks while its inputs are still being chosen or read.

That takes minutes for a library on an old machine, and the cluster should work
meanwhile. No result is delivered until the last input has been read, so the tasks see
the same files as if they had all been added at once.
"""

from __future__ import annotations

from cluster.scheduling.jobs.halting import is_halted
from commands.adding.enqueue import add_to_queue
from commands.following import lookup
from commands.following.printing import BOTH
from commands.following.task_list import TaskList
from commands.following.unread_outputs import UnreadOutputs
from commands.inputs import report
from commands.port.call import Call
from commands.port.errors import CommandError, Refused
from commands.port.wording import counted
from commands.submit.building import Builder
from commands.submit.notifying import Notification
from records.record import Label, NewTask, Phase, State

START_S, LOOK_S = 10.0, 0.1  # the longest wait for the machines' first tasks


async def add_while_reading(
    call: Call, first: list[NewTask], rest: Builder, notification: Notification
) -> TaskList:
    """Add the first tasks, which have their label, and the rest as they are made."""
    name = Label(first[0].label).name
    total = len(first) + rest.remaining
    remedy = (
        f"Repeat the command to add the rest, or stop them: leoronic_del_task {name}"
    )
    hold = call.core.deliveries.hold(first[0].home, name)
    try:
        call.on_interrupt(f"only the first tasks of {name} were added. {remedy}")
        records = await add_to_queue(
            call, first, wait_for_files=False, is_followed=True
        )
        added = lookup.listing(call, records)
        label = added[0].label
        with UnreadOutputs(call, BOTH) as unread:
            until = call.core.now + START_S
            while rest.remaining:
                await unread.expect(lookup.listing(call, records))
                call.progress(_progress(call, label, len(added), total))
                while call.core.now < until and _are_starting(call, label):
                    await call.sleep(LOOK_S)
                until = 0.0
                try:
                    tasks = await rest.more_tasks()
                    if _was_stopped(call, added):
                        break
                    tasks = [notification.mark(task, label) for task in tasks]
                    records = await add_to_queue(call, tasks, is_continuation=True)
                except CommandError as error:
                    part = f"Only the first {len(added)} of {counted(total)} were added"
                    raise Refused(f"{error.problem}. {part}. {remedy}") from None
                added.add_from(lookup.listing(call, records))
        if len(added) < total:
            raise Refused(f"{name} was deleted while its tasks were being added")
        return added
    finally:
        call.core.deliveries.release(hold)
        call.control.changed.set()


def _are_starting(call: Call, label: str) -> bool:
    """Return whether adding more would only delay some machine's first task.

    It needs this node's time for its programs, and has enough tasks to begin with.
    """
    scheduler = call.core.scheduler
    workers = [worker for worker in scheduler.workers.values() if worker.is_open]
    job = scheduler.jobs.counts.get(label)
    if not job or job.count(State.WAITING) < 2 * sum(each.cores for each in workers):
        return False
    return any(
        all(
            task.runs[key].phase is not Phase.STARTED for key, task in each.runs.items()
        )
        for each in workers
    )


def _progress(call: Call, label: str, added: int, total: int) -> str:
    job = call.core.scheduler.jobs.counts.get(label)
    done = f", {job.count(State.DONE)} done" if job and job.count(State.DONE) else ""
    return f"adding the tasks: {added} of {total}{done}  keep this shell open"


def _was_stopped(call: Call, added: TaskList) -> bool:
    """Return whether the user has deleted the job, as opposed to some of its tasks."""
    newest = call.core.queue.records.get(added.keys[-1])
    if newest is None or newest.state is not State.DELETED or is_halted(newest):
        return False
    return not any(lookup.is_open(call.core, key) for key in reversed(added.keys))


def announce_totals(call: Call, totals: report.Totals, stdin_bytes: int) -> None:
    """Say what all portions of a map send, which is known only after the last."""
    call.err(totals.summary(stdin_bytes))
    call.err(report.copy_note(totals.copies._replace(in_place_bytes=0)))
