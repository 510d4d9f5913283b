"""leoronic_add_sweep: one seven-field task for each value."""

from __future__ import annotations

import re
from typing import Iterator

from commands.adding import fields
from commands.adding.option_help import lists_options
from commands.bash.placeholders import (
    SIMPLE,
    Fields,
    PlaceholderError,
    Template,
    ValuePlaceholder,
)
from commands.inputs import seven_field_files
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.seven_fields.batch import Draft, DraftBatch
from commands.submit import values
from node.workspace.copy_names import renames
from records.needs import File, Needs
from records.record import NewTask

# With --send, the value's file is called this plus its last part, both in FILES and in
# the command, where the node replaces it by a unique name. No other text of the command
# can contain it, because every {} there is a placeholder.
_SENT = "{}"
_ANY_NAME = "leoronic-0123456789ab"  # like a unique name, it needs no quotes


@lists_options("add_sweep", besides="add_task")
async def add_sweep(call: Call) -> None:
    """leoronic_add_sweep [--send] [OPTION...] MEMORY CORES STORAGE CONCURRENCY
    CONDITIONS FILES COMMAND [ID] [-- VALUE...]: add one task for each value.

    The fields and options are those of leoronic_add_task. COMMAND and ID may use
    the placeholders of leoronic_map: {} {.} {/} {//} {/.} {#}. A COMMAND without
    any gets {} appended. Without --, the values are the lines of standard input.
    Prints the ids and does not wait.

    OPTIONS
    """
    words = call.args
    has_values = "--" in words
    end = words.index("--") if has_values else len(words)
    options, task = fields.split_task("add_sweep", words[:end])
    needs = fields.parse_needs(tuple(task[:6]), options)
    command = task[6]
    fields.check_command(command)
    template = await call.parse_aside(command, lambda: _template(command))
    sends = any(option.spelling == "--send" for option, _ in options)
    sweep = _Sweep(template, needs, "".join(task[7:]), sends)
    found = words[end + 1 :] if has_values else (await values.from_stdin(call))[0]
    if len(found) > 1 and sweep.name and not SIMPLE.search(sweep.name):
        raise UsageError(
            f"every task would have the ID {sweep.name}. Put {{#}} or {{}} into it"
        )
    batch = DraftBatch(call, "value")

    def drafts() -> Iterator[Draft]:
        for number, value in enumerate(found, 1):
            try:
                yield sweep.draft(number, value)
            except (PlaceholderError, UsageError) as error:
                raise batch.located(number, error) from None

    await batch.add(drafts())


def _template(command: str) -> Template:
    try:
        return Template(command, Fields())
    except PlaceholderError as error:
        raise UsageError(str(error)) from None


class _Sweep:
    """A task with placeholders."""

    def __init__(
        self, template: Template, needs: Needs, name: str, sends: bool
    ) -> None:
        self._template = template
        self._needs = needs
        self._sends = sends
        self.name = name

    def draft(self, number: int, value: str) -> Draft:
        """Return the task for one value."""
        name = fields.checked_name("ID", self._fill_name(number, value))
        if not self._sends:
            command = self._template.fill(number, [value])
            return Draft(number, NewTask(command, self._needs, name))
        paths = [file.name for file in self._needs.files]
        if self._needs.keep_names:
            names = paths = list(dict.fromkeys([*paths, value]))
            command = self._template.fill(
                number, [value], seven_field_files.place_of(value)
            )
        else:
            copy = _SENT + value.rpartition("/")[2]
            names = [*paths, copy]
            paths = [*paths, value]
            command = self._fill_with_copy(number, value, copy)
        needs = self._needs._replace(files=tuple(File(n, "", 0, 0) for n in names))
        return Draft(number, NewTask(command, needs, name), paths)

    def _fill_with_copy(self, number: int, value: str, copy: str) -> str:
        """Leave the copy's name unquoted, for the node to find and replace."""
        pieces = self._template.fill(number, [value], _ANY_NAME).split(_ANY_NAME)
        others = [file.name for file in self._needs.files]
        command = copy.join(pieces)
        replaced = renames(command, [*others, copy], lambda _: _ANY_NAME)[0]
        if replaced != renames(_ANY_NAME.join(pieces), others, lambda _: _ANY_NAME)[0]:
            raise UsageError(
                "the file's name cannot be told apart from the rest of COMMAND. "
                "Rename the file, or add --keep-names"
            )
        return command

    def _fill_name(self, number: int, value: str) -> str:
        def part(found: re.Match[str]) -> str:
            return Fields().texts(ValuePlaceholder(found[1]), number, [value])[0]

        return SIMPLE.sub(part, self.name)
