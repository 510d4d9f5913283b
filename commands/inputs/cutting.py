"""Finding where --pipepart cuts a file. Everything here may block.

A piece has a block's bytes, and then the rest of the record that the next byte is in.
Only the bytes near each cut are read, unless a record has a number of lines or a piece
has a number of records. Then all lines must be counted. A cut is first made between
lines, and then moved if it lies in a quoted cell or a wrapped sequence.
"""

from __future__ import annotations

import io
import os
import re
from typing import Iterator, NamedTuple

from commands.inputs import piece_header
from commands.inputs.piece_header import header_mark, table_in
from commands.inputs.quoted_cells import QuotedCells
from commands.inputs.sequence_records import (
    FASTQ,
    SequenceFormat,
    sequence_format,
    skip_line,
)
from commands.port.wording import quoted, typed_path

# Without --block: enough pieces to keep a few machines busy to the end, each of which
# is worth a task and crosses a 100 Mbit network within seconds.
USUAL_COUNT = 64
BLOCK_BYTES_MIN = 64 << 10
BLOCK_BYTES_MAX = 64 << 20
READ_BYTES = 1 << 20  # at once; also the sample from which the file's type is guessed
_UNPACKERS = {  # by how a file begins
    rb"\x1f\x8b\x08|\x1f\x9d": "gzip -dc",
    rb"BZh[1-9](?:1AY&SY|\x17rE8P)": "bzip2 -dc",
    rb"\xfd7zXZ\0|\]\0\0..\xff{8}": "xz -dc",
    rb"\(\xb5/\xfd|[P-_]\*M\x18": "zstd -dc",
    rb'\x04"M\x18|\x02!L\x18': "lz4 -dc",
    rb"LZIP\x01": "lzip -dc",
    rb"PK\x03\x04": "unzip -p",
    rb"7z\xbc\xaf'\x1c|Rar!\x1a\x07": "7z x -so",
}
_WIDE_ENCODINGS = {  # A cut after a newline's first byte would split that character.
    rb"\xff\xfe\0\0|\0\0\xfe\xff": "UTF-32",
    rb"\xff\xfe|\xfe\xff": "UTF-16",
    rb"(?:[\t-~]\0){8}": "UTF-16LE",
    rb"(?:\0[\t-~]){8}": "UTF-16BE",
}
_FOUR_LINES = re.compile(rb"@.*\n.*\n\+")  # FASTQ that is not wrapped


class CutRules(NamedTuple):
    """The options that say how to cut.

    Their text is part of each piece's name, so with another field --resume would repeat
    the pieces of stored jobs.
    """

    block_bytes: int = 0  # 0: by the file's size
    record_lines: int = 1
    record_start: str = ""
    has_header: bool = False
    records: int = 0  # in each piece, in place of a block


def usual_block(file_bytes: int) -> int:
    """Return the size of a block if none is given."""
    return min(max(file_bytes // USUAL_COUNT, BLOCK_BYTES_MIN), BLOCK_BYTES_MAX)


def _for_sequences(form: SequenceFormat, rules: CutRules) -> CutRules:
    """Return rules that keep the records of a format whole."""
    if form is FASTQ:
        return rules._replace(record_lines=form.lines)
    return rules._replace(record_start=">")


class Cutter:
    """Cuts the first `size` bytes of an open file, which the user calls `name`."""

    def __init__(
        self,
        file: io.BufferedReader,
        name: str,
        size: int,
        rules: CutRules,
        header_lines: int = 0,
    ) -> None:
        self.header_bytes = 0  # known once `pieces` has begun
        self._file = file
        self._name = name
        self._size = size
        self.rules = rules
        self._block_bytes = rules.block_bytes or usual_block(size)
        self._sample = file.read(READ_BYTES)
        self._count = self._lines = 0  # the lines are counted only if records need it
        self._header_lines = header_lines  # 0: by the rules and the file
        self._notes: list[str] = []
        self._table = table_in(self._sample)
        self._cells = QuotedCells(file, self._table)
        self._sequences = sequence_format(self._sample)
        self._is_wrapped = bool(
            self._sequences and self._sequences.is_wrapped(self._sample)
        )
        if self._sequences and rules == CutRules(rules.block_bytes):
            self.rules = rules = _for_sequences(self._sequences, rules)
        self._has_cut_a_record = False
        self._has_records = bool(rules.record_start) or rules.record_lines > 1
        self._is_table = not (
            self._has_records or self._sequences or header_mark(self._sample)
        ) and self._cells.is_table(name, rules.has_header)

    def refusal(self) -> str:
        """Return why no task could use its piece, and what to type; or ''."""
        name = quoted(self._name)
        word = typed_path(self._name)
        for start, program in _UNPACKERS.items():
            if re.match(start, self._sample, re.DOTALL):
                remedy = f"Unpack it first: {program} {word} >{word}.unpacked"
                return f"{name} is compressed, so it cannot be cut. {remedy}"
        for start, encoding in _WIDE_ENCODINGS.items():
            if re.match(start, self._sample):
                remedy = f"iconv -f {encoding} -t UTF-8 {word} >{word}.utf8"
                return f"{name} is in {encoding}. Convert it first: {remedy}"
        if self.rules.record_start == "@" and _FOUR_LINES.match(self._sample):
            return (
                f"{name} is FASTQ, where a line of qualities may begin with @ too. "
                "In place of --record-start, write: --record-lines 4"
            )
        if self._sample and not self._size:
            return f"the size of {name} is unknown. Copy it to an ordinary file first"
        is_guessed = self.rules.has_header and not self._header_lines
        if is_guessed and not header_mark(self._sample):
            if piece_header.header_lines(self._table) is None:
                return (
                    f"it is unclear where the header of {name} ends. In place of "
                    "--header, say how many lines it has: --header-lines N"
                )
        return ""

    def pieces(self) -> Iterator[tuple[int, int]]:
        """Yield where each piece starts and stops. A lone header makes an empty one."""
        self._file.seek(0)
        if self._header_lines:
            self._skip_lines(self._header_lines)
        elif self.rules.has_header:
            self._skip_header()
        start = self.header_bytes = min(self._file.tell(), self._size)
        self._lines = 0
        while start < self._size or (start and not self._count):
            stop = self._stop_of(start)
            if stop <= start < self._size:
                raise OSError("it became shorter while it was read")
            self._count += 1
            yield start, stop
            start = stop

    def _skip_header(self) -> None:
        name = quoted(self._name)
        mark = header_mark(self._sample)
        if mark:
            self._skip_line()
            while self._file.peek(1)[:1] == mark:
                self._skip_line()
        else:
            self._skip_lines(piece_header.header_lines(self._table) or 1)
        if self._lines > 1:
            self._notes.append(
                f"every piece begins with the first {self._lines:,} lines of {name}, "
                "its header"
            )

    def _stop_of(self, start: int) -> int:
        """Go from the start of a piece to its end, and return that."""
        stop = self._stop_between_lines(start)
        if self._is_table:
            stop = self._stop_between_rows(start, stop)
        elif self._sequences and self._has_records and not self.header_bytes:
            stop = self._stop_between_sequences(self._sequences, start, stop)
        return self._file.seek(min(stop, self._size))

    def _stop_between_rows(self, start: int, stop: int) -> int:
        is_counted = bool(self.rules.records)
        at = start if is_counted else self._cells.row_before(start, stop)
        while stop < self._size:
            cell = self._cells.next_broken(at, stop)
            if cell is None:
                break
            at = cell.end
            if is_counted or at > stop:
                self._file.seek(stop if is_counted else at)
                self._skip_lines(cell.breaks if is_counted else 1)
                stop = self._file.tell()
        return stop

    def _stop_between_sequences(
        self, form: SequenceFormat, start: int, stop: int
    ) -> int:
        rules, file = self.rules, self._file
        is_whole = stop == self._size or form.skip_record(file)
        means_one_record = rules.record_lines == form.lines or (
            form is FASTQ and rules.record_start == "@"
        )
        if means_one_record and (self._is_wrapped or not is_whole):
            file.seek(start)
            count = 0
            while form.skip_record(file):
                count += 1
                at = file.tell()
                is_full = not rules.records and at - start > self._block_bytes
                if is_full or count == rules.records or at >= self._size:
                    self._is_wrapped |= at != stop
                    self._lines = 0
                    return at
        self._has_cut_a_record |= not is_whole
        return stop

    def _stop_between_lines(self, start: int) -> int:
        rules = self.rules
        if not rules.records:
            self._skip_to(min(start + self._block_bytes, self._size - 1))
        elif not rules.record_start:
            self._skip_lines(rules.records * rules.record_lines - 1)
        records = rules.records if rules.records and rules.record_start else 1
        while records and self._skip_line():
            if not self._lines % rules.record_lines and self._is_at_start():
                records -= 1
        return min(self._file.tell(), self._size)

    def _skip_to(self, offset: int) -> None:
        file = self._file
        if self.rules.record_lines > 1:
            for at in range(file.tell(), offset, READ_BYTES):
                self._lines += file.read(min(READ_BYTES, offset - at)).count(b"\n")
        else:
            file.seek(offset)

    def _skip_lines(self, count: int) -> None:
        """Skip the whole lines in the buffer at once, until only a few remain."""
        target = self._lines + count
        while self._lines < target:
            data = self._file.peek()
            whole = data.count(b"\n")
            if self._lines + whole >= target:
                break
            self._lines += whole
            self._file.seek(data.rfind(b"\n") + 1, os.SEEK_CUR)
            if not self._skip_line():
                return
        while self._lines < target and self._skip_line():
            pass

    def _skip_line(self) -> bool:
        """Go to the start of the next line; return False at the end of the file."""
        if not self._file.peek(1):
            return False
        skip_line(self._file)
        self._lines += 1
        return True

    def _is_at_start(self) -> bool:
        start = os.fsencode(self.rules.record_start)
        found = self._file.read(len(start))
        self._file.seek(-len(found), os.SEEK_CUR)
        return found == start

    def misfit(self) -> str:
        """After `pieces`: return why the rules do not suit the file, or ''."""
        name = quoted(self._name)
        rules, form = self.rules, self._sequences
        if form and self._has_cut_a_record:
            return (
                f"a piece of {name} would not begin with a whole {form.name} record. "
                f"Check that the file is intact, and cut it with: {form.option}"
            )
        left = self._lines % rules.record_lines
        if left and not (
            form and self._is_wrapped and rules.record_lines == form.lines
        ):
            return (
                f"the last record of {name} has only {left} of {rules.record_lines} "
                "lines. Check that the file is intact. For pieces of N lines, write -N"
            )
        if self._count <= 1 or self._has_records or not form:
            return ""
        if form is FASTQ and not self._is_wrapped and not (rules.records or 1) % 4:
            return ""
        return f"{name} is {form.name}. To keep its records whole, add: {form.option}"

    def messages(self) -> list[str]:
        """After `pieces`: return what the user should know about them."""
        is_large = self._size > 2 * self._block_bytes + BLOCK_BYTES_MIN
        if self._count != 1 or not is_large or self.rules.records:
            return self._notes
        start = self.rules.record_start
        sign = f" that begins with {start}" if start else ""
        cause = f"since it has no further line{sign}"
        return [*self._notes, f"{quoted(self._name)} stays one piece, {cause}"]
