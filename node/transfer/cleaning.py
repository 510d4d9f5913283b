"""Freeing the space of tasks that were cleaned, on every node.

A comrade sweeps soon after records leave its database, which happens on all comrades
when `leoronic_clean` runs on any. It removes the contents that no remaining record
names. Ghosts have no queue, so it also asks each of its ghosts what that holds, and
tells it which of those only the removed records named. A ghost's other contents stay:
they may belong to tasks that this comrade has not heard of. A ghost keeps a task's
outputs until its end is confirmed, so what it still needs is swept again later.

The variables that stay on a node (home_variables.py) go when no record names them.

The stream services of a ghost are:

    idle      answers with the `digests` that it does not need, those that are `needed`,
              the names of its idle `variables`, and its clock as `at`
    discard   digests, at: removes them, unless they were used again since
"""

from __future__ import annotations

from typing import Callable, Iterable

from net import Fields
from node.futures import spawn
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop, clock
from node.store import Store
from node.store.home_variables import HomeVariables

DELAY_S = 0.05  # a clean removes its records in several transactions
LULL_S = 0.5  # after which a long one is taken to be over
REST_FACTOR = 10  # a sweep reads every record, so it may take a tenth of the time
ANSWER_S = 5.0
AGAIN_S = 2.0  # until a ghost is asked again; an end is confirmed within about this
SWEEPS_MAX = 5  # for one content, since a ghost's need for it may not end
DISCARD_MAX = 5000  # digests in one request, which must fit a frame


class Sweeper:
    """Frees the space of cleaned tasks, on behalf of one comrade.

    `ghosts` returns the node ids of that comrade's own ghosts.
    """

    def __init__(
        self,
        loop: Loop,
        streams: Streams,
        store: Store,
        ghosts: Callable[[], Iterable[str]],
    ) -> None:
        self._loop = loop
        self._streams = streams
        self._store = store
        self._ghosts = ghosts
        self._variables = HomeVariables(store.home)
        # The contents that removed records named -> how often they have been swept.
        self._released: dict[str, int] = {}
        self._is_busy = False
        store.watch_removals(self._on_removed)

    def _on_removed(self, digests: set[str]) -> None:
        self._release(dict.fromkeys(digests, 0))

    def _release(self, sweeps: dict[str, int]) -> None:
        self._released.update(sweeps)
        if not self._is_busy:
            spawn(self._work())

    async def _release_later(self, sweeps: dict[str, int]) -> None:
        await self._loop.sleep(AGAIN_S)
        self._release(sweeps)

    async def _work(self) -> None:
        self._is_busy = True
        rest_s = DELAY_S
        try:
            while self._released:
                while await self._has_shrunk_after(rest_s):
                    rest_s = LULL_S
                released = self._released
                self._released = {}
                reading_s = await self._sweep(released)
                reading_s += await self._store.sweep_archive()
                rest_s = max(DELAY_S, REST_FACTOR * reading_s)
        finally:
            self._is_busy = False

    async def _has_shrunk_after(self, seconds: float) -> bool:
        count = self._store.task_count
        await self._loop.sleep(seconds)
        return self._store.task_count < count

    async def _sweep(self, sweeps: dict[str, int]) -> float:
        """Sweep this node and its ghosts; return how long the records took to read."""
        store = self._store
        began = clock()
        released = set(sweeps)
        idle = store.contents.known()
        answers = {}
        for ghost in list(self._ghosts()):
            answers[ghost] = await self._streams.ask(ghost, Service.IDLE, ANSWER_S)
        needed = _listed(answers.values(), "needed")
        at_ghosts = needed | _listed(answers.values(), "digests")
        variables = await self._loop.in_thread(self._variables.idle)
        variables |= _listed(answers.values(), "variables")
        if released.isdisjoint(idle | at_ghosts | variables):
            return 0.0
        reading_began = clock()
        unnamed = await store.unnamed(idle | variables | (released & at_ghosts))
        unnamed -= store.contents.use.needed(unnamed) | store.contents.use.unread()
        reading_s = clock() - reading_began
        await self._loop.in_thread(store.contents.drop, unnamed & idle, began)
        await self._loop.in_thread(self._variables.drop, unnamed)
        for ghost, answer in answers.items():
            digests = list((unnamed & released).intersection(answer.get("digests", ())))
            digests += unnamed.intersection(answer.get("variables", ()))
            for start in range(0, len(digests), DISCARD_MAX):
                some = digests[start : start + DISCARD_MAX]
                args = {"digests": some, "at": answer["at"]}
                await self._streams.ask(ghost, Service.DISCARD, ANSWER_S, **args)
        again = {digest: sweeps[digest] + 1 for digest in unnamed & released & needed}
        again = {digest: n for digest, n in again.items() if n < SWEEPS_MAX}
        if again:
            spawn(self._release_later(again))
        return reading_s


def _listed(answers: Iterable[Fields], field: str) -> set[str]:
    return {digest for answer in answers for digest in answer.get(field, ())}


def serve_sweeps(loop: Loop, streams: Streams, store: Store) -> None:
    """Register a ghost's part."""
    contents = store.contents
    variables = HomeVariables(store.home)

    async def idle(stream: Stream) -> Fields:
        names = list(await loop.in_thread(variables.idle))
        known = contents.known() | await loop.in_thread(store.archive.digests)
        unneeded = known - contents.use.needed(known)
        needed = known - unneeded
        return {
            "digests": list(unneeded),
            "needed": list(needed),
            "variables": names,
            "at": clock(),
        }

    async def discard(stream: Stream, digests: list[str], at: float) -> Fields:
        unneeded = set(digests) - contents.use.needed(digests)
        await loop.in_thread(contents.drop, unneeded & contents.known(), at)
        await loop.in_thread(store.archive.remove, unneeded)
        await loop.in_thread(variables.drop, digests)
        return {"ok": True}

    streams.handlers[Service.IDLE] = idle
    streams.handlers[Service.DISCARD] = discard
