"""What a worker does about the other runs of a task. Pure (D6).

A second copy and its original are *rivals*, and not duplicates. The original is stopped
when the copy has succeeded, and the copy when the original has ended.

With --race, a run that fails while its rival may still succeed is handed back, so only
the last one fails. Beside a sealed copy, the original's end always counts. Such a copy
is dropped if it fails, and when output of the original has gone to a pipe or a file.

A direct run cannot be undone, so of two duplicates it is the one that continues.
"""

from __future__ import annotations

from records.ended import DELETED, OUTRUN, Ended
from records.keys import run_order
from records.record import LIVING, Phase, Record, Run, State

SUPERFLUOUS = "the task has already finished"
PRINTED = "output of the first run has gone to a pipe or a file"
DISPLACED = "another task needed its place"
WITHDRAWN = "its node takes no tasks"


def unwanted(record: Record, run_key: str) -> str:
    """Return why a run of this task should stop or not start; '' if it is wanted."""
    if record.deleted or record.cancelled:
        return DELETED
    is_done = record.state is State.DONE and record.telling_run() != run_key
    has_failed = record.state is State.FAILED and not record.given_up
    if is_done or has_failed:
        return SUPERFLUOUS
    run = record.runs[run_key]
    rivals = record.rivals(run_key)
    if not run.original:
        is_outrun = any(each.is_good for each in rivals)
        return OUTRUN if is_outrun and "printed" not in run.detail else ""
    if any(each.phase >= Phase.ENDED for each in rivals):
        return SUPERFLUOUS
    is_printed = any("printed" in r.detail and r.phase in LIVING for r in rivals)
    return PRINTED if is_printed else ""


def ends_unnoticed(record: Record, run_key: str, why: str) -> bool:
    """Return whether a run must be stopped without running any of its handlers."""
    has_lost = any(run.is_sealed and run.is_good for run in record.rivals(run_key))
    return record.runs[run_key].is_sealed or (has_lost and why != DELETED)


def is_dropped(record: Record, end: Ended, why: str) -> bool:
    """Return whether a run is a sealed copy whose end means nothing."""
    run = record.runs.get(end.run)
    if run is None or not run.is_sealed:
        return False
    keeps_files = why == DELETED and record.living() == [end.run]
    keeps_files &= not record.is_reserve(run)
    return bool(end.void or ((end.exit or end.cause) and not keeps_files))


def dropping(end: Ended, why: str) -> dict[str, object]:
    """Return the details of a sealed copy that has failed, or was stopped for `why`."""
    if end.void:
        return {"why": end.void.what, "breach": True, "end": end.end}
    if why:
        return {"why": why, "end": end.end}
    why = f"it failed ({end.cause or f'exit {end.exit}'})"
    return {"why": why, "exit": end.exit, "end": end.end}


def defers(record: Record, run_key: str) -> bool:
    """Return whether a run that has failed leaves the outcome to a rival."""
    if record.deleted and not record.runs[run_key].original:
        return False  # A deleted task keeps the files of its original.
    rivals = record.rivals(run_key) if record.needs.race else ()
    return any(run.phase in (*LIVING, Phase.ENDED) for run in rivals)


def duplicates(record: Record, run_key: str) -> list[str]:
    """Return the other live runs of a task, except rivals and sealed copies."""
    own = (run_key, record.runs[run_key].original)
    runs = record.runs
    others = (key for key in record.living() if key not in own)
    return [k for k in others if runs[k].original != run_key and not runs[k].is_sealed]


def is_duplicate(record: Record, run_key: str) -> bool:
    """Return whether another run has started that takes precedence (D3)."""
    return any(
        record.runs[key].is_direct or run_order(key) < run_order(run_key)
        for key in duplicates(record, run_key)
        if record.runs[key].phase is Phase.STARTED
    )


def must_finish(run: Run, why: str) -> bool:
    """Return whether a run that has begun continues, although it is unwanted."""
    return run.is_direct and why != DELETED


def runs_elsewhere(record: Record, run_key: str) -> bool:
    """Return whether another run of this task has started, or may start first."""
    return any(
        record.runs[key].phase is Phase.STARTED or run_order(key) < run_order(run_key)
        for key in duplicates(record, run_key)
    )
