"""When a node keeps its machine from sleeping. Pure (D6).

It does so while it has runs, and for LINGER_S after the last. A paused node does not,
because its tasks are frozen. A machine that other people manage is left to them.
"""

from __future__ import annotations

from cluster.owner import NEVER, Owner
from cluster.working.worker import RunKeeper
from records.node_properties import is_managed

LINGER_S = 3.0  # so that a series of short tasks needs only one request


class Wakefulness:
    """Decides whether this machine must stay awake."""

    def __init__(self, executor: RunKeeper, owner: Owner) -> None:
        self._executor = executor
        self._owner = owner
        self._until = -NEVER

    def decide(self) -> bool:
        """Return whether to stay awake now. Call it after every turn."""
        offer = self._executor.offer
        if offer["paused"] or not is_managed(offer["tags"]):
            self._until = -NEVER
        elif self._executor.mine:
            self._until = NEVER
        else:
            self._until = min(self._until, self._owner.now + LINGER_S)
        return not self._owner.is_due(self._until)
