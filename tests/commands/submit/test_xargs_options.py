"""Options of xargs and GNU parallel print what they print there."""

import re
import shlex

import pytest

from commands.following import tagging
from tests.support import requires
from tests.support.clusters.nodes import Member

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def node():
    with Member(env={"LEORONIC_CORES": "2"}) as member:
        yield member


@pytest.mark.parametrize(
    "line",
    [
        "seq 5 | TOOL -n2 echo",
        "seq 5 | TOOL -P1 -n 1 echo x",
        "printf 'a b\\0c\\0d\\0' | TOOL -0rn2 printf '%s,'",
        "printf 'a b\\nc\\n' | TOOL -I{} echo '<{}>' {}",
        "seq 2 | TOOL -I % sh -c 'echo % %.txt'",
        "seq 2 | TOOL -I{} echo hello",
        "seq 2 | TOOL -I{} printf -- '%s-' {}",
        "seq 2 | TOOL -r -n1 printf --",
        "TOOL -r echo never </dev/null",
        "seq 3 >list; TOOL -a list -n1 echo",
        "seq 3 >1-3; TOOL --arg-file=1-3 -n2 printf %s. --",
        ": >empty; TOOL -r -a empty echo never",
        "TOOL -a <(seq 2) -I{} echo {}",
    ],
)
def test_as_in_xargs(node, line, tmp_path):
    ours, theirs = (
        node.sh(line.replace("TOOL", tool), cwd=tmp_path)
        for tool in ("leoronic map", "xargs")
    )
    assert ours[:2] == theirs[:2] and ours[0] == 0
    assert not re.sub(b"leoronic: (the limit of 1|sends) .*\n", b"", ours[2])


@pytest.mark.parametrize(
    "line",
    [
        "--tag 'printf \"1\\n\\n2%.0s\" {}; echo e{#} >&2' ::: a 'b c' $'\\xff' '\\n'",
        "--tag echo ::: 1 2 ::: x y",
        "--tag -n2 echo ::: a 'b c' d",
        "--tag true ::: a",
        "--tag seq ::: 300000 2",
        "--tag 'printf a; sleep 0.5; echo b; sleep 0.5; echo {}' ::: 1 2",
        "-a <(seq 2) -a <(echo a) echo {2}{1}",
        "-a <(seq 2) echo ::: a b",
    ],
)
def test_as_in_gnu_parallel(node, line, tmp_path):
    requires.programs("parallel")
    theirs = node.sh("parallel --will-cite -k " + line, cwd=tmp_path)
    assert node.sh("leoronic map " + line, cwd=tmp_path) == theirs


@pytest.mark.parametrize("tool", ["leoronic map", "leoronic_map", "bash LAUNCHER map"])
def test_piped_values_are_never_ignored_in_silence(node, tool, tmp_path):
    tool = tool.replace("LAUNCHER", shlex.quote(str(node.program / "leoronic")))
    for options, result in ("-n1", (2, b"")), ("", (0, b"x\n")):
        code, out, err = node.sh(f"seq 2 | {tool} {options} echo -- x", cwd=tmp_path)
        assert (code, out) == result and b"standard input is not read" in err
    loop = f"seq 2 | while read -r x; do {tool} -n1 echo -- $x; done"
    assert node.sh(loop, cwd=tmp_path) == (0, b"1\n2\n", b"")


@pytest.mark.parametrize("command", ["echo a \\", "cat <<E\nhi\nE", "cat <<E\nhi"])
def test_with_i_a_command_without_a_placeholder_is_unchanged(node, command, tmp_path):
    ours = node.ask("map", "-I{}", command, "--", "value", cwd=tmp_path)
    assert ours[:2] == node.sh("bash -c " + shlex.quote(command))[:2]


def test_tags_are_added_by_whoever_prints(node, tmp_path):
    line = "leoronic map --tag --no-wait --name tagged seq -- 1 2; leoronic wait tagged"
    advice = re.search(b"see: (.*)", node.sh(line, cwd=tmp_path)[2])[1].decode()
    assert node.sh(advice)[1] == b"1\t1\n2\t1\n2\t2\n"
    assert node.call("leoronic_logs", "tagged") == "1\n1\n2\n"


def test_an_interrupted_tagged_file_is_completed_with_tags(node, tmp_path):
    gate = tmp_path / "gate"
    (tmp_path / "work").mkdir()
    script = f"""
        leoronic map --tag --name cut 'seq {{}}; [ {{}} = 1 ] ||
            until [ -e {gate} ]; do sleep 0.1; done; echo end' -- 1 2 3 >out &
        until grep -q end out; do sleep 0.1; done; kill $!; wait; touch {gate}
        leoronic wait cut && leoronic logs cut --complete && cat out"""
    lines = node.sh(script, cwd=tmp_path / "work")[1].decode().splitlines()
    assert lines == [f"{n}\t{x}" for n in (1, 2, 3) for x in [*range(1, n + 1), "end"]]


def test_a_value_that_is_too_long_for_a_tag_is_refused(node):
    code, out, err = node.ask("map", "--tag", "echo", "--", "x" * 5000)
    assert (code, out) == (2, b"") and b"--tag takes fewer" in err


def test_a_piece_of_short_lines_grows_by_a_limited_amount():
    tag = b"x" * 4000 + b"\t"
    piece = tagging.portion(b"\n" * (1 << 20), tag)
    assert 0 < len(tagging.tagged(piece, tag, False)) < 2 * tagging.TAGS_BYTES_MAX
