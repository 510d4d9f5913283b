"""What leoronic_why says about an unfinished job on a terminal: each reason once."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Iterator

from commands.following import causes, fetches, installing, reasons
from commands.following.lookup import title
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.columns import CUT_MARK, GAP, cut, width_of
from commands.port.short_names import ShortNames
from commands.port.wording import counted, listed
from node.terminal import printable
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core

COMMAND_CHARS_MAX = 1000
EXAMINED_MAX = 2000  # finished tasks of one state; unpacking them takes 0.2 s and 5 MB
REASONS_MAX = 200  # kinds of waiting tasks that are checked against every node
GROUPS_SHOWN = 3  # of one state
DETAILS_SHOWN = 6  # lines about the waiting tasks, shared among their groups
ORDER = (State.RUNNING, State.WAITING, State.FAILED, State.DONE, State.DELETED)


async def explain_job(call: Call, tasks: TaskList) -> list[str]:
    """Return the counts of a job, and a few lines for each state and reason."""
    indexes: dict[State, list[int]] = {state: [] for state in ORDER}
    for index, state in enumerate(tasks.states()):
        is_away = tasks.keys[index] in call.core.deliveries.away
        is_undelivered = is_away and tasks[index].delivery_error
        indexes[State.FAILED if is_undelivered else state].append(index)
        await call.checkpoint()
    counts = ", ".join(f"{len(x)} {state.value}" for state, x in indexes.items() if x)
    first = tasks[0]
    lines = [f"{first.label.name} has {counted(len(tasks))}: {counts}"]
    first = call.core.queue.records.get(first.root, first)
    command = command_line(
        first, [first.template] if first.template else [], len(tasks)
    )
    lines += [*command_rows(command, call.width, 1), *origin_rows(first, call.width)]
    for state in filter(indexes.__getitem__, ORDER):
        members = tasks.chosen(indexes[state])
        if state is State.WAITING:
            lines += await _waiting(call, members)
        elif state is not State.DELETED:
            sample = []
            for index in range(len(members))[-EXAMINED_MAX:]:
                sample.append(members[index])
                await call.checkpoint()
            if state is State.FAILED:
                lines += await _failed(call, sample, len(members))
            else:
                lines += _running_or_done(call, state, sample, len(members))
    return lines


def one_line(command: str) -> str:
    """Return a command without the indentation of its lines, and safe to print."""
    return printable(re.sub(r"\n\s+", "\n", command.strip()))


def command_line(first: Record, templates: list[str], count: int) -> str:
    """Name a job's command. Only a map has a template, and only since version 1.6."""
    kind = "command" if templates or count == 1 else "first task's command"
    if templates[1:]:
        kind = f"{len(templates)} maps; last command"
    command = templates[-1] if templates else first.needs.typed or first.command
    return f"{GAP}{kind}: {one_line(cut(command, COMMAND_CHARS_MAX))}"


def command_rows(line: str, width: int, most: int) -> list[str]:
    """Break a command line into rows, also within quotes, unless the width is 0."""
    rows: list[str] = []
    while 0 < width < width_of(line) and len(rows) < most - 1:
        rows.append(cut(line, width)[: -len(CUT_MARK)])
        line = 2 * GAP + line[len(rows[-1]) :].lstrip()
    return [*rows, cut(line, width) if width else line]


def origin_rows(first: Record, width: int) -> list[str]:
    """Say who added a job, and where. A long directory keeps its end."""
    who = f"{GAP}added by {first.owner}"
    directory = printable(first.home.directory)
    if directory and 0 < width < width_of(f"{who} in {directory}"):
        return [
            who + " in",
            2 * GAP + ShortNames().fit(directory, width - len(2 * GAP)),
        ]
    return [who + (directory and " in " + directory)]


def failure_lines(
    core: Core, group: list[Record], count: int, width: int
) -> tuple[str, str]:
    """Say where `count` tasks like these failed or were not delivered, and then why."""
    first = causes.example_of(group)
    machines = causes.machines_of(group)
    example = (", such as " if count > 1 else ": ") + (first.value or first.shown)
    if first.state is not State.FAILED:
        return f"{count} not delivered{example}", GAP + printable(first.delivery_error)
    what = f"{count} failed{_where(group)}{_example(first, count)}"
    if 0 < width < width_of(what):
        where = f" on {len(machines)} machines" if machines[2:] else _where(group)
        what = f"{count} failed{where}{example}"
    why = reasons.reason(core, first)
    code = reasons.detail(first).get("exit")
    why = f"exit {code}: {why}" if code and reasons.cause(first) else why
    return what, GAP + printable(why + reasons.memory_advice(first))


def _where(records: list[Record]) -> str:
    names = listed(causes.machines_of(records), causes.MACHINES_SHOWN)
    return names and " on " + names


def _example(record: Record, count: int) -> str:
    return (", such as " if count > 1 else ": ") + title(record)


def _running_or_done(
    call: Call, state: State, sample: list[Record], count: int
) -> Iterator[str]:
    part = f", the last {len(sample)}" if len(sample) < count else ""
    yield f"{count} {state.value}{part}{_where(sample)}"
    fetchers = fetches.fetchers_for(call.core, sample)
    if fetchers:
        yield GAP + fetches.sentence(fetchers)
    notes = dict.fromkeys(line for record in sample for line in notes_on(record))
    yield from (GAP + printable(line) for line in list(notes)[:GROUPS_SHOWN])
    if state is State.DONE:
        yield from (GAP + line for line in reasons.measurements(sample))
        away = [record for record in sample if record.is_away]
        if away:
            what = f"the results of {counted(len(away))}"
            yield f"{GAP}{what} are on their way to {away[0].adder}"


def notes_on(record: Record) -> Iterator[str]:
    """Yield what was unusual about the runs of a task."""
    yield from reasons.races(record)
    yield from reasons.repeats(record, is_plain=True)


async def _failed(call: Call, sample: list[Record], count: int) -> list[str]:
    groups: dict[object, list[Record]] = {}
    for record in sample:
        groups.setdefault(causes.cause_of(record), []).append(record)
        await call.checkpoint()
    lines = []
    for group in sorted(groups.values(), key=len, reverse=True)[:GROUPS_SHOWN]:
        count = count - len(group)
        what, why = failure_lines(call.core, group, len(group), call.width)
        lines += [what, cut(why, 2 * call.width)]
    if count:
        lines.append(f"{count} more failed: leoronic_get_queue failed")
    return lines


async def _waiting(call: Call, tasks: TaskList) -> list[str]:
    core = call.core
    count = len(tasks)
    known: dict[object, str] = {}  # reasons, by all that they depend on
    groups: dict[str, list[Record]] = {}
    for record in tasks:
        needs = record.needs
        asks = needs.conditions, needs.cores, needs.memory, needs.storage
        history = record.key if record.runs else ""
        kind = record.group_shape, asks, history, bool(core.missing_files(record))
        if kind not in known and len(known) < REASONS_MAX:
            known[kind] = reasons.reason(core, record)
        if kind in known:
            groups.setdefault(known[kind], []).append(record)
        await call.checkpoint()
    shown = sorted(groups.values(), key=len, reverse=True)[:GROUPS_SHOWN]
    lines = []
    for group in shown:
        first = group[0]
        count = count - len(group)
        lines.append(f"{len(group)} waiting{_example(first, len(group))}")
        details = list(reasons.explanation(core, first, is_plain=True))
        fetchers = fetches.fetchers_for(core, [first])
        if len(details) > DETAILS_SHOWN // len(shown):
            details = [
                reasons.reason(core, first, is_plain=True),
                *installing.advice(core, first),
                f"see: leoronic_why {first.shown}",
            ]
            if fetchers:
                details.insert(0, fetches.sentence(fetchers))
        lines += [GAP + line for line in details]
    if count:
        lines.append(f"{count} more waiting: leoronic_get_queue waiting")
    return lines
