"""Adding tasks: the short way, with all their fields, from Python, and once more.

    leoronic_run COMMAND             as if it ran here: its output live, its exit code
    leoronic_map COMMAND -- VALUE..  one task for each value; waits, prints in order
    leoronic_add COMMAND             into the queue; prints the id
    leoronic_add_task 1K 1 1K true "" "" COMMAND      and lists of such lines
    leoronic_retry ID                those that failed
    submit, results                  for python/leoronic: calls as tasks

Rules. Nothing is expanded: no glob, no variable, no `~`. Wrong words change nothing and
are named; tasks are added all or none. In the short way one word is a line for bash,
several are a program and its arguments; words that name files here go along, and what
the task makes or changes comes home, to the directory that it was added from.

How it works. `read` makes a task of fields, `_make` makes tasks of a command and its
values. Their files are kept in the store, the ids in their conditions become keys, and
`_add` has the core add all.
"""

from __future__ import annotations

import errno
import os
import re
import shlex
import time
from functools import lru_cache, partial
from getopt import GetoptError, getopt
from itertools import count
from typing import Any, Iterable

import conditions
import taskqueue
from commands import control, queue
from commands.control import Call, Core, No, Steps, Wrong, checked, quoted, unfit
from node.files import kept_name, renames
from node.loop import NEVER, printable
from node.settings import parse_size
from taskqueue import UNFINISHED, File, Needs, NewTask, Record, State, is_name

OPTIONS = ("keep-names", "timeout=", "retries=", "priority=")
DISK_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EROFS)
ON_ONE = ("queue:done", "queue:after")  # conditions on one task
NAMES = "Write up to 64 letters, digits, dots, dashes or underscores, not all or last"
OPTION_WORDS_MAX = 4000  # more --send than a task can have files
LINE_CHARS = 250000  # no task is longer
WORD = re.compile(r"""'[^']*'|"[^"\\]*"|[^ \t\r\n'"\\]+""")
EASY = re.compile(rf"[ \t\r]*(?:(?:{WORD.pattern})(?:[ \t\r]+|$))*")
CHECKED = 10  # of the tasks just added: can they ever start?
LONG = "alone on= if= after= name= timeout= retries= priority= send= no-send results="
LONG_OPTIONS = [*LONG.split(), "no-results", "home="]
PLACE = re.compile(r"\{(?:#|\.|/|//|/\.)?\}")
PARTS = re.compile("[;|&<>()=]")  # what may stand beside the name of a file
LOOKS_S = 100000  # at tasks of a pool, in a second
BOTH = ("out", "O"), ("err", "R")  # what a task prints, and where it is shown


def run(call: Call) -> Steps:
    """leoronic_run [OPTION...] COMMAND...: run a command on a node that has room.

    As if it ran here: you see what it prints, and get its exit code. Files here
    that COMMAND names go along, what it makes comes back. Ctrl-C stops it.

    -c N             it needs N cores (1)
    -m SIZE          ... so much memory: 512M, 2G
    -d SIZE          ... so much free disk
    --alone          ... a node for itself
    --on NODE|TAG    ... that node, or one with that tag
    --if CONDITION   ... see leoronic_task_format
    --after NAME|ID  it starts once all of that has succeeded
    --name NAME      a name for it, and for others that belong together
    --timeout T      stop it after T: 90, 10m, 1h30m
    --retries N      run it again, up to N times, when it fails
    --priority N     those with a higher N go first
    --send PATH      send this file or directory along, too; --no-send: nothing
    --results WHAT   only such files come back, as *.png; --no-results: none
    """
    (record,) = yield from _add(call, (yield from _make(call)))
    try:
        bad = yield from queue.attend(call, [record], BOTH)
    except (GeneratorExit, No):  # whoever called has gone, or it can never start
        call.core.delete(bool, [record.key])  # A node that stops tells nobody.
        raise
    call.control.forget(call.shell, [record.key])
    how = queue.detail(bad[0]) if bad else {}
    if bad and not how.get("err", (0, ""))[0]:  # it hasn't said why itself
        call.err(queue.ending(bad[0]))
    return how.get("exit") or len(bad)


def map_(call: Call) -> Steps:
    """leoronic_map [OPTION...] COMMAND... -- VALUE...: run a command for each value.

    In COMMAND {} is the value, {.} without its extension, {/} its last part, {//}
    its directory, {/.} its last part without extension, {#} its number; each
    becomes one quoted word. Without -- the values are read from stdin, one a line.
    Waits, prints what they print in the order of the values, and returns 0 if all
    succeeded. After Ctrl-C they go on. For the options see: leoronic_run --help
    """
    added = yield from _add(call, (yield from _make(call, has_values=True)))
    keys = [record.key for record in added]
    bad = yield from queue.attend(call, added, BOTH)
    call.control.forget(call.shell, keys)
    return queue.tell(call, list(map(queue.ending, bad)))


def add(call: Call) -> Steps:
    """leoronic_add [OPTION...] COMMAND...: add a command to the queue; print its id.

    Nobody needs to wait: what it makes comes back by itself. For the options see:
    leoronic_run --help
    """
    yield from _print_ids(call, (yield from _make(call)))


def add_task(call: Call) -> Steps:
    """leoronic_add_task [OPTION...] MEMORY CORES STORAGE CONCURRENCY CONDITIONS
    FILES COMMANDS [ID]: add a task; print its id, and leave it in LEORONIC_ID.

    MEMORY       memory that must be available: bytes, or 64K, 512M, 2G
    CORES        cores that must be free: 1, 2, ...
    STORAGE      disk space that must be free, beside the FILES: as MEMORY
    CONCURRENCY  true: may run beside other tasks; false: has its node to itself
    CONDITIONS   what must hold before it starts, separated by ; ("" for none)
    FILES        files to send to its node, separated by ; ("" for none)
    COMMANDS     what bash runs there
    ID           an id of your own, to add it only once and to refer to it

    --keep-names   the FILES keep their names; else they get unique ones, which
                   COMMANDS is told in their place
    --timeout T    stop it after T: seconds, or 90s, 10m, 1h30m
    --retries N    run it again, up to N times, when it fails
    --priority N   those with a higher N go first; 0 where none is given

    leoronic_add_task 1024 1 1024 true "" "" "echo hello world"
    leoronic_add_task 1G 2 1G true "queue:is_first; worker:tag x" a.csv "wc a.csv"
    """
    yield from _add_lines(call, [("", call.args)])


def task_format(call: Call) -> Steps:
    """leoronic_task_format: print the fields of a task, all conditions, an example."""
    call.words(0, 0)
    fields = control.help_of(add_task).partition("\n\n")[2]
    yield from call.pour([fields + "\nConditions:\n"])
    for usage, meaning in conditions.HELP.items():
        call.line("  " + usage)
        call.line("      " + meaning)


def add_tasks(call: Call) -> Steps:
    """leoronic_add_tasks_from_file FILE, leoronic_add_tasks_from_str STRING: add the
    tasks of a file or a string, all or none.

    One task a line, as behind leoronic_add_task; # begins a comment.
    """
    if len(call.args) != 1:  # What looks like an option is one of a task.
        raise call.misused("this takes one file, or one text in quotes")
    text = call.args[0].lstrip("\ufeff")  # with which some editors begin a file
    lines = (
        (f"line {number}: ", line)
        for number, line in enumerate(text.split("\n"), 1)
        if line.strip(conditions.BLANKS)[:1] not in ("", "#")
    )
    yield from _add_lines(call, lines)


def retry(call: Call) -> Steps:
    """leoronic_retry ID...|all: run failed tasks again; print the new ids.

    hello becomes hello.r1, then hello.r2. What waits for a task waits for its
    newest run. all means those that failed and weren't run again.
    """
    core, words = call.core, call.words(1, queue.MANY)[1]
    is_all = "all" in words
    if is_all:
        heads = sorted(core.queue.records.heads())
        keys = [key for _, key, state in heads if state is State.FAILED]
    else:
        keys = [record.key for record in (yield from queue.meant(call, words))]
    again = yield from queue.newest_tries(call, keys)
    if is_all or len(again) > 1:  # of many, those that failed
        again = [one for one in again if one.state is State.FAILED]
    tasks = []
    for one in again:
        if one.state in UNFINISHED:
            raise No(f"nothing was added: {one.shown} is {one.state.value} already")
        for file in one.needs.files:
            if file.digest not in core.executor.files:
                what = f"{file.name}, which {one.shown} needs, isn't kept"
                raise No(f"nothing was added: {what}")
        base = re.sub(r"\.r[0-9]+$", "", one.name)
        names = (f"{base}.r{number}" for number in count(1))
        name = next(name for name in names if name not in core.queue.names)
        name = name if one.name and is_name(name) else ""  # It may be too long now.
        label = one.label.partition("/")[0]
        tasks.append(NewTask(one.command, one.needs, name, label, one.root, one.home))
    yield from _print_ids(call, tasks)


# --- for python/leoronic -------------------------------------------------------------


def submit(call: Call) -> Steps:
    """leoronic_submit [OPTION...] COMMAND... -- VALUE...: for python/leoronic.

    As leoronic_map, without waiting. With --ids each value is an ID, too; a task
    that is there isn't added again.
    """
    tasks, there = (yield from _make(call, has_values=True)), call.core.queue.names
    new = [task for task in tasks if task.name not in there]
    if new:
        yield from _add(call, new)
    keys = (key for task in tasks for key in there.get(task.name, ()))
    call.control.added_by(call.shell).update(keys)
    call.control.changed.set()  # `results` looks for them.


def results(call: Call) -> Steps:
    """leoronic_results [NAME]: for python/leoronic: what tasks print, as they end.

    Behind the output of each stands K ID STATE HOW. One that is lost runs again.
    When its caller ends, it stops what is left under NAME.
    """
    core, name = call.core, "".join(call.words(0, 1)[1])
    left: dict[str, Record] = {}
    try:
        while True:
            version, added = core.queue.version, call.control.added_by(call.shell)
            left.update((key, core.queue.records[key]) for key in added)
            added.clear()
            look_at = core.now + len(left) / LOOKS_S
            for key in [k for k in left if not queue.is_awaited(core, left[k])]:
                record = left.pop(key)
                try:
                    yield from queue.attend(call, [record], BOTH[:1])
                    record = core.queue.records.get(key, record)
                    how = f"{record.state.value} {queue.ending(record)}"
                except No as problem:  # Nobody has what it printed: it runs again.
                    core.on_brought(key, record.telling_run() or "", "")
                    left[key], how = record, f"lost {problem}"
                call.tell("K", printable(f"{record.name} {how}"))
            while core.now < look_at or (version == core.queue.version and not added):
                yield call.change(look_at if core.now < look_at else NEVER)
    finally:  # What is being added is known by then.
        core.sync(lambda acked: _stop(core, name))


def _stop(core: Core, name: str) -> None:
    """Stop what was added last under a name."""
    keys = core.queue.labels.get(core.queue.last_under(name), ())
    core.delete(bool, [key for key in keys if queue.is_open(core, key)])


# --- what a user writes ---------------------------------------------------------------


def read(line: str | list[str]) -> NewTask:
    """Read a task, a line or its words: options, seven fields, and perhaps an ID."""
    try:
        words = split(line) if isinstance(line, str) else line
        has_options = words and words[0][:2] == "--"  # -5 is a wrong MEMORY
        options, fields = _options(words, "", OPTIONS) if has_options else ([], words)
    except ValueError:
        raise Wrong("a quote is not closed, or a backslash ends the line") from None
    except GetoptError as problem:
        raise Wrong(f"{problem.msg} before MEMORY. See: leoronic_task_format") from None
    if not 7 <= len(fields) <= 8:  # most often quotes, or all but COMMANDS, are missing
        what = f"a task has 7 fields, or 8 with an ID, and you gave {len(fields)}. "
        if not fields or re.match(r"[0-9.]+[KMGT]?$", fields[0]):
            raise Wrong(what + 'Write "" for an empty one, and COMMANDS in quotes')
        raise Wrong(f"{what}Type: leoronic_add {' '.join(map(shlex.quote, fields))}")
    name = "".join(fields[7:])
    if name and not is_name(name):
        raise unfit("ID", name, NAMES)
    needs = read_needs(tuple(fields[:6]), tuple(options))
    return NewTask(fields[6], needs, name)


def _options(words: list[str], short: str, long: Any) -> tuple[Any, list[str]]:
    """Do getopt, which copies all the words that it gets for each option."""
    found, rest = getopt(words[:OPTION_WORDS_MAX], short, long)
    if not rest and len(words) > OPTION_WORDS_MAX:
        raise GetoptError("there are too many options")
    return found, rest + words[OPTION_WORDS_MAX:]


def split(line: str) -> list[str]:
    """Split a line into words, as a shell would; ValueError: a quote is open."""
    line = line[:LINE_CHARS]
    if EASY.fullmatch(line):  # shlex needs the square of a word's length
        return [w[1:-1] if w[0] in "'\"" else w for w in WORD.findall(line)]
    return shlex.split(line)


@lru_cache(maxsize=64)
def read_needs(fields: tuple[str, ...], options: tuple[tuple[str, str], ...]) -> Needs:
    """Read all but COMMANDS and ID: in a list that is mostly the same.

    FILES have a name only, and in CONDITIONS stand ids.
    """
    memory, cores, storage, concurrency, texts, files = fields
    given = {"--timeout": "0", "--retries": "0", "--priority": "0", **dict(options)}
    tries = _whole(0, taskqueue.RETRIES_MAX)
    size = parse_size, "Write bytes, or 64K, 512M, 2G"
    flag = {"true": True, "false": False}.__getitem__, "Write true or false"
    try:
        found = conditions.parse(texts)
    except conditions.WrongCondition as problem:
        raise Wrong(str(problem)) from None
    paths = dict.fromkeys(conditions.split_list(files))
    return Needs(
        memory=checked("MEMORY", memory, *size),
        cores=checked("CORES", cores, *_whole(1, 100000)),
        storage=checked("STORAGE", storage, *size),
        concurrency=checked("CONCURRENCY", concurrency, *flag),
        conditions=tuple(found),
        files=tuple(File(path, "", 0, 0) for path in paths),
        keep_names="--keep-names" in given,
        timeout=checked("--timeout", given["--timeout"], *control.DURATION),
        retries=checked("--retries", given["--retries"], *tries),
        priority=checked("--priority", given["--priority"], *_whole(-(10**6), 10**6)),
    )


def _whole(least: int, most: int) -> Any:
    numbers, remedy = range(least, most + 1), "Write a whole number from %d to %d"
    return lambda text: numbers[numbers.index(int(text))], remedy % (least, most)


def sound(task: NewTask) -> NewTask:
    """Give a task, if a record can hold it."""
    if not task.command.strip():
        raise Wrong("COMMANDS is empty. Write what bash is to run")
    if len(os.fsencode(task.command)) > taskqueue.COMMAND_BYTES_MAX:
        raise Wrong("COMMANDS is too long. Put it into a file, and name that in FILES")
    try:
        taskqueue.encode_needs(task.needs)
    except ValueError:
        raise Wrong("a size, CONDITIONS, FILES or --results is too large") from None
    return task


def _make(call: Call, has_values: bool = False) -> Steps:
    """Make a task of the short way's words, or one for each value behind --.

    What they name here is kept.
    """
    own = ["ids"] * (call.name == "submit")  # Nobody types it; --id would mean it.
    try:
        given, words = _options(call.args, "c:m:d:", LONG_OPTIONS + own)
    except GetoptError as problem:
        raise Wrong(f"{problem.msg}. See: leoronic_run --help") from None
    if not "".join(words[:1]).strip() or words[0] == "--":
        raise call.misused("the command is missing")
    values: list[Any] = [None]
    if has_values and "--" not in words:
        raise call.misused("there are no values")
    if has_values:
        at = words.index("--")
        words, values = words[:at], words[at + 1 :]
    call.path(".")  # or the directory is gone
    last, model, tasks = dict(given), _model(call, given), []
    also = [os.path.normpath(x or "/") for option, x in given if option == "--send"]
    sent: dict[str, Any] = {}  # by name: what the store says, None: it is no file here
    for number, value in enumerate(values, 1):
        command = _filled(words, number, value)
        named = [] if "--no-send" in last else _named(command, also)
        names = dict.fromkeys([*also, *named])
        for name in (name for name in names if name not in sent):
            sent[name] = yield from _keep(call, name, "--send" if name in also else "")
        files = tuple(File(name, *sent[name]["file"]) for name in names if sent[name])
        task = model._replace(command=command, needs=model.needs._replace(files=files))
        tasks.append(sound(task._replace(name=value if "--ids" in last else "")))
        yield from call.turn()
    found = [name for name, kept in sent.items() if kept]
    if found:
        size = control.amount(sum(sent[name]["bytes"] for name in found))
        call.err(f"sends {control.listed(found, 3)} ({size})")
    return tasks


def _model(call: Call, given: list[tuple[str, str]]) -> NewTask:
    """Read the options: give a task without a command.

    It belongs to those that were added last under its name, if one of them isn't over,
    or this shell hasn't waited for it.
    """
    core, last = call.core, dict(given)
    texts = [text for option, text in given if option == "--if"]
    texts += [f"queue:after {text}" for option, text in given if option == "--after"]
    fields = last.get("-m", "0"), last.get("-c", "1"), last.get("-d", "0")
    alone = "false" if "--alone" in last else "true"
    needs = read_needs((*fields, alone, ";".join(texts), ""), tuple(given))
    found = [look_up(core, text, {}) for text in needs.conditions]
    for text in (text for option, text in given if option == "--on"):
        if text.split() != [text]:
            raise unfit("--on", text, "Write a node's name or address, or a tag")
        found.append(f"{conditions.ON} {text}")
    wanted = [os.path.normpath(text) for option, text in given if option == "--results"]
    results = "" if "--no-results" in last else ";".join(wanted or ["*"])
    needs = needs._replace(conditions=tuple(filter(None, found)), results=results)
    name = last.get("--name", "")
    if name and not is_name(name):
        raise unfit("--name", name, NAMES)
    label, mine = core.queue.last_under(name), call.control.added_by(call.shell)
    keys = core.queue.labels.get(label, ())
    still = any(queue.is_open(core, key) or key in mine for key in keys)
    home = f"{call.ghost or core.me.node_id}:{last.get('--home', call.cwd)}"
    return NewTask("", needs, "", label if name and still else name, "", home)


def _filled(words: list[str], number: int, value: str | None) -> str:
    """Give the line for bash: with a value in its places, each one quoted word."""
    quote = shlex.quote
    if value is None:
        return words[0] if len(words) == 1 else " ".join(map(quote, words))
    stem, last = os.path.splitext(value)[0], os.path.basename(value)
    parts = {"{}": value, "{.}": stem, "{/}": last, "{#}": str(number)}
    parts["{//}"] = os.path.dirname(value) or "."
    parts["{/.}"] = os.path.splitext(last)[0]
    if not any(map(PLACE.search, words)):
        words = [words[0] + " {}"] if len(words) == 1 else [*words, "{}"]
    if len(words) == 1:
        return PLACE.sub(lambda found: quote(parts[found[0]]), words[0])
    return " ".join(quote(PLACE.sub(lambda m: parts[m[0]], word)) for word in words)


def _named(command: str, also: list[str]) -> list[str]:
    """Give the words of a command that may name files here; `also` goes anyway."""
    try:
        words = split(command)
    except ValueError:  # A quote is open: bash will say so, or it stands in a text.
        words = command.split()
    parts = [part for word in words for part in (word, *PARTS.split(word))]
    names = [os.path.normpath(p) for p in parts if conditions.relative_inside(p)]
    folders = tuple(path + "/" for path in also)
    return [name for name in names if not (name + "/").startswith(folders)]


def _keep(call: Call, name: str, way: str) -> Steps:
    """Have a file of the caller's kept: of FILES, --send, or if it is one ('')."""
    if way == "--send" and not conditions.relative_inside(name) and name != ".":
        raise unfit(way, name, "Name what is in this directory")
    place = (call.path(name), "") if way == "FILES" else (call.cwd, name)
    try:
        is_any = way == "--send"
        return (yield from call.role.files.keep(call.ghost, *place, is_any))
    except OSError as problem:
        if problem.errno in DISK_ERRORS:
            raise No(f"nothing was added: {problem.strerror}") from None
        if way:
            why = str(problem.strerror).rpartition(": ")[2]
            raise Wrong(f"{way} can't have {quoted(name)}: {why}") from None
        if problem.errno == errno.EISDIR:
            call.err(f"{name} is a directory. To send it along, add: --send {name}")
        return None


# --- adding ---------------------------------------------------------------------------


def _add_lines(call: Call, lines: Iterable[tuple[str, Any]]) -> Steps:
    """Add tasks, each a line or its words, by the place that is told if it is wrong."""
    tasks = []
    kept: dict[str, Any] = {}  # by name: what the store says
    roots: dict[str, str] = {}  # ids of earlier lines -> their keys
    for place, line in lines:
        try:
            task = read(line)
            if task.needs.files:
                task = yield from _with_files(call, task, kept)
            tasks.append(_resolved(call, task, roots))
        except Wrong as problem:
            raise type(problem)(f"{place}{problem}") from None
        yield from call.turn()
    named = [one for one in tasks if one.name and not call.ghost]
    new = [one for one in named if one.name not in call.core.queue.names]
    clashes = (one for one in new if os.path.isfile(os.path.join(call.cwd, one.name)))
    one = (yield call.aside(next, clashes, None)) if new else None
    if one is not None:
        what = f"ID can't be {one.name}, which is a file here. Quote all of COMMANDS: "
        raise Wrong(f"{what}'{one.command} {one.name}'")
    yield from _print_ids(call, tasks)


def _with_files(call: Call, task: NewTask, kept: dict[str, Any]) -> Steps:
    """Have a task's FILES kept; say if its command won't find them."""
    names, texts = [file.name for file in task.needs.files], task.needs.conditions
    for name in names:
        kept[name] = kept.get(name) or (yield from _keep(call, name, "FILES"))
    files = tuple(File(name, *kept[name]["file"]) for name in names)
    if task.needs.keep_names:
        places = {kept_name(file.name): file.digest for file in files}
        if len(places) < len(files):
            raise Wrong("two FILES have the same name. Leave out --keep-names")
        texts += tuple(f"{conditions.MAY_PLACE} {d} {n}" for n, d in places.items())
    else:
        left = dict(enumerate(map(quoted, names)))
        odd = renames(task.command, names, lambda i: left.pop(i, ""))[1]
        what = "COMMANDS doesn't say %s as FILES does, so the task won't find it"
        for text in [*odd, *map(what.__mod__, left.values())]:
            call.err(text)
    return task._replace(needs=task.needs._replace(conditions=texts, files=files))


def _resolved(call: Call, task: NewTask, roots: dict[str, str]) -> NewTask:
    """Find the tasks that a task waits for; say if it was here before, and is over."""
    core, needs = call.core, task.needs
    texts = tuple(filter(None, [look_up(core, t, roots) for t in needs.conditions]))
    if texts != needs.conditions:
        task = task._replace(needs=needs._replace(conditions=texts))
    sound(task)
    if task.name:
        key = core.queue.named_key(task)
        roots[task.name] = task.origin or key
        there = core.queue.records.get(key)
        if there is not None and there.state not in UNFINISHED:
            call.err(
                f"{queue.ending(there)}. To repeat it: leoronic_retry {there.shown}"
            )
    return task


def look_up(core: Core, text: str, roots: dict[str, str]) -> str:
    """Put a key in place of the id in a condition; '': that task is purged."""
    verb, _, name = text.partition(" ")
    if verb not in ON_ONE:
        return text
    try:
        return f"{verb} {roots.get(name) or queue.pick(core, name).root}"
    except Wrong as problem:
        label = core.queue.last_under(name) if verb == "queue:after" else ""
        if label:
            return f"{verb} {label}"
        if core.queue.is_id_purged(name):
            return ""
        raise Wrong(f"CONDITIONS has {text}: {problem}") from None


def _print_ids(call: Call, tasks: list[NewTask]) -> Steps:
    """Add tasks, all or none, and print their ids."""
    added = yield from _add(call, tasks)
    # The shell reads a line byte by byte: all but the last id go as one piece.
    yield from call.pour(record.shown + "\n" for record in added[:-1])
    for record in added[-1:]:
        call.line(record.shown)


def _add(call: Call, tasks: list[NewTask]) -> Steps:
    """Have the core add tasks, all or none; give their records."""
    core = call.core
    if not tasks:
        call.err("there is nothing to add")
        return []

    def answer(then: Any, acked: Any) -> None:
        if call.name == "run" and call.is_over:  # Whoever called has gone.
            core.delete(bool, acked.keys)
        then(acked)

    acked = yield lambda then: core.add(partial(answer, then), tasks, time.time())
    if acked.error:
        raise No("nothing was added: " + acked.error)
    if acked.note:
        call.err(acked.note)
    call.control.added_by(call.shell).update(acked.keys)
    added = list(filter(None, map(core.queue.records.get, acked.keys)))
    for record in added[-CHECKED:] if call.name != "run" else ():  # it says that itself
        never = queue.impossible(core, record)
        if never:
            call.err(f"{record.shown} can't start as things are: {never}")
    return added
