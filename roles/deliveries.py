"""Connects a node's core with its files: what to deliver, where, and how it ended."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Sequence

from node.config.cookie import cookie_places
from node.config.node_settings import Settings
from node.contents.delivery_notes import split_report
from node.contents.protected import Protected
from node.delivery.conflicts import Origin
from node.delivery.delivery import (
    Deliveries,
    DeliveryOutcome,
    DeliveryRequest,
    DeliveryStatus,
)
from node.delivery.destination import DeliverySite
from node.delivery.journal import Journal
from node.delivery.working_directory import Folder
from node.links.streams import Streams
from node.loop import Loop
from node.store import Store
from node.transfer.fetching import Transfers
from node.workspace.earlier_results import ChainQueue, EarlierResults, ResultLocation
from node.workspace.runs import RunFiles
from records.compat import Protocol
from records.ended import CauseKind, classify
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core

JOURNAL_NAME = "delivered.db"


class FilesHost(Protocol):
    """The parts of a comrade or a ghost that its files need."""

    config: Settings
    loop: Loop
    store: Store
    streams: Streams

    @property
    def files(self) -> Transfers:
        """Its transfers of contents."""

    def holders(self, node: str) -> Sequence[str]:
        """Return the nodes that may have a content, this one first."""

    def tell(self, text: str) -> None:
        """Tell the user and the log."""


class TaskFiles:
    """One node's working directory, runs' files and deliveries."""

    _core: Core  # only a comrade has one, and only a comrade starts deliveries

    def __init__(self, owner: FilesHost, node_id: str) -> None:
        config, loop, streams = owner.config, owner.loop, owner.streams
        self._owner, self._node_id = owner, node_id
        protected = Protected(config.program, config.home, cookie_places(config))
        home = DeliverySite(Journal(os.path.join(config.home, JOURNAL_NAME)), protected)
        self.folder = Folder(loop, streams, config.directory, protected)
        self._chains = EarlierResults(streams, owner.files)
        self._last_question: object = None
        self._last_links: list[ResultLocation] = []
        notes, contents = os.path.join(config.home, "runs"), owner.store.contents
        self.runs = RunFiles(loop, config.directory, notes, contents, self._chains)
        self._deliveries = Deliveries(
            node_id, loop, streams, owner.files, contents, home
        )

    def attach(self, core: Core) -> None:
        """On a comrade: supply the core, which has the queue."""
        self._core = core
        self._chains.serve(ChainQueue(self._links, core.on_result_lost))
        self.runs.expects_more = lambda record: core.queue.counts[State.WAITING] > 0

    # --- deliveries -------------------------------------------------------------------

    async def bring(self, record: Record, run_key: str, node: str) -> None:
        """Deliver a run's result to its home on a node, and tell the core."""
        request = self._request(record, run_key, record.home.directory, overwrite=True)
        outcome = await self._deliveries.deliver(node, request)
        notes, _ = split_report(outcome.text)
        if outcome.status is DeliveryStatus.FAILED:
            self._owner.tell(f"{record.shown} was not delivered: {outcome.text}")
        elif notes:
            self._owner.tell(f"{record.shown}: {notes}")
        self._report(record, run_key, outcome)

    async def fetch(self, record: Record, node: str, directory: str) -> DeliveryOutcome:
        """Put a task's result into a directory of a node, and overwrite nothing.

        That completes a failed delivery if the directory is the task's home, or if
        the home no longer exists.
        """
        run_key = record.telling_run() or ""
        request = self._request(record, run_key, directory, overwrite=False)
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
        ghosts = self._core.ghosts.values()
        former = (
            name for ghost in ghosts if ghost.writer == node for name in ghost.former
        )
        is_node = record.home.node == node or record.home.node in former
        return is_node and os.path.normpath(record.home.directory) == directory

    def _request(
        self, record: Record, run_key: str, directory: str, overwrite: bool
    ) -> DeliveryRequest:
        run, workspace = record.runs[run_key], record.needs.workspace
        origin = Origin(
            run=run_key,
            task=record.root,
            task_order=record.order,
            job=record.label,
            after=[result.root for result in self._core.handed_on(record)],
            added_ns=_nanoseconds(record.added),
            succeeded=run.is_good,
            had_everything=workspace is None or not workspace.withheld,
            mirror=workspace is not None and workspace.mirror,
            is_borrowed=run.is_borrowed,
        )
        if workspace is not None and workspace.umask is not None:
            origin = origin._replace(umask=workspace.umask)
        manifest, *large = run.results
        holders = [*self._owner.holders(run.worker), self._node_id]
        return DeliveryRequest(directory, overwrite, manifest, large, holders, origin)

    def _report(self, record: Record, run_key: str, outcome: DeliveryOutcome) -> None:
        from cluster.contents.due_results import Delivery  # A ghost does not load it.

        status = Delivery[outcome.status.name]
        self._core.on_delivery(record.key, run_key, status, outcome.text)

    # --- chains -----------------------------------------------------------------------

    def _links(self, key: str) -> list[ResultLocation]:
        """Return the results that a task receives. Raises OSError if it is unknown."""
        records = self._core.queue.records
        if key not in records:
            raise OSError("the task has been forgotten")
        heir = records[key]
        results = self._core.handed_on(heir)
        question = results, heir.home, heir.added
        if question != self._last_question:  # All tasks of a map ask the same.
            self._last_links = [
                ResultLocation(
                    *(result.key, result.run_key, result.worker),
                    *result.left,
                    *_newer_span(records[result.key], result.run_key, heir),
                    _subdirectory(records[result.key], heir),
                    _subdirectory(heir, records[result.key]),
                    records[result.key].runs[result.run_key].is_borrowed,
                )
                for result in results
            ]
            self._last_question = question
        return self._last_links


def _subdirectory(inner: Record, outer: Record) -> str:
    """Return where one task was added within the directory of another, or ""."""
    above = outer.home.rstrip("/") + "/"
    return inner.home[len(above) :] if inner.home.startswith(above) else ""


def _newer_span(earlier: Record, run_key: str, heir: Record) -> tuple[int, int]:
    """Return between which times an input was modified if it is newer than a result.

    The run's end is by another machine's clock, so it may only narrow that span.
    """
    is_nested = _subdirectory(earlier, heir) or _subdirectory(heir, earlier)
    if earlier.home.directory != heir.home.directory and not is_nested:
        return 0, 0
    ended = earlier.runs[run_key].detail.get("end", heir.added)
    return _nanoseconds(max(earlier.added, ended)), _nanoseconds(heir.added)


def _nanoseconds(seconds: float) -> int:
    return int(seconds * 1e9)
