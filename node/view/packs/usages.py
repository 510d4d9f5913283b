"""A *usage*: the programs of a job, under which their pages are remembered. Pure."""

from __future__ import annotations

from typing import Sequence

from records.compat import NamedTuple
from records.record import Record
from records.submitter import ENVIRONMENT, VARIABLES_NAME, split_requirement


class Usage(NamedTuple):
    """The key of a job's remembered pages, and what a first guess needs."""

    key: str
    programs: Sequence[str]  # names and paths
    variables: str  # the digest of the caller's, or ''


def usage_of(record: Record) -> Usage | None:
    """Return a task's usage. Nested tasks and those of format 4 have none."""
    submitter = record.needs.submitter
    variables = record.needs.file(VARIABLES_NAME)
    if submitter is None or submitter.is_nested or not submitter.usage:
        return None
    required = map(split_requirement, submitter.required)
    programs = [f"{top}/bin/python" for kind, top in required if kind == ENVIRONMENT]
    programs += (name for name, _ in submitter.builds)
    return Usage(submitter.usage, programs, variables.digest if variables else "")
