"""leoronic_run: run a command on a node, as if it ran here."""

from __future__ import annotations

import re

from commands.adding.enqueue import add_to_queue
from commands.adding.option_help import lists_options
from commands.adding.options import Options
from commands.bash import known_programs
from commands.following import causes, lookup, reasons
from commands.following.awaited_disks import DiskAwaited, cancel_run
from commands.following.printing import BOTH
from commands.following.progress import own_writer
from commands.following.task_list import TaskList
from commands.machines.nodes import nodes_called
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import NoSuchProgram, Refused, UsageError
from commands.port.wording import typed
from commands.submit.everywhere import run_everywhere
from commands.submit.notifying import Notification
from commands.submit.steps import build_single
from commands.tasks import wait
from node.futures import Cancelled
from node.software import profile
from records.record import NewTask, Record, State
from records.submitter import GIVEN_NAME, MINE

NOT_FOUND = 127  # a shell's exit code for a missing program


@lists_options("run")
async def run(call: Call) -> int:
    """leoronic_run [OPTION...] COMMAND...: run a command on a node that has room.

    It behaves as if it ran here: you see its output and get its exit code, the
    files that it needs are sent, and what it writes comes back. Ctrl-C stops it.
    One word is a line for bash; several are a program and its arguments.

    OPTIONS
    """
    options = Options(call, "run")
    if "--everywhere" in options and "--on" in options:
        raise UsageError("--everywhere and --on exclude each other. Give only one")
    if "--everywhere" in options and options.get("--programs") == MINE:
        raise UsageError("--everywhere uses each machine's programs. Drop --programs")
    _refuse_prompt(call, options)
    notification = Notification(call, options)
    try:
        built = await build_single(call, options)
    except NoSuchProgram as error:
        call.err(str(error))
        return NOT_FOUND
    if built is None:
        return 0
    if "--everywhere" in options:
        code = await run_everywhere(call, built.tasks[0], notification)
    else:
        built.tasks[0] = await _with_values_kept(call, built.tasks[0])
        with notification:
            await notification.arrange(built.tasks, built.tasks[0].label)
            records = await add_to_queue(
                call, built.tasks, wait_for_files=False, is_tied=True
            )
        code = await finish_run(call, lookup.listing(call, records))
    await notification.report()
    return code


async def _with_values_kept(call: Call, task: NewTask) -> NewTask:
    """Make the values of --env an input, since every comrade gets the record."""
    needs = task.needs
    workspace = needs.workspace
    if not (needs.keeper and workspace and workspace.env):
        return task
    given = dict(text.partition("=")[::2] for text in workspace.env)
    pieces = iter([profile.encode(profile.Variables(given))])

    async def read() -> bytes:
        return next(pieces, b"")

    file = await remote_work.store(call, call.ghost, GIVEN_NAME, read)
    workspace = workspace._replace(env=tuple(given))
    needs = needs._replace(files=(*needs.files, file), workspace=workspace)
    return task._replace(needs=needs)


def _refuse_prompt(call: Call, options: Options) -> None:
    """Refuse a shell that was meant to be interactive.

    Without input, it would end at once.
    """
    program, *arguments = " ".join(options.words).split()
    if not call.caller.is_terminal(0) or "-i" in options or "-n" in options:
        return
    is_bare = all(re.fullmatch("-[il]+|--login", word) for word in arguments)
    is_installed = "/" not in program or "/bin/" in program
    if (
        is_bare
        and is_installed
        and known_programs.program_of(program) in known_programs.INTERPRETERS
    ):
        raise UsageError(
            f"a task has no terminal, so {program} would end at once. Give it a "
            f"script, or log in with: ssh {_host_of(call, options.get('--on'))}"
        )


def _host_of(call: Call, word: str) -> str:
    """Return what ssh calls a node. It knows neither tags nor name@address."""
    for node_id in nodes_called(call.core, word)[:1]:
        facts = call.core.members.facts_of(node_id)
        return typed(word if word == facts["name"] else facts["address"])
    return "MACHINE"


async def finish_run(call: Call, records: TaskList) -> int:
    """Wait for the task of a run."""
    (record,) = records
    call.bookmark.ends_as("run", dict)
    try:
        manner = wait.Manner(from_first_attempt=True)
        problems = await wait.attend(call, records, BOTH, manner=manner)
    except DiskAwaited as awaited:
        raise Refused(await cancel_run(call, record.key, awaited.obstacle)) from None
    except (Cancelled, Refused) as end:  # The caller has left, or it can never start.
        if isinstance(end, Refused) and record.state is State.WAITING:
            call.err("this run is cancelled. Type it again after you have fixed this:")
        call.core.delete([record.key])
        raise
    call.forget([record.key])
    if problems:
        _end_run(call, problems[0])
    return (reasons.detail(problems[0]).get("exit") or 1) if problems else 0


def _end_run(call: Call, record: Record) -> None:
    """Say why and where a run was unsuccessful, unless its own message says all."""
    detail = reasons.detail(record)
    advice = causes.next_step(call.core, [record])
    has_message = detail.get("err", (0, ""))[0] and record.state is State.FAILED
    if (
        not has_message
        or advice
        or record.delivery_error
        or reasons.evidence(record).void
    ):
        call.err(causes.describe(call.core, [record]))
        return
    is_remote = record.runs[record.telling_run() or ""].worker != own_writer(call)
    if is_remote and call.caller.is_terminal(
        2
    ):  # A script gets the command's own stderr.
        where = f"on {detail.get('node')} (exit {detail.get('exit')})"
        call.err(f"{lookup.title(record)} failed {where}")
