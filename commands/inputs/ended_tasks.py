"""Completing the receipts of tasks that have nothing to deliver.

Their ends are collected for a moment, so that many share one request. One that a stop
or an absent ghost has lost is made up for when its map is continued.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Iterable, cast
from weakref import WeakKeyDictionary

from commands.port import remote_work
from commands.port.call import CallContext
from commands.port.errors import CommandError
from node.futures import Event, spawn
from node.receipts.recording import Ending, ending_of
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core

GATHER_S = 0.2


class EndedTasks:
    """The ends that one comrade has yet to tell their homes."""

    def __init__(self, control: CallContext) -> None:
        self._control = control
        self._waiting: dict[str, list[tuple[str, Ending]]] = {}  # by node
        self._is_sending = False
        self._sent = Event(control.role.loop.timers)

    def add(self, records: Iterable[Record]) -> None:
        """Take in finished tasks of maps."""
        role = self._control.role
        core = cast("Core", role.core)
        for record in records:
            node = core.local_node(record.home.node)
            run_key = record.telling_run()
            if node is None or run_key is None or record.result_manifest().digest:
                continue
            ending = ending_of(record, run_key)
            if record.state is State.DONE or (ending.is_blind and not ending.is_direct):
                node = "" if node == core.me.node_id else node
                self._waiting.setdefault(node, []).append(
                    (record.home.directory, ending)
                )
                role.loop.timers.setdefault(self._start, role.loop.clock() + GATHER_S)

    def _start(self) -> None:
        if self._waiting and not self._is_sending:
            self._is_sending = True
            spawn(self._send())

    async def _send(self) -> None:
        from commands.inputs.continued_rows import record_ends

        try:
            while self._waiting:
                node, tasks = self._waiting.popitem()
                with suppress(CommandError):
                    await remote_work.run_on(self._control, node, record_ends, tasks)
        finally:
            self._is_sending = False
            self._sent.set()

    async def flush(self) -> None:
        """Wait until the receipts of all ends so far are complete."""
        self._start()
        if self._is_sending:
            await self._sent.wait()


_of_comrades: WeakKeyDictionary[CallContext, EndedTasks] = WeakKeyDictionary()


def ended_tasks(control: CallContext) -> EndedTasks:
    """Return a comrade's one EndedTasks."""
    if control not in _of_comrades:
        _of_comrades[control] = EndedTasks(control)
    return _of_comrades[control]
