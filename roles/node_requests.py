"""The small requests that any node answers for other nodes, each over a stream."""

from __future__ import annotations

from commands.machines.config import settings_report
from net import Fields
from node.futures import NEVER
from node.kernel import load
from node.links.services import Service, ServiceName
from node.links.streams import Handler, Stream
from node.transfer.serving import piece_of
from records.compat import Protocol
from roles import updating
from sandbox import Sandbox


class RequestHost(updating.UpdateHost, Protocol):
    """The parts of a comrade or a ghost that requests concern."""

    sandbox: Sandbox


class Requests:
    """One node's handlers for the small requests of other nodes."""

    def __init__(self, owner: RequestHost) -> None:
        self._owner = owner
        self._updating = updating.Updating(owner)

    def handlers(self) -> dict[ServiceName, Handler]:
        """Return the handler of each stream service."""
        return {
            Service.CONFIG: self._config,
            Service.DRAIN: self._drain,
            Service.HEALTH: self._health,
            Service.INTERIM: self._interim,
            Service.LIVE: self._live_output,
            Service.LOOK_UP: self._look_up,
            Service.MEMORY: self._memory,
            Service.RELEASE_CALLS: self._updating.on_release_calls,
            Service.RETIRE: self._retire,
            Service.STOP: self._stop,
            Service.TRANSFERS: self._transfers,
            Service.UPDATE: self._updating.on_update,
            Service.USAGE: self._usage,
        }

    async def _config(self, stream: Stream) -> Fields:
        return await self._owner.loop.in_thread(settings_report, self._owner.config)

    async def _drain(self, stream: Stream, is_on: bool) -> Fields:
        self._owner.core.executor.offer["draining"] = bool(is_on)
        return {"ok": True}

    async def _retire(self, stream: Stream) -> Fields:
        return {"is_settled": self._owner.core.retire()}

    async def _stop(self, stream: Stream) -> Fields:
        self._owner.loop.call_soon(self._owner.stop)  # The answer leaves first.
        return {"ok": True}

    async def _health(self, stream: Stream) -> Fields:
        await self._owner.sandbox.disks.refresh()
        await self._owner.store.inspect()
        return {**self._owner.health(), "refused": self._owner.core.refused}

    async def _interim(
        self, stream: Stream, run: str, step: str, words: list[str]
    ) -> Fields:
        from roles import interims  # Only a node with warm workers needs it.

        stream.patience = NEVER
        return await interims.answer(self._owner.sandbox, run, step, words)

    async def _look_up(self, stream: Stream, requirements: list[str]) -> Fields:
        """Say which requirements this machine meets, for tasks that are being added."""
        answers = await self._owner.sandbox.equipment.look_up(requirements)
        self._owner.core.lookups.learn(answers)
        return dict(answers)

    async def _usage(self, stream: Stream) -> Fields:
        owner = self._owner
        sample = await owner.store.disk.submit(load.sample, owner.config.home)
        return sample._asdict()

    async def _memory(self, stream: Stream) -> Fields:
        """Return the bytes that each run uses now, by its key."""
        return dict(self._owner.sandbox.memory_in_use())

    async def _transfers(self, stream: Stream, since: float) -> Fields:
        """List the files that this node has received since a time, or is receiving."""
        recent = [
            d for d in self._owner.files.recent if not d.ended or d.ended >= since
        ]
        return {"transfers": [(d.began, d.ended, d.size, d.source) for d in recent]}

    async def _live_output(
        self, stream: Stream, run: str, which: str, offset: int, is_final: bool = False
    ) -> Fields:
        """Return a piece of a running task's output. `is_final`: for a pipe or file."""
        output = self._owner.sandbox.live_output(run, which)
        piece = await piece_of(output, offset, self._owner.store.disk)
        if piece["body"]:
            await self._owner.sandbox.vouch_for(run)
            if is_final and not self._owner.core.executor.commit_to(run):
                raise KeyError(run)  # as if it had ended
        return piece
