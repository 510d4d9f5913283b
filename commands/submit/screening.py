"""Finding the rows of a long map that an earlier task still stands in for.

Reading and storing a library's files, and making a task of each, would take far longer
than the few new ones need, and several KB for each. So the files are first only looked
at, a portion at a time (commands/inputs/looking.py), and compared by the usual rules.
That knows less than the full comparison, which therefore gets every doubtful row.
"""

from __future__ import annotations

from contextlib import closing
from typing import Collection, Sequence

from commands.following import lost_outputs
from commands.inputs.input_request import parse_reply
from commands.inputs.looking import look_at_inputs
from commands.port import remote_work
from commands.port.call import Call
from commands.software.survey import parse_survey
from commands.submit.comparing import InputComparison, in_groups, match_lines
from commands.submit.missing_results import absent_among
from commands.submit.preparing import PreparedCall
from records.needs import Needs
from records.record import UNFINISHED, Record, State


class Screening:
    """One pass over the rows of a map. `reruns_missing` is as for `continue_from`.

    The tasks of `ended_jobs` are left to the full comparison.
    """

    def __init__(
        self,
        call: Call,
        comparison: InputComparison,
        ended_jobs: Collection[str],
        reruns_missing: bool,
    ) -> None:
        self.matches: list[int | None] = []  # as from `match_lines`
        self.reused: dict[int, int] = {}  # by row: the task that stands in for it
        self.others: list[int] = []  # the rows that are not among those
        # For some reused rows: the files of its values that are results, each with
        # its task; and the results that are gone.
        self.converted: dict[int, tuple[tuple[str, int], ...]] = {}
        self.absent: dict[int, Sequence[str]] = {}
        self._call = call
        self._comparison = comparison
        self._ended_jobs = ended_jobs
        self._reruns_missing = reruns_missing

    async def run(self, prepared: PreparedCall) -> None:
        """Fill the attributes. It includes the comparison's `note_rest` and `look`."""
        call = self._call
        comparison = self._comparison
        replies = remote_work.Replies(
            call, call.ghost, look_at_inputs, prepared.request
        )
        total = len(prepared.values.rows)
        needs = prepared.model.needs
        with closing(replies):
            if prepared.from_options is not None:
                read = parse_survey(await replies.next()).submitter.variables_read
                submitter = prepared.from_options._replace(variables_read=read)
                needs = needs._replace(submitter=submitter)
            rows = range(0)
            while rows.stop < total:
                call.progress(f"comparing with the earlier job: {rows.stop} of {total}")
                reply = parse_reply(await replies.next())
                if not rows:
                    needs = needs._replace(disks=reply.disks)
                    self.matches = await match_lines(
                        call, comparison.earlier, prepared, reply.roots
                    )
                rows = range(rows.stop, rows.stop + len(reply.indexes))
                comparison.use(reply, rows, is_stored=False)
                comparison.outside.add_rows(reply)
                for group in in_groups(rows):
                    await self._take(group, needs, prepared, reply.versions)
        await comparison.note_rest(self.matches)
        await comparison.look()
        if not await comparison.are_assumptions_true():
            self.reused, self.converted, self.absent = {}, {}, {}
        await self._check_outside()
        self.others = [row for row in range(total) if row not in self.reused]

    async def are_others_new(self) -> bool:
        """Return whether the earlier tasks have nothing to do with the other rows."""
        if any(self.matches[row] is not None for row in self.others):
            return False
        await self._comparison.replaced.look(self.others)
        return not self._comparison.replaced.has_replaced_any(self.others)

    async def _take(
        self,
        rows: Sequence[int],
        needs: Needs,
        prepared: PreparedCall,
        present: Collection[str],
    ) -> None:
        """Compare a group of rows. The `present` paths need no further look."""
        comparison = self._comparison
        matches = ((row, self.matches[row]) for row in rows)
        row_of = {index: row for row, index in matches if index is not None}
        noted = await comparison.note(list(row_of), row_of)
        await comparison.history.look_ahead(r for r, _ in noted if self._may_stand(r))
        await comparison.replaced.look(row_of.values())
        unseen = {path for _, left in noted for path in left if path not in present}
        absent = await absent_among(self._call, unseen)
        for (index, row), (record, left) in zip(row_of.items(), noted):
            gone = [path for path in left if path in absent]
            if self._may_stand(record) and not (gone and self._reruns_missing):
                if await self._stands(record, index, needs, row):
                    values = prepared.values.rows[row]
                    await self._reuse(record, index, row, values, gone)
            await self._call.checkpoint()

    def _may_stand(self, record: Record) -> bool:
        if record.state in UNFINISHED:
            return True
        is_away = record.key in self._call.core.deliveries.away
        is_ended = record.label in self._ended_jobs
        return record.state is State.DONE and not (is_away or is_ended)

    async def _stands(self, record: Record, index: int, needs: Needs, row: int) -> bool:
        if record.state is State.DONE and not self._comparison.is_final[index]:
            return False  # It has finished just now, so its results are not noted.
        if await self._comparison.change_for(record, index, needs, row) is not None:
            return False
        return not await lost_outputs.has_lost_output(self._call, record)

    async def _reuse(
        self,
        record: Record,
        index: int,
        row: int,
        values: Sequence[str],
        gone: Sequence[str],
    ) -> None:
        self.reused[row] = index
        if record.state is State.DONE:
            found = (await self._comparison.replaced.current(record, values)).values()
            if found:
                self.converted[row] = tuple((each.path, each.task) for each in found)
            if gone:
                self.absent[row] = gone

    async def _check_outside(self) -> None:
        comparison = self._comparison
        concerned = [
            (row, index)
            for row, index in self.reused.items()
            if comparison.may_differ_outside(index, row)
        ]
        for row, index in concerned:
            record = comparison.earlier[index]
            if comparison.edit_outside(record, row):
                del self.reused[row]
                self.converted.pop(row, None)
                self.absent.pop(row, None)
            elif row not in self.converted:
                path = comparison.rewritten_outside(record, row)
                if path:
                    self.converted[row] = ((path, index),)
            await self._call.checkpoint()
