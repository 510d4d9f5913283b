"""A running node's part in an update; node/update/ does the rest.

Before it restarts, a node takes no more tasks, and lets its direct runs end, since they
cannot be requeued. It then takes no more calls, and tells waiting calls to attach
again. Ghosts stop first and comrades after them, so that a ghost's runs are
handed back while it still has a clairvoyant, and do not count as lost.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable

import node
from commands.port.role import Role
from net import Fields
from node import update
from node.futures import spawn
from node.links.services import Service
from node.links.streams import Stream
from node.loop import clock
from records.compat import Protocol

if TYPE_CHECKING:
    from commands.control import Control

POLL_S = 0.05
GHOST_S = 2.0  # a ghost waits this long for its calls to end
PASSING_S = 1.0  # orders for other nodes may still have to pass through a comrade
COMRADE_S = 5.0  # and it waits this long for its calls and its ghosts


class UpdateHost(Role, Protocol):
    """The parts of a comrade or a ghost that an update needs."""

    control: Control


class Updating:
    """Serves Service.UPDATE and Service.RELEASE_CALLS."""

    def __init__(self, owner: UpdateHost) -> None:
        self._owner = owner
        self._is_leaving = False
        if update.is_trial():
            owner.core.executor.offer["draining"] = True
        leftovers = update.leftovers(owner.config.home)
        if leftovers:
            owner.loop.in_thread(_clean_up, owner.config.home, leftovers)

    async def on_update(self, stream: Stream, action: str, ticket: str) -> Fields:
        """Carry out one action of node/update/receiving.py."""
        from node.update.receiving import Receiver  # An idle node does without it.

        receiver = Receiver(self._owner.config, self._owner.loop, self._leave)
        answer = await receiver.serve(stream, action, ticket)
        tasks = self._owner.core.executor.direct_tasks() if self._is_leaving else []
        return {**answer, "awaits": tasks[0].shown} if tasks else answer

    async def on_release_calls(self, stream: Stream) -> Fields:
        """Have the waiting calls of a ghost that is about to restart attach again."""
        self._owner.control.release_calls_of(stream.to)
        return {"ok": True}

    def _leave(self) -> None:
        self._is_leaving = True
        self._owner.core.executor.offer["draining"] = True
        spawn(self._stop_when_free())

    async def _stop_when_free(self) -> None:
        owner = self._owner
        while owner.core.executor.direct_tasks():
            await owner.loop.sleep(POLL_S)
        owner.control.leave()
        clients = owner.control.clients
        boxes = owner.core.replicas.boxes
        if owner.control.is_ghosts:
            await owner.streams.ask("", Service.RELEASE_CALLS, GHOST_S)
            await self._wait_while(lambda: bool(clients), GHOST_S)
        else:
            await owner.loop.sleep(PASSING_S)
            await self._wait_while(
                lambda: bool(clients) or any(box.ghost for box in boxes.values()),
                COMRADE_S - PASSING_S,
            )
        owner.stop()

    async def _wait_while(self, is_busy: Callable[[], bool], seconds: float) -> None:
        deadline = clock() + seconds
        await self._owner.loop.sleep(POLL_S)  # The answer to the order leaves first.
        while is_busy() and clock() < deadline:
            await self._owner.loop.sleep(POLL_S)


def _clean_up(home: str, names: list[str]) -> None:
    import subprocess

    command = [*node.command("node.update.leftovers"), home, *names]
    subprocess.run(command, input=b"", capture_output=True)
