"""Chains: bringing the results of earlier tasks to the worker of a later one.

A comrade finds them in its queue. A ghost has no queue, so it asks its clairvoyant.

All tasks of a map receive the same results, and each step of a chain those of the step
before and one more. So the latest lists are kept, with their manifests and indexes.
"""

from __future__ import annotations

import json
import os
from collections import deque
from typing import Callable, Sequence

from net import Fields
from node.contents.content_store import SMALL_OUTPUT_BYTES
from node.contents.manifest import Entry, Manifest, Source
from node.errors import FileChanged
from node.legacy.loading import load_manifest, result_of_full_view
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Thread, clock
from node.transfer.fetching import Transfers, Wanted
from node.workspace.result_index import EarlierResult, ResultIndex
from records.compat import NamedTuple
from records.record import Record

ANSWER_S = 20.0  # for the clairvoyant; then the run is handed back
NEWS_S, LOOK_S = 5.0, 0.01  # to await the end of an earlier task, and between looks
CLAIRVOYANT = ""  # in a stream's address
KEPT_MAX = 8  # lists of results; more than the jobs that a node runs at once


class ResultLocation(NamedTuple):
    """Where the result of one earlier task is."""

    key: str
    run: str
    worker: str
    size: int  # of the manifest
    digest: str
    newer_from_ns: int  # An input that was modified later is newer than the result.
    # If one of the two tasks was added in a subdirectory of the other: its path.
    earlier_within: str
    later_within: str
    is_untrusted: bool  # its worker was not one of the user's machines
    is_due: bool = False  # it has yet to be delivered
    may_write_outside: bool = False


class ChainQueue(NamedTuple):
    """What chains need of a comrade's queue."""

    # Returns the results behind the task with a key, oldest first.
    links: Callable[[str], Sequence[ResultLocation]]
    is_behind: Callable[[str], bool]  # whether the ends of some have yet to arrive
    report_lost: Callable[[str, str], object]  # task and run: it is to run again


class ReceivedResults(NamedTuple):
    """The results behind some tasks, whose manifests have been read."""

    links: Sequence[ResultLocation]
    directory: str  # that of the tasks which receive them
    results: ResultIndex
    manifests: dict[str, Manifest]  # by digest
    origins: dict[Source, ResultLocation]  # by the source of a manifest
    outside: ResultIndex  # what lies outside that directory, by its path from /
    wrote_outside: set[str]  # the keys of the tasks that have a part in that


class _Answer(NamedTuple):
    """A list of results as a ghost is told it. Its `name` saves telling it again."""

    name: str
    links: Sequence[ResultLocation]


class EarlierResults:
    """The earlier results of this node's runs. Only a comrade has a `queue`."""

    def __init__(
        self, streams: Streams, transfers: Transfers, queue: ChainQueue | None = None
    ) -> None:
        self._streams = streams
        self._transfers = transfers
        self._queue = queue
        self._received: deque[ReceivedResults] = deque(maxlen=KEPT_MAX)
        self._answers: deque[_Answer] = deque(maxlen=KEPT_MAX)  # given or got

    async def links(self, record: Record) -> Sequence[ResultLocation]:
        """Return the results that a task receives, oldest first. Raises OSError."""
        if self._queue is not None:
            return await self._own_links(self._queue, record.key)
        known = dict(self._answers)
        stream = self._streams.open(
            CLAIRVOYANT, Service.CHAIN, ANSWER_S, key=record.key, known=list(known)
        )
        name, rows = json.loads(await stream.read_all())
        if name not in known:
            known[name] = [ResultLocation(*row) for row in rows]
            self._answers.append(_Answer(name, known[name]))
        return known[name]

    async def _own_links(self, queue: ChainQueue, key: str) -> Sequence[ResultLocation]:
        until = clock() + NEWS_S
        while queue.is_behind(key):
            if clock() > until:
                raise OSError("a result of an earlier task is not known here yet")
            await self._streams.loop.sleep(LOOK_S)
        return queue.links(key)

    async def receive(
        self, record: Record, directory: str, thread: Thread, reader_is_untrusted: bool
    ) -> ReceivedResults:
        """Return a task's results with their manifests, which a thread reads.

        Raises OSError or BadManifest. If a manifest is lost, its task runs again.
        """
        links = await self.links(record)
        kept = self._kept(links, directory)
        others = list(self._received)
        if kept is not None:
            return kept
        known: dict[str, Manifest] = {}
        for each in others:
            known.update(each.manifests)
        sources = await self._fetch([e for e in links if e.digest not in known])
        received = await thread.submit(
            _read, links, directory, sources, known, others, reader_is_untrusted
        )
        kept = self._kept(links, directory)  # Another run may have read them by now.
        if kept is None:
            self._received.append(received)
        return kept or received

    def _kept(
        self, links: Sequence[ResultLocation], directory: str
    ) -> ReceivedResults | None:
        same = (r for r in self._received if r.links is links or r.links == links)
        return next((each for each in same if each.directory == directory), None)

    def forget(self) -> None:
        """Let go of the lists that were kept."""
        self._received.clear()
        self._answers.clear()

    async def large_file(self, entry: Entry, node: str) -> None:
        """Fetch a file into the store, from a node if possible. Raises OSError."""
        transfers = self._transfers
        while entry.digest in transfers.changed:
            transfers.changed.remove(entry.digest)
        if await transfers.find(entry.digest, entry.size, node, True) is None:
            if entry.digest in transfers.changed:
                raise FileChanged(entry.digest, entry.path)
            raise OSError(f"{entry.path} could not be fetched")

    async def _fetch(self, links: Sequence[ResultLocation]) -> dict[str, Source]:
        """Return the manifests of some results, by digest."""
        small = [
            Wanted(link.digest, link.size, link.worker, is_file=False)
            for link in links
            if link.size <= SMALL_OUTPUT_BYTES
        ]
        sources: dict[str, Source] = {**await self._transfers.find_small(small)}
        for link in links:
            found: Source | None = sources.get(link.digest)
            # A large one may only fail to fit here. The core knows who has it.
            if link.size > SMALL_OUTPUT_BYTES:
                found = await self._transfers.find(link.digest, link.size, link.worker)
            elif found is None:
                await self._report_lost(link)
            if found is None:
                raise OSError("a result of an earlier task could not be fetched")
            sources[link.digest] = found
        return sources

    async def _report_lost(self, link: ResultLocation) -> None:
        if self._queue is not None:
            self._queue.report_lost(link.key, link.run)
        else:
            names = {"key": link.key, "run": link.run}
            await self._streams.ask(CLAIRVOYANT, Service.CHAIN_LOST, ANSWER_S, **names)

    async def serve_links(self, stream: Stream, key: str, known: list[str]) -> None:
        """On a comrade: serve Service.CHAIN."""
        assert self._queue is not None
        links = await self._own_links(self._queue, key)
        name = next((each.name for each in self._answers if each.links is links), "")
        if not name:
            name = os.urandom(8).hex()
            self._answers.append(_Answer(name, links))
        stream.end(json.dumps([name, [] if name in known else links]).encode("ascii"))

    async def serve_lost(self, stream: Stream, key: str, run: str) -> Fields:
        """On a comrade: serve Service.CHAIN_LOST."""
        assert self._queue is not None
        self._queue.report_lost(key, run)
        return {"ok": True}


def _read(
    links: Sequence[ResultLocation],
    directory: str,
    sources: dict[str, Source],
    known: dict[str, Manifest],
    others: list[ReceivedResults],
    reader_is_untrusted: bool,
) -> ReceivedResults:
    known.update((digest, load_manifest(each)) for digest, each in sources.items())
    manifests = {link.digest: known[link.digest] for link in links}
    results = []
    outside = {}
    for link in links:
        manifest = manifests[link.digest]
        if link.may_write_outside:
            manifest = result_of_full_view(manifest)
        within = link.earlier_within, link.later_within
        is_confined = link.is_untrusted and not reader_is_untrusted
        results.append(
            EarlierResult(manifest, link.newer_from_ns, *within, is_confined)
        )
        if manifest.outside and link.may_write_outside and not manifest.is_confined:
            near, far = _split(manifest.outside_part(), directory)
            if near.entries:
                results.append(EarlierResult(near, link.newer_from_ns))
            if far.entries:
                outside[link.key] = EarlierResult(far)
    return ReceivedResults(
        links,
        directory,
        ResultIndex(results, [each.results for each in others]),
        manifests,
        {manifests[link.digest].source: link for link in links},
        ResultIndex([*outside.values()], [each.outside for each in others]),
        set(outside),
    )


def _split(part: Manifest, directory: str) -> tuple[Manifest, Manifest]:
    """Divide a result for / into one for a later task's directory, and the rest."""
    prefix = directory.strip("/") + "/"
    near = {}
    far = {}
    for path, entry in part.entries.items():
        if part.is_marked and path.startswith(prefix):
            near[path[len(prefix) :]] = entry._replace(path=path[len(prefix) :])
        elif not prefix.startswith(path + "/"):
            far[path] = entry
    return part._replace(entries=near), part._replace(entries=far)
