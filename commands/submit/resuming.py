"""Continuing a map: with --resume, or by the same line after an interruption.

The receipts decide which rows run (node/receipts/skipping.py). The queue only says
which tasks are still to be waited for, and which job the new ones join. Without
--resume, a receipt counts only if its task is of the interrupted job.
"""

from __future__ import annotations

from typing import Collection, Mapping, Sequence

from commands.adding import enqueue
from commands.following import lost_outputs, reasons, uncollected
from commands.following.task_list import TaskList
from commands.inputs import stored_successes
from commands.inputs.continued_rows import RowFinding
from commands.inputs.ended_tasks import ended_tasks
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.submit.asking_receipts import Judgement, judge
from commands.submit.building import BuiltTasks
from commands.submit.earlier_jobs import EarlierTasks, match_rows
from commands.submit.preparing import PreparedCall
from node.receipts.skipping import OPTIONS, REFUSED, REPLACING, RUNS, RowVerdict
from records.compat import NamedTuple
from records.digests import unsalted
from records.needs import LargeData, Needs, StartTime, Workspace
from records.noted_disks import REACHABLE, NotedDisk
from records.record import UNFINISHED, NewTask, Record, State
from records.submitter import USUAL, Submitter
from records.tickets import read_ticket

LOOK_S = 0.2  # at the earlier steps


class Continuing(NamedTuple):
    """How a call continues earlier work."""

    resumes: bool  # Otherwise it attaches.
    skips_missing: bool = False
    waits: bool = True
    left_disks: Collection[NotedDisk] = ()  # Its line no longer leads to these.


class Continuation(NamedTuple):
    """How the rows of a map relate to earlier work."""

    earlier: TaskList
    runs: Sequence[int] | None = None  # the rows that get new tasks; None: all
    # Both map the index of a row to one of `earlier`.
    reused: Mapping[int, int] = {}
    replaced: Mapping[int, int] = {}  # finished tasks whose next try the new one is
    judgement: Judgement = Judgement([], 0, ())
    outdated: Sequence[Record] = ()  # unfinished, but with other inputs or options
    stale: Collection[str] = ()  # uncollected jobs that have ended, and are run afresh
    jobs: Collection[str] = ()  # the labels of the reused and the replaced tasks

    @property
    def is_refused(self) -> bool:
        """Whether a row can neither run nor be skipped."""
        return any(each.verdict in REFUSED for each in self.judgement.findings)


async def continue_from(
    call: Call, earlier: EarlierTasks, prepared: PreparedCall, how: Continuing
) -> Continuation:
    """Decide about each row of a map."""
    rows = _ContinuedRows(call, earlier, prepared, how)
    await rows.ask()
    if how.resumes and _earlier_steps(call, prepared):
        await rows.after_steps()
    return await rows.continuation()


def _earlier_steps(call: Call, prepared: PreparedCall) -> list[Record]:
    """Return the tasks of --after whose results may still change the inputs."""
    core = call.core
    parents = prepared.model.needs.after if prepared.request.has_after else ()
    roots = core.chains.ancestry(parents).tasks
    tasks = filter(None, map(core.queue.newest, roots))
    return [
        t for t in tasks if t.state in UNFINISHED or core.deliveries.is_coming(t.key)
    ]


class _ContinuedRows:
    """The findings for the rows of a map, and the earlier task of each."""

    def __init__(
        self, call: Call, earlier: EarlierTasks, prepared: PreparedCall, how: Continuing
    ) -> None:
        self._call = call
        self._earlier = earlier
        self._tasks = earlier.tasks
        self._prepared = prepared
        self._how = how
        self._indexes = {key: index for index, key in enumerate(earlier.tasks.keys)}
        self._matches: dict[int, int] = {}  # by row: a task that no receipt names
        self._pending: dict[str, str] = {}  # see `judge`
        self._judgement = Judgement([], 0, ())

    async def ask(self) -> None:
        """Get the findings. The tasks that have succeeded are not even unpacked."""
        call, prepared, tasks = self._call, self._prepared, self._tasks
        away = call.core.deliveries.away
        heads = list(map(tasks.head, range(len(tasks))))
        is_over = [state is State.DONE and key not in away for _, key, state in heads]
        others = (index for index, over in enumerate(is_over) if not over)
        self._matches = await match_rows(call, prepared, tasks, others)
        await self._find_pending()
        await self._judge()
        findings = self._judgement.findings
        named = {finding.task for finding in findings}
        unnamed = (
            i for i, over in enumerate(is_over) if over and heads[i][1] not in named
        )
        late = {
            row: index
            for row, index in (await match_rows(call, prepared, tasks, unnamed)).items()
            if index < self._index_for(row, len(tasks))
        }
        if late:
            self._matches.update(late)
            await self._adopt(late)
            ended_tasks(call.control).add(
                tasks[index] for index in late.values() if tasks[index].needs.ticket
            )
            await self._judge()

    async def _judge(self) -> None:
        call = self._call
        await ended_tasks(call.control).flush(call.cwd)
        request = self._prepared.request
        skips_missing = self._how.skips_missing
        self._judgement = await judge(
            call, call.ghost, request, self._pending, skips_missing
        )

    async def _adopt(self, matches: Mapping[int, int]) -> None:
        values, terms = self._prepared.values, self._prepared.terms
        rows = values.rows
        found = ((row, self._tasks[index]) for row, index in matches.items())
        await stored_successes.adopt(
            self._call,
            (
                stored_successes.OldTask(
                    record, values.command, rows[row], terms.key_of(row, rows[row])
                )
                for row, record in found
                if stored_successes.is_old(record)
            ),
        )

    async def _find_pending(self) -> None:
        """Note the tasks that may stand for their rows once they are delivered."""
        prepared = self._prepared
        await self._adopt(self._matches)
        wanted = _without_inputs(
            prepared.model.needs._replace(submitter=prepared.from_options)
        )
        for row, index in self._matches.items():
            record = self._tasks[index]
            is_alike = (
                record.state in UNFINISHED and _without_inputs(record.needs) == wanted
            )
            disks = [disk for disk in record.disks if disk.use > REACHABLE]
            is_left = any(disk in self._how.left_disks for disk in disks)
            if (is_alike or record.state is State.DONE) and not is_left:
                key = prepared.terms.key_of(row, prepared.values.rows[row])
                basis = read_ticket(record.needs.ticket).basis
                self._pending[key] = basis or stored_successes.basis_of(record)
            await self._call.checkpoint()

    def _index_for(self, row: int, otherwise: int) -> int:
        """Return the newest earlier task of a row."""
        finding = self._judgement.findings[row]
        named = self._indexes.get(finding.task, otherwise)
        return min(self._matches.get(row, otherwise), named)

    async def after_steps(self) -> None:
        """Skip nothing for inputs that an earlier step has yet to make."""
        call = self._call
        findings = self._judgement.findings
        if all(each.is_pending or each.verdict in RUNS for each in findings):
            return
        steps = _earlier_steps(call, self._prepared)
        while steps and self._how.waits and not reasons.hopeless(call.core, steps[0]):
            call.progress(
                "waiting for the earlier steps, to see which values they change"
            )
            await call.wait_for_change()
            await call.sleep(LOOK_S)
            steps = _earlier_steps(call, self._prepared)
        if not steps:
            return await self._judge()
        if any(each.verdict is RowVerdict.CONVERTED for each in findings):
            raise UsageError(
                "this line has replaced files that the unfinished tasks of --after may "
                "make again. Wait for those first"
            )
        for row, finding in enumerate(findings):
            if finding.verdict is RowVerdict.CURRENT and not finding.is_pending:
                findings[row] = RowFinding(RowVerdict.CHANGED, [OPTIONS], finding.task)

    async def continuation(self) -> Continuation:
        """Decide about each row."""
        earlier, tasks = self._earlier, self._tasks
        findings = self._judgement.findings
        indexes = (
            self._indexes.get(f.task) for f in findings if f.verdict in REPLACING
        )
        replacing = {earlier.labels[index] for index in indexes if index is not None}
        runs, outdated = [], list(earlier.outdated)
        reused, replaced, stale = {}, {}, set()
        for row, finding in enumerate(findings):
            index = self._index_for(row, len(tasks))
            label = earlier.labels[index] if index < len(tasks) else ""
            if label in earlier.ended_jobs and label not in replacing:
                stale.add(label)
                label = ""
            finding = findings[row] = await self._final(
                finding, index if label else None
            )
            if finding.verdict in RUNS:
                runs.append(row)
                if label and tasks.head(index)[2] in UNFINISHED:
                    outdated.append(tasks[index])
                elif label:
                    replaced[row] = index
            elif finding.is_pending:
                reused[row] = self._matches[row]
            elif finding.task in self._indexes and finding.verdict not in REFUSED:
                reused[row] = self._indexes[finding.task]
            await self._call.checkpoint()
        jobs = {earlier.labels[i] for i in (*reused.values(), *replaced.values())}
        return Continuation(
            tasks, runs, reused, replaced, self._judgement, outdated, stale, jobs
        )

    async def _final(self, finding: RowFinding, index: int | None) -> RowFinding:
        """Amend a finding by what the queue knows of the row's newest task."""
        is_of_job = finding.is_pending or finding.task in self._indexes
        if not (self._how.resumes or (is_of_job and index is not None)):
            return RowFinding()
        if (
            finding.verdict is not RowVerdict.CURRENT
            or finding.is_pending
            or index is None
        ):
            return finding
        if self._tasks.keys[index] != finding.task:
            if self._tasks.head(index)[2] is not State.DONE:
                return RowFinding()  # The user has asked for it again since.
        elif finding.has_large_output and await self._needs_output(self._tasks[index]):
            return RowFinding(
                RowVerdict.MISSING, [f"the output of {self._tasks[index].shown}"]
            )
        return finding

    async def _needs_output(self, record: Record) -> bool:
        call = self._call
        if self._how.resumes and uncollected.has_been_followed(call, record.label):
            return False
        is_lost = await lost_outputs.has_lost_output(call, record)
        return is_lost and await lost_outputs.may_repeat(call, record)


def _without_inputs(needs: Needs) -> Needs:
    """Return the options of a task, as a new shell would give them again."""
    workspace = needs.workspace or Workspace()
    stdin = "" if needs.piece else unsalted(workspace.stdin)
    programs = (needs.submitter or Submitter()).programs
    return needs._replace(
        workspace=Workspace(stdin=stdin, env=workspace.env, mirror=workspace.mirror),
        submitter=Submitter(
            programs=programs or USUAL
        ),  # Format 7 stores ANY for that.
        start=StartTime(needs.start.text) if needs.start else None,
        halt=bool(needs.halt),
        files=(),
        nearby=None,
        data=LargeData(),
        disks=(),
        typed="",
        ticket="",
        merges_output=False,
    )


async def new_tasks(
    call: Call, built: BuiltTasks, continuation: Continuation, label: str
) -> list[NewTask]:
    """Return the built tasks as members of the job with this label."""
    new = []
    for row, task in zip(built.rows, built.tasks):
        index = continuation.replaced.get(row)
        previous = None if index is None else continuation.earlier[index]
        if previous is not None and previous.label == label:
            new.append(enqueue.as_retry(call.core, task, previous))
        else:
            new.append(task._replace(label=label))
        if previous is not None:
            await call.checkpoint()
    return new
