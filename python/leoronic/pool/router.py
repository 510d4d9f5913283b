"""Decides whether pending calls go to warm workers or become tasks of the queue.

1. A pool without a name uses workers. Borrowed nodes cannot have any, so they get
   tasks with the calls that the workers would not reach soon.
2. A named pool prefers tasks, which a killed script does not interrupt. It uses
   workers when starting processes for the pending calls would be a large part of
   the work. standby.py then makes the calls outlive the script.
3. Once a call has needed a fork of the script, all go to such workers.
"""

from __future__ import annotations

import time
from typing import NamedTuple

from ..inputs.call_files import Workaround
from .call_gaps import Gap
from .link import NodeLink
from .open_calls import OpenCalls
from .queued import SETUP_FACTOR, TRIAL_S, QueuedCalls
from .remedies import Remedies
from .standby import Standbys
from .warm import WarmWorkers
from .worker_links import WorkerLinks

TASK_START_S = 0.2  # the least that starting a task is assumed to take
OVERDUE_S = 2.0  # a call that has waited this long for a worker may go anywhere
HEAVY_SETUP_S = 0.5  # from here on, imports and the initializer are worth saving


class ScriptState(NamedTuple):
    """What the user's threads have done."""

    may_close: bool  # no more calls are expected soon
    is_leaving: bool  # the main thread has ended
    is_urgent: bool  # ... after a Ctrl-C
    has_cancelled: bool  # a call, since the previous step


class Router:
    """Connects the parts that run the calls of one link."""

    def __init__(self, link: NodeLink, backlog: OpenCalls, lends_core: bool) -> None:
        self._link = link
        self._backlog = backlog
        self._lends_core = lends_core
        self._is_named = bool(link.options.name)
        self._remedies = Remedies(link.options, link.status, backlog)
        self._queued = QueuedCalls(link, backlog)
        self._standbys = Standbys(link, backlog, self._queued)
        self._worker_links = WorkerLinks(
            link, backlog, self._standbys.note, self._standbys.release
        )
        self._warm = WarmWorkers(link, backlog, self._worker_links)

    def step(self, script: ScriptState) -> bool:
        """Make all decisions that are due. Return whether the link may be closed."""
        backlog = self._backlog
        queued = self._queued
        workers = self._worker_links.workers
        for call in backlog.admit():
            if not queued.adopt(call):
                backlog.pending.append(call)
                if call.need is not None:
                    self._remedies.move(Gap(*call.need), [call])
        is_closing = script.may_close and not backlog.open
        has_forks = backlog.forks.is_used
        needs_cores = queued.is_waiting() and not has_forks
        prefers_workers = has_forks or self._prefers_workers(script.is_leaving)
        uses_workers = prefers_workers and not needs_cores
        is_insured = self._is_named and not (self._lends_core or has_forks)
        if is_insured:
            self._standbys.cover(workers, uses_workers, script.is_urgent)
        if uses_workers:
            self._dispatch_to_workers()
        else:
            queued.take_back_overflow()
            is_limited = bool(self._link.options.max_workers)
            busy = [w.task for w in workers if w.calls and w.view and is_limited]
            queued.dispatch(script.is_urgent, after=busy)
        self._warm.tend(script.has_cancelled, needs_cores or is_closing)
        queued.tend(script.has_cancelled)
        self._standbys.save(is_closing or script.is_leaving)
        if queued.adding or self._standbys.has_unsaved() or self._link.deletions:
            return False
        if self._is_named and script.is_leaving:
            if self._standbys.covers(workers) if is_insured else not backlog.open:
                return not backlog.incoming and backlog.head() is None
        return is_closing and all(w.is_stopped and not w.held for w in workers)

    def _prefers_workers(self, is_leaving: bool) -> bool:
        backlog = self._backlog
        status = self._link.status
        if self._lends_core:
            return True
        if not status.own_slots or (backlog.unfit and status.own_slots < status.slots):
            return False
        if self._link.options.max_workers and self._queued.has_tasks():
            return False
        if not self._is_named:
            return True
        head = backlog.head()
        if head is None or is_leaving:
            return False
        has_workers = any(worker.is_serving for worker in self._worker_links.workers)
        if time.monotonic() > head.submitted_at + TRIAL_S and not has_workers:
            return False  # A standby needs a worker.
        seconds = max(TASK_START_S, backlog.setup_seconds)
        seconds *= SETUP_FACTOR if seconds > HEAVY_SETUP_S else 1
        return backlog.pending_seconds() <= seconds * status.own_slots

    def _dispatch_to_workers(self) -> None:
        backlog = self._backlog
        queued = self._queued
        while backlog.head() is not None and queued.adopt(backlog.pending[0]):
            backlog.pending.popleft()
        self._warm.dispatch(self._lends_core)
        status = self._link.status
        is_at_home = backlog.forks.is_used or Workaround.AT_HOME in backlog.manners
        if (
            is_at_home
            or status.own_slots == status.slots
            or any(worker.is_idle for worker in self._worker_links.workers)
        ):
            queued.take_back_overflow()
        elif not self._is_named and self._is_too_much_for_workers():
            queued.overflow()

    def _is_too_much_for_workers(self) -> bool:
        """Return whether a new task would get to a pending call before the workers."""
        backlog = self._backlog
        head = self._backlog.head()
        if head is None:
            return False
        if time.monotonic() > head.submitted_at + OVERDUE_S:
            return True
        starting = sum(not worker.is_ready for worker in self._worker_links.workers)
        seconds = max(TASK_START_S, backlog.setup_seconds) * self._link.status.own_slots
        return len(backlog.pending) > starting and backlog.pending_seconds() > seconds
