"""Whether a file outside the directory has changed since an earlier task used it.

A line may name its outputs and logs just like its inputs, and on the caller's machine
or a shared mount nothing sees who writes them. A task's own target that appeared during
its run is its result. Any other change is the user's if it was made while no task of
the job ran. The rest are named, unless they are plainly outputs. Only the times of runs
at home are compared with those of files (D4); a run elsewhere may have been at any time
between its add and the end of its job.
"""

from __future__ import annotations

import glob
import os
from bisect import bisect
from itertools import accumulate, chain
from typing import Collection, Iterator, Mapping, Sequence

from commands.inputs.final_versions import listed_us
from commands.inputs.input_request import ChosenInputs
from commands.inputs.outside_versions import (
    ChangeKind,
    OutsideChange,
    SpelledPaths,
    changed_outside,
)
from commands.port import remote_work
from commands.port.call import Call
from commands.port.wording import listed
from leoronic.shared.file_status import TICK_S
from records.record import LIVING, UNFINISHED, Detail, Record, State
from records.targets import DirectWrite, Sharing
from records.ways import Way, way_of

NAMES_SHOWN = 3
ADDED = ChangeKind.NEW, ChangeKind.LATE


class OutsideChanges:
    """Finds the earlier tasks whose files outside the directory have changed.

    Call `add_rows` for all rows and `note` for every earlier task, then `look`, then
    `edit_for` for each task, and finally `report`.
    """

    def __init__(self, call: Call, rows: Sequence[Sequence[str]]) -> None:
        self._call = call
        self._rows = rows
        self._top = ""
        self._spellings = SpelledPaths()  # of the line, without those by row
        self._by_row: list[Sequence[str]] = []
        self._of_rows: set[str] | None = None  # all of those, once they are needed
        self._named: list[str] = []  # by portion: the files that single tasks name
        self._changed: set[str] = set()  # the spellings in `_changes`
        self._has_shared_change = False
        self._has_ended: dict[int, bool] = {}  # by the time of an add
        self._spans: list[tuple[float, float]] = []  # of the runs at home
        self._ends: list[float] = []  # the latest among the spans before each
        self._last_start = 0.0  # of a successful run at home
        self._has_run_elsewhere = False
        self._file_stems: set[str] = set()  # of the files that single tasks name
        self._value_stems: set[str] = set()
        # By the time of an add, and then by spelling.
        self._changes: dict[int, Mapping[str, Sequence[OutsideChange]]] = {}
        self._shared: dict[int, OutsideChange | None] = {}  # the latest that counts
        self.created: set[str] = set()  # directly, each by the one task that names it
        # The other direct writes, each with whether it is surely a result.
        self.written: dict[str, bool] = {}
        self._doubtful: dict[str, None] = {}
        self._new_for_code: dict[str, None] = {}
        self._unchecked: list[str] = []

    def add_rows(self, reply: ChosenInputs) -> None:
        """Take in what the next rows spell out. The first come with the line's own."""
        if not self._top:
            self._top = reply.roots[-1]
            self._spellings = reply.spellings._replace(by_row=())
        self._by_row += map(tuple, reply.spellings.by_row or [()] * len(reply.indexes))
        self._named.append("\0".join(p for part in reply.parts for p in part.named))

    def is_spelled(self, path: str) -> bool:
        """Return whether the line itself names a file."""
        spelling = glob.escape(path)
        return any(spelling in each for each in (self._spellings.shared, *self._by_row))

    def is_of_another_row(self, path: str, row: int) -> bool:
        """Return whether only other rows' values name a file."""
        if self._of_rows is None:
            self._of_rows = set(chain(*self._by_row)).difference(
                self._spellings.distinct()
            )
        spelling = glob.escape(path)
        return spelling in self._of_rows and spelling not in self._by_row[row]

    def note(self, record: Record, first: Record) -> None:
        """Take in an earlier task, and its first try, which has created its results."""
        for target, write in (*first.direct_writes(), *record.direct_writes()):
            is_new = write is DirectWrite.CREATED
            if is_new and target.sharing is Sharing.OWN:
                self.created.add(target.path)
            elif target.sharing is not Sharing.COMMON:
                self.written[target.path] = is_new or target.is_result
        add = listed_us(record)
        has_ended = record.state not in UNFINISHED
        self._has_ended[add] = self._has_ended.get(add, True) and has_ended
        for run in record.runs.values():
            is_living = run.phase in LIVING
            if not _is_at_home(record, run.detail):
                self._has_run_elsewhere |= not (run.is_unstarted or run.evidence.reason)
                continue
            start = run.detail.get("at", 0.0)
            end = run.detail.get("end", float("inf") if is_living else start)
            start = max(start - TICK_S, add / 1e6)
            self._spans.append((start, end))
            if run.is_good:
                self._last_start = max(self._last_start, start)

    async def look(self, delivered: Sequence[str], logs: Collection[str]) -> None:
        """Ask the caller's machine about all but the job's results and logs."""
        spelled = self._spellings._replace(by_row=self._by_row).distinct()
        if not (spelled and self._has_ended):
            self.created, self.written = set(), {}
            return
        call = self._call
        adds = sorted(self._has_ended.items(), reverse=True)
        self._spans.sort()
        self._ends = [0.0, *accumulate((end for _, end in self._spans), max)]
        common = self._spellings.distinct()
        own_files = {*delivered, *self.created, *logs}
        spelled = [s for s in spelled if s not in own_files or glob.has_magic(s)]
        request = spelled, common, adds, [*own_files] if spelled else [], self.written
        answers, self._unchecked = await remote_work.run_on(
            call, call.ghost, changed_outside, request
        )
        for (add, _), answer in zip(adds, answers):
            self._changes[add] = {
                spelling: [
                    OutsideChange(path, ChangeKind(fate), *when)
                    for path, fate, *when in found
                ]
                for spelling, found in answer.items()
            }
            self._changed.update(answer)
            await call.checkpoint()
        self._has_shared_change = not self._changed.isdisjoint(common)
        if self._changed:
            own = chain(
                self._by_row, (each.split("\0") for each in self._named if each)
            )
            self._file_stems = {_stem(path) for paths in own for path in paths}
            self._value_stems = {_stem(value) for row in self._rows for value in row}

    def concerns(self, row: int) -> bool:
        """Return whether anything that a row spells out has changed since any add."""
        return self._has_shared_change or not self._changed.isdisjoint(
            self._by_row[row]
        )

    def edit_for(self, record: Record, row: int) -> str:
        """Return a file for which a successful task would now read something else."""
        add = listed_us(record)
        changes = self._changes.get(add)
        if not changes:
            return ""

        def visible_from(change: OutsideChange) -> float:
            return change.at if change.at and change.at > add / 1e6 else float("inf")

        if add not in self._shared:
            shared = self._shared_edits(changes)
            self._shared[add] = max(shared, key=visible_from, default=None)
        edits = [*filter(None, [self._shared[add]])]
        for spelling, change in self._of_row(record, row):
            is_output = change.fate is ChangeKind.NEW and _is_named(change, spelling)
            may_be_own = _is_during_run(change, record) is not False
            if not is_output and self._is_edit(change, spelling, may_be_own):
                edits.append(change)
        detail = _detail_of(record)
        if way_of(detail) in (
            Way.LOCAL,
            Way.DIRECT,
        ):  # It has read what was there at its start.
            start = detail.get("at", 0.0) - TICK_S
            edits = [each for each in edits if visible_from(each) >= start]
        return edits[0].path if edits else ""

    def rewritten_value(self, record: Record, row: int) -> str:
        """Return a value's file that a task seems to have rewritten, or ''.

        After a failure, the user is likely to repair that file, so a doubt won't do.
        """
        top = self._top
        for _, change in self._of_row(record, row):
            if change.fate is ChangeKind.REWRITTEN and change.is_during_job:
                paths = (
                    os.path.normpath(os.path.join(top, v)) for v in self._rows[row]
                )
                is_own = _is_during_run(change, record)
                is_likely = is_own or (is_own is None and record.state is State.DONE)
                if is_likely and change.path in paths:
                    return change.path
        return ""

    def _of_row(self, record: Record, row: int) -> Iterator[tuple[str, OutsideChange]]:
        changes = self._changes.get(listed_us(record), {})
        for spelling in self._by_row[row] if changes else ():
            for change in changes.get(spelling, ()):
                yield spelling, change

    def _shared_edits(
        self, changes: Mapping[str, Sequence[OutsideChange]]
    ) -> Iterator[OutsideChange]:
        shared, in_code, programs, _ = self._spellings
        for spelling in programs:
            yield from changes.get(spelling, ())
        for spelling in (*shared, *in_code):
            for change in changes.get(spelling, ()):
                is_named = _is_named(change, spelling)
                if change.fate in ADDED and not (is_named or spelling in shared):
                    # It is probably the input or the output of one value.
                    if _stem(change.path) not in self._value_stems:
                        self._new_for_code[change.path] = None
                    continue
                # All tasks write to a common log, so the last one has done so too.
                is_last = change.at is None or change.at >= self._last_start
                if self._is_edit(change, spelling, is_last or not is_named):
                    yield change

    def _is_edit(self, change: OutsideChange, spelling: str, may_be_own: bool) -> bool:
        """Return whether a change is the user's, and not the job's own."""
        if not change.is_during_job:
            return True
        if change.at is not None and not self._has_run_elsewhere:
            if change.at >= self._ends[bisect(self._spans, (change.at, 0.0))]:
                return True
        if change.fate is ChangeKind.REWRITTEN and not may_be_own:
            return True
        if change.is_result:
            return False
        # As after `cp -t ../out {}` or `gzip ../in/{}`. No task writes to a pattern.
        is_plain = _stem(change.path) in self._file_stems
        is_plain &= f"{glob.escape(change.path)}/".startswith(spelling + "/")
        if change.fate is ChangeKind.REWRITTEN or not is_plain:
            self._doubtful[change.path] = None
        return False

    def report(self) -> None:
        """After values were skipped, tell the user what could not be decided."""
        err = self._call.err
        advice = "map again without --resume or --remake"
        if self._doubtful:
            err(
                f"{self.shown([*self._doubtful])} changed while the earlier tasks "
                f"ran. If that was you and not they, {advice}"
            )
        if self._new_for_code:
            names = self.shown([*self._new_for_code])
            err(
                f"new in a folder that the code names: {names}. "
                f"If the skipped values need that, {advice}"
            )
        if self._unchecked:
            err(
                f"{self.shown(self._unchecked[:1])} has too many files to compare. "
                f"If you have changed one, {advice}"
            )

    def shown(self, paths: Sequence[str]) -> str:
        """Return some absolute paths as a message lists them."""
        return listed(list(map(self.name_of, paths)), NAMES_SHOWN)

    def name_of(self, path: str) -> str:
        """Return a path as a message names it."""
        near = os.path.relpath(path, self._call.cwd) if path[0] == "/" else path
        return path if near.startswith("../../../") else near


def _detail_of(record: Record) -> Detail:
    run = record.runs.get(record.telling_run() or "")
    return run.detail if run else Detail()


def _is_at_home(record: Record, detail: Detail) -> bool:
    """Return whether a run's times are by the clock of the caller's machine."""
    caller = record.owner.partition("@")[2]
    return way_of(detail) in (Way.LOCAL, Way.DIRECT) or detail.get("node") == caller


def _is_during_run(change: OutsideChange, record: Record) -> bool | None:
    """Return whether a change was made while a task ran; None if no clock can tell."""
    detail = _detail_of(record)
    if change.at is None or not _is_at_home(record, detail):
        return None
    return detail.get("at", 0.0) - TICK_S <= change.at <= detail.get("end", 0.0)


def _stem(path: str) -> str:
    return os.path.basename(path).lstrip(".").partition(".")[0]


def _is_named(change: OutsideChange, spelling: str) -> bool:
    """Return whether a spelling is that very file, and not a folder or a pattern."""
    return glob.escape(change.path) == spelling
