"""Continuing an earlier map: on request (--resume), or after it was interrupted.

An earlier task stands in for a new one if it has the same command, value and inputs,
and has succeeded or is still in the queue. The job's own results do not count as
changed inputs, although by now they are here and the command may name them.
"""

from __future__ import annotations

import os
from collections import defaultdict, deque
from contextlib import contextmanager
from typing import Iterator, Sequence

from commands.adding import enqueue
from commands.following import lookup
from commands.following.task_list import TaskList
from commands.inputs.choosing import existing_paths
from commands.inputs.directory_listing import changed_since_fetched
from commands.inputs.history import ABSENT, History
from commands.inputs.recipe import recipe_of, values_of
from commands.port import remote_work
from commands.port.call import Call
from commands.submit.building import BuiltTasks
from commands.submit.outside_changes import OutsideChanges
from commands.submit.values import Values
from leoronic.task_options import OUTCOME, TASK_OPTIONS
from records.compat import NamedTuple
from records.digests import is_in_place, unsalted
from records.needs import LargeData, Needs, StartTime, Workspace
from records.record import UNFINISHED, Label, NewTask, Record, State
from records.submitter import Submitter

_attending: set[Call] = set()  # the maps whose callers are still there

_OUTCOME_FIELDS = [o.field for o in TASK_OPTIONS if o.field and o.effect is OUTCOME]


class Continuation(NamedTuple):
    """How the tasks of a map relate to earlier ones."""

    earlier: TaskList
    # Both map the index of a row to one of `earlier`.
    reused: dict[int, int]
    replaced: dict[int, int]  # finished tasks whose next try the new one is
    missing: Sequence[str] = ()  # results of reused tasks that are not here any more
    outdated: Sequence[Record] = ()  # unfinished, but with other inputs or options


async def earlier_tasks(
    call: Call, name: str, is_prefix: bool, home: str, only_interrupted: bool
) -> TaskList:
    """Return the newest tries in the jobs of a name and directory, newest job first."""
    queue = call.core.queue
    earlier = lookup.listing(call)
    if only_interrupted and _has_local_copy(call):
        return earlier
    names = {job for job in queue.jobs if job.startswith(name)} if is_prefix else {name}
    jobs = []
    for label in [label for label in queue.labels if Label(label).name in names]:
        if only_interrupted and not _is_unattended(call, queue.labels.get(label, ())):
            continue
        tasks = lookup.listing(call)
        for record in lookup.newest_tries(call, queue.labels.get(label, ())):
            if record.home == home:
                tasks.append(record)
            await call.checkpoint()
        states = set(tasks.states())
        was_stopped = State.DELETED in states and states.isdisjoint(UNFINISHED)
        if tasks and not (only_interrupted and was_stopped):
            jobs.append(tasks)
        await call.checkpoint()
    jobs.sort(key=lambda job: max(map(job.head, range(len(job)))), reverse=True)
    for job in jobs:
        earlier.add_from(job)
    return earlier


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


def _is_unattended(call: Call, keys: Sequence[str]) -> bool:
    unwaited = call.unwaited
    return any(key in unwaited or lookup.is_open(call.core, key) for key in keys)


async def continue_from(
    call: Call,
    earlier: TaskList,
    built: BuiltTasks,
    values: Values,
    reruns_missing: bool,
) -> Continuation:
    """Match tasks with earlier ones. `reruns_missing`: if their results are gone."""
    earlier, outdated = await _without_other_cuts(call, earlier, values)
    comparison = _Comparison(call, built, values)
    lines = _Lines()
    for record in earlier:
        lines.add(record)
        await comparison.note(record)
        await call.checkpoint()
    await comparison.note_fetched()
    reused = {}
    replaced = {}
    results = {}
    for row, task in enumerate(built.tasks):
        await call.checkpoint()
        index = lines.take(task)
        if index is None:
            continue
        record = earlier[index]
        if _line_of(record) != _line_of(task):  # Only their hashes are equal.
            continue
        if await comparison.is_same(record, task, row):
            reused[row] = index
            paths = await comparison.delivered_paths(record)
            if paths:
                results[row] = paths
        elif record.state in UNFINISHED:
            outdated.append(record)
        else:
            replaced[row] = index
    comparison.outside.report(has_skipped=bool(reused))
    missing = await _missing(call, results)
    if reruns_missing:
        replaced.update((row, reused.pop(row)) for row in missing)
        missing = {}
    paths = [path for each in missing.values() for path in each]
    return Continuation(earlier, reused, replaced, paths, outdated)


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


def _line_of(task: Record | NewTask) -> tuple[str, str]:
    return task.command, task.value


class _Lines:
    """Numbers tasks, and finds them again by a hash of their command and value."""

    def __init__(self) -> None:
        self._first: dict[int, int] = {}
        self._others: dict[int, deque[int]] = defaultdict(deque)
        self._count = 0

    def add(self, record: Record) -> None:
        line = hash(_line_of(record))
        if self._first.setdefault(line, self._count) != self._count:
            self._others[line].append(self._count)
        self._count += 1

    def take(self, task: NewTask) -> int | None:
        """Return the first number for a task's line that has not been taken yet."""
        line = hash(_line_of(task))
        if line in self._first:
            return self._first.pop(line)
        others = self._others.get(line)
        return others.popleft() if others else None


async def _missing(call: Call, results: dict[int, list[str]]) -> dict[int, list[str]]:
    """Return, by row, those of some delivered results that have been removed since."""
    paths = list({path for paths in results.values() for path in paths})
    if not paths:
        return {}
    request = [call.cwd, paths, None]
    here = await remote_work.run_on(call, call.ghost, existing_paths, request)
    gone = {row: [p for p in each if p not in here] for row, each in results.items()}
    return {row: each for row, each in gone.items() if each}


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

    def __init__(self, call: Call, built: BuiltTasks, values: Values) -> None:
        self._call = call
        self._versions = built.reply.versions
        self._history = History(call, call.ghost, built.reply)
        self._sources = set(values.sources)
        self._values = {os.path.normpath(v) for row in values.rows for v in row}
        self._produced: dict[str, list[str]] = defaultdict(list)  # versions, by path
        self._outdated_jobs: set[str] = set()  # a file that they fetched has changed
        self._jobs: set[str] = set()  # the labels of the earlier tasks
        self._roots = built.reply.roots
        self._indexes = built.reply.indexes
        self.outside = OutsideChanges(call, built.reply.spellings)

    async def note(self, record: Record) -> None:
        """Take in an earlier task."""
        self._jobs.add(record.label)
        self.outside.note(record)
        for path, version in (await self._history.results(record) or {}).items():
            self._produced[path].append(version)

    async def note_fetched(self) -> None:
        call = self._call
        jobs = sorted(self._jobs)
        changed = await remote_work.run_on(
            call, call.ghost, changed_since_fetched, jobs
        )
        own = {f"{root}/{path}" for path in self._produced for root in self._roots}
        self._outdated_jobs = {job for job in jobs if not own.issuperset(changed[job])}
        await self.outside.look([p for p in self._produced if p.startswith("/")])

    async def is_same(self, record: Record, task: NewTask, row: int) -> bool:
        if record.state is State.DONE:
            is_equal = _meaning(record.needs) == _meaning(task.needs)
        else:
            is_equal = _without_inputs(record.needs) == _without_inputs(task.needs)
        if record.state in (State.FAILED, State.DELETED) or not is_equal:
            return False
        if record.state is State.DONE and self.outside.affects(record, row):
            return False
        if record.label in self._outdated_jobs:
            return False
        if record.needs.files == task.needs.files:
            return True
        changes = await self._history.changes(record, self._indexes[row])
        for path in changes or ():
            if not await self._is_expected(path):
                return False
        return changes is not None

    async def _is_expected(self, path: str) -> bool:
        """Return whether an input differs only because of the map itself."""
        version = self._versions.get(path, ABSENT)
        produced = self._produced.get(path, [])
        if version in produced or version in self._sources:
            return True
        for each in produced if is_in_place(version) else ():
            if await self._history.is_current(path, each):
                return True
        return version == ABSENT and path in self._values  # It has become a value.

    async def delivered_paths(self, record: Record) -> list[str]:
        """Return the files that a task has placed at home."""
        versions = await self._history.results(record) if record.brought else None
        return [path for path, each in (versions or {}).items() if each != ABSENT]


def _without_inputs(needs: Needs) -> Needs:
    workspace = needs.workspace or Workspace()
    kept = Workspace(
        stdin=unsalted(workspace.stdin), env=workspace.env, mirror=workspace.mirror
    )
    start = StartTime(needs.start.text) if needs.start else None
    needs = needs._replace(typed="", merges_output=False, start=start, data=LargeData())
    needs = needs._replace(halt=bool(needs.halt))
    return needs._replace(files=(), workspace=kept, submitter=_lasting(needs.submitter))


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
