"""Remembering which file gets a map's output, until it has all of it.

After `map ... >scores.txt` only the caller's shell writes that file, while the tasks
outlive it. So the map notes an OutputFile on its oldest task, and withdraws it when
all is printed. Whatever remains is reported from the records, without a look at a disk.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from shlex import quote
from typing import AbstractSet, Container

from commands.following import lookup, reasons
from commands.following.task_list import TaskList
from commands.following.unread_outputs import unread_tasks
from commands.port import bookmark, remote_work
from commands.port.call import Call
from commands.port.errors import Refused
from records.compat import NamedTuple
from records.keys import NUMBER_MAX
from records.record import NO_CONTENT, UNFINISHED, Label, OutputFile, Record, State

EXAMINED_MAX = 2000  # silent tasks; the rest of a larger job may have printed something


class NotedFile(NamedTuple):
    """An output file, with the task that holds the note, and that task's job."""

    key: str
    job: Label
    file: OutputFile

    def tasks(self, call: Call) -> TaskList:
        """Return the newest tries of the tasks whose outputs belong in it, in order."""
        keys = call.core.queue.labels.get(self.job, ())
        tries = lookup.listing(call).add_keys(keys).by_age()
        heads = map(tries.head, range(len(tries)))
        own = (k for order, k, _ in heads if self.file.first <= order <= self.file.last)
        wanted = set(lookup.newest_tries(call, own).keys)
        newest = lookup.newest_tries(call, tries.keys)
        return newest.chosen(i for i, key in enumerate(newest.keys) if key in wanted)

    def shown(self, call: Call) -> str:
        """Return its path as the caller knows it."""
        path = self.file.path
        own = call.core.members.facts_of(call.ghost or call.core.me.node_id)
        if own["lasting_id"] != self.file.node:
            owner = call.core.queue.records.get(self.key, Record()).owner
            return f"{path} on {owner.partition('@')[2]}"
        is_here = call.cwd and path.startswith(call.cwd + "/")
        return path[len(call.cwd) + 1 :] if is_here else path

    @property
    def remedy(self) -> str:
        """The command that completes it, or else prints what its filter is to read."""
        option = " --tag" if self.file.is_tagged else ""
        option = option if self.file.is_filtered else " --complete"
        return f"leoronic_get_output {quote(self.job.name)}{option}"

    def notice(self, call: Call) -> str:
        """Say that it is incomplete, and what to type."""
        aim = "For your pipe's input" if self.file.is_filtered else "To complete it"
        return f"{self.shown(call)} lacks output. {aim}: {self.remedy}"

    def store(self, call: Call, file: OutputFile) -> None:
        """Replace the note."""
        record = call.core.queue.records.get(self.key)
        if record is not None:
            serial = min(record.output.serial + 1, NUMBER_MAX)
            call.core.queue.change(self.key, "output", file._replace(serial=serial))

    def withdraw(self, call: Call) -> None:
        """Remove the note."""
        self.store(call, OutputFile())

    def settle(self, call: Call, has_failures: bool) -> None:
        """Note that all is printed. A retry adds output, which a log can do without."""
        record = call.core.queue.records.get(self.key)
        if has_failures and record and not record.needs.merges_output:
            self.store(call, self.file._replace(seen=call.core.queue.lamport))
        else:
            self.withdraw(call)


def noted(call: Call, jobs: Container[str] | None = None) -> list[NotedFile]:
    """Return the output files of some jobs, or of all."""
    found = (NotedFile(key, *x) for key, x in call.core.queue.output_files.items())
    return [each for each in found if jobs is None or each.job in jobs]


async def callers_file(call: Call) -> OutputFile | None:
    """Return the file that gets the caller's stdout from now on, if there is one."""
    from commands.inputs.output_writing import locate_output

    if call.caller.is_terminal(1) or not call.caller.can_ask:
        return None
    pid = await call.caller.variable("BASHPID") or ""
    with suppress(Refused):
        found = await remote_work.run_on(call, call.ghost, locate_output, pid)
        if found:
            return OutputFile(0, *found)._replace(is_tagged=call.tags_lines)
    return None


async def begin(call: Call, tasks: TaskList) -> NotedFile | None:
    """Note where a map prints some tasks. Return the file, if that will complete it."""
    if call.name == bookmark.VERB:
        key = call.bookmark.start.output_task
        return next((each for each in noted(call) if each.key == key), None)
    file = await callers_file(call) if tasks and call.caller.has_variables else None
    if file is None:
        return None
    oldest = tasks[min(range(len(tasks)), key=tasks.head)]
    last = max(map(tasks.head, range(len(tasks))))[0]
    file = file._replace(first=oldest.order, last=last, tasks=len(tasks))
    new = NotedFile(oldest.key, oldest.label, file)
    is_whole = True
    for old in noted(call):
        if not old.file.is_same(file):
            continue
        if old.job == new.job and not old.file.seen:
            if not set(tasks.keys).issuperset(old.tasks(call).keys):
                is_whole = False  # --resume skips outputs that were never printed.
                start = min(old.file.start, file.start)
                file = old.file._replace(start=start, last=max(old.file.last, last))
        if old.job == new.job or not file.start:
            old.withdraw(call)
    new.store(call, file)
    if call.caller.is_terminal(2):  # Cron would mail it every night.
        call.err(
            f"{new.shown(call)} needs this shell until the job ends. "
            f"If you close it or switch off, later type: {new.remedy}"
        )
    return new if is_whole else None


async def incomplete(
    call: Call, jobs: Container[str], expects_retry: bool = False
) -> list[NotedFile]:
    """Return the files of some jobs that lack output, and that no call is writing."""
    queue = call.core.queue
    files = [x for x in noted(call, jobs) if queue.last_under(x.job.name) == x.job]
    unread = await unread_tasks(call) if files else set()
    found = []
    for each in files:
        tasks = each.tasks(call)
        seen = 0 if expects_retry else each.file.seen
        due = tasks.chosen(i for i in range(len(tasks)) if tasks.head(i)[0] > seen)
        if unread.isdisjoint(tasks.keys) and await _may_have_output(call, due):
            found.append(each)
        await call.checkpoint()
    return [each for each in found if each in noted(call, jobs)]


async def _may_have_output(call: Call, tasks: TaskList) -> bool:
    for record in islice(tasks, EXAMINED_MAX):
        if (
            record.state in UNFINISHED
            or reasons.detail(record).get("out", NO_CONTENT).size
        ):
            return True
        await call.checkpoint()
    return len(tasks) > EXAMINED_MAX


async def report(call: Call, keys: AbstractSet[str] | None = None) -> None:
    """Name the incomplete files of the jobs with some tasks, or of all jobs."""
    labels = call.core.queue.labels
    jobs = {
        x.job for x in noted(call) if keys is None or not keys.isdisjoint(labels[x.job])
    }
    for each in await incomplete(call, jobs):
        call.err(each.notice(call))


async def on_printed(call: Call, job: str) -> None:
    """Withdraw the files into which the caller has printed a job's whole output."""
    files = noted(call, [job])
    file = await callers_file(call) if files else None
    for each in files:
        if file and each.file.is_same(file) and each.file.is_tagged == file.is_tagged:
            each.settle(call, State.FAILED in each.tasks(call).states())
