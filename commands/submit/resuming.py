"""Continuing an earlier map: with --resume or --remake, or after an interruption.

An earlier task stands in for a new one if it has the same command, value and inputs
(comparing.py), and has succeeded or is still in the queue. A value whose file is a
result of this line is never run again (replaced_values.py). Any other runs again if its
results are missing, except with --resume, since scripts move results away.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import Collection, Iterator, Mapping, Sequence

from commands.adding import enqueue
from commands.following import lookup, lost_outputs, reasons, uncollected
from commands.following.lookup import values_of
from commands.following.task_list import TaskList
from commands.inputs.portions import is_long
from commands.inputs.recipe import recipe_of
from commands.port.call import Call
from commands.submit.building import BuiltTasks, build_prepared
from commands.submit.comparing import InputComparison, in_groups, match_lines
from commands.submit.missing_results import absent_among, results_of
from commands.submit.preparing import PreparedCall
from commands.submit.screening import Screening
from commands.submit.values import Values
from records.compat import NamedTuple
from records.digests import unsalted
from records.record import (
    NO_CONTENT,
    SMALL_BYTES,
    UNFINISHED,
    Label,
    NewTask,
    Record,
    State,
)

_attending: set[Call] = set()  # the maps whose callers are still there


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
    call: Call, candidates: EarlierTasks, prepared: PreparedCall, reruns_missing: bool
) -> tuple[BuiltTasks, Continuation]:
    """Match rows with earlier tasks, and make the tasks that may have to be added.

    `reruns_missing`: a row runs again if its results are gone.
    """
    values = prepared.values
    earlier, outdated = await _without_other_cuts(call, candidates.tasks, values)
    comparison = InputComparison(call, earlier, values)
    rows = _Rows(earlier, comparison, values)
    matches = None
    may_split = prepared.request.may_split
    if is_long(prepared.request):
        screening = Screening(call, comparison, candidates.ended_jobs, reruns_missing)
        await screening.run(prepared)
        matches = screening.matches
        rows.take(screening)
        others = prepared.request._replace(only=screening.others)
        prepared = prepared._replace(request=others)
        may_split &= is_long(prepared.request) and await screening.are_others_new()
    built = None
    stale: Collection[str] = ()
    if matches is None or not may_split:
        whole = prepared.request._replace(wants_versions=True, may_split=False)
        built = await build_prepared(call, prepared._replace(request=whole))
        stale = await _compare(call, rows, built, matches, prepared, candidates)
    if rows.reused and not rows.surplus:
        comparison.outside.report()
    await rows.decide_on_missing(call, reruns_missing)
    built = built or await build_prepared(call, prepared)
    return built, Continuation(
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


async def _compare(
    call: Call,
    rows: _Rows,
    built: BuiltTasks,
    matches: Sequence[int | None] | None,
    prepared: PreparedCall,
    candidates: EarlierTasks,
) -> set[str]:
    """Decide about the rows that have tasks; return the jobs that are stale.

    There are `matches` if the rows have been screened.
    """
    comparison = rows.comparison
    comparison.use(built.reply, built.rows, is_stored=True)
    is_screened = matches is not None
    if matches is None:
        comparison.outside.add_rows(built.reply)
        roots = built.reply.roots
        matches = await match_lines(call, comparison.earlier, prepared, roots)
    await comparison.note_rest(matches)
    if not is_screened:
        await comparison.look()
    await comparison.replaced.look(built.rows)
    stale = await comparison.without_conversions(candidates.ended_jobs, matches)
    for places in in_groups(range(len(built.rows))):
        indexes = [matches[built.rows[place]] for place in places]
        await comparison.read(index for index in indexes if index is not None)
        for place, index in zip(places, indexes):
            is_stale = index is not None and comparison.labels[index] in stale
            task = built.tasks[place]
            await rows.decide(task, built.rows[place], None if is_stale else index)
            await call.checkpoint()
    return stale


class _Rows:
    """Decides which rows of a map run. Continuation explains most attributes."""

    def __init__(
        self, earlier: TaskList, comparison: InputComparison, values: Values
    ) -> None:
        self.reused: dict[int, int] = {}
        self.replaced: dict[int, int] = {}
        self.outdated: list[Record] = []
        self.converted: dict[str, int] = {}
        self.surplus: set[str] = set()
        self.repeated: list[str] = []
        self.jobs: set[str] = set()
        self.protected: set[int] = set()  # the rows with converted files
        self.results: dict[int, Sequence[str]] = {}  # by row: what it may have lost
        self.remade: dict[str, None] = {}
        self.missing: dict[str, None] = {}
        self.irreplaceable: dict[str, None] = {}
        self._large_outputs: list[int] = []  # the rows that have one
        self._earlier = earlier
        self.comparison = comparison
        self._values = values

    def take(self, screening: Screening) -> None:
        """Take in the rows that need no further comparison."""
        self.reused = screening.reused
        self.results = screening.absent
        self.protected.update(screening.converted)
        for converted in screening.converted.values():
            self.converted.update(converted)
        self.jobs.update(map(self.comparison.labels.__getitem__, self.reused.values()))

    async def decide(self, task: NewTask, row: int, index: int | None) -> None:
        """Take in a row, and the earlier task with the same line if there is one."""
        record = None if index is None else self._earlier[index]
        change: str | None = ""
        if index is not None and record is not None:
            change = await self.comparison.change_for(record, index, task.needs, row)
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
            paths = await results_of(self.comparison.history, record) if is_done else ()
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
            names = [self.comparison.outside.name_of(p) for p in paths if p in absent]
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
        comparison = self.comparison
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


async def new_tasks(
    call: Call, built: BuiltTasks, continuation: Continuation, label: str
) -> list[NewTask]:
    """Return the tasks that have to be added to the job with this label."""
    new = []
    for row, task in zip(built.rows, built.tasks):
        index = continuation.replaced.get(row)
        previous = None if index is None else continuation.earlier[index]
        if previous is not None and previous.label == label:
            new.append(enqueue.as_retry(call.core, task, previous))
        elif row not in continuation.reused:
            new.append(task._replace(label=label))
        if previous is not None:
            await call.checkpoint()
    return new
