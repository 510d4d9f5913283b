"""Making receipts for the maps that releases up to 1.6 have run.

That happens before such tasks are continued, cleaned or pushed out of the queue. Their
manifests have the hashes of their inputs and results. Any other file counts as it is
now if it is older than its task's add, and otherwise as changed.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from itertools import groupby, islice
from typing import Container, Iterable, Iterator, Sequence

from commands.following import lookup
from commands.following.lookup import values_of
from commands.inputs.choosing import plan_for, tree_of
from commands.inputs.input_request import InputRequest, ReceiptTerms
from commands.inputs.promising import Promiser
from commands.inputs.receipt_terms import key_of_piece, meaning_of
from commands.inputs.recipe import Recipe, recipe_of
from commands.inputs.stored_shell import (
    given_variables,
    is_home_there,
    node_with_files,
    stored_shell,
)
from commands.inputs.surveying import survey_of
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import CommandError
from commands.port.remote_work import Json, WorkSite
from leoronic.shared.file_status import TICK_NS
from node.contents.manifest import NUMBER_MAX, BadManifest, Entry, Kind, read_files
from node.legacy.loading import load_manifest
from node.receipts.disk_looks import DiskLooks
from node.receipts.own_inputs import PathChange
from node.receipts.receipt import UNKNOWN, FileVersion, Stage, short_name
from node.receipts.receipt_store import line_of, store_at
from node.receipts.recording import Recorder, RunEnding, change_of, ending_of
from node.view.entries import short_hash
from node.workspace.snapshot import layers_of
from records.compat import NamedTuple
from records.encoding import string_field
from records.record import UNFINISHED, Record, State
from records.tickets import Ticket
from records.ways import removes_at_home

TOGETHER = 200  # tasks in one request
CLOCKS_NS = 60 * 10**9  # by which another machine's clock is assumed to lag at most

_adopted: set[str] = set()  # finished jobs, since this node has started


class OldTask(NamedTuple):
    """A task of such a map."""

    record: Record
    command: str  # with its placeholders
    values: Sequence[str]
    key: str  # see Ticket


def is_old(record: Record) -> bool:
    """Return whether a task is of a map that has no receipts."""
    needs = record.needs
    is_pool = needs.submitter is not None and needs.submitter.is_pool
    return bool(record.value and record.home) and not (needs.ticket or is_pool)


def as_stored(call: Call, record: Record) -> OldTask:
    """Describe a task whose line nobody has typed again."""
    first = call.core.queue.records.get(record.label.key) or record
    value = record.value
    command = record.needs.typed or record.command
    if command.endswith(" " + value) and not first.template:  # Format 6 has none.
        command = command[: -len(value) - 1]
    key = key_of_piece(record.needs.piece) if record.needs.piece else value
    return OldTask(record, first.template or command, values_of(record), key)


def basis_of(record: Record) -> str:
    """Return the basis that all tasks of one add get."""
    return f"{int(record.added * 1e9):016x}{short_name(record.label)[:8]}"


async def adopt_among(call: Call, keys: Container[str]) -> None:
    """Make the receipts of those among some tasks that have none."""
    queue = call.core.queue
    for label, members in list(queue.labels.items()):
        is_due = label not in _adopted and any(key in keys for key in members)
        is_due = is_due and members[0] in queue.records
        is_due = is_due and bool(string_field(queue.records.text(members[0]), "home"))
        first = queue.records[members[0]] if is_due else None
        if first is not None and is_old(first):
            newest = lookup.newest_tries(call, members)
            await adopt(call, (as_stored(call, r) for r in newest if is_old(r)))
            if is_home_there(call, first) and set(UNFINISHED).isdisjoint(
                newest.states()
            ):
                _adopted.add(label)
        await call.checkpoint()


async def adopt(call: Call, tasks: Iterable[OldTask]) -> None:
    """Make the receipts of some tasks, if their machine and directory are there."""
    for _, group in groupby(tasks, lambda task: (basis_of(task.record), task.command)):
        for some in iter(lambda: list(islice(group, TOGETHER)), []):  # noqa: B023
            call.progress("making receipts for the tasks of an earlier release")
            with suppress(CommandError):
                if is_home_there(call, some[0].record):
                    await _adopt(call, some)


async def _adopt(call: Call, tasks: Sequence[OldTask]) -> None:
    first = tasks[0].record
    recipe = recipe_of(first.needs) or Recipe(True, (), ())
    words = first.needs.workspace.recipe if first.needs.workspace else ()
    is_open = any(task.record.state in UNFINISHED for task in tasks)
    ends_s = (task.record.ended_at() for task in tasks)
    terms = ReceiptTerms(
        line=short_name(tasks[0].command),
        basis=basis_of(first),
        command=tasks[0].command,
        meaning=meaning_of(first.needs, recipe.no_send, recipe.sends),
        is_list=recipe.is_grouped or len(tasks[0].values) < 2,
        keys={str(row): task.key for row, task in enumerate(tasks)},
        logs=[word[len("log=") :] for word in words if word.startswith("log=")],
        ended_ns=NUMBER_MAX if is_open else int(max(ends_s) * 1e9),
    )
    request = InputRequest(
        directory=first.home.directory,
        commands=[task.record.needs.typed or task.record.command for task in tasks],
        rows=[task.values for task in tasks],
        sends=recipe.sends,
        no_send=recipe.no_send,
        variables=await given_variables(call, first),
        has_after=bool(first.needs.after),
        is_dry_run=True,
        shell=await stored_shell(call, first),
        receipts=terms,
    )
    proofs: dict[str, str] = {}
    layers: dict[str, Sequence[Entry]] = {}
    ends = []
    for record, _, _, key in tasks:
        sizes = {file.digest: file.size for file in record.needs.files}
        for digest, _ in layers_of(record.needs):
            if digest not in layers:
                layers[digest] = await _entries(call, digest, sizes[digest], "") or ()
                proofs.update((entry.path, entry.version) for entry in layers[digest])
        ticket = Ticket(terms.line, terms.basis)
        ends.append(await _end_of(call, record, str(ticket), key))
    fields = request, first.label, int(first.added * 1e9), proofs, ends
    await remote_work.run_on(call, node_with_files(call, first), write_receipts, fields)


async def _end_of(
    call: Call, record: Record, ticket: str, key: str
) -> tuple[RunEnding, dict[str, PathChange]] | None:
    """Describe what a task has left at home, if it has ended and that is known."""
    run_key = record.telling_run()
    if record.state not in (State.DONE, State.FAILED) or record.is_away or not run_key:
        return None
    run = record.runs[run_key]
    size, digest = record.result_manifest()
    entries = await _entries(call, digest, size, run.worker) if digest else ()
    if entries is None:
        return None
    is_here = run.detail.get("node") == record.owner.partition("@")[2]
    ended_ns = int(record.ended_at() * 1e9) + (TICK_NS if is_here else CLOCKS_NS)
    ending = ending_of(record, run_key)._replace(ticket=ticket, value=key)
    removes = removes_at_home(record.needs) and run.is_good
    return ending._replace(ended_ns=ended_ns, is_observed=False), {
        entry.path: change_of(entry)
        for entry in entries
        if removes or entry.kind is not Kind.REMOVED
    }


async def _entries(
    call: Call, digest: str, size: int, worker: str
) -> Sequence[Entry] | None:
    """Return the files of a manifest, or None if no node has it any more."""
    role = call.role
    with suppress(BadManifest, OSError):
        outline = await call.in_thread(role.store.contents.originals.outline, digest)
        if outline is not None:
            return await call.in_thread(read_files, outline)
        source = await role.files.find(digest, size, worker, not worker)
        if source is not None:
            manifest = await call.in_thread(load_manifest, source)
            return list(manifest.as_one().entries.values())
    return None


def write_receipts(site: WorkSite, fields: Json) -> Json:
    """A remote function: promise and complete the receipts for `adopt`."""
    given, job, added_ns, proofs, ends = fields
    request = InputRequest(*given)
    terms = ReceiptTerms(*request.receipts or ())
    tree = tree_of(site, request)
    store = store_at(site.receipts)
    disk, line = DiskLooks(tree.top, store), line_of(tree.top, terms.line)
    keys = [terms.key_of(*each) for each in enumerate(request.rows)]
    rows = [
        row
        for row, key in enumerate(keys)
        if not any(
            each.basis >= terms.basis and each.receipt.stage is not Stage.PROMISED
            for each in store.of_row(line, key)
        )
    ]
    if not rows:
        return
    request = request._replace(
        commands=[request.commands[row] for row in rows],
        rows=[request.rows[row] for row in rows],
        receipts=terms._replace(keys={str(n): keys[r] for n, r in enumerate(rows)}),
    )
    is_new = store.basis(terms.basis) is None
    plan = plan_for(site, tree, request, range(len(rows)))
    survey = request.shell and survey_of(site, tree, request, plan, plan.code())
    promiser = Promiser(site, tree, request, added_ns, is_past=True)
    promiser.promise(plan, survey or None, proofs, len(plan.parts))
    if is_new:
        values = [value for row in request.rows for value in row]
        store.note_fetched(terms.basis, tree.top, _fetched(site, disk, job, values))
    for ending, changes in filter(None, map(ends.__getitem__, rows)):
        recorder = Recorder(disk, site.contents, RunEnding(*ending))
        recorder.classify({path: _change(*each) for path, each in changes.items()})
        recorder.finish()
    store.sync()


def _change(version: Sequence[object] | None, *rest: bool) -> PathChange:
    return PathChange(FileVersion._make(version) if version else None, *rest)


def _fetched(
    site: WorkSite, disk: DiskLooks, job: str, values: Sequence[str]
) -> Iterator[tuple[str, FileVersion, None]]:
    """Yield the files that a job has fetched, except those that look like values."""

    def look_of(path: str) -> tuple[str, str]:
        return os.path.dirname(path), os.path.splitext(path)[1]

    like_values = {look_of(disk.place(v)) for v in values if v.startswith(("/", "../"))}
    latest: dict[str, Sequence[int]] = {}
    notes = f"{site.state}/views/fetched/{short_hash(ascii(job).encode())}"
    with suppress(OSError), open(notes) as file:
        for text in file:
            with suppress(ValueError):  # A crash may have cut it short.
                path, *stamp = json.loads(text)[:5]
                latest[path] = stamp
    for path, stamp in latest.items():
        now = disk.look(path)
        if look_of(path) not in like_values:
            yield path, now if now and [*now[: len(stamp)]] == stamp else UNKNOWN, None
