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
from node.futures import NEVER, Event, spawn
from node.receipts.recording import RunEnding, ending_of
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core

GATHER_S, ALL_S = 0.2, 10.0


class EndedTasks:
    """The ends that one comrade has yet to tell their homes."""

    def __init__(self, control: CallContext) -> None:
        self._control = control
        # Each directory has its own requests, so one that hangs holds up no other.
        self._waiting: dict[
            tuple[str, str], list[RunEnding]
        ] = {}  # by node and directory
        self._sending: set[tuple[str, str]] = set()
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
                home = node, record.home.directory
                self._waiting.setdefault(home, []).append(ending)
                role.loop.timers.setdefault(self._start, role.loop.clock() + GATHER_S)

    def _start(self) -> None:
        for home in self._waiting.keys() - self._sending:
            self._sending.add(home)
            spawn(self._send(home))

    async def _send(self, home: tuple[str, str]) -> None:
        from commands.inputs.continued_rows import record_ends

        node, directory = home
        try:
            while home in self._waiting:
                fields = directory, self._waiting.pop(home)
                with suppress(CommandError):
                    await remote_work.run_on(self._control, node, record_ends, fields)
        finally:
            self._sending.remove(home)
            self._sent.set()

    async def flush(self, directory: str = "") -> None:
        """Wait for the receipts of a directory; or for a while, for those of all."""
        clock = self._control.role.loop.clock
        until = NEVER if directory else clock() + ALL_S
        self._start()
        while clock() < until and any(directory in ("", d) for _, d in self._sending):
            await self._sent.wait(until)


_of_comrades: WeakKeyDictionary[CallContext, EndedTasks] = WeakKeyDictionary()


def ended_tasks(control: CallContext) -> EndedTasks:
    """Return a comrade's one EndedTasks."""
    if control not in _of_comrades:
        _of_comrades[control] = EndedTasks(control)
    return _of_comrades[control]
