"""Texts and task files read the same, whatever their encoding and line endings."""

import codecs

import pytest

from commands.adding import fields
from commands.port.errors import UsageError
from commands.seven_fields import task_files
from node import text

LINES = ["plain", "café crème", "a;b,c\td"]
ENCODINGS = "utf-8 utf-8-sig utf-16 utf-16-be utf-32 cp1252"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ENCODINGS.split())
def test_every_encoding_and_line_ending_yields_the_same_lines(encoding, end):
    for last in (end, ""):
        data = (end.join(LINES) + last).encode(encoding)
        option = "" if encoding.startswith("utf-8") else encoding
        assert text.split_lines(text.decode(data, option)) == LINES
        assert end == "\r" or text.read_values(data, option) == LINES


def test_repeated_byte_order_marks_are_dropped():
    data = codecs.BOM_UTF8 + b"a\r\n" + codecs.BOM_UTF8 + b"b\r\n"
    assert text.read_values(data) == ["a", "b"]


def test_a_carriage_return_inside_a_line_is_kept():
    assert text.split_lines("a\rb\n\nc\r\n") == ["a\rb", "", "c"]


@pytest.mark.parametrize(
    "data, line",
    [
        (b"PK\x03\x04\x14\0\0\0", 1),
        (b"one line\nand\0another\n", 2),
        ("é\r\n".encode() + "é\r\n".encode("cp1252"), 2),
        *(("a\nb\n".encode(name), 1) for name in ("utf-16", "utf-16-le", "utf-16-be")),
        ("ab".encode("utf-16"), 1),
    ],
)
@pytest.mark.parametrize("read", [text.decode, text.read_values])
def test_no_other_encoding_is_guessed(read, data, line):
    with pytest.raises(text.NotText, match=f"not UTF-8 text in line {line}"):
        read(data)


def test_values_may_end_with_nul():
    assert text.read_values(b"./a b\0./c\nd\0") == ["./a b", "./c\nd"]
    assert text.read_values(b"a\0b\0") == ["a", "b"]
    assert text.read_values(b"a\0\0\n\0", nul=True) == ["a", "", "\n"]
    assert text.read_values(b"") == text.read_values(b"", nul=True) == []


@pytest.mark.parametrize(
    "data, values",
    [
        (b"a\nIcon\r\n", ["a", "Icon\r"]),
        (b"Icon\r\nIcon\nb", ["Icon\r", "Icon", "b"]),
        (b"a\nIcon\r", ["a", "Icon\r"]),
        (b"a\rb\nc\r\r\nd\n", ["a\rb", "c\r\r", "d"]),
        (b"caf\xe9\nIcon\r\n", ["caf\udce9", "Icon\r"]),
        (b"a\n\xef\xbb\xbfb\nc\x1a", ["a", "\ufeffb", "c\x1a"]),
        (b"\na \n \t\n b\n\x1b[32mc\n", ["a ", " b", "\x1b[32mc"]),
        (b"a\r\n\r\nb\rc\r\n\n", ["a", "b\rc"]),
        (b"a\r\nb\r", ["a", "b"]),
        (b"a\r\n", ["a"]),
    ],
)
def test_values_keep_their_bytes_unless_every_line_ends_in_crlf(data, values):
    assert text.read_values(data) == values


@pytest.mark.parametrize(
    "data, cause",
    [
        (b"a\rb\r", "one line with carriage returns"),
        (b"a\rb\n", "one line with carriage returns"),
        (b"Icon\r", "one line with carriage returns"),
        (b"a\r\nb\r\nc\n", "another end in line 3"),
        (b"a\r\nb\r\nc\nd\n", "another end in line 3"),
        (b"a\r\r\nb\r\r\n", "another end in line 1"),
    ],
)
def test_an_unclear_list_is_refused_with_the_cause(data, cause):
    with pytest.raises(text.TextError, match=cause):
        text.read_values(data)


def test_pasted_words_are_cleaned():
    assert text.plain("\ufeff\u00a02\u202fGB\u200b\r\n") == "2 GB"
    assert text.straighten("“a” \u2018é\u2019") == "\"a\" 'é'"
    assert text.find_typography("é “a”") == "a curly quote (U+201C)"
    assert text.find_typography("é 'a'") == ""
    assert all(map(text.parse_bool, ["TRUE", "Yes ", "on", "1"]))
    assert not any(map(text.parse_bool, ["False", "NO", "off", "0"]))
    with pytest.raises(ValueError, match="maybe"):
        text.parse_bool("maybe")


def tasks_of(content):
    return [
        fields.parse_task(words) for _, words in task_files.read_list(content, print)
    ]


@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize("has_header", [True, False])
def test_a_cell_of_a_task_file_may_have_several_lines(separator, has_header):
    header = "MEMORY|CORES|STORAGE|CONCURRENCY|CONDITIONS|FILES|COMMANDS|ID\r\n"
    rows = '1G|2.0|0|TRUE|||"echo ""a b""\n\n# c\nls"|x\r\n1G|1|0|TRUE|||pwd|y\r\n'
    content = (header * has_header + rows).replace("|", separator).encode()
    found = [(task.command, task.needs.cores, task.name) for task in tasks_of(content)]
    assert found == [('echo "a b"\n\n# c\nls', 2, "x"), ("pwd", 1, "y")]
    with pytest.raises(UsageError, match="a quote is not closed"):
        tasks_of(content.replace(b'ls"', b"ls"))


def test_a_task_file_may_be_copied_from_markdown():
    (task,) = tasks_of(b"```sh\n1G 1 0 true '' '' 'echo \"'\n```\n")
    assert task.command == 'echo "'


def test_a_number_that_may_be_thousands_is_refused():
    with pytest.raises(UsageError, match="--priority can't be 2.000"):
        tasks_of(b"--priority 2.000 1G 1 0 true '' '' ls")
