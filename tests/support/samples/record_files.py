"""Generated CSV, FASTA and FASTQ, with the options that keep their records whole."""

import random
from collections import namedtuple
from functools import partial

Format = namedtuple("Format", "make rules ours theirs")


def _text(chance, letters, size):
    data = chance.getrandbits(8 * size).to_bytes(size, "little")
    return data.translate((letters * 64)[:256])


def _row(chance, number):
    return b"%d,%s,%d\r\n" % (
        number,
        _text(chance, b"abcdefgh", 40),
        chance.getrandbits(30),
    )


def _sequence(chance, number):
    lines = (_text(chance, b"ACGT", 60) + b"\n" for _ in range(chance.randint(1, 9)))
    return b">gene%d a>b\n%s" % (number, b"".join(lines))


def _read(chance, number):
    bases, qualities = _text(chance, b"ACGT", 100), _text(chance, b"@+>ABCDI", 100)
    return b"@read%d\n%s\n+\n%s\n" % (number, bases, qualities)


def _file(header, record, size):
    chance, data = random.Random(size), bytearray(header)
    while len(data) < size:
        data += record(chance, len(data))
    return bytes(data)


FORMATS = {
    "csv": Format(
        partial(_file, b"id,name,size\r\n", _row),
        {"has_header": True},
        "--header",
        "--pipepart --header :",
    ),
    "fasta": Format(
        partial(_file, b"", _sequence),
        {"record_start": ">"},
        "--record-start '>'",
        r"--pipepart --recend '\n' --recstart '>'",
    ),
    "fastq": Format(
        partial(_file, b"", _read),
        {"record_lines": 4},
        "--record-lines 4",
        "--pipe -L 4",
    ),
}
