"""The control port's half of `leoronic leave`: take over from a node, and forget it.

Only commands/setup/leave.py calls these verbs.
"""

from __future__ import annotations

from typing import AsyncIterator, Callable, Iterator, Mapping, cast

from commands.machines.nodes import QUIET_S, WAIT_S, node_state, nodes_called
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import counted, quoted
from node.futures import spawn
from node.links.services import Service
from records.record import SMALL_BYTES, UNFINISHED, Content, Record
from records.units import format_size

POLL_S = 0.25


async def take_over(call: Call) -> None:
    """leoronic_take_over ID...: drain nodes, and copy everything that only they have.

    If that is impossible, they work on as before.
    """
    core = call.core
    nodes = call.args
    if call.ghost and core.me.node_id in nodes:
        raise Refused("this machine works through it. Type this on another comrade")
    if core.me.node_id in nodes or call.ghost in nodes:
        raise Refused("it is this machine. To remove Leoronic here, see docs/guide.md")
    if any(core.way_to(node) is None for node in nodes):
        raise Refused("its node runs, but this one does not see it")
    undrained = [node for node in nodes if not core.members.facts_of(node)["draining"]]
    try:
        refusals = _refuse_if_it_is_a_home, _refuse_private_outputs
        for step in (*refusals, _settle, _copy, *refusals):
            for node in nodes:
                await step(call, node)
        error = (await call.sync()).error or core.executor.offer["stuck"]
        if error:
            raise Refused(f"this machine cannot store its tasks: {error}")
    except BaseException:  # Ctrl-C, too
        for node in undrained:
            spawn(_undrain(call, node))
        raise


async def _undrain(call: Call, node: str) -> None:
    await call.role.streams.ask(node, Service.DRAIN, WAIT_S, is_on=False)


async def _refuse_if_it_is_a_home(call: Call, node: str) -> None:
    """Tasks that were added there may need its files, and their results go there."""
    core = call.core
    machine = core.members.facts_of(node)["lasting_id"]
    records = core.queue.records
    away = filter(None, map(records.get, core.deliveries.away))
    own = [
        record
        for record in (*records.live.values(), *away)
        if record.home.node == node
        or (record.needs.submitter and record.needs.submitter.node == machine)
    ]
    if own:
        raise Refused(
            f"{counted(len(own))} of its own user, such as {own[0].shown}, must "
            "first finish and deliver, or be cancelled and cleaned"
        )


async def _refuse_private_outputs(call: Call, node: str) -> None:
    """Those of runs at home may neither leave (D26) nor be lost."""
    machine = call.core.members.facts_of(node)["lasting_id"]
    is_needed = _need_test(call)
    own = [
        record.shown
        async for record in _all_tasks(call)
        if record.needs.is_from(machine) and _has_ended_at_home(record)
        if any(_outputs(record, is_needed))
    ]
    if own:
        raise Refused(
            f"only it has the output of {counted(len(own))} of its own user, such as "
            f"{own[0]}. That may be private, so it is not copied. Save what you need "
            "with leoronic_logs, then remove those tasks with leoronic_clean"
        )


async def _all_tasks(call: Call) -> AsyncIterator[Record]:
    records = call.core.queue.records
    for record in filter(None, map(records.get, [*records.live, *records.packed])):
        yield record
        await call.checkpoint()


def _need_test(call: Call) -> Callable[[str], bool]:
    results = call.core.needed_contents(())
    return lambda digest: digest in results or call.core.may_be_input(digest)


async def _settle(call: Call, node: str) -> None:
    """Wait until it runs nothing, and has passed on all that it knows."""
    core = call.core
    deadline = core.now + WAIT_S
    busy_at = core.now
    while core.now < busy_at + QUIET_S:
        if core.now > deadline:
            raise Refused("it has not handed its tasks over. See: leoronic_doctor")
        await call.sleep(POLL_S)
        answer = await call.role.streams.ask(node, Service.RETIRE, WAIT_S)
        worker = core.scheduler.workers.get(core.members.facts_of(node)["writer"])
        if not answer.get("is_settled") or worker is None or worker.runs:
            busy_at = core.now


async def _copy(call: Call, node: str) -> None:
    """Fetch the contents that matter, unless another comrade has them on its disk."""
    core = call.core
    role = call.role
    is_needed = _need_test(call)
    wanted: dict[Content, bool] = {}  # whether it is an input
    async for record in _all_tasks(call):
        inputs = () if record.needs.keeper else record.needs.files
        needed = (Content(f.size, f.digest) for f in inputs if is_needed(f.digest))
        wanted.update(dict.fromkeys(needed, True))
        if not _has_ended_at_home(record):
            wanted.update(dict.fromkeys(_outputs(record, is_needed), False))
    for (size, digest), is_input in wanted.items():
        holders = (each for each in core.holders(digest) if each != node)
        if digest in core.local_contents.files or any(
            map(core.members.is_keeper, holders)
        ):
            continue
        found = await role.files.find(digest, size, node, is_input)
        if isinstance(found, bytes):
            role.store.keep_output(found)
        elif is_input:
            role.store.contents.use.release([digest])
        if found is None and (is_input or size > SMALL_BYTES):
            place = {"digest": digest, "offset": size}
            answer = await role.streams.ask(node, Service.PIECE, WAIT_S, **place)
            if not answer.get("is_missing"):
                raise Refused(
                    f"it has the only copy of a task's file of {format_size(size)}, "
                    "which could not be copied here. Free some space, or run: "
                    "leoronic_clean"
                )


def _has_ended_at_home(record: Record) -> bool:
    run = record.runs.get(record.telling_run() or "")
    return run is not None and run.is_at_home


def _outputs(record: Record, is_needed: Callable[[str], bool]) -> Iterator[Content]:
    """Yield a task's outputs, and the results that are nowhere else."""
    run = record.runs.get(record.telling_run() or "")
    if run is not None and record.state not in UNFINISHED:
        delivered = run.results if record.brought else []
        for content in run.outputs:
            if content not in delivered or is_needed(content.digest):
                yield content


async def forget(call: Call) -> None:
    """leoronic_forget NODE: have all comrades drop a lost node. NODE may be an id."""
    _, (word,) = call.parse(1, 1)
    core = call.core
    members = call.core.members
    named = [word] if word in members.members else nodes_called(core, word)
    lost = [each for each in named if node_state(core, each) in ("lost", "suspect")]
    if named and not lost:
        raise Refused(f"{quoted(word)} is running. Remove it with: leoronic_leave HOST")
    addresses = [members.facts_of(each)["address"] for each in lost]
    if not named and await _is_missed(call, word):
        addresses.append(word)
    if not addresses:
        raise Refused(f"there is no lost node {quoted(word)}. See: leoronic_doctor")
    order: Mapping[str, object] = {"nodes": lost, "addresses": addresses}
    # This node comes last, so that it still knows the name after an interruption.
    for comrade in [*sorted(members.component - {members.node_id}), members.node_id]:
        if not await call.role.streams.ask(comrade, Service.FORGET, WAIT_S, **order):
            call.err(f"{members.shown_name(comrade)} does not answer")


async def _is_missed(call: Call, address: str) -> bool:
    """Return whether any comrade dials an address in vain."""
    for comrade in sorted(call.core.members.component):
        health = await call.role.streams.ask(comrade, Service.HEALTH, WAIT_S)
        failing = dict(cast("list[tuple[str, str]]", health.get("failing", ())))
        if address in failing or address in cast("list[str]", health.get("sought", ())):
            return True
    return False
