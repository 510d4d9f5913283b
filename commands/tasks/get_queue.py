"""leoronic_get_queue: the queue as a table, as JSON and as CSV.

All three show the same rows. JSON, CSV and the piped table are read by scripts, so
their fields keep their names and their order. The table on a terminal is for people.
"""

from __future__ import annotations

import json
import re
import time
from typing import TYPE_CHECKING, Iterable, Iterator

from commands.following import fetches, lookup, reasons
from commands.inputs.recipe import input_names
from commands.port.call import Call
from commands.port.columns import GAP, TextTable, cut, width_of
from commands.port.errors import invalid_argument
from commands.port.wording import counted, quoted
from node.terminal import harmless, printable
from records.compat import TypedDict
from records.record import UNFINISHED, Record, State
from records.units import format_duration

if TYPE_CHECKING:
    from cluster.core import Core

HEADINGS = ("ID", "STATE", "NODE", "TIME", "TRY", "EXIT", "COMMAND", "REASON")
ELASTIC = {"COMMAND": 14, "REASON": 30}
WIDE_COLUMNS = 100  # a narrower terminal gets fewer columns
TASK_COLUMNS = 28  # of a job's name and a value together
SAMPLE_ROWS = 200  # at each end of a table; they decide the widths of its columns
FINISHED_SHOWN = 20  # on a terminal, by default
RECENTLY_FINISHED = 100  # how far back `last_failed` looks
# A spreadsheet evaluates a cell that starts like this, unless it is a plain number.
FORMULA = re.compile(r"[\t\r]|\s*[=+@-]")
NUMBER = re.compile(r"-?[0-9]+(\.[0-9]+)?")


class Row(TypedDict):
    """A task as --json shows it. New fields go at the end."""

    id: str
    state: str
    node: str | None
    attempt: int
    exit: int | None
    command: str
    added: float
    started: float | None
    finished: float | None
    reason: str
    conditions: list[str]
    files: list[str]
    memory: int
    cores: int
    storage: int
    concurrency: bool
    priority: int
    name: str | None
    value: str | None
    timeout: float | None
    cpu_seconds: float | None
    peak_memory: int | None
    delivered: bool | None
    owner: str
    fetching: bool


FIELDS = list(Row.__annotations__)


async def get_queue(call: Call) -> None:
    """leoronic_get_queue [--json|--csv] [--last N] [STATE]: list tasks, oldest first.

    STATE      waiting, running, done, failed, deleted or all
    --last N   only the N tasks that were added last
    --json     all fields, as a JSON list
    --csv      all fields, for a spreadsheet

    On a terminal, the default is the unfinished tasks and the last 20 finished
    ones, and "failed" lists what still needs attention: failures that have not
    been retried, and results that were not delivered.
    """
    core = call.core
    options, words = call.parse(0, 1, "json", "csv", "last=")
    states = [state for state in State if words in ([], ["all"], [state.value])]
    if not states:
        raise call.usage_error(f"{quoted(words[0])} is not a state")
    last = _parse_count("--last", options["last"]) if "last" in options else None
    heads = sorted(core.queue.records.heads())
    await call.wait_for_room()
    keys = [key for _, key, state in heads if state in states]
    is_for_people = bool(call.width) and not options.keys() & {"json", "csv"}
    note = ""
    if is_for_people and not words and last is None:
        keys, note = _without_old_finished(heads)
    elif is_for_people and states == [State.FAILED]:
        keys, note = await _needing_attention(call, heads)
    if last is not None:
        keys = keys[max(len(keys) - last, 0) :]

    if "json" in options:
        await call.print_all(_as_json(rows(core, keys)))
    elif "csv" in options:
        lines = _as_csv(rows(core, keys))
        await call.print_all(map(harmless, lines) if call.width else lines)
    elif keys or not is_for_people:
        await call.print_all(_as_table(core, keys, call.width))
    if note:
        call.line(cut(note, call.width))
    if is_for_people:
        call.line(totals(core))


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


def totals(core: Core) -> str:
    """Count all tasks by state."""
    counts = [f"{n} {state.value}" for state, n in core.queue.counts.items() if n]
    total = counted(len(core.queue.records))
    return f"{total}: {', '.join(counts)}" if counts else total


# --- rows -----------------------------------------------------------------------------


def rows(core: Core, keys: Iterable[str]) -> Iterator[Row]:
    """Yield the rows of those tasks that still exist."""
    alike: object = None  # the Needs and the job of the previous waiting task
    reason = ""
    for record in filter(None, map(core.queue.records.get, keys)):
        needs = record.needs
        if record.state is not State.WAITING or record.runs or needs.queue_conditions:
            yield _row(core, record, reasons.reason(core, record))
            continue
        if alike != (needs, record.label):
            alike = needs, record.label
            reason = reasons.reason(core, record)
        yield _row(core, record, reason)


def _row(core: Core, record: Record, reason: str) -> Row:
    needs = record.needs
    run = reasons.detail(record)
    written = needs.written_conditions
    has_delivery = bool(record.home) and record.state in (State.DONE, State.FAILED)
    return {
        "id": record.shown,
        "state": record.state.value,
        "node": run.get("node"),
        "attempt": int((record.telling_run() or "0").partition(".")[0]),
        "exit": run.get("exit"),
        "command": record.command,
        "added": record.added,
        "started": run.get("at"),
        "finished": run.get("end"),
        "reason": reason,
        "conditions": [reasons.shown_condition(core, each) for each in written],
        "files": list(input_names(needs)),
        "memory": needs.memory,
        "cores": needs.cores,
        "storage": needs.storage,
        "concurrency": needs.concurrency,
        "priority": needs.priority,
        "name": record.label.name or None,
        "value": record.value or None,
        "timeout": needs.timeout or None,
        "cpu_seconds": run.get("cpu"),
        "peak_memory": run.get("peak"),
        "delivered": not record.is_away if has_delivery else None,
        "owner": record.owner,
        "fetching": fetches.fetcher_of(core, record) is not None,
    }


def _as_json(tasks: Iterable[Row]) -> Iterator[str]:
    yield "["
    for number, row in enumerate(tasks):
        yield (",\n " if number else "") + json.dumps(row)
    yield "]\n"


def _as_csv(tasks: Iterable[Row]) -> Iterator[str]:
    import csv
    import io

    yield ",".join(FIELDS) + "\n"
    for row in tasks:
        line = io.StringIO()
        # With the default line ending, the writer also quotes a lone CR in a cell.
        csv.writer(line).writerow(map(_csv_cell, row.values()))
        yield line.getvalue()[: -len("\r\n")] + "\n"


def _csv_cell(value: object) -> object:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, list):
        value = ";".join(item.replace(";", "\\;") for item in value)
    if isinstance(value, str) and FORMULA.match(value) and not NUMBER.fullmatch(value):
        return "'" + value
    return value


# --- the table ------------------------------------------------------------------------


def _as_table(core: Core, keys: list[str], width: int) -> Iterator[str]:
    sample = keys[:SAMPLE_ROWS] + keys[SAMPLE_ROWS:][-SAMPLE_ROWS:]
    table = TaskTable(list(rows(core, sample)), width)
    yield table.heading + "\n"
    for row in rows(core, keys):
        for line in table.lines(row):
            yield line + "\n"


def _naming(row: Row) -> tuple[str, str]:
    return row["name"] or "", row["value"] or ""


class TaskTable:
    """Formats tasks for a terminal of some width, or for a pipe (width 0)."""

    def __init__(self, sample: list[Row], width: int) -> None:
        headings = list(HEADINGS)
        has_jobs = any(row["name"] for row in sample)
        if 0 < width < WIDE_COLUMNS:
            dropped = ("TRY", "EXIT", "COMMAND") if has_jobs else ("TRY", "EXIT")
            headings = [heading for heading in headings if heading not in dropped]
        if width and has_jobs:
            headings.insert(0, "NAME" if "COMMAND" in headings else "TASK")
        self._headings = headings
        self._width = width
        self._titles = lookup.ShortTitles(list(map(_naming, sample)))
        self._table = TextTable(
            headings, list(map(self._cells, sample)), width, ELASTIC
        )
        self._previous_reason = ""
        self.heading = self._table.heading

    def lines(self, row: Row) -> list[str]:
        """Return a task's line. On a terminal, a long reason gets a second one."""
        *cells, reason = self._cells(row)
        if self._width:
            is_repeated = row["state"] == "waiting" and reason == self._previous_reason
            self._previous_reason = reason
            if is_repeated:
                reason = ""
            elif reason and width_of(reason) > self._table.last_column_width:
                return [self._table.line([*cells, ""]), cut(GAP + reason, self._width)]
        return [self._table.line([*cells, reason])]

    def _cells(self, row: Row) -> list[str]:
        started = row["started"]
        ended = time.time() if row["state"] == "running" else row["finished"]
        has_time = started is not None and ended is not None
        name = self._titles.fit(*_naming(row), TASK_COLUMNS) if self._width else ""
        cells = {
            "NAME": name or "-",
            "TASK": name or row["command"],
            "ID": row["id"],
            "STATE": row["state"],
            "NODE": row["node"] or "-",
            "TIME": format_duration((ended or 0) - (started or 0)) if has_time else "-",
            "TRY": str(row["attempt"] or "-"),
            "EXIT": "-" if row["exit"] is None else str(row["exit"]),
            "COMMAND": row["command"],
            "REASON": row["reason"],
        }
        texts = [printable(cells[heading]) for heading in self._headings]
        if self._headings[0] != "ID":
            texts[0] = cut(texts[0], TASK_COLUMNS)
        return texts
