"""With --max-args, bash gets each value as one word, or the command is refused."""

import subprocess

import pytest

from commands.bash.placeholders import Fields, PlaceholderError, RowKind, Template

GROUP = Fields(2, kind=RowKind.GROUP)
VALUES = ["a b.x", "plain.y", 'it\'s $(id) `id` \\ "*"\n;.z', ""]


@pytest.mark.parametrize(
    "command, word",
    [
        ("show", "{0}"),
        ("show {.}", "{1}"),
        ('show "{}" # >{}', "{0}"),
        ("show out/{.}.png", "out/{1}.png"),
        ("show 'in {}':\"to {.} {#}\"{2}", "in {0}:to {1} 7plain.y"),
        ("d=D; show $d{}$d", "D{0}D"),
        ('for f in x{}; do show "$f"; done', "x{0}"),
        ('all=({}); show "${all[@]}"', "{0}"),
        ("cat <(show -i={})", "-i={0}"),
        ("exec 3>&1; x=`show {}/ >&3`", "{0}/"),
        ("bash -c 'show \"{}\"'", "{0}"),
        ("bash -c \"show 'a {.}'/{}.z\"", "a {1}/{0}.z"),
        ("bash -c 'show \"$@\"' _ {}", "{0}"),
    ],
)
def test_a_word_is_repeated_for_each_value(command, word):
    show = "show() { printf '%s\\0' \"$@\"; }; export -f show\n"
    line = show + Template(command, GROUP).fill(7, VALUES)
    printed = subprocess.check_output(["bash", "-c", line], text=True)
    assert printed.split("\0")[:-1] == [word.format(v, v[:-2]) for v in VALUES]


def test_paths_in_a_repeated_word_lead_to_the_workspace():
    template = Template("cp {} /top/out/{/} >{1/}.{#}", GROUP, ["/top"])
    assert template.fill(1, ["/top/a", "b"]) == "cp ./a b ./out/a ./out/b >a.1"


@pytest.mark.parametrize(
    "command",
    [
        "cat {} >{.}.out",
        "wc <{}",
        "cat <<<{}",
        "cat <<END\n{}\nEND",
        "sh -c 'cat >{}'",
        "x={}; echo $x",
        "export x={}",
        "env x={} true",
        "{}",
        "nice {}",
        "bash {}",
        "python3 -u {}",
        "bash -c {}",
        "python3 -c 'print(\"{}\")'",
        "echo $(({} + 1))",
        "[[ -e {} ]]",
        "echo ${x:-{}}",
        "echo {}$(cat {})",
        'bash -c "cat $d/{}"',
    ],
)
def test_a_place_for_a_single_value_is_refused(command):
    with pytest.raises(PlaceholderError, match="for f in"):
        Template(command, GROUP)
