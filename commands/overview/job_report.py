"""The report on a finished job, for leoronic_why and the page.

It ends with the one line that completes the job. To fit a screen, it is worded again
with less and less room for each part, and whatever is left out is counted.
"""

from __future__ import annotations

from typing import Iterator, Sequence

from commands.following import causes, lookup, reasons
from commands.overview.job_explanation import (
    command_line,
    command_rows,
    failure_lines,
    origin_rows,
)
from commands.overview.job_outcome import (
    COMING,
    DELETED,
    FAILED,
    UNDELIVERED,
    JobOutcome,
)
from commands.port.call import ANY_NUMBER, Call
from commands.port.columns import GAP, cut, width_of
from commands.port.wording import counted, listed
from commands.tasks import output_files
from commands.tasks.output_files import NotedFile
from node.terminal import printable
from records.compat import NamedTuple


class Allowance(NamedTuple):
    """The room for the parts of a report."""

    command_rows: int
    machine_rows: int
    causes: int  # of failures, and of failed deliveries
    cause_rows: int
    notes: int


ALLOWANCES = (
    Allowance(6, 10, 10, 3, 4),
    Allowance(4, 8, 5, 2, 1),
    Allowance(3, 6, 3, 2, 0),
    Allowance(2, 6, 3, 1, 0),
    Allowance(2, 7, 2, 1, 0),
    Allowance(2, 7, 1, 1, 0),
    Allowance(2, 3, 1, 1, 0),
    Allowance(1, 1, 1, 1, 0),
    Allowance(1, 1, 0, 1, 0),
)


async def report_on(
    call: Call, outcome: JobOutcome, height: int = 0, details: Sequence[str] = ()
) -> list[str]:
    """Return the report, within a height unless that is 0.

    The `details` of a job's only task take the place of the causes and notes.
    """
    retries = bool(outcome.counts[FAILED] or outcome.halted)
    files = await output_files.incomplete(call, [outcome.first.label], retries)
    report = _Report(call, outcome, call.width if height else 0, files)
    ending = list(report.ending())
    height -= sum(map(call.height_of, ending)) if height else 0
    for allowance in ALLOWANCES:
        lines = [*report.head(allowance), *(details or report.body(allowance))]
        if not report.width or sum(map(call.height_of, lines)) <= height:
            return lines + ending
    while lines[1:] and sum(map(call.height_of, lines)) > height:
        lines.pop()
    return lines + ending


class _Report:
    """Words the outcome of a job. With a width of 0, no line is cut."""

    def __init__(
        self, call: Call, outcome: JobOutcome, width: int, files: list[NotedFile]
    ) -> None:
        self.width = width
        self._call = call
        self._outcome = outcome
        self._files = files

    def _fitted(self, text: str, rows: int) -> str:
        text = printable(text)
        size = rows * self.width
        while size and self._call.height_of(cut(text, size)) > rows:
            size -= 1
        return cut(text, size) if size else text

    def head(self, allowance: Allowance) -> Iterator[str]:
        """Yield what ran, when and where."""
        outcome = self._outcome
        first = outcome.first
        total = sum(outcome.counts.values())
        counts = ", ".join(f"{n} {word}" for word, n in outcome.counts.items() if n)
        yield f"{first.label.name} has {counted(total)}: {counts}"
        command = command_line(first, list(outcome.templates), total)
        yield from command_rows(command, self.width, allowance.command_rows)
        yield from origin_rows(first, self.width)
        yield from (GAP + line for line in (outcome.when, outcome.gain) if line)
        yield from self._machines(allowance.machine_rows)

    def _machines(self, most_rows: int) -> list[str]:
        shares = sorted(self._outcome.shares.items(), key=lambda x: (-x[1], x[0]))
        rows: list[str] = []
        for shown in range(len(shares), 0, -1):
            cells = [f"{printable(name)} {count}" for name, count in shares[:shown]]
            rest = [count for _, count in shares[shown:]]
            if rest:
                cells.append(f"and {sum(rest)} on {counted(len(rest), 'other')}")
            rows = [f"{GAP}tasks by machine: {cells[0]}"]
            for cell in cells[1:]:
                if width_of(f"{rows[-1]}, {cell},") > (self.width or ANY_NUMBER):
                    rows[-1:] = [rows[-1] + ",", 2 * GAP + cell]
                else:
                    rows[-1] += ", " + cell
            if len(rows) <= most_rows:
                break
        return rows

    def body(self, allowance: Allowance) -> Iterator[str]:
        """Yield what has failed, and what has not arrived as it should."""
        outcome = self._outcome
        whose = "its tasks " if outcome.extremes[1:] else "a task "
        measured = (whose + text for text in reasons.measurements(outcome.extremes))
        notes = [*measured, *outcome.notes]
        yield from (self._fitted(GAP + x, 2) for x in notes[: allowance.notes])
        for word in (FAILED, UNDELIVERED):
            yield from self._causes(word, allowance)
        if outcome.counts[COMING]:
            what = f"The results of {counted(outcome.counts[COMING])}"
            yield f"{what} are on their way to {outcome.times.home}"
        remarks = list(outcome.remarks)
        if remarks:
            start = "Among other notes on files" if remarks[1:] else "Note"
            yield self._fitted(f"{start}: {remarks[0]}", allowance.cause_rows)

    def _causes(self, word: str, allowance: Allowance) -> Iterator[str]:
        core = self._call.core
        groups = sorted(self._outcome.groups[word].values(), key=lambda x: -x.count)
        rest = self._outcome.counts[word]
        for group in groups[: allowance.causes]:
            rest -= group.count
            what, why = failure_lines(core, group.examples, group.count, self.width)
            yield self._fitted(what, 1)
            yield self._fitted(why, allowance.cause_rows)
            advice = causes.next_step(core, group.examples)
            if advice and "leoronic_retry" not in advice:  # The ending has that.
                yield GAP + advice
        if rest:
            yield f"{rest} more {word}: leoronic_get_queue failed"

    def ending(self) -> Iterator[str]:
        """Yield what is left to do."""
        outcome = self._outcome
        counts = outcome.counts
        name = lookup.word_for(self._call.core, outcome.first.label)
        if self.width and sum(counts.values()) > 1:
            yield f"For each task: leoronic_why --all {name}"
        steps = []
        groups = outcome.groups[UNDELIVERED].values()
        verbs = {reasons.delivering_verb(each.examples[0]) for each in groups}
        if "get" in verbs:
            yield f"For refused results, type in its directory: leoronic_get {name}"
        if counts[FAILED] or "retry" in verbs or outcome.halted:
            alike = outcome.groups[FAILED].values()
            failures = (record for each in alike for record in each.examples)
            steps.append(reasons.retry_command(name, failures))
        files = [each for each in self._files if not each.file.is_filtered]
        yield from (x.notice(self._call) for x in self._files if x not in files)
        if files:
            paths = [each.shown(self._call) for each in files]
            yield "Output is missing from " + listed(paths, 2)
            steps.append(files[0].remedy)  # It waits too.
        elif (counts[COMING] or "wait" in verbs) and not steps:
            steps.append(f"leoronic_wait {name}")
        if counts[DELETED] > outcome.halted and outcome.first.value:
            yield "For the deleted tasks, repeat the map with --resume"
        if outcome.spoiled:
            pairs = [f"{path} from {old}" for path, old in outcome.spoiled.items()]
            restore = "First restore " + listed(pairs, 2)
            yield "Failed tasks have replaced their files. " + restore
        if steps:
            yield "To complete it: " + "; ".join(steps)
