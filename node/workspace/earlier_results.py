"""Chains: bringing the results of earlier tasks to the worker of a later one.

A comrade finds them in its queue. A ghost has no queue, so it asks its clairvoyant.
"""

from __future__ import annotations

import json
from typing import Callable, Sequence

from net import Fields
from node.contents.content_store import SMALL_OUTPUT_BYTES
from node.contents.manifest import Source
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.transfer.fetching import Transfers
from records.compat import NamedTuple
from records.record import Record

ANSWER_S = 20.0  # for the clairvoyant; then the run is handed back
CLAIRVOYANT = ""  # in a stream's address


class ResultLocation(NamedTuple):
    """Where the result of one earlier task is."""

    key: str
    run: str
    worker: str
    size: int  # of the manifest
    digest: str
    # An input that was modified within this span of time is newer than the result.
    newer_from_ns: int
    newer_until_ns: int
    # If one of the two tasks was added in a subdirectory of the other: its path.
    earlier_within: str
    later_within: str
    is_borrowed: bool  # its worker was not one of the user's machines
    is_due: bool = False  # it has yet to be delivered


class ChainQueue(NamedTuple):
    """What chains need of a comrade's queue."""

    # Returns the results behind the task with a key, oldest first.
    links: Callable[[str], Sequence[ResultLocation]]
    report_lost: Callable[[str, str], object]  # task and run: it is to run again


class EarlierResults:
    """The earlier results of this node's runs."""

    def __init__(self, streams: Streams, transfers: Transfers) -> None:
        self._streams, self._transfers = streams, transfers
        self._queue: ChainQueue | None = None

    def serve(self, queue: ChainQueue) -> None:
        """On a comrade: use its own queue, and answer its ghosts."""
        self._queue = queue
        self._streams.handlers[Service.CHAIN] = self._serve_links
        self._streams.handlers[Service.CHAIN_LOST] = self._serve_lost

    async def links(self, record: Record) -> Sequence[ResultLocation]:
        """Return the results that a task receives, oldest first. Raises OSError."""
        if self._queue is not None:
            return self._queue.links(record.key)
        stream = self._streams.open(
            CLAIRVOYANT, Service.CHAIN, ANSWER_S, key=record.key
        )
        return [ResultLocation(*row) for row in json.loads(await stream.read_all())]

    async def manifest(self, link: ResultLocation) -> Source:
        """Fetch a result's manifest. If it is lost, its task runs again: OSError."""
        return await self._fetch(link, link.digest, link.size, is_file=False)

    async def large_file(self, link: ResultLocation, digest: str, size: int) -> None:
        """Fetch a large file of a result into the store. Raises OSError."""
        await self._fetch(link, digest, size, is_file=True)

    async def _fetch(
        self, link: ResultLocation, digest: str, size: int, is_file: bool
    ) -> Source:
        found = await self._transfers.find(digest, size, link.worker, is_file)
        if found is not None:
            return found
        # A large content may only have failed to fit here. The core knows who has it.
        if not is_file and size <= SMALL_OUTPUT_BYTES:
            await self._report_lost(link)
        raise OSError("a result of an earlier task could not be fetched")

    async def _report_lost(self, link: ResultLocation) -> None:
        if self._queue is not None:
            self._queue.report_lost(link.key, link.run)
        else:
            names = {"key": link.key, "run": link.run}
            await self._streams.ask(CLAIRVOYANT, Service.CHAIN_LOST, ANSWER_S, **names)

    async def _serve_links(self, stream: Stream, key: str) -> None:
        assert self._queue is not None
        stream.end(json.dumps(list(self._queue.links(key))).encode("ascii"))

    async def _serve_lost(self, stream: Stream, key: str, run: str) -> Fields:
        assert self._queue is not None
        self._queue.report_lost(key, run)
        return {"ok": True}
