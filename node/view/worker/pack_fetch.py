"""The worker's part in packs: getting those of a job while its view's server starts."""

from __future__ import annotations

from contextlib import suppress
from typing import Mapping, Sequence

from node.contents.cached_packs import PACK, CachedPacks
from node.futures import LoopFuture, spawn
from node.transfer.downloads import Download
from node.view.chunk_cache import ChunkCache
from node.view.entries import whole
from node.view.packs.pack_file import PackedPages, parse_table
from node.view.server import local_programs
from node.view.worker.caller_link import CallerLink
from node.view.worker.view_parts import ViewParts
from node.view.worker.view_process import ViewProcess
from records.checks import DIGEST, flag, sequence, string
from records.record import Content

RECENT_MAX = 6  # packs of other jobs in which pages are sought too
# On demand, a page set costs a whole chunk and a round trip.
LACKING_SHARE = 0.15


class PackFetch:
    """Fetches the packs of one usage for one server.

    Both futures are resolved in the end, even if that fails.
    """

    def __init__(self, parts: ViewParts) -> None:
        self.folders: LoopFuture[Sequence[object]] = LoopFuture()  # to be listed
        self.is_exact = False  # known with `folders`: a view has seen the pages read
        self.done: LoopFuture[None] = LoopFuture()
        self._loop = parts.loop
        self._transfers = parts.transfers
        self._contents = parts.site.contents
        state = parts.config.home
        self._cached_packs = CachedPacks(state, self._contents)
        self._cache = ChunkCache(state)

    async def run(self, usage: object, caller: CallerLink, server: ViewProcess) -> None:
        """Get the packs that are worth it, and tell the server."""
        try:
            cached = await self._loop.in_thread(self._cached_packs.packs)
            recent = cached[:RECENT_MAX]
            tables = {}
            with suppress(KeyError, OSError, ValueError):  # The view can do without.
                tables = await self._ask(usage, caller, cached)
                await self._fetch(tables, recent, caller)
            held = [p.digest for p in tables if p.digest in self._contents.held]
            for digest in {*held, *recent}:
                server.send({"do": "pack", "path": self._contents.path(digest)})
            for pack, table in tables.items():
                if table and pack.digest not in held:
                    server.send({"do": "table"}, table)
            self._loop.in_thread(self._cached_packs.note, PACK, held)
        finally:
            self.folders.resolve(())
            self.done.resolve(None)

    async def _ask(
        self, usage: object, caller: CallerLink, held: Sequence[str]
    ) -> dict[Content, bytes]:
        head, body = await caller.ask({"ask": "packs", "usage": usage, "held": held})
        tables = {}
        for size, digest, length in map(sequence, sequence(head["packs"])):
            tables[Content(whole(size), DIGEST(digest))] = body[: whole(length)]
            body = body[whole(length) :]
        self.is_exact = flag(head["exact"])
        self.folders.resolve(sequence(head["folders"]))
        return tables

    async def _fetch(
        self, tables: Mapping[Content, bytes], recent: Sequence[str], caller: CallerLink
    ) -> None:
        absent = {
            p: t for p, t in tables.items() if p.digest not in self._contents.held
        }
        if not absent:
            return
        packs = await self._loop.in_thread(self._worthwhile, absent, recent)
        if not packs:
            return
        digests = [pack.digest for pack in packs]
        head, _ = await caller.ask({"ask": "sources", "packs": digests})
        for (size, digest), node in zip(packs, map(string, sequence(head["nodes"]))):
            if node:  # That worker may still be receiving it.
                download = Download(digest, size, node, is_spare=False)
                spawn(self._transfers.fetch_directly(download, may_be_relayed=True))
        for size, digest in packs:
            await self._transfers.find(digest, size, caller.node, True)
            self._contents.use.release([digest])

    def _worthwhile(
        self, tables: Mapping[Content, bytes], recent: Sequence[str]
    ) -> list[Content]:
        """In a thread: leave out the packs whose pages are mostly here."""
        here = PackedPages()
        packs = []
        for digest in recent:
            here.add_pack(self._contents.path(digest))
        for pack, table in tables.items():
            lacking = 0
            for file in parse_table(table):
                if local_programs.may_have(file.path, file.size):
                    continue
                for each in file.page_sets:
                    name = f"{file.version}.{each.number}"
                    if each.mask & ~here.mask_of(name) and not self._cache.has(name):
                        lacking += each.size
            if lacking > LACKING_SHARE * pack.size and self._contents.has_spare_room():
                packs.append(pack)
        return packs
