"""node/text.py: each way to save a text gives the result of the clean one."""

import codecs

import pytest

from commands.adding import fields, lists
from commands.errors import UsageError
from node import text

LINES = ["plain", "café crème", "a;b,c\td"]
ENCODINGS = "utf-8 utf-8-sig utf-16 utf-16-le utf-16-be utf-32 utf-32-le utf-32-be"
TABLE = text.Table(["name", "size"], [["a, b", "1,5"], ["é", ""], ["two\nlines", "3"]])


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ENCODINGS.split())
def test_every_encoding_and_line_end_gives_the_same_lines(encoding, end):
    for last in (end, ""):
        data, warnings = (end.join(LINES) + last).encode(encoding), []
        assert text.split_lines(text.decode(data, warnings.append)) == LINES
        assert text.read_values(data, warn=warnings.append) == LINES
        assert warnings == []


def test_windows_1252_is_read_with_a_warning_even_beside_utf_8():
    warnings = []
    data = "é\n".encode() + "“é” €".encode("cp1252")
    assert text.decode(data, warnings.append) == "é\n“é” €"
    assert len(warnings) == 1 and "line 2" in warnings[0]


def test_marks_of_joined_files_and_of_dos_are_dropped():
    data = codecs.BOM_UTF8 + b"a\r\n" + codecs.BOM_UTF8 + b"b\r\n\x1a"
    assert text.read_values(data) == ["a", "b"]


def test_a_carriage_return_inside_a_line_stays():
    assert text.split_lines("a\rb\n\nc\r\n") == ["a\rb", "", "c"]


@pytest.mark.parametrize(
    "data, cause",
    [
        (b"PK\x03\x04\x14\0\0\0", "spreadsheet"),
        (b"{\\rtf1\\ansi a}", "RTF"),
        (b"one line\0and another\n", "NUL"),
        ("abc".encode("utf-16")[:-1], "damaged UTF-16"),
    ],
)
def test_other_formats_are_named(data, cause):
    with pytest.raises(text.TextError, match=cause):
        text.decode(data)


def test_values_may_end_with_nul():
    assert text.read_values(b"./a b\0./c\nd\0") == ["./a b", "./c\nd"]
    assert text.read_values(b"a\0b\0") == ["a", "b"]
    assert text.read_values(b"a\0\0\n\0", nul=True) == ["a", "", "\n"]
    assert text.read_values(b"") == text.read_values(b"", nul=True) == []


def test_blank_lines_are_skipped_and_trailing_blanks_are_reported():
    warnings = []
    data = "\na \n \t\n\u00a0\n b\n".encode()
    assert text.read_values(data, warn=warnings.append) == ["a ", " b"]
    assert warnings == ['the value "a " ends with a blank; it was kept']


def test_file_names_keep_their_bytes_unless_the_list_is_from_windows():
    assert text.read_values(b"caf\xe9\n") == ["caf\udce9"]
    assert text.read_values(b"caf\xe9\r\n") == ["café"]


def test_pasted_words_are_cleaned():
    assert text.plain("\ufeff\u00a02\u202fGB\u200b\r\n") == "2 GB"
    assert text.straighten("“a” \u2018é\u2019") == "\"a\" 'é'"
    assert text.find_typography("é “a”") == "a curly quote (U+201C)"
    assert text.find_typography("é 'a'") == ""
    assert all(map(text.parse_bool, ["TRUE", "Yes ", "on", "1"]))
    assert not any(map(text.parse_bool, ["False", "NO", "off", "0"]))
    with pytest.raises(ValueError, match="maybe"):
        text.parse_bool("maybe")


@pytest.mark.parametrize("wanted", [(), ["Size"]])
@pytest.mark.parametrize(
    "saved",
    [
        'name,size\n"a, b","1,5"\né,\n"two\nlines",3\n',
        'name;size\r\na, b;1,5\r\né;\r\n"two\r\nlines";3',
        'name\tsize\na, b\t1,5\né\n"two\nlines"\t3\n',
        '```csv\nname;size\na, b;1,5\né;\n"two\nlines";3\n```\n',
        'sep=;\nname;size\na, b;1,5\né;\n"two\nlines";3\n',
        'Sizes, 2024;\n;\nname;size\na, b;1,5\n\n;\né;\n"two\nlines";3\n;\n',
        'Sizes\nname, size,,\n"a, b", "1,5",,\né,,,\n"two\nlines", 3,,\n',
    ],
)
def test_every_form_of_a_table_gives_the_same_rows(saved, wanted):
    assert text.read_table(saved.encode(), wanted) == TABLE
    assert text.read_table(saved.encode("utf-16"), wanted) == TABLE


def test_a_table_may_have_one_column_or_an_unnamed_one():
    assert text.read_table(b"n\n1\n2\n") == (["n"], [["1"], ["2"]])
    assert text.read_table(b",n\n0,a\n1,b\n") == (["", "n"], [["0", "a"], ["1", "b"]])


def test_columns_are_found_regardless_of_case_but_exact_names_win():
    table = text.read_table(b"File Name,n,N\n")
    assert [table.find(name) for name in ("file_name", "N", "x")] == [0, 2, None]


@pytest.mark.parametrize(
    "data, cause",
    [
        (b"\n\n", "empty"),
        (b"a,b\n1,2\n1,2,3\n", "3 cells in line 3"),
        (b'a,b\n1,2\n"1,2\n3,4\n', "quote in line 3"),
        (b"a,a\n1,2\n", '2 columns named "a"'),
    ],
)
def test_a_broken_table_is_refused_with_the_cause(data, cause):
    with pytest.raises(text.TextError, match=cause):
        text.read_table(data, ["a"])


def test_odd_cells_are_kept_and_reported_once():
    warnings = []
    data = "a,b\n,kg\nx ,1\ny ,2\nz\u00a0z,3\nTotal,6\n".encode()
    table = text.read_table(data, ["a"], warnings.append)
    assert [row[0] for row in table.rows] == ["", "x ", "y ", "z\u00a0z", "Total"]
    assert warnings == [
        'in line 2, the column "a" is empty',
        'in line 3, the column "a" ends with a blank',
        'in line 5, the column "a" contains a no-break space',
        "line 6 looks like a total, but was read as a row",
    ]


def test_colour_codes_are_kept_and_reported():
    warnings = []
    assert text.read_values(b"\x1b[32ma\x1b[0m\n", warn=warnings.append) == [
        "\x1b[32ma\x1b[0m"
    ]
    text.read_table(b"a,b\n\x1b[32mx,y\n", ["a"], warnings.append)
    assert len(warnings) == 2 and all("colour codes" in each for each in warnings)


def tasks_of(content):
    return [fields.parse_task(words) for _, words in lists.read_list(content, print)]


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
