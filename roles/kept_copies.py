"""The bound on the copies that no unfinished task needs (D23).

A node looks at its store after the queue or the store has changed. Beyond the bound, it
removes first what is largest and has been unused for longest. A ghost has no queue, so
it asks its clairvoyant, and asks again while it has too much.

Of a manifest, a comrade keeps the outline, which --resume compares. What an earlier
release has stored is left alone, since no delivered file stands for it.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress

from cluster.base import Node
from net import Fields
from node.futures import spawn
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop, clock
from node.state.state_directory import FORMAT_NAME
from node.store import Store
from records.digests import is_in_place
from records.ended import Ended

REST_S, REST_FACTOR = 0.3, 20  # between looks, which may take a twentieth of the time
BUSY_S, BUSY_FACTOR = 3.0, 200  # the same while tasks wait (D24)
BUSY_S_MAX = 20.0
AGAIN_S_MAX = 300.0  # The pause before a look without any news doubles up to this.
ADDING_S = 600.0  # after storing its inputs, an add has made its records by then
RECORDED_S = 1.0  # a run's end is usually on the disk by then, without another write
ANSWER_S = 20.0
ASKED_MAX = 5000  # digests in one request, which must fit a frame


class KeptCopies:
    """Keeps the copies that no unfinished task needs within one node's bound."""

    def __init__(self, loop: Loop, streams: Streams, store: Store, core: Node) -> None:
        self._loop = loop
        self._streams = streams
        self._store = store
        self._core = core
        self._contents = store.contents
        self._seen = core.queue.version, 0
        self._is_busy = False
        self._again_s = REST_S
        self._look_s = 0.0  # how long the last look took, up to 1 s
        self._at_start = set(store.contents.held)
        self._older: set[str] | None = None  # those of them from an earlier release
        self._chunks = 0, 0  # the time of the folder of chunks, and their size
        if not store.contents.use.is_ghosts:
            streams.handlers[Service.SURPLUS] = self._serve

    def follow(self) -> None:
        """Notice changes. This is called in each turn of the loop."""
        state = self._core.queue.version, len(self._contents.held)
        if state != self._seen and self._contents.held and not self._is_busy:
            self._seen = state
            self._again_s = REST_S
            if self._core.are_tasks_waiting:
                self._look_in(
                    REST_S + BUSY_S + min(BUSY_FACTOR * self._look_s, BUSY_S_MAX)
                )
            else:
                self._look_in(REST_S + REST_FACTOR * self._look_s)

    def on_run_ended(self, ended: Ended) -> None:
        """Count a run's contents as copies, if no stored record comes to name them.

        Its task may be requeued, or be cleaned before the end has been written.
        """
        made = [each.digest for each in (ended.out, ended.err, ended.left) if each]
        made += [file.digest for file in ended.large or ()]
        stored = [digest for digest in made if digest in self._contents.held]
        if stored:
            spawn(self._release_unrecorded(stored, clock()))

    async def _release_unrecorded(self, digests: list[str], ended_at: float) -> None:
        use = self._contents.use

        def release(error: str) -> None:
            if not error:  # Otherwise a record may still be on its way to the disk.
                use.release(use.fresh_from_before(digests, ended_at))

        await self._loop.sleep(RECORDED_S)
        if use.fresh_from_before(digests, ended_at):
            self._core.disk.sync(release)

    def _look_in(self, seconds: float) -> None:
        timers = self._loop.timers
        due = self._loop.clock() + seconds
        timers[self._start] = min(timers.get(self._start, due), due)

    def _start(self) -> None:
        self._is_busy = True
        spawn(self._look())

    async def _look(self) -> None:
        is_done = False
        try:
            with suppress(OSError, RuntimeError):  # The disk's watch reports faults.
                is_done = await self._trim()
        finally:
            self._is_busy = False
        if not is_done:  # No change here may show that it is time.
            self._look_in(self._again_s)
            self._again_s = min(2 * self._again_s, AGAIN_S_MAX)

    async def _trim(self) -> bool:
        """Remove copies beyond the bound; return whether no further look is needed."""
        contents = self._contents
        began = self._loop.clock()
        counts_chunks = not self._core.executor.mine
        digests = await self._store.disk.submit(self._candidates, counts_chunks)
        if not digests:
            return True
        asked_at = self._loop.clock()
        surplus = await self._surplus_among(digests)
        self._look_s = min(self._loop.clock() - asked_at, 1.0)
        fresh = {
            digest for digest in surplus if contents.use.is_fresh(digest, ADDING_S)
        }
        counts_chunks &= not self._core.executor.mine
        fits = await self._loop.in_thread(
            self._remove, surplus - fresh, counts_chunks, began
        )
        return fits and not (fresh or contents.use.is_ghosts)

    async def _surplus_among(self, digests: set[str]) -> set[str]:
        own = self._core.surplus_among(digests)
        if not self._contents.use.is_ghosts:
            return own
        asked = sorted(own)
        surplus = set()
        for start in range(0, len(asked), ASKED_MAX):
            some = asked[start : start + ASKED_MAX]
            answer = await self._streams.ask(
                "", Service.SURPLUS, ANSWER_S, digests=some
            )
            surplus.update(answer.get("digests", ()))
        return own & surplus

    async def _serve(self, stream: Stream, digests: list[str]) -> Fields:
        return {"digests": list(self._core.surplus_among(set(digests)))}

    # --- in threads -------------------------------------------------------------------

    def _candidates(self, counts_chunks: bool) -> set[str]:
        """Return the stored contents, if together they exceed the bound."""
        contents = self._contents
        if self._older is None:
            upgraded_at = os.path.getmtime(f"{self._store.home}/{FORMAT_NAME}")
            copies = (digest for digest in self._at_start if not is_in_place(digest))
            self._older = {d for d in copies if contents.last_use(d) < upgraded_at}
            self._at_start = set()
        sizes = contents.held.copy()
        self._older = {d for d in self._older if sizes.pop(d, None) is not None}
        size = sum(sizes.values()) + (self._chunk_bytes() if counts_chunks else 0)
        if size <= contents.kept_bytes_max() or contents.is_frozen():
            return set()
        return set(sizes)

    def _chunk_bytes(self, most: int | None = None) -> int:
        """Return the size of the views' cache, after trimming it to `most`."""
        try:
            changed_ns = os.stat(f"{self._store.home}/views/chunks").st_mtime_ns
        except FileNotFoundError:
            return 0
        counted_ns, size = self._chunks
        if changed_ns != counted_ns or (most is not None and size > most):
            from node.view.chunk_cache import ChunkCache

            self._chunks = changed_ns, ChunkCache(self._store.home).trim(0, most)
        return self._chunks[1]

    def _remove(self, surplus: set[str], counts_chunks: bool, began: float) -> bool:
        """Return whether the rest fits. A copy that was used since `began` stays."""
        contents = self._contents
        now = time.time()
        sizes = {digest: contents.held.get(digest, 0) for digest in surplus}
        bound = contents.kept_bytes_max()
        total = sum(sizes.values())
        if counts_chunks:  # They include programs, which every later job would miss.
            bound -= self._chunk_bytes(max(bound - total, bound // 2))
        if total <= bound:
            return True

        def burden(digest: str) -> tuple[bool, float]:
            size = sizes[digest]
            return size > bound, size * abs(now - contents.last_use(digest))

        for digest in sorted(sizes, key=burden, reverse=True):
            if total <= bound:
                break
            with suppress(OSError):
                contents.drop_to_outline(digest, began)
            total -= 0 if digest in contents.held else sizes[digest]
        return total <= bound
