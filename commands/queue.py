"""The queue: shown, explained, waited for, read from, and cleared.

Rules. One function for each utility. A verb changes nothing itself: it asks the core,
and answers once that is durable (D10).

How it works. A word of the user's means a task by its whole id or the beginning of one,
or the tasks last added under a name; `last` is the task that was added last; `all` is
each utility's to explain. `rows` makes what is told of a task, for the table, --json
and --csv alike. What is long is done in slices.

Why a task waits. `told` looks at it as the scheduler does: conditions, what no node
has, files, then each node. `reason` is the first that isn't met. What waits for a task
waits for its newest try, so a retry that succeeds mends all behind it.

What tasks print. `attend` prints it until they are over, for all who wait for them.
"""

from __future__ import annotations

import json
import time
from functools import partial
from itertools import chain, islice
from types import SimpleNamespace
from typing import Any, Iterable, Iterator, Tuple

import conditions
from cluster.membership import GONE_SILENT_S
from commands import control
from commands.control import Call, Core, No, Steps, Wrong, counted, quoted
from node.files import piece_of
from node.loop import NEVER, harmless, printable
from node.machine import HOME
from node.settings import format_duration, format_size
from taskqueue import LIVING, UNFINISHED, Phase, Record, State

MANY = 1 << 20  # words; `leoronic_del_task` of every task there is
DELETED = 2000  # tasks at once: 0.1 s; the disks answer for each such lot
TOLD = 3  # of many problems
SAMPLE = 200  # tasks at either end, by which a table is laid out
RECENT = 100  # tasks that ended last; only they are looked at in each second
OVER_SHOWN = 20  # tasks that are over, on a terminal
LOOK_S = 0.5  # between two looks at how far tasks are, and a second more for each ...
LOOK_TASKS = 50000  # ... so many tasks: to count them takes some ms
FOLLOW_S = 0.5  # until a running task is asked again what it has printed
ANSWER_S = 5.0  # a node that works has sent a piece by then; 26 kbit/s will do
HOPE_MOST = 1000  # tasks looked at to find out whether one can ever start
TIME_UP = 124  # as timeout(1) returns
OVER = (State.FAILED, State.DELETED)
Why = Tuple[str, bool, str]  # a condition, a need or a node; is it met; how
FIELDS = "id state node attempt exit command added started finished reason".split()
FIELDS += "conditions files memory cores storage concurrency priority".split()
HEADS = "ID STATE NODE TIME TRY EXIT COMMAND REASON".split()


def pick(core: Core, text: str) -> Record:
    """Give the one task that an id, the beginning of one, or `last` means."""
    found = core.queue.find(text) if text else []
    if text == "last":
        newest = max(core.queue.records.heads(), default=None)
        found = [core.queue.records[newest[1]]] if newest is not None else []
    # `hel` means hello also beside hello.r1, as which it was run again.
    if found and len({record.root for record in found}) == 1:
        return min(found)
    if found:
        some = control.listed(sorted(record.shown for record in found))
        raise No(f"{quoted(text)} may mean {some}. Type more of the id")
    if core.queue.is_id_purged(text):
        raise No(f"{quoted(text)} is over, and was forgotten since")
    raise No(f"there is no task {quoted(text)}. See: leoronic_get_queue")


def meant(call: Call, texts: Iterable[str], problems: list[str] | None = None) -> Steps:
    """Give the tasks that are meant, oldest first.

    Of a word that means none `problems` is told; without that, it is raised.
    """
    queue = call.core.queue
    found: dict[str, Record] = {}
    for text in texts:
        try:
            keys = [pick(call.core, text).key]
        except No as problem:
            keys = queue.labels.get(queue.last_under(text), [])
            if not keys:
                if problems is None:
                    raise
                problems.append(str(problem))
        for record in filter(None, map(queue.records.get, list(keys))):
            found[record.key] = record
            yield from call.turn()
        yield from call.turn()
    return sorted(found.values())


def tell(call: Call, problems: list[str]) -> int:
    """Say what went wrong; give the exit code."""
    for problem in problems[:TOLD]:
        call.err(problem)
    if problems[TOLD:]:
        call.err(f"... and {len(problems) - TOLD} more. See: leoronic_get_queue all")
    return 1 if problems else 0


def is_open(core: Core, key: str) -> bool:
    """Say whether a task waits or runs; an add that failed was forgotten since."""
    record = core.queue.records.live.get(key)
    return record is not None and record.state in UNFINISHED


def is_awaited(core: Core, record: Record) -> bool:
    """Say whether a task isn't over, or its files are still on their way to here."""
    return is_open(core, record.key) or core.is_coming(record)


def newest_tries(call: Call, keys: Iterable[str]) -> Steps:
    """Give the tasks as which some were run again last, or themselves."""
    queue, found = call.core.queue, {}
    for record in filter(None, map(queue.records.get, keys)):
        found[record.root] = queue.newest(record.root)
        yield from call.turn()
    return list(found.values())


def last_failed(core: Core, most: int) -> list[Record]:
    """Give the tasks that failed last, if they are among the last that ended."""
    records = core.queue.records
    recent = [records[key] for key in list(records.packed)[-RECENT:]]
    return [record for record in recent if record.state is State.FAILED][-most:]


def get_queue(call: Call) -> Steps:
    """leoronic_get_queue [--json|--csv] [STATE]: show the queue.

    STATE is waiting, running, done, failed, deleted or all. On a terminal, without
    it, you see what waits and runs, and the last 20 that are over.
    """
    core = call.core
    options, words = call.words(0, 1, "json", "csv")
    states = [state for state in State if words in ([], ["all"], [state.value])]
    if not states:
        raise call.misused(f"{quoted(words[0])} is no state")
    heads = sorted(core.queue.records.heads())
    yield call.room
    over = [key for _, key, state in heads if state not in UNFINISHED]
    is_short = call.width and not words and not options
    hidden = set(over[:-OVER_SHOWN] if is_short else ())
    keys = [key for _, key, state in heads if state in states and key not in hidden]
    found = rows(core, keys)
    if "json" in options:
        texts = (",\n " * bool(i) + json.dumps(one) for i, one in enumerate(found))
        return (yield from call.pour(chain(["["], texts, ["]\n"])))
    if options:
        some = as_csv(found)
        return (yield from call.pour(map(harmless, some) if call.width else some))
    lines = table(core, keys, call.width) if keys or not call.width else ()
    yield from call.pour(line + "\n" for line in lines)
    if hidden:
        call.line(f".. and {len(hidden)} more: leoronic_get_queue all")
    if call.width:
        call.line(totals(core))


def table(core: Core, keys: list[str], width: int) -> Iterator[str]:
    """Give the lines of a table of tasks; on a terminal a reason is said once."""
    some = rows(core, keys[:SAMPLE] + keys[SAMPLE:][-SAMPLE:])
    line, said = control.layout(HEADS, list(map(cells, some)), width), ""
    yield line(HEADS)
    for *texts, why in map(cells, rows(core, keys)):
        yield line([*texts, "" if width and why == said else why])
        said = why


def totals(core: Core) -> str:
    """Count all tasks by their states."""
    counts = [f"{n} {state.value}" for state, n in core.queue.counts.items() if n]
    return counted(len(core.queue.records)) + ": " * bool(counts) + ", ".join(counts)


def rows(core: Core, keys: Iterable[str]) -> Iterator[dict[str, Any]]:
    """Give tasks as --json shows them; those that wait for the same have one reason."""
    known: dict[int, str] = {}
    for record in filter(None, map(core.queue.records.get, keys)):
        needs, how, run_key = record.needs, detail(record), record.telling_run() or ""
        is_own = any(text.startswith("queue:") for text in needs.conditions)
        kind = 0 if is_own or record.state is not State.WAITING else id(needs)
        if not kind or kind not in known:
            known[kind] = reason(core, record)
        told = (t for t in needs.conditions if not t.startswith(conditions.MAY_PLACE))
        values = (
            *(record.shown, record.state.value, how.get("node")),
            int(run_key.partition(".")[0] or 0),
            *(how.get("exit"), record.command, record.added),
            *(how.get("at"), how.get("end"), known[kind]),
            [shown_condition(core, text) for text in told],
            [file.name for file in needs.files],
            *(needs.memory, needs.cores, needs.storage),
            *(needs.concurrency, needs.priority),
        )
        yield dict(zip(FIELDS, values))


def cells(one: dict[str, Any]) -> list[str]:
    """Give a row as the table shows it."""
    began = one["started"]
    ended = time.time() if one["state"] == "running" else one["finished"]
    took = "-" if None in (began, ended) else format_duration(ended - began)
    code = "-" if one["exit"] is None else str(one["exit"])
    texts = [one["id"], one["state"], one["node"] or "-", took]
    texts += [str(one["attempt"] or "-"), code, one["command"], one["reason"]]
    return list(map(printable, texts))


def as_csv(found: Iterable[dict[str, Any]]) -> Iterator[str]:
    """Give the lines of a CSV table, its header first."""
    import csv

    writer: Any = csv.writer(SimpleNamespace(write=str))  # which gives what is written
    yield ",".join(FIELDS) + "\n"
    for one in found:
        one["concurrency"] = str(one["concurrency"]).lower()
        for name in ("conditions", "files"):
            one[name] = ";".join(text.replace(";", "\\;") for text in one[name])
        yield writer.writerow(one.values())[:-2] + "\n"


# --- why a task waits, and what became of it ------------------------------------------


def why(call: Call) -> Steps:
    """leoronic_why ID|NAME: say why a task waits: each condition, each node.

    ID may be the beginning of an id, or last: the task that was added last.
    """
    for record in (yield from meant(call, call.words(1, 1)[1])):
        for line in told(call.core, record):
            call.line(line)
        yield call.room


def detail(record: Record) -> dict[str, Any]:
    """Give what is known of the run that tells how a task is; {}: it waits."""
    run = record.runs.get(record.telling_run() or "")
    return run.detail if run is not None and record.state is not State.WAITING else {}


def reason(core: Core, record: Record) -> str:
    """Say in a few words why a task waits, or why it failed."""
    if record.state is State.FAILED:
        how = detail(record)
        return record.given_up or str(how.get("cause") or f"exit {how.get('exit')}")
    if record.state is not State.WAITING:
        return ""
    for subject, is_met, text in _anywhere(core, record):
        if not is_met:  # that of another task says enough
            is_task = subject.startswith(("queue:", "--after"))
            return text.partition("; ")[0] if is_task else f"{subject}: {text}"
    for subject, is_met, text in _on_nodes(core, record):
        return f"fits on {subject}" if is_met else text
    return ""


def told(core: Core, record: Record) -> list[str]:
    """Say how a task is, what became of it, and each thing that it waits for."""
    newest, never = core.queue.newest(record.root), hopeless(core, record)
    failed, lost = (len(record.attempts(p)) for p in (Phase.ENDED, Phase.LOST))
    lines, tries = [], record.needs.retries + 1
    if failed and tries > 1:
        lines.append(f"{failed} of {tries} tries failed")
    if lost:
        lines.append("lost its node " + counted(lost, "time"))
    if newest is not None and newest.key != record.key:
        lines.append(f"run again as {newest.shown}, which is {newest.state.value}")
    if never:
        lines.append("can't start as things are: " + never)
    if record.state is State.WAITING:
        nodes = [(n, node_state(core, i)) for i, n in core.members.names().items()]
        rows = [(n, False, "it is " + s) for n, s in nodes if s in ("lost", "suspect")]
        rows = [*_anywhere(core, record), *_on_nodes(core, record), *rows]
        for subject, is_met, text in rows:
            lines.append(f"{'ok' if is_met else 'not yet':7}  {subject}: {text}")
    return [ending(record), *("  " + line for line in lines)]


def shown_condition(core: Core, text: str) -> str:
    """Give a condition as a user writes it, and any other text as it is."""
    verb, _, argument = text.partition(" ")
    if verb == conditions.MAY_PLACE:
        name = argument.partition(" ")[2]
        return f"{name} is free or has the same content (--keep-names)"
    if verb == conditions.ON:
        return f"--on {argument}"
    if "/" in argument and verb == "queue:after":
        return "--after " + argument.partition("/")[0]
    record = core.queue.records.get(argument) or core.queue.newest(argument)
    return f"{verb} {record.shown}" if record is not None else text


def _anywhere(core: Core, record: Record) -> list[Why]:
    """Say of each condition, and of what no node has, whether a task waits for it."""
    needs, files = record.needs, core.executor.files
    rows = [_condition(core, record, text) for text in needs.conditions]
    rows += _too_big(core, record)
    lacking = [file.name for file in needs.files if file.digest not in files]
    if lacking:
        text = f"not at this node yet: {control.listed(lacking)}; added at "
        rows.append(("FILES", False, text + record.adder))
    return rows


def _too_big(core: Core, record: Record) -> Iterator[Why]:
    """Say what a task needs that no node has, unless one comes."""
    for what, has in (("cores", "cores"), ("memory", "memory"), ("disk", "free_disk")):
        workers, needed = core.scheduler.workers.values(), getattr(record.needs, what)
        most = max((getattr(worker, has) for worker in workers), default=0)
        if needed > most > 0:  # else nobody has looked yet
            show = str if what == "cores" else format_size
            yield (what, False, f"no node has {show(needed)}")


def impossible(core: Core, record: Record) -> str:
    """Say why a waiting task can't start as things are; '': it may."""
    rows = _too_big(core, record) if record.state is State.WAITING else ()
    found = [f"{what}: {text}" for what, _, text in rows]
    return hopeless(core, record) or "; ".join(found)


def _condition(core: Core, record: Record, text: str) -> Why:
    shown, scheduler = shown_condition(core, text), core.scheduler
    if conditions.is_worker(text):
        names = sorted(w.name for w in scheduler.workers.values() if text in w.holds)
        return shown, bool(names), "on " + (control.listed(names) or "no node")
    if scheduler.is_met(text, record):
        return shown, True, "met"
    others = _awaited(core, text, record)
    if not others:
        return shown, False, "it isn't known here yet"
    first = min(others, key=lambda one: (one.state not in OVER, one))
    if first.state in OVER:
        again = f"run it again with: leoronic_retry {first.shown}"
        return shown, False, f"{first.shown} {first.state.value}; {again}"
    more = f", and {len(others) - 1} more" * (len(others) > 1)
    return shown, False, ending(first) + more


def _awaited(core: Core, text: str, record: Record) -> list[Record]:
    """Give the newest tries of the tasks that a condition still waits for."""
    if text == conditions.IS_FIRST:
        return [r for r in islice(core.scheduler.unfinished, 1) if r is not record]
    search = core.scheduler.search_of(text)
    roots = search.roots if search is not None else {text.split()[1]}
    found = (core.queue.newest(root) for root in sorted(roots - {record.root}))
    return [other for other in found if other is not None]


def hopeless(core: Core, record: Record) -> str:
    """Say why a waiting task can never start as things are; '': it may.

    What it waits for has failed or was deleted, or waits for it in turn.
    """
    path, is_on_path = [(record, iter(waits_for(core, record)))], {record.key: True}
    while path:
        one, others = path[-1]
        other = next(others, None)
        if other is None:
            is_on_path[one.key] = False
            path.pop()
        elif other.state in OVER:
            return ending(other)
        elif is_on_path.get(other.key):
            return f"{other.shown} waits for a task that waits for it"
        elif other.key not in is_on_path and len(is_on_path) < HOPE_MOST:
            is_on_path[other.key] = True
            path.append((other, iter(waits_for(core, other))))
    return ""


def waits_for(core: Core, record: Record) -> list[Record]:
    """Give all that a task still waits for."""
    found: list[Record] = []
    for text in record.needs.conditions if record.state is State.WAITING else ():
        if not (conditions.is_worker(text) or core.scheduler.is_met(text, record)):
            found += _awaited(core, text, record)
    return found


def node_state(core: Core, node_id: str) -> str:
    """Give a node's state in a user's word."""
    members = core.members
    facts = members.facts_of(node_id)
    if facts["writer"] not in members.missed:
        return "draining" if facts["draining"] else "ready"
    is_soon = core.now - members.missed[facts["writer"]] < GONE_SILENT_S
    return "suspect" if is_soon and facts["writer"] not in members.dead else "lost"


def _on_nodes(core: Core, record: Record) -> list[Why]:
    """Say of each node that is here what a waiting task lacks there."""
    rows, scheduler, needs = [], core.scheduler, record.needs
    for worker in sorted(scheduler.workers.values(), key=lambda w: w.name):
        found = [worker.stuck, "it is draining" * worker.draining]
        lacks = [shown_condition(core, text) for text in worker.lacks(needs)]
        found += lacks or worker.busy_with(needs, record.is_alone())
        until, _, refusal = worker.refused.get(record.key, (0.0, 0.0, ""))
        if until > core.now:
            left = "%d s" % (until - core.now + 1)
            found.append(f"refused it ({refusal}); asked again in {left}")
        elif not lacks and not scheduler.may_go(worker, record, core.now):
            found.append("it failed there; another node is to try it")
        if worker.kept_for not in ("", record.key):
            found.append("is kept free for a bigger task that has waited longer")
        if scheduler.is_failing(worker):
            found.append("its last runs failed, each of them")
        text = "; ".join(filter(None, found))
        rows.append((worker.name, not text, text or "fits"))
    # Who could have it, but not now, tells more than who never could.
    return sorted(rows, key=lambda row: (not row[1], row[2].startswith("worker:")))


def ending(record: Record) -> str:
    """Say in one line how a task is, or how it ended."""
    how = detail(record)
    where = f" on {how['node']}" if "node" in how else ""
    if record.state is State.FAILED:
        code = f" (exit {how['exit']})" if "exit" in how else ""
        cause = record.given_up or how.get("cause", "")
        return f"{record.shown} failed{where}{code}" + (f": {cause}" if cause else "")
    if record.state is State.DELETED:
        return f"{record.shown} was deleted"
    return f"{record.shown} is {record.state.value}{where}"


# --- waiting, and what tasks print ----------------------------------------------------


def wait(call: Call) -> Steps:
    """leoronic_wait [--timeout T] [ID...]: wait until tasks are finished.

    Without an ID: until nothing waits or runs. What this shell has added since its
    last leoronic_wait counts then, too, if it has failed already. T: seconds, or
    90s, 1h30m. Returns 0 if all succeeded, 1 if some did not, 124 if time is up.
    """
    core = call.core
    options, words = call.words(0, MANY, "timeout=")
    given = options.get("timeout", "0")
    seconds = control.checked("--timeout", given, *control.DURATION)
    deadline = core.now + seconds if options else NEVER
    if "all" in words or not words:
        told = set(call.control.added_by(call.shell))
        tries = sorted((yield from newest_tries(call, told)))
        failed = [record for record in tries if record.state is State.FAILED]
        waited = [*core.scheduler.unfinished, *failed]
    else:
        waited = yield from meant(call, words)
        told = {record.key for record in waited}
    of_all = counted(len(waited))
    bad = yield from attend(call, waited, (), deadline)
    if waited:
        left = sum(is_awaited(core, record) for record in waited)
        call.err(f"time is up: {left} of {of_all} not finished")
        return TIME_UP
    acked = yield core.sync
    if acked.error:
        call.err(f"they are over, but a restart may forget that: {acked.error}")
    call.control.forget(call.shell, told)
    return tell(call, list(map(ending, bad)))


def attend(call: Call, left: list[Record], streams: Any, until: float = NEVER) -> Steps:
    """Wait until tasks are over and, if their home is here, their files are, too.

    Prints their `streams` meanwhile, one task after the other, and what is odd with
    files. Gives those that didn't succeed. `left` is used up, unless time is up first:
    a finished task takes 1.5 KB for as long as anybody holds it.
    """
    core, seen = call.core, -1
    bad: list[Record] = []
    start = len(left), sum(is_awaited(core, record) for record in left), core.now
    look_at = core.now + (LOOK_S if streams else 0.0)
    left.reverse()
    at: dict[str, Any] = {}  # how far the next of them was shown
    while left:
        version, came = core.queue.version, 0
        is_over = not is_awaited(core, left[-1])
        if streams:
            came, _ = yield from _show(call, left[-1], streams, at)
        if came or version != core.queue.version:
            yield call.room
        elif is_over:
            one = left.pop()
            if one.home or one.state is not State.DONE:  # More may be known by now.
                one = core.queue.records.get(one.key, one)
            bad += [one] if one.state in OVER else []
            if one.brought not in ("", HOME):
                call.err(f"{one.shown}: {one.brought}")
            at.clear()
            yield from call.turn()
        elif core.now >= until:
            break
        elif version != seen and core.now >= look_at:
            seen = version
            yield from _look(call, bad + left, *start)
            look_at = core.now + LOOK_S + len(left) / LOOK_TASKS
        else:
            soon = min(until, core.now + FOLLOW_S if streams else NEVER)
            yield call.change(soon if version == seen else min(soon, look_at))
    return bad


def _look(call: Call, some: list[Record], total: int, first: int, at: float) -> Steps:
    """Show how far tasks are; give up if none of those left can ever start.

    All of a `total` but `some` have succeeded; `first` were left at the time `at`.
    """
    core, never = call.core, ""
    left = [record for record in some if is_awaited(core, record)]
    still = [record for record in left if is_open(core, record.key)]
    over, states = total - len(left), [record.state for record in some]
    text = f"{over}/{total} finished"
    for state in (State.RUNNING, State.FAILED):
        text += f", {states.count(state)} {state.value}" * (state in states)
    if not still:
        size = format_size(sum(record.left()[0] for record in left))
        text = f"files of {counted(len(left))} are on their way here: {size}"
    elif total == 1 or State.RUNNING not in states:
        why = reason(core, still[-1])
        how = ending(still[-1]) + f": {why}" * bool(why)
        text = how if total == 1 else f"{text}; {how}"
    else:
        if first > len(left):
            each = (core.now - at) / (first - len(left))
            text += f", {format_duration(each * len(left))} left"
        text += f"  [{'#' * (20 * over // total):.<20}]"
    call.progress(text)
    for record in left:
        never = hopeless(core, record)
        if not never:
            return
        yield from call.turn()
    what = f"{counted(len(left))} can't start: {never}"
    raise No(f"{what}. See: leoronic_why {left[-1].shown}")


def _show(call: Call, record: Record, streams: Any, at: dict[str, Any]) -> Steps:
    """Print what comes next of a task; say how much came, and if that is all.

    `at` says how far which run was shown. Only then comes that of the next run.
    """
    record = call.core.queue.records.get(record.key, record)
    telling, came, is_all = record.telling_run() or "", 0, True
    if not at:
        at.update(run=telling, out=0, err=0)
    for which, kind in streams:
        data, size = yield from piece(call, record, at["run"], which, at[which])
        call.raw(data, kind)
        at[which] += len(data)
        came += len(data)
        is_all &= at[which] == size
    run = record.runs.get(at["run"])
    is_over = run is None or run.phase not in LIVING
    if is_over and not came and at["run"] != telling:
        if at["out"] or at["err"]:
            call.err(f"{record.shown} runs again. This is what it prints now")
        at.clear()
        return 1, False
    return came, is_all


def piece(call: Call, record: Record, run_key: str, which: str, at: int) -> Steps:
    """Give what a run printed from there on, or a part, and how much it is in all.

    It comes from whichever node has it; -1: that isn't known.
    """
    role, run = call.role, record.runs.get(run_key)
    if run is None:
        return b"", 0  # It hasn't begun.
    if run.phase is Phase.STARTED:
        args = {"run": run_key, "which": which, "offset": at}
        said = yield from role.streams.ask(run.worker, "live", ANSWER_S, **args)
        return said.get("body", b""), said.get("size", -1)
    is_known = run.phase in (Phase.GRANTED, Phase.ENDED)
    size, digest = run.detail.get(which, (0 if is_known else -1, ""))
    if at >= size:
        return b"", size
    found = yield from role.files.find(digest, size, run.worker)
    if found is None:
        where = f"{run.detail.get('node', 'the node')}, where {record.shown} ran,"
        again = f"Try later, or: leoronic_retry {record.shown}"
        raise No(f"{where} doesn't give its output. {again}")
    return (yield from piece_of(found, at, role.store.disk))["body"], size


def get_output(call: Call) -> Steps:
    """leoronic_get_output [--stderr] [--follow] ID|NAME: print what a task printed.

    Byte for byte, from whichever node ran it, also while it runs. With --follow
    also what it prints from now on, until it is over.
    """
    core = call.core
    options, words = call.words(1, 1, "stderr", "follow")
    streams = [("err" if "stderr" in options else "out", "O")]
    for record in (yield from meant(call, words)):
        if "follow" in options:
            yield from attend(call, [record], streams)
            continue
        if not record.telling_run():
            raise No(f"{record.shown} hasn't run yet. See: leoronic_why {record.shown}")
        at: dict[str, Any] = {}
        is_all, until = False, core.now + ANSWER_S
        while not is_all:
            came, is_all = yield from _show(call, record, streams, at)
            if came or is_all:
                yield call.room
            elif core.now >= until:
                raise No(f"nobody says what {record.shown} prints now. Try later")
            else:
                yield call.change(min(until, core.now + FOLLOW_S))


def del_task(call: Call) -> Steps:
    """leoronic_del_task [--yes] ID...: take tasks out of the queue.

    A running one is stopped, wherever it runs. all: what waits or runs; wants
    --yes.
    """
    core = call.core
    options, words = call.words(1, MANY, "yes")
    problems: list[str] = []
    if "all" in words:
        chosen = list(core.scheduler.unfinished)
        running = sum(1 for record in chosen if record.state is State.RUNNING)
        if chosen and not options:
            what = f"that deletes {counted(len(chosen))}, {running} of them running. "
            raise Wrong(what + "If you mean it, type: leoronic_del_task --yes all")
    else:
        chosen = yield from meant(call, words, problems)
    for record in chosen:
        if record.state not in UNFINISHED:
            what = f"{record.shown} is {record.state.value} already. "
            problems.append(f"{what}To forget it, type: leoronic_clean {record.shown}")
    keys = [record.key for record in chosen if record.state in UNFINISHED]
    for i in range(0, len(keys), DELETED):
        acked = yield partial(core.delete, keys=keys[i : i + DELETED])
        problems += [f"a restart may undo that: {acked.error}"] if acked.error else []
    return tell(call, problems)


def clean(call: Call) -> Steps:
    """leoronic_clean [ID...]: forget finished tasks, and what they printed.

    Without an ID: all of them. The list is short again, and their ids are free.
    """
    core, words = call.core, call.words(0, MANY)[1]
    problems: list[str] = []
    if words in ([], ["all"]):
        heads = core.queue.records.heads()
        keys = [key for _, key, state in heads if state not in UNFINISHED]
    else:
        chosen = yield from meant(call, words, problems)
        keys = [record.key for record in chosen]
    for record in filter(None, map(core.queue.records.get, keys)):
        if record.state in UNFINISHED or record.living():
            if words:
                problems.append(f"{record.shown} isn't over yet. See: leoronic_why")
        elif record.is_away and words in ([], ["all"]):
            what = f"{record.shown} is kept, as its files aren't home yet. "
            problems.append(what + f"To give them up: leoronic_clean {record.shown}")
        elif core.scheduler.may_forget(record.key):
            core.queue.purge([record.key])
        else:
            what = f"{record.shown} is kept, as other tasks wait for it to succeed. "
            problems.append(what + f"Run it again with: leoronic_retry {record.shown}")
        yield from call.turn()
    acked = yield core.sync
    problems += [f"a restart may undo that: {acked.error}"] if acked.error else []
    return tell(call, problems)
