"""Whether the earlier tasks of a map had the inputs that its rows have now.

The job's own results do not count as changed inputs, although by now they are here and
the command may name them. That holds after an edit too, unless a task has replaced a
file that it was given. Nor does the map's own log count.
"""

from __future__ import annotations

import os
from collections import defaultdict, deque
from hashlib import sha256
from typing import Collection, Container, Iterable, Iterator, Mapping, Sequence

from commands.following.task_list import TaskList
from commands.inputs.directory_listing import changed_since_fetched
from commands.inputs.history import ABSENT, History
from commands.inputs.input_request import ChosenInputs
from commands.inputs.recipe import logs_in
from commands.port import remote_work
from commands.port.call import Call
from commands.submit.missing_results import absent_among, results_of
from commands.submit.outside_changes import OutsideChanges
from commands.submit.preparing import PreparedCall, fill, template_of
from commands.submit.replaced_values import ReplacedValues
from commands.submit.values import Values
from leoronic.shared.task_options import OUTCOME, TASK_OPTIONS
from node.contents.spelling import without_backup_ending
from records.digests import is_in_place, unsalted
from records.needs import LargeData, Needs, StartTime, Workspace
from records.record import UNFINISHED, Record, State
from records.submitter import USUAL, Submitter
from records.ways import Way, has_whole_tree, way_of

READ_TOGETHER = 200  # tasks, whose results are read in one step
MANY_VERSIONS = 8  # of one result, as of a list to which every task appends

_OUTCOME_FIELDS = [o.field for o in TASK_OPTIONS if o.field and o.effect is OUTCOME]
_NO_WORKSPACE = Workspace()


def in_groups(items: Sequence[int]) -> Iterator[Sequence[int]]:
    """Divide rows or tasks into the groups that are read together."""
    for start in range(0, len(items), READ_TOGETHER):
        yield items[start : start + READ_TOGETHER]


def _hash_of(command: str, value: str) -> bytes:
    return sha256(f"{command}\0{value}".encode("utf-8", "surrogatepass")).digest()[:16]


async def match_lines(
    call: Call, earlier: TaskList, prepared: PreparedCall, roots: Sequence[str]
) -> list[int | None]:
    """Return for each row the first unmatched task with its command and value."""
    first: dict[bytes, int] = {}
    others: dict[bytes, deque[int]] = defaultdict(deque)
    for index in range(len(earlier)):
        line = _hash_of(*earlier.line(index))
        if first.setdefault(line, index) != index:
            others[line].append(index)
        await call.checkpoint()
    values = prepared.values
    template = await template_of(
        call, values, () if prepared.request.no_send else roots
    )
    matches: list[int | None] = []
    for row, words in enumerate(values.rows):
        line = _hash_of(fill(template, row + 1, words), values.shown(row))
        if line in first:
            matches.append(first.pop(line))
        else:
            matches.append(others[line].popleft() if others.get(line) else None)
        await call.checkpoint()
    return matches


class InputComparison:
    """Compares the inputs of earlier tasks with those of a new map's rows.

    Files must be given to `use` before the tasks that may have written them are noted.
    Until `look`, no change outside the directory is known.
    """

    _reply: ChosenInputs

    def __init__(self, call: Call, earlier: TaskList, values: Values) -> None:
        self.earlier = earlier
        self.labels = [""] * len(earlier)  # of the tasks that have been noted
        self._call = call
        self._rows = values.rows
        self._sources = set(values.sources)
        self._values: set[str] | None = None  # as paths, once they are needed
        self._is_stored = False  # whether the reply's files were read
        self._indexes: Mapping[int, int] = {}  # by row: its part of the reply
        self.is_final = bytearray(len(earlier))  # It was noted after its delivery.
        self._produced: dict[str, list[str]] = {}  # versions, by path
        # The paths with MANY_VERSIONS: whether each is as expected, and those that have
        # been assumed to be, since not all tasks were noted.
        self._is_expected_of_many: dict[str, bool] = {}
        self._assumed: set[str] = set()
        self._results: set[str] = set()  # of the tasks that match rows
        self._made: set[str] = set()  # those of them that their first tries created
        self._fetched: dict[str, set[str]] = {}  # by job: files that have changed since
        self._logs: set[str] = set()  # of this map, and of the earlier ones
        self._is_unnamed: dict[str, bool] = {}  # by log
        self._appenders: dict[str, str] = {}  # by path: a command that has extended it
        self._common_logs: set[str] = set()  # Several commands have appended to these.
        self.history = History(call, call.ghost)
        self.outside = OutsideChanges(call, values.rows)
        self.replaced = ReplacedValues(call, earlier, values, self.history)

    def use(self, reply: ChosenInputs, rows: Sequence[int], is_stored: bool) -> None:
        """Take the files of some rows, in place of the previous ones."""
        self.history.use(reply, bool(self._indexes) and not is_stored)
        self._reply = reply
        self._is_stored = is_stored
        self._indexes = dict(zip(rows, reply.indexes))
        self._logs.update(reply.logs)
        self._is_unnamed = {}
        self._is_expected_of_many = {}

    async def note(
        self, indexes: Sequence[int], matched: Container[int]
    ) -> list[tuple[Record, list[str]]]:
        """Take in a group of tasks; return each with the files that it has left."""
        records = await self.read(indexes)
        noted = []
        for index, record in zip(indexes, records):
            is_away = record.key in self._call.core.deliveries.away
            self.is_final[index] = not (is_away or record.state in UNFINISHED)
            self.labels[index] = record.label
            self._logs.update(logs_in(record.needs))
            first = self._call.core.queue.records.get(record.root) or record
            self.outside.note(record, first)
            await self.replaced.note(record, index)
            for path, version in (await self.history.results(record) or {}).items():
                self._produced.setdefault(path, []).append(version)
            for path in self.history.extended(record):
                if self._appenders.setdefault(path, record.command) != record.command:
                    self._common_logs.add(path)
            left = await results_of(self.history, record)
            # To these tasks an older one's result is an input: `test -e out || ...`.
            self._results.update(left if index in matched else ())
            for each in (first, record) if index in matched else ():
                self._made.update(await self.history.created(each))
            noted.append((record, left))
            await self._call.checkpoint()
        return noted

    async def read(self, indexes: Iterable[int]) -> list[Record]:
        """Return a group of tasks, and have their results at hand."""
        records = [self.earlier[index] for index in indexes]
        self.history.forget_results()
        await self.history.load_results(records)
        return records

    async def note_rest(self, matches: Sequence[int | None]) -> None:
        """Take in the tasks that have not been noted, or have started since."""
        matched = {index for index in matches if index is not None}
        indexes = [
            index
            for index, label in enumerate(self.labels)
            if not self.is_final[index]
            if not label or self.earlier.head(index)[2] is not State.WAITING
        ]
        for group in in_groups(indexes):
            await self.note(group, matched)

    async def look(self) -> None:
        """Once all tasks are noted, ask the caller's machine what has changed."""
        call = self._call
        jobs = sorted(set(self.labels))
        changed = await remote_work.run_on(
            call, call.ghost, changed_since_fetched, jobs
        )
        logs = set(filter(self._is_mere_log, self._logs))
        await self.outside.look([p for p in self._produced if p[0] == "/"], logs)
        self._fetched = {
            job: {p for p in changed[job] if not (p in logs or self._is_result(p))}
            for job in jobs
        }

    def _is_result(self, full: str) -> bool:
        tops = (root.rstrip("/") + "/" for root in self._reply.roots)
        inside = [full[len(top) :] for top in tops if full.startswith(top)]
        paths = (without_backup_ending(path) for path in (full, *inside))
        is_delivered = any(path in self._produced for path in paths)
        return is_delivered or full in self.outside.created

    def _is_mere_log(self, full: str) -> bool:
        """Return whether a file gets a map's output, and the line does not name it."""
        if full in self._logs and full not in self._is_unnamed:
            reply = self._reply
            named = (
                path for part in (reply.shared, *reply.parts) for path in part.named
            )
            is_named = any(f"{root}/{p}" == full for p in named for root in reply.roots)
            self._is_unnamed[full] = not (is_named or self.outside.is_spelled(full))
        return self._is_unnamed.get(full, False)

    def may_differ_outside(self, index: int, row: int) -> bool:
        """Return False if `look` has found nothing that concerns a row and its task."""
        return bool(self._fetched[self.labels[index]]) or self.outside.concerns(row)

    async def without_conversions(
        self, jobs: Collection[str], matches: Sequence[int | None]
    ) -> set[str]:
        """Return those of some jobs that match rows, but replaced no value's file."""
        has_converted: dict[str, bool] = {}
        for row, index in enumerate(matches if jobs else ()):
            record = None if index is None else self.earlier[index]
            if record and record.label in jobs and not has_converted.get(record.label):
                has_converted[record.label] = bool(
                    await self.replaced.is_converter(record, self._rows[row])
                    or self.rewritten_outside(record, row)
                )
            await self._call.checkpoint()
        return {job for job, has in has_converted.items() if not has}

    def rewritten_outside(self, record: Record, row: int) -> str:
        """Return a value's file outside the directory that its task has rewritten."""
        path = self.outside.rewritten_value(record, row)
        # What a view has fetched, no task could change.
        is_users = path in self._fetched[record.label] and not _wrote_directly(record)
        is_over = record.state in (State.DONE, State.FAILED)
        return path if is_over and not is_users else ""

    async def has_new_value(
        self, record: Record, row: int, besides: Collection[str]
    ) -> bool:
        """Return whether another of the files that a row's values name has changed."""
        if len(self._rows[row]) == 1:
            return False
        paths = self.replaced.paths_of(self._rows[row]).difference(besides)
        changes = await self.history.changes(record, self._indexes[row]) or ()
        edit = self.outside.edit_for(record, row)
        if not paths.isdisjoint(self.replaced.paths_of([edit])):
            return True
        return not all(
            [await self._is_expected(p) for p in paths.intersection(changes)]
        )

    async def change_for(
        self, record: Record, index: int, needs: Needs, row: int
    ) -> str | None:
        """Return None if a task stands in for a row; else a changed file, or ''."""
        if record.state is State.DONE:
            is_equal = _meaning(record.needs) == _meaning(needs)
        else:
            is_equal = _without_inputs(record.needs) == _without_inputs(needs)
        if record.state in (State.FAILED, State.DELETED) or not is_equal:
            return ""
        edit = self.edit_outside(record, row)
        edit = edit or await self._edit_of_replaced(record)
        edit = edit or await self._removed_older_result(record)
        if edit:
            return self.outside.shown([edit])
        undone = await self.replaced.undone(index, self._rows[row])
        if undone or (self._is_stored and record.needs.files == needs.files):
            return undone or None
        changes = await self.history.changes(record, self._indexes[row])
        for path in changes or ():
            if not await self._is_expected(path):
                return path
        return "" if changes is None else None

    def edit_outside(self, record: Record, row: int) -> str:
        """Return a file that `look` has found changed, and that a task has used."""
        edit = self.outside.edit_for(record, row) if record.state is State.DONE else ""
        fetched = self._fetched.get(record.label, ())
        used = (
            path for path in fetched if not self.outside.is_of_another_row(path, row)
        )
        return edit or next(used, "")

    async def _edit_of_replaced(self, record: Record) -> str:
        """Return a file outside that a task has replaced, if it has changed since."""
        replaced = await self.history.replaced(record) if record.brought else {}
        for path, version in replaced.items():
            is_own = path in self._made or path in self._common_logs
            if path[0] == "/" and version != ABSENT and not is_own:
                if not await self.history.is_on_disk(path, version):
                    if not await absent_among(self._call, [path]):
                        return path
        return ""

    async def _removed_older_result(self, record: Record) -> str:
        """Return a file outside that a task has found already made, if it is gone."""
        made = self._produced, self.outside.created, self.outside.written
        paths = [
            path
            for path, _, is_result in record.needs.targets
            if is_result and record.state is State.DONE
            if not (path in self._results or path in self._reply.outside_results)
            if not self._is_stored or any(path in each for each in made)
        ]
        return min(await absent_among(self._call, paths), default="")

    async def _is_expected(self, path: str) -> bool:
        """Return whether an input differs only because of the map itself."""
        if path in self._common_logs:
            return True
        if len(self._produced.get(path, ())) < MANY_VERSIONS:
            return await self._is_explained(path)
        if path not in self._is_expected_of_many:
            version = self._reply.versions.get(path, ABSENT)
            if is_in_place(version) and not (self._is_stored or self._is_log(path)):
                self._assumed.add(path)
                return True
            self._is_expected_of_many[path] = await self._is_explained(path)
        return self._is_expected_of_many[path]

    async def are_assumptions_true(self) -> bool:
        """Once all tasks are noted, check the files that many of them have written."""
        for path in self._assumed:
            if not await self.history.is_any_on_disk(path, self._produced[path]):
                return False
        return True

    async def _is_explained(self, path: str) -> bool:
        version = self._reply.versions.get(path, ABSENT)
        produced = self._produced.get(path, [])
        if version in produced or version in self._sources:
            return True
        is_made = without_backup_ending(path) in self._made
        if version != ABSENT and is_made and not self._is_value(path):
            return True
        if any(map(is_in_place, (version, *produced))):
            sources = () if self._is_stored else self._sources  # It has no hash then.
            if await self.history.is_any_on_disk(path, [*produced, *sources]):
                return True
        # A result has been moved away, or a file has become a value.
        is_moved = version == ABSENT and (path in self._results or self._is_value(path))
        return is_moved or self._is_log(path)

    def _is_log(self, path: str) -> bool:
        return any(self._is_mere_log(f"{root}/{path}") for root in self._reply.roots)

    def _is_value(self, path: str) -> bool:
        if self._values is None:
            self._values = {os.path.normpath(v) for row in self._rows for v in row}
        return path in self._values


def _without_inputs(needs: Needs) -> Needs:
    workspace = needs.workspace or Workspace()
    kept = Workspace(
        stdin=unsalted(workspace.stdin), env=workspace.env, mirror=workspace.mirror
    )
    start = StartTime(needs.start.text) if needs.start else None
    needs = needs._replace(typed="", merges_output=False, start=start, data=LargeData())
    needs = needs._replace(halt=bool(needs.halt), targets=())
    return needs._replace(files=(), workspace=kept, submitter=_lasting(needs.submitter))


def _wrote_directly(record: Record) -> bool:
    run = record.runs.get(record.telling_run() or "")
    if run is None or has_whole_tree(record.needs, run):
        return False
    return way_of(run.detail) in (Way.LOCAL, Way.DIRECT)


def _lasting(submitter: Submitter | None) -> Submitter:
    """Return what a new shell must not change: options, and the variables in use."""
    given = submitter or Submitter()
    programs = given.programs or USUAL  # Formats up to 7 store ANY for no option.
    return Submitter(programs=programs, variables_read=given.variables_read)


def _meaning(needs: Needs) -> object:
    """Return the part of a task's needs that can affect its results."""
    variables = needs.submitter.variables_read if needs.submitter else ""
    workspace = needs.workspace or _NO_WORKSPACE
    given = unsalted(workspace.stdin), workspace.env, workspace.mirror
    chosen = [getattr(needs, field) for field in _OUTCOME_FIELDS]
    return needs.after, needs.results, given, variables, chosen
