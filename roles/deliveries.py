"""Connects a node's core with deliveries: what to deliver, where, and how it ended.

A node imports this for its first delivery, so one that only works for others never
does.
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Callable, Sequence

from cluster.contents.due_results import Delivery
from commands.bash import syntax
from commands.bash.mentions import find_mentions
from commands.inputs.recipe import input_names
from commands.inputs.version_sweeps import VersionSweeps
from leoronic.shared.tree import real_path, view_root
from node.config.node_settings import Settings
from node.contents.delivery_notes import DELIVERED, split_report
from node.contents.disk_presence import DiskHold
from node.contents.protected import Protected
from node.delivery.conflicts import Origin
from node.delivery.delivery import (
    Deliveries,
    DeliveryOutcome,
    DeliveryRequest,
    DeliveryStatus,
)
from node.delivery.destination import DeliverySite
from node.delivery.journal import journal_of
from node.futures import NEVER
from node.links.services import Service
from node.links.streams import Streams
from node.loop import Loop
from node.receipts.disk_looks import DiskLooks
from node.receipts.receipt_store import store_at
from node.receipts.recording import Recorder, ending_of
from node.store import Store
from node.transfer.fetching import Transfers
from node.view.caller.kept_versions import KeptVersions
from records.compat import Protocol
from records.ended import CauseKind, classify
from records.needs import Needs
from records.record import Content, Phase, Record, Run
from records.submitter import DIRECTORY_NAME
from records.ways import (
    has_run_whole,
    is_exact,
    may_write_outside,
    obstacle_to_direct,
    removes_at_home,
    way_of,
)

if TYPE_CHECKING:
    from cluster.core import Core
    from commands.port.call import CallContext


class FilesHost(Protocol):
    """The parts of a comrade or a ghost that its files need."""

    config: Settings
    loop: Loop
    store: Store
    streams: Streams

    @property
    def control(self) -> CallContext:
        """The state that all calls of verbs on this node share."""

    @property
    def files(self) -> Transfers:
        """The node's transfers of contents."""

    def holders(self, node: str) -> Sequence[str]:
        """Return the nodes that may have a content, starting with the given one."""

    def tell(self, text: str) -> None:
        """Tell the user and the log."""


class ResultDeliveries:
    """Turns records into requests for Deliveries, and tells the core the outcomes.

    Only a comrade starts deliveries, so `core` is called only there. A ghost only
    serves the requests of its comrade.
    """

    def __init__(
        self,
        owner: FilesHost,
        node_id: str,
        protected: Protected,
        core: Callable[[], Core],
    ) -> None:
        self._owner = owner
        self._node_id = node_id
        self._core = core
        self._journal = journal = journal_of(owner.config.home)
        kept, receipts = (
            KeptVersions(owner.config.home),
            store_at(owner.config.receipts),
        )
        site = DeliverySite(journal, protected, owner.store.contents, kept, receipts)
        self._deliveries = Deliveries(
            node_id, owner.loop, owner.streams, owner.files, owner.store.contents, site
        )
        self._sweeps = VersionSweeps(owner.control)
        self.serve = self._deliveries.serve

    def delivered_at(self, path: str) -> int:
        """In a thread: return when a result was last placed at a path, or 0."""
        row = self._journal.at(path)
        return 0 if row is None else row.time_ns

    async def bring(self, record: Record, run_key: str, node: str) -> None:
        """Deliver a run's result to its home on a node, and tell the core."""
        request = self._request(record, run_key, record.home.directory, overwrite=True)
        named = () if record.needs.ticket else input_names(record.needs)
        request = request._replace(ending=ending_of(record, run_key, named))
        outcome = await self._deliveries.deliver(node, request)
        if outcome.status is DeliveryStatus.BLOCKED:
            if not self._core().deliveries.obstacle_of(record):
                name = record.label.name or record.shown
                self._owner.tell(f"the results of {name} wait: {outcome.text}")
            return self._report(record, run_key, outcome)
        self._sweeps.on_delivery(node)
        notes, _ = split_report(outcome.text)
        if outcome.status is DeliveryStatus.FAILED:
            self._owner.tell(f"{record.shown} was not delivered: {outcome.text}")
        elif notes and outcome.status is DeliveryStatus.DELIVERED:
            self._owner.tell(f"{record.shown}: {notes}")
        self._report(record, run_key, outcome)

    async def bring_interim(
        self, record: Record, run_key: str, node: str
    ) -> tuple[Sequence[str], DeliveryOutcome] | None:
        """Deliver what a run has written so far; return the paths and the outcome.

        If it returns None, nothing has arrived, and the run's final result has them.
        """
        worker = self._owner.holders(record.runs[run_key].worker)[0]
        ask = partial(
            self._owner.streams.ask, worker, Service.INTERIM, NEVER, run=run_key
        )
        captured = await ask(step="capture", words=[])
        if not captured:
            return None
        results = [Content(*x) for x in (captured["manifest"], *captured["large"])]
        outcome = DeliveryOutcome(DeliveryStatus.DELIVERED, DELIVERED)
        if results[0].size:
            request = self._request(
                record, run_key, record.home.directory, overwrite=True, interim=results
            )
            name = f"{run_key} {os.urandom(8).hex()}"
            origin = request.origin._replace(
                run=name,
                key=name,
                succeeded=True,
                may_run_directly=_has_direct_way(record.needs),
            )
            small = bytes.fromhex(captured["small"]) or None
            request = request._replace(origin=origin)
            outcome = await self._deliveries.attempt(node, request, small)
            self._sweeps.on_delivery(node)
        is_delivered = outcome.status is DeliveryStatus.DELIVERED
        digests = [content.digest for content in results]
        # The files stay delivered even if the worker is lost before it is told.
        await ask(step="accept" if is_delivered else "drop", words=digests)
        is_untouched = outcome.status in (DeliveryStatus.VOID, DeliveryStatus.LOST)
        return None if is_untouched else (captured["paths"], outcome)

    async def fetch(self, record: Record, node: str, directory: str) -> DeliveryOutcome:
        """Put a task's result into a directory of a node, and overwrite nothing.

        That completes a failed delivery if the directory is the task's home, or if
        the home no longer exists.
        """
        run_key = record.telling_run() or ""
        request = self._request(record, run_key, directory, overwrite=False)
        if not (record.is_away and self._is_home(record, node, directory)):
            request = request._replace(disks=())
        outcome = await self._deliveries.deliver(node, request)
        if outcome.status is DeliveryStatus.DELIVERED and record.delivery_error:
            if self._is_home(record, node, directory):
                self._report(record, run_key, outcome)
            elif classify(record.delivery_error) is CauseKind.HOME_IS_GONE:
                text = f"its results were fetched to {directory}"
                self._report(
                    record, run_key, DeliveryOutcome(DeliveryStatus.DELIVERED, text)
                )
        return outcome

    def _is_home(self, record: Record, node: str, directory: str) -> bool:
        ghosts = self._core().ghosts.values()
        former = (
            name for ghost in ghosts if ghost.writer == node for name in ghost.former
        )
        is_node = record.home.node == node or record.home.node in former
        return is_node and os.path.normpath(record.home.directory) == directory

    def _origin(self, record: Record, run_key: str) -> Origin:
        run = record.runs[run_key]
        workspace = record.needs.workspace
        submitter = record.needs.submitter
        traces = self._core().scheduler.traces
        is_in_view = way_of(run.detail).has_callers_programs
        has_dummies = is_exact(record.needs) and record.needs.file(DIRECTORY_NAME)
        has_inputs = (
            is_in_view
            or bool(has_dummies)
            or workspace is None
            or not workspace.withheld
        )
        mirror = removes_at_home(record.needs)
        is_barred = mirror and submitter is not None and submitter.reads_unkept_status
        is_pool = submitter is not None and submitter.is_pool
        origin = Origin(
            run=run_key,
            task=record.root,
            key=record.key,
            task_order=record.order,
            job="" if is_pool else record.label,  # A later call may replace a result.
            after=self._core().handed_on(record).roots,
            added_ns=int(record.added * 1e9),
            succeeded=_is_whole(record, run),
            had_everything=has_inputs and "nospace" not in run.detail,
            mirror=mirror and not is_barred,
            is_mirror_barred=is_barred,
            is_repeat=record.setbacks > 0,
            is_untrusted=run.is_untrusted,
            may_write_outside=may_write_outside(run),
            is_exact=is_exact(record.needs),
            may_run_directly=_may_run_directly(record, run_key),
            only_creates=_only_creates(record, run_key),
            is_of_calls=is_pool and is_exact(record.needs),
            line=record.command,
            named=_named_paths(record),
            has_others=traces.has_unfinished(
                submitter.node if submitter else record.home.node
            ),
        )
        if workspace is not None and workspace.umask is not None:
            origin = origin._replace(umask=workspace.umask)
        return origin

    def _request(
        self,
        record: Record,
        run_key: str,
        directory: str,
        overwrite: bool,
        interim: Sequence[Content] = (),
    ) -> DeliveryRequest:
        run = record.runs[run_key]
        origin = self._origin(record, run_key)
        manifest, *large = interim or run.results
        holders = [*self._owner.holders(run.worker), self._node_id]
        index = record.needs.file(DIRECTORY_NAME)
        request = DeliveryRequest(
            directory=directory,
            overwrite=overwrite,
            manifest=manifest,
            large=large,
            job_index=index.digest if index else "",
            holders=holders,
            origin=origin,
            disks=record.disks,
            was_blocked=overwrite and record.awaits_disk,
        )
        if interim or record.brought or view_root(directory):
            return request
        origin = self._with_uses(origin, record, large)
        return request._replace(origin=origin, is_lasting=True)

    def _with_uses(
        self, origin: Origin, record: Record, large: Sequence[Content]
    ) -> Origin:
        """Add whether other tasks still need this task's inputs and large results."""
        core = self._core()
        digests = [content.digest for content in large]
        is_input = core.inputs.is_needed
        inputs = record.needs.files if record.needs.data.is_large else ()
        is_needed = any(is_input(d) or core.unbounded.uses[d] > 1 for d in digests)
        return origin._replace(
            is_large=record.needs.data.is_large,
            spent=[file.digest for file in inputs if not is_input(file.digest)],
            is_needed=is_needed
            or bool(large and record.root in core.chains.ancestors()),
        )

    def _report(self, record: Record, run_key: str, outcome: DeliveryOutcome) -> None:
        status = Delivery[outcome.status.name]
        self._core().on_delivery(record.key, run_key, status, outcome.text)


def direct_recorder(
    owner: FilesHost, record: Record, run_key: str, hold: DiskHold
) -> Recorder:
    """In a thread: return the recorder for a direct run that is about to start."""
    line = syntax.parse(record.needs.typed or record.command)
    found = () if record.needs.ticket else find_mentions(line, {}).paths
    words = (os.path.expanduser(each.path) for each in found if not each.is_pattern)
    ending = ending_of(record, run_key, list(map(os.path.normpath, words)))
    top, store = real_path(record.home.directory), store_at(owner.config.receipts)
    disk = DiskLooks(top, store, lambda path: hold.path_of(path) or path)
    return Recorder(disk, owner.store.contents, ending)


def _may_run_directly(record: Record, run_key: str) -> bool:
    """Return whether a direct run may take the place of one that has ended."""
    needs = record.needs
    run = record.runs[run_key]
    if needs.submitter is None or not needs.submitter.may_repeat or record.brought:
        return False
    is_repeatable = _is_whole(record, run) and "connected" not in run.detail
    return is_repeatable and _has_direct_way(needs)


def _has_direct_way(needs: Needs) -> bool:
    return is_exact(needs) and not obstacle_to_direct(needs)


def _is_whole(record: Record, run: Run) -> bool:
    code, cause = run.detail.get("exit", -1), run.detail.get("cause", "")
    return run.phase is Phase.ENDED and has_run_whole(record.needs, code, cause)


def _only_creates(record: Record, run_key: str) -> bool:
    run = record.runs[run_key]
    if run.is_good or not is_exact(record.needs):
        return False
    cause = classify(run.detail.get("cause", ""))
    return bool(record.value) or cause is CauseKind.LEFT_WRITING


def _named_paths(record: Record) -> list[str]:
    names = [".", *input_names(record.needs)]
    return [os.path.join(record.home.directory, name) for name in names]
