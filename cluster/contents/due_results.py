"""Which results are brought home, and when. Pure (D6).

A finished task is *away* until its results are in the directory that it was added from.
The comrade that is its home, or the clairvoyant of the ghost that is, emits Bring and
records the outcome. Each directory has its own limit, so one that hangs holds up no
other. The results of a chain are delivered in the chain's order. A job's results are
held while its inputs are still being read, so that none of them becomes an input.

Results that wait for a disk (D25) take turns: one of each job is tried now and then,
and the others follow once it has arrived.

The home of a task with a second copy also records which success it takes. A run that
returns from a partition's other side then cannot replace the one that the user has.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Callable, Mapping

from cluster.contents.inheritance import Chains, Parents, parents_of
from cluster.effects import Bring
from cluster.owner import Owner
from records.encoding import WORDS_CHARS
from records.record import (
    AWAITS_DISK,
    HOME,
    LIVING,
    SMALL_BYTES,
    UNFINISHED,
    Home,
    Phase,
    Record,
    State,
)
from taskqueue import Queue

AT_ONCE = 8  # deliveries to one directory
SMALL_WEIGHT = 1 / 16  # a delivery of small results counts this much; they share syncs
AGAIN_S = 5.0  # until a ghost that was not reached is tried again
# Between two attempts for a disk that is away or full. One that has transferred a large
# file in vain is followed by a longer pause.
PAUSE_LEAST_S, PAUSE_MOST_S, PAUSE_FACTOR = 1.0, 60.0, 4
_FIGURE = re.compile(r" lacks [^)]*")


class Delivery(Enum):
    """The outcome of a Bring."""

    DELIVERED = "delivered"
    FAILED = "failed"  # the results are kept, and the task does not run again
    BLOCKED = "blocked"  # a disk is away or full; it is tried again
    LOST = "lost"  # no node has the results, so the task runs again
    VOID = "void"  # they cannot arrive whole, so the job runs directly
    UNREACHABLE = "unreachable"  # its home does not answer; it is tried again


class DeliveryHold:
    """A hold on the results of a job that is still being added. `job` is its name."""

    def __init__(self, home: str, job: str) -> None:
        self.home = Home(home)
        self.job = job


class _BlockedResults:
    """The results of one job that wait for a disk, in the order of their turns."""

    def __init__(self) -> None:
        self.tasks: dict[str, Parents] = {}
        self.obstacle = ""  # of the latest attempt; '' once one has succeeded
        self.try_at = 0.0
        self.trial = ""  # the task that is being tried despite the obstacle
        self.tried_at = 0.0


class DueResults:
    """The results that are not home yet.

    `local_node` maps a home's node to this comrade's id or to the writer of one of its
    ghosts, and to None if it is neither. `running` has the tasks of its own runs.
    """

    def __init__(
        self,
        queue: Queue,
        chains: Chains,
        local_node: Callable[[str], str | None],
        running: Mapping[str, str],
        owner: Owner,
    ) -> None:
        self._queue = queue
        self._chains = chains
        self._local_node = local_node
        self._running = running
        self._owner = owner
        # All tasks that are away, even if delivery failed.
        self.away: dict[str, Home] = {}
        self._due: dict[Home, dict[str, Parents]] = {}  # the tasks to deliver, by home
        self._blocked: dict[Home, dict[str, _BlockedResults]] = {}  # and then by job
        # The tasks that must wait.
        self._held: dict[DeliveryHold, dict[str, Parents]] = {}
        # By task: its home and weight.
        self._under_way: dict[str, tuple[Home, float]] = {}
        self._retry_at: dict[Home, float] = {}
        self._changed: dict[Home, None] = {}  # homes for the next `flush`
        self._won: list[str] = []  # raced tasks that may have a new winner

    def on_change(self, record: Record, is_gone: bool) -> None:
        """Follow one change of the queue."""
        key = record.key
        home = record.home
        if not home:
            return
        if record.is_raced:
            self._won.append(key)
        if not is_gone and record.is_away:
            self.away[key] = home
        elif self.away.pop(key, None) is None:
            if home in self._due and record.state not in UNFINISHED:
                self._changed[home] = None  # A later task may have overtaken it.
            return
        self._follow_blocked(record)
        due = self._due.setdefault(home, {})
        pending = due
        for hold, held in self._held.items():
            if (hold.home, hold.job) == (home, record.label.name) and key not in due:
                held.pop(key, None)
                pending = held
        if key in self.away and not record.undelivered:
            pending[key] = parents_of(record)
        else:
            due.pop(key, None)
        if not due:
            del self._due[home]
        self._changed[home] = None

    def _follow_blocked(self, record: Record) -> None:
        if not (record.setbacks or record.home in self._blocked):
            return
        jobs = self._blocked.setdefault(record.home, {})
        blocked = jobs.setdefault(record.label, _BlockedResults())
        was_blocked = blocked.tasks.pop(record.key, None) is not None
        if record.key in self.away and record.awaits_disk:
            blocked.tasks[record.key] = parents_of(record)
            blocked.obstacle = record.undelivered[len(AWAITS_DISK) :]
        elif was_blocked and record.brought:
            blocked.obstacle = ""
        if not blocked.tasks:
            del jobs[record.label]
        if not jobs:
            del self._blocked[record.home]

    def _blocked_beside(self, record: Record) -> _BlockedResults | None:
        return self._blocked.get(record.home, {}).get(record.label)

    def obstacle_of(self, record: Record) -> str:
        """Return why results of a task's job wait for a disk, or ''."""
        blocked = self._blocked_beside(record)
        if blocked is None or not (record.label or record.key in blocked.tasks):
            return ""
        return blocked.obstacle

    def try_now(self, record: Record) -> None:
        """End the pause before the next attempt for a task's job."""
        blocked = self._blocked_beside(record)
        if blocked is not None:
            blocked.try_at = self._owner.now
            self._owner.turn_by(self._owner.now)

    def is_trying(self, record: Record) -> bool:
        """Return whether such a result has been on its way for a while."""
        blocked = self._blocked_beside(record)
        if blocked is None or blocked.trial not in self._under_way:
            return False
        return self._owner.now > blocked.tried_at + PAUSE_LEAST_S

    def hold(self, home: str, job: str) -> DeliveryHold:
        """Deliver no further result of a job until `release`."""
        hold = DeliveryHold(home, job)
        self._held[hold] = {}
        return hold

    def release(self, hold: DeliveryHold) -> None:
        """Deliver the results that were held."""
        for record in filter(None, map(self._queue.records.get, self._held.pop(hold))):
            self.on_change(record, is_gone=False)
        self._owner.turn_by(self._owner.now)

    def growing_jobs(self) -> set[str]:
        """Return the names of the jobs that this comrade is still adding."""
        return {hold.job for hold in self._held}

    def _is_due(self, key: str, home: Home) -> bool:
        blocked = (each.tasks for each in self._blocked.get(home, {}).values())
        pending = (self._due.get(home, {}), *self._held.values(), *blocked)
        return any(key in tasks for tasks in pending)

    def due_among(self, keys: set[str]) -> set[str]:
        """Return the given tasks whose results have yet to be delivered."""
        blocked = (b.tasks for jobs in self._blocked.values() for b in jobs.values())
        pending = (*self._due.values(), *self._held.values(), *blocked)
        return set().union(*map(keys.intersection, pending))

    def on_ghost_attached(self) -> None:
        """Look at all homes again, since one of them may be the new ghost."""
        self._changed.update(dict.fromkeys(self._due))

    def is_coming(self, key: str) -> bool:
        """Return whether this comrade is going to deliver a finished task's results."""
        home = self.away.get(key)
        if home is None or not self._is_due(key, home):
            return False
        return self._local_node(home.node) is not None

    def flush(self) -> None:
        """Start the deliveries that may start."""
        if self._won:
            self._record_winners()
        for home, at in list(self._retry_at.items()):
            if self._owner.is_due(at):
                del self._retry_at[home]
                self._changed[home] = None
        homes = self._changed
        self._changed = {}
        for home in {**homes, **self._blocked}:
            node = self._local_node(home.node)
            if node is None or home in self._retry_at:
                continue
            for blocked in list(self._blocked.get(home, {}).values()):
                self._try_again(blocked, home, node)
            if home in homes and home in self._due:
                self._bring(self._due[home], home, node)

    def _try_again(self, blocked: _BlockedResults, home: Home, node: str) -> None:
        if not blocked.obstacle:
            self._bring(blocked.tasks, home, node)
        elif blocked.trial not in self._under_way and self._owner.is_due(
            blocked.try_at
        ):
            blocked.tried_at = self._owner.now
            blocked.try_at = self._owner.now + PAUSE_LEAST_S
            blocked.trial = self._bring(blocked.tasks, home, node, is_trial=True)
            self._owner.turn_by(blocked.try_at)

    def _record_winners(self) -> None:
        keys = self._won
        self._won = []
        for record in filter(None, map(self._queue.records.get, keys)):
            winner = record.telling_run() if record.state is State.DONE else None
            if winner and winner > record.winner and self._local_node(record.home.node):
                self._queue.change(record.key, "winner", winner)
                self._owner.turn_by(self._owner.now)

    def _bring(
        self, tasks: dict[str, Parents], home: Home, node: str, is_trial: bool = False
    ) -> str:
        """Start as many deliveries as the home's limit and the chains allow, or one.

        Returns the last task that it has started, or ''.
        """
        room = AT_ONCE - sum([w for to, w in self._under_way.values() if to == home])
        awaited: dict[Parents, str | None] = {(): None}
        behind_blocked = {}
        last = ""
        for key, parents in tasks.items():
            if last if is_trial else room <= 0:
                break
            if parents not in awaited:
                awaited[parents] = self._awaited_by(parents, home)
            why = awaited[parents]
            if why and tasks is self._due.get(home):
                behind_blocked[key] = why
            if key in self._under_way or why is not None:
                continue
            record = self._queue.records[key]
            is_early = bool(parents) and self._has_overtaken(record)
            if not (is_early or self._may_still_write(record, node)):
                run_key = record.telling_run() or ""
                sizes = [content.size for content in record.runs[run_key].results]
                weight = SMALL_WEIGHT if sum(sizes) <= SMALL_BYTES else 1.0
                self._under_way[key] = home, weight
                self._owner.emit(Bring(record, run_key, node))
                room -= weight
                last = key
        for key, why in behind_blocked.items():
            self._queue.set_undelivered(key, why)
            self._owner.turn_by(self._owner.now)
        return last

    def _may_still_write(self, record: Record, node: str) -> bool:
        """Return whether a duplicate run at home could overwrite a task's results."""
        if len(record.runs) == 1:
            return False
        runs = [run for run in record.runs.values() if run.is_direct]
        is_on_ghost = any(run.phase in LIVING and run.worker == node for run in runs)
        return is_on_ghost or bool(runs and record.key in self._running.values())

    def _awaited_by(self, parents: Parents, home: Home) -> str | None:
        """Return None if no earlier result is due; else why one is blocked, or ''."""
        earlier = self.due_among(self._chains.inheritance(parents).keys)
        for blocked in self._blocked.get(home, {}).values():
            if blocked.obstacle and not earlier.isdisjoint(blocked.tasks):
                return AWAITS_DISK + blocked.obstacle
        return "" if any(self._is_due(each, home) for each in earlier) else None

    def _has_overtaken(self, record: Record) -> bool:
        """Return whether the end of a task before this one has yet to arrive."""
        if not self._chains.is_behind(record, record.telling_run() or ""):
            return False
        roots = self._chains.inheritance(parents_of(record)).ancestry.tasks
        earlier = filter(None, map(self._queue.newest, roots))
        return any(t.state in UNFINISHED and t.home == record.home for t in earlier)

    def on_outcome(
        self, key: str, run_key: str, outcome: Delivery, text: str, blame: str = ""
    ) -> None:
        """Record the outcome of a delivery, with a remark or a reason for the user.

        `blame` is what the job is to avoid if the run is void; see verdicts.py.
        """
        self._owner.turn_by(self._owner.now)
        if key in self._under_way:
            home, _ = self._under_way.pop(key)
            self._changed[home] = None
            if outcome is Delivery.UNREACHABLE:
                self._retry_at[home] = self._owner.now + AGAIN_S
        record = self._queue.records.get(key)
        if record is None:
            return
        text = text[:WORDS_CHARS].replace("\0", " ")
        if outcome is Delivery.DELIVERED:
            self._queue.change(key, "brought", text or HOME)
        elif outcome is Delivery.FAILED:
            self._queue.set_undelivered(key, text or "delivery failed")
        elif outcome is Delivery.BLOCKED:
            self._on_blocked(record, (AWAITS_DISK + text)[:WORDS_CHARS])
        elif outcome in (Delivery.LOST, Delivery.VOID) and run_key in record.runs:
            why = {"void": text, "blame": blame} if outcome is Delivery.VOID else {}
            self._queue.advance(key, run_key, Phase.UNDONE, **why)
            self._queue.set_undelivered(key, "")

    def _on_blocked(self, record: Record, why: str) -> None:
        if record.delivery_error and not record.awaits_disk:  # It was withdrawn.
            return
        # A new figure for the lacking room is not worth a write on every comrade.
        if _FIGURE.sub("", why) != _FIGURE.sub("", record.undelivered):
            self._queue.set_undelivered(record.key, why)
        self._follow_blocked(self._queue.records[record.key])
        blocked = self._blocked_beside(record)
        now = self._owner.now
        if blocked is not None and (
            blocked.trial == record.key or blocked.try_at < now
        ):
            took_s = now - blocked.tried_at if blocked.trial == record.key else 0.0
            pause_s = min(max(PAUSE_FACTOR * took_s, PAUSE_LEAST_S), PAUSE_MOST_S)
            blocked.trial = ""
            blocked.try_at = now + pause_s
