"""The page's views of tasks: the list, one task, its output, and why tasks wait."""

from __future__ import annotations

import codecs
from hashlib import sha256
from itertools import islice
from typing import Container, Iterable, Iterator

from commands.following import lookup, reasons
from commands.following.printing import read_piece
from commands.machines.nodes import node_state
from commands.port.call import Call
from commands.port.errors import Refused, parse_argument
from commands.port.wording import counted, quoted
from commands.tasks import task_rows
from commands.web.job_colours import colour_of
from commands.web.task_search import search
from records.compat import NamedTuple
from records.record import Phase, Record, State

TASKS_MAX = 200  # in one answer
SQUARES_MAX = 2000
GRAPH_TASKS_MAX = 300
WAITING_SHOWN = 20  # in each list of waiting tasks
WAITING_EXAMINED = 2000  # the oldest ones
COMMAND_CHARS = 80
URGENCY = {State.RUNNING: 1, State.DELETED: 2, State.FAILED: 3}


class Attempt(NamedTuple):
    """One run of a task."""

    node: str | None
    at: float | None
    end: float | None
    exit: int | None
    attempt: int
    phase: str
    why: str


def number(name: str, text: str) -> int:
    """Read a parameter that is a whole number."""
    return max(parse_argument(name, text, int, "Write a whole number"), 0)


def attempts(record: Record) -> Iterator[Attempt]:
    """Yield the runs of a task."""
    for run_key, run in sorted(record.runs.items()):
        why = run.detail.get("why") or run.detail.get("cause")
        is_cancelled = record.deleted and run_key == record.telling_run()
        yield Attempt(
            node=run.detail.get("node"),
            at=run.detail.get("at"),
            end=run.detail.get("end"),
            exit=run.detail.get("exit"),
            attempt=int(run_key.partition(".")[0]),
            phase="deleted"
            if is_cancelled and not run.is_good
            else run.phase.name.lower(),
            why="; ".join(
                filter(None, ["a second copy" if run.is_sealed else "", why])
            ),
        )


def failed_on(record: Record) -> list[str]:
    """Return the machines on which a failed task's attempts failed or were lost."""
    if record.state is not State.FAILED:
        return []
    runs = (run for run in record.runs.values() if run.phase is not Phase.RETURNED)
    return sorted({r.detail.get("node", "") for r in runs if not r.is_sealed} - {""})


def rows(call: Call, records: list[Record]) -> list[dict[str, object]]:
    """Return the rows of `get_queue --json`, with what else the page shows."""
    records = [record for record in records if record.key in call.core.queue.records]
    plain = task_rows.rows(call.core, [record.key for record in records])
    return [
        {
            **row,
            "undelivered": record.delivery_error,
            "owner": record.owner,
            "directory": record.home.directory or None,
            "colour": colour_of(call, record.label.name),
            "failed_on": failed_on(record),
            "stalled": stall_of(call, record),
            "retry": _retry_of(call, record),
        }
        for row, record in zip(plain, records)
    ]


def stall_of(call: Call, record: Record) -> str | None:
    """Return the state of a running task's node if that is paused or silent."""
    run = record.runs.get(record.telling_run() or "")
    if run is None or record.state is not State.RUNNING:
        return None
    node_id = call.core.members.present.get(run.worker)
    state = node_state(call.core, node_id) if node_id else "lost"
    return state if state in ("paused", "suspect", "lost") else None


def _retry_of(call: Call, record: Record) -> tuple[str, str] | None:
    """Return the id and state of the try that has taken a task's place."""
    newest = lookup.retry_of(call.core, record)
    return None if newest is None else (newest.shown, newest.state.value)


def label_of(call: Call, name: str) -> str:
    """Return the label of the newest job with a name."""
    label = call.core.queue.last_under(name)
    if not label:
        raise Refused(f"there is no job {quoted(name)}. See: leoronic_jobs")
    return label


async def squares(call: Call, keys: Iterable[str]) -> list[tuple[str, str]]:
    """Return the id and state of each task that still exists."""
    return [(each.shown, each.state.value) for each in await lookup.load(call, keys)]


async def tasks(
    call: Call,
    state: str = "",
    text: str = "",
    first: str = "0",
    most: str = "50",
    job: str = "",
) -> object:
    """List the tasks that `search` finds, or a part of them, and count them all."""
    table = call.core.queue
    start = number("first", first)
    keys: Iterator[str]
    if text or job:
        found = await search(call, label_of(call, job) if job else "", text)
        found = list(_in_state(call, found, state)) if state else found
        keys, count = iter(found), len(found)
    else:
        keys = _in_state(call, reversed(table.records.by_age()), state)
        count = sum(n for each, n in table.counts.items() if state in ("", each.value))
    stop = min(start + min(number("most", most), TASKS_MAX), count)
    page = list(islice(keys, min(start, stop), stop))
    named = await search(call, table.last_under(text), "") if text in table.jobs else []
    return {
        "count": count,
        "tasks": rows(call, await lookup.load(call, page)),
        "squares": await squares(call, named[: -SQUARES_MAX - 1 : -1]),
        "colour": colour_of(call, text),
    }


def _in_state(call: Call, keys: Iterable[str], state: str) -> Iterator[str]:
    """Yield those of some tasks that are in a state, or all."""
    records = call.core.queue.records
    # This skips most others quickly. A task is packed once all its runs have stopped.
    candidates: dict[str, Container[str]] = {
        State.WAITING.value: records.live,
        State.RUNNING.value: call.core.replicas.living,
    }
    if state:
        keys = filter(candidates.get(state, records).__contains__, keys)
    return (key for key in keys if state in ("", records.head(key)[2].value))


async def task(call: Call, word: str) -> object:
    """Describe one task: its row, its runs, and what leoronic_why says."""
    record = lookup.find_task(call.core, word)
    return {
        **rows(call, [record])[0],
        "name": record.label.name,
        "adder": record.adder,
        "told": reasons.explain(call.core, record),
        "runs": [attempt._asdict() for attempt in attempts(record)],
        "left": record.result_manifest()[0],
        "brought": record.brought or record.delivery_error,
    }


async def output(call: Call, word: str, which: str = "out", at: str = "0") -> object:
    """Return the next piece of a task's output from byte `at`, and where it ends."""
    record = lookup.find_task(call.core, word)
    start = number("at", at)
    stream = "err" if which == "err" else "out"
    data, size = await read_piece(
        call, record, record.telling_run() or "", stream, start
    )
    is_open = lookup.is_open(call.core, record.key)
    # A character that is split between two pieces is left for the next one.
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    text = decoder.decode(data, final=not is_open and start + len(data) >= size)
    taken = len(data) - len(decoder.getstate()[0])
    more = bool(data) or is_open
    return {"text": text, "at": start + taken, "more": more, "size": size}


async def results_version(call: Call, word: str) -> object:
    """Return what changes whenever the results of a task or job do."""
    version = sha256()
    for record in await lookup.select(call, word):
        version.update(record.result_manifest().digest.encode() + b",")
        await call.checkpoint()
    return version.hexdigest()


async def waits(call: Call) -> object:
    """Sort the waiting tasks: those that cannot start, wait for others, or for room."""
    boxes: dict[str, tuple[str, str]] = {}
    arrows: list[tuple[str, str]] = []
    steps = _Steps(call)
    never: list[Record] = []
    ready: list[Record] = []
    waiting = (r for r in call.core.scheduler.unfinished if r.state is State.WAITING)
    for record in list(islice(waiting, WAITING_EXAMINED)):
        awaited = reasons.waits_for(call.core, record)[:GRAPH_TASKS_MAX]
        if reasons.impossible(call.core, record) or _no_node_qualifies(call, record):
            never.append(record)
        elif not awaited:
            ready.append(record)
        steps.add(record, awaited)
        if len(boxes) < GRAPH_TASKS_MAX:
            for other in awaited:
                arrows.append((record.shown, other.shown))
                for one in (record, other):
                    boxes[one.shown] = (one.state.value, one.command[:COMMAND_CHARS])
        await call.checkpoint()
    return {
        "tasks": boxes,
        "arrows": arrows,
        "never": rows(call, never[:WAITING_SHOWN]),
        "next": rows(call, ready[:WAITING_SHOWN]),
        "steps": steps.boxes,
        "links": list(steps.links),
        "colours": {box: colour_of(call, job) for box, job in steps.jobs.items()},
    }


class _Steps:
    """What waits for what, with all tasks of a job in one box."""

    def __init__(self, call: Call) -> None:
        self._labels = call.core.queue.labels
        # A box's route on the page -> its title, its state, and a line of text.
        self.boxes: dict[str, tuple[str, str, str]] = {}
        self.links: dict[tuple[str, str], None] = {}  # the waiting box, the awaited one
        self.jobs: dict[str, str] = {}  # the job of each box

    def add(self, record: Record, awaited: list[Record]) -> None:
        """Note what a task waits for."""
        chosen = {}  # One task stands for each job: a failed one, or a running one.
        for other in sorted(awaited, key=lambda other: URGENCY.get(other.state, 0)):
            is_apart = not other.label or other.label == record.label
            chosen[other.key if is_apart else other.label] = other
        if len(self.boxes) >= GRAPH_TASKS_MAX:
            return
        for other in chosen.values():
            is_apart = other.label == record.label
            self.links[self._box(record, is_apart), self._box(other, is_apart)] = None

    def _box(self, record: Record, is_apart: bool) -> str:
        count = len(self._labels.get(record.label, ()))
        title = record.label.name
        text = counted(count)
        route = "job/" + title
        if is_apart or count < 2:
            route = "task/" + record.shown
            text = record.command[:COMMAND_CHARS]
            title = title if count == 1 else record.shown
        if route not in self.boxes or record.state is not State.WAITING:
            self.boxes[route] = title, record.state.value, text
        self.jobs[route] = record.label.name
        return route


def _no_node_qualifies(call: Call, record: Record) -> bool:
    """Say whether every node fails some `worker:` condition of a task."""
    wanted = set(record.needs.worker_conditions)
    return not any(
        wanted <= node.holds for node in call.core.scheduler.workers.values()
    )
