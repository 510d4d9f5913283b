"""How far a wait has come, and whether it can ever end.

On a terminal the progress is one line that is redrawn. Elsewhere leoronic_wait logs a
line every few seconds, if the counts have changed.
"""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING, Iterator

from commands.following import fetches, reasons, time_left
from commands.following.causes import sending_advice
from commands.following.held_machines import HeldMachines
from commands.following.lookup import title
from commands.following.task_counts import TaskCounts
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
SAMPLES_PER_EXTRA_S = 2000  # Tasks that are all unlike are examined less often.
LOG_S = 5.0
WARNING_S = 3.0  # for which a large job repeats that this machine must stay on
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

    def __init__(self, call: Call, tasks: TaskCounts, is_logged: bool) -> None:
        core = call.core
        self._call = call
        self._tasks = tasks
        self._total = tasks.total
        # The lines of make's calls would overwrite each other, and its own.
        self._is_one_of_many = call.caller.is_tool and call.name == "run"
        self._seen_version = -1, -1
        # Output may be about to appear, so only a silent wait draws its line at once.
        self._update_at = core.now + (0.0 if is_logged else UPDATE_S)
        self._is_logged = is_logged and not call.caller.is_terminal(2)
        self._log_at = core.now + LOG_S
        self._counts = self._logged_counts = ""
        self._has_explained = False
        self._is_undecided = False  # The scheduler had yet to find what tasks wait for.
        self._held = HeldMachines(core)
        self._warning, self._warning_until = "", 0.0
        self._departure: Departure | None = None

    @property
    def due_at(self) -> float:
        """When `update` has something to do."""
        core = self._call.core
        is_stale = self._seen_version != (core.queue.version, core.members.version)
        # The advice also depends on copies, which arrive without a change of either.
        is_stale |= self._departure is not None and len(core.scheduler.workers) > 1
        update_at = self._update_at if is_stale or self._is_undecided else NEVER
        has_news = self._is_logged and self._counts != self._logged_counts
        return min(update_at, self._log_at if has_news else NEVER)

    async def update(self) -> None:
        """Show the progress. Raise Refused if no remaining task can ever start."""
        call = self._call
        core = self._call.core
        tasks = self._tasks
        samples = tasks.samples()
        self._seen_version = core.queue.version, core.members.version
        self._update_at = core.now + UPDATE_S + len(samples) / SAMPLES_PER_EXTRA_S
        if self._is_one_of_many:
            self._update_at += LOG_S
        coming, coming_bytes = tasks.coming()
        done = self._total - len(tasks.open) - coming
        self._counts = f"{done}/{self._total} finished"
        for state, keys in (State.RUNNING, tasks.running), (State.FAILED, tasks.failed):
            if keys:
                self._counts += f", {len(keys)} {state.value}"
        is_drawn = call.caller.is_terminal(2) and not self._is_one_of_many
        if is_drawn and samples:
            call.progress(self._line(samples, done))
        elif is_drawn and coming:
            size = format_size(coming_bytes)
            call.progress(f"receiving the results of {counted(coming)}: {size}")
        self._log()
        firsts = {
            id(r.group_shape): r for r in samples[::-1] if r.state is State.WAITING
        }
        waiting = sorted(firsts.values())[:EXPLAINED_MAX]
        self._explain_standstill(waiting)
        for message in self._held.news(waiting):
            call.err(message)
        if not coming:
            await self._check_hope(samples)
        self._is_undecided = any(x.left for x in core.scheduler.searches.values())

    def _explain_standstill(self, waiting: list[Record]) -> None:
        """Say once if a task waits for a machine with its programs or size."""
        if self._has_explained:
            return
        core = self._call.core
        for record in waiting:
            why = reasons.unequipped(core, record) or reasons.too_large(core, record)
            if why:
                self._has_explained = True
                remedy = reasons.release_advice(core, record)
                why += remedy and f". To go on, {remedy}"
                why += sending_advice(core, record, self._call.terms)
                self._call.err(f"{title(record)} waits for another machine. {why}")
                return

    def _advice(self, samples: list[Record]) -> str:
        """Say whether the caller's machine may be switched off, if there are others."""
        from cluster.departure import Departure, PowerOffAnswer

        call = self._call
        self._departure = self._departure or Departure(call.core, own_writer(call))
        leave = self._departure.decide(samples, self._tasks.are_many)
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

    def _line(self, samples: list[Record], done: int) -> str:
        core = self._call.core
        advice = self._warning if core.now < self._warning_until else ""
        if not advice:
            advice = self._advice(samples)
            if self._tasks.are_many and advice.startswith(MUST_STAY):
                self._warning, self._warning_until = advice, core.now + WARNING_S
        tail = f"  {advice}" if advice else ""
        room = max(self._call.caller.columns - 1 - len(tail), TEXT_CHARS_MIN)
        fetchers = fetches.fetchers_for(core, samples)
        if not fetchers and (self._total == 1 or not self._tasks.running):
            next_task = samples[0]
            text = reasons.ending(next_task)
            why = reasons.reason(core, next_task, is_plain=True)
            text += f": {why}" if why else ""
            text = text if self._total == 1 else f"{self._counts}; {text}"
            # Why nothing runs matters more than a reminder to change nothing.
            if len(text) > room and (not advice or advice.startswith(MUST_STAY)):
                return text
            return cut(text, room) + tail
        for text in self._wordings(self._time_left(samples), fetchers):
            if len(text) <= room:
                break
        width = min(BAR_CHARS, room - len(f"{text}  []"))
        if width >= BAR_CHARS_MIN and self._total > 1:
            filled = width * done // self._total
            text += f"  [{('#' * filled).ljust(width, '.')}]"
        return cut(text, room) + tail

    def _time_left(self, samples: list[Record]) -> str:
        core = self._call.core
        if len({record.label for record in samples}) > 1:
            return ""  # One job's tasks say nothing about another's.
        running = [record for record in samples if record.state is State.RUNNING]
        waiting = len(self._tasks.open) - len(running)
        # A quick failure says little about the tasks that succeed.
        alike = [x for x in self._tasks.ended if x.label == samples[0].label]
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

    async def _check_hope(self, samples: list[Record]) -> None:
        if not await self._blocker_of(samples):
            return
        live = self._call.core.queue.records.live
        left = [live[key] for key in self._tasks.open]
        blocker = await self._blocker_of(left)
        if blocker:
            raise Refused(
                f"{counted(len(left))} can't start: {blocker}. "
                f"See: leoronic_why {left[0].shown}"
            )

    async def _blocker_of(self, records: list[Record]) -> str:
        """Return why the first task can never start, if none of them can."""
        blocker = ""
        for record in reversed(records):
            blocker = reasons.hopeless(self._call.core, record)
            if not blocker:
                break
            await self._call.checkpoint()
        return blocker


async def reason_to_stay(call: Call, job: str) -> str:
    """Say why the progress line of a job asks to keep this machine on, or return ""."""
    from cluster.departure import Departure, PowerOffAnswer

    core = call.core
    departure = Departure(core, own_writer(call))
    deadline = core.now + LEARNING_S
    while departure.learn(job) and core.now < deadline:
        await call.checkpoint()
    tasks = core.scheduler.jobs.open_of(job)
    if tasks is None:
        return ""
    samples = tasks.samples()
    leave = departure.decide(samples, len(samples) < tasks.count)
    precautions = core.scheduler.precautions
    is_attended = precautions.is_attended(samples[-1], core.now)
    advice = MUST_STAY_FOR_NOW if leave is PowerOffAnswer.NOT_YET else MUST_STAY
    text = departure.why and f"{advice}: {departure.why}"
    if leave is PowerOffAnswer.NOT_YET and is_attended:
        text += ". " + TO_LEAVE_SOONER
    return text


def own_writer(call: Call) -> str:
    """Return the writer of the node on the caller's machine."""
    return call.ghost or call.core.me.writer
