"""Asking the machines about a call's programs, before its tasks are added.

The answers decide whether a program that the caller lacks is anywhere, and what the
user is told. Placing the tasks does not depend on them: that is eligibility.py.
Where all nodes are known to have everything, nobody is asked.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Mapping, Sequence

import conditions
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.rules.way_choice import choose_way
from cluster.scheduling.rules.way_rules import (
    other_programs,
    unseen_files,
    why_home_only,
)
from commands.machines import live
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.wording import lacking, listed, quoted
from commands.software.survey import Survey
from commands.submit import unknown_program
from conditions import ConditionKind
from node.links.services import Service
from node.view.abilities import MAY_LACK_LISTENER
from records.needs import Needs
from records.node_properties import selects_untrusted
from records.record import Record
from records.submitter import (
    ANY,
    COMPILER,
    IF_ASKED,
    IN_TURN,
    MINE,
    USUAL,
    Submitter,
    shown_requirement,
    shown_requirements,
)
from records.ways import (
    Way,
    asks_for_nodes_programs,
    needs_callers_programs,
    obstacle_to_direct,
)

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.scheduling.capacity import Worker

Answers = Mapping[str, Mapping[str, object]]  # by node id, then by requirement
# A program may be installed while a task waits for one of these, or for other tasks.
MAY_BRING_PROGRAMS = (ConditionKind.HAS_COMMAND, ConditionKind.HAS_FILE)


ASKED_FOR = "it has --direct"  # see Submitter.home_only


def is_for_one_machine(core: Core, needs: Needs) -> bool:
    """Return whether a task's conditions name a node, as opposed to a tag."""
    for condition in needs.conditions:
        if condition.kind is ConditionKind.IS:
            return True
        if condition.kind is ConditionKind.ON:
            nodes = core.members.everyone().values()
            if any(conditions.is_called(condition.argument, node) for node in nodes):
                return True
    return False


def is_for_untrusted(needs: Needs) -> bool:
    """Return whether a task's conditions ask for an untrusted node."""
    on_tags = (ConditionKind.TAG, ConditionKind.ON)
    tags = (each.argument for each in needs.conditions if each.kind in on_tags)
    return selects_untrusted(tags)


def home_unless_alone(core: Core, needs: Needs) -> str:
    """Return the name of a task's submitter, or '' if no other node could run it."""
    submitter = needs.submitter
    if submitter is None:
        return ""
    permitted = _permitted(core, needs, submitter)
    if [worker.lasting_id for worker in permitted] == [submitter.node]:
        return ""
    workers = core.scheduler.workers.values()
    return next((w.name for w in workers if w.lasting_id == submitter.node), "")


async def can_mount(call: Call, node: str) -> bool:
    """Return whether a node has views. This one ('') may still be finding that out."""
    if not node:
        is_offered = not call.core.executor.offer["viewless"]
        return is_offered and await call.role.task_files.has_mounted()
    return not call.core.members.facts_of(node).get("viewless")


def own_worker(call: Call) -> Worker | None:
    """Return the node on which a command was typed."""
    workers = call.core.scheduler.workers
    node = call.ghost or call.core.me.node_id
    return next((each for each in workers.values() if each.node_id == node), None)


def can_take(worker: Worker | None, needs: Needs) -> bool:
    """Return whether a machine takes tasks, and is large enough for one."""
    if worker is None or not worker.is_open:
        return False
    return worker.cores >= needs.cores and worker.memory >= needs.memory


def has_full_view(call: Call, needs: Needs) -> bool:
    """Return whether a machine that takes tasks could see all of the caller's."""
    own = own_worker(call)
    return own is not None and any(
        can_take(w, needs) and w.is_trusted and not w.viewless
        for w in call.core.scheduler.workers.values()
        if w.architecture == own.architecture
    )


def has_only_full_views(call: Call) -> bool:
    """Return whether every machine could see all of the caller's."""
    own = own_worker(call)
    return own is not None and all(
        w.is_trusted and not w.viewless and w.architecture == own.architecture
        for w in call.core.scheduler.workers.values()
    )


def ways_of(core: Core, needs: Needs) -> dict[str, Way]:
    """Return the way of each machine that may get a task, by its name."""
    if needs.submitter is None:
        return {}
    task = Record()
    task.needs = needs
    workers = _permitted(core, needs, needs.submitter)
    pairings = (Pairing(core.scheduler, worker, task, core.now) for worker in workers)
    able = [pairing for pairing in pairings if not _is_ruled_out(pairing)]
    ready = [pairing for pairing in able if not pairing.worker.draining]
    return {pairing.worker.name: pairing.choice.way for pairing in ready or able}


async def able_ways(call: Call, needs: Needs) -> dict[str, Way]:
    """Like `ways_of`, without the machines that lack the programs for their way."""
    ways = ways_of(call.core, needs)
    submitter = needs.submitter
    wanted = list(submitter.requirements) if submitter else []
    workers = [w for w in call.core.scheduler.workers.values() if w.name in ways]
    others = (
        w
        for w in workers
        if submitter and not _has_callers_programs(w, needs, submitter)
    )
    asked = [w for w in others if not all(map(w.meets.get, wanted))]
    answers = await _ask(call, asked, wanted)
    lacking = {w.name for w in asked if False in answers.get(w.node_id, {}).values()}
    return {name: way for name, way in ways.items() if name not in lacking}


def _is_ruled_out(pairing: Pairing) -> bool:
    """The home directory has not been looked up yet, and is seldom shared."""
    remote_submitter = pairing.remote_submitter
    worker = pairing.worker
    if other_programs(pairing) or (remote_submitter and why_home_only(pairing)):
        return True
    if (
        remote_submitter
        and remote_submitter.home
        and pairing.uses_other_programs
        and worker.is_trusted
    ):
        return worker.site != remote_submitter.site or bool(unseen_files(pairing))
    return bool(unseen_files(pairing))


def _has_callers_programs(worker: Worker, needs: Needs, submitter: Submitter) -> bool:
    if worker.lasting_id == submitter.node:
        return True
    if worker.site == submitter.site and needs_callers_programs(needs, submitter):
        return True
    return choose_way(
        worker, needs._replace(submitter=submitter)
    ).way.has_callers_programs


async def settle(
    call: Call, needs: Needs, wishes: Submitter, survey: Survey
) -> Submitter:
    """Return the tasks' submitter, given its options in `wishes`; say who lacks what.

    Raises NoSuchProgram if the line is certain to call a program that is nowhere.
    """
    submitter = survey.submitter._replace(
        programs=wishes.programs,
        is_for_one_machine=wishes.is_for_one_machine,
        may_repeat=wishes.may_repeat,
        direct=wishes.direct,
        direct_seen=wishes.direct_seen,
        follows_delivery=wishes.follows_delivery,
        removals=IF_ASKED if survey.submitter.removals == IF_ASKED else wishes.removals,
        reads_unkept_status=bool(survey.unkept_status),
    )
    await unknown_program.refuse_functions(call, map(shown_requirement, survey.absent))
    workers = _permitted(call.core, needs, submitter)
    if submitter.is_for_one_machine:
        submitter = submitter._replace(required=(), builds=())
        return _with_right_way(needs, submitter, survey, workers)
    asked = [
        worker
        for worker in workers
        if survey.absent or not _is_known_to_fit(worker, needs, submitter)
    ]
    answers = await _ask(call, asked, [*submitter.required, *survey.absent])
    if survey.absent:
        sources = workers
        if (
            submitter.programs == MINE or submitter.direct
        ):  # What another machine has is of no use.
            sources = [each for each in workers if each.lasting_id == submitter.node]
        theirs = {
            w.node_id: answers[w.node_id] for w in sources if w.node_id in answers
        }
        foreign = await _foreign(call, needs, survey.absent, sources, theirs)
        submitter = submitter._replace(foreign=foreign)
    if asks_for_nodes_programs(needs, submitter):  # It may be meant to build for them.
        required = (t for t in submitter.required if not t.startswith(COMPILER))
        submitter = submitter._replace(required=tuple(required))
    submitter = _with_right_way(needs, submitter, survey, workers)
    if not needs_callers_programs(needs, submitter):
        _report(call, needs, submitter, workers, answers)
    if needs.start is not None:
        await _advise_on_waiting(call, submitter, workers)
    return submitter


def _with_right_way(
    needs: Needs, submitter: Submitter, survey: Survey, workers: list[Worker]
) -> Submitter:
    """Return a submitter whose tasks give the local result, or raise UsageError."""
    submitter = _with_way_for_files(needs, submitter, survey, workers)
    if not survey.secrets or submitter.direct:
        return submitter
    why = f"it mentions the secret variable ${survey.secrets[0]}"
    if submitter.foreign or all(each.lasting_id != submitter.node for each in workers):
        raise UsageError(
            f"{why}, which stays on this machine, but it cannot run here. "
            f"To send that, add: {survey.env_options}"
        )
    why += f". To use others, add: {survey.env_options}"
    return submitter._replace(home_only=submitter.home_only or why)


def _with_way_for_files(
    needs: Needs, submitter: Submitter, survey: Survey, workers: list[Worker]
) -> Submitter:
    if asks_for_nodes_programs(needs, submitter):
        if any(worker.lasting_id != submitter.node for worker in workers):
            _check_nodes_paths(submitter, survey)
        return submitter._replace(home="", paths=())
    if submitter.direct:
        return submitter._replace(home_only=ASKED_FOR, reads_unkept_status=False)
    if survey.server and _may_go_unobserved(submitter, workers):
        remedy = "To use others, write this machine's address, or add: --programs node"
        submitter = submitter._replace(home_only=f"it uses {survey.server}. {remedy}")
    if survey.unkept_status and not submitter.is_pool:
        why = f"it uses {quoted(survey.unkept_status)}, which differs for a copy"
        obstacle = obstacle_to_direct(needs._replace(submitter=submitter))
        if obstacle:
            raise UsageError(f"{why}, and it cannot run directly: {obstacle}")
        return submitter._replace(direct=IN_TURN, home_only=why)
    if submitter.programs == ANY and not submitter.above:
        return submitter._replace(above=survey.output_outside)
    return submitter


def _may_go_unobserved(submitter: Submitter, workers: list[Worker]) -> bool:
    """Return whether another machine might run a task without judging its servers."""
    if submitter.is_pool or submitter.programs != ANY:
        return submitter.is_pool
    others = (each for each in workers if each.lasting_id != submitter.node)
    return submitter.calls_set_id or any(
        each.viewless in MAY_LACK_LISTENER or not each.is_trusted for each in others
    )


def _check_nodes_paths(submitter: Submitter, survey: Survey) -> None:
    """Refuse paths outside that would lead to the node, unless the user means that."""
    if survey.needed_above:
        raise UsageError(
            f"with the node's programs, a task sees only this directory, so not "
            f"{survey.needed_above}. Run it from a directory above, or use this "
            "machine's programs with: --programs mine"
        )
    if submitter.programs == USUAL and submitter.foreign and survey.written_outside:
        raise UsageError(
            f"this machine lacks {shown_requirement(submitter.foreign[0])}, and what "
            f"another one writes to {survey.written_outside[0]} would stay there. "
            "Write into this directory, or add: --programs node"
        )


async def _advise_on_waiting(
    call: Call, submitter: Submitter, workers: list[Worker]
) -> None:
    """Before its first task, a job has no trace with which to start elsewhere."""
    if len(call.core.scheduler.workers) < 2:
        return
    is_open_ended = submitter.runs_files or submitter.is_unlisted or submitter.packages
    reaches_out = submitter.above or submitter.home or submitter.paths
    if not (is_open_ended or reaches_out or submitter.programs in (USUAL, MINE)):
        others = [
            w for w in workers if w.lasting_id != submitter.node and not w.clairvoyant
        ]
        answers = await _ask(call, others, list(submitter.requirements))
        if any(all(map(each.get, submitter.requirements)) for each in answers.values()):
            return
    call.err("keep this machine on: the job may need its programs and files to start")


def _permitted(core: Core, needs: Needs, submitter: Submitter) -> list[Worker]:
    """Return the workers that the user has not ruled out by name or by tag."""

    def is_permitted(worker: Worker) -> bool:
        if submitter.programs == MINE and not _has_callers_programs(
            worker, needs, submitter
        ):
            return False
        if worker.lacking(needs):
            return False
        facts = core.members.facts_of(worker.node_id)
        return all(conditions.may_hold(each, facts) for each in needs.conditions)

    return list(filter(is_permitted, core.scheduler.workers.values()))


def _is_known_to_fit(worker: Worker, needs: Needs, submitter: Submitter) -> bool:
    if needs_callers_programs(needs, submitter):  # Its programs do not matter.
        return True
    has_all = _has_callers_programs(worker, needs, submitter)
    return has_all or all(map(worker.meets.get, submitter.required))


async def _ask(call: Call, workers: list[Worker], requirements: list[str]) -> Answers:
    answers: dict[str, Mapping[str, object]] = {}
    for start in range(0, len(workers), live.NODES_ASKED_MAX):
        ids = [w.node_id for w in workers[start : start + live.NODES_ASKED_MAX]]
        answers.update(
            await live.ask_nodes(call, ids, Service.LOOK_UP, requirements=requirements)
        )
    return answers


async def _foreign(
    call: Call,
    needs: Needs,
    absent: Mapping[str, bool],
    workers: list[Worker],
    answers: Answers,
) -> tuple[str, ...]:
    """Return what the caller lacks, as far as it decides where the tasks run."""

    def is_anywhere(texts: Sequence[str]) -> bool:
        return any(all(map(answer.get, texts)) for answer in answers.values())

    found = [text for text in absent if is_anywhere([text])]
    certain = [text for text, is_certain in absent.items() if is_certain]
    kinds = (condition.kind for condition in needs.conditions)
    if any(kind in MAY_BRING_PROGRAMS or not kind.is_worker for kind in kinds):
        certain = [text for text in certain if text in found]
    is_final = len(answers) == len(workers) and any(
        can_take(worker, needs) for worker in workers
    )
    if certain and is_final and not is_anywhere(certain):
        nowhere = [text for text in certain if text not in found]
        names = list(map(shown_requirement, nowhere[:1] or certain))
        raise await unknown_program.refusal(call, names, [w.name for w in workers])
    wanted = list(dict.fromkeys([*certain, *found]))
    # Programs that no machine has together are alternatives, as in `a || b`.
    return tuple(wanted if is_anywhere(wanted) else certain)


def _report(
    call: Call,
    needs: Needs,
    submitter: Submitter,
    workers: list[Worker],
    answers: Answers,
) -> None:
    lacks: dict[str, list[str]] = {}
    able = []
    for worker in sorted(workers, key=lambda worker: worker.name):
        has_all = _has_callers_programs(worker, needs, submitter)
        wanted = submitter.foreign if has_all else submitter.requirements
        answer = answers.get(worker.node_id, {})
        unmet = shown_requirements([t for t in wanted if answer.get(t) is False])
        if unmet:
            lacks.setdefault(listed(unmet, 3), []).append(worker.name)
        else:
            able.append(worker)
    if lacks and any(worker.is_open for worker in able):
        names = [worker.name for worker in able if worker.is_open]
        verb = "does" if len(names) == 1 else "do"
        call.err(f"{lacking(lacks)}; {listed(names, 3)} {verb} the work")
    elif lacks:
        call.err(f"{lacking(lacks)}, and no other machine can take the work now")
