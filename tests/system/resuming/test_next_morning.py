"""Each advised line is typed in another directory, and repairs its job."""

import re
import shlex
from collections import Counter
from contextlib import closing
from itertools import count

import pytest

from tests.support.clusters.ghost_member import Ghost
from tests.support.clusters.nodes import Cluster, Member, await_component, await_equal
from tests.support.helpers import until
from tests.support.shells import Terminal
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
WHOLE = "".join(f"score {number}\n" for number in range(1, 7))
_numbers = count()


@pytest.fixture(scope="module")
def cluster():
    with Cluster(2, env={"LEORONIC_VIEW": "off"}) as started:
        yield started


class Night:
    """A map of six values, of which the third depends on a gate."""

    def __init__(self, node):
        self.node, self.name = node, f"night{next(_numbers)}"
        self.folder = node.top / self.name
        self.folder.mkdir()
        self.file = self.folder / "my scores"
        self.gate = node.top / f"gate of {self.name}"

    def line(self, while_closed="sleep 0.05", options=""):
        gate = f'until [ {{}} != 3 -o -e "$G" ]; do {while_closed}; done'
        return (
            f"leoronic map --no-send {options} --env G={shlex.quote(str(self.gate))} "
            f"--name {self.name} 'printf score; {gate}; echo \"\" {{}}' -- {{1..6}}"
        )

    def sh(self, script):
        code, out, err = self.node.sh(script, cwd=self.folder)
        return code, (out + err).decode()

    def interrupt(self, redirection='>"my scores"', before=":"):
        """Kill the map's shell in the middle of a line; return its messages."""
        cut_short = 'until grep -qsx score "my scores"; do sleep 0.05; done'
        line = f"{self.line()} {redirection} & {cut_short}; {before}; kill -9 %1"
        text = on_terminal(self.node, f"cd {self.name}; {line}")
        # A killed process has its connection until it has had the processor once more.
        until("the node has lost the map", lambda: self.name in self.lacking(), 20)
        return text

    def lacking(self):
        """Return what `jobs` says about incomplete files."""
        return self.node.sh("leoronic jobs")[2].decode()

    def finish(self):
        self.gate.touch()
        code, text = self.sh(f"leoronic wait {self.name}")
        assert code == 0, text
        return text

    def why(self, node=None):
        return (node or self.node).sh(f"leoronic why {self.name}")[2].decode()

    def follow(self, text, node=None):
        """Type the advised line in another directory."""
        return (node or self.node).sh(self.advice(text), cwd="/")[0]

    def advice(self, text):
        (line,) = re.findall(
            rf"(?:complete it|type|input):\s+(.*{self.name}\b.*)", text
        )
        return line.strip()


@pytest.fixture
def night(cluster):
    return Night(cluster.nodes[0])


def on_terminal(node, line):
    env = {**node.env, "PS1": "", "TERM": "dumb", "P": str(node.program)}
    with closing(Terminal(env)) as shell:
        setup = 'stty cols 80 rows 24; . "$P/leoronic_utilities"; cd; echo BEG""IN'
        shell.type(f'{setup}; {line}; echo O""VER\n'.encode())
        shell.expect(b"BEGIN")
        return shell.expect(b"OVER").decode()


def test_a_file_is_completed_after_switching_off(cluster, night):
    warning = night.interrupt()
    assert "my scores needs this shell" in warning
    night.node.stop()
    night.gate.touch()
    night.node.start()
    await_component(cluster.nodes)
    texts = [night.finish(), night.sh("leoronic jobs")[1], night.why()]
    texts.append(on_terminal(night.node, f"cd {night.name}; leoronic jobs"))
    for text in texts:
        assert "my scores" in text and night.advice(text) == night.advice(warning)
    assert all("printf score; until [ {} != 3" in text for text in texts[2:])
    shares = Counter(x["node"] for x in night.node.rows() if x["name"] == night.name)
    assert all(f"{name} {tasks}" in texts[2] for name, tasks in shares.items())
    for _ in range(2):
        assert night.follow(warning) == 0 and night.file.read_text() == WHOLE
    assert list(night.folder.iterdir()) == [night.file]
    assert "my scores" not in night.finish() + night.why()


@pytest.mark.parametrize(
    "redirection",
    ['>>"my scores"', extra('>>"my scores" 2>&1'), extra('| tee -a "my scores"')],
)
def test_what_the_file_had_before_stays(cluster, night, redirection):
    night.file.write_text("score 1\nof yesterday\n")
    night.interrupt(redirection)
    night.finish()
    await_equal(cluster.nodes)
    other = cluster.nodes[1]
    assert night.follow(night.why(other), other) == 0
    assert night.file.read_text() == "score 1\nof yesterday\n" + WHOLE


def test_output_that_a_suspended_shell_never_wrote_is_still_missing(night):
    ended = f"touch {shlex.quote(str(night.gate))}; leoronic wait {night.name}"
    refused = f"leoronic logs {night.name} --complete; echo code $?."
    text = night.interrupt(before=f"kill -STOP %1; {ended}; sleep 0.5; {refused}")
    assert "code 1." in text and "still printing" in " ".join(text.split())
    assert night.file.read_text() != WHOLE
    assert night.follow(night.finish()) == 0 and night.file.read_text() == WHOLE


def test_a_file_that_was_edited_after_the_advice_is_left_alone(night):
    night.interrupt()
    text = night.finish()
    night.file.write_text("score 1\nmy remark\n")
    assert night.follow(text) == 1
    assert night.file.read_text() == "score 1\nmy remark\n"
    assert (night.folder / "my scores.1").read_text() == WHOLE


@pytest.mark.parametrize("options", ["", extra("--halt --at-most 1")])
def test_one_line_repeats_the_failures_and_puts_their_output_in_place(night, options):
    line = night.line("exit 7", options).replace("printf score; ", "")
    assert night.sh(line.replace('""', "score") + '>"my scores"')[0] == 1
    night.gate.touch()
    assert night.follow(night.why()) == 0 and night.file.read_text() == WHOLE
    assert "6 tasks: 6 done" in night.why() and "complete" not in night.why()


@pytest.mark.extra
def test_a_missing_file_is_not_created_and_can_be_completed_later(night):
    night.interrupt()
    text = night.finish()
    night.file.rename(night.node.top / "away")
    assert night.follow(text) == 1 and not list(night.folder.iterdir())
    (night.node.top / "away").rename(night.file)
    assert night.follow(night.why()) == 0 and night.file.read_text() == WHOLE


@pytest.mark.extra
@pytest.mark.parametrize("redirection", [">", ">>"])
@pytest.mark.parametrize("more", ["", " 7"])
def test_resuming_does_not_hide_the_outputs_that_it_skips(night, redirection, more):
    night.interrupt()
    night.finish()
    night.file.write_text("score 1\n")
    night.sh(night.line(options="--resume") + f'{more} {redirection}"my scores"')
    assert night.follow(night.why()) == 0
    assert night.file.read_text() == WHOLE + (more and "score 7\n")


@pytest.mark.extra
@pytest.mark.parametrize("again", ["leoronic logs NAME", "leoronic map echo -- new"])
def test_a_file_that_was_written_again_is_not_named(night, again):
    night.interrupt()
    night.finish()
    night.sh(again.replace("NAME", night.name) + '>"my scores"')
    assert "my scores" not in night.why()


@pytest.mark.extra
def test_a_filter_gets_its_input_again(night):
    pipe = '| stdbuf -o0 tr 1 x >"my scores"'
    night.interrupt(pipe)
    night.sh(night.advice(night.finish()) + pipe)
    assert night.file.read_text() == WHOLE.replace("1", "x")
    assert "my scores" not in night.why()


@pytest.mark.extra
def test_a_large_binary_output_is_completed_at_a_restarted_ghost(cluster):
    ghost = cluster.node("127.0.0.31", kind=Ghost)
    ghost.start()
    night = Night(ghost)
    ghost.call("leoronic_drain")
    line = night.line().replace('echo ""', "head -c 1500000 /dev/zero; echo")
    night.line = lambda: line.replace("printf score", "printf '\\''%s\\n'\\'' score")
    night.interrupt()
    ghost.restart()
    assert night.follow(night.finish()) == 0
    is_whole = night.file.read_text() == WHOLE.replace(" ", "\n" + "\0" * 1500000)
    assert is_whole and "6 tasks: 6 done" in night.why()
    ghost.stop()


@pytest.mark.extra
def test_a_retry_does_not_run_on_a_partial_result(night):
    night.sh("echo 'echo x >>$1; false' >s.sh; touch a")
    night.sh(f"leoronic map --name {night.name} bash s.sh -- ./a")
    text = night.why()
    night.sh("sed -i s/false/true/ s.sh")
    assert night.follow(text) == 0
    night.finish()
    assert (night.folder / "a").read_text() == "x\n"


@pytest.mark.extra
def test_results_for_an_absent_machine_are_waited_for(cluster, night):
    other = cluster.nodes[1]
    night.sh(night.line(options="--no-wait").replace('echo "" {}', "echo >{}"))
    night.node.stop()
    night.gate.touch()
    until("the job has ended", lambda: "on their way" in night.why(other))
    text = night.why(other)
    night.node.start()
    await_component(cluster.nodes)
    assert night.follow(text) == 0 and len(list(night.folder.iterdir())) == 6


def test_the_lines_of_a_start_break_between_words():
    with closing(Member()) as node:
        text = on_terminal(node, "stty cols 50; leoronic --background; leoronic stop")
    lines = [line for line in text.splitlines() if " " in line.strip()]
    assert "is ready" in " ".join(text.split()) and max(map(len, lines)) <= 50, text


@pytest.mark.extra
def test_deleted_tasks_are_run_by_resuming(night):
    night.interrupt()
    night.sh(f"leoronic cancel {night.name}")
    night.gate.touch()
    option = re.search("repeat the map with (.*)", night.why())[1]
    assert night.sh(night.line(options=option))[0] == 0
    assert night.follow(night.why()) == 0 and night.file.read_text() == WHOLE
