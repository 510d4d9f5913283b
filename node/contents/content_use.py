"""Which contents of a store are in use, and so must stay. Any thread may ask.

    needed   what unfinished tasks and undelivered results need; the core says which
    fresh    what was just stored and no record names yet, because its add or its run's
             end is still in progress

Nothing here touches the disk. Only `needed` and `unread` wait, for the event loop.
"""

from __future__ import annotations

import re
from typing import Callable, Collection, Iterable, Mapping

from node.contents.originals import Originals
from node.contents.partial_content import PartialContent
from node.futures import NEVER
from node.loop import clock

FRESH_IDLE_S = 60.0  # with nothing stored for so long, no add is still in progress
FRESH_S_MAX = 6 * 3600.0  # ... nor one that began this long ago
UNSERVED_S = 3600.0  # how long a ghost does not evict results that no node has fetched
QUOTED_DIGEST = re.compile('"([0-9a-f]{64})')  # is found several times as fast
OUTPUT = re.compile(r'"(?:out|err)":\[[0-9]+,"([0-9a-f]{64})')  # in a record's text
RUNS = '"runs":'  # in a record's text, digests after this are what its runs produced


class ContentUse:
    """How each content was last used. `held` and `originals` are the store's."""

    def __init__(self, held: Mapping[str, int], originals: Originals) -> None:
        self._held = held
        self._originals = originals
        self.is_ghosts = False
        # Set by the owner, and called in threads.
        # Of the tasks' inputs, `needed` lists only those that it is asked about.
        self.needed: Callable[[Collection[str]], set[str]] = lambda _: set(held)
        self.may_be_input: Callable[[str], bool] = lambda digest: True  # of a live task
        self.unread: Callable[[], set[str]] = set  # outputs that a command waits for
        self.parts: set[PartialContent] = set()  # being written, under the store's lock
        self.produced: set[str] = set()  # outputs and results
        self.unseen: set[str] = set()  # the outputs among them that nobody has taken
        self.printed: set[str] = set()  # the outputs that a command has printed here
        self._unserved: dict[str, float] = {}  # results that only this ghost has
        self._fresh: dict[str, float] = {}  # when each was stored
        self._stored_at = 0.0  # ... and the latest of these times
        self._used: dict[str, float] = {}  # when each was last stored or named

    def mark_used(self, digest: str, is_fresh: bool = False) -> None:
        """Protect a content from an eviction in progress, or if fresh, from any."""
        self._used[digest] = clock()
        if is_fresh:
            self._fresh[digest] = self._stored_at = clock()

    def release(self, digests: Iterable[str]) -> None:
        """Say that no record is going to name these fresh contents."""
        for digest in digests:
            self._fresh.pop(digest, None)

    def on_served(self, digests: Collection[str]) -> None:
        """Note that another node has taken copies.

        A ghost stores no record of an add or of a delivery, so this is how it learns
        that it no longer has the only copy.
        """
        self.unseen.difference_update(digests)
        if self.is_ghosts:
            for digest in digests:
                self._fresh.pop(digest, None)
                self._unserved.pop(digest, None)

    def on_printed(self, digests: Iterable[str]) -> bool:
        """Let outputs that have reached their reader go first.

        Returns whether any of them is stored here.
        """
        stored = [digest for digest in digests if digest in self._held]
        self.unseen.difference_update(stored)
        self.printed.update(stored)
        return bool(stored)

    def on_named(self, digests: Collection[str]) -> None:
        """Note that a record names contents. A removal under way must spare them."""
        self._used.update(dict.fromkeys(digests, clock()))
        self.release(digests)

    def on_record(self, text: str) -> None:
        """Take note of a stored record: the contents it introduces are no longer fresh.

        A record with runs introduces only what they produced. Its inputs may be fresh
        again, for another add.
        """
        originals = self._originals.sizes
        if not (self._held or originals):
            return
        needs, has_runs, runs = text.partition(RUNS)
        named = QUOTED_DIGEST.findall(runs if has_runs else needs)
        introduced = {d for d in named if d in self._held or d in originals}
        self.on_named(introduced)
        if has_runs and introduced:
            if self.is_ghosts:
                new = introduced - self.produced
                self._unserved.update(dict.fromkeys(new, clock()))
            self.produced.update(introduced)
            outputs = introduced.intersection(OUTPUT.findall(runs))
            self.unseen.update(outputs - self.printed)

    def is_fresh(self, digest: str, idle_s: float = FRESH_IDLE_S) -> bool:
        """Return whether a record may be about to name a content."""
        stored_at = self._fresh.get(digest)
        now = clock()
        if stored_at is None or now > stored_at + FRESH_S_MAX:
            return False
        return bool(self.parts) or now < self._stored_at + idle_s

    def fresh_from_before(self, digests: Iterable[str], at: float) -> list[str]:
        """Return those of some contents that are fresh, and not stored again since."""
        return [digest for digest in digests if self._fresh.get(digest, NEVER) <= at]

    def is_idle(self, digest: str, since: float) -> bool:
        """Return whether a content is not fresh, and was not used since that time."""
        is_in_use = digest in self._used and self._used[digest] >= since
        return not (is_in_use or self.is_fresh(digest))

    def may_evict(self, digest: str) -> bool:
        """Return whether a content is neither fresh nor a ghost's only copy."""
        produced_at = self._unserved.get(digest)
        is_only_copy = produced_at is not None and clock() < produced_at + UNSERVED_S
        return not is_only_copy and not self.is_fresh(digest)

    def unneeded(self, digests: set[str]) -> set[str]:
        """Return those of some contents that neither the core nor a command needs."""
        return digests - self.needed(digests) - self.unread()

    def forget(self, digest: str) -> None:
        """Note that a content is no longer stored."""
        for digests in self.produced, self.unseen, self.printed:
            digests.discard(digest)
        for times in self._used, self._unserved, self._fresh:
            times.pop(digest, None)
