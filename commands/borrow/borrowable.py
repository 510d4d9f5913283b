"""The comrade's half of `leoronic borrow`: which waiting tasks a pilot could run."""

from __future__ import annotations

import json
from collections import Counter
from itertools import chain, islice
from typing import TYPE_CHECKING, Iterator

from cluster.scheduling.capacity import Runs, Worker
from cluster.scheduling.rules.eligibility import FIT, HISTORY
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.waiting_groups import job_for_turns
from commands.port.call import Call
from commands.port.errors import parse_argument
from commands.port.wording import counted
from conditions import Condition, ConditionKind
from records.keys import NUMBER_MAX
from records.lease import BORROWED, usable_s
from records.node_properties import is_permanent
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.scheduling.backlog import Backlog
    from cluster.scheduling.scheduler import Scheduler

SCAN_MAX = 2000  # tasks that are examined one by one, in a group or outside all groups
NAMING = (ConditionKind.TAG, ConditionKind.IS, ConditionKind.ON)  # They choose nodes.
NOT_READY = "waiting for other tasks or for input files"


async def borrowable(call: Call) -> None:
    """leoronic_borrowable CORES MEMORY SECONDS [SESSION]: count a pilot's tasks.

    Prints JSON: this comrade's address and port, the tasks, the cores that they
    need, why there are none, and the names that a pilot may not take. A MEMORY
    of 0 means that it is not known. SESSION identifies the borrow that asks.
    """
    words = call.parse(3, 4)[1]
    cores, memory, seconds = (
        parse_argument("a size", text, int, "Write a whole number")
        for text in words[:3]
    )
    core = call.core
    tasks = 0
    wanted = 0
    reasons: Counter[str] = Counter()
    counted_in: Counter[str] = Counter()  # by job, for --at-most
    pilot = _future_pilot(core, cores, memory, int(usable_s(seconds)))
    _give_software(pilot, core.scheduler, "".join(words[3:]))
    for record, count in _ready(core.scheduler):
        why = _misfit(Pairing(core.scheduler, pilot, record, core.now))
        if why:
            reasons[why] += count
        else:
            if record.needs.at_most:
                job = job_for_turns(record)
                taken = counted_in[job] + core.scheduler.groups.running(record)
                count = max(min(count, record.needs.at_most - taken), 0)
                counted_in[job] += count
            tasks += count
            wanted += count * (cores if record.is_alone() else record.needs.cores)
    reasons[NOT_READY] = core.queue.counts[State.WAITING] - sum(reasons.values())
    why_none = "; ".join(f"{counted(n)} {why}" for why, n in (+reasons).items())
    answer = {
        "address": core.me.address,
        "port": call.role.config.port,
        "tasks": tasks,
        "cores": wanted,
        "why_none": "" if tasks else why_none or "no task is waiting",
        "names": sorted(_own_names(core)),
    }
    call.line(json.dumps(answer))


def _own_names(core: Core) -> set[str]:
    """Return the names and tags of the nodes that are not borrowed, in lower case."""
    own = [facts for facts in core.members.members.values() if is_permanent(facts)]
    return {word.lower() for facts in own for word in (facts["name"], *facts["tags"])}


def _ready(backlog: Backlog) -> Iterator[tuple[Record, int]]:
    """Yield the tasks that wait only for a node, each with the number like it."""
    groups = backlog.groups.by_shape.values()
    for tasks in (
        job_tasks.tasks for group in groups for job_tasks in group.by_job.values()
    ):
        # Only a task that has run differs from the others, and those are the oldest.
        tried = [record for record in islice(tasks, SCAN_MAX) if record.runs]
        yield from ((record, 1) for record in tried)
        if len(tried) < len(tasks):
            yield tasks[-1], len(tasks) - len(tried)
    for key in set(islice(chain.from_iterable(backlog.wanted.values()), SCAN_MAX)):
        record = backlog.queue.records.live[key]
        on_queue = record.needs.queue_conditions
        is_held = record.state is State.WAITING and record.group_shape is None
        if is_held and all(backlog.is_met(c, record) for c in on_queue):
            yield record, 1


def _future_pilot(core: Core, cores: int, memory: int, lease_s: int) -> Worker:
    """Return a pilot as it may turn out at best: what is not known is in its favour."""
    facts = core.members.facts.copy()
    facts["id"] = facts["writer"] = BORROWED
    facts["cores"], facts["memory"] = cores, memory or NUMBER_MAX
    facts["free_disk"], facts["lease"] = NUMBER_MAX, max(lease_s, 1)
    facts["holds"] = [each for each in core.scheduler.wanted if _may_hold(each)]
    facts["awaits"], facts["resources"], facts["site"] = [], {}, BORROWED
    return Worker(BORROWED, Runs(), facts, BORROWED)


def _give_software(pilot: Worker, scheduler: Scheduler, session: str) -> None:
    """Expect what this borrow's pilots have shown, so that none is started in vain."""
    pilot.lasting_id = session
    pilot.system = ""
    pilot.meets = dict.fromkeys(scheduler.requirements, True)
    last = scheduler.last_temporary
    if last is not None and last.lasting_id == session:
        pilot.system = last.system
        pilot.meets = {**pilot.meets, **last.meets}


def _may_hold(condition: Condition) -> bool:
    if condition.kind in NAMING:
        return condition.argument == BORROWED
    return condition.kind is not ConditionKind.HAS_FILE


def _misfit(pairing: Pairing) -> str:
    """Return why a pilot could not run a task, or ''."""
    rule = pairing.first_against((*FIT, *HISTORY))
    return "" if rule is None else rule.for_borrow.format(rule.explain(pairing)[0])
