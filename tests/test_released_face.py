"""Scripts written for a release keep working (D19).

released_face.txt holds the sessions. Each runs in three ways:

    today      today's functions and today's node
    upgraded   a release's functions, still loaded in an open shell, and today's node
    released   the release itself, which proves that the session describes it correctly
               (lab/test_released_sessions.py, since the releases do not change)
"""

import json
import re
import urllib.error
import urllib.request
from typing import List, NamedTuple

import pytest
from helpers import CHECKOUT, PATIENCE_S
from nodes import Member
from releases import RELEASES, checkout

COMMITS = [release.commit for release in RELEASES]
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
trap 'leoronic_del_task --yes all; leoronic_undrain' EXIT
"""


class Step(NamedTuple):
    command: str
    expected: List[str]


class Session(NamedTuple):
    title: str
    releases: List[str]
    steps: List[Step]


def read_sessions():
    text = (CHECKOUT / "tests" / "released_face.txt").read_text()
    for block in text.split("\n## ")[1:]:
        heading, *lines = block.strip().split("\n")
        title, _, offered_by = heading.rstrip("]").partition(" [")
        steps = []
        for line in lines:
            if line.startswith("$ "):
                steps.append(Step(line[2:], []))
            else:
                steps[-1].expected.append(line)
        yield Session(title, offered_by.split() or COMMITS, steps)


SESSIONS = list(read_sessions())
OF_RELEASES = [
    pytest.param(release, session, id=f"{release}: {session.title}")
    for release in COMMITS
    for session in SESSIONS
    if release in session.releases
]


@pytest.fixture(scope="module")
def node_of():
    """Return a function that gives a program's running node, one for each purpose."""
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


@pytest.mark.parametrize("session", SESSIONS, ids=lambda session: session.title)
def test_today(session, node_of, tmp_path):
    play(session, node_of(CHECKOUT), CHECKOUT, tmp_path)


@pytest.mark.parametrize("release, session", OF_RELEASES)
def test_upgraded(release, session, node_of, tmp_path):
    play(session, node_of(CHECKOUT, release), checkout(release), tmp_path)


@pytest.mark.parametrize("release", COMMITS)
def test_every_released_function_exists_and_has_help(release, node_of):
    script = 'unset -f $(compgen -A function); source "$OLD"; compgen -A function'
    node, old = node_of(CHECKOUT), checkout(release) / "leoronic_utilities"
    functions = node.sh(script, env={"OLD": str(old)})[1].decode().split()
    public = [name for name in functions if "__" not in name]
    assert len(public) > 20
    for name in public:
        assert name in node.call(name, "--help")


# --- the web page of da2bdfe ----------------------------------------------------------

TASK_FIELDS = """id state node attempt exit command added started finished reason
conditions files memory cores storage concurrency priority"""
ROUTES = {  # and the fields of their JSON objects
    "api/now": "me at nodes counts failed",
    "api/tasks?state=done&text=paged&first=0&most=5": "count tasks squares",
    "api/task/last": TASK_FIELDS + " name adder told runs left brought",
    "api/output/last?which=out&at=0": "text at more",
    "api/timeline?since=0": "at runs",
    "api/waits": "tasks arrows",
}


def fetch(url, key, body=None, method=None):
    request = urllib.request.Request(url, body, {"X-Leoronic-Key": key}, method=method)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(request, timeout=PATIENCE_S) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


@pytest.mark.parametrize("release", [None, "da2bdfe"])
def test_the_routes_of_the_web_page(release, node_of):
    node = node_of(checkout(release) if release else CHECKOUT)
    url, _, key = node.call("leoronic_web").strip().partition("?key=")
    assert fetch(url + "api/upload/paged/in.txt", key, b"text\n", "PUT") == (200, "{}")
    job = {"name": "paged", "command": "tee out.txt <{}", "values": ["in.txt"]}
    assert fetch(url + "api/add", key, json.dumps(job).encode()) == (200, "{}")
    node.call("leoronic_wait", "paged")

    answers = {route: json.loads(fetch(url + route, key)[1]) for route in ROUTES}
    for route, fields in ROUTES.items():
        assert set(answers[route]) >= set(fields.split()), route
    assert answers["api/task/last"]["name"] == "paged"
    assert answers["api/output/last?which=out&at=0"]["text"] == "text\n"
    (member,) = json.loads(fetch(url + "api/nodes", key)[1])
    assert (member["address"], member["runs"]) == (node.address, [])
    task = answers["api/task/last"]["id"]
    assert json.loads(fetch(url + "api/files/" + task, key)[1]) == [["out.txt", 5]]
    assert fetch(f"{url}api/file/{task}/out.txt", key) == (200, "text\n")
    metrics = fetch(url + "metrics", key)[1]
    assert 'leoronic_tasks{state="done"}' in metrics
    for name in ("cores", "cores_free", "memory_free", "disk_free", "running"):
        assert f'leoronic_node_{name}{{node="' in metrics
    assert fetch(url, key)[0] == 200 and fetch(url + "nonsense", key)[0] == 404
    for words in (["drain"], ["undrain"], ["clean", task]):
        assert fetch(url + "api/do", key, json.dumps(words).encode()) == (200, "{}")
    assert fetch(url + "api/do", key, b'["stop"]')[0] == 400
    assert fetch(url + "api/do", "wrong", b'["drain"]')[0] == 403
