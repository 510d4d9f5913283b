"""What the parts of a core use of the node that owns them. Pure (D6)."""

from __future__ import annotations

from typing import Mapping

from cluster.effects import Effect
from records.compat import Protocol

NEVER = float("inf")  # as a time


class Owner(Protocol):
    """A clock, and a sink for effects. base.py implements it."""

    now: float

    def is_due(self, at: float) -> bool:
        """Return whether a time has come; if it has not, schedule a turn for it."""

    def turn_by(self, at: float) -> None:
        """Schedule the next turn for that time, or earlier."""

    def emit(self, effect: Effect) -> None:
        """Add an effect to those of this turn."""

    def send(self, peer: str, kind: str, fields: Mapping[str, object]) -> None:
        """Send a frame with the effects of this turn."""
