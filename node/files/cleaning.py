"""Freeing the space of tasks that were cleaned, on every node.

A comrade sweeps soon after records leave its database, which happens on all comrades
when `leoronic_clean` runs on any. It removes the contents that no remaining record
names. Ghosts have no queue, so it also asks each of its ghosts what that holds, and
tells it which of those only the removed records named. A ghost's other contents stay:
they may belong to tasks that this comrade has not heard of.

The stream verbs of a ghost are:

    idle      answers with `digests` that it does not need itself, and its clock as `at`
    discard   digests, at: removes them, unless they were used again since
"""

from __future__ import annotations

from typing import Callable, Iterable

from net import Fields
from node.futures import spawn
from node.loop import Loop, clock
from node.store import Store
from node.streams import Stream, Streams

DELAY_S = 0.05  # a long clean removes its records in several transactions
REST_FACTOR = 10  # a sweep reads every record, so it may take a tenth of the time
ANSWER_S = 5.0
DISCARD_MAX = 5000  # digests in one request, which must fit a frame


class Sweeper:
    """A comrade's part. `ghosts` returns the node ids of its own ghosts."""

    def __init__(
        self,
        loop: Loop,
        streams: Streams,
        store: Store,
        ghosts: Callable[[], Iterable[str]],
    ) -> None:
        self._loop, self._streams, self._store = loop, streams, store
        self._ghosts = ghosts
        self._released: set[str] = set()  # named by removed records, and not swept yet
        self._is_busy = False
        store.watch_removals(self._on_removed)

    def _on_removed(self, digests: set[str]) -> None:
        self._released |= digests
        if not self._is_busy:
            spawn(self._work())

    async def _work(self) -> None:
        self._is_busy, rest_s = True, DELAY_S
        try:
            while self._released:
                await self._loop.sleep(rest_s)
                released, self._released = self._released, set()
                rest_s = max(DELAY_S, REST_FACTOR * await self._sweep(released))
        finally:
            self._is_busy = False

    async def _sweep(self, released: set[str]) -> float:
        """Sweep this node and its ghosts; return how long the records took to read."""
        store, began = self._store, clock()
        idle = set(store.contents.held)
        answers = {}
        for ghost in list(self._ghosts()):
            answers[ghost] = await self._streams.ask(ghost, "idle", ANSWER_S)
        at_ghosts = {
            d for answer in answers.values() for d in answer.get("digests", ())
        }
        if released.isdisjoint(idle) and released.isdisjoint(at_ghosts):
            return 0.0
        reading_began = clock()
        unnamed = await store.unnamed(idle | (released & at_ghosts))
        unnamed -= store.contents.needed()
        reading_s = clock() - reading_began
        await self._loop.in_thread(store.contents.drop, unnamed & idle, began)
        for ghost, answer in answers.items():
            digests = list((unnamed & released).intersection(answer.get("digests", ())))
            for start in range(0, len(digests), DISCARD_MAX):
                some = digests[start : start + DISCARD_MAX]
                args = {"digests": some, "at": answer["at"]}
                await self._streams.ask(ghost, "discard", ANSWER_S, **args)
        return reading_s


def serve_sweeps(loop: Loop, streams: Streams, store: Store) -> None:
    """Register a ghost's part."""
    contents = store.contents

    async def idle(stream: Stream) -> Fields:
        return {"digests": list(contents.unneeded()), "at": clock()}

    async def discard(stream: Stream, digests: list[str], at: float) -> Fields:
        unneeded = contents.unneeded().intersection(digests)
        await loop.in_thread(contents.drop, unneeded, at)
        return {"ok": True}

    streams.verbs.update(idle=idle, discard=discard)
