"""Finding the values whose files an earlier task of the same line has replaced.

While such a file is still that task's result, running the line on it would convert it
twice. That holds whatever else has changed, and also if the task has failed.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from typing import Iterable, Sequence

from commands.bash.placeholders import PlaceholderError, Template
from commands.following.lookup import values_of
from commands.following.task_list import TaskList
from commands.inputs.choosing import plain_paths
from commands.inputs.history import ABSENT, History
from commands.port import remote_work
from commands.port.call import Call
from commands.submit.values import Values
from node.contents.manifest import DIGEST, parents
from records.compat import NamedTuple
from records.record import NewTask, Record, State
from records.ways import removes_at_home


class Replacement(NamedTuple):
    """A file that a task was given, and has replaced or removed."""

    path: str
    version: str  # of its result
    task: int  # an index of the earlier tasks


class ReplacedValues:
    """Call `note` for each of the `earlier` tasks, and `look` before asking of rows."""

    def __init__(
        self, call: Call, earlier: TaskList, values: Values, history: History
    ) -> None:
        self._call = call
        self._earlier = earlier
        self._values = values
        self._history = history
        self._by_path: dict[str, list[Replacement]] = defaultdict(list)
        self._targets: dict[str, str] = {}  # by value: its path without links
        self._template: Template | None = None

    async def note(self, record: Record, index: int) -> None:
        """Take in an earlier task."""
        for path, version in (await self._replaced_by(record)).items():
            self._by_path[path].append(Replacement(path, version, index))

    async def _replaced_by(self, record: Record) -> dict[str, str]:
        workspace = record.needs.workspace
        if workspace is None or record.state not in (State.DONE, State.FAILED):
            return {}
        is_applied = removes_at_home(record.needs) and record.state is State.DONE
        removes = record.touched() or is_applied
        replaced = (await self._history.replaced(record)).items()
        return {path: new for path, new in replaced if removes or new != ABSENT}

    async def look(self, rows: Iterable[int]) -> None:
        """Ask the caller's machine where the values of some rows lead."""
        call = self._call
        if self._by_path:
            values = list({value for row in rows for value in self._values.rows[row]})
            targets = await remote_work.run_on(
                call, call.ghost, plain_paths, [call.cwd, values]
            )
            self._targets.update(each for each in targets.items() if each[0] != each[1])

    def has_replaced_any(self, rows: Iterable[int]) -> bool:
        """Return whether an earlier task has replaced a file that some rows name."""
        values = self._values.rows
        return bool(self._by_path) and any(self._at(values[row]) for row in rows)

    def paths_of(self, values: Iterable[str]) -> set[str]:
        """Return the paths that some values may name, as results list them."""
        paths: set[str] = set()
        cwd = self._call.cwd
        for value in filter(None, values):
            path = os.path.normpath(value)
            if path.startswith(("/", "..")):
                path = os.path.relpath(os.path.join(cwd, value), cwd)
            paths.update((path, self._targets.get(value, path)))
        return paths

    async def is_converter(self, record: Record, row: Sequence[str]) -> bool:
        """Return whether a task has replaced a value's file, or one in that folder."""
        named = self.paths_of(row)
        replaced = await self._replaced_by(record)
        return any(not named.isdisjoint([path, *parents(path)]) for path in replaced)

    async def current(
        self, task: NewTask | Record, row: Sequence[str]
    ) -> dict[str, Replacement]:
        """Return, by value, the results of this line that a new task would be given."""
        found = {}
        for value in row if self._by_path else ():
            for each in self._at([value]):
                if self._is_of_line(each, task) and await self._is_current(each):
                    found[value] = each
                    break
        return found

    async def undone(self, index: int, row: Sequence[str]) -> str:
        """Return a value's file that a task has replaced, and that is no result now."""
        for own in self._at(row) if self._by_path else ():
            if own.task == index and DIGEST.fullmatch(own.version):
                rivals = self._by_path[own.path]
                if not any([await self._is_current(each) for each in rivals]):
                    return own.path
        return ""

    def has_replaced_all(self, index: int) -> bool:
        """Return whether a task treats its values alike, unlike `cp A B`."""
        values = values_of(self._earlier[index])
        return all(index in (r.task for r in self._at([value])) for value in values)

    def _at(self, values: Iterable[str]) -> list[Replacement]:
        paths = sorted(self.paths_of(values))
        return [each for path in paths for each in self._by_path.get(path, ())]

    async def _is_current(self, replacement: Replacement) -> bool:
        """Return whether a file is a result, or is about to be."""
        path, version, index = replacement
        if self._earlier.keys[index] in self._call.core.deliveries.away:
            return True
        if await self._history.is_current(path, version):
            return True
        # It may have been delivered since the new tasks' inputs were read.
        return await self._history.is_on_disk(path, version)

    def _is_of_line(self, replacement: Replacement, task: NewTask | Record) -> bool:
        """Allow for another spelling, group or number of the value."""
        if self._earlier.line(replacement.task) == (task.command, task.value):
            return True
        record = self._earlier[replacement.task]
        values = self._values
        own = values_of(record)
        is_one_list = values.is_grouped or len(values.rows[0]) == 1
        if not (is_one_list and replacement.path in self.paths_of(own)):
            return False
        if self._template is None:
            self._template = Template(values.command, values.fields, ())
        try:
            both = {self._template.fill(1, own), record.needs.typed or record.command}
        except PlaceholderError:
            return False
        if "{#}" in values.command:
            both = {re.sub("[0-9]+", "", command) for command in both}
        return len(both) == 1 and self.has_replaced_all(replacement.task)
