"""How far a wait has come, and whether it can ever end.

On a terminal the progress is one line that is redrawn. Elsewhere leoronic_wait logs a
line every few seconds, if the counts have changed.
"""

from __future__ import annotations

from collections import Counter

from commands.following import reasons
from commands.following.lookup import awaited, is_open, title
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import counted
from node.futures import NEVER
from node.units import format_duration, format_size
from records.record import Record, State

UPDATE_S = 0.5
TASKS_PER_EXTRA_S = 50000  # counting takes time, so a long list is counted less often
LOG_S = 5.0
BAR_CHARS = 20


class Progress:
    """Follows the tasks of one wait. `is_logged` asks for lines without a terminal."""

    def __init__(self, call: Call, records: TaskList, is_logged: bool) -> None:
        core = call.core
        self._call = call
        self._total = len(records)
        self._left_at_start = len(awaited(core, records))
        self._started_at = core.now
        self._seen_version = -1
        # Output may be about to appear, so only a silent wait draws its line at once.
        self._update_at = core.now + (0.0 if is_logged else UPDATE_S)
        self._is_logged = is_logged and not call.caller.is_terminal(2)
        self._log_at = core.now + LOG_S
        self._counts = self._logged_counts = ""
        self._has_explained = False

    @property
    def due_at(self) -> float:
        """When `update` has something to do."""
        is_stale = self._seen_version != self._call.core.queue.version
        update_at = self._update_at if is_stale else NEVER
        has_news = self._is_logged and self._counts != self._logged_counts
        return min(update_at, self._log_at if has_news else NEVER)

    async def update(self, records: TaskList) -> None:
        """Show the progress, given all tasks that are not known to have succeeded.

        Raise Refused if none of the remaining tasks can ever start.
        """
        call, core = self._call, self._call.core
        self._seen_version = core.queue.version
        self._update_at = core.now + UPDATE_S + len(records) / TASKS_PER_EXTRA_S
        left = awaited(core, records)
        states = Counter(records.states())
        self._counts = f"{self._total - len(left)}/{self._total} finished"
        for state in (State.RUNNING, State.FAILED):
            if states[state]:
                self._counts += f", {states[state]} {state.value}"
        if call.caller.is_terminal(2) and left:
            call.progress(self._line(left, is_running=states[State.RUNNING] > 0))
        self._log()
        self._explain_standstill(left)
        await self._check_hope(left)

    def _explain_standstill(self, left: list[Record]) -> None:
        """Say once if the next task waits for a machine with its programs or size."""
        if left and left[-1].state is State.WAITING and not self._has_explained:
            why = reasons.unequipped(self._call.core, left[-1])
            if not why and self._call.name == "run":  # The others say it when they add.
                why = reasons.too_large(self._call.core, left[-1])
            if why:
                self._has_explained = True
                self._call.err(f"{title(left[-1])} waits for another machine. {why}")

    def _line(self, left: list[Record], is_running: bool) -> str:
        core = self._call.core
        unfinished = [record for record in left if is_open(core, record.key)]
        if not unfinished:
            size = format_size(sum(_result_bytes(record) for record in left))
            return f"receiving the results of {counted(len(left))}: {size}"
        if self._total == 1 or not is_running:
            next_task = unfinished[-1]
            text, why = reasons.ending(next_task), reasons.reason(core, next_task)
            text += f": {why}" if why else ""
            return text if self._total == 1 else f"{self._counts}; {text}"
        text = self._counts
        finished_here = self._left_at_start - len(left)
        if finished_here > 0:
            seconds_each = (core.now - self._started_at) / finished_here
            text += f", {format_duration(seconds_each * len(left))} left"
        filled = BAR_CHARS * (self._total - len(left)) // self._total
        return f"{text}  [{('#' * filled).ljust(BAR_CHARS, '.')}]"

    def _log(self) -> None:
        now = self._call.core.now
        if not self._logged_counts:
            self._logged_counts = self._counts
        elif self._is_logged and self._counts != self._logged_counts:
            if now >= self._log_at:
                self._call.err(self._counts)
                self._logged_counts, self._log_at = self._counts, now + LOG_S

    async def _check_hope(self, left: list[Record]) -> None:
        blocker = ""
        for record in left:
            blocker = reasons.hopeless(self._call.core, record)
            if not blocker:
                return
            await self._call.checkpoint()
        if blocker:
            raise Refused(
                f"{counted(len(left))} can't start: {blocker}. "
                f"See: leoronic_why {left[-1].shown}"
            )


def _result_bytes(record: Record) -> int:
    large = reasons.detail(record).get("large", ())
    return record.left().size + sum(file.size for file in large)
