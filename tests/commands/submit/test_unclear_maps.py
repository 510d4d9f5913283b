"""An unclear map is refused, and ordinary braces reach their program."""

import re
import shlex

import pytest

from commands.port.caller import COMPLETE
from tests.support.fakes.offline_comrade import OfflineComrade


def ask_map(*words, stdin=None):
    """Return the answer to a map, and the values of the tasks that it has added."""
    comrade = OfflineComrade()
    for name in "Icon\r", "my file":
        (comrade.directory / name).touch()
    (comrade.directory / "lines").write_text("1\n2\n")
    (comrade.directory / "titled").write_text("Sales\nname,2024\na,1\nb,2\n")
    (comrade.directory / "reads").write_text("@a\nAC\n+\nII\n@b\nAC\n")
    words = "map", "--no-send", "--no-wait", *words
    client = comrade.client(*words, cwd=str(comrade.directory))
    comrade.settle()
    if stdin is not None:
        mark = re.search(rb"(?m)^[IF] (\S+)", client.got)[1]
        client.connection.feed(stdin + mark + COMPLETE)
        comrade.settle()
    assert not comrade.logged
    return client.answer, [record.value for record in comrade.records()]


def assert_refused(advice, *words, **more):
    answer, added = ask_map(*words, **more)
    assert (answer.code, added) == (2, []) and advice in " ".join(answer.err), answer


@pytest.mark.parametrize(
    "command, advice",
    [
        ("cp {} {2}.bak", "Write {} for the value"),
        ('cp {} "old_{2}"', "{2} is no placeholder"),
        ("cp {} {}.{1}", "{1} is no placeholder"),
        ("convert {} {1/.}.png", "{1/.} is no placeholder"),
        ("sort {} >{2}", "{2} is no placeholder"),
        ("grep x {2}", "{2} is no placeholder"),
        ("sed s/a/{1}/ {}", "{1} is no placeholder"),
        ("bash -c 'cp {} {3}'", "{3} is no placeholder"),
        ("cp {} {name}.bak", "{name} is no placeholder"),
        ("convert {file} out.png", "{file} is no placeholder"),
        ("convert {} {./}.png", "{./} is no placeholder"),
        ("echo {} {%}", "--needs gpu"),
        ("echo {= s/a/b/ =}", "use bash"),
        ("cp {} {..}", "use bash"),
        ("cp {} $PARALLEL_SEQ", "{#}"),
    ],
)
def test_a_mistyped_placeholder_is_refused(command, advice):
    assert_refused(advice, command, "--", "a")


@pytest.mark.parametrize(
    "command",
    [
        "awk '{print} {n++} END {print n}' {}",
        "find {} -name '*.c' -exec wc -l \\{\\} +",
        "grep -E '[0-9]{2}|a{3}|x[ab]{1}' {}",
        "zgrep -E 'a{2}' {}",
        "sed -E 's/ {2}/ /; s/\\(a\\)\\{2\\}/b/; /x/{p}' {}",
        "python3 match.py '^[0-9]{4}-\\d{2}(ab){3}' '.{8}' {}",
        "[[ {} =~ a{2} ]]",
        "mkdir {}/{1..3} {}/{a,b} ${HOME}/${1}",
        """curl -w '%{http_code}' -d '{"n": {"m": 2}}' {}""",
        "jq '{name} | {a: 1}' {}",
        "python3 -c 'print(\"{0} {1}\".format(1, 2))' {}",
        "python3 rename.py --to '{stem}.txt' {}",
        "git show HEAD@{2} @{u} HEAD^{tree} {}",
        "pdflatex '\\def\\n{2}\\input{main}' {}",
        "{ cat {}; } >out; exec {fd}>lock",
        "seq 2 | parallel echo {%} {1} {}",
        "cp {} \\{2\\} '{''2}' \"{\"\"2}\"",
    ],
)
def test_ordinary_braces_pass_without_a_message(command):
    answer, _ = ask_map("--dry-run", command, "--", "a")
    assert (answer.code, answer.lines) == (0, [command.replace("{}", "a")]), answer
    assert not [line for line in answer.err if "{" in line]


@pytest.mark.parametrize(
    "line, advice",
    [
        ("lines wc -l {}", "/dev/stdin"),
        ("lines 'sort >{.}.out'", "{#} is its number"),
        ("lines 'sort >{1}.out'", "{#} is its number"),
        ("titled --header cat", "--header-lines N"),
        ("reads --block 1 cat", "intact"),
        ("lines --record-lines 3 cat", "only 2 of 3 lines"),
    ],
)
def test_unclear_pieces_are_refused(line, advice):
    assert_refused(advice, "--dry-run", "--pipepart", *shlex.split(line))


@pytest.mark.parametrize(
    "command", ["jq '{}'", "sed 's/{}/x/'", "xargs -I{} cp {} d", "python3 -c 'd = {}'"]
)
def test_braces_for_a_program_pass_with_pieces(command):
    answer, _ = ask_map("--dry-run", "--pipepart", "lines", command)
    assert answer.code == 0, answer


@pytest.mark.parametrize(
    "options, stdin, values",
    [
        ("", b"a\nIcon\r\n", ["a", "Icon\r"]),
        ("", b"a\r\nb\r\n", ["a", "b"]),
        ("-0", b"Icon\r\0", ["Icon\r"]),
        ("--encoding cp1252", b"caf\xe9\r\n", ["caf\u00e9"]),
        ("--encoding cp1252 --csv - --header", b"x\ncaf\xe9\n", ["caf\u00e9"]),
        ("-n2", b"my file\n", ["'my file'"]),
    ],
)
def test_a_clear_list_gives_its_values(options, stdin, values):
    answer, added = ask_map(*options.split(), "touch {}", stdin=stdin)
    assert (answer.code, added) == (0, values), answer


@pytest.mark.parametrize(
    "options, stdin, advice",
    [
        ("", b"Icon\r\n", "exists too"),
        ("", b"Icon\r\nIcon", "exists too"),
        ("-n2", b"a b c\n", "xargs -n1"),
        ("--csv -", b"x\ncaf\xe9\n", "--encoding"),
        ("--csv -", b"Ann,Rome\nBob,Oslo\n", "--header or --no-header"),
        ("--csv - echo {colour}", b"name,color\na,red\n", "Did you mean {color}?"),
        ("--encoding nonsense", b"a\n", "--encoding can't be"),
        ("--encoding ascii", b"\xe9\n", "correct --encoding"),
    ],
)
def test_an_unclear_list_is_refused(options, stdin, advice):
    assert_refused(advice, *options.split(), "touch", stdin=stdin)
