"""A line of GNU parallel or xargs gives that program's result, or is refused.

The exceptions are the rows of the manual's table of other meanings.
"""

import os
import re

import pytest

from commands.manual.other_tools_page import OTHER_MEANINGS
from tests.support import requires
from tests.support.clusters.nodes import Member

pytestmark = pytest.mark.medium
TOOLS = {"parallel": "parallel --will-cite -k", "xargs": "xargs"}
NAMES = [
    *r"""a.b .rc d/.rc . .. ..x a. a.b/ a.b/c / /a ./a a//b a.tar.gz -n -- * ? [a] ~
    # ! {} {#} $HOME $(id) `id` ; & | > ' " \ a\ \n %s é 計算 a=b""".split(),
    *["a b.c d", " a", "a ", "\ta", "a\rb", "\x1b[0m", "\udcff", "e\u0301", "x" * 255],
]
SAME = {
    "parallel": [
        r"printf 'a\0\0b\0' | TOOL -0 printf '[%s]' {}",
        r"printf 'a\n\nb\n \n' | TOOL -r printf '[%s]' {}",
        r"printf 'a b\nc d\n' | TOOL -n2 printf '[%s]' {}",
        "seq 4 | TOOL -N2 echo {2}",
        "seq 4 | TOOL -N2 echo out/{2.}",
        """seq 4 | TOOL -N2 "awk 'BEGIN{print {2}}'" """,
        "seq 2 >f; seq 3 4 >g; TOOL -a f -a g echo",
        "seq 2 >f; seq 3 | TOOL -a - -a f echo {2} {1}",
        "seq 2 >f; TOOL echo :::: f ::::+ f",
        "TOOL printf '[%s]' {} ::: '' a ::: b",
        "TOOL -n2 echo {/.} {#} ::: a/b.c .d e",
        "TOOL basename {.}.x ::: d/.rc",
        "TOOL basename out/{.} ::: .d/a.x .b.c",
        "TOOL echo </dev/null",
    ],
    "xargs": [
        "TOOL -0 -n1 printf '[%s]' <names0",
        "TOOL -0 -n7 printf '[%s]' <names0",
        "TOOL -0 -I@ printf '[%s]' x@y <names0",
    ],
}
REFUSED = {
    r"printf 'a\nb\nc\n\0' | TOOL touch": "NUL",
    r"printf 'a\nb\0' | TOOL touch": "NUL",
    r"printf 'a\n\0b\n\0' >f; TOOL -a f touch": "NUL",
    r"printf 'a\n\0b\n' | TOOL touch": "NUL",
    "printf a0b0 | TOOL -d 0 echo": r"tr 0 '\n'",
    "printf a,b | TOOL -d , echo": r"tr , '\n'",
    "seq 2 | TOOL -n0 echo": "# {}",
    "seq 2 | TOOL echo {%}": "{#}",
    "seq 2 | TOOL 'echo {= =}'": "use bash",
    "seq 2 | TOOL 'echo {==}'": "use bash",
    "seq 4 | TOOL -N2 'echo @{2}'": "may be a value",
    "TOOL rm -rf out/{/.} ::: a.zip d/.rc": "whole folder",
    "TOOL 'rm -r \"{.}\"; ls' ::: ./.rc": "whole folder",
    "TOOL ls {2.}/x ::: a ::: .rc": "whole folder",
    "seq 2 | TOOL --skip echo": "tail -n +2",
    "TOOL --results out 'echo >{}.o' ::: a": "logs --csv JOB",
    "mkdir out; TOOL --results out/ 'echo >{}.o' ::: a": "--results 'out*'",
    "TOOL --results log.csv 'echo >{}.o' ::: a": "logs --csv JOB",
    "TOOL --results 'out/{}' 'mkdir out; echo >out/{}' ::: a": "--results 'out/*'",
}
DIFFERENT = {  # by row: a line, and what it prints here
    "-n, -N, --max-args N": ("seq 2 | TOOL -n2 echo x{}", "x1 x2\n"),
    "-I TEXT": ("TOOL -I X echo hi ::: a", "hi\n"),
    "-d, -m SIZE": ("echo aKb | TOOL -d 1K echo", "aKb\n"),
    "--retries N": ("TOOL --retries 1 'echo x; false {}' ::: a", "x\nx\n"),
    "an empty or blank line": (r"printf 'a\n\n \n' | TOOL echo", "a\n"),
    "CRLF, a byte order mark": (r"printf 'a\r\n' | TOOL echo", "a\n"),
    "a command of several words": ("TOOL echo 'a  b' ::: c", "a  b c\n"),
    '"{}"': ("""TOOL 'echo "{}"' ::: 'a b'""", "a b\n"),
}


@pytest.fixture(scope="module")
def node():
    with Member(env={"LEORONIC_CORES": "2"}) as member:
        yield member


@pytest.fixture
def run(node, tmp_path):
    def run_line(line, tool="leoronic map"):
        folder = tmp_path / tool.split()[0]
        folder.mkdir(exist_ok=True)
        names = list(map(os.fsencode, NAMES))
        (folder / "names").write_bytes(b"\n".join(names) + b"\n")
        (folder / "names0").write_bytes(b"\0".join([*names, b"a\nb", b"", b"\r", b""]))
        return node.sh(line.replace("TOOL", tool), cwd=folder)

    return run_line


@pytest.mark.parametrize("tool, line", [(t, x) for t in SAME for x in SAME[t]])
def test_a_line_prints_what_it_prints_there(run, tool, line):
    requires.programs(tool)
    assert run(line)[:2] == (0, run(line, TOOLS[tool])[1])


def test_awkward_names_and_their_parts_are_those_of_gnu_parallel(run):
    requires.programs("parallel")
    line = "TOOL \"printf '[%s]' {} {.} {/} {//} {/.} {#}; echo\" <names"
    ours = run(line)
    assert ours[:2] == (0, run(line, TOOLS["parallel"])[1])
    printed = [row.partition(b"][")[0][1:] for row in ours[1].split(b"\n")[:-1]]
    assert printed == list(map(os.fsencode, NAMES))


@pytest.mark.parametrize("line", REFUSED)
def test_any_other_use_is_refused_with_what_to_type(node, run, line):
    before = len(node.rows())
    code, out, err = run(line)
    assert (code, out, len(node.rows())) == (2, b"", before)
    assert REFUSED[line] in err.decode()


@pytest.mark.parametrize("row", DIFFERENT)
def test_what_differs_has_its_row_in_the_manual(run, row):
    requires.programs("parallel")
    line, printed = DIFFERENT[row]
    assert run(line)[1] == printed.encode() != run(line, TOOLS["parallel"])[1]
    assert row in OTHER_MEANINGS


def test_the_advice_for_a_refused_list_or_results_works(run, tmp_path):
    for source, option in (r"printf 'a\nb\n\0'", ""), ("printf a0b0", "-d 0"):
        said = run(f"{source} | TOOL {option} echo")[2].decode()
        advised = re.search(r"through: (tr .*')", said)[1]
        assert run(f"{source} | {advised} | TOOL echo")[:2] == (0, b"a\nb\n")
    line = 'TOOL %s \'mkdir -p o""ut; touch {}.log o""ut/{}\' ::: a'
    advised = re.search("use: (.*)", run(line % "--results out")[2].decode())[1]
    assert run(line % advised)[0] == 0
    assert (tmp_path / "leoronic/out/a").exists()
    assert not (tmp_path / "leoronic/a.log").exists()


@pytest.mark.parametrize("results", ["out", "out/", "'*.o'", "r.txt", "."])
def test_results_that_the_line_names_or_that_are_no_folder_are_taken(run, results):
    assert run(f"TOOL --dry-run --results {results} 'cp {{}} out/' ::: a")[0] == 0
