"""A *series*: calls without a label that use the same programs of one machine. Pure.

They usually come from make or xargs, and share what the tasks of a job share: timings,
packs and a view's knowledge of the system. Each is still a job of its own for the user.
"""

from __future__ import annotations

from records.record import Record


def series_of(record: Record) -> str:
    """Return what the tasks of a series have in common, or ''."""
    submitter = record.needs.submitter
    if record.label or submitter is None or submitter.is_pool or submitter.is_nested:
        return ""
    return f"{submitter.node} {submitter.usage}" if submitter.usage else ""
