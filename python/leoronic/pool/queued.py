"""Runs calls as ordinary tasks of the queue, which outlive the script.

Short calls are put together so that starting a task is a small part of its time. A
task's command ends with the beginnings of its calls' ids. From those, a later run of a
named pool knows which tasks to join, and their output holds the results.
"""

from __future__ import annotations

import math
import time
from typing import Awaitable, Iterator, Sequence

from ..calls import Future, TaskDied, show_output
from ..messages import LARGE_BYTES, Broken, Look, Report, Unfit, Use, digest_of
from ..pickling import logs
from . import batches
from .batches import CALLS_MAX, HINT_CHARS, BatchTask, hints_of, large_blobs
from .link import FINISHED, Ending, NodeLink
from .open_calls import OpenCalls
from .remedies import BLAMES, Remedies
from .status import BORROWED, TaskStatus
from .stored_results import StoredResult, stored_in
from .task_folder import TaskRequest, program_files

TASK_S = 1.0  # short calls are put together until a task takes this long
SETUP_FACTOR = 10  # ... or this many times as long as its imports
TRIAL_S = 5.0  # a named pool holds calls back this long to learn their duration
BURST_S = 0.25  # calls that are submitted this close together are grouped together
TASK_BYTES = 32 << 20  # of one task's arguments
PARCEL_TASKS, PARCEL_BYTES = 200, 1 << 20  # of tasks that share one plan
UNTIMED_TASKS_MAX = 2000  # calls of unknown duration are spread over this many
UNSTARTED = ("", "waiting")


class QueuedCalls:
    """The tasks of one link."""

    def __init__(self, link: NodeLink, backlog: OpenCalls) -> None:
        self.adding = 0  # requests in progress
        self._link = link
        self._backlog = backlog
        self._remedies = Remedies(link.options, link.status, backlog)
        self._is_named = bool(link.options.name)
        self._job = link.options.name or link.transient_name
        self._options_hash = digest_of(*link.options.words())[:5]
        self._tasks: dict[str, BatchTask] = {}
        self._hints: dict[str, str] = {}  # of the tasks that may still be joined
        self._tasks_with: dict[str, list[str]] = {}  # by hint, oldest first
        self._used_ids: set[str] = set()
        self._has_outdated = False  # tasks whose results this version cannot use
        self._stored: dict[
            str, StoredResult
        ] = {}  # for calls that may yet be submitted
        self._to_follow: list[str] = []
        self._by_job: list[str] = []  # for max_workers: the latest task of each
        self._calls_max = min(CALLS_MAX, link.options.calls_per_process)  # of a task
        self._peak = 0  # the most calls pending since there were none
        link.on_new_task = self._on_new_task

    def is_waiting(self) -> bool:
        """Return whether a task needs a core that a warm worker may be holding."""
        return not all(task.is_overflow for task in self._waiting())

    def has_tasks(self) -> bool:
        """Return whether calls are in tasks, other than those for borrowed nodes."""
        return not all(task.is_overflow for task in self._tasks.values())

    def _waiting(self) -> Iterator[BatchTask]:
        state = self._link.status.state
        return (task for task in self._tasks.values() if state(task.id) in UNSTARTED)

    # --- joining the tasks of earlier runs --------------------------------------------

    def _on_new_task(self, task: TaskStatus) -> None:
        if task.id not in self._used_ids:
            self._index(task.id, task.calls)
        if task.state not in ("failed", "deleted"):
            self._has_outdated |= batches.is_of_version_1_0(task.id)

    def _index(self, task: str, hints: str) -> None:
        self._used_ids.add(task)
        if self._is_named and hints:
            self._hints[task] = hints
            for start in range(0, len(hints), HINT_CHARS):
                hint = hints[start : start + HINT_CHARS]
                self._tasks_with.setdefault(hint, []).append(task)

    def adopt(self, call: Future) -> bool:
        """Answer a call from a stored result, or join it to a task that has it."""
        if not self._is_named:
            return False
        stored = self._stored.pop(call.id, None)
        if stored is not None and self._reuse(call, stored, is_stored=True):
            return True
        for name in reversed(self._tasks_with.get(call.id[:HINT_CHARS], ())):
            task = self._tasks.get(name) or self._join(name)
            if task is not None and not task.is_dropped:
                task.give([call])
                return True
        if self._has_outdated and not self._tasks_with:  # the first run since then
            self._backlog.tell_of_recomputing("they are from Leoronic 1.0")
        return False

    def _join(self, name: str) -> BatchTask | None:
        hints = self._hints.pop(name, "")
        state = self._link.status.state(name)
        if not hints or state == "deleted":
            return None
        if state == "waiting" and batches.has_other_options(name, self._options_hash):
            self._link.delete(name)  # Its needs have been corrected since.
            return None
        self._to_follow.append(name)
        return self._track(BatchTask(name, hints, False, state in FINISHED))

    def _track(self, task: BatchTask) -> BatchTask:
        self._tasks[task.id] = task
        self._link.spawn(self._await_end(task, self._link.ending_of(task.id)))
        return task

    # --- decisions --------------------------------------------------------------------

    def tend(self, has_cancelled: bool) -> None:
        """Do what is due for the tasks that exist."""
        if self._to_follow:
            self._link.spawn(self._link.follow(self._to_follow))
            self._to_follow = []
        if not self._tasks:
            return
        if has_cancelled:
            for task in list(self._tasks.values()):
                self._drop_if_unwanted(task)
        for stuck in self._link.status.stuck():
            if stuck.id in self._tasks:
                self._on_stuck(self._tasks[stuck.id], stuck.obstacle)
        for name in self._link.status.sent_to_absent_home(BLAMES):
            if name in self._tasks:
                self._on_stuck(self._tasks[name], "this machine takes no calls")
        for task in list(self._waiting()) if self._backlog.forks.is_used else ():
            self._drop(task)

    def take_back_overflow(self) -> None:
        """Make the calls that are waiting for a borrowed node pending again."""
        for task in list(self._waiting()):
            if task.is_overflow:
                self._drop(task)

    def _drop_if_unwanted(self, task: BatchTask) -> None:
        has_only_these = len(task.calls) * HINT_CHARS >= len(task.hints)
        if has_only_these and not any(call.is_open for call in task.calls.values()):
            self._drop(task)

    def _drop(self, task: BatchTask) -> None:
        if not task.is_dropped and not task.had_finished:
            task.is_dropped = True
            self._link.delete(task.id)

    def _on_stuck(self, task: BatchTask, obstacle: str) -> None:
        needs = next((call.needs for call in task.calls.values()), "")
        calls = list(task.calls.values())
        if (
            not task.is_own
            or task.is_overflow
            or self._remedies.on_void(task.id, calls)
        ):
            self._drop(task)  # A new one will try all nodes again.
        elif needs in self._backlog.unfit:
            self._backlog.give_up_on(needs)
        else:
            self._backlog.warn_stuck(obstacle)
        self._drop_if_unwanted(task)

    def dispatch(self, is_urgent: bool, after: Sequence[str]) -> None:
        """Turn pending calls into tasks, which start when the tasks `after` have ended.

        The queue gets little more than it can run, so that later calls are grouped by
        better estimates. A named pool hands over everything after a short trial.
        """
        backlog = self._backlog
        slots = self._link.status.slots
        self._peak = max(self._peak, len(backlog.pending)) if backlog.pending else 0
        if not is_urgent and self._is_worth_waiting(slots):
            return
        parcel: list[list[Future]] = []
        size = 0
        while not self.adding and len(parcel) < PARCEL_TASKS and size < PARCEL_BYTES:
            head = backlog.head()
            if head is None:
                break
            if self.adopt(head):
                backlog.pending.popleft()
                continue
            is_overdue = is_urgent or time.monotonic() > head.submitted_at + TRIAL_S
            limit = slots if backlog.estimate(head) is None else 2 * slots
            if len(self._tasks) + len(parcel) >= limit:
                if not (self._is_named and is_overdue):
                    break
            group = self._take_group(head, slots)
            if parcel and not self._may_share_plan(parcel[0], group):
                backlog.requeue(group)
                break
            parcel.append(group)
            size += sum(call.own_bytes(LARGE_BYTES) for call in group)
        if parcel:
            self._add(parcel, after)

    def overflow(self) -> None:
        """Turn the first pending calls into a task for borrowed nodes, if one fits."""
        status = self._link.status
        head = self._backlog.head()
        self._peak = len(self._backlog.pending)
        spare = status.slots - status.own_slots
        limit = spare if self._link.options.max_workers else 2 * spare
        if head is not None and not self.adding and len(self._tasks) < limit:
            self._add([self._take_group(head, status.slots)], (), is_overflow=True)

    def _is_worth_waiting(self, slots: int) -> bool:
        """Return whether short calls are still arriving, too few to fill the tasks."""
        pending = self._backlog.pending
        now = time.monotonic()
        if not pending or now > pending[0].submitted_at + TRIAL_S:
            return False
        estimate = self._backlog.estimate(pending[0])
        if estimate is None or estimate > BURST_S:
            return False
        is_arriving = now < pending[-1].submitted_at + BURST_S
        return is_arriving and estimate * len(pending) < TASK_S * slots

    def _take_group(self, head: Future, slots: int) -> list[Future]:
        backlog = self._backlog
        seconds = TASK_S
        if "timeout" not in self._link.options.given:
            seconds = max(TASK_S, SETUP_FACTOR * backlog.setup_seconds)
        estimate = backlog.estimate(head)
        if estimate is None:
            is_trial = len(self._tasks) < slots
            count = 1 if is_trial else math.ceil(self._peak / UNTIMED_TASKS_MAX)
        else:
            count = batches.size(estimate, seconds, self._peak, slots)
        group = [backlog.pending.popleft()]
        blobs = set(head.blobs)
        size = 0
        while len(group) < min(count, self._calls_max) and size < TASK_BYTES:
            call = backlog.head()
            if (
                call is None
                or call.name != head.name
                or not self._goes_with(head, call)
            ):
                break
            if not self.adopt(backlog.pending.popleft()):
                group.append(call)
                size += sum(
                    len(b.data) for d, b in call.blobs.items() if d not in blobs
                )
                blobs.update(call.blobs)
        return group

    def _goes_with(self, head: Future, call: Future) -> bool:
        fits = self._backlog.fits(call, self._backlog.manners_of(head))
        return call.needs == head.needs and fits and call.files.accepts(head.files.view)

    def split(self, calls: Sequence[Future]) -> list[list[Future]]:
        """Divide calls into few groups that can each be a task."""
        groups: list[list[Future]] = []
        for call in calls:
            roomy = (group for group in groups if len(group) < self._calls_max)
            group = next((g for g in roomy if self._goes_with(g[0], call)), [])
            if not group:
                groups.append(group)
            group.append(call)
        return groups

    def _may_share_plan(self, first: list[Future], group: list[Future]) -> bool:
        return (
            not self._link.options.max_workers  # Each has a condition of its own.
            and group[0].name == first[0].name
            and all(self._goes_with(first[0], call) for call in group)
            and large_blobs(first).keys() == large_blobs(group).keys()
        )

    # --- adding -----------------------------------------------------------------------

    def new_id(self, calls: Sequence[str], kind: str = "") -> str:
        """Return an unused id for a task with these calls."""
        name = base = batches.task_id(self._job, self._options_hash, kind, calls)
        attempt = 0
        while name in self._used_ids:
            attempt += 1
            name = f"{base}.{attempt}"
        self._used_ids.add(name)
        return name

    def _add(
        self,
        parcel: list[list[Future]],
        after: Sequence[str],
        is_overflow: bool = False,
    ) -> None:
        groups = {}
        for group in parcel:
            ids = [call.id for call in group]
            name = self.new_id(ids)
            hints = hints_of(ids) if self._is_named else ""
            task = self._track(BatchTask(name, hints, True, False))
            task.is_overflow = is_overflow
            task.give(group)
            groups[name] = group
        limit = self._link.options.max_workers
        if limit:
            self._by_job.extend(groups)
            previous = self._by_job.pop(0) if len(self._by_job) > limit else ""
            after = [*after, previous] if previous in self._tasks else after
        self.send(groups, after, is_overflow)

    def send(
        self,
        groups: dict[str, list[Future]],
        after: Sequence[str],
        is_overflow: bool = False,
    ) -> None:
        """Add tasks, by id, in the background. They wait for the tasks `after`."""
        conditions = [word for task in after for word in ("--if", f"queue:done {task}")]
        conditions += ["--on", BORROWED] if is_overflow else []
        self.adding += 1
        self._link.spawn(self._send(groups, conditions))

    async def _send(self, groups: dict[str, list[Future]], more: list[str]) -> None:
        link = self._link
        calls = [call for group in groups.values() for call in group]
        blobs = dict(link.setup_blobs)
        for call in calls:
            blobs.update(call.blobs)
        requests = {n: [call.request for call in group] for n, group in groups.items()}
        excluded = list(self._backlog.unfit.get(calls[0].needs, ()))
        manners = self._backlog.manners_of(calls[0])
        task_request = TaskRequest(calls[0].files, manners, calls[0].needs, excluded)
        plan = link.plan(task_request, blobs, requests)
        large = [blob for digest, blob in blobs.items() if digest not in plan.blobs]
        values = [
            f"{name}:{hints_of([call.id for call in group])}"
            if self._is_named
            else name
            for name, group in groups.items()
        ]
        program = program_files(link.options, plan, large)
        try:
            await link.add(
                self._job, calls[0].name, values, more, program, task_request
            )
        except (OSError, ValueError) as problem:
            if isinstance(problem, ConnectionError):
                raise
            self._backlog.fail(calls, problem)
            for name in groups:
                link.end(name, Ending("gone", str(problem)))
        finally:
            self.adding -= 1

    # --- results ----------------------------------------------------------------------

    async def _await_end(self, task: BatchTask, future: Awaitable[Ending]) -> None:
        ending = await future
        del self._tasks[task.id]
        messages = list(batches.read_messages(ending.output))
        reports = [message for message in messages if isinstance(message, Report)]
        last = messages[-1] if messages else None
        looks = [look for each in reports if each.seen for look in each.seen.looks]
        calls = list(task.calls.values())
        if ending.is_void and not task.had_finished:
            await self._link.await_status(task.id)
        void = "" if task.had_finished else self._remedies.on_void(task.id, calls)
        whys = (self._remedies.rejects(r, calls) for r in reports * task.is_fresh)
        why = next(filter(None, whys), "") or ending.is_void * (
            void or ending.description
        )
        if why:
            if isinstance(last, Unfit) and last.successor:
                self._abandon(last.successor)
            has_effects = task.is_fresh and (
                task.id in self._link.status.connected
                or any(_is_lasting(look, not ending.is_void) for look in looks)
            )
            return self._remedies.repeat(calls, why, has_effects)
        if not task.had_finished:
            for note in ending.notes:
                self._backlog.tell(note)
            logs.show(record for report in reports for record in report.logged)
        if ending.undelivered and not task.had_finished:
            self._backlog.fail(task.calls.values(), OSError(ending.undelivered))
        answered = set() if ending.undelivered else self._take_results(task, reports)
        self._settle(task, ending, last, bool(answered))

    def _settle(
        self, task: BatchTask, ending: Ending, last: object, has_results: bool
    ) -> None:
        """Fail or requeue the calls that a task has left open, by its last message."""
        left = [call for call in task.calls.values() if call.is_open]
        if task.had_finished or task.is_dropped or ending.state == "gone":
            pass  # Whatever went wrong then may not go wrong again.
        elif isinstance(last, Unfit):
            left = self._on_unfit(task, last, left)
        elif isinstance(last, Broken):
            self._backlog.break_down(last.traceback)
        elif batches.is_standby(task.id) and ending.state not in ("done", "failed"):
            pass  # Its own script no longer needed it.
        elif ending.state == "deleted":
            self._backlog.fail(left, TaskDied(ending.description))
        elif not has_results:
            # If others ran before it, the next call gets a task that starts with it.
            first = [call for call in left if task.begins_with(call)]
            self._backlog.fail(first, TaskDied(ending.description))
        self._backlog.requeue(left)

    def _abandon(self, successor: str) -> None:
        """Delete a task that a rejected one has added, and let no call join it."""
        self._used_ids.add(successor)
        self._hints.pop(successor, None)
        if successor in self._tasks:
            self._drop(self._tasks[successor])
        else:
            self._link.delete(successor, forgets=True)

    def _take_results(self, task: BatchTask, reports: list[Report]) -> set[str]:
        """Answer the calls whose results are valid; return the ids of all results."""
        found = stored_in(reports)
        results = [stored.result for stored in found]
        if results and task.calls:
            pace = self._link.status.pace(found[0].seen.node if found[0].seen else "")
            self._backlog.learn(next(iter(task.calls.values())).name, results, pace)
            self._backlog.learn_setup(reports[-1].setup_seconds / pace)
        for stored in found:
            call = task.calls.get(stored.result.id)
            if call is None:
                if self._is_named and not stored.result.traceback:
                    self._stored[stored.result.id] = stored
            elif not task.is_fresh or stored.seen is None:
                self._reuse(call, stored, task.had_finished)
            elif not self._remedies.repeats_failure(call, stored.result, stored.seen):
                self._answer(call, stored, is_stored=False)
        if not task.had_finished:
            show_output(*batches.last_words(reports))
        return {result.id for result in results}

    def _reuse(self, call: Future, stored: StoredResult, is_stored: bool) -> bool:
        suits = stored.suits(call, self._link, self._backlog)
        return suits and self._answer(call, stored, is_stored)

    def _answer(self, call: Future, stored: StoredResult, is_stored: bool) -> bool:
        if is_stored and stored.result.traceback:
            return False
        show_output(stored.stdout, stored.stderr)
        return self._backlog.finish(call, stored.result, is_stored)

    def _on_unfit(
        self, task: BatchTask, unfit: Unfit, left: list[Future]
    ) -> list[Future]:
        """Move calls to the task that tries other nodes; return those left over."""
        if not left:
            return []
        successor = None
        if unfit.successor:
            self._used_ids.add(unfit.successor)
            self._hints.pop(unfit.successor, None)
            successor = self._tasks.get(unfit.successor)
            if successor is None:
                successor = self._track(
                    BatchTask(unfit.successor, task.hints, True, False)
                )
                successor.is_overflow = task.is_overflow
                successor.is_fresh = task.is_fresh
                self._to_follow.append(successor.id)
            successor.give(left)
        self._remedies.on_unfit(left[0], unfit)
        for other in list(self._tasks.values()):
            self._drop_if_unwanted(other)
        return [] if successor else left


def _is_lasting(look: Look, is_delivered: bool) -> bool:
    """Return whether a look shows something that a second run would do twice."""
    is_amended = look.use is Use.AMEND and bool(look.state)
    return look.use is Use.EFFECT or (is_amended and is_delivered)
