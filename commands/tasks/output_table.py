"""leoronic_get_output --csv and --json: each task's row, and then its output.

An output may be larger than the node's memory, so it is passed on piece by piece. Its
bytes stay as they are; in JSON, those that are not UTF-8 become lone surrogates.
"""

from __future__ import annotations

import codecs
import json
import os

from commands.following.gaps import Gaps, OutputUnavailable
from commands.following.printing import Streams, newest, read_piece
from commands.following.task_list import TaskList
from commands.following.unread_outputs import UnreadOutputs, catch_up
from commands.port.call import Call
from commands.port.channel import BUFFER_BYTES
from commands.tasks.task_rows import FIELDS, Row, as_text, csv_cell, row_of
from node.terminal import harmless
from records.record import Record

COLUMN = "output"
_Decoder = codecs.getincrementaldecoder("utf-8")


class CsvFormat:
    """A cell lacks the last line end, so that a printed number is a number."""

    start = ",".join([*FIELDS, COLUMN]) + "\n"
    between = end = no_output = ""
    after_row = "\n"

    def before_output(self, row: Row) -> str:
        """Return the start of a row."""
        return ",".join(map(csv_cell, row.values())) + ","

    def piece(self, text: str, is_first: bool, is_last: bool) -> str:
        """Return a piece of an output as it stands between double quotes."""
        if is_last and text.endswith("\n"):
            text = text[: -2 if text.endswith("\r\n") else -1]
        return (as_text(text) if is_first else text).replace('"', '""')


class JsonFormat:
    """A list of objects. The output is null if there is none to be had."""

    start, between, end = "[", ",\n ", "]\n"
    no_output, after_row = "null", "}"

    def before_output(self, row: Row) -> str:
        """Return the start of a row."""
        return f'{json.dumps(row)[:-1]}, "{COLUMN}": '

    def piece(self, text: str, is_first: bool, is_last: bool) -> str:
        """Return a piece of an output as it stands between double quotes."""
        return json.dumps(text)[1:-1]


class OutputTable:
    """Prints one stream of some tasks, as far as they have printed it."""

    def __init__(self, call: Call, streams: Streams, is_json: bool) -> None:
        self._call = call
        self._streams = streams
        self._format = JsonFormat() if is_json else CsvFormat()
        self._block = bytearray()

    async def print(self, records: TaskList) -> int:
        """Print the table, name the outputs that it lacks, and return the exit code."""
        core = self._call.core
        form = self._format
        gaps = Gaps()
        with UnreadOutputs(self._call, self._streams) as reading:
            await reading.expect(records)
            await catch_up(self._call, records.keys)
            await self._write(form.start)
            for index, record in enumerate(records):
                record = newest(core, record)
                await reading.read_ahead(record.key)
                start = form.before_output(row_of(core, record))
                await self._write((form.between if index else "") + start)
                gaps.note(record, await self._write_output(record))
                await self._write(form.after_row)
                reading.on_printed(record.key)
        await self._write(form.end)
        self._call.raw(bytes(self._block))
        return gaps.report(self._call)

    async def _write_output(self, record: Record) -> list[OutputUnavailable]:
        """Write an output in quotes, and return what no node has supplied of it."""
        run_key = record.telling_run() or ""
        which = self._streams[0][0]
        decoder = _Decoder("surrogateescape")
        offset = 0
        try:
            data, size = await read_piece(self._call, record, run_key, which, 0)
            if not run_key or size < 0:
                await self._write(self._format.no_output)
                return []
            while True:
                is_last = not data or offset + len(data) >= size
                text = self._format.piece(
                    decoder.decode(data, is_last), not offset, is_last
                )
                await self._write(
                    ("" if offset else '"') + text + ('"' if is_last else "")
                )
                if is_last:
                    return []
                offset += len(data)
                data, _ = await read_piece(self._call, record, run_key, which, offset)
        except OutputUnavailable as gap:
            await self._write('"' if offset else self._format.no_output)
            return [gap]

    async def _write(self, text: str) -> None:
        call = self._call
        self._block += os.fsencode(harmless(text) if call.width else text)
        if len(self._block) >= BUFFER_BYTES:
            call.raw(bytes(self._block))
            self._block.clear()
        await call.checkpoint()
