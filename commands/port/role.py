"""What verbs may use of the process that they run in, a comrade or a ghost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Mapping

from records.compat import Protocol

if TYPE_CHECKING:
    from cluster.base import Node
    from node.config.node_settings import Settings
    from node.links.keyring import Keyring
    from node.links.streams import Streams
    from node.log import LogFile
    from node.loop import Loop
    from node.store import Store
    from node.transfer.fetching import Transfers
    from roles.deliveries import TaskFiles


class Role(Protocol):
    """A running node. comrade.py and ghost.py build these parts."""

    config: Settings
    files: Transfers
    keyring: Keyring
    log: LogFile
    loop: Loop
    store: Store
    streams: Streams
    task_files: TaskFiles

    @property
    def core(self) -> Node:
        """The decisions of this node."""

    def health(self) -> Mapping[str, object]:
        """Return this node's report for leoronic_doctor."""

    def stop(self) -> None:
        """Begin to stop this node."""
