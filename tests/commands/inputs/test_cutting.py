"""Where --pipepart cuts a file, and which files it refuses or warns about."""

import bz2
import csv
import gzip
import io
import lzma
import random
import re
import subprocess

import pytest

from commands.inputs import cutting, quoted_cells
from commands.inputs.cutting import CutRules, Cutter
from tests.support import requires
from tests.support.samples.record_files import FORMATS

WRAPPED = b"@read\nACGT\nAC\n+\n@III\n+I\n"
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


def cutter_of(data, name="data.csv", header_lines=0, **rules):
    file = io.BufferedReader(io.BytesIO(data))
    return Cutter(file, name, len(data), CutRules(**rules), header_lines)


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
        (FORMATS["fastq"].make(900), {"records": 3}, "--record-lines 4"),
        (FORMATS["fasta"].make(900), {"records": 3}, "--record-start '>'"),
        (WRAPPED * 9, {"records": 4}, "--record-lines 4"),
        (WRAPPED * 9, {"record_lines": 4}, ""),
        (WRAPPED * 9, {"record_lines": 8}, "whole FASTQ record"),
        (b"@a\nACGT\n+\n" * 8, {"record_lines": 4}, "whole FASTQ record"),
        (FORMATS["fastq"].make(900), {"record_lines": 4}, ""),
        (b"a\n" * 9, {"record_lines": 4}, "only 1 of 4 lines"),
        (b'"a","b ""c""",5" disk\n' * 9, {}, ""),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_rules_that_do_not_suit_a_file_are_refused(data, rules, sign):
    cutter = cutter_of(data, block_bytes=10, **rules)
    list(cutter.pieces())
    assert sign in cutter.misfit() if sign else not cutter.misfit()


@pytest.mark.parametrize("kind", ["fasta", "fastq"])
def test_sequences_stay_whole_without_an_option(kind):
    data, rules = FORMATS[kind].make(9000), FORMATS[kind].rules
    pieces = pieces_of(data, block_bytes=700)
    assert len(pieces) > 1 and pieces == pieces_of(data, block_bytes=700, **rules)


def test_a_large_file_that_stays_one_piece_gets_a_message():
    assert "one piece" in messages_of(b"a\r" * 99_999, block_bytes=10)


def messages_of(data, **rules):
    cutter = cutter_of(data, **rules)
    list(cutter.pieces())
    return "\n".join(cutter.messages())


ROWS = b"a,1\nb,2\nc,3\n"
VARIANTS = b"1\t5\t.\n1\t9\t.\n"
CONTIGS = b"##contig=<ID=%s,length=9>\n" % (b"x" * 999) * 1100
HEADERS = {
    "plain": (b"name,n\n", ROWS),
    "only words": (b"name,city\n", b"Ann,Rome\nBob,Oslo\n"),
    "years": (b"name,2024\n", ROWS),
    "an unnamed index": (b",n\n", ROWS),
    "row names": (b"x,y\n", b"a,1,2\nb,3,4\n"),
    "marked names": (b"#name,n\n", b"#a,NA\n" + ROWS),
    "a comment": (b"# note\nname,n\n", ROWS),
    "many comments": (b"# one, two\n#\n" * 300 + b"name,n\n", ROWS),
    "a title": (b"Sales, 2024\nname,n\n", ROWS),
    "titles": (b"Sales\nby Ann\nin May\nname,n\n", b"a,1\n"),
    "a spreadsheet": (b"\xef\xbb\xbfSales;\r\n;\r\nname;n\r\n", b"a;0,5\r\nb;1,5\r\n"),
    "a statement": (b"Account,12\n\nday,to,sum\n", b"2024-01-02,a,$5\n" * 3),
    "one column": (b"# note\nn\n", b"1\n2\n"),
    "blanks": (b"# made on Monday\n  x  y\n", b"  1  2\n 10 20\n"),
    "a break in a name": (b'name,"size\nin MB"\n', ROWS),
    "comments and marked names": (b"## note\n#CHROM\tPOS\tID\n", VARIANTS),
    "VCF": (b"##fileformat=VCFv4.2\n" + CONTIGS + b"#CHROM\tPOS\tID\n", VARIANTS),
    "SAM": (b"@SQ\tSN:1\tLN:9\n@CO\tnote\n", b'r\t0\t"II\nr\t0\tII"\n'),
}


@pytest.mark.parametrize("header, rows", HEADERS.values(), ids=HEADERS)
def test_every_piece_has_the_whole_header_and_no_row_twice(header, rows):
    rules = dict(has_header=True, block_bytes=1)
    expected = [header + row for row in rows.splitlines(True)]
    assert pieces_of(header + rows, **rules) == expected
    said, lines = messages_of(header + rows, **rules), header.count(b"\n")
    assert f"the first {lines:,} lines" in said if lines > 1 else not said


@pytest.mark.parametrize(
    "data",
    [
        b"# note\n" + ROWS,
        b"# note\nz,NA\n" + ROWS,
        b"# note\nz,12kg\n" + ROWS,
        b"# note\nz,low\n" + ROWS + b"y,high\n",
        b"# note\nz,low\na,1\nz,low\n" + ROWS,
        b"# note\nAnn,Rome\nBob,Oslo\nCyd,Bern\n",
        b"Sales\nname,2024\n" + ROWS,
        b"Sales\nn\n1\n2\n",
        b"name,size\ntext,MB\n" + ROWS,
        b"#name,n\nz,many\n" + ROWS,
        b"x,y\na,low,low\nb,1,2\nc,3,4\n",
    ],
)
def test_a_line_that_may_be_data_is_repeated_only_on_request(data):
    rules = dict(has_header=True, block_bytes=1)
    lines = data.splitlines(True)
    assert "--header-lines" in cutter_of(data, **rules).refusal()
    expected = [lines[0] + line for line in lines[1:]]
    assert pieces_of(data, header_lines=1, **rules) == expected
    expected = [lines[0] + lines[1] + line for line in lines[2:]]
    assert pieces_of(data, header_lines=2, **rules) == expected
    assert not messages_of(data, header_lines=2, **rules)


def assert_whole(records, blocks=(1, 70, 900), **rules):
    """Check the pieces of several sizes against those that the records make."""
    data = b"".join(records)
    for n in (1, 7):
        groups = [b"".join(records[i : i + n]) for i in range(0, len(records), n)]
        assert pieces_of(data, records=n, **rules) == groups
    for block in blocks:
        groups = [b""]
        for record in records:
            groups += [b""] * (len(groups[-1]) > block)
            groups[-1] += record
        assert pieces_of(data, block_bytes=block, **rules) == groups


@pytest.mark.parametrize("name", ["data.csv", "export"])
@pytest.mark.parametrize("separator", ",;\t|")
def test_rows_with_line_breaks_in_cells_stay_whole(name, separator, monkeypatch):
    monkeypatch.setattr(cutting, "READ_BYTES", 100)
    monkeypatch.setattr(quoted_cells, "SCAN_BYTES", 4)
    monkeypatch.setattr(quoted_cells, "PROOF_BYTES", 150)
    chance = random.Random(name + separator)
    rows = []
    for number in range(400):
        letters = 'a "\\\n' + separator if number > 20 else "a"
        cells = ["".join(chance.choices(letters, k=chance.randrange(6))) for _ in "abc"]
        text = io.StringIO()
        csv.writer(text, delimiter=separator).writerow(cells)
        rows.append(text.getvalue().encode())
    assert_whole(rows, name=name)


@pytest.mark.parametrize(
    "row",
    [
        b'5" disk,"a\nb"\n',
        b'1, "a\nb"\n',
        b'1,"a \\"b\\" c\nd"\n',
        b'"a\nb"\n',
        b'1,"%s"\n' % (b"%s\n" % (b"text " * 50) * 1000),
    ],
    ids=["after inches", "after a blank", "escaped", "one column", "long"],
)
def test_unusual_cells_stay_whole_too(row):
    assert_whole([b"\xef\xbb\xbf" + row, row, row[:-1]], blocks=(1, 200_000))


@pytest.mark.parametrize("name", ["data.csv", "access.log"])
def test_a_stray_quote_moves_no_cut(name):
    lines = [b'1,"open\n', b"2,b\n", b'3,"shut"\n', b'4,5" disk\n', b'5,"\n', b"6,c\n"]
    assert_whole(lines * 9, name=name)


def test_two_stray_quotes_in_a_log_are_no_cell():
    assert_whole([b'"GET /a\n', b"GET /b\n", b'GET /c"\n'] * 9, name="access.log")


def test_most_of_a_large_table_is_not_read():
    class Counting(io.BytesIO):
        count = 0

        def readinto(self, buffer):
            self.count += len(buffer)
            return super().readinto(buffer)

    row = b'1,"%s\n%s"\n' % (b"a" * 99, b"b" * 99)
    raw, size = Counting(row * 100_000), len(row) * 100_000
    cutter = Cutter(io.BufferedReader(raw), "data.csv", size, CutRules(size // 7))
    assert [stop % len(row) for _, stop in cutter.pieces()] == [0] * 7
    assert 0 < raw.count < size / 5


@pytest.mark.parametrize(
    "records, rules",
    [
        ([WRAPPED] * 50, {"record_lines": 4}),
        ([WRAPPED] * 50, {"record_start": "@"}),
        ([WRAPPED.replace(b"\n", b"\r\n")] * 50, {"record_lines": 4}),
        ([b"@a\nAC\n+\n@I\n"] * 20 + [WRAPPED] * 30, {"record_lines": 4}),
        ([b"@a\nAC\n+\n@I\n\n", b"@empty\n\n+\n\n"] * 20, {"record_lines": 4}),
        ([b">a\nAC\n", b">b\nACGT\nAC\n"] * 20, {"record_lines": 2}),
    ],
)
def test_wrapped_sequences_stay_whole(records, rules, monkeypatch):
    monkeypatch.setattr(cutting, "READ_BYTES", 100)
    assert_whole(records, **rules)
