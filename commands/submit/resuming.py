"""Continuing an earlier map: with --resume or --remake, or after an interruption.

An earlier task stands in for a new one if it has the same command, value and inputs,
and has succeeded or is still in the queue. The job's own results do not count as
changed inputs, although by now they are here and the command may name them, and nor
does the map's own log. A value whose file is a result of this line is never run again
(replaced_values.py). Any other runs again if its results are missing, except with
--resume, since scripts move results away.
"""

from __future__ import annotations

import glob
import os
from collections import defaultdict, deque
from contextlib import contextmanager
from hashlib import sha256
from typing import Collection, Iterator, Mapping, Sequence

from commands.adding import enqueue
from commands.following import lookup, lost_outputs, reasons, uncollected
from commands.following.task_list import TaskList
from commands.inputs.directory_listing import changed_since_fetched
from commands.inputs.history import ABSENT, History
from commands.inputs.recipe import recipe_of, values_of
from commands.port import remote_work
from commands.port.call import Call
from commands.submit.building import BuiltTasks
from commands.submit.missing_results import absent_among, results_of
from commands.submit.outside_changes import OutsideChanges
from commands.submit.replaced_values import ReplacedValues
from commands.submit.values import Values
from leoronic.task_options import OUTCOME, TASK_OPTIONS
from records.compat import NamedTuple
from records.digests import is_in_place, unsalted
from records.needs import LargeData, Needs, StartTime, Workspace
from records.record import (
    NO_CONTENT,
    SMALL_BYTES,
    UNFINISHED,
    Label,
    NewTask,
    Record,
    State,
)
from records.submitter import Submitter
from records.ways import Way, way_of

READ_TOGETHER = 100  # tasks, whose results are read in one step

_attending: set[Call] = set()  # the maps whose callers are still there

_OUTCOME_FIELDS = [o.field for o in TASK_OPTIONS if o.field and o.effect is OUTCOME]


class EarlierTasks(NamedTuple):
    """The tasks that a map may continue."""

    tasks: TaskList
    # Another shell's interrupted jobs that have ended. A nightly script must not get
    # yesterday's output, so they count only if they have replaced their values' files.
    ended_jobs: Collection[str] = ()


class Continuation(NamedTuple):
    """How the tasks of a map relate to earlier ones."""

    earlier: TaskList
    # Both map the index of a row to one of `earlier`.
    reused: dict[int, int]
    replaced: dict[int, int]  # finished tasks whose next try the new one is
    # The results that are gone, as messages name them: of the tasks that run again for
    # that, of those that --remake would run, and of those that must not run again.
    remade: Sequence[str] = ()
    missing: Sequence[str] = ()
    irreplaceable: Sequence[str] = ()
    outdated: Sequence[Record] = ()  # unfinished, but with other inputs or options
    # Files that are results of their values' tasks, with the indexes of those.
    converted: Mapping[str, int] = {}
    surplus: Collection[str] = ()  # converted values in groups that have to run
    repeated: Sequence[str] = ()  # for each success that runs again: a file, or ''
    stale: Collection[str] = ()  # uncollected jobs that have ended, and are run afresh
    jobs: Collection[str] = ()  # the labels of the reused and the replaced tasks


async def earlier_tasks(
    call: Call, name: str, is_prefix: bool, home: str, only_interrupted: bool
) -> EarlierTasks:
    """Return the newest tries in the jobs of a name and directory, newest job first."""
    queue = call.core.queue
    earlier = lookup.listing(call)
    if only_interrupted and _has_local_copy(call):
        return EarlierTasks(earlier)
    ended = set()
    names = {job for job in queue.jobs if job.startswith(name)} if is_prefix else {name}
    jobs = []
    for label in [label for label in queue.labels if Label(label).name in names]:
        if only_interrupted and not _is_unattended(call, label):
            if not uncollected.is_uncollected(call, label):
                continue
            ended.add(label)
        newest = lookup.newest_tries(call, queue.labels.get(label, ()))
        tasks = lookup.listing(call)
        for index in range(len(newest)):
            if newest.has_home(index, home):
                tasks.add_from(newest, [index])
            await call.checkpoint()
        states = set(tasks.states())
        was_stopped = State.DELETED in states and states.isdisjoint(UNFINISHED)
        if tasks and not (only_interrupted and was_stopped):
            jobs.append(tasks)
        await call.checkpoint()
    jobs.sort(key=lambda job: max(map(job.head, range(len(job)))), reverse=True)
    for job in jobs:
        earlier.add_from(job)
    return EarlierTasks(earlier, ended)


@contextmanager
def attending(call: Call) -> Iterator[None]:
    """Note that a map is being waited for, so that the same line does not attach."""
    _attending.add(call)
    try:
        yield
    finally:
        _attending.remove(call)


def _has_local_copy(call: Call) -> bool:
    line = call.args, call.cwd, call.ghost
    return any((other.args, other.cwd, other.ghost) == line for other in _attending)


def _is_unattended(call: Call, label: str) -> bool:
    keys = call.core.queue.labels.get(label, ())
    unwaited = call.unwaited
    if label in call.core.scheduler.disks.results:
        return True
    return any(key in unwaited or lookup.is_open(call.core, key) for key in keys)


async def continue_from(
    call: Call,
    candidates: EarlierTasks,
    built: BuiltTasks,
    values: Values,
    reruns_missing: bool,
) -> Continuation:
    """Match tasks with earlier ones. `reruns_missing`: if their results are gone."""
    earlier, outdated = await _without_other_cuts(call, candidates.tasks, values)
    comparison = _Comparison(call, earlier, built, values)
    lines = _Lines()
    for start in range(0, len(earlier), READ_TOGETHER):
        numbers = range(start, min(start + READ_TOGETHER, len(earlier)))
        records = [earlier[number] for number in numbers]
        await comparison.history.load_results(records)
        for number, record in zip(numbers, records):
            lines.add(record)
            await comparison.note(record, number)
            await call.checkpoint()
    await comparison.look()
    matches = []
    for task in built.tasks:
        matches.append(lines.take(task))
        await call.checkpoint()
    stale = await comparison.without_conversions(candidates.ended_jobs, matches)
    await comparison.note_matches(matches)
    rows = _Rows(earlier, comparison, values)
    for row, (task, index) in enumerate(zip(built.tasks, matches)):
        is_stale = index is not None and stale and earlier[index].label in stale
        await rows.decide(task, row, None if is_stale else index)
        await call.checkpoint()
    if rows.reused and not rows.surplus:
        comparison.outside.report()
    await rows.decide_on_missing(call, reruns_missing)
    return Continuation(
        earlier=earlier,
        reused=rows.reused,
        replaced=rows.replaced,
        remade=list(rows.remade),
        missing=list(rows.missing),
        irreplaceable=[p for p in rows.irreplaceable if p not in rows.remade],
        outdated=outdated + rows.outdated,
        converted=rows.converted,
        surplus=rows.surplus,
        repeated=rows.repeated,
        stale=stale,
        jobs=rows.jobs,
    )


class _Rows:
    """Decides which rows of a map run. Continuation explains most attributes."""

    def __init__(
        self, earlier: TaskList, comparison: _Comparison, values: Values
    ) -> None:
        self.reused: dict[int, int] = {}
        self.replaced: dict[int, int] = {}
        self.outdated: list[Record] = []
        self.converted: dict[str, int] = {}
        self.surplus: set[str] = set()
        self.repeated: list[str] = []
        self.jobs: set[str] = set()
        self.protected: set[int] = set()  # the rows with converted files
        self.results: dict[
            int, Sequence[str]
        ] = {}  # by row: the files that it has left
        self.remade: dict[str, None] = {}
        self.missing: dict[str, None] = {}
        self.irreplaceable: dict[str, None] = {}
        self._large_outputs: list[int] = []  # the rows that have one
        self._earlier = earlier
        self._comparison = comparison
        self._values = values

    async def decide(self, task: NewTask, row: int, index: int | None) -> None:
        """Take in a row, and the earlier task with the same line if there is one."""
        record = None if index is None else self._earlier[index]
        change: str | None = ""
        if index is not None and record is not None:
            change = await self._comparison.change_for(record, index, task, row)
        if record is None or record.state not in UNFINISHED or change is not None:
            converter = await self._converter(task, row, index, change is None)
            if converter is not None:
                self.protected.add(row)
                if change is not None:
                    index, record, change = converter, self._earlier[converter], None
        if index is None or record is None:
            return
        if change is None:
            self.reused[row] = index
            is_done = record.state is State.DONE
            paths = await self._comparison.left_by(index, record) if is_done else ()
            if reasons.detail(record).get("out", NO_CONTENT).size > SMALL_BYTES:
                self._large_outputs.append(row)
            if paths:
                self.results[row] = paths
        elif record.state in UNFINISHED:
            return self.outdated.append(record)
        else:
            self.replaced[row] = index
            self.repeated += [change] if record.state is State.DONE else []
        self.jobs.add(record.label)

    async def decide_on_missing(self, call: Call, reruns: bool) -> None:
        """After the last `decide`: deal with the results and outputs that are gone."""
        absent = await absent_among(call, set().union(*self.results.values()))
        for row, paths in self.results.items():
            names = [self._comparison.outside.name_of(p) for p in paths if p in absent]
            if names:
                self._on_missing(row, names, reruns)
            await call.checkpoint()
        for row in filter(self.reused.__contains__, self._large_outputs):
            record = self._earlier[self.reused[row]]
            if await lost_outputs.has_lost_output(call, record):
                if await lost_outputs.may_repeat(call, record):
                    is_printed = uncollected.has_been_followed(call, record.label)
                    is_due = reruns or not is_printed
                    self._on_missing(row, [f"the output of task {row + 1}"], is_due)
            await call.checkpoint()

    def _on_missing(self, row: int, names: Sequence[str], reruns: bool) -> None:
        if row in self.protected:
            self.irreplaceable.update(dict.fromkeys(names))
        elif reruns:
            self.replaced[row] = self.reused.pop(row)
            self.remade.update(dict.fromkeys(names))
        else:
            self.missing.update(dict.fromkeys(names))

    async def _converter(
        self, task: NewTask, row: int, index: int | None, is_same: bool
    ) -> int | None:
        """Return the earlier task whose result a row must not be run on."""
        comparison = self._comparison
        replaced = comparison.replaced
        values = self._values.rows[row]
        found = await replaced.current(task, values)
        tasks = {each.path: each.task for each in found.values()}
        if not tasks and index is not None:
            path = comparison.rewritten_outside(self._earlier[index], row)
            tasks = {path: index} if path else {}
        if not tasks:
            return None
        failed = [i for i in tasks.values() if self._earlier[i].state is State.FAILED]
        converter = next(iter(failed or tasks.values()))
        if not (is_same or failed):
            if self._values.is_grouped and replaced.has_replaced_all(converter):
                if len(found) < len(set(values)) or converter != index:
                    self.surplus.update(found)
            elif await comparison.has_new_value(self._earlier[converter], row, tasks):
                return None  # As in `convert {1} {2}`, the file is a mere output.
        self.converted.update(tasks)
        return converter


async def _without_other_cuts(
    call: Call, earlier: TaskList, values: Values
) -> tuple[TaskList, list[Record]]:
    """Leave out pieces of another file, version or size, and list the unfinished ones.

    In one job with the new pieces, their outputs would overlap.
    """
    digests = {unsalted(piece.digest) for piece in values.pieces}
    if not digests:
        return earlier, []
    same = lookup.listing(call)
    unfinished = []
    for record in earlier:
        piece = record.needs.piece
        if piece and unsalted(piece.digest) in digests:
            same.append(record)
        elif piece and piece.name == values.pieces[0].name:
            unfinished += [record] if record.state in UNFINISHED else []
        await call.checkpoint()
    return same, unfinished


async def warn_of_regrouping(call: Call, earlier: TaskList, values: Values) -> None:
    """Say so if the job that is continued has some of the values in other groups."""
    first = earlier[0]
    recipe = recipe_of(first.needs)
    if not (values.is_grouped or (recipe and recipe.is_grouped)):
        return
    given = {value for row in values.rows for value in row}
    groups = set(map(values.shown, range(len(values.rows))))
    for record in earlier:
        is_left_over = record.label == first.label and record.value not in groups
        if is_left_over and not given.isdisjoint(values_of(record)):
            call.err(
                f"some values are in other groups now, so {first.label.name} has two "
                "tasks and two outputs for them"
            )
            return
        await call.checkpoint()


def _line_of(task: Record | NewTask) -> bytes:
    line = f"{task.command}\0{task.value}".encode("utf-8", "surrogatepass")
    return sha256(line).digest()[:16]


class _Lines:
    """Numbers tasks, and finds them again by a hash of their command and value."""

    def __init__(self) -> None:
        self._first: dict[bytes, int] = {}
        self._others: dict[bytes, deque[int]] = defaultdict(deque)
        self._count = 0

    def add(self, record: Record) -> None:
        line = _line_of(record)
        if self._first.setdefault(line, self._count) != self._count:
            self._others[line].append(self._count)
        self._count += 1

    def take(self, task: NewTask) -> int | None:
        """Return the first number for a task's line that has not been taken yet."""
        line = _line_of(task)
        if line in self._first:
            return self._first.pop(line)
        return self._others[line].popleft() if self._others.get(line) else None


async def new_tasks(
    call: Call, tasks: list[NewTask], continuation: Continuation, label: str
) -> list[NewTask]:
    """Return the tasks that have to be added to the job with this label."""
    new = []
    for row, task in enumerate(tasks):
        index = continuation.replaced.get(row)
        previous = None if index is None else continuation.earlier[index]
        if previous is not None and previous.label == label:
            new.append(enqueue.as_retry(call.core, task, previous))
        elif row not in continuation.reused:
            new.append(task._replace(label=label))
        if previous is not None:
            await call.checkpoint()
    return new


class _Comparison:
    """Compares the inputs of earlier tasks with those of a new map's tasks."""

    def __init__(
        self, call: Call, earlier: TaskList, built: BuiltTasks, values: Values
    ) -> None:
        self._earlier = earlier
        self._reply = built.reply
        self._rows = values.rows
        self._call = call
        self._versions = built.reply.versions
        self.history = History(call, call.ghost, built.reply)
        self._sources = set(values.sources)
        self._values = {os.path.normpath(v) for row in values.rows for v in row}
        self._produced: dict[str, list[str]] = defaultdict(list)  # versions, by path
        self._left: dict[int, Sequence[str]] = {}  # by the index of a delivered task
        self._results: set[str] = set()  # of the tasks that match rows
        self._fetched: dict[str, set[str]] = {}  # by job: files that have changed since
        self._logs = set(built.reply.logs)  # of this map, and of the earlier ones
        self._jobs: set[str] = set()  # the labels of the earlier tasks
        self._roots = built.reply.roots
        self._indexes = built.reply.indexes
        self.outside = OutsideChanges(call, built.reply, values.rows)
        self.replaced = ReplacedValues(call, earlier, values, self.history)

    async def note(self, record: Record, index: int) -> None:
        """Take in an earlier task."""
        self._jobs.add(record.label)
        recipe = recipe_of(record.needs)
        self._logs.update(recipe.logs if recipe else ())
        self.outside.note(record)
        await self.replaced.note(record, index)
        for path, version in (await self.history.results(record) or {}).items():
            self._produced[path].append(version)
        if (
            record.state is State.DONE
            and record.key not in self._call.core.deliveries.away
        ):
            self._left[index] = tuple(await results_of(self.history, record))

    async def left_by(self, index: int, record: Record | None = None) -> Sequence[str]:
        """Return the files that an earlier task has left at home."""
        if index in self._left:
            return self._left[index]
        return await results_of(self.history, record or self._earlier[index])

    async def look(self) -> None:
        """After the last `note`, ask the caller's machine what has changed."""
        call = self._call
        jobs = sorted(self._jobs)
        changed = await remote_work.run_on(
            call, call.ghost, changed_since_fetched, jobs
        )
        own = {os.path.join(root, p) for p in self._produced for root in self._roots}
        own |= self.outside.created
        self._logs = self._unnamed_logs()
        self._fetched = {job: set(changed[job]) - own - self._logs for job in jobs}
        await self.outside.look([p for p in self._produced if p[0] == "/"], self._logs)
        await self.replaced.look()

    async def note_matches(self, matches: Sequence[int | None]) -> None:
        """Take in the tasks that match rows; `_Rows` deals with their missing results.

        To them, an older task's result is an input, as in `test -e out || convert`.
        """
        has_any = self._produced or self.outside.created or self.outside.written
        for index in matches if has_any else ():
            if index is not None:
                self._results.update(await self.left_by(index))
            await self._call.checkpoint()

    def _unnamed_logs(self) -> set[str]:
        if not self._logs:
            return set()
        reply = self._reply
        inside = (path for part in (reply.shared, *reply.parts) for path in part.named)
        named = {f"{root}/{path}" for path in inside for root in self._roots}
        spelled = set(reply.spellings.shared).union(*reply.spellings.by_row)
        return {log for log in self._logs - named if glob.escape(log) not in spelled}

    async def without_conversions(
        self, jobs: Collection[str], matches: Sequence[int | None]
    ) -> set[str]:
        """Return those of some jobs that match rows, but replaced no value's file."""
        has_converted: dict[str, bool] = {}
        for row, index in enumerate(matches if jobs else ()):
            record = None if index is None else self._earlier[index]
            if record and record.label in jobs and not has_converted.get(record.label):
                has_converted[record.label] = bool(
                    await self.replaced.is_converter(record, self._rows[row])
                    or self.rewritten_outside(record, row)
                )
            await self._call.checkpoint()
        return {job for job, has in has_converted.items() if not has}

    def rewritten_outside(self, record: Record, row: int) -> str:
        """Return a value's file outside the directory that its task has rewritten."""
        path = self.outside.rewritten_value(record, row)
        # What a view has fetched, no task could change.
        is_users = path in self._fetched[record.label] and not _ran_at_home(record)
        is_over = record.state in (State.DONE, State.FAILED)
        return path if is_over and not is_users else ""

    async def has_new_value(
        self, record: Record, row: int, besides: Collection[str]
    ) -> bool:
        """Return whether another of the files that a row's values name has changed."""
        if len(self._rows[row]) == 1:
            return False
        paths = self.replaced.paths_of(self._rows[row]).difference(besides)
        changes = await self.history.changes(record, self._indexes[row]) or ()
        edit = self.outside.edit_for(record, row)
        if not paths.isdisjoint(self.replaced.paths_of([edit])):
            return True
        return not all(
            [await self._is_expected(p) for p in paths.intersection(changes)]
        )

    async def change_for(
        self, record: Record, index: int, task: NewTask, row: int
    ) -> str | None:
        """Return None if a task stands in for a new one; else a changed file, or ''."""
        if record.state is State.DONE:
            is_equal = _meaning(record.needs) == _meaning(task.needs)
        else:
            is_equal = _without_inputs(record.needs) == _without_inputs(task.needs)
        if record.state in (State.FAILED, State.DELETED) or not is_equal:
            return ""
        edit = self.outside.edit_for(record, row) if record.state is State.DONE else ""
        edit = edit or next(iter(self._fetched[record.label]), "")
        edit = edit or await self._edit_of_replaced(record)
        edit = edit or await self._removed_older_result(record)
        if edit:
            return self.outside.shown([edit])
        undone = await self.replaced.undone(index, self._rows[row])
        if undone or record.needs.files == task.needs.files:
            return undone or None
        changes = await self.history.changes(record, self._indexes[row])
        for path in changes or ():
            if not await self._is_expected(path):
                return path
        return "" if changes is None else None

    async def _edit_of_replaced(self, record: Record) -> str:
        """Return a file outside that a task has replaced, if it has changed since."""
        replaced = await self.history.replaced(record) if record.brought else {}
        for path, version in replaced.items():
            if path[0] == "/" and version != ABSENT:
                if not await self.history.is_on_disk(path, version):
                    if not await absent_among(self._call, [path]):
                        return path
        return ""

    async def _removed_older_result(self, record: Record) -> str:
        """Return a file outside that a task has found already made, if it is gone."""
        made = self._produced, self.outside.created, self.outside.written
        paths = [
            path
            for path, _, is_result in record.needs.targets
            if is_result and record.state is State.DONE
            if not (path in self._results or path in self._reply.outside_results)
            if any(path in each for each in made)
        ]
        return min(await absent_among(self._call, paths), default="")

    async def _is_expected(self, path: str) -> bool:
        """Return whether an input differs only because of the map itself."""
        version = self._versions.get(path, ABSENT)
        produced = self._produced.get(path, [])
        if version in produced or version in self._sources:
            return True
        if any(f"{root}/{path}" in self._logs for root in self._roots):
            return True
        for each in produced if is_in_place(version) else ():
            if await self.history.is_current(path, each):
                return True
        # A result has been moved away, or a file has become a value.
        return version == ABSENT and (path in self._results or path in self._values)


def _without_inputs(needs: Needs) -> Needs:
    workspace = needs.workspace or Workspace()
    kept = Workspace(
        stdin=unsalted(workspace.stdin), env=workspace.env, mirror=workspace.mirror
    )
    start = StartTime(needs.start.text) if needs.start else None
    needs = needs._replace(typed="", merges_output=False, start=start, data=LargeData())
    needs = needs._replace(halt=bool(needs.halt), targets=())
    return needs._replace(files=(), workspace=kept, submitter=_lasting(needs.submitter))


def _ran_at_home(record: Record) -> bool:
    run = record.runs.get(record.telling_run() or "")
    return run is not None and way_of(run.detail) is Way.LOCAL


def _lasting(submitter: Submitter | None) -> Submitter:
    """Return what a new shell must not change: options, and the variables in use."""
    given = submitter or Submitter()
    return Submitter(programs=given.programs, variables_read=given.variables_read)


def _meaning(needs: Needs) -> object:
    """Return the part of a task's needs that can affect its results."""
    variables = _lasting(needs.submitter).variables_read
    chosen = [getattr(needs, field) for field in _OUTCOME_FIELDS]
    workspace = _without_inputs(needs).workspace
    return needs.after, needs.results, workspace, variables, chosen
