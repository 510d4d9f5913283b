"""leoronic_wait, and `attend`, with which any verb waits for tasks."""

from __future__ import annotations

from typing import Awaitable, Callable, Optional, Sequence

from commands.following import (
    causes,
    lookup,
    lost_outputs,
    printing,
    reasons,
    uncollected,
)
from commands.following.awaited_disks import DiskWait
from commands.following.collisions import Collisions
from commands.following.gaps import Gaps
from commands.following.lookup import is_awaited, title
from commands.following.printing import OutputPrinter, Streams
from commands.following.progress import Progress
from commands.following.summary import Summary
from commands.following.task_counts import TaskCounts
from commands.following.task_list import TaskList
from commands.following.unread_outputs import UnreadOutputs
from commands.port.bookmark import WaitPosition
from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import TIMED_OUT, Refused, WrongOutput, parse_seconds
from commands.port.wording import counted
from commands.tasks import output_files
from node.contents.delivery_notes import (
    LISTED_MAX,
    UNLESS_MIRRORED,
    split_outside,
    split_report,
)
from node.futures import NEVER
from records.compat import NamedTuple
from records.record import HOME, NO_CONTENT, Record, State
from records.submitter import KEEP

# While many tasks remain, their output is collected for this long and sent as one
# block, because each block can cost the caller's shell a fork.
BATCH_S = 0.02
BATCH_FROM_TASKS = 16
SILENT_TASKS = 3  # in a row without output; the next is then seldom asked for any

# Is given a finished task and all that remain. It may return a retry to be followed.
Replacer = Callable[[Record, TaskList], Awaitable[Optional[Record]]]


class Manner(NamedTuple):
    """How `attend` follows its tasks."""

    from_first_attempt: bool = False  # It prints the failed attempts too.
    replacer: Replacer | None = None


USUAL = Manner()


class WaitScope(NamedTuple):
    """The keys of the tasks that a leoronic_wait is about."""

    by_id: set[str]  # those that it named by id, so that no retry replaces them
    covered: set[str]  # those that the shell has waited for, once it ends


async def wait(call: Call) -> int:
    """leoronic_wait [--timeout T] [ID|NAME...]: wait until tasks have finished.

    Without arguments, or with "all", it waits for everything that is unfinished
    now. It then also reports on the tasks that this shell has added since its
    last leoronic_wait, even if they have already failed.

    --timeout T   give up after T: seconds, or 90s, 10m, 1h30m

    Returns 0 if every task succeeded and its results were delivered, 124 after
    the timeout, and 1 otherwise.
    """
    core = call.core
    options, words = call.parse(0, ANY_NUMBER, "timeout=")
    deadline = NEVER
    if "timeout" in options:
        deadline = core.now + parse_seconds("--timeout", options["timeout"])
    by_id: set[str] = set()
    jobs: list[str] = []
    is_everything = "all" in words or not words
    while any(is_everything or job in words for job in core.deliveries.growing_jobs()):
        if core.now >= deadline:
            call.err("timed out: a map is still adding its tasks")
            return TIMED_OUT
        await call.wait_for_change(deadline)
    if is_everything:
        covered = set(call.unwaited)
        remaining = await _all_tasks(call, covered)
    else:
        remaining, by_id, jobs = await _named_tasks(call, words)
        covered = set(remaining.keys)
    failures = lookup.listing(call)
    summary = Summary(call, jobs)
    last = remaining[0] if words == ["last"] else None
    code = await _await_all(
        call, remaining, WaitScope(by_id, covered), deadline, failures, summary
    )
    await output_files.report(call, None if is_everything else covered)
    if last:
        call.err(lookup.rest_of_job(core, last, "wait"))
    return code


async def resume_wait(
    call: Call,
    remaining: TaskList,
    by_id: list[str],
    failed: list[str],
    seconds: float,
    deadlines: dict[str, float],
) -> int:
    """Continue a wait after an update. A deadline holds only on its node's clock."""
    covered = {*failed, *call.bookmark.start.failures, *remaining.keys}
    deadline = min(call.core.now + seconds, deadlines.get(call.core.me.node_id, NEVER))
    failures = lookup.listing(call).add_keys(failed)
    summary = Summary(call, call.bookmark.start.jobs)
    await summary.catch_up(remaining)
    return await _await_all(
        call, remaining, WaitScope(set(by_id), covered), deadline, failures, summary
    )


async def _await_all(
    call: Call,
    remaining: TaskList,
    scope: WaitScope,
    deadline: float,
    failures: TaskList,
    summary: Summary,
) -> int:
    """Wait for tasks and their retries, report the failures, and return the code."""
    core = call.core
    total = len(remaining)
    call.bookmark.ends_as(
        "wait",
        lambda: {
            "by_id": list(scope.by_id),
            "failed": failures.keys,
            "seconds": deadline - core.now,
            "deadlines": {core.me.node_id: deadline},
        },
    )
    while remaining:
        failures.add_from(await attend(call, remaining, (), deadline, summary))
        if remaining:
            unfinished = len(lookup.awaited(core, remaining))
            call.err(f"timed out: {unfinished} of {counted(total)} not finished")
            return TIMED_OUT
        failures, remaining = await _split_off_retried(call, failures, scope.by_id)
    uncollected.collect_covered(call, scope.covered)
    acked = await call.sync()
    if acked.error:
        call.err(f"the tasks finished, but a restart may forget that: {acked.error}")
    call.forget(scope.covered)
    code = await causes.report_failures(call, failures)
    await summary.report(failures)
    return code


async def _all_tasks(call: Call, unwaited: set[str]) -> TaskList:
    """Return the unfinished tasks, and those of this shell with something to report."""
    records = lookup.listing(call, call.core.scheduler.unfinished)
    for record in lookup.listing(call).add_keys(call.core.deliveries.away):
        if record.state is State.DONE and call.core.is_coming(record):
            records.append(record)  # For the user, it is unfinished until delivered.
        await call.checkpoint()
    for record in lookup.newest_tries(call, unwaited.difference(records.keys)).by_age():
        has_report = record.is_away or record.brought not in ("", HOME)
        if record.state is State.FAILED or (record.state is State.DONE and has_report):
            records.append(record)
        await call.checkpoint()
    return records.distinct()


async def _named_tasks(
    call: Call, words: list[str]
) -> tuple[TaskList, set[str], list[str]]:
    """Return the tasks that some words mean, the keys named by id, and the jobs."""
    records = lookup.listing(call)
    by_id = set()
    jobs = []
    for word in words:
        found = await lookup.match(call, word)
        records.add_from(found.records)
        if found.job:
            jobs.append(found.job)
        else:
            by_id.add(found.records[0].key)
        await call.checkpoint()
    return records.distinct(), by_id, jobs


async def _split_off_retried(
    call: Call, failures: TaskList, by_id: set[str]
) -> tuple[TaskList, TaskList]:
    """Return the failures that are final, and the retries that replace the others.

    An id means one try. A job means the newest, which may have been added meanwhile.
    """
    final = lookup.listing(call)
    retries = lookup.listing(call)
    for record in failures:
        retry = None if record.key in by_id else lookup.retry_of(call.core, record)
        if retry is None:
            final.append(record)
        else:
            retries.append(retry)
        await call.checkpoint()
    return final.distinct(), retries.distinct()


async def attend(
    call: Call,
    remaining: TaskList,
    streams: Streams,
    until: float = NEVER,
    summary: Summary | None = None,
    manner: Manner = USUAL,
) -> TaskList:
    """Wait until tasks have finished and any results due here have been delivered.

    Meanwhile print their `streams`, one task after the other. Return the tasks that
    failed, were deleted or could not deliver. Raise Refused if the rest cannot start,
    and WrongOutput if all succeeded but an output is missing, or a replaced run has
    left a part on stdout. Raise DiskAwaited if some have waited too long for a disk.

    Tasks are removed from `remaining` as they finish. Those still in it on return were
    unfinished at the deadline.
    """

    def printer_of(record: Record) -> OutputPrinter:
        return OutputPrinter(call, record, streams, manner.from_first_attempt)

    with UnreadOutputs(call, streams) as unread:
        await unread.expect(remaining)
        notes = Notes(call, unread, summary or Summary(call))
        notes.replacer = manner.replacer
        if notes.summary.is_map:
            notes.file = await output_files.begin(call, remaining)
        try:
            with TaskCounts(call.core, remaining) as counts:
                failures = await _follow(
                    call, counts, streams, until, printer_of, notes
                )
        except Refused:
            notes.gaps.report(call)
            raise
        if notes.file and not (remaining or notes.flaws()):
            await call.caller.await_written()  # A suspended shell may never do so.
            notes.file.settle(call, has_failures=State.FAILED in failures.states())
    refusal = notes.disks.refusal
    notes.conclude(has_failures=bool(failures or remaining or refusal))
    if refusal is not None:
        await causes.report_failures(call, failures)
        raise refusal
    return failures


async def _follow(
    call: Call,
    counts: TaskCounts,
    streams: Streams,
    until: float,
    printer_of: Callable[[Record], OutputPrinter],
    notes: Notes,
) -> TaskList:
    """The loop of `attend`: print the tasks in order; return the unsuccessful ones."""
    core, remaining = call.core, counts.tasks
    start = call.bookmark.take_start()
    failures = _earlier_failures(call, start, counts, notes)
    progress = Progress(call, counts, is_logged=not streams)
    remaining.reverse()  # The next task to print is last, where it is cheap to drop.
    printer = printing.continued(call, remaining, streams, start)
    call.bookmark.place = lambda: _position(remaining, failures, notes, printer)
    is_batching = False
    lost_workers: set[str] = set()
    while remaining:
        notes.summary.watch()
        version = core.queue.version
        record = printing.newest(core, remaining[-1])
        is_given_up = await notes.disks.gives_up(record)
        leaves_gap = is_given_up and bool(streams) and record.state is State.WAITING
        is_finished = (is_given_up and not leaves_gap) or not is_awaited(core, record)
        printer = printer or printer_of(record)
        notes.prepare(printer, record, follows_failure=bool(failures))
        has_printed = await printer.print_more(record)
        if printer.lost_with:
            await _follow_remade(call, remaining, printer, lost_workers)
            continue
        is_unchanged = version == core.queue.version
        is_all_printed = printer.is_complete or (is_unchanged and not has_printed)
        is_finished &= is_given_up or not is_awaited(core, record)
        if is_finished and is_all_printed:
            if not await notes.follow_replacement(record, printer, counts):
                notes.report(record, printer)
                _take_off(record, counts, None if is_given_up else failures)
            printer = None
            is_batching = bool(streams) and len(remaining) >= BATCH_FROM_TASKS
            await call.checkpoint()
        elif has_printed or not is_unchanged:
            await call.wait_for_room()
        elif core.now >= until or leaves_gap:
            break
        elif core.now >= progress.due_at:
            await progress.update()
            counts.pack_if_due()
        elif is_batching:
            is_batching = False
            await call.sleep(BATCH_S)
        else:
            poll_at = printer.poll_at if streams and record.living() else NEVER
            due_at = min(until, progress.due_at, notes.disks.due_at, poll_at)
            await call.wait_for_change(due_at)
    call.bookmark.place = None
    return failures


def _take_off(record: Record, counts: TaskCounts, failures: TaskList | None) -> None:
    """Be done with the next task. Without `failures`, its outcome does not count."""
    counts.tasks.drop_last()
    if failures is not None and reasons.is_unsuccessful(record):
        failures.append(record)
    else:
        counts.drop(record.key)


def _earlier_failures(
    call: Call, start: WaitPosition, counts: TaskCounts, notes: Notes
) -> TaskList:
    """Take over what a wait had found before an update, and return its failures."""
    failures = lookup.listing(call).add_keys(start.failures)
    notes.earlier_flaws = start.flaws
    counts.add_failed(failures)
    return failures


async def _follow_remade(
    call: Call, remaining: TaskList, printer: OutputPrinter, known: set[str]
) -> None:
    """Go on after the next task's output was lost. `known`: the workers so far."""
    worker = printer.lost_with
    printer.lost_with = ""
    records = call.core.queue.records
    record = records.get(remaining.keys[-1], remaining[-1])
    remaining.drop_last()  # It may be a copy that stays finished.
    remaining.append(record)
    if printer.may_remake and worker not in known:
        known.add(worker)
        run = next(run for run in record.runs.values() if run.worker == worker)
        node = run.detail.get("node", "a machine")
        call.err(f"some output was lost on {node}, so those tasks run again")
        others = filter(None, map(records.get, reversed(remaining.keys)))
        await lost_outputs.undo_all_of(call, worker, others)


def _position(
    remaining: TaskList, failures: TaskList, notes: Notes, printer: OutputPrinter | None
) -> WaitPosition:
    """Return how far a wait has come. `remaining` is in reverse order."""
    return (printer.place() if printer else WaitPosition())._replace(
        remaining=remaining.keys[::-1],
        failures=list(failures.keys),
        flaws=notes.flaws(),
        jobs=list(notes.summary.jobs),
        output_task=notes.file.key if notes.file else "",
    )


class Notes:
    """Prints the messages that accompany the outputs of a wait, each only once.

    They are about delivered files, missing output and avoided machines.
    """

    def __init__(self, call: Call, unread: UnreadOutputs, summary: Summary) -> None:
        self.summary = summary
        self.file: output_files.NotedFile | None = None  # which gets the outputs
        self.replacer: Replacer | None = None
        self.disks = DiskWait(call)
        self.gaps = Gaps()
        self.earlier_flaws: Sequence[str] = ()  # `flaws` from before an update
        self._call = call
        self._unread = unread
        self._jobs: set[str] = set()  # the labels of the tasks with gaps
        self._has_reported_removal = False  # once for a call is enough
        self._avoidances = causes.Avoidances(call)
        self._errors: set[str] = set()  # digests of failed tasks' stderr
        self._collisions = Collisions()
        self._spoiled: Record | None = None  # A replaced run of it is in the output.
        self._outside: list[str] = []  # the first new files outside the directory
        self._outside_count = 0
        self._silent = 0  # tasks in a row without output

    def prepare(
        self, printer: OutputPrinter, record: Record, follows_failure: bool
    ) -> None:
        """Tell a task's printer what the earlier tasks have shown."""
        printer.follows_failure = follows_failure
        printer.is_likely_silent = self._silent >= SILENT_TASKS
        if self._errors and _errors_of(record) in self._errors:
            printer.skip_errors()

    async def follow_replacement(
        self, record: Record, printer: OutputPrinter, counts: TaskCounts
    ) -> bool:
        """Put a retry in the place of the next task; return whether there is one."""
        if self.replacer is None or printer.has_printed:
            return False
        retry = await self.replacer(record, counts.tasks)
        if retry is None:
            return False
        self._unread.on_printed(record.key)
        counts.replace_last(retry)
        await self._unread.expect(lookup.listing(self._call, [retry]))
        return True

    def flaws(self) -> list[str]:
        """Return what is wrong with the output that has been printed."""
        record = self._spoiled
        problems = [*self.earlier_flaws, *self.gaps.messages()]
        if record is not None:
            problems.append(
                f"the output is wrong: it includes a part from a run of {title(record)}"
                " that did not count. For the right one, see: leoronic_get_output "
                + (lookup.word_for(self._call.core, record.label) or record.shown)
            )
        return problems

    def conclude(self, has_failures: bool) -> None:
        """Print the messages that concern all tasks.

        If the printed output is wrong and no task has failed, raise WrongOutput, so
        that the call does not pass for a success.
        """
        self._avoidances.report()
        if self._outside and self._call.terms.has_command_line:  # A script expects it.
            more = self._outside_count - len(self._outside)
            paths = ", ".join(self._outside)
            if more:
                paths += f" and {more} more"
            self._call.err(f"new outside this directory: {paths}")
        call = self._call
        problems = self.flaws()
        last = problems.pop() if problems and not has_failures else ""
        for problem in problems:
            call.err(problem)
        if last:
            for label in self._jobs:  # Otherwise the same map would attach to it again.
                call.forget(call.core.queue.labels.get(label, ()))
            uncollected.set_collected(call, self._jobs, True)
            raise WrongOutput(last)

    def report(self, record: Record, printer: OutputPrinter) -> None:
        """Print what delivery has renamed, kept or left out of a finished task."""
        self._silent = 0 if printer.has_printed else self._silent + 1
        self._avoidances.note(record)
        self.summary.note(record)
        self._unread.on_printed(record.key)
        self.gaps.note(record, printer.missing)
        if printer.missing:
            self._jobs.add(record.label)
        if printer.is_spoiled:
            self._spoiled = record
        if printer.has_shown_errors(record) and _fails_anonymously(record):
            name = lookup.short_title(record.label.name, record.value)
            self._call.err(f"the error above is from {name}")
        if _errors_of(record):
            self._errors.add(_errors_of(record))
        report, submitter = record.brought, record.needs.submitter
        if submitter and submitter.removals == KEEP:  # That rules out --mirror.
            report = report.replace(UNLESS_MIRRORED, "")
        notes, removal = split_report(self._call.terms.of_stored(report))
        notes, paths, more = split_outside(notes)
        paths = [path for path in paths if path not in self._outside]
        self._outside = [*self._outside, *paths][:LISTED_MAX]
        self._outside_count += len(paths) + more
        notes = self._collisions.condense(record, notes)
        if notes:
            self._call.err(f"{title(record)}: {notes}")
        if removal and not self._has_reported_removal:
            self._has_reported_removal = True
            self._call.err(f"{title(record)}: {removal}")


def _fails_anonymously(record: Record) -> bool:
    """Return whether a map's task has failed, and its last error omits its value."""
    is_named = not record.value.isalnum() and record.value in reasons.cause(record)
    return record.state is State.FAILED and bool(record.value) and not is_named


def _errors_of(record: Record) -> str:
    """Return the digest of a failed task's stderr, or ''."""
    if record.state is not State.FAILED:
        return ""
    return reasons.detail(record).get("err", NO_CONTENT).digest
