"""What verbs may use of the process that they run in, a comrade or a ghost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Mapping, Sequence

from records.compat import Protocol

if TYPE_CHECKING:
    from cluster.base import Node
    from net import Mismatch
    from node.config.node_settings import Settings
    from node.delivery.delivery import DeliveryOutcome
    from node.delivery.working_directory import WorkingDirectory
    from node.links.keyring import Keyring
    from node.links.streams import Streams
    from node.log import LogFile
    from node.loop import Loop
    from node.store import Store
    from node.transfer.fetching import Transfers
    from node.view.directory_index import ParentTask
    from records.record import Record
    from sandbox import Sandbox


class FileRequests(Protocol):
    """What verbs may ask of a node's files; see roles/node_files.py."""

    folder: WorkingDirectory

    async def fetch(self, record: Record, node: str, directory: str) -> DeliveryOutcome:
        """Put a task's result into a directory of a node, and overwrite nothing."""

    async def bring_interim(
        self, record: Record, run_key: str, node: str
    ) -> tuple[Sequence[str], DeliveryOutcome] | None:
        """Deliver what a run has written so far; see ResultDeliveries."""

    async def has_mounted(self) -> bool:
        """Wait for the trial mount at the node's start; return whether it worked."""

    def parent_at(self, root: str) -> ParentTask | None:
        """In a thread: return what the run with a `view_root` hands down, if any."""


class Role(Protocol):
    """A running node. comrade.py and ghost.py build these parts."""

    config: Settings
    files: Transfers
    keyring: Keyring
    log: LogFile
    loop: Loop
    sandbox: Sandbox
    store: Store
    streams: Streams

    @property
    def core(self) -> Node:
        """The decisions of this node."""

    @property
    def task_files(self) -> FileRequests:
        """The node's working directory and its deliveries."""

    def health(self) -> Mapping[str, object]:
        """Return this node's report for leoronic_doctor."""

    def failed_dials(self) -> list[str]:
        """Return the addresses where a ghost has sought a comrade, each with why."""

    def mismatches(self) -> Mapping[str, Mismatch]:
        """Return the addresses of the comrades that this node cannot join, and why."""

    def stop(self) -> None:
        """Begin to stop this node."""
