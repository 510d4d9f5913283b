"""leoronic_retry: running finished tasks again, with their inputs as they are now."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import Iterable, Mapping, Sequence

from cluster.contents.inheritance import parents_of
from cluster.scheduling.jobs.halting import is_halted, mark_for_call
from commands.adding import enqueue
from commands.adding.option_help import lists_options
from commands.following import causes, lookup
from commands.following.awaited_disks import waiting_message
from commands.following.lookup import values_of
from commands.following.task_list import TaskList
from commands.inputs import chosen_files, report, stored_successes
from commands.inputs.choosing import first_changed
from commands.inputs.continued_rows import RowFinding
from commands.inputs.copy_plan import Copying
from commands.inputs.ended_tasks import ended_tasks
from commands.inputs.input_request import ChosenInputs, InputRequest, ReceiptTerms
from commands.inputs.receipt_terms import meaning_of, new_basis
from commands.inputs.recipe import Recipe, recipe_of
from commands.inputs.stored_shell import (
    given_variables,
    is_home_there,
    node_with_files,
    stored_shell,
)
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import Refused, UsageError
from commands.port.remote_work import SiteUnreachable
from commands.port.wording import counted
from commands.submit import asking_receipts, building, machine_check
from commands.submit.retry_options import RetryOptions
from commands.tasks.redelivery import DiskStates, deliver_again
from node.receipts.receipt import short_name
from node.receipts.skipping import REFUSED, REPLACING, RowVerdict
from records.compat import NamedTuple
from records.digests import is_in_place
from records.ended import INPUT_CHANGED
from records.needs import File, Needs, Workspace
from records.record import UNFINISHED, NewTask, Record, State
from records.submitter import GIVEN_NAME, VARIABLES_NAME, Submitter
from records.tickets import Ticket, read_ticket

WORDS_MAX = 3  # in the advice; a wait without any covers all that the shell has added
_UNSUCCESSFUL = State.FAILED, State.DELETED


class _Group(NamedTuple):
    """What tasks have in common whose inputs can be read in one go."""

    home: str
    label: str
    no_send: bool
    sends: tuple[str, ...]
    env: tuple[str, ...]
    given: File | None  # see Workspace.env
    submitter: Submitter | None
    variables: File | None
    is_grouped: bool  # see Recipe
    line: str  # see Ticket


@lists_options("retry")
async def retry(call: Call) -> int:
    """leoronic_retry [OPTION...] ID|NAME...|all: run tasks again; print the ids.

    A NAME means the failed tasks of that job, and all means every failed task that
    has not been retried. hello becomes hello.r1, then hello.r2. A task that waits
    for another one waits for its newest try. Tasks that --halt has cancelled
    count as failed.

    Tasks of leoronic_run, leoronic_map and leoronic_add get their input files as
    they are now, so a script that you have fixed is used. A task of a map is not
    repeated on a file that it has already replaced.

    Results that could not be delivered are tried again, and their tasks are not
    repeated. If another disk is mounted in place of the job's, it is accepted.

    A task keeps its limits, except those that you give here:

    OPTIONS
    """
    options = RetryOptions(call)
    words = options.words
    named = [] if "all" in words else [await lookup.select(call, w) for w in words]
    disks = DiskStates(call)
    repaired = await _repair(call, named, disks)
    records = await (_chosen(call, named, repaired) if named else _all_failed(call))
    checked: dict[str, int] = {}
    held = await _held_back(call, records, checked)
    for record in records:
        if record.key in held and held[record.key].verdict not in REFUSED:
            call.line(record.shown)  # A script may wait for the printed id.
    records = [options.applied_to(r) for r in records if r.key not in held]
    code = int(any(finding.verdict in REFUSED for finding in held.values()))
    readable = await _with_disks(call, records, disks)
    await _check_pieces(call, records)
    renewed = {} if options.keeps_files else await _read_inputs(call, readable, checked)
    await _check_in_place(call, [r for r in records if r.key not in renewed])
    tasks = []
    mark = mark_for_call(call.core.queue)
    for record in records:
        needs = renewed.get(record.key) or await _stored_needs(call, record)
        if record.key not in renewed:
            needs = needs._replace(disks=await disks.accepted(record))
        if needs.halt:
            needs = needs._replace(halt=mark)
        tasks.append(_retry_of(call, record, needs))
        await call.checkpoint()
    if (repaired or held) and not tasks:
        return code
    next_step = _next_step(call, tasks, records)  # Adding empties the list.
    await enqueue.add_and_print_ids(call, tasks)
    if call.caller.is_terminal(2) or any(record.label for record in records):
        call.err(next_step)
    if words == ["last"] and records[0].label:
        keys = call.core.queue.labels.get(records[0].label, ())
        if State.FAILED in lookup.newest_tries(call, keys).states():
            job = lookup.word_for(call.core, records[0].label)
            call.err(f"that was one task. For its job's others: leoronic_retry {job}")
    return code


async def with_present_inputs(call: Call, records: list[Record]) -> dict[str, NewTask]:
    """Return retries by key, except where the inputs cannot or must not be read."""
    checked: dict[str, int] = {}
    held = await _held_back(call, records, checked)
    records = [record for record in records if record.key not in held]
    readable = await _with_disks(call, records, DiskStates(call))
    renewed = await _read_inputs(call, readable, checked)
    return {
        record.key: _retry_of(call, record, renewed[record.key])
        for record in records
        if record.key in renewed
    }


def _retry_of(call: Call, record: Record, needs: Needs) -> NewTask:
    task = NewTask(record.command, needs, home=record.home, value=record.value)
    return enqueue.as_retry(call.core, task, record)


def _ticket_of(call: Call, record: Record) -> Ticket:
    """Return the ticket of a map's task, with the key of its row."""
    if stored_successes.is_old(record):
        old = stored_successes.as_stored(call, record)
        return Ticket(
            short_name(old.command), stored_successes.basis_of(record), old.key
        )
    line, basis, key = read_ticket(record.needs.ticket)
    return Ticket(line, basis, key or record.value)


def _for_whole_group(finding: RowFinding) -> RowFinding:
    """A retry cannot leave out the converted values of a group, as a map does."""
    return finding._replace(verdict=RowVerdict.STUCK) if finding.surplus else finding


async def _held_back(
    call: Call, records: list[Record], checked: dict[str, int]
) -> dict[str, RowFinding]:
    """Return the tasks that would run on their own results, by key, and say so.

    `checked` gets the time of the question for each home.
    """
    old = filter(stored_successes.is_old, records)
    await stored_successes.adopt(
        call, (stored_successes.as_stored(call, r) for r in old)
    )
    await ended_tasks(call.control).flush()
    groups: dict[tuple[str, str], list[Record]] = defaultdict(list)
    for record in records:
        groups[record.home, _ticket_of(call, record).line].append(record)
    held: dict[str, RowFinding] = {}
    for (home, line), group in groups.items():
        keys = {str(row): _ticket_of(call, r).key for row, r in enumerate(group)}
        request = InputRequest(
            group[0].home.directory,
            commands=(),
            rows=list(map(values_of, group)),
            receipts=ReceiptTerms(line, keys=keys),
        )
        node = node_with_files(call, group[0])
        with suppress(SiteUnreachable):  # Its stored inputs are used then.
            if line and is_home_there(call, group[0]):
                judgement = await asking_receipts.judge(call, node, request, {}, True)
                asking_receipts.tell_damage(call, judgement)
                checked[home] = judgement.checked_ns
                pairs = zip(group, map(_for_whole_group, judgement.findings))
                held.update((r.key, f) for r, f in pairs if f.verdict in REPLACING)
    asking_receipts.tell_conversions(call, [*held.values()], "type the map again")
    return held


async def _repair(call: Call, named: list[TaskList], disks: DiskStates) -> set[str]:
    """Accept the present disks, and repeat failed deliveries: of some tasks, or all.

    Returns the keys of the tasks for which that is all there is to do.
    """
    core = call.core
    pending = {*core.deliveries.away, *(r.key for r in core.scheduler.unfinished)}
    keys = [key for tasks in named for key in tasks.keys if key in pending]
    keys = keys if named else sorted(pending)
    repaired = set()
    waiting: dict[str, Record] = {}  # by obstacle
    for record in await lookup.load(call, keys):
        accepted = await disks.accepted(record)
        if accepted != record.disks and record.key in core.queue.records:
            core.queue.accept_disks(record.key, accepted)
            repaired.add(record.key)
        waiting[await disks.absence(record)] = record
        await call.checkpoint()
    if repaired:
        await call.sync()
        call.err(f"the disk that is mounted now serves {counted(len(repaired))}")
    tried = await deliver_again(call, keys)
    delivered = sum(bool(record.brought) for record in tried)
    failed = lookup.listing(call, [each for each in tried if each.delivery_error])
    if delivered:
        call.err(f"delivered the results of {counted(delivered)}")
    elif len(tried) > len(failed):
        call.err(f"{tried[0].adder} will try again to deliver the results")
    await causes.report_failures(call, failed)
    for absence in filter(None, () if failed else waiting):
        call.err(waiting_message(waiting[absence], absence))
    return repaired.union(r.key for r in tried if r.awaits_disk or not r.delivery_error)


async def _with_disks(
    call: Call, records: list[Record], disks: DiskStates
) -> list[Record]:
    """Return the tasks whose disks are there. The others keep their stored inputs."""
    readable = []
    others: dict[str, str] = {}
    for record in records:
        absence = await disks.absence(record)
        if absence and record.needs.reads_in_place:
            word = lookup.word_for(call.core, record.label) or record.shown
            again = f"When it is back, type: leoronic_retry {word}"
            raise Refused(f"{absence}. {again}", nothing_added=True)
        if absence:
            others.setdefault(absence, record.shown)
        else:
            readable.append(record)
    for absence, shown in others.items():
        call.err(f"using the stored input files of {shown}: {absence}")
    return readable


def _next_step(call: Call, tasks: list[NewTask], records: list[Record]) -> str:
    if not tasks:
        return "no task has failed, so none runs again"
    jobs = {job: lookup.word_for(call.core, job) for job in {r.label for r in records}}
    words = sorted({jobs[r.label] or task.name for task, r in zip(tasks, records)})
    command = " ".join(["leoronic_wait", *(words if len(words) <= WORDS_MAX else [])])
    return f"retrying {counted(len(tasks))}. To wait: {command}"


async def _all_failed(call: Call) -> list[Record]:
    heads = call.core.queue.records.heads()
    keys = [key for _, key, state in heads if state in _UNSUCCESSFUL]
    return sorted(await _failed(call, lookup.newest_tries(call, keys)))


async def _failed(call: Call, tasks: TaskList) -> list[Record]:
    states = zip(tasks.keys, tasks.states())
    found = await lookup.load(
        call, [k for k, state in states if state in _UNSUCCESSFUL]
    )
    return [each for each in found if each.state is State.FAILED or is_halted(each)]


async def _chosen(
    call: Call, named: list[TaskList], repaired: set[str]
) -> list[Record]:
    """Return the tasks that are named one by one, and the failed ones of jobs."""
    chosen: dict[str, Record] = {}
    for tasks in named:
        if len(tasks) == 1:
            records = [lookup.retry_of(call.core, tasks[0]) or tasks[0]]
            if records[0].key in repaired and records[0].state is not State.FAILED:
                call.line(records.pop().shown)  # A script may wait for the printed id.
        else:
            records = await _failed(call, tasks)
        chosen.update((record.key, record) for record in records)
        await call.checkpoint()
    finished = [record for record in chosen.values() if record.state not in UNFINISHED]
    for record in chosen.values():
        if record.state in UNFINISHED:
            problem = f"{record.shown} is {record.state.value} already"
            if len(chosen) == 1:
                raise Refused(problem, nothing_added=True)
            call.err(problem)
    return finished


async def _check_pieces(call: Call, records: list[Record]) -> None:
    """Refuse to retry pieces of a file that has changed.

    They would not fit the pieces that have succeeded.
    """
    pieces = ((r, [r.needs.piece]) for r in records if r.needs.piece)
    remedy = "so its pieces differ. Start the whole map again"
    await _refuse_changed(call, pieces, remedy)


async def _check_in_place(call: Call, records: list[Record]) -> None:
    inputs = ((r, r.needs.files) for r in records if r.needs.reads_in_place)
    remedy = "and it was read in place. Put it back, or retry without --same-files"
    await _refuse_changed(call, inputs, remedy)


async def _refuse_changed(
    call: Call, inputs: Iterable[tuple[Record, Sequence[File]]], remedy: str
) -> None:
    """Refuse tasks whose files in place are no longer as they were at their add."""
    by_node: dict[str, dict[str, str]] = defaultdict(dict)
    for record, files in inputs:
        caller = call.core.scheduler.caller_of(record)
        names = by_node[caller.node_id if caller else record.home.node]
        names.update((file.digest, file.name) for file in files)
    for node, names in by_node.items():
        there = "" if node == call.core.me.node_id else node
        path = await remote_work.run_on(call, there, first_changed, names)
        if path:
            raise Refused(f"{INPUT_CHANGED.format(path)}, {remedy}", nothing_added=True)


async def _stored_needs(call: Call, record: Record) -> Needs:
    missing = [f for f in call.core.missing_files(record) if not is_in_place(f.digest)]
    if record.needs.keeper:  # No node reports its small inputs.
        find, keeper = call.role.files.find, record.needs.keeper
        missing = [f for f in missing if not await find(f.digest, f.size, keeper, True)]
    if missing:
        raise Refused(
            f"{missing[0].shown}, which {record.shown} needs, is no longer stored. "
            "Add the task again. A larger LEORONIC_COPY_LIMIT keeps more",
            nothing_added=True,
        )
    return record.needs


async def _read_inputs(
    call: Call, records: list[Record], checked: Mapping[str, int]
) -> dict[str, Needs]:
    """Return new needs, by key, for the tasks whose directory can be read."""
    groups: dict[_Group, list[Record]] = defaultdict(list)
    for record in records:
        recipe = recipe_of(record.needs)
        submitter = record.needs.submitter
        if recipe is not None and (recipe.sends or not recipe.no_send or submitter):
            env = (record.needs.workspace or Workspace()).env
            sends = tuple(recipe.sends)
            group = _Group(
                home=record.home,
                label=record.label,
                no_send=recipe.no_send,
                sends=sends,
                env=env,
                given=record.needs.file(GIVEN_NAME),
                submitter=submitter,
                variables=record.needs.file(VARIABLES_NAME),
                is_grouped=recipe.is_grouped,
                line=_ticket_of(call, record).line,
            )
            groups[group].append(record)
    renewed: dict[str, Needs] = {}
    for group, members in groups.items():
        try:
            renewed.update(
                await _renew(call, group, members, checked.get(group.home, 0))
            )
        except (SiteUnreachable, UsageError) as error:
            call.err(f"using the stored input files of {members[0].shown}: {error}")
    return renewed


def _terms(
    group: _Group, first: Record, tickets: Sequence[Ticket], checked_ns: int
) -> ReceiptTerms:
    """Return the terms of new receipts for the rows of some earlier tickets."""
    return ReceiptTerms(
        line=group.line,
        basis=new_basis(),
        meaning=meaning_of(first.needs, group.no_send, group.sends),
        keys={str(row): ticket.key for row, ticket in enumerate(tickets)},
        checked_ns=checked_ns,
        earlier=tickets[0].basis,
    )


async def _renew(
    call: Call, group: _Group, records: list[Record], checked_ns: int
) -> dict[str, Needs]:
    """Return the new needs of some tasks, by key."""
    queue = call.core.queue
    node = node_with_files(call, records[0])
    is_map = any(record.value for record in records)
    keys = queue.labels.get(group.label, ()) if is_map else ()
    other_values = list({r.needs.piece.name for r in records if r.needs.piece})
    for record in lookup.listing(call).add_keys(keys):
        other_values += values_of(record)
        await call.checkpoint()
    earlier = call.core.chains.ancestry(parents_of(records[0]))
    tickets = [_ticket_of(call, record) for record in records]
    terms = _terms(group, records[0], tickets, checked_ns)
    request = InputRequest(
        directory=records[0].home.directory,
        commands=[record.command for record in records],
        rows=list(map(values_of, records)),
        sends=group.sends,
        no_send=group.no_send,
        variables=await given_variables(call, records[0]),
        other_values=other_values,
        has_after=any(record.needs.receives_results for record in records),
        chain_began_ns=earlier.began_ns,
        receipts=terms if group.line else None,
        can_mount=await machine_check.can_mount(call, node),
        shell=await stored_shell(call, records[0]),
        umask=(records[0].needs.workspace or Workspace()).umask,
        copying=_copying(records),
    )
    reply, survey = await chosen_files.choose_inputs(call, node, request)
    submitter = group.submitter
    if submitter is not None and survey is not None:
        # Programs may have been installed.
        now = await machine_check.settle(call, records[0].needs, submitter, survey)
        now = building.with_ties_of_build(
            call, records[0].command, records[0].needs, now, survey
        )
        submitter = now._replace(
            variables_read=submitter.variables_read,
            direct_seen=earlier.direct_seen,
            serves_views=now.serves_views and submitter.serves_views,
        )
    recipe = Recipe(group.no_send, group.sends, (), group.is_grouped)
    renewed = {}
    for record, index, ticket in zip(records, reply.indexes, tickets):
        needs = record.needs
        if group.line:
            key = "" if ticket.key == record.value else ticket.key
            needs = needs._replace(ticket=str(Ticket(group.line, terms.basis, key)))
        if submitter is not None and survey is not None:
            needs = building.with_profile(needs, submitter, survey)
        renewed[record.key] = building.with_inputs(needs, recipe, reply, index)
        await call.checkpoint()
    _tell_of_files(call, reply)
    return renewed


def _tell_of_files(call: Call, reply: ChosenInputs) -> None:
    if any(omission.is_named for omission in report.omissions(reply)):
        call.err(report.summary(reply, advises=False))  # A retry takes no --send.
    call.err(report.copy_note(reply.copies._replace(avoidable_bytes=0)))


def _copying(records: list[Record]) -> Copying:
    for needs in (record.needs for record in records):
        others = tuple(set(needs.files) - {needs.piece})
        if needs._replace(files=others).reads_in_place:
            return Copying.NEVER
    return Copying.ALWAYS
