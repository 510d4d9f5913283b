"""The steps that run, map and add share."""

from __future__ import annotations

from commands.adding.options import Options
from commands.following import reasons
from commands.following.causes import adding_direct, side_by_side_advice
from commands.following.held_machines import left_out_message
from commands.inputs import report
from commands.port.call import Call
from commands.submit import building, machine_check, values
from commands.submit.building import BuiltTasks
from node.remembered import Remembered
from node.view.places import is_nodes
from records.record import NewTask, Record, State
from records.submitter import SIDE_BY_SIDE
from records.ways import Way, asks_for_nodes_programs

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
        await print_dry_run(call, built)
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
    """Say what is sent, and what keeps other machines from the tasks."""
    needs = built.tasks[0].needs
    submitter = needs.submitter
    if submitter is None or not submitter.direct:
        _announce_inputs(call, built)
    if submitter is None or submitter.direct == SIDE_BY_SIDE:
        return
    home = machine_check.home_unless_alone(call.core, needs)
    if submitter.direct and built.tasks[1:]:
        advice = side_by_side_advice(needs)
        call.err(f"the job runs directly, since {submitter.home_only}. {advice}")
    elif submitter.home_only and home and not submitter.lacks_neighbours:
        call.err(f"only this machine runs the job, since {submitter.home_only}")
    staying = [path for path in built.reply.outside if is_nodes(path)]
    if (
        staying
        and home
        and not (submitter.home_only or asks_for_nodes_programs(needs, submitter))
    ):
        if set(machine_check.ways_of(call.core, needs)) - {home}:
            call.err(report.outside_warning(staying, adding_direct(needs)))


def announce_left_out(call: Call, built: BuiltTasks, job: str) -> None:
    """For a call that does not wait: name the idle machines that its tasks need."""
    core = call.core
    task = Record()
    task.needs = built.tasks[0].needs
    left_out = reasons.left_out(core, task)
    others = (w for w in core.scheduler.workers.values() if w not in left_out)
    cores = sum(worker.free().cores for worker in others if worker.is_open)
    if left_out and core.queue.counts[State.WAITING] + len(built.tasks) > cores:
        names = sorted(worker.name for worker in left_out)
        if call.is_news(f"{names} are left out"):
            call.err(left_out_message(names, job or "ID"))


def _announce_inputs(call: Call, built: BuiltTasks) -> None:
    if not built.is_portion:
        call.err(built.summary)
        call.err(report.copy_note(built.reply.copies))
    elif built.reply.copies.in_place_bytes and built.reply.copies.is_large:
        # growing.py gives the figures.
        call.err("the inputs are read in place; leave them alone until the job ends")


async def print_dry_run(call: Call, built: BuiltTasks) -> None:
    """Print the ways in which the tasks would run, their commands and files."""
    ways = {}
    if built.tasks:
        ways = await machine_check.able_ways(call, built.tasks[0].needs)
    for line in report.ways_described(ways, call.caller.is_terminal(2)):
        call.err(line)
    is_typed = bool(ways) and Way.PLAIN not in ways.values()

    def command_of(task: NewTask) -> str:
        return task.needs.typed if is_typed and task.needs.typed else task.command

    commands = map(command_of, built.tasks)
    await call.print_all(report.dry_run(built.chosen, commands))
