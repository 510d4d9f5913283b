"""What one peer lacks, and what has been sent to it. Pure (D6).

An outbox holds keys, not records. A record is encoded when its turn comes, so a burst
of changes is sent once, and a slow peer costs only a bounded set.
"""

from __future__ import annotations

from typing import Dict, Sequence, Union

from cluster.frames import Mark
from records.keys import NUMBER_MAX
from records.record import Content

COMPARE = Mark(0)  # in an outbox: start comparing hashes here
# Outputs that may wait for one peer. A link that cannot keep up must still carry ends
# and facts, so the peer then fetches further outputs itself, until these have gone.
AHEAD_BYTES_MAX = 4 << 20

Entries = Dict[Union[str, Mark], None]  # an ordered set of tasks' keys, and marks


class Outbox:
    """The state of replication on one link."""

    def __init__(self, peer: str, ghost: str) -> None:
        self.peer = peer
        self.ghost = ghost  # its writer; '' for a comrade, which receives every task
        # To be sent.
        self.first: Entries = {}  # these go before membership facts (D2)
        self.rest: Entries = {}
        self.ahead: dict[str, Sequence[Content]] = {}  # outputs that precede a task
        self._ahead_bytes = 0  # all that were added since it was last empty
        self.quiet_until = 0.0  # the peer needs none of them before this time
        self.purged = NUMBER_MAX if ghost else 0  # the changes of Queue.purged it has
        self.differing: set[tuple[int, int]] = set()  # leaves of the hash tree
        # Sent.
        self.sent = 0  # the number of the last frame
        self.sent_at = 0.0
        self.flying: dict[int, list[str]] = {}  # unanswered frames -> their tasks
        self.bulk: list[int] = []  # those of them that were taken from `rest`
        # Received.
        self.owed = 0  # the number of a frame whose GOT has been put off
        self.came: dict[str, None] = {}  # the tasks that a ghost sent since its mark
        self.files: set[str] = set()  # the files named so far for its next mark
        self.asked: list[Mark] = []  # its marks whose files have not arrived yet
        self.root = ""  # the last hash in a heartbeat
        self.differs = 0.0  # heartbeats in a row that showed another root hash
        self.was_equal = False  # a heartbeat has shown the same root hash

    def lacks(self, key: str) -> bool:
        """Return whether the peer may not have the current version of a task."""
        is_flying = any(key in keys for keys in self.flying.values())
        return is_flying or self.holds(key)

    @property
    def backlog(self) -> int:
        """At least the number of the waiting tasks that the peer may lack."""
        return len(self.rest) + sum(len(self.flying[number]) for number in self.bulk)

    def holds(self, entry: str | Mark) -> bool:
        """Return whether a task or a mark is still to be sent."""
        return entry in self.first or entry in self.rest

    def put_ahead(self, key: str, outputs: Sequence[Content]) -> None:
        """Have small outputs precede a task that is still to be sent."""
        if not self.ahead:
            self._ahead_bytes = 0
        if self.holds(key) and self._ahead_bytes < AHEAD_BYTES_MAX:
            self.ahead[key] = outputs
            self._ahead_bytes += sum(output.size for output in outputs)

    def drop(self, entry: str | Mark) -> None:
        """Do not send a task or a mark after all."""
        self.first.pop(entry, None)
        self.rest.pop(entry, None)
        if isinstance(entry, str):
            self.ahead.pop(entry, None)
