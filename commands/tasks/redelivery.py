"""Trying failed deliveries again at once, and looking at the disks of earlier tasks.

A delivery is repeated by clearing its error. Its home then treats it like a new one.
"""

from __future__ import annotations

from typing import Iterable, Sequence

from cluster.disk_waits import PATIENCE_S
from commands.following import lookup
from commands.following.awaited_disks import LOOK_S, waiting_message
from commands.following.task_list import TaskList
from commands.inputs.continued_rows import leads_to_disk
from commands.inputs.input_request import InputRequest
from commands.inputs.job_disks import examine_disks
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import counted
from records.compat import NamedTuple
from records.ended import is_repairable
from records.noted_disks import REACHABLE, UNMOUNTED, Disks, NotedDisk, parse_disk
from records.record import Record


class DiskState(NamedTuple):
    """What is at the mount point of a noted disk now."""

    fault: str = ""
    mounted: NotedDisk | None = None
    has_files: bool = True


class DiskStates:
    """Examines each disk of some tasks once, on the machine that has it."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._known: dict[tuple[str, Disks], list[DiskState]] = {}

    async def of(self, record: Record) -> Iterable[tuple[NotedDisk, DiskState]]:
        """Return a task's disks. Those of a machine that is off show no fault."""
        core = self._call.core
        caller = core.scheduler.caller_of(record)
        node = caller.node_id if caller else record.home.node
        key = "" if node == core.me.node_id else node, record.disks
        if record.disks and key not in self._known:
            self._known[key] = await self._examine(*key)
        return zip(key[1], self._known.get(key, ()))

    async def _examine(self, node: str, disks: Disks) -> list[DiskState]:
        try:
            rows = await remote_work.run_on(self._call, node, examine_disks, disks)
        except remote_work.SiteUnreachable:
            return [DiskState()] * len(disks)
        return [DiskState(f, now and parse_disk(now), has) for f, now, has in rows]

    async def accepted(self, record: Record) -> Disks:
        """Return a task's disks, each replaced by whatever is mounted in its place."""
        return tuple(state.mounted or disk for disk, state in await self.of(record))

    async def absent(self, record: Record) -> dict[NotedDisk, str]:
        """Describe the disks that a task needs, and whose place nothing has taken.

        Files at a former mount point show that the user has moved them there.
        """
        return {
            disk: disk.shown(state.fault)
            for disk, state in await self.of(record)
            if state.fault and disk.use > REACHABLE and state.mounted in (None, disk)
            if not (state.fault == UNMOUNTED and state.has_files)
        }

    async def absence(self, record: Record) -> str:
        """Describe the first of those, if there is one."""
        return next(iter((await self.absent(record)).values()), "")


async def deliver_again(call: Call, keys: Iterable[str]) -> list[Record]:
    """Repeat the failed deliveries of some tasks; return those tasks as they then are.

    This waits only for deliveries to this machine and its ghosts.
    """
    core = call.core
    away = await lookup.load(call, [k for k in keys if k in core.deliveries.away])
    tried = [each.key for each in away if is_repairable(each.delivery_error)]
    for key in tried:
        if key in core.deliveries.away:
            core.queue.set_undelivered(key, "")
            core.turn_by(core.now)
        await call.checkpoint()
    await await_deliveries(call, tried)
    return await lookup.load(call, tried)


async def await_deliveries(call: Call, keys: Sequence[str]) -> None:
    """Wait while results of some tasks are on their way to this machine or a ghost."""
    core = call.core
    for number, key in enumerate(keys):
        while (
            core.deliveries.is_coming(key) and not core.queue.records[key].undelivered
        ):
            call.progress(f"delivering the results of {counted(len(keys) - number)}")
            await call.wait_for_change(core.now + LOOK_S)


async def prepare_to_continue(
    call: Call, earlier: TaskList, request: InputRequest
) -> list[NotedDisk]:
    """Wait for the disks of a map's earlier tasks, and bring their results home.

    Without them, inputs would seem to have changed and results to be missing, and new
    tasks would write beneath a mount point. Returns the absent disks that the map no
    longer uses.
    """
    until = call.core.now + PATIENCE_S
    has_told = False
    is_needed: dict[NotedDisk, bool] = {}
    while earlier:
        absent = await DiskStates(call).absent(earlier[0])
        for disk in absent.keys() - is_needed.keys():
            is_needed[disk] = await remote_work.run_on(
                call, call.ghost, leads_to_disk, (request, disk)
            )
            if not is_needed[disk]:
                call.err(
                    f"{absent[disk]}, but only earlier values or results were on it"
                )
        absence = next((absent[disk] for disk in absent if is_needed[disk]), "")
        if not absence:
            break
        name = earlier[0].label.name
        if call.core.now >= until and not await call.caller.is_at_prompt():
            stays = f"The job {name} stays. Repeat the command when the disk is back"
            raise Refused(f"{absence}. {stays}", nothing_added=True)
        if not has_told:
            has_told = True
            call.err(waiting_message(earlier[0], absence))
        await call.sleep(LOOK_S)
    await deliver_again(call, earlier.keys)
    return [disk for disk in is_needed if not is_needed[disk]]
