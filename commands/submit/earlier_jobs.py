"""Finding the tasks in the queue that a map may continue, and the row of each."""

from __future__ import annotations

from collections import defaultdict, deque
from contextlib import contextmanager
from typing import Collection, Iterable, Iterator, Sequence

from commands.following import lookup, uncollected
from commands.following.lookup import values_of
from commands.following.task_list import TaskList
from commands.inputs.recipe import recipe_of
from commands.port.call import Call
from commands.submit.preparing import PreparedCall, fill, template_of
from commands.submit.values import Values
from commands.tasks.redelivery import await_deliveries
from records.compat import NamedTuple
from records.digests import unsalted
from records.record import UNFINISHED, Label, Record, State
from records.tickets import read_ticket

_attending: set[Call] = set()  # the maps whose callers are still there


class EarlierTasks(NamedTuple):
    """The newest tries in the jobs that a map may continue, newest job first."""

    tasks: TaskList
    labels: Sequence[str] = ()  # of each
    # Another shell's interrupted jobs that have ended. A nightly script must not get
    # yesterday's output, so they count only if they have replaced their own inputs.
    ended_jobs: Collection[str] = ()
    outdated: Sequence[Record] = ()  # unfinished pieces of other cuts


async def earlier_tasks(
    call: Call, name: str, is_prefix: bool, home: str, only_interrupted: bool
) -> EarlierTasks:
    """Return the tasks in the jobs of a name and a directory."""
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
        tasks = lookup.newest_tries(call, queue.labels.get(label, ()))
        states = set(tasks.states()) if only_interrupted else ()
        was_stopped = State.DELETED in states and set(UNFINISHED).isdisjoint(states)
        is_here = any(tasks.has_home(index, home) for index in range(len(tasks)))
        if is_here and not was_stopped:
            jobs.append((max(map(tasks.head, range(len(tasks)))), label, tasks))
        await call.checkpoint()
    labels: list[str] = []
    for _, label, tasks in sorted(jobs, key=lambda job: job[0][:2], reverse=True):
        earlier.add_from(tasks)
        labels += [label] * len(tasks)
    return EarlierTasks(earlier, labels, ended)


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


async def match_rows(
    call: Call, prepared: PreparedCall, earlier: TaskList, indexes: Iterable[int]
) -> dict[int, int]:
    """Return for some rows the first of some tasks that has their line and values."""
    values, terms = prepared.values, prepared.terms
    by_key: dict[str, int] = {}
    by_line: dict[tuple[str, str], deque[int]] = defaultdict(deque)  # without tickets
    for index in indexes:
        if earlier.has_home(index, prepared.model.home):
            record = earlier[index]
            line, _, key = read_ticket(record.needs.ticket)
            if line == terms.line:
                by_key.setdefault(key or record.value, index)
            elif not line:
                by_line[record.needs.typed or record.command, record.value].append(
                    index
                )
        await call.checkpoint()
    template = await template_of(call, values, ()) if by_line else None
    matches = {}
    for row, words in enumerate(values.rows if by_key or by_line else ()):
        found = [by_key.get(terms.key_of(row, words))]
        if template is not None:
            same = by_line.get((fill(template, row + 1, words), values.shown(row)))
            found += [same.popleft()] if same else []
        if found != [None]:
            matches[row] = min(index for index in found if index is not None)
        await call.checkpoint()
    return matches


async def await_ended_jobs(
    call: Call, prepared: PreparedCall, earlier: EarlierTasks
) -> bool:
    """Wait for the results of a map's rows in ended jobs; return whether any were due.

    Only their delivery shows whether such a job has replaced its own inputs. If one is
    lost, its task runs again, and the job has not ended after all.
    """
    keys, away = earlier.tasks.keys, call.core.deliveries.away
    arriving = [
        index
        for index, label in enumerate(earlier.labels)
        if label in earlier.ended_jobs and keys[index] in away
    ]
    matches = await match_rows(call, prepared, earlier.tasks, arriving)
    await await_deliveries(call, [keys[index] for index in matches.values()])
    return bool(matches)


async def without_other_cuts(
    call: Call, earlier: EarlierTasks, values: Values
) -> EarlierTasks:
    """Leave out the pieces of another file, version or size.

    In one job with the new pieces, their outputs would overlap.
    """
    digests = {unsalted(piece.digest) for piece in values.pieces}
    if not digests:
        return earlier
    same = []
    unfinished = []
    for index, record in enumerate(earlier.tasks):
        piece = record.needs.piece
        if piece and unsalted(piece.digest) in digests:
            same.append(index)
        elif piece and piece.name == values.pieces[0].name:
            unfinished += [record] if record.state in UNFINISHED else []
        await call.checkpoint()
    labels = [earlier.labels[index] for index in same]
    return EarlierTasks(
        earlier.tasks.chosen(same), labels, earlier.ended_jobs, unfinished
    )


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
