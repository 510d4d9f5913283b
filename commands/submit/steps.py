"""The steps that run, map and add share."""

from __future__ import annotations

from itertools import islice
from typing import Iterable

from commands.adding.options import Options
from commands.following import reasons
from commands.following.task_list import TaskList
from commands.inputs import hints, report
from commands.inputs.input_request import InputPart
from commands.inputs.recipe import input_names
from commands.port.call import Call
from commands.port.wording import listed
from commands.submit import building, machine_check, values
from commands.submit.building import BuiltTasks
from node.remembered import Remembered
from records.needs import NO_NEEDS
from records.record import NewTask, State
from records.ways import Way, way_of

FAILURES_MAX = 1000  # failed tasks on which a hint is based
CAUSES_MAX = 20  # failed tasks whose last error message is searched for file names
# When a program, not a person, repeats a similar call within this time, the call does
# not say again what it sends.
REPEATED_S = 600.0

_quiet_until: Remembered[float] = Remembered(100)  # by directory and usage


async def build_single(call: Call, options: Options) -> BuiltTasks | None:
    """Make the task of run or add; for --dry-run, print it and return None."""
    built = await building.build(call, options, values.single(options))
    if "--dry-run" not in options and _is_routine(call, built):
        built = built._replace(summary="")
    await announce(call, built)
    if "--dry-run" in options:
        await print_dry_run(call, built, [0])
        return None
    label = building.label_for(call, options.name)
    return built._replace(tasks=[built.tasks[0]._replace(label=label)])


def _is_routine(call: Call, built: BuiltTasks) -> bool:
    """Return whether saying what is sent would only clutter another program's output.

    A configure script even takes a compiler's message for a failure.
    """
    submitter = built.tasks[0].needs.submitter
    if submitter is None or report.omissions(built.reply):
        return False
    if submitter.lacks_neighbours:  # The line only compiles.
        return True
    if not call.caller.is_tool:
        return False
    key = (call.cwd, submitter.usage)
    now = call.core.now
    is_repeated = now < (_quiet_until.get(key) or now)
    _quiet_until.put(key, None, now + REPEATED_S, 1)
    return is_repeated


async def announce(call: Call, built: BuiltTasks) -> None:
    """Say what is sent, and what would not come back from another machine."""
    _announce_inputs(call, built)
    needs = built.tasks[0].needs if built.tasks else NO_NEEDS
    submitter = needs.submitter
    if submitter is None:
        return
    ways = {}
    if submitter.is_unlisted or submitter.above or built.reply.outside:
        ways = await machine_check.able_ways(call, needs)
    is_tied = bool(submitter.home_only) and not submitter.lacks_neighbours
    if is_tied and machine_check.home_unless_alone(call.core, needs):
        call.err(f"only this machine runs the job, since {submitter.home_only}")
    plain = sorted(name for name in ways if ways[name] is Way.PLAIN)
    others = sorted(name for name in ways if not ways[name].has_callers_programs)
    if plain and submitter.is_unlisted:
        call.err(report.unguarded_warning(plain))
    if others and submitter.above and submitter.above not in built.summary:
        call.err(
            f"on {listed(others, 3)}, a task sees only this directory, so not "
            f"{submitter.above}. If it needs that, run it from a directory above"
        )
    if built.reply.outside and ways:
        home = machine_check.home_unless_alone(call.core, needs)
        if Way.FULL not in ways.values() or report.as_in_a_view(built.reply).outside:
            others = []
        if home and list(ways) != [home]:
            call.err(report.outside_warning(built.reply, home, others))


def _announce_inputs(call: Call, built: BuiltTasks) -> None:
    if not built.is_portion:
        _say(call, built.summary)
        _say(call, report.copy_note(built.reply.copies))
    elif built.reply.copies.in_place_bytes:  # growing.py gives the figures.
        call.err("the inputs are read in place; leave them alone until the job ends")


def _say(call: Call, message: str) -> None:
    if message:
        call.err(message)


async def print_dry_run(call: Call, built: BuiltTasks, places: Iterable[int]) -> None:
    """Print the ways in which some of the tasks would run, their commands and files."""
    ways = {}
    if built.tasks:
        ways = await machine_check.able_ways(call, built.tasks[0].needs)
    for line in report.ways_described(ways, call.caller.is_terminal(2)):
        call.err(line)
    is_typed = bool(ways) and Way.PLAIN not in ways.values()

    def command_of(task: NewTask) -> str:
        return task.needs.typed if is_typed and task.needs.typed else task.command

    commands = ((place, command_of(built.tasks[place])) for place in places)
    await call.print_all(report.dry_run(built.chosen, commands))


async def give_hint(
    call: Call,
    built: BuiltTasks,
    key: str,
    problems: TaskList,
    missing_files: hints.MissingFileErrors,
) -> None:
    """Tell the user which file or program the tasks seem to have lacked.

    `key` is the key of any one of the tasks, and `problems` are the unsuccessful ones.
    """
    record = call.core.queue.records.get(key) if missing_files.lines else None
    hint = ""
    if record:
        hint = await hints.program_hint(call, built.shell, record, missing_files)
    all_failed = (each for each in problems if each.state is State.FAILED)
    failed = list(islice(all_failed, FAILURES_MAX))
    ways = {way_of(reasons.detail(each)) for each in failed or filter(None, [record])}
    # With an index or a view, a task that needs an unsent file does not go unnoticed.
    is_guarded = built.is_listed or Way.PLAIN not in ways
    if not hint and failed and not all(way.has_callers_programs for way in ways):
        errors = [reasons.detail(each).get("cause", "") for each in failed[:CAUSES_MAX]]
        unsent = () if is_guarded else errors
        reply = report.without_sendable(built.reply) if is_guarded else built.reply
        # `reply` may be that of a first portion.
        names = [name for each in failed for name in input_names(each.needs)]
        reply = reply._replace(parts=[*reply.parts, InputPart(names, (), (), ())])
        hint = await hints.failure_hint(call, call.cwd, reply, unsent)
        hint = hint or await hints.shell_hint(call, "\n".join(errors))
        hint = hint or await hints.parent_hint(call, failed[0])
    elif not hint and (failed or not problems) and is_guarded:
        hint = await hints.shell_hint(call, "\n".join(missing_files.lines))
        if hint and not failed:
            hint = hints.MAY_BE_WRONG + hint
    elif not hint and not problems:
        hint = await hints.success_hint(call, built.reply, missing_files)
    _say(call, hint or "")
