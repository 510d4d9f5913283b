"""leoronic_get_queue: the queue, or one job, as a table, as JSON or as CSV."""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Mapping

from commands.following import lookup
from commands.port.call import Call
from commands.port.columns import cut
from commands.port.errors import Refused, UsageError, invalid_argument
from commands.port.wording import counted, quoted
from commands.tasks.task_rows import as_csv, as_json, rows
from commands.tasks.task_table import as_table
from node.terminal import harmless
from records.record import UNFINISHED, Record, State

if TYPE_CHECKING:
    from cluster.core import Core

FINISHED_SHOWN = 20  # on a terminal, by default
RECENTLY_FINISHED = 100  # how far back `last_failed` looks
STATES = {"all": list(State), **{state.value: [state] for state in State}}


async def get_queue(call: Call) -> None:
    """leoronic_get_queue [--json|--csv] [--last N] [ID|NAME] [STATE]: list tasks,
    oldest first.

    NAME       only that job: one row for each value, with its newest try
    STATE      waiting, running, done, failed, deleted or all. A single word means
               the state, even if a job has that name
    --last N   only the N tasks that were added last
    --json     all fields, as a JSON list
    --csv      all fields, for a spreadsheet; leoronic_get_output adds the outputs

    On a terminal, the default is the unfinished tasks and the last 20 finished
    ones, and "failed" lists what still needs attention: failures that have not
    been retried, and results that were not delivered.
    """
    core = call.core
    options, words = call.parse(0, 2, "json", "csv", "last=")
    state = words.pop() if words and words[-1] in STATES else ""
    if words[1:]:
        raise call.usage_error(f"{quoted(words[1])} is not a state")
    last = _parse_count("--last", options["last"]) if "last" in options else None
    heads = (
        await _heads_of(call, words[0]) if words else sorted(core.queue.records.heads())
    )
    await call.wait_for_room()
    keys = [key for _, key, each in heads if each in STATES[state or "all"]]
    is_for_people = bool(call.width) and not options.keys() & {"json", "csv"}
    note = ""
    if is_for_people and not (words or state) and last is None:
        keys, note = _without_old_finished(heads)
    elif is_for_people and state == State.FAILED.value:
        keys, note = await _needing_attention(call, heads)
    if last is not None:
        keys = keys[max(len(keys) - last, 0) :]

    if "json" in options:
        await call.print_all(as_json(rows(core, keys)))
    elif "csv" in options:
        lines = as_csv(rows(core, keys))
        await call.print_all(map(harmless, lines) if call.width else lines)
    elif keys or not is_for_people:
        await call.print_all(as_table(core, keys, call.width, is_job=bool(words)))
    if note:
        call.line(cut(note, call.width))
    if is_for_people:
        states = Counter(each for _, _, each in heads)
        call.line(totals({each: states[each] for each in State}))


async def _heads_of(call: Call, word: str) -> list[tuple[int, str, State]]:
    """Return the tasks of a job in the order of its values, or one task."""
    try:
        tasks = await lookup.select(call, word)
    except Refused as error:
        problem = str(error).replace("is no task", "is no state, job or task", 1)
        problem, is_unknown, _ = problem.partition(". See: ")
        raise (call.usage_error if is_unknown else UsageError)(problem) from None
    return list(map(tasks.head, range(len(tasks))))


def _parse_count(name: str, text: str) -> int:
    if not re.fullmatch("[0-9]{1,18}", text):
        raise invalid_argument(name, text, "Write a whole number")
    return int(text)


def _without_old_finished(heads: list[tuple[int, str, State]]) -> tuple[list[str], str]:
    finished = [key for _, key, state in heads if state not in UNFINISHED]
    hidden = set(finished[:-FINISHED_SHOWN])
    note = f".. and {len(hidden)} more: leoronic_get_queue all" if hidden else ""
    return [key for _, key, _ in heads if key not in hidden], note


async def _needing_attention(
    call: Call, heads: list[tuple[int, str, State]]
) -> tuple[list[str], str]:
    failed = {key for _, key, state in heads if state is State.FAILED}
    newest = set(lookup.newest_tries(call, failed).keys)
    retried = {key for key in failed - newest if key in call.core.queue.records}
    undelivered = {record.key for record in await load_undelivered(call)}
    shown = (failed - retried) | undelivered
    note = f".. and {len(retried)} retried: leoronic_get_queue all" if retried else ""
    return [key for _, key, _ in heads if key in shown], note


async def load_undelivered(call: Call) -> list[Record]:
    """Return the tasks whose results could not be delivered."""
    away = list(call.core.deliveries.away)
    return [record for record in await lookup.load(call, away) if record.delivery_error]


def last_failed(core: Core, most: int) -> list[Record]:
    """Return the latest failures that have not been retried, oldest first."""
    records = core.queue.records
    recent = [records[key] for key in records.latest(RECENTLY_FINISHED)]
    failures = [
        record
        for record in recent
        if record.state is State.FAILED or record.delivery_error
        if lookup.retry_of(core, record) is None
    ]
    return failures[-most:]


def totals(counts: Mapping[State, int]) -> str:
    """Count some tasks, in all and by state."""
    parts = [f"{n} {state.value}" for state, n in counts.items() if n]
    total = counted(sum(counts.values()))
    return f"{total}: {', '.join(parts)}" if parts else total
