"""How far a wait has come, and whether it can ever end.

On a terminal the progress is one line that is redrawn. Elsewhere leoronic_wait logs a
line every few seconds, if the counts have changed.
"""

from __future__ import annotations

import re
import time
from collections import Counter, deque
from typing import TYPE_CHECKING, Iterator

from commands.following import fetches, reasons, time_left
from commands.following.causes import sending_advice
from commands.following.held_machines import HeldMachines
from commands.following.lookup import awaited, is_open, title
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.columns import cut
from commands.port.errors import Refused
from commands.port.wording import counted
from node.futures import NEVER
from records.record import Record, State
from records.units import format_duration, format_size

if TYPE_CHECKING:
    from cluster.departure import Departure
    from cluster.scheduling.capacity import Worker

UPDATE_S = 0.5
TASKS_PER_EXTRA_S = 50000  # counting takes time, so a long list is counted less often
LOG_S = 5.0
LEARNING_S = 1.0  # for which `why` reads finished tasks; the first ones matter most
BAR_CHARS, BAR_CHARS_MIN = 20, 5
TEXT_CHARS_MIN = 20  # before the advice, on a narrow terminal
EXPLAINED_MAX = 10  # lines of waiting tasks that are examined in one update
MAY_LEAVE = "this machine may be switched off"
MUST_STAY = "keep this machine on"
MUST_STAY_FOR_NOW = "keep this machine on for now"
TO_LEAVE_SOONER = "To leave sooner, press Ctrl-C in the map; its tasks continue"
MAY_MOSTLY_LEAVE = "may be switched off, but other file types may wait"
# The same two, if the job would depend on machines that forget it with the power.
TO_DISKLESS = {
    MAY_LEAVE: "may be switched off; only diskless PCs go on",
    MAY_MOSTLY_LEAVE: "diskless PCs can go on; other file types may wait",
}


class Progress:
    """Follows the tasks of one wait. `is_logged` asks for lines without a terminal."""

    def __init__(self, call: Call, records: TaskList, is_logged: bool) -> None:
        core = call.core
        self._call = call
        self._total = len(records)
        # The lines of make's calls would overwrite each other, and its own.
        self._is_one_of_many = call.caller.is_tool and call.name == "run"
        # Only the line on a terminal needs these, for the time left.
        self._unfinished = awaited(core, records) if call.caller.is_terminal(2) else []
        self._unfinished.reverse()
        self._finished: deque[Record] = deque(maxlen=time_left.SAMPLE_TASKS)
        self._coming: dict[str, int] = {}  # bytes of undelivered results, by task
        self._seen_version = -1, -1
        # Output may be about to appear, so only a silent wait draws its line at once.
        self._update_at = core.now + (0.0 if is_logged else UPDATE_S)
        self._is_logged = is_logged and not call.caller.is_terminal(2)
        self._log_at = core.now + LOG_S
        self._counts = self._logged_counts = ""
        self._has_explained = False
        self._held = HeldMachines(core)
        self._departure: Departure | None = None

    @property
    def due_at(self) -> float:
        """When `update` has something to do."""
        core = self._call.core
        is_stale = self._seen_version != (core.queue.version, core.members.version)
        # The advice also depends on copies, which arrive without a change of either.
        is_stale |= self._departure is not None and len(core.scheduler.workers) > 1
        update_at = self._update_at if is_stale else NEVER
        has_news = self._is_logged and self._counts != self._logged_counts
        return min(update_at, self._log_at if has_news else NEVER)

    async def update(self, records: TaskList) -> None:
        """Show the progress, given all tasks that are not known to have succeeded.

        Raise Refused if none of the remaining tasks can ever start.
        """
        call = self._call
        core = self._call.core
        self._seen_version = core.queue.version, core.members.version
        self._update_at = core.now + UPDATE_S + len(records) / TASKS_PER_EXTRA_S
        if self._is_one_of_many:
            self._update_at += LOG_S
        live = records.among(core.queue.records.live)
        unfinished = [record for record in live if is_open(core, record.key)]
        self._coming = dict(self._coming_results(records))
        left = len(unfinished) + len(self._coming)
        states = Counter(records.states())
        self._counts = f"{self._total - left}/{self._total} finished"
        for state in (State.RUNNING, State.FAILED):
            if states[state]:
                self._counts += f", {states[state]} {state.value}"
        if call.caller.is_terminal(2) and left and not self._is_one_of_many:
            call.progress(self._line(unfinished, is_running=states[State.RUNNING] > 0))
        self._log()
        # The list is in reverse, so this keeps the first task of each group.
        firsts = {id(r.group_shape): r for r in unfinished if r.state is State.WAITING}
        waiting = sorted(firsts.values())[:EXPLAINED_MAX]
        self._explain_standstill(waiting)
        for message in self._held.news(waiting):
            call.err(message)
        if not self._coming:
            await self._check_hope(unfinished)

    def _coming_results(self, records: TaskList) -> Iterator[tuple[str, int]]:
        """Yield the items for `_coming`. No record is unpacked a second time."""
        core = self._call.core
        away = core.deliveries.away
        for index, key in enumerate(records.keys):
            if (
                key in away
                and core.deliveries.is_coming(key)
                and not is_open(core, key)
            ):
                known = self._coming.get(key)
                yield key, _result_bytes(records[index]) if known is None else known

    def _explain_standstill(self, waiting: list[Record]) -> None:
        """Say once if a task waits for a machine with its programs or size."""
        if self._has_explained:
            return
        core = self._call.core
        for record in waiting:
            why = reasons.unequipped(core, record) or reasons.too_large(core, record)
            if why:
                self._has_explained = True
                why += sending_advice(core, record)
                self._call.err(f"{title(record)} waits for another machine. {why}")
                return

    def _advice(self, unfinished: list[Record]) -> str:
        """Say whether the caller's machine may be switched off, if there are others."""
        from cluster.departure import Departure, PowerOffAnswer

        call = self._call
        self._departure = self._departure or Departure(call.core, own_writer(call))
        leave = self._departure.decide(unfinished)
        if leave is PowerOffAnswer.ALONE:
            return ""
        if leave is PowerOffAnswer.NO_ROOM:
            return f"{MUST_STAY}; others have no room"
        if leave is PowerOffAnswer.NO or call.bookmark.is_tied:
            return MUST_STAY
        if leave is PowerOffAnswer.NOT_YET:
            return MUST_STAY_FOR_NOW
        advice = MAY_LEAVE if leave is PowerOffAnswer.YES else MAY_MOSTLY_LEAVE
        return TO_DISKLESS[advice] if self._departure.relies_on_memory else advice

    def _line(self, unfinished: list[Record], is_running: bool) -> str:
        core = self._call.core
        if not unfinished:
            size = format_size(sum(self._coming.values()))
            return f"receiving the results of {counted(len(self._coming))}: {size}"
        advice = self._advice(unfinished)
        tail = f"  {advice}" if advice else ""
        room = max(self._call.caller.columns - 1 - len(tail), TEXT_CHARS_MIN)
        fetchers = fetches.fetchers_for(core, unfinished)
        if not fetchers and (self._total == 1 or not is_running):
            next_task = unfinished[-1]
            text = reasons.ending(next_task)
            why = reasons.reason(core, next_task, is_plain=True)
            text += f": {why}" if why else ""
            text = text if self._total == 1 else f"{self._counts}; {text}"
            # Why nothing runs matters more than a reminder to change nothing.
            if len(text) > room and (not advice or advice.startswith(MUST_STAY)):
                return text
            return cut(text, room) + tail
        for text in self._wordings(self._time_left(unfinished), fetchers):
            if len(text) <= room:
                break
        width = min(BAR_CHARS, room - len(f"{text}  []"))
        if width >= BAR_CHARS_MIN and self._total > 1:
            done = self._total - len(unfinished) - len(self._coming)
            filled = width * done // self._total
            text += f"  [{('#' * filled).ljust(width, '.')}]"
        return cut(text, room) + tail

    def _time_left(self, unfinished: list[Record]) -> str:
        core = self._call.core
        earlier = self._unfinished
        self._unfinished = unfinished
        self._finished.extend(x for x in reversed(earlier) if not is_open(core, x.key))
        if len({record.label for record in unfinished}) > 1:
            return ""  # One job's tasks say nothing about another's.
        running = [record for record in unfinished if record.state is State.RUNNING]
        waiting = len(unfinished) - len(running)
        # A quick failure says little about the tasks that succeed.
        alike = [x for x in self._finished if x.label == unfinished[0].label]
        sample = [x for x in alike if x.state is State.DONE] or alike
        seconds = time_left.estimate(core, sample, running, waiting, time.time())
        return f", {format_duration(max(seconds, 1))} left" if seconds else ""

    def _wordings(self, left: str, fetchers: list[Worker]) -> Iterator[str]:
        """Yield the text before the bar, shorter each time."""
        counts = re.sub(r", \d+ running", "", self._counts)
        if not fetchers:
            yield from (self._counts + left, counts + left)
            return
        full = fetches.sentence(fetchers)
        brief = fetches.sentence(fetchers, is_brief=True)
        nameless = fetches.activity(fetchers, is_brief=True)
        if self._total == 1:
            yield from (full, brief, nameless)
            return
        bare = counts.replace(" finished", "")
        yield f"{self._counts}{left}; {full}"
        yield f"{counts}{left}; {full}"
        yield f"{counts}{left}; {brief}"
        yield f"{bare}{left}; {brief}"
        yield f"{bare}{left}; {nameless}"
        yield f"{bare}; {nameless}"

    def _log(self) -> None:
        now = self._call.core.now
        if not self._logged_counts:
            self._logged_counts = self._counts
        elif self._is_logged and self._counts != self._logged_counts:
            if now >= self._log_at:
                self._call.err(self._counts)
                self._logged_counts = self._counts
                self._log_at = now + LOG_S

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


async def reason_to_stay(call: Call, job: str, tasks: TaskList) -> str:
    """Say why the progress line of a job asks to keep this machine on, or return ""."""
    from cluster.departure import Departure, PowerOffAnswer

    core = call.core
    if not any(is_open(core, key) for key in tasks.keys):
        return ""
    departure = Departure(core, own_writer(call))
    deadline = core.now + LEARNING_S
    while departure.learn(job) and core.now < deadline:
        await call.checkpoint()
    unfinished = [x for x in awaited(core, tasks) if is_open(core, x.key)]
    leave = departure.decide(unfinished)
    precautions = core.scheduler.precautions
    is_attended = any(precautions.is_attended(x, core.now) for x in unfinished[-1:])
    advice = MUST_STAY_FOR_NOW if leave is PowerOffAnswer.NOT_YET else MUST_STAY
    text = departure.why and f"{advice}: {departure.why}"
    if leave is PowerOffAnswer.NOT_YET and is_attended:
        text += ". " + TO_LEAVE_SOONER
    return text


def own_writer(call: Call) -> str:
    """Return the writer of the node on the caller's machine."""
    return call.ghost or call.core.me.writer


def _result_bytes(record: Record) -> int:
    large = reasons.detail(record).get("large", ())
    return record.result_manifest().size + sum(file.size for file in large)
