"""Whether a file outside the directory has changed since an earlier task used it.

A line may name its outputs and logs just like its inputs, and on the caller's machine
nothing sees which of them a task writes. So the time of a change decides: one that was
made while no task of the job ran is the user's.
"""

from __future__ import annotations

import glob
import os
from bisect import bisect
from itertools import accumulate
from typing import Iterator, Mapping, Sequence

from commands.inputs.outside_versions import (
    ChangeKind,
    OutsideChange,
    SpelledPaths,
    changed_outside,
)
from commands.port import remote_work
from commands.port.call import Call
from commands.port.wording import listed
from records.record import Phase, Record
from records.ways import Way, way_of

TICK_S = 0.02  # by which the times of files may lag behind the clock
NAMES_SHOWN = 3


class OutsideChanges:
    """Finds the earlier tasks whose files outside the directory have changed.

    Call `note` for every earlier task, then `look`, then `affects` for each task, and
    finally `report`.
    """

    def __init__(self, call: Call, spellings: SpelledPaths) -> None:
        self._call = call
        self._spellings = spellings
        self._distinct = spellings.distinct()
        self._spans: list[tuple[float, float]] = []  # of all runs
        self._ends: list[float] = []  # the latest among the spans before each
        self._last_start = 0.0  # of a successful run
        # By the time of an add, and then by spelling.
        self._changes: dict[int, Mapping[str, Sequence[OutsideChange]]] = {}
        self._shared: dict[int, OutsideChange | None] = {}  # the latest that counts
        self._changed: dict[str, None] = {}
        self._doubtful: dict[str, None] = {}
        self._unchecked: list[str] = []

    def note(self, record: Record) -> None:
        """Take in an earlier task."""
        if not self._distinct:
            return
        self._changes[_listed_us(record)] = {}
        for run in record.runs.values():
            is_living = run.phase in (Phase.GRANTED, Phase.STARTED)
            start = run.detail.get("at", record.added if is_living else 0.0)
            end = run.detail.get("end", float("inf") if is_living else start)
            start = max(start - TICK_S, _listed_us(record) / 1e6)
            self._spans.append((start, end))
            if run.is_good:
                self._last_start = max(self._last_start, start)

    async def look(self, delivered: Sequence[str]) -> None:
        """Ask the caller's machine. The `delivered` paths are the job's own results."""
        if not self._changes:
            return
        call = self._call
        adds = list(self._changes)
        self._spans.sort()
        self._ends = [0.0, *accumulate((end for _, end in self._spans), max)]
        answers, self._unchecked = await remote_work.run_on(
            call, call.ghost, changed_outside, [self._distinct, adds, delivered]
        )
        for add, answer in zip(adds, answers):
            self._changes[add] = {
                spelling: [
                    OutsideChange(path, ChangeKind(fate), at)
                    for path, fate, at in found
                ]
                for spelling, found in answer.items()
            }
            await call.checkpoint()

    def affects(self, record: Record, row: int) -> bool:
        """Return whether a task that has succeeded would now read something else."""
        add = _listed_us(record)
        changes = self._changes.get(add)
        if not changes:
            return False
        if add not in self._shared:
            self._shared[add] = max(
                self._shared_edits(changes),
                key=lambda change: (change.at < add / 1e6, change.at),
                default=None,
            )
        detail = record.runs[record.telling_run() or ""].detail
        start = detail.get("at", 0.0) - TICK_S
        end = detail.get("end", 0.0)
        edits = [*filter(None, [self._shared[add]])]
        for spelling in self._spellings.by_row[row] if self._spellings.by_row else ():
            for change in changes.get(spelling, ()):
                is_output = change.fate is ChangeKind.NEW and _is_named(
                    change, spelling
                )
                if not is_output and self._is_edit(change, start <= change.at <= end):
                    edits.append(change)
        if way_of(detail) is Way.LOCAL:  # It has read what was there at its start.
            edits = [each for each in edits if not add / 1e6 < each.at < start]
        self._changed.update((each.path, None) for each in edits)
        return bool(edits)

    def _shared_edits(
        self, changes: Mapping[str, Sequence[OutsideChange]]
    ) -> Iterator[OutsideChange]:
        shared, in_code, programs, _ = self._spellings
        for spelling in programs:
            yield from changes.get(spelling, ())
        for spelling in (*shared, *in_code):
            for change in changes.get(spelling, ()):
                is_named = _is_named(change, spelling)
                if change.fate is ChangeKind.NEW and not (
                    is_named or spelling in shared
                ):
                    continue  # It is probably the input for a new value.
                # All tasks write to a common log, so the last one has done so too.
                if self._is_edit(change, not is_named or change.at >= self._last_start):
                    yield change

    def _is_edit(self, change: OutsideChange, may_be_output: bool) -> bool:
        """Return whether a change is the user's, and not the job's own."""
        if change.at >= self._ends[bisect(self._spans, (change.at, 0.0))]:
            return True
        if change.fate is ChangeKind.REWRITTEN and may_be_output:
            self._doubtful[change.path] = None
        return change.fate is ChangeKind.REWRITTEN and not may_be_output

    def report(self, has_skipped: bool) -> None:
        """Tell the user why values run again, and what could not be decided."""
        err = self._call.err
        advice = "map again without --resume"
        if self._changed:
            err(
                f"running values again, because {self._shown([*self._changed])} changed"
            )
        if has_skipped and self._doubtful:
            err(
                f"{self._shown([*self._doubtful])} changed while the earlier tasks "
                f"ran. If that was you and not they, {advice}"
            )
        if has_skipped and self._unchecked:
            err(
                f"{self._shown(self._unchecked[:1])} has too many files to compare. "
                f"If you have changed one, {advice}"
            )

    def _shown(self, paths: Sequence[str]) -> str:
        pairs = ((path, os.path.relpath(path, self._call.cwd)) for path in paths)
        names = [full if near.startswith("../../../") else near for full, near in pairs]
        return listed(names, NAMES_SHOWN)


async def outlast_tick(call: Call, record: Record) -> None:
    """After a map: wait until an edit would get a later time than its last run."""
    submitter = record.needs.submitter
    if submitter and (submitter.above or submitter.home or submitter.paths):
        await call.role.loop.sleep(TICK_S)


def _listed_us(record: Record) -> int:
    submitter = record.needs.submitter
    return (submitter and submitter.listed_us) or int(record.added * 1e6)


def _is_named(change: OutsideChange, spelling: str) -> bool:
    """Return whether a spelling is that very file, and not a folder or a pattern."""
    return glob.escape(change.path) == spelling
