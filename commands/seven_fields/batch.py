"""The seven-field tasks of one call, from their drafts to the queue.

All that can be refused without reading a file is refused first, so a mistake in the
last line of a list costs no copying.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Iterable, Mapping, Sequence

from commands.adding import enqueue, fields
from commands.following import reasons
from commands.inputs import seven_field_files
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import UsageError
from records.compat import NamedTuple
from records.needs import NEEDS_BYTES_MAX, File, Needs, encode_needs
from records.record import UNFINISHED, NewTask

if TYPE_CHECKING:
    from commands.seven_fields.command_reading import Reading

LOOKED_UP_MAX = 200  # programs of all unfinished tasks; every node keeps reporting them
WARNINGS_MAX = 10  # for one call; a list tends to repeat its mistake in every line
MANY = (
    f"the queue calls over {LOOKED_UP_MAX} different programs, so tasks with further "
    "ones may start on a machine that lacks them. To prevent that, add the condition "
    "worker:has_command"
)


class Draft(NamedTuple):
    """A task as it was written: its FILES are not read, and its ids not resolved."""

    number: int  # of its line or value
    task: NewTask
    paths: Sequence[str] = ()  # where its FILES are read, if not under their names

    @property
    def sources(self) -> Sequence[str]:
        """The path of each of its FILES."""
        return self.paths or [file.name for file in self.task.needs.files]


class DraftBatch:
    """`unit` is what the numbers of drafts count, such as 'line'; '' for one task."""

    def __init__(self, call: Call, unit: str = "") -> None:
        self._call = call
        self._unit = unit
        self._keys: dict[str, str] = {}  # of the ids that these tasks have
        self._warnings: set[str] = set()
        self._checked: Needs | None = None  # the latest that needed no completing
        self._programs: set[str] = set()  # that these tasks prefer to find
        # The latest needs that got programs: before that, and after.
        self._preferring: tuple[Needs, Needs] | None = None

    def warn(self, message: str) -> None:
        """Print a warning, unless it has been printed or there were too many."""
        if message in self._warnings or len(self._warnings) > WARNINGS_MAX:
            return
        self._warnings.add(message)
        is_shown = len(self._warnings) <= WARNINGS_MAX
        self._call.err(message if is_shown else "further warnings are not shown")

    def located(self, number: int, error: Exception | str) -> UsageError:
        """Return an error that says which line or value it is about."""
        place = f"{self._unit} {number}: " if self._unit else ""
        return UsageError(f"{place}{error}")

    async def add(self, source: Iterable[Draft]) -> None:
        """Add the tasks, all or none, and print their ids."""
        # A node that never adds a task does without the parser for bash.
        from commands.seven_fields.command_reading import read_command

        drafts = []
        for draft in source:
            drafts.append(draft)
            fields.check_count(len(drafts), "the list")
            try:
                self._check(draft.task)
            except UsageError as error:
                raise self.located(draft.number, error) from None
            await self._call.checkpoint()
        await self._refuse_forgotten_quotes(drafts)
        stored = await self._store_files(drafts)
        tasks = []
        drafts.reverse()
        while drafts:  # Each draft is freed as its task is made.
            draft = drafts.pop()
            try:
                task = self._complete(draft, stored)
            except UsageError as error:
                raise self.located(draft.number, error) from None
            read = partial(read_command, task.command)
            reading = await self._call.parse_aside(task.command, read)
            if reading.warning:
                self.warn(str(self.located(draft.number, reading.warning)))
            tasks.append(self._with_programs(task, reading))
            await self._call.checkpoint()
        added = await enqueue.add_and_print_ids(self._call, tasks)
        caller = self._call.caller
        if added and caller.is_terminal(1) and caller.is_terminal(2):
            whose = "the last one's" if added[1:] else "its"
            command = f"leoronic_get_output --follow {added[-1].shown}"
            self._call.err(f"to see {whose} output, type: {command}")

    def _with_programs(self, task: NewTask, reading: Reading) -> NewTask:
        """Make a task prefer the nodes that have its programs."""
        programs = seven_field_files.without_files(reading.programs, task.needs)
        if not programs or not self._may_look_up(programs):
            return task
        before, needs = self._preferring or (None, task.needs)
        if before is not task.needs or needs.programs != programs:
            is_nested = self._call.caller.is_task
            needs = task.needs._replace(programs=programs, is_nested=is_nested)
            if len(encode_needs(needs)) > NEEDS_BYTES_MAX:
                return task
            self._preferring = task.needs, needs
        return task._replace(needs=needs)

    def _may_look_up(self, programs: Sequence[str]) -> bool:
        known = self._call.core.scheduler.requirements
        new = [p for p in programs if p not in self._programs and p not in known]
        if new and len(known) + len(self._programs) + len(new) > LOOKED_UP_MAX:
            if len(self._call.core.scheduler.workers) > 1 and self._call.is_news(MANY):
                self.warn(MANY)
            return False
        self._programs.update(new)
        return True

    def _check(self, task: NewTask) -> None:
        fields.check_command(task.command)
        if task.needs.files:
            plain = task.needs._replace(conditions=())  # They still hold ids.
            fields.check_needs(seven_field_files.with_longest_files(plain))

    async def _refuse_forgotten_quotes(self, drafts: list[Draft]) -> None:
        """Catch `python3 train.py` without quotes, which makes train.py the ID."""
        call = self._call
        suspects = {
            call.path(draft.task.name): draft
            for draft in drafts
            if draft.task.name and call.cwd and len(draft.task.command.split()) == 1
            if draft.task.name not in call.core.queue.names
        }
        if not suspects:
            return
        paths = list(suspects)
        for path in await remote_work.run_on(
            call, call.ghost, seven_field_files.existing_files, paths
        ):
            number, task, _ = suspects[path]
            error = UsageError(
                f"ID cannot be {task.name}, which is a file here. "
                f"Quote all of COMMANDS: '{task.command} {task.name}'"
            )
            raise self.located(number, error)

    async def _store_files(self, drafts: list[Draft]) -> dict[str, File]:
        with_files = [draft for draft in drafts if draft.task.needs.files]
        paths = (path for draft in with_files for path in draft.sources)
        try:
            return await seven_field_files.store(self._call, paths)
        except seven_field_files.BadFile as error:
            number = next(d.number for d in with_files if error.path in d.sources)
            raise self.located(number, error) from None

    def _complete(self, draft: Draft, stored: Mapping[str, File]) -> NewTask:
        task = draft.task
        if task.needs is not self._checked:  # Most lines of a list share theirs.
            task = self._with_complete_needs(draft, stored)
        if task.name:
            self._claim_id(task)
        return task

    def _with_complete_needs(self, draft: Draft, stored: Mapping[str, File]) -> NewTask:
        task = draft.task
        needs = draft.task.needs
        if needs.conditions:
            core = self._call.core
            keys = self._keys
            resolved = (
                enqueue.resolve_condition(core, c, keys) for c in needs.conditions
            )
            needs = needs._replace(conditions=tuple(filter(None, resolved)))
        if needs.files:
            needs = seven_field_files.with_files(
                needs, [stored[path] for path in draft.sources]
            )
            for warning in seven_field_files.renaming_warnings(task):
                self.warn(warning)
        fields.check_needs(needs)
        if needs != task.needs:
            return task._replace(needs=needs)
        if not needs.files and not any(map(enqueue.names_a_task, needs.conditions)):
            self._checked = task.needs
        return task

    def _claim_id(self, task: NewTask) -> None:
        """Refuse an id of another task; say so if this very task has already run."""
        queue = self._call.core.queue
        key = queue.named_key(task)
        owners = queue.names.get(task.name) or [self._keys.get(task.name, key)]
        if key not in owners:
            raise UsageError(
                f"the ID {task.name} belongs to another task. Choose a different one"
            )
        self._keys[task.name] = key
        record = queue.records.get(key)
        if record is not None and record.state not in UNFINISHED:
            advice = f"To repeat it: leoronic_retry {record.shown}"
            self._call.err(f"{reasons.ending(record)}. {advice}")
