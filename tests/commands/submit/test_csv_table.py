"""leoronic_map --csv: a table is read as it was meant, or refused with the fix."""

import csv
import io
import random
import re

import pytest

from commands.bash.placeholders import Fields
from commands.inputs.delimited import NO_SEPARATOR
from commands.port.errors import UsageError
from commands.submit.braces import check_keys
from commands.submit.csv_table import TableSpec, read_table
from node.text import TextError
from tests.support.clusters.distant_worker import distant_cluster


def read(saved, keys="", encoding="utf-8", **options):
    """Return the rows as "a/b c/d", and the warnings."""
    warnings, wanted = [], TableSpec(keys.split(), **options)
    table = read_table(saved.encode(encoding), encoding, wanted, warnings.append)
    if table.doubt:
        raise TextError(table.doubt)
    return " ".join("/".join(row) for row in table.rows), warnings


@pytest.mark.parametrize("wanted", ["", "2", "Size"])
@pytest.mark.parametrize(
    "saved",
    [
        'name,size\n"a, b","1,5"\né,\n"two\nlines",3\n',
        'name;size\r\na, b;1,5\r\né;\r\n"two\r\nlines";3',
        'name\tsize\na, b\t1,5\né\t\n"two\nlines"\t3\n',
        '```csv\nname;size\na, b;1,5\né;\n"two\nlines";3\n```\n',
        'sep=;\nname;size\na, b;1,5\né;\n"two\nlines";3\n',
        'Sizes, 2024;\n;\nname;size\na, b;1,5\n\n;\né;\n"two\nlines";3\n;\n',
        'Sizes\nname, size,,\n"a, b", "1,5",,\né,,,\n"two\nlines", 3,,\n',
    ],
)
def test_every_form_of_a_table_has_the_same_rows(saved, wanted):
    for encoding in ("utf-8", "utf-16"):
        assert read(saved, wanted, encoding)[0] == "a, b/1,5 é/ two\nlines/3"


@pytest.mark.parametrize(
    "saved, keys, rows",
    [
        ("a.txt;0,5;1,5\nb.txt;2,5;3,5\n", "", "a.txt/0,5/1,5 b.txt/2,5/3,5"),
        ("a.txt;0,5;1,5\n", "1 2 3", "a.txt/0,5/1,5"),
        ("0,5;1.234,5\n-2,5;3,5\n", "1", "0,5/1.234,5 -2,5/3,5"),
        ("0,5\t1,5\n2,5\t3,5\n", "2", "0,5/1,5 2,5/3,5"),
        ("1;Doe, Jo\n2;Roe, Al\n", "2", "1/Doe, Jo 2/Roe, Al"),
        ("1,make; ls\n2,cd; ls\n", "2", "1/make; ls 2/cd; ls"),
        ("1,a;b\n2,c\n", "", "1/a;b 2/c"),
        ("1,2,a;b\n", "3", "1/2/a;b"),
        ("1,2\n3,4\n", "2", "1/2 3/4"),
        ("1,2,3\n4,5,6\n", "", "1/2/3 4/5/6"),
        ('"0,5"\n"1,5"\n', "", "0,5 1,5"),
        ("x,y\n1,2\n", "", "1/2"),
        (",n\n0,1\n1,NA\n", "", "0/1 1/NA"),
        ("rate\n0,5\n1,5\n", "rate", "0,5 1,5"),
        ("line\ncd a; ls\ncd b; ls\n", "line", "cd a; ls cd b; ls"),
        ("line\na|b\nc,d\n", "line", "a|b c,d"),
        ("line\na;b\nc\nd\n", "line", "a;b c d"),
        ("Sales, 2024\nname,n\na,1\n", "2", "a/1"),
        ("name,2023\na,1\n", "2023", "a/1"),
        ("2023,2024\n5,6\n", "2024", "5/6"),
        ("Sepal.Length,Sepal.Width\n5.1,3.5\n", "1 2", "5.1/3.5"),
        ("a.txt,x\n5,y\n", "1 2", "a.txt/x 5/y"),
        ("2024-01-31,rain\n2024-02-01,sun\n", "1", "2024-01-31/rain 2024-02-01/sun"),
        ("a.txt,\nb.txt,1\nc.txt,2\n", "2", "a.txt/ b.txt/1 c.txt/2"),
        ("My runs\na.txt,1\nb.txt,2\n", "2", "a.txt/1 b.txt/2"),
    ],
)
def test_the_rows_and_the_command_show_how_to_read_a_table(saved, keys, rows):
    assert read(saved, keys)[0] == rows


@pytest.mark.parametrize(
    "saved, keys, choices",
    [
        ("0,5\n1,5\n", "", "',' none"),
        ("0,5\n1,5\n", "1 4", "',' none"),
        ("0,5\n1\n2\n", "1", "',' none"),
        ("rate\n0,5\n1,5\n", "1", "',' none"),
        ("1,200,000\n1,000\n", "1", "',' none"),
        ("name\na;\nb;\n", "name", "';' none"),
        ("1;0,5;x\n2;1,5\n", "2", "',' ';' none"),
        ("1,a;b\n2,c;d\n", "2", "',' ';'"),
        ("1, a\n2, b;c\n", "2", "',' ';' none"),
        ("Name\nname;size\na;1\n", "name", "';' none"),
    ],
)
def test_two_readings_that_fit_equally_are_offered_as_options(saved, keys, choices):
    with pytest.raises(TextError, match="more than one way") as refusal:
        read(saved, keys)
    assert re.findall(r"--separator (\S+)", str(refusal.value)) == choices.split()
    separators = [NO_SEPARATOR if c == "none" else c[1] for c in choices.split()]
    readings = {read(saved, keys, separator=s, has_header=False)[0] for s in separators}
    assert len(readings) == len(separators)


def test_the_options_overrule_every_guess():
    assert read("a,b\nc,d\n", "2", has_header=False) == ("a/b c/d", [])
    assert read("1,2\n3,4\n", "2", has_header=True) == ("3/4", [])
    assert (
        read("a\nb,c\nd,e\n", "1", separator=",", has_header=False)[0] == "a/ b/c d/e"
    )
    assert read("sep=,\nx:y\n1:2,3\n", "y", separator=":") == ("1/2,3", [])


@pytest.mark.parametrize(
    "saved",
    [
        "a,b\nc,d\n",
        "city,2023\nOslo,7.5\n",
        "2023,2024,2025\n5,6,7\n",
        "z,NA\na,1\nb,2\n",
        "a.txt,size\nb.txt,2\n",
        "Oslo\nRome\n",
    ],
)
def test_a_first_row_that_may_be_a_header_needs_an_option(saved):
    with pytest.raises(TextError, match="Add --header or --no-header"):
        read(saved, "1")
    rows = saved.replace(",", "/").split()
    assert read(saved, "1", has_header=True) == (" ".join(rows[1:]), [])
    assert read(saved, "1", has_header=False) == (" ".join(rows), [])


def test_no_row_is_taken_for_a_header_below_one_that_lacks_a_name():
    with pytest.raises(TextError, match="may be a header or values"):
        read("x,y\na,low,low\nb,1,2\nc,3,4\n", "2")


def test_a_short_header_is_not_taken_for_a_title():
    with pytest.raises(TextError, match="Remove the lines above the header"):
        read("name\na,1\nb,2\n", "2", has_header=True, separator=",")


def test_rows_that_only_their_header_keeps_whole_need_an_option():
    with pytest.raises(TextError, match="or --separator none"):
        read("name\nann,30\nbob,25\n", "name")
    assert read("name\nann,30\n", "name", separator=NO_SEPARATOR) == ("ann,30", [])


def test_a_table_of_one_column_may_mix_its_line_ends():
    assert read("name\rann\nbob\rcy\n", "name") == ("ann bob cy", [])
    with pytest.raises(TextError, match="or --separator none"):
        read("name\nann,30\rbob,25\rcy,7\n", "name")


@pytest.mark.medium
def test_random_spreadsheets_are_read_correctly_or_refused():
    cells = ["0,5", "1.234,5", "7", "a.txt", "Doe, Jo", "x;y", "a|b", 'say "hi"', "z"]
    understood = 0
    for seed in range(2000):
        rng, saved = random.Random(seed), io.StringIO()
        width, has_header = rng.randint(2, 4), rng.random() < 0.5
        rows = [rng.choices(cells, k=width) for _ in range(rng.randint(3, 6))]
        header = [list("abcd"[:width])] * has_header
        csv.writer(saved, delimiter=rng.choice(",;\t")).writerows(header + rows)
        wanted = TableSpec(["a"]) if has_header else TableSpec([str(width)], "", False)
        try:
            table = read_table(saved.getvalue().encode(), "", wanted, len)
        except TextError:
            assert not has_header, seed
        else:
            assert table.rows == rows, seed
            understood += 1
    assert understood > 1900


def names_in(saved, keys, **options):
    return read_table(saved.encode(), "", TableSpec(keys.split(), **options), len).names


def test_columns_are_found_regardless_of_case_but_exact_names_win():
    found = names_in("File Name,n,N\n", "file_name N x")
    assert found == {"file_name": 0, "N": 2}


def test_a_number_is_a_name_only_in_a_header_and_beyond_the_last_position():
    assert names_in("id,10,2023\n", "id 10 2023") == {"id": 0, "10": 1, "2023": 2}
    assert names_in("5,10\n6,11\n", "2 10") == {}
    assert names_in("5,10\n6,11\n", "2 10", has_header=True) == {"10": 1}
    with pytest.raises(TextError, match="named 2, which is not column number 2"):
        read("id,1,2\na,b,c\n", "id 2")


def test_a_repeated_header_is_skipped():
    rows, (warning,) = read("a,b\n1,2\n\ufeffa,b\n3,4\na,b,\n", "a")
    assert rows == "1/2 3/4" and warning.startswith("line 3 repeats the header")


@pytest.mark.parametrize(
    "saved, cause",
    [
        ("\n\n", "empty"),
        ("a,b\n1,2\n1,2,3\n", "3 cells in line 3"),
        ('a,b\n1,2\n"1,2\n3,4\n', "quote in line 3"),
        ("a,a\n1,2\n", '2 columns named "a"'),
        ("A,A_\n1,2\n", r"write \{1\} or \{2\}"),
    ],
)
def test_a_broken_table_is_refused_with_the_cause(saved, cause):
    with pytest.raises(TextError, match=cause):
        read(saved, "a")


@pytest.mark.parametrize(
    "cell, rest, cause",
    [
        ("x ", "1", "a blank"),
        ("x\u00a0", "1", "a blank"),
        ("\x1b[32mx", "1", "colour codes"),
        ("#N/A", "1", "error value"),
        ("Total", "1", "a total"),
        ("b", "a", "a header"),
    ],
)
def test_a_cell_that_is_probably_a_mistake_needs_quotes(cell, rest, cause):
    with pytest.raises(TextError, match=f"{cause}.* in line 3"):
        read(f"a,b\n,2\n{cell},{rest}\n", "a")
    assert read(f'a,b\n,2\n"{cell}",{rest}\n', "a") == (f"/2 {cell}/{rest}", [])


# --- braces ---------------------------------------------------------------------------

COLUMNS = ["name", "Sepal.Length", "size (kB)", "point", "rate"]


def check(command):
    return check_keys(command, Fields(len(COLUMNS), {"name": 0}), COLUMNS)


@pytest.mark.parametrize(
    "command, meant",
    [
        ("echo {Sepal.Lenght}", "Sepal.Length"),
        ("echo >{Sepal.Lenght/.}.txt", "Sepal.Length"),
        ("echo {nmae}", "name"),
        ("echo {size (MB)}", "size (kB)"),
        ('echo "{size(kB)}"', "size (kB)"),
        ("x={rtae}; echo $x", "rate"),
        ("for x in {rtae}; do :; done", "rate"),
        ("sed s/RATE/{rtae}/ in", "rate"),
        ("bash -c 'echo {rtae}'", "rate"),
        ("python3 -c 'print(\"{Sepal.Lenght}\")'", "Sepal.Length"),
        ("awk '{print {Sepal.Lenght}}'", "Sepal.Length"),
        ("jq '{names}'", "name"),
        ("perl -e '$h{rates}=1'", "rate"),
        ("sed 's/{names}/{name}/'", "name"),
        ("cat <<END\n{Sepal.Lenght}\nEND", "Sepal.Length"),
    ],
)
def test_a_misspelt_column_is_refused_with_the_nearest_name(command, meant):
    with pytest.raises(UsageError, match=re.escape(f"Did you mean {{{meant}}}?")):
        check(command)


@pytest.mark.parametrize(
    "command",
    [
        "awk '{print}' {name}",
        "awk '{print $1} {rates++} {next}'",
        "bash -c \"awk '{print}' {name}\"",
        "jq '{id} | {rate: .rate}'",
        "echo ${rates} ${Sepal:-1} '${names}' a{b,c} {1..3} {a..z}",
        "python3 -c 'rates = 1; print(f\"{rates} {rates:.2f} {x.y} {0}\")'",
        "python3 plot.py --title '{rate:.2f} {rate!r} {x.y}'",
        "kubectl get -o jsonpath='{.rate}'; docker inspect -f '{{.Name}}'",
        "grep -E 'a{12}' {name}",
        "echo \\{rates\\} {\"\"rates} '{''colour}'",
    ],
)
def test_braces_that_are_meant_for_a_program_pass(command):
    assert check(command) is None


# --- on a node ------------------------------------------------------------------------


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=121) as cluster:
        yield lambda table, words: cluster.sh(
            f"printf '{table}' >t; leoronic_map --csv t {words}", cluster.top
        )


@pytest.mark.medium
@pytest.mark.parametrize(
    "table, words, printed",
    [
        (r"a.txt;0,5;1,5\n", "echo {2}+{3}", "0,5+1,5"),
        (r"0,5\n1,5\n", "--separator none echo", "0,5 1,5"),
        (r"a,b\tc\n", r"--separator '\t' --no-header echo {1}", "a,b"),
        (r"5;10\n6;11\n", "--header echo {10}", "11"),
        (r"city,2023\nOslo,7.5\ncity,2023\n", "echo {2023} {2023.}", "7.5 7"),
        (r"x\na;b\nc\n", "echo {x}", "a;b c"),
        (r"No.;size, kg;x\n1;2;3\n", "'echo {No.} {size, kg} {x}'", "1 2 3"),
        (r"x\n1\n", """'echo {x} \\{y\\} "{""y}"'""", "1 {y} {y}"),
        (r"x\n1\n", "--send t --home . echo {x}", "1"),
    ],
)
def test_a_map_runs_the_rows_of_its_table(shell, table, words, printed):
    code, out, err = shell(table, words)
    assert (code, out.split()) == (0, printed.split()), err


@pytest.mark.medium
@pytest.mark.parametrize(
    "table, words, message",
    [
        (r"0,5\n1,5\n", "echo", "or --separator none for 1 column"),
        (r"Sepal.Length\n5\n", "echo {Sepal.Lenght}", "mean {Sepal.Length}?"),
        (r"5,10\n6,11\n", "echo {2} {10}", "add --header"),
        (r"a\nb\n", "--separator ab echo", "--separator can't be ab"),
        (r"a\nb\n", "--header --no-header echo", "only one"),
    ],
)
def test_a_map_adds_nothing_for_a_doubtful_table(shell, table, words, message):
    code, out, err = shell(table, words)
    assert (code, out) == (2, "") and message in err, err
