"""What packs and traces need from a node's core; see roles/job_answers.py."""

from __future__ import annotations

from typing import Mapping, Sequence

from records.compat import Protocol
from records.ended import MadeTrace
from records.record import Content, Record


class JobQueries(Protocol):
    """A node's knowledge of jobs, each given by one of its tasks, and its offer."""

    def backlog(self, record: Record) -> float:
        """Return its further tasks for each core here; 0 if nobody needs packs."""

    def has_strangers(self, record: Record) -> bool:
        """Return whether some worker could use its programs only through a view."""

    def is_idle(self) -> bool:
        """Return whether this node runs no task. Any thread may ask."""

    def is_unfinished(self, record: Record) -> bool:
        """Return whether it has tasks left."""

    def may_need(self, digest: str) -> bool:
        """Return whether a content may be an input of an unfinished task."""

    def trace_bytes(self, record: Record) -> float:
        """Return how much its trace may fetch, whatever a grant has said; or 0."""

    def trace_of(self, record: Record, latest: Content | None) -> Content | None:
        """Return its trace, given the latest that was granted or made here."""

    def announce_packs(self, packs: Mapping[str, Sequence[Content]]) -> None:
        """Replace the packs in the offer."""

    def announce_traces(self, traces: Sequence[MadeTrace]) -> None:
        """Add traces to the offer, for a while."""
