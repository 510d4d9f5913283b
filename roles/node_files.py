"""Connects a node's core with the files of its runs, its views and its deliveries.

The parts for workspaces, views and deliveries are imported when first needed.
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Sequence

from node import remembered
from node.config.cookie import cookie_places
from node.contents.disk_presence import DiskHold
from node.contents.protected import Protected
from node.delivery.working_directory import WorkingDirectory
from node.futures import spawn
from node.links.services import Service
from node.links.streams import Stream
from node.running.interfaces import GrantedRun, LackRecorder, RunWay
from node.runs.shared_way import SharedWay
from node.view.worker.view_servers import ViewServers
from node.workspace.run_files import RunFiles
from records import submitter
from records.record import Content, Record, State
from records.submitter import DIRECTORY_NAME
from records.ways import Way, way_of

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.frames import Offer
    from cluster.ghostcore import GhostCore
    from node.delivery.delivery import DeliveryOutcome
    from node.runs.direct_way import DirectTimes
    from node.view.directory_index import ParentTask
    from node.view.worker.view_keeper import ViewKeeper
    from node.workspace.reusable_workspaces import ReusableWorkspaces
    from roles.deliveries import FilesHost, ResultDeliveries


class NodeFiles:
    """The owner of one node's working directory, workspaces, views and deliveries."""

    _core: Core  # only a comrade has one, and only a comrade starts deliveries
    ghost_core: GhostCore  # A ghost sets this instead.
    _views: ViewKeeper | None

    def __init__(self, owner: FilesHost, node_id: str, offer: Offer) -> None:
        config = owner.config
        loop = owner.loop
        streams = owner.streams
        self._owner = owner
        self._node_id = node_id
        self._protected = Protected(config.program, config.home, cookie_places(config))
        self.folder = WorkingDirectory(loop, streams, config.directory, self._protected)
        self._reusable: ReusableWorkspaces | None = None
        self._has_queue = False
        self._direct_times: DirectTimes | None = None
        notes = os.path.join(config.home, "runs")
        contents = owner.store.contents
        self.runs = RunFiles(loop, config.directory, notes, contents, self._open_way)
        self.runs.workspaces = config.workspaces
        self.runs.site = offer["site"]
        self.runs.node = offer["lasting_id"]
        self._deliveries: ResultDeliveries | None = None
        streams.handlers[Service.DELIVER] = self._on_deliver
        self._offer = offer
        self._views = None
        self._servers = ViewServers(loop, config, self._on_viewless)
        streams.handlers[Service.VIEW] = lambda stream: self.views().service.serve(
            stream
        )
        streams.handlers[Service.CHUNKS] = self._on_chunks
        contents.eviction.shed_cache = self._shed_cache

    def attach(self, core: Core) -> None:
        """On a comrade: supply the core, which has the queue."""
        self._core = core
        self._has_queue = True
        handlers = self._owner.streams.handlers
        handlers[Service.CHAIN] = lambda stream, key, known: (
            self._workspaces().chains.serve_links(stream, key, known)
        )
        handlers[Service.CHAIN_LOST] = lambda stream, key, run: (
            self._workspaces().chains.serve_lost(stream, key, run)
        )
        self.runs.expects_more = lambda record: core.queue.counts[State.WAITING] > 0
        core.scheduler.traces.on_trace = lambda trace: self._note_cached([trace], True)
        core.scheduler.traces.on_packs = lambda packs: self._note_cached(packs, False)

    # --- workspaces -------------------------------------------------------------------

    def _workspaces(self) -> ReusableWorkspaces:
        if self._reusable is None:
            from node.workspace.earlier_results import ChainQueue, EarlierResults
            from node.workspace.reusable_workspaces import ReusableWorkspaces
            from roles.result_locations import ResultLocator

            queue = None
            if self._has_queue:
                locator = ResultLocator(self._core)
                queue = ChainQueue(
                    locator.locate, locator.is_behind, self._core.on_result_missed
                )
            chains = EarlierResults(self._owner.streams, self._owner.files, queue)
            self._reusable = ReusableWorkspaces(self.runs, chains)
        return self._reusable

    def _open_way(self, runs: Sequence[GrantedRun], recorder: LackRecorder) -> RunWay:
        hold = DiskHold()
        way = self._way_for(runs, recorder, hold)
        key, record = runs[0]
        piece = record.needs.piece
        if piece is not None:
            from node.runs.piped_input import PipedInput

            way = PipedInput(way, self.runs, record, piece, recorder)
        elif record.needs.lacks_input:
            from node.runs.unsent_input import UnsentInput

            way = UnsentInput(way, self.runs.loop, recorder)
        caller = record.needs.submitter
        place = self._offer["lasting_id"], self._offer["site"]
        if record.disks and caller is not None and caller.is_at(*place):
            from node.runs.callers_disks import CallersDisks

            way = CallersDisks(way, runs[0], hold, self.runs)
        return way

    def _way_for(
        self, runs: Sequence[GrantedRun], recorder: LackRecorder, hold: DiskHold
    ) -> RunWay:
        """Return the object that prepares the files of these runs, by their way."""
        key, record = runs[0]
        if not record.needs.has_workspace:
            return SharedWay(self.runs, runs[0])
        if record.runs[key].is_direct:
            from node.runs.direct_way import DirectTimes, DirectWay
            from roles.deliveries import direct_recorder

            times = self._direct_times or DirectTimes(
                self._owner.config.home, self.deliveries().delivered_at
            )
            self._direct_times = times
            recording = partial(direct_recorder, self._owner, record, key, hold)
            return DirectWay(self._workspaces(), times, runs[0], recorder, recording)
        if record.needs.file(DIRECTORY_NAME) is None:
            from node.runs.plain_way import PlainWay

            return PlainWay(self._workspaces(), runs[0], recorder)
        if way_of(record.runs[key].detail) is Way.PLAIN:
            from node.runs.dummy_way import DummyWay

            return DummyWay(self._workspaces(), self.views(), runs[0], recorder)
        from node.runs.view_way import ViewWay

        return ViewWay(self.views(), runs, recorder)

    # --- views ------------------------------------------------------------------------

    def try_views(self) -> None:
        """Start a trial mount of a view. Until it fails, the node offers views."""
        if self._offer["viewless"]:
            self._servers.obstacle.resolve(self._offer["viewless"])
        else:
            if self._servers.tries_in_directory:
                self.runs.trial = self._servers.obstacle
            spawn(self._servers.try_mounting())

    async def has_mounted(self) -> bool:
        """Wait for the trial mount of `try_views`, and return whether it worked."""
        return not await self._servers.obstacle

    def _on_viewless(self, why: str) -> None:
        self._offer["viewless"] = why
        self._owner.loop.log(f"tasks run in plain workspaces: {why}")

    def views(self) -> ViewKeeper:
        """Return this node's views."""
        if self._views is not None:
            return self._views
        from node.receipts.receipt_store import store_at
        from node.view.caller.file_source import SourceSite
        from node.view.caller.kept_versions import KeptVersions
        from node.view.worker.view_keeper import ViewKeeper
        from node.view.worker.view_parts import ViewParts
        from roles.job_answers import ComradeJobAnswers, GhostJobAnswers

        owner = self._owner
        config = self._owner.config
        site = SourceSite(
            owner.store.contents,
            [config.home, config.receipts, *cookie_places(config)],
            KeptVersions(config.home),
            store_at(config.receipts),
            lambda path: self._deliveries.delivered_at(path) if self._deliveries else 0,
        )
        workspaces = self._workspaces()
        queries = (
            ComradeJobAnswers(owner.loop, self._core)
            if self._has_queue
            else GhostJobAnswers(owner.loop, self.ghost_core)
        )
        parts = ViewParts(
            config,
            owner.loop,
            owner.streams,
            owner.files,
            workspaces,
            site,
            lasting_id=self._offer["lasting_id"],
            servers=self._servers,
            queries=queries,
        )
        self._views = ViewKeeper(parts)
        return self._views

    def parent_at(self, root: str) -> ParentTask | None:
        """In a thread: return what tasks added in the view at `root` inherit."""
        return self._views.parent_at(root) if self._views else None

    async def _on_chunks(self, stream: Stream, names: list[str]) -> None:
        await self.views().service.serve_chunks(stream, names)

    def _note_cached(self, contents: Sequence[Content], are_traces: bool) -> None:
        """List some stored contents as packs or traces, so that they are kept."""
        from node.contents.cached_packs import PACK, TRACE, CachedPacks

        owner = self._owner
        digests = [content.digest for content in contents]
        cached_packs = CachedPacks(owner.config.home, owner.store.contents)
        owner.loop.in_thread(cached_packs.note, TRACE if are_traces else PACK, digests)

    def _shed_cache(self, free_bytes: int) -> None:
        from node.view.chunk_cache import ChunkCache

        ChunkCache(self._owner.config.home).trim(free_bytes)

    def drop_caches(self) -> None:
        """Forget what is known about jobs, since no task is running."""
        remembered.forget_all()
        for function in (submitter.lookups_for, submitter.demands_of):
            function.cache_clear()  # Each call has left a Submitter of its own there.
        if self._views is not None:
            self._views.forget_jobs()
            if self._has_queue:  # A ghost's own jobs may be running elsewhere.
                self._views.service.forget()

    def close_views(self) -> None:
        """End this node's views."""
        self._servers.stop()

    # --- deliveries -------------------------------------------------------------------

    def deliveries(self) -> ResultDeliveries:
        """Return this node's deliveries."""
        from roles.deliveries import ResultDeliveries

        if self._deliveries is None:
            self._deliveries = ResultDeliveries(
                self._owner, self._node_id, self._protected, lambda: self._core
            )
        return self._deliveries

    async def fetch(self, record: Record, node: str, directory: str) -> DeliveryOutcome:
        """Put a task's result into a directory of a node, and overwrite nothing."""
        return await self.deliveries().fetch(record, node, directory)

    async def bring_interim(
        self, record: Record, run_key: str, node: str
    ) -> tuple[Sequence[str], DeliveryOutcome] | None:
        """Deliver what a run has written so far; see ResultDeliveries."""
        return await self.deliveries().bring_interim(record, run_key, node)

    async def _on_deliver(self, stream: Stream) -> None:
        await self.deliveries().serve(stream)
