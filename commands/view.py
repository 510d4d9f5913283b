"""What the page in the browser shows: the queue and the nodes, as JSON.

    web.py, a process of its own  --control port-->  leoronic_view WHAT ...

Rules. Looks, and changes nothing. Gives what is asked for and no more: with 100,000
tasks an answer is as short as with 100.

Each function in VIEWS is a WHAT: /api/output/ID?at=9 of the page is its `output`, with
that ID and that `at`. Times are seconds since 1970.
"""

from __future__ import annotations

import json
import time
from collections import defaultdict
from functools import partial
from typing import Any, Iterator

from commands import queue
from commands.control import Call, No, Steps
from commands.nodes import node_rows
from node import command
from taskqueue import Record

TASKS_MAX = 200  # in one answer
FAILED_MAX = 5
SHOWN_MAX = 300  # tasks that wait for others, drawn
RUNS_MAX = 3000  # bars of the timeline


def web(call: Call) -> Steps:
    """leoronic_web [--lan]: see the cluster in a browser; prints the address.

    For this machine alone. With --lan others may look, too, if they have the
    address, but change nothing.
    """
    import subprocess

    options, _ = call.words(0, 0, "lan")
    config, address = call.role.config, call.core.executor.offer["address"]
    words = [*command("commands.web"), config.home, str(config.port + 1), address]
    words += ["--lan"] if options else []

    none, out = subprocess.DEVNULL, subprocess.PIPE
    begin = partial(subprocess.Popen, words, stdin=none, stdout=out, stderr=none)
    page = yield call.aside(partial(begin, start_new_session=True))
    url = yield call.aside(page.stdout.readline)
    if not url:
        raise No("the page can't be shown. Is there space for temporary files?")
    call.line(url.decode().strip())


def view(call: Call) -> Steps:
    """leoronic_view WHAT [ID] [NAME=VALUE...]: what the page shows, as JSON."""
    what, *words = call.words(1, 9)[1]
    options = dict(word.split("=", 1) for word in words if "=" in word)
    try:
        found = VIEWS[what](call, *(w for w in words if "=" not in w), **options)
    except (KeyError, TypeError):
        raise No("there is no such view") from None
    yield from call.pour([json.dumps((yield from found))])


def nodes(call: Call) -> Steps:
    """Nodes as leoronic_nodes --json shows them, and what runs on each."""
    core = call.core
    runs: dict[str, list[Any]] = defaultdict(list)
    core.refresh()
    yield call.room
    for writer, living in core.scheduler.runs.items():
        here = runs[core.members.present.get(writer, "")]
        for run_key, record in living.items():
            began = record.runs[run_key].detail.get("at")
            here.append([record.shown, record.command[:200], began, record.needs.cores])
    return [dict(one, runs=runs[i]) for i, one in node_rows(core).items()]


def now(call: Call) -> Steps:
    """The nodes, how many tasks are in which state, and what failed last."""
    core = call.core
    failed = queue.last_failed(core, FAILED_MAX)
    return {
        "me": core.members.shown_name(core.me.node_id),
        "at": time.time(),
        "nodes": (yield from nodes(call)),
        "counts": {state.value: n for state, n in core.queue.counts.items()},
        "failed": list(queue.rows(core, [one.key for one in reversed(failed)])),
    }


def tasks(
    call: Call, state: str = "", text: str = "", first: str = "0", most: str = "50"
) -> Steps:
    """Tasks from the `first` on, the youngest first: of a state, and with a text."""
    records, labels = call.core.queue.records, call.core.queue.labels
    group = labels.get(call.core.queue.last_under(text), []) if text else []
    heads = sorted(records.heads(), reverse=True)
    keys = [key for _, key, of in heads if state in ("", of.value)]
    if group:
        keys = list(filter(set(group).__contains__, keys))
    elif text:
        found = []
        for record in filter(None, map(records.get, keys)):
            if text in record.command or record.shown.startswith(text):
                found.append(record.key)
            if len(found) >= int(first) + TASKS_MAX:
                break
            yield from call.turn()
        keys = found
    some = keys[int(first) :][: min(int(most), TASKS_MAX)]
    squares = filter(None, map(records.get, reversed(group)))
    return {
        "count": len(keys),
        "tasks": list(queue.rows(call.core, some)),
        "squares": [[one.shown, one.state.value] for one in squares],
    }


def task(call: Call, text: str) -> Steps:
    """One task: how it is, each try, and what it waits for."""
    core, record = call.core, queue.pick(call.core, text)
    yield call.room
    return {
        **next(queue.rows(core, [record.key])),
        "name": record.label.partition("/")[0],
        "adder": record.adder,
        "told": queue.told(core, record),
        "runs": list(_runs(record)),
        "left": record.left()[0],
        "brought": record.brought,
    }


def _runs(record: Record) -> Iterator[dict[str, Any]]:
    for run_key, run in sorted(record.runs.items()):
        detail = {name: run.detail.get(name) for name in ("node", "at", "end", "exit")}
        why = run.detail.get("why") or run.detail.get("cause") or ""
        attempt = int(run_key.partition(".")[0])
        yield dict(detail, attempt=attempt, phase=run.phase.name.lower(), why=why)


def output(call: Call, text: str, which: str = "out", at: str = "0") -> Steps:
    """What a task prints, from byte `at` on: the next piece, and where that ends."""
    record = queue.pick(call.core, text)
    run_key = record.telling_run() or ""
    data, _ = yield from queue.piece(call, record, run_key, which, int(at))
    return {
        "text": data.decode("utf-8", "replace"),
        "at": int(at) + len(data),
        "more": bool(data) or queue.is_open(call.core, record.key),
    }


def timeline(call: Call, since: str = "") -> Steps:
    """Each run on each node since then, also lost and doubled ones."""
    records, begin = call.core.queue.records, float(since or time.time() - 3600)
    found: list[Any] = []
    keys = [key for _, key, _ in sorted(records.heads(), reverse=True)]
    for record in filter(None, map(records.get, keys)):
        for run in _runs(record):
            if run["at"] and (run["end"] or time.time()) >= begin:
                found.append([record.shown, record.command[:80], *run.values()])
        if len(found) >= RUNS_MAX or record.added < begin - 86400:
            break
        yield from call.turn()
    return {"at": time.time(), "runs": found}


def waits(call: Call) -> Steps:
    """What waits for what: tasks with their states, and who waits for whom."""
    found: dict[str, list[Any]] = {}
    arrows = []
    for record in list(call.core.scheduler.unfinished):
        for other in queue.waits_for(call.core, record)[:SHOWN_MAX]:
            arrows.append([record.shown, other.shown])
            for one in (record, other):
                found[one.shown] = [one.state.value, one.command[:80]]
        if len(found) >= SHOWN_MAX:
            break
        yield from call.turn()
    return {"tasks": found, "arrows": arrows}


VIEWS: dict[str, Any] = {
    one.__name__: one for one in (nodes, now, tasks, task, output, timeline, waits)
}
