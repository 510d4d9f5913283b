"""Finding where --pipepart cuts a file. Everything here may block.

A piece has a block's bytes, and then the rest of the record that the next byte is in.
Only the bytes near each cut are read, unless a record has a number of lines or a piece
has a number of records. Then all lines must be counted.
"""

from __future__ import annotations

import io
import os
import re
import shlex
from typing import Iterator, NamedTuple

from commands.port.wording import quoted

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
_FASTQ = re.compile(rb"@.*\n.*\n\+")
_FASTA = re.compile(rb">.*\n[A-Za-z*-]+\r?\n")
_QUOTED_CELL = re.compile(rb'(?m)(?:^|[,;\t])(?:"[^"]*")+')


class CutRules(NamedTuple):
    """The options that say how to cut."""

    block_bytes: int = 0  # 0: by the file's size
    record_lines: int = 1
    record_start: str = ""
    has_header: bool = False
    records: int = 0  # in each piece, in place of a block


def usual_block(file_bytes: int) -> int:
    """Return the size of a block if none is given."""
    return min(max(file_bytes // USUAL_COUNT, BLOCK_BYTES_MIN), BLOCK_BYTES_MAX)


class Cutter:
    """Cuts the first `size` bytes of an open file, which the user calls `name`."""

    def __init__(
        self, file: io.BufferedReader, name: str, size: int, rules: CutRules
    ) -> None:
        self.header_bytes = 0  # known once `pieces` has begun
        self._file = file
        self._name = name
        self._size = size
        self.rules = rules
        self._block_bytes = rules.block_bytes or usual_block(size)
        self._sample = file.read(READ_BYTES)
        self._count = self._lines = 0  # the lines are counted only if records need it

    def refusal(self) -> str:
        """Return why no task could use its piece, and what to type; or ''."""
        name = quoted(self._name)
        word = shlex.quote(self._name)
        for start, program in _UNPACKERS.items():
            if re.match(start, self._sample, re.DOTALL):
                remedy = f"Unpack it first: {program} {word} >{word}.unpacked"
                return f"{name} is compressed, so it cannot be cut. {remedy}"
        for start, encoding in _WIDE_ENCODINGS.items():
            if re.match(start, self._sample):
                remedy = f"iconv -f {encoding} -t UTF-8 {word} >{word}.utf8"
                return f"{name} is in {encoding}. Convert it first: {remedy}"
        if self.rules.record_start == "@" and _FASTQ.match(self._sample):
            return (
                f"{name} is FASTQ, where a line of qualities may begin with @ too. "
                "In place of --record-start, write: --record-lines 4"
            )
        if self._sample and not self._size:
            return f"the size of {name} is unknown. Copy it to an ordinary file first"
        return ""

    def pieces(self) -> Iterator[tuple[int, int]]:
        """Yield where each piece starts and stops. A lone header makes an empty one."""
        self._file.seek(0)
        if self.rules.has_header:
            self._skip_line()
        start = self.header_bytes = self._file.tell()
        self._lines = 0
        while start < self._size or (start and not self._count):
            stop = self._stop_of(start)
            if stop <= start < self._size:
                raise OSError("it became shorter while it was read")
            self._count += 1
            yield start, stop
            start = stop

    def _stop_of(self, start: int) -> int:
        """Go from the start of a piece to its end, and return that."""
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
        first = data = self._file.readline(READ_BYTES)
        while data and not data.endswith(b"\n"):
            data = self._file.readline(READ_BYTES)
        self._lines += bool(first)
        return bool(first)

    def _is_at_start(self) -> bool:
        start = os.fsencode(self.rules.record_start)
        found = self._file.read(len(start))
        self._file.seek(-len(found), os.SEEK_CUR)
        return found == start

    def warning(self) -> str:
        """After `pieces`: return a sign that the rules do not suit the file, or ''."""
        name = quoted(self._name)
        rules = self.rules
        if self._lines % rules.record_lines:
            return (
                f"the last record of {name} has only {self._lines % rules.record_lines}"
                f" of {rules.record_lines} lines"
            )
        is_large = self._size > 2 * self._block_bytes + BLOCK_BYTES_MIN
        if self._count == 1 and is_large and not rules.records:
            start = rules.record_start
            sign = f" that begins with {start}" if start else ""
            return f"{name} stays one piece, since it has no further line{sign}"
        if self._count <= 1 or rules.record_start or rules.record_lines > 1:
            return ""
        remedy = "To keep its records whole, add:"
        if _FASTQ.match(self._sample) and (rules.records or 1) % 4:
            return f"{name} looks like FASTQ. {remedy} --record-lines 4"
        if _FASTA.match(self._sample):
            return f"{name} looks like FASTA. {remedy} --record-start '>'"
        is_table = rules.has_header or self._name.lower().endswith((".csv", ".tsv"))
        if is_table and any(b"\n" in c for c in _QUOTED_CELL.findall(self._sample)):
            return (
                f"{name} has line breaks within quoted cells, so a row may be cut in "
                "two. Remove them first, or say how rows begin with --record-start"
            )
        return ""
