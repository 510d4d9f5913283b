"""Tasks as rows for programs and spreadsheets: in JSON and in CSV.

The fields keep their names, meanings and order. New ones go at the end.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Iterable, Iterator

from commands.following import fetches, reasons
from commands.inputs.recipe import input_names
from records.compat import TypedDict
from records.record import Detail, Record, State

if TYPE_CHECKING:
    from cluster.core import Core

# A spreadsheet evaluates a cell that starts like this, unless it is a plain number.
FORMULA = re.compile(r"[\t\r]|\s*[=+@-]")
NUMBER = re.compile(r"-?[0-9]+(\.[0-9]+)?")
_NEEDS_QUOTES = re.compile('[",\r\n]')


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
    duration: float | None  # seconds, once it has ended


FIELDS = list(Row.__annotations__)


def rows(core: Core, keys: Iterable[str]) -> Iterator[Row]:
    """Yield the rows of those tasks that still exist."""
    alike: object = None  # the Needs and the job of the previous waiting task
    reason = ""
    for record in filter(None, map(core.queue.records.get, keys)):
        needs = record.needs
        if record.state is not State.WAITING or record.runs or needs.queue_conditions:
            yield row_of(core, record)
            continue
        if alike != (needs, record.label):
            alike = needs, record.label
            reason = reasons.reason(core, record)
        yield _row(core, record, reason)


def row_of(core: Core, record: Record) -> Row:
    """Return the row of one task."""
    return _row(core, record, reasons.reason(core, record))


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
        "duration": _duration(run),
    }


def _duration(run: Detail) -> float | None:
    if "end" not in run:
        return None
    return round(run.get("took", run["end"] - run.get("at", run["end"])), 3)


def as_json(tasks: Iterable[Row]) -> Iterator[str]:
    """Yield the pieces of a JSON list."""
    yield "["
    for number, row in enumerate(tasks):
        yield (",\n " if number else "") + json.dumps(row)
    yield "]\n"


def as_csv(tasks: Iterable[Row]) -> Iterator[str]:
    """Yield a header, and a line for each task."""
    yield ",".join(FIELDS) + "\n"
    for row in tasks:
        yield ",".join(map(csv_cell, row.values())) + "\n"


def csv_cell(value: object) -> str:
    """Return a value as a cell, with quotes where it needs them."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, list):
        value = ";".join(item.replace(";", "\\;") for item in value)
    if not isinstance(value, str):
        return "" if value is None else str(value)
    text = as_text(value)
    return '"' + text.replace('"', '""') + '"' if _NEEDS_QUOTES.search(text) else text


def as_text(cell: str) -> str:
    """Keep a spreadsheet from evaluating a cell that begins with this."""
    return "'" + cell if FORMULA.match(cell) and not NUMBER.fullmatch(cell) else cell
