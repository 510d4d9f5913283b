"""Making tasks of a command, its options and its values."""

from __future__ import annotations

import os
import re
from hashlib import sha256
from typing import Mapping, Sequence

from commands.adding import fields
from commands.adding.options import Options
from commands.bash import compilers, known_programs, syntax
from commands.bash.placeholders import Template
from commands.following import lookup
from commands.inputs import report
from commands.inputs.choosing import choose_in_batches
from commands.inputs.chosen_files import InputReading
from commands.inputs.input_request import ChosenInputs
from commands.inputs.recipe import FILES_MAX, Recipe
from commands.inputs.variables import check_unsent
from commands.port.call import Call
from commands.port.columns import cut
from commands.port.remote_work import RemoteGenerator
from commands.software.native_flags import PROCESSOR
from commands.software.survey import Survey
from commands.submit import machine_check
from commands.submit.preparing import PreparedCall, fill, prepare, template_of
from commands.submit.values import Values
from node.workspace.snapshot import OWN_PATHS_MAX
from records.compat import NamedTuple
from records.needs import (
    COMMAND_BYTES_MAX,
    PROFILE_NAMES,
    File,
    LargeData,
    Needs,
    Workspace,
)
from records.record import NewTask
from records.submitter import GIVEN_NAME, Submitter
from records.tickets import Ticket
from records.ways import asks_for_nodes_programs

TEMPLATE_CHARS_MAX = 1000  # of a map's command, as it is kept for display
WITHHELD_MAX = 20  # how many named but unsent paths a record lists


class BuiltTasks(NamedTuple):
    """The tasks of a call, and their chosen inputs."""

    tasks: list[NewTask]
    rows: Sequence[int]  # for each of them, and of the `rest`: its row of values
    chosen: ChosenInputs
    reply: ChosenInputs  # `chosen`, without the omitted files that views will supply
    summary: str  # tells the user what is sent
    rest: Builder | None = None  # makes the remaining tasks, and must be closed
    stdin_bytes: int = 0

    @property
    def is_portion(self) -> bool:
        """Whether the files have been chosen only for the first rows of a long map."""
        return len(self.chosen.indexes) < len(self.rows)


def label_for(call: Call, name: str) -> str:
    """Return the label for new tasks of a name.

    They join the latest job of that name if it is unfinished, or if this shell has not
    waited for it yet. Otherwise they start a new job.
    """
    queue = call.core.queue
    label = queue.last_under(name) if name else ""
    keys = queue.labels.get(label, ())
    unwaited = call.unwaited
    is_open = any(key in unwaited or lookup.is_open(call.core, key) for key in keys)
    return label if is_open else name


def name_prefix(command: str, home: str) -> str:
    """Return how the generated names of all maps of a command and directory begin."""
    commands = syntax.parse(command[:1000]).commands
    names = (next(known_programs.invocations(c.words))[0] for c in commands if c.words)
    words = (
        re.findall(r"[A-Za-z]\w*", known_programs.program_of(n), re.ASCII)
        for n in names
    )
    program = next((found[0][:16] for found in words if found), "map")
    return f"{program}-{sha256(os.fsencode(home + command)).hexdigest()[:3]}"


def new_name(call: Call, prefix: str) -> str:
    """Return an unused name for a map, such as convert-3f2a91."""
    queue = call.core.queue
    digits = 3
    while True:
        name = prefix + os.urandom(digits).hex()[:digits]
        if not queue.last_under(name) and name not in queue.names:
            return name
        digits += 1


class Builder:
    """Makes the tasks of a call, without a label, as their inputs are stored.

    Each task is the call's model with the command and the input files of one row, and
    with the submitter of its portion (choosing.py).
    """

    def __init__(
        self, call: Call, prepared: PreparedCall, reading: InputReading
    ) -> None:
        values, request, model, from_options = prepared
        self.totals = report.Totals()  # of the portions so far, if there are several
        self._call = call
        self._values = values
        self._reading = reading
        self._given = self._model = model
        self._rows = request.chosen_rows
        self._terms = prepared.terms
        self._recipe = Recipe(request.no_send, request.sends, (), values.is_grouped)
        self._from_options = from_options
        self._surveyed: Survey | None = None  # without its files and its time
        self._templates: list[Template] = []  # the second is for `Needs.typed`
        self._hides_views = False
        self._start = self._row = 0  # in `_rows`: the portion's first, and the next
        self._needs: list[Needs] = []  # for each of ChosenInputs.parts that is stored

    @property
    def remaining(self) -> int:
        """How many tasks have not been made yet."""
        return len(self._rows) - self._row

    @property
    def reply(self) -> ChosenInputs:
        """The files of the latest portion."""
        return self._reading.reply

    async def first_tasks(self, variables: Mapping[str, str]) -> list[NewTask]:
        """Check the commands of all rows, and return the tasks of the first batch."""
        await self._begin_portion()
        roots = () if self._recipe.no_send else self.reply.roots
        template = await template_of(self._call, self._values, roots)
        self._templates = [template]
        submitter = self._model.needs.submitter
        if submitter is not None and template.polls_files(variables):
            self._hides_views = True
        if submitter is not None and roots:
            self._templates.append(await template_of(self._call, self._values, ()))
        rows = self._values.rows
        is_whole = len(self.reply.indexes) == len(self._rows)
        is_whole &= len(self.reply.inputs) == len(self.reply.parts)
        if not (is_whole or template.is_sure_to_fit(rows, COMMAND_BYTES_MAX)):
            for row in self._rows:
                self._commands(row)
                await self._call.checkpoint()
        if roots and rows and not self._model.needs.results:
            await self._warn_if_redirected()
        return await self._ready_tasks()

    async def _begin_portion(self) -> None:
        if self._from_options is not None:
            await self._survey(self._from_options)
        await self._reading.begin()
        self._start = self._row
        self._needs = []

    async def _survey(self, from_options: Submitter) -> None:
        """Wait for the survey of the caller's software, and print its warnings."""
        survey = await self._reading.survey()
        needs = self._given.needs
        listed_us = survey.submitter.listed_us
        lasting = survey._replace(
            files=(), submitter=survey.submitter._replace(listed_us=0)
        )
        submitter = self._model.needs.submitter
        if submitter is None or lasting != self._surveyed:
            self._surveyed = lasting
            submitter = await self._settle(from_options, survey)
        needs = with_profile(needs, submitter._replace(listed_us=listed_us), survey)
        self._model = self._given._replace(needs=needs)

    async def _settle(self, from_options: Submitter, survey: Survey) -> Submitter:
        call = self._call
        needs = self._given.needs
        submitter = await machine_check.settle(call, needs, from_options, survey)
        for warning in survey.warnings:
            call.err(warning)
        return with_ties_of_build(call, self._values.command, needs, submitter, survey)

    def _commands(self, row: int) -> tuple[str, str]:
        """Return a row's command, and the same with its absolute paths as typed, or ''.

        A view or a direct run takes the latter, but a plain workspace needs the paths
        into the caller's directory redirected.
        """
        values = self._values.rows[row]
        command = typed = fill(self._templates[0], row + 1, values)
        texts = (self._values.command, *values) if self._templates[1:] else ()
        if any([root in text for text in texts for root in self.reply.roots]):
            typed = fill(self._templates[1], row + 1, values)
        return command, "" if typed == command else typed

    async def _warn_if_redirected(self) -> None:
        """Warn that --no-results drops what is written to a redirected path.

        An absolute path into the caller's directory leads to the task's workspace
        instead, even if the nodes share that disk.
        """
        as_typed = await template_of(self._call, self._values, ())
        if self._commands(0)[0] != fill(as_typed, 1, self._values.rows[0]):
            self._call.err(
                "with --no-results, anything written to a path inside this directory "
                "is dropped. To write to a disk that the nodes share, leave out any "
                "--no-copy, and add: --no-send"
            )

    async def more_tasks(self) -> list[NewTask]:
        """Wait for further inputs, and return the next tasks."""
        if self._row < self._start + len(self.reply.indexes):
            await self._reading.advance()
        else:
            await self._begin_portion()
        return await self._ready_tasks()

    async def _ready_tasks(self) -> list[NewTask]:
        reply = self.reply
        model = self._model.needs
        if self._hides_views and model.submitter is not None:
            # A view would hide what the line waits for.
            submitter = model.submitter._replace(serves_views=False)
            model = model._replace(submitter=submitter)
        if self._row == self._start and len(reply.indexes) < len(self._rows):
            ways = machine_check.ways_of(self._call.core, model)
            self.totals.add(report.as_seen(reply, ways))
        for index in range(len(self._needs), len(reply.inputs)):
            self._needs.append(with_inputs(model, self._recipe, reply, index))
            await self._call.checkpoint()
        tasks = []
        for place in range(self._row - self._start, len(reply.indexes)):
            if reply.indexes[place] >= len(self._needs):
                break
            tasks.append(self._task(self._needs[reply.indexes[place]], place))
            self._row += 1
            await self._call.checkpoint()
        return tasks

    def _task(self, needs: Needs, place: int) -> NewTask:
        """Make the task of a row, given its place in the portion."""
        row = self._rows[self._start + place]
        command, typed = self._commands(row)
        if typed:
            needs = needs._replace(typed=typed)
        if self._values.pieces:
            needs = _with_piece(needs, self._values.pieces[row])
        terms = self._terms
        if terms.line:
            ticket = Ticket(terms.line, terms.basis, terms.keys.get(str(row), ""))
            needs = needs._replace(ticket=str(ticket))
        value = self._values.shown(row)
        task = NewTask(command, needs, home=self._model.home, value=value)
        if row == self._rows[0] and self._values.fields is not None:
            task = task._replace(template=cut(self._values.command, TEMPLATE_CHARS_MAX))
        return task

    def close(self) -> None:
        """Stop reading inputs, and free what only the making of tasks has needed."""
        self._reading.close()
        self._values = self._values._replace(rows=())
        self._needs = []
        self._rows = ()
        self._row = 0


async def build(
    call: Call,
    options: Options,
    values: Values,
    choose: RemoteGenerator = choose_in_batches,
) -> BuiltTasks:
    """Read the inputs and make all tasks, without a label. Nothing is added yet.

    `choose` chooses and stores the input files, on the machine that has them.
    """
    return await build_prepared(call, await prepare(call, options, values), choose)


async def build_prepared(
    call: Call, prepared: PreparedCall, choose: RemoteGenerator = choose_in_batches
) -> BuiltTasks:
    """Like `build`, for the chosen rows of a request.

    If that `may_split`, it may return the first tasks while the reading goes on.
    """
    request = prepared.request
    reading = InputReading(call, call.ghost, request, choose)
    reading.copies_here = not prepared.model.needs.keeper
    builder = Builder(call, prepared, reading)
    rest = None
    try:
        exported = request.shell.variables if request.shell else {}
        tasks = await builder.first_tasks({**exported, **request.variables})
        read = reading.reply.variables_read
        await check_unsent(call, prepared.values.command, request, read)
        rest = builder if builder.remaining else None
    finally:
        if rest is None:
            builder.close()
    ways = machine_check.ways_of(call.core, tasks[0].needs) if tasks else {}
    reply = report.as_seen(reading.reply, ways, keeps_withheld=request.is_dry_run)
    size = sum(file.size for file in prepared.model.needs.files)
    text = report.summary(reply, size, "would send" if request.is_dry_run else "sends")
    return BuiltTasks(
        tasks=tasks,
        rows=request.chosen_rows,
        chosen=reading.reply,
        reply=reply,
        summary=text,
        rest=rest,
        stdin_bytes=size,
    )


def _with_piece(needs: Needs, piece: File) -> Needs:
    return needs._replace(
        files=(*needs.files, piece),
        workspace=(needs.workspace or Workspace())._replace(stdin=piece.digest),
        data=needs.data._replace(is_large=True),
    )


def with_ties_of_build(
    call: Call, command: str, needs: Needs, submitter: Submitter, survey: Survey
) -> Submitter:
    """Keep a build on the caller's machine if it uses a part that no view shows."""
    only_compiles = submitter.lacks_neighbours
    is_free = only_compiles and not (submitter.direct or survey.secrets)
    tie = "" if is_free else submitter.home_only
    if not tie and machine_check.can_take(machine_check.own_worker(call), needs):
        is_placed = needs.worker_conditions or asks_for_nodes_programs(needs, submitter)
        if only_compiles and compilers.writes_temporary_files(command, call.cwd):
            tie = "it writes temporary files"
        elif survey.is_for_processor and not is_placed:
            tie = PROCESSOR
    return submitter._replace(home_only=tie)


def with_profile(needs: Needs, submitter: Submitter, survey: Survey) -> Needs:
    """Return needs with a submitter, and with its variables and index as inputs."""
    others = [file for file in needs.files if file.name not in PROFILE_NAMES]
    return needs._replace(files=(*others, *survey.files), submitter=submitter)


def with_inputs(needs: Needs, recipe: Recipe, reply: ChosenInputs, index: int) -> Needs:
    """Return needs whose input files are replaced by those of one part of a reply."""
    workspace = needs.workspace or Workspace()
    shared = reply.shared
    part = reply.parts[index]
    stored = reply.inputs[index]
    named: tuple[str, ...] = ()
    if shared.wanted is not None and part.wanted is not None:
        named = tuple(dict.fromkeys([*shared.wanted, *part.wanted]))
    omitted = [*shared.omitted[:WITHHELD_MAX], *part.omitted]
    names = list(dict.fromkeys([*shared.named[:FILES_MAX], *part.named]))
    workspace = workspace._replace(
        layers=stored.layers,
        named=named,
        withheld=tuple(each.path for each in omitted if each.is_named)[:WITHHELD_MAX],
        recipe=recipe._replace(files=names).encode(),
    )
    files = [file for file in needs.files if file.digest == workspace.stdin][:1]
    files += [file for file in needs.files if file.name in (*PROFILE_NAMES, GIVEN_NAME)]
    divisible = (f.digest for f in stored.files if f.name in reply.copies.divisible)
    copies = reply.copies
    is_large = copies.is_large or bool(copies.in_place_bytes or needs.piece)
    data = LargeData(is_large, tuple(divisible), stored.unlisted_bytes)
    needs = needs._replace(
        files=(*stored.files, *files),
        workspace=workspace,
        data=data,
        disks=reply.disks,
        nearby=reply.nearby,
    )
    if not index or len(part.paths) + len(part.omitted) > OWN_PATHS_MAX:
        fields.check_needs(needs)  # for its message; the queue checks every task
    return needs
