"""Values stay text wherever their placeholder is. A real bash runs the commands."""

import os
import random
import subprocess

import pytest

from commands.bash.placeholders import Fields, PlaceholderError, Template, join_words

VALUES = [
    "plain",
    "two  words",
    "$(touch ran)",
    "`touch ran`",
    "'; touch ran; '",
    '"; touch ran; "',
    "\\'; touch ran; #",
    "a[$(touch ran)]",
    "back\\slash\\",
    "*",
    "$HOME",
    "line\nbreak",
    "{}",
    "a,b",
    "2",
    "",
    "\u00e9!",
]
# Each prints the value between < and >.
PLACES = [
    "printf '<%s>' {}",
    "printf '<%s>'",
    "printf '<%s>'\n",
    'printf %s "<{}>"',
    "printf %s '<{}>'",
    "printf %s $'<{}>'",
    "printf %s \"$(printf '<%s>' {})\"",
    'printf %s "$(printf %s "<{}>")"',
    "printf %s \"`printf '<%s>' {}`\"",
    "printf %s \"`printf %s '<{}>'`\"",
    'printf %s "<${unset:-{}}>"',
    "x=${unset:-{}}; printf '<%s>' \"$x\"",
    'x=; printf %s "<$x{}>"',
    "x=; printf '<%s>' \"$x\"{}",
    "x=; printf '<%s>' $x{}''",
    "printf '<%s>' {}>&1",
    "head -c -1 <<END\n<{}>\nEND",
    "head -c -1 <<'END'\n<{}>\nEND",
    "cat <<END >/dev/null\nit's\nEND\nprintf '<%s>' {}",
    "printf %s \"$(case x in x) printf '<%s>' {};; esac)\"",
    "# it's {}\nprintf '<%s>' {}",
    "a=({}); printf '<%s>' \"${a[@]}\"",
    "for v in {}; do printf '<%s>' \"$v\"; done",
    "f() { printf '<%s>' \"$1\"; }; f {}",
    "cat <(printf '<%s>' {})",
    "n=$(( $(printf %s {} | wc -c) + 1 )); printf '<%s>' {}",
    "((printf '<%s>' {}) | cat)",
    "(((printf '<%s>' {}); :) | cat)",
    "((: '))'; printf '<%s>' {}) | cat)",
    "printf %s \"$((printf '<%s>' {}) | cat)\"",
    "bash -c 'printf \"<%s>\" {}'",
    "sh -ec \"printf %s '<{}>'\"",
    "echo | xargs sh -c 'printf %s \"<{}>\"'",
    "eval \"printf '<%s>' {}\"",
    "bash <<'END'\nprintf '<%s>' {}\nEND",
]


def printed(commands, directory, **environment):
    """Run each command in a subshell; return what each printed."""
    script = "".join(f"(\n{command}\n); printf '\\0'\n" for command in commands)
    (directory / "script").write_text(script)
    done = subprocess.run(
        ["bash", "script"],
        cwd=str(directory),
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
    )
    assert not (directory / "ran").exists(), script
    assert not done.stderr, script
    return done.stdout.decode().split("\0")[:-1]


def filled(command, *row, fields=None, roots=()):
    return Template(command, fields or Fields(), roots).fill(7, row)


@pytest.mark.medium
@pytest.mark.parametrize("command", PLACES)
def test_a_value_stays_text(command, tmp_path):
    commands = [filled(command, value) for value in VALUES]
    assert printed(commands, tmp_path) == [f"<{value}>" for value in VALUES]


@pytest.mark.parametrize(
    "words",
    [
        ["printf", "%s", "<{}>"],
        ["printf", "<%s>"],
        ["bash", "-c", "printf '<%s>' {}"],
        ["bash", "-c", 'printf "<%s>" "$1"', "-", "{}"],
    ],
)
def test_a_value_stays_text_among_a_programs_arguments(words, tmp_path):
    commands = [filled(join_words(words, Fields()), value) for value in VALUES]
    assert printed(commands, tmp_path) == [f"<{value}>" for value in VALUES]


@pytest.mark.medium
def test_random_values_stay_text(tmp_path):
    rng = random.Random(57)
    pieces = [*"'\"\\`$(){}[] \t\n;&|<>#!*?~,=", "$(touch ran)", "${", "x"]
    cases = [
        (command, "".join(rng.choices(pieces, k=rng.randint(1, 8))))
        for command in PLACES * 10
    ]
    commands = [filled(command, value) for command, value in cases]
    assert printed(commands, tmp_path) == [f"<{value}>" for _, value in cases]


@pytest.mark.parametrize(
    "command",
    [
        "echo $(({} + 1))",
        "(( {} > 1 ))",
        "(((1 + 2) * {}))",
        "(( m[')'] + {} ))",
        'echo $((m[")"] + {}))',
        'echo $(("{}" + 1))',
        "((( {} > 1 )) | cat)",
        'echo $(($(echo ")" | wc -c) + {}))',
        "echo $[{}]",
        "echo ${x:{}}",
        "echo ${a[{}]}",
        "a[{}]=1",
        "[[ {} -eq 1 ]]",
        "let x={}",
        "bash -c 'echo $(({}))'",
        "bash -c 'echo ${}'",
    ],
)
def test_only_a_harmless_value_is_accepted_where_bash_would_evaluate_it(command):
    assert filled(command, "12") == command.replace("{}", "12")
    with pytest.raises(PlaceholderError):
        filled(command, "a[$(id)]")


def test_a_value_cannot_end_a_here_document():
    for value in ("END", "x\nEND\nid"):
        with pytest.raises(PlaceholderError, match="here-document"):
            filled("cat <<'END'\n{}\nEND", value)


def test_a_value_that_is_the_whole_command_of_a_shell_is_run(tmp_path):
    lines = [join_words(["bash", "-c", "{}"], Fields()), "eval {}", "sh -c '{} | cat'"]
    commands = [filled(line, "echo a; echo b") for line in lines]
    assert printed(commands, tmp_path) == ["a\nb\n"] * 3


@pytest.mark.parametrize(
    "value, parts",
    [
        ("d/a.tar.gz", "d/a.tar a.tar.gz d a.tar 7"),
        ("a", "a a . a 7"),
        ("a/b/", "a/b/ '' a '' 7"),
        ("/a", "/a a / a 7"),
        ("d.x/.rc", "d.x/ .rc d.x '' 7"),
    ],
)
def test_placeholders_select_the_parts_of_a_path(value, parts):
    assert filled("{.} {/} {//} {/.} {#}", value) == parts


def test_numbers_and_names_are_placeholders_only_with_lists_or_columns():
    assert filled("grep -E 'a{2}' {}", "f") == "grep -E 'a{2}' f"
    fields = Fields(2, {"out file": 1})
    command = "x {2/.} {1} {out file//} ${1} {3} {}"
    expected = "x c 'a 1' b ${1} {3} 'a 1' b/c.d"
    assert filled(command, "a 1", "b/c.d", fields=fields) == expected


def test_text_that_only_looks_like_a_placeholder_is_left_alone():
    assert filled("find -exec x \\{} ${#} \\; #{}", "v").endswith("\\{} ${#} \\; #{}")
    assert filled("awk '{print ${}}'", "2") == "awk '{print $2}'"
    assert filled("echo {1..{}}", "3") == "echo {1..3}"


@pytest.mark.parametrize("command", ["echo # note", "echo 'open"])
def test_a_value_is_not_appended_where_it_would_be_lost(command):
    with pytest.raises(PlaceholderError, match="Write {}"):
        filled(command, "v")


@pytest.mark.parametrize(
    "command, value, expected",
    [
        ("cat /my\\ dir/a '/my dir/b' {}", "/my dir/c", "cat ./a './b' ./c"),
        ("cc -I'/my dir' {}", "x", "cc -I''\"${LEORONIC_WORKSPACE}\"'' x"),
        ("cd d; cat {}", "/my dir/a", 'cd d; cat "${LEORONIC_WORKSPACE}"/a'),
        ("cp {} {//}/new_{/}", "/my dir/a", "cp ./a ./new_a"),
        ("cat {} '/my dirt'", "/my dir2/a", "cat '/my dir2/a' '/my dirt'"),
        ("cat backup/{}", "/my dir/a", "cat backup/'/my dir/a'"),
        ("echo {}", "/my dir/a", "echo '/my dir/a'"),
        ("ssh host cat {}", "/my dir/a", "ssh host cat '/my dir/a'"),
    ],
)
def test_paths_in_the_callers_directory_lead_into_the_workspace(
    command, value, expected
):
    assert filled(command, value, roots=["/my dir"]) == expected
