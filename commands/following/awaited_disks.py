"""What a call does while its tasks wait for a disk that is away or full (D25).

It says so. A person at a prompt can then plug the disk in, so that call waits on. Any
other gives up after a while, since a script must not hang. The job stays in both cases.
"""

from __future__ import annotations

from cluster.disk_waits import PATIENCE_S, DiskPatience, obstacle_of
from commands.following.lookup import is_awaited, title, word_for
from commands.port.call import Call
from commands.port.errors import Refused
from node.futures import NEVER
from records.encoding import WORDS_CHARS
from records.ended import WITHDRAWN
from records.noted_disks import EXCHANGED
from records.record import Record

LOOK_S = 0.5


class DiskAwaited(Refused):
    """A call has stopped waiting for a disk."""

    def __init__(self, name: str, obstacle: str) -> None:
        super().__init__(
            f"stopped waiting after {PATIENCE_S:.0f} s: {obstacle}. The job stays, and "
            f"continues when the disk is ready. To follow it: leoronic_wait {name}"
        )
        self.obstacle = obstacle


def job_word(record: Record) -> str:
    """Return the word by which a verb means a task's job."""
    return record.label.name or record.shown


def advice_for(record: Record, obstacle: str) -> str:
    """Say how a job gets past an obstacle."""
    if obstacle.endswith(EXCHANGED):
        return f"Put it back, or use this one with: leoronic_retry {job_word(record)}"
    return "The job continues by itself when the disk is ready"


def waiting_message(record: Record, obstacle: str) -> str:
    """Say what a task's job waits for."""
    name = record.label.name or title(record)
    return f"{name} waits, because {obstacle}. {advice_for(record, obstacle)}"


async def cancel_run(call: Call, key: str, obstacle: str) -> str:
    """Keep a run from taking effect after its script has gone on; return a message.

    Results that it has are kept for leoronic_get, also by leoronic_clean.
    """
    core = call.core
    record = core.queue.records.get(key)
    advice = "type it again"
    if record is not None and record.is_away:
        core.queue.set_undelivered(key, (WITHDRAWN + obstacle)[:WORDS_CHARS])
        advice = f"fetch its results with: leoronic_get {record.shown}"
    else:
        core.delete([key])
    call.forget([key])
    await call.sync()
    return (
        f"this run is cancelled, because {obstacle}. When the disk is ready, {advice}"
    )


class DiskWait:
    """Follows the task that one wait is at."""

    def __init__(self, call: Call) -> None:
        self.due_at = NEVER  # when to ask `gives_up` again
        self.refusal: DiskAwaited | None = None  # for the first task that was given up
        self._call = call
        self._patience = DiskPatience(call.core)
        self._told: dict[str, tuple[str, float]] = {}  # by job: what, and when

    async def gives_up(self, record: Record) -> bool:
        """Return whether to stop waiting for a task, or for its results."""
        core = self._call.core
        obstacle = obstacle_of(core, record) if is_awaited(core, record) else ""
        is_over = self._patience.is_over(record)
        self.due_at = core.now + LOOK_S if obstacle or record.awaits_disk else NEVER
        if obstacle:
            self._tell(record, obstacle)
        if not (obstacle and is_over) or await self._call.caller.is_at_prompt():
            return False
        name = word_for(core, record.label) or record.shown
        self.refusal = self.refusal or DiskAwaited(name, obstacle)
        return True

    def _tell(self, record: Record, obstacle: str) -> None:
        """Speak once for each outage, and again if the advice changes."""
        now = self._call.core.now
        advice = advice_for(record, obstacle)
        former, at = self._told.get(record.label, ("", 0.0))
        self._told[record.label] = advice, now
        if advice != former or now > at + PATIENCE_S:
            self._call.core.deliveries.try_now(record)
            self._call.err(waiting_message(record, obstacle))
