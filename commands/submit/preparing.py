"""Reading what a call's options and its shell say about all of its tasks."""

from __future__ import annotations

import re
from functools import partial
from itertools import chain
from typing import Sequence

from commands.adding import fields
from commands.adding.options import Options
from commands.bash.placeholders import Fields, PlaceholderError, RowKind, Template
from commands.inputs.copy_plan import Copying
from commands.inputs.input_request import InputRequest, ReceiptTerms
from commands.inputs.receipt_terms import terms_of
from commands.inputs.variables import describe_shell
from commands.port.call import Call
from commands.port.errors import UsageError, invalid_argument
from commands.port.wording import quoted
from commands.software.survey import Shell
from commands.submit import earlier_steps, machine_check, stdin
from commands.submit.values import Row, Values
from leoronic.shared.task_options import PROGRAMS_VARIABLE, PROGRAMS_WORDS
from records.compat import NamedTuple
from records.needs import Needs, Workspace
from records.record import NewTask
from records.submitter import (
    ANY,
    IF_ASKED,
    KEEP,
    MINE,
    NODE,
    REMOVE,
    SIDE_BY_SIDE,
    USUAL,
    Submitter,
)

_DESCRIPTOR = re.compile(r"/dev/fd/([1-9][0-9])\b")


class PreparedCall(NamedTuple):
    """All that is known about the tasks of a call before their files are chosen."""

    values: Values
    request: InputRequest
    model: NewTask  # without a command, a submitter and the chosen files
    from_options: Submitter | None  # the part of the submitter that the options decide

    @property
    def terms(self) -> ReceiptTerms:
        """Those of its request, if its tasks get receipts."""
        return self.request.receipts or ReceiptTerms()

    def with_rows(self, rows: Sequence[Row]) -> PreparedCall:
        """Return a map with these values, whose tasks get receipts."""
        values = self.values._replace(rows=rows)
        request = self.request._replace(rows=rows)
        needs = self.model.needs._replace(submitter=self.from_options)
        terms = terms_of(request, needs, values.pieces)._replace(sources=values.sources)
        request = request._replace(receipts=terms)
        return self._replace(values=values, request=request)


def home_of(call: Call, options: Options) -> str:
    """Return the node and the directory that results are delivered to."""
    call.path(".")  # Raises if the directory is gone.
    return f"{call.ghost or call.core.me.node_id}:{options.get('--home', call.cwd)}"


async def prepare(call: Call, options: Options, values: Values) -> PreparedCall:
    """Check a call, and store its standard input. No other file is read."""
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
    await template_of(call, values, ())  # refuses a mistake
    _check_descriptors(values)
    if options.verb == "run" and not options.uses_nodes_as_they_are:
        # It ends with its caller, so spare copies would be of no use.
        needs = needs._replace(keeper=call.ghost or call.core.me.node_id)
    given = await _stdin(call, options, values.command, needs)
    programs = await _programs(call, options)
    shell = await _shell(call, options, values.command, needs)
    takes_files = shell is not None and "--no-send" not in options
    parents = await earlier_steps.parents(call, needs, home if takes_files else "")
    earlier = call.core.chains.ancestry(parents)
    request = (await _input_request(call, options, values))._replace(
        has_after=bool(parents),
        chain_began_ns=earlier.began_ns,
        variables=variables,
        stdin=given.text,
        shell=shell,
        trusts_views=programs != NODE and _trusts_views(call, options, needs),
        lists_on_use=programs in (USUAL, MINE) and _lists_on_use(call, options, needs),
    )
    workspace = workspace._replace(stdin=given.file.digest if given.file else "")
    needs = needs._replace(
        files=(given.file,) if given.file else (),
        workspace=workspace,
        merges_output=_merges_output(call, options),
        lacks_input=stdin.is_withheld(call, options, values.command, given),
    )
    own = None
    if shell is not None:
        own = _submitter_from_options(call, options, needs, programs)._replace(
            direct_seen=earlier.direct_seen,
            follows_delivery=bool(needs.after) and not parents,
        )
    return PreparedCall(values, request, NewTask("", needs, home=home), own)


def _check_descriptors(values: Values) -> None:
    """Refuse the paths that the caller's bash has put in place of <(...) or >(...)."""
    text = " ".join([values.command, *chain.from_iterable(values.rows[:1])])
    if any(not re.search(n + "[<>]", text) for n in _DESCRIPTOR.findall(text)):
        raise UsageError(
            "<(...) runs in this shell, and is not sent. Put the whole line in quotes"
        )


async def _shell(
    call: Call, options: Options, command: str, needs: Needs
) -> Shell | None:
    """Describe the caller's shell, unless the tasks use the nodes as they are."""
    if "--staged" in options:
        return Shell()  # The pool's folder describes it.
    if options.uses_nodes_as_they_are:
        return None
    sends_variables = not machine_check.is_for_untrusted(needs)
    return await describe_shell(call, command, sends_variables)


def _merges_output(call: Call, options: Options) -> bool:
    """Return whether the call prints the tasks' stdout and stderr into one file."""
    waits = options.verb in ("run", "map") and "--no-wait" not in options
    return waits and call.caller.has_one_output and "--everywhere" not in options


async def _input_request(call: Call, options: Options, values: Values) -> InputRequest:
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
        is_dry_run="--dry-run" in options,
        staged=options.get("--staged"),
        can_mount=await machine_check.can_mount(call, call.ghost),
        umask=call.caller.umask,
        shell_pid=(await call.caller.variable("BASHPID") or "") if has_log else "",
        copying=_copying(options),
    )


def _trusts_views(call: Call, options: Options, needs: Needs) -> bool:
    """Return whether the task can count on a view for the files that it is not sent.

    A view needs the caller's machine. Only a `run` without conditions, resources or a
    start time is sure to start soon, while its caller is still there.
    """
    if options.verb != "run" or "--direct" in options:
        return False
    is_plain = not (needs.conditions or needs.resources or needs.start)
    return is_plain and machine_check.has_full_view(call, needs)


def _lists_on_use(call: Call, options: Options, needs: Needs) -> bool:
    """Return whether the user stays, and no machine would need dummies of the files."""
    may_leave = any(each in options for each in ("--no-wait", "--at", "--notify"))
    if options.verb not in ("run", "map") or may_leave or "--direct" in options:
        return False
    return not needs.conditions and machine_check.has_only_full_views(call)


def _copying(options: Options) -> Copying:
    """Return whether the call copies large inputs, or has them read in place."""
    if options.verb == "submit" or options.uses_nodes_as_they_are:
        if "--no-copy" in options:
            other = "--everywhere" if "--everywhere" in options else "--no-send"
            raise UsageError(f"--no-copy does not work with {other}. Give only one")
        return Copying.ALWAYS
    if "--no-copy" in options or "--direct" in options:
        return Copying.NEVER
    if options.verb == "add" or "--no-wait" in options or "--at" in options:
        return Copying.OR_REFUSE
    if options.verb != "map":
        return Copying.IF_THEY_FIT
    # Its user may leave, or its tasks could not take a new version (renewing.py).
    keeps_versions = any(each in options for each in ("--notify", "--after", "--halt"))
    return Copying.SHARED_IF_THEY_FIT if keeps_versions else Copying.SHARED_AND_FEW


async def _programs(call: Call, options: Options) -> str:
    """Return whose programs the tasks use, as Submitter.programs says it."""
    word = options.get("--programs")
    if "--direct" in options:
        return MINE
    if not word and call.caller.has_variables:
        word = await call.caller.variable(PROGRAMS_VARIABLE) or ""
        if word not in ("", *PROGRAMS_WORDS):
            remedy = f"Write {', '.join(PROGRAMS_WORDS)} or nothing"
            raise invalid_argument(PROGRAMS_VARIABLE, word, remedy)
    # A pool's conditions are its own, so only --on shows that the user has chosen.
    is_placed_pool = options.verb == "submit" and "--on" in options
    if word == "any" or (not word and is_placed_pool):
        return ANY
    return word or USUAL


def _submitter_from_options(
    call: Call, options: Options, needs: Needs, programs: str
) -> Submitter:
    """Return the part of the tasks' submitter that the options decide."""
    has_files = "--no-send" not in options or "--staged" in options
    usual = REMOVE if has_files else IF_ASKED
    return Submitter(
        programs=programs,
        is_for_one_machine=machine_check.is_for_one_machine(call.core, needs),
        may_repeat=needs.retries > 0 or "--retries" not in options,
        direct=SIDE_BY_SIDE if "--direct" in options else "",
        removals=KEEP if "--no-remove" in options else usual,
    )


async def _stdin(
    call: Call, options: Options, command: str, needs: Needs
) -> stdin.Stdin:
    if await stdin.is_wanted(call, options, command):
        if "--dry-run" not in options:
            return await stdin.store(call, call.ghost if needs.keeper else "")
        call.err("standard input would be sent")
    return stdin.Stdin()


async def template_of(call: Call, values: Values, roots: Sequence[str]) -> Template:
    """Parse a command, in which paths into `roots` are to lead to the workspace."""
    parse = partial(Template, values.command, values.fields, roots)
    try:
        return await call.parse_aside(values.command, parse)
    except PlaceholderError as error:
        raise UsageError(str(error)) from None


def fill(template: Template, number: int, row: Sequence[str]) -> str:
    """Return the command of a row, or refuse it."""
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
