"""Making tasks of a command, its options and its values."""

from __future__ import annotations

import os
import re
from functools import partial
from hashlib import sha256
from typing import Sequence

from commands.adding import fields
from commands.adding.options import Options
from commands.bash import compilers, known_programs, syntax
from commands.bash.placeholders import Fields, PlaceholderError, RowKind, Template
from commands.following import lookup
from commands.inputs import report
from commands.inputs.choosing import choose_in_batches
from commands.inputs.chosen_files import InputReading
from commands.inputs.copy_plan import Copying
from commands.inputs.input_request import ChosenInputs, InputRequest
from commands.inputs.recipe import FILES_MAX, Recipe
from commands.port.call import Call
from commands.port.columns import cut
from commands.port.errors import UsageError
from commands.port.remote_work import RemoteGenerator
from commands.port.wording import quoted
from commands.software.native_flags import PROCESSOR
from commands.software.survey import Shell, Survey
from commands.submit import machine_check, stdin
from commands.submit.values import Values, parse_aside
from commands.submit.variables import describe_shell, warn_of_unsent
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
from records.submitter import NODE, Submitter
from records.targets import OutsideTarget
from records.ways import asks_for_nodes_programs

TEMPLATE_CHARS_MAX = 1000  # of a map's command, as it is kept for display
WITHHELD_MAX = 20  # how many named but unsent paths a record lists


class BuiltTasks(NamedTuple):
    """The tasks of a call, one for each row of values, and their chosen inputs."""

    tasks: list[NewTask]
    chosen: ChosenInputs
    reply: ChosenInputs  # `chosen`, without the omitted files that views will supply
    summary: str  # tells the user what is sent
    shell: Shell | None
    rest: Builder | None = None  # makes the remaining tasks, and must be closed
    is_listed: bool = False  # whether the tasks know the whole directory
    stdin_bytes: int = 0

    @property
    def is_portion(self) -> bool:
        """Whether the files have been chosen only for the first rows of a long map."""
        rest = self.rest.remaining if self.rest else 0
        return len(self.chosen.indexes) < len(self.tasks) + rest


def home_of(call: Call, options: Options) -> str:
    """Return the node and the directory that results are delivered to."""
    call.path(".")  # Raises if the directory is gone.
    return f"{call.ghost or call.core.me.node_id}:{options.get('--home', call.cwd)}"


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

    Each task is `model` with the command and the input files of one row, and with the
    submitter of its portion (choosing.py). `from_options` is a part of that submitter.
    """

    def __init__(
        self,
        call: Call,
        values: Values,
        reading: InputReading,
        model: NewTask,
        recipe: Recipe,
        from_options: Submitter | None,
    ) -> None:
        self.totals = report.Totals()  # of the portions so far, if there are several
        self.is_listed = False  # whether the tasks know the whole directory
        self._call = call
        self._values = values
        self._reading = reading
        self._given = self._model = model
        self._recipe = recipe
        self._from_options = from_options
        self._surveyed: Survey | None = None  # without its files and its time
        self._templates: list[Template] = []  # the second is for `Needs.typed`
        self._hides_views = False
        self._start = self._row = 0  # the portion's first row, and the next for a task
        self._needs: list[Needs] = []  # for each of ChosenInputs.parts that is stored

    @property
    def remaining(self) -> int:
        """How many tasks have not been made yet."""
        return len(self._values.rows) - self._row

    @property
    def reply(self) -> ChosenInputs:
        """The files of the latest portion."""
        return self._reading.reply

    async def first_tasks(self, home: str) -> list[NewTask]:
        """Check the commands of all rows, and return the tasks of the first batch."""
        await self._begin_portion()
        roots = () if self._recipe.no_send else self.reply.roots
        template = await _template(self._call, self._values, roots)
        self._templates = [template]
        submitter = self._model.needs.submitter
        if submitter is not None and await self._waits_for_path(template, home):
            self._hides_views = True
        elif submitter is not None and submitter.serves_views and roots:
            self._templates.append(await _template(self._call, self._values, ()))
        rows = self._values.rows
        is_whole = len(self.reply.indexes) == len(rows)
        is_whole &= len(self.reply.inputs) == len(self.reply.parts)
        if not (is_whole or template.is_sure_to_fit(rows, COMMAND_BYTES_MAX)):
            for row in range(len(rows)):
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
        self.is_listed = survey.is_listed
        needs = with_profile(needs, submitter._replace(listed_us=listed_us), survey)
        self._model = self._given._replace(needs=needs)

    async def _settle(self, from_options: Submitter, survey: Survey) -> Submitter:
        call = self._call
        needs = self._given.needs
        submitter = await machine_check.settle(call, needs, from_options, survey)
        for warning in survey.warnings:
            call.err(warning)
        if survey.locked:
            call.err(
                f"{quoted(survey.locked)} is locked here, but a task may lock a copy, "
                "and would then not wait. To order tasks, use --after"
            )
        for name in survey.too_large:
            call.err(f"${name} is too large to be sent by itself. Add: --env {name}")
        return with_ties_of_build(call, self._values.command, needs, submitter, survey)

    def _commands(self, row: int) -> tuple[str, str]:
        """Return a row's command, and the same with its absolute paths as typed, or ''.

        A view can run the latter, but a plain workspace needs the paths into the
        caller's directory redirected.
        """
        values = self._values.rows[row]
        command = typed = _fill(self._templates[0], row + 1, values)
        texts = (self._values.command, *values) if self._templates[1:] else ()
        if any([root in text for text in texts for root in self.reply.roots]):
            typed = _fill(self._templates[1], row + 1, values)
        return command, "" if typed == command else typed

    async def _waits_for_path(self, template: Template, home: str) -> bool:
        """Return whether the line waits for a path in its directory, or in `home`."""
        if template.polls_directory or not home or home not in self._values.command:
            return template.polls_directory
        return (await _template(self._call, self._values, [home])).polls_directory

    async def _warn_if_redirected(self) -> None:
        """Warn that --no-results drops what is written to a redirected path.

        An absolute path into the caller's directory leads to the task's workspace
        instead, even if the nodes share that disk.
        """
        as_typed = await _template(self._call, self._values, ())
        if self._commands(0)[0] != _fill(as_typed, 1, self._values.rows[0]):
            self._call.err(
                "with --no-results, anything written to a path inside this directory "
                "is dropped. To write to a disk that the nodes share, add: --no-send"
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
            submitter = model.submitter._replace(serves_views=False, needs_view=False)
            model = model._replace(submitter=submitter)
        if self._row == self._start and len(reply.indexes) < len(self._values.rows):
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
        row = self._start + place
        command, typed = self._commands(row)
        if typed:
            needs = needs._replace(typed=typed)
        if self._values.pieces:
            needs = _with_piece(needs, self._values.pieces[row])
        if self.reply.targets:
            needs = _with_targets(needs, self.reply.targets[place])
        value = self._values.shown(row)
        task = NewTask(command, needs, home=self._model.home, value=value)
        if row == 0 and self._values.fields is not None:
            task = task._replace(template=cut(self._values.command, TEMPLATE_CHARS_MAX))
        return task

    def close(self) -> None:
        """Stop reading inputs, and free what only the making of tasks has needed."""
        self._reading.close()
        self._values = self._values._replace(rows=())
        self._needs = []
        self._row = 0


async def build(
    call: Call,
    options: Options,
    values: Values,
    wants_versions: bool = False,
    may_split: bool = False,
    choose: RemoteGenerator = choose_in_batches,
) -> BuiltTasks:
    """Read the inputs and make the tasks, without a label. Nothing is added yet.

    With `may_split`, it may return the first tasks while the reading goes on.
    `choose` chooses and stores the input files, on the machine that has them.
    """
    home = home_of(call, options)
    needs = await options.needs(call)
    variables = await options.variables(call)
    env = tuple(f"{name}={value}" for name, value in variables.items())
    workspace = Workspace(
        env=env, mirror="--mirror" in options, umask=call.caller.umask
    )
    fields.check_needs(needs._replace(workspace=workspace))
    fields.check_command(values.command)
    needs = needs._replace(start=await options.start_time(call))
    await _template(call, values, ())  # refuses a mistake before any file is read
    given = await _stdin(call, options, values.command)
    shell = await _shell(call, options, values.command, needs, variables)
    request = (await _input_request(call, options, values, needs))._replace(
        variables=variables,
        stdin=given.text,
        wants_versions=wants_versions,
        may_split=may_split,
        shell=shell,
    )
    workspace = workspace._replace(stdin=given.file.digest if given.file else "")
    needs = needs._replace(
        files=(given.file,) if given.file else (),
        workspace=workspace,
        merges_output=_merges_output(call, options),
    )
    reading = InputReading(call, call.ghost, request, choose)
    recipe = Recipe(request.no_send, request.sends, (), values.is_grouped)
    model = NewTask("", needs, home=home)
    own = None if shell is None else _submitter_from_options(call, options, needs)
    builder = Builder(call, values, reading, model, recipe, own)
    sent = {*variables, *(shell.variables if shell and shell.sends_variables else ())}
    rest = None
    try:
        tasks = await builder.first_tasks(_home_in(shell))
        await warn_of_unsent(call, values.command, sent, reading.reply.variables_read)
        rest = builder if builder.remaining else None
    finally:
        if rest is None:
            builder.close()
    ways = machine_check.ways_of(call.core, tasks[0].needs) if tasks else {}
    reply = report.as_seen(reading.reply, ways, keeps_withheld=request.is_dry_run)
    size = given.file.size if given.file else 0
    text = report.summary(reply, size, "would send" if request.is_dry_run else "sends")
    is_listed = builder.is_listed
    return BuiltTasks(tasks, reading.reply, reply, text, shell, rest, is_listed, size)


async def _shell(
    call: Call, options: Options, command: str, needs: Needs, variables: dict[str, str]
) -> Shell | None:
    """Describe the caller's shell, unless the tasks use the nodes as they are."""
    if "--staged" in options:
        return Shell()  # The pool's folder describes it.
    if options.uses_nodes_as_they_are:
        return None
    sends_variables = not machine_check.is_for_untrusted(needs)
    return await describe_shell(call, command, sends_variables, variables)


def _home_in(shell: Shell | None) -> str:
    return shell.variables.get("HOME", "").rstrip("/") if shell else ""


def _merges_output(call: Call, options: Options) -> bool:
    """Return whether the call prints the tasks' stdout and stderr into one file."""
    waits = options.verb in ("run", "map") and "--no-wait" not in options
    return waits and call.caller.has_one_output and "--everywhere" not in options


async def _input_request(
    call: Call, options: Options, values: Values, needs: Needs
) -> InputRequest:
    placeholders = values.fields or Fields()
    has_log = options.verb == "map" and call.caller.has_variables
    return InputRequest(
        directory=call.cwd,
        commands=[values.command],
        rows=values.rows,
        is_map=values.fields is not None,
        columns=placeholders.columns,
        names=placeholders.names,
        row_kind=placeholders.kind,
        other_values=[piece.name for piece in values.pieces[:1]],
        sends=options.all("--send"),
        no_send="--no-send" in options,
        has_after=bool(needs.after),
        is_dry_run="--dry-run" in options,
        staged=options.get("--staged"),
        can_mount=await machine_check.can_mount(call, call.ghost),
        umask=call.caller.umask,
        shell_pid=(await call.caller.variable("BASHPID") or "") if has_log else "",
        copying=_copying(options),
        trusts_views=_trusts_views(call, options, needs),
    )


def _trusts_views(call: Call, options: Options, needs: Needs) -> bool:
    """Return whether the task can count on a view for the files that it is not sent.

    A view needs the caller's machine. Only a `run` without conditions, resources or a
    start time is sure to start soon, while its caller is still there.
    """
    if options.verb != "run" or options.get("--programs") == NODE:
        return False
    is_plain = not (needs.conditions or needs.resources or needs.start)
    return is_plain and machine_check.has_full_view(call, needs)


def _copying(options: Options) -> Copying:
    """Return whether the call copies large inputs, or has them read in place."""
    if options.verb == "submit" or options.uses_nodes_as_they_are:
        if "--no-copy" in options:
            other = "--everywhere" if "--everywhere" in options else "--no-send"
            raise UsageError(f"--no-copy does not work with {other}. Give only one")
        return Copying.ALWAYS
    if "--no-copy" in options:
        return Copying.NEVER
    if options.verb == "add" or "--no-wait" in options or "--at" in options:
        return Copying.OR_REFUSE
    return Copying.SHARED_IF_THEY_FIT if options.verb == "map" else Copying.IF_THEY_FIT


def _submitter_from_options(call: Call, options: Options, needs: Needs) -> Submitter:
    """Return the part of the tasks' submitter that the options decide."""
    return Submitter(
        programs=options.get("--programs"),
        is_for_one_machine=machine_check.is_for_one_machine(call.core, needs),
        may_repeat=needs.retries > 0 or "--retries" not in options,
    )


async def _stdin(call: Call, options: Options, command: str) -> stdin.Stdin:
    if await stdin.is_wanted(call, options, command):
        if "--dry-run" not in options:
            return await stdin.store(call)
        call.err("standard input would be sent")
    return stdin.Stdin()


async def _template(call: Call, values: Values, roots: Sequence[str]) -> Template:
    parse = partial(Template, values.command, values.fields, roots)
    try:
        return await parse_aside(call, values.command, parse)
    except PlaceholderError as error:
        raise UsageError(str(error)) from None


def _fill(template: Template, number: int, row: Sequence[str]) -> str:
    try:
        command = template.fill(number, row)
        fields.check_command(command)
    except (PlaceholderError, UsageError) as error:
        place = f"value {number}, {quoted(' '.join(row))}: " if row else ""
        if template.fields.kind is RowKind.GROUP and isinstance(error, UsageError):
            raise UsageError(
                f"the command of task {number} is too long. Give a smaller --max-args"
            ) from None
        raise UsageError(f"{place}{error}") from None
    return command


def _with_piece(needs: Needs, piece: File) -> Needs:
    return needs._replace(
        files=(*needs.files, piece),
        workspace=(needs.workspace or Workspace())._replace(stdin=piece.digest),
        data=needs.data._replace(is_large=True),
    )


def _with_targets(needs: Needs, targets: Sequence[OutsideTarget]) -> Needs:
    """Leave them out if the record would be too large; a task runs without them."""
    fuller = needs._replace(targets=tuple(targets))
    try:
        fields.check_needs(fuller)
    except UsageError:
        return needs
    return fuller


def with_ties_of_build(
    call: Call, command: str, needs: Needs, submitter: Submitter, survey: Survey
) -> Submitter:
    """Keep a build on the caller's machine if it uses a part that no view shows."""
    only_compiles = submitter.lacks_neighbours
    tie = "" if only_compiles else submitter.server
    if not tie and machine_check.can_take(machine_check.own_worker(call), needs):
        is_placed = needs.worker_conditions or asks_for_nodes_programs(needs, submitter)
        if only_compiles and compilers.writes_temporary_files(command, call.cwd):
            tie = "the temporary files"
        elif survey.is_for_processor and not is_placed:
            tie = PROCESSOR
    return submitter._replace(server=tie)


def with_profile(needs: Needs, submitter: Submitter, survey: Survey) -> Needs:
    """Return needs with a submitter, and with its catalog and variables as inputs."""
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
        recipe=recipe._replace(files=names, logs=reply.logs).encode(),
    )
    files = [file for file in needs.files if file.digest == workspace.stdin][:1]
    files += [file for file in needs.files if file.name in PROFILE_NAMES]
    divisible = (f.digest for f in stored.files if f.name in reply.copies.divisible)
    is_large = reply.copies.is_large or needs.piece is not None
    data = LargeData(is_large, tuple(divisible), stored.unlisted_bytes)
    needs = needs._replace(
        files=(*stored.files, *files), workspace=workspace, data=data, disks=reply.disks
    )
    if needs.targets:  # It is a retry.
        results = reply.outside_results
        targets = (t._replace(is_result=t.path in results) for t in needs.targets)
        needs = needs._replace(targets=tuple(targets))
    if not index or len(part.paths) + len(part.omitted) > OWN_PATHS_MAX:
        fields.check_needs(needs)  # for its message; the queue checks every task
    return needs
