"""The records of FASTQ and FASTA, whose sequences may be wrapped. It may block."""

from __future__ import annotations

import io
import re
from typing import Callable, NamedTuple

PART_BYTES = 1 << 20  # of a line, at once; a chromosome may be one line


def skip_line(file: io.BufferedReader) -> int:
    """Go to the next line; return the length of this one without its end."""
    length = 0
    while True:
        part = file.readline(PART_BYTES)
        length += len(part.rstrip(b"\r\n"))
        if not part or part.endswith(b"\n"):
            return length


def _skip_until(file: io.BufferedReader, marks: bytes) -> int:
    """Go to the end, or a line that begins with a mark; return the letters passed."""
    length = 0
    while file.peek(1)[:1] not in marks:
        length += skip_line(file)
    return length


def _skip_fastq(file: io.BufferedReader) -> bool:
    if file.read(1) != b"@":
        return False
    skip_line(file)
    if file.peek(1)[:1] == b"+":  # Even an empty sequence has a line.
        return False
    missing = _skip_until(file, b"+@")
    if file.read(1) != b"+":
        return False
    skip_line(file)
    # Qualities may begin with any mark, so only their number shows where they end.
    while missing > 0 and file.peek(1):
        missing -= skip_line(file)
    while file.peek(1)[:1] in (b"\r", b"\n"):
        skip_line(file)
    return not missing and file.peek(1)[:1] in b"@"


def _skip_fasta(file: io.BufferedReader) -> bool:
    if file.read(1) != b">":
        return False
    skip_line(file)
    _skip_until(file, b">")
    return True


class SequenceFormat(NamedTuple):
    """A format whose records have a fixed number of lines, unless they are wrapped."""

    name: str
    sign: bytes  # a pattern for the start of a file
    lines: int
    option: str  # that keeps its records whole
    skip_record: Callable[[io.BufferedReader], bool]  # False if none is there

    def is_wrapped(self, sample: bytes) -> bool:
        """Return whether the start of a file has a record with more lines."""
        lines = sample.rstrip().split(b"\n")
        marks = {line[:1] for line in lines[:: self.lines]}
        thirds = {line[:1] for line in lines[2 :: self.lines]}
        return len(marks) > 1 or not thirds <= {b"+", b">"}


FASTQ = SequenceFormat(
    "FASTQ", rb"@.*\n.*\n(?:[A-Za-z.*-]+\r?\n)*\+", 4, "--record-lines 4", _skip_fastq
)
FASTA = SequenceFormat(
    "FASTA", rb">.*\n[A-Za-z*-]+\r?\n", 2, "--record-start '>'", _skip_fasta
)


def sequence_format(sample: bytes) -> SequenceFormat | None:
    """Return the format of a file that begins so, if it is one of these."""
    return next((each for each in (FASTQ, FASTA) if re.match(each.sign, sample)), None)
