"""What leoronic_why says about a whole job on a terminal: each reason once."""

from __future__ import annotations

from typing import Iterator

from commands.following import causes, fetches, installing, reasons
from commands.following.lookup import title
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.columns import GAP, cut
from commands.port.wording import counted, listed
from node.terminal import printable
from records.record import Record, State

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
    where = first.home.directory and " in " + first.home.directory
    lines += [f"{GAP}added by {first.owner}{where}"]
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
    notes = dict.fromkeys(line for record in sample for line in _notes(record))
    yield from (GAP + printable(line) for line in list(notes)[:GROUPS_SHOWN])
    if state is State.DONE:
        yield from (GAP + line for line in reasons.measurements(sample))
        away = [record for record in sample if record.is_away]
        if away:
            what = f"the results of {counted(len(away))}"
            yield f"{GAP}{what} are on their way to {away[0].adder}"


def _notes(record: Record) -> Iterator[str]:
    yield from reasons.races(record)
    yield from reasons.repeats(record, is_plain=True)
    program = reasons.notable_build(record)
    if program:
        yield reasons.other_build([reasons.detail(record).get("node", "")], program)


async def _failed(call: Call, sample: list[Record], count: int) -> list[str]:
    groups: dict[object, list[Record]] = {}
    for record in sample:
        groups.setdefault(causes.cause_of(record), []).append(record)
        await call.checkpoint()
    lines = []
    for group in sorted(groups.values(), key=len, reverse=True)[:GROUPS_SHOWN]:
        first = causes.example_of(group)
        count = count - len(group)
        lines.append(f"{len(group)} failed{_where(group)}{_example(first, len(group))}")
        why = reasons.reason(call.core, first)
        code = reasons.detail(first).get("exit")
        why = f"exit {code}: {why}" if code and reasons.cause(first) else why
        why += reasons.memory_advice(first)
        lines.append(cut(GAP + printable(why), 2 * call.width))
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
