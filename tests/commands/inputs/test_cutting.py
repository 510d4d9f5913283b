"""Where --pipepart cuts a file, and which files it refuses or warns about."""

import bz2
import gzip
import io
import lzma
import random
import re
import subprocess

import pytest

from commands.inputs import cutting
from commands.inputs.cutting import CutRules, Cutter
from tests.support import requires
from tests.support.samples.record_files import FORMATS

AWKWARD = {
    "Windows": b"a,b\r\n1,2\r\n\r\n3,4\r\n",
    "old Mac": b"a\rb\rc\r",
    "no final newline": b"one\n>two\nthree",
    "long record": b"a\n" + b"x" * 50 + b"\n>b\n",
    "blank lines": b"\n" * 9,
    "one byte": b"x",
    "binary": bytes(range(40)) * 2,
    "byte order mark": "\ufeff>\u00e9\nA\n>\u00e8\nC\n".encode(),
    "empty": b"",
}


def cutter_of(data, **rules):
    file = io.BufferedReader(io.BytesIO(data))
    return Cutter(file, "data.csv", len(data), CutRules(**rules))


def pieces_of(data, **rules):
    cutter = cutter_of(data, **rules)
    assert not cutter.refusal()
    return [data[: cutter.header_bytes] + data[a:b] for a, b in cutter.pieces()]


@pytest.mark.parametrize(
    "rules", [{}, {"record_lines": 3}, {"record_start": ">"}], ids=str
)
def test_the_pieces_are_whole_records_and_add_up_to_the_file(rules, monkeypatch):
    monkeypatch.setattr(cutting, "READ_BYTES", 7)
    chance = random.Random(1)
    generated = [bytes(chance.choices(b"a>\r\n\n", k=40)) for _ in range(30)]
    for data in (*AWKWARD.values(), *generated):
        for block in range(1, len(data) + 3):
            pieces = pieces_of(data, block_bytes=block, **rules)
            assert b"".join(pieces) == data and all(pieces)
            for piece, following in zip(pieces, pieces[1:]):
                assert piece.endswith(b"\n") and len(piece) > block
                assert piece.count(b"\n") % rules.get("record_lines", 1) == 0
                assert following.startswith(rules.get("record_start", "").encode())


@pytest.mark.parametrize(
    "data, expected",
    [
        (b"h\r\n1\r\n2\r\n3", [b"h\r\n1\r\n2\r\n", b"h\r\n3"]),
        (b"h\n", [b"h\n"]),
        (b"h", [b"h"]),
        (b"", []),
    ],
)
def test_a_header_begins_every_piece_and_is_no_record(data, expected):
    assert pieces_of(data, block_bytes=1, record_lines=2, has_header=True) == expected
    assert pieces_of(data, block_bytes=4, has_header=True) == expected


@pytest.mark.parametrize(
    "rules, record",
    [
        ({}, rb"[^\n]*\n?"),
        ({"record_lines": 3}, rb"(?:[^\n]*\n?){3}"),
        ({"record_start": ">"}, rb"(?s).*?(?:\n(?=>)|\Z)"),
    ],
)
def test_a_piece_may_have_a_number_of_records(rules, record):
    for data in (*AWKWARD.values(), FORMATS["fasta"].make(50_000) + b"x" * 20_000):
        records = list(filter(None, re.findall(record, data)))
        for n in (1, 2, 150, 9999):
            groups = [b"".join(records[i : i + n]) for i in range(0, len(records), n)]
            assert pieces_of(data, records=n, **rules) == groups


@pytest.mark.medium
@pytest.mark.parametrize("kind", FORMATS)
def test_gnu_parallel_gives_the_same_results(kind, tmp_path):
    requires.programs("parallel")
    form, path = FORMATS[kind], tmp_path / "data"
    path.write_bytes(form.make(50_000))
    line = f"parallel -k --will-cite --block 7000 {form.theirs} 'cat; printf =' "
    line = f"HOME=$PWD {line} {'<data' if kind == 'fastq' else '::::  data'}"
    theirs = subprocess.check_output(["bash", "-c", line], cwd=tmp_path).split(b"=")
    ours = pieces_of(path.read_bytes(), block_bytes=7000, **form.rules)
    assert len(ours) > 5 and b"".join(ours) == b"".join(theirs)
    assert kind == "fastq" or ours == theirs[:-1]  # Its --pipe cuts before the limit.


@pytest.mark.parametrize(
    "data, remedy",
    [
        (gzip.compress(b"a\n"), "gzip -dc"),
        (bz2.compress(b"a\n"), "bzip2 -dc"),
        (lzma.compress(b"a\n"), "xz -dc"),
        (lzma.compress(b"a\n", lzma.FORMAT_ALONE), "xz -dc"),
        (b"\x28\xb5\x2f\xfd\x04", "zstd -dc"),
        ("a\n".encode("utf-16"), "iconv -f UTF-16"),
        ("name,year\n".encode("utf-16-be"), "iconv -f UTF-16BE"),
        (FORMATS["fastq"].make(500), "--record-lines 4"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_file_that_would_be_cut_wrongly_is_refused(data, remedy):
    assert remedy in cutter_of(data, record_start="@").refusal()


@pytest.mark.parametrize(
    "data, rules, sign",
    [
        (FORMATS["fastq"].make(900), {}, "--record-lines 4"),
        (FORMATS["fasta"].make(900), {}, "--record-start '>'"),
        (b'1,"a ""b""\nc"\n' * 9, {}, "quoted cells"),
        (b"a\n" * 9, {"record_lines": 4}, "only 1 of 4 lines"),
        (b"a\r" * 99_999, {}, "one piece"),
        (b'"a","b ""c""",5" disk\n' * 9, {}, ""),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_rules_that_do_not_suit_a_file_get_a_warning(data, rules, sign):
    cutter = cutter_of(data, block_bytes=10, **rules)
    list(cutter.pieces())
    assert sign in cutter.warning() if sign else not cutter.warning()
