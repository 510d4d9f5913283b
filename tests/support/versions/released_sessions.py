"""The sessions of compatibility/released_face.txt, and running them on a node."""

import re
from typing import List, NamedTuple

import pytest

from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT
from tests.support.versions.releases import RELEASES

LAST_RELEASE = RELEASES[-1].commit
SEPARATOR = "--- exit code "
PRELUDE = r"""
source "$FUNCTIONS/leoronic_utilities"
python() { "$LEORONIC_PYTHON" "$@"; }
task() { leoronic_add_task 1K 1 1K true "${3-}" "" "$2" "$1" >/dev/null; }
field() {
    leoronic_get_queue --json | python -S -c '
import json, sys
row, = (row for row in json.load(sys.stdin) if row["id"] == sys.argv[1])
print(*(row[name] for name in sys.argv[2:]))' "$@"
}
pool() {
    printf '%s\n' 'from leoronic import Cluster' "$@" >script.py
    PYTHONPATH=$FUNCTIONS/python python -B script.py
}
trap 'leoronic_del_task --yes all; leoronic_undrain' EXIT
"""


class Step(NamedTuple):
    command: str
    expected: List[str]


class Session(NamedTuple):
    title: str
    steps: List[Step]


def read_sessions():
    text = (CHECKOUT / "tests/compatibility/released_face.txt").read_text()
    for block in text.split("\n## ")[1:]:
        title, *lines = block.strip().split("\n")
        steps = []
        for line in lines:
            if line.startswith("$ "):
                steps.append(Step(line[2:], []))
            else:
                steps[-1].expected.append(line)
        yield Session(title, steps)


SESSIONS = list(read_sessions())


@pytest.fixture(scope="module")
def node_of():
    """Yield a function that returns a program's running node, one for each purpose."""
    started = {}

    def get(program, purpose=""):
        if (program, purpose) not in started:
            node = Member(program=program, env={"LEORONIC_CORES": "4"})
            started[program, purpose] = node
            node.start()
        return started[program, purpose]

    yield get
    for node in started.values():
        node.close()


def play(session, node, functions, directory):
    """Run a session with the functions of one folder, and compare every step."""
    script = PRELUDE + "".join(
        f'{step.command}\necho "{SEPARATOR}$?"\n' for step in session.steps
    )
    env = {"FUNCTIONS": functions, "PROGRAM": node.program, "WORK": node.directory}
    env = {name: str(path) for name, path in env.items()}
    _, out, err = node.sh(script, cwd=directory, env=env)
    outcomes = re.findall(rf"(.*?){SEPARATOR}(\d+)\n", out.decode(), re.DOTALL)
    assert len(outcomes) == len(session.steps), err
    for step, (printed, code) in zip(session.steps, outcomes):
        actual = printed + (f"[{code}]\n" if code != "0" else "")
        expected = "".join(line + "\n" for line in step.expected)
        pattern = ".*".join(map(re.escape, expected.split("...")))
        message = f"$ {step.command}\n{actual}expected:\n{expected}{err.decode()}"
        assert re.fullmatch(pattern, actual), message
