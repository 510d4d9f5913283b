"""Telling the user exactly whose output a command could not print, and why."""

from __future__ import annotations

from itertools import groupby
from typing import Iterator, Sequence

from commands.following.lookup import title
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import counted
from records.compat import NamedTuple
from records.record import Record

IDS_CHARS = 900  # in one message; call.py cuts one that is longer than 1000
SPAN_TASKS_MIN = 4  # fewer tasks in a row are named one by one


class Cause(NamedTuple):
    """The words for an output that cannot be printed."""

    problem: str  # follows "the output of TASK"
    can_return: bool = False
    plural: str = ""  # the problem of several tasks, if its words differ


DROPPED = Cause("is gone: it was dropped to free disk space")
REMOVED = Cause("is gone: it was removed from the queue")


def out_of_reach(node: str) -> Cause:
    """Return the cause for an output whose node does not answer."""
    start = f"is not available from {node}, where"
    return Cause(f"{start} it ran", can_return=True, plural=f"{start} they ran")


class OutputUnavailable(Refused):
    """No node has supplied an output."""

    def __init__(self, record: Record, which: str, cause: Cause) -> None:
        gap = _Gap(0, title(record), record.shown)
        super().__init__(_one_line(_noun([which]), cause, gap))
        self.which = which
        self.cause = cause


class _Gap(NamedTuple):
    """A task whose output could not be printed."""

    position: int  # among the tasks of the command
    title: str
    shown: str


class Gaps:
    """The outputs that one command could not print, with the cause of each."""

    def __init__(self) -> None:
        self._gaps: dict[tuple[str, Cause], list[_Gap]] = {}
        self._position = 0

    def __bool__(self) -> bool:
        return bool(self._gaps)

    def note_whole(self) -> None:
        """Take the next task of the command, of which nothing is missing."""
        self._position += 1

    def note(self, record: Record, missing: Sequence[OutputUnavailable]) -> None:
        """Take the next task of the command, with what is missing of it."""
        self._position += 1
        for cause in dict.fromkeys(each.cause for each in missing):
            noun = _noun([each.which for each in missing if each.cause == cause])
            gap = _Gap(self._position, title(record), record.shown)
            self._gaps.setdefault((noun, cause), []).append(gap)

    def messages(self) -> Iterator[str]:
        """Yield messages that name every such task."""
        for (noun, cause), gaps in self._gaps.items():
            if len(gaps) == 1:
                yield _one_line(noun, cause, gaps[0])
                continue
            problem = cause.plural or cause.problem
            yield f"the {noun} of {counted(len(gaps))} {problem}"
            yield from ("  " + span for span in _spans(gaps))
            if cause is not REMOVED:
                yield from _advice(cause, gaps)

    def report(self, call: Call) -> int:
        """Print the messages, and return the exit code."""
        for message in self.messages():
            call.err(message)
        return 1 if self else 0


def _noun(streams: Sequence[str]) -> str:
    return "output" if "out" in streams else "standard error"


def _one_line(noun: str, cause: Cause, gap: _Gap) -> str:
    text = f"the {noun} of {gap.title} {cause.problem}"
    if cause is REMOVED:
        return text
    start = "Try again later, or run" if cause.can_return else "Run"
    return f"{text}. {start} it again with: leoronic_retry {gap.shown}"


def _spans(gaps: Sequence[_Gap]) -> Iterator[str]:
    """Name the tasks, and only the first and the last of many in a row."""
    for _, row in groupby(enumerate(gaps), lambda pair: pair[1].position - pair[0]):
        titles = [gap.title for _, gap in row]
        if len(titles) < SPAN_TASKS_MIN:
            yield from titles
        else:
            yield f"all from {titles[0]} to {titles[-1]}"


def _advice(cause: Cause, gaps: Sequence[_Gap]) -> Iterator[str]:
    start = "try again later, or run" if cause.can_return else "run"
    line = f"{start} them again with: leoronic_retry"
    for gap in gaps:
        if len(line) + len(gap.shown) >= IDS_CHARS:
            yield line
            line = "and: leoronic_retry"
        line += " " + gap.shown
    yield line
