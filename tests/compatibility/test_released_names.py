"""Every name that the last release offered still exists, with the same meaning (D19).

Nothing is listed here. Each test asks the real release for its functions, options,
fields, routes, settings, Python names or examples, and then asks the current version.
"""

import json
import re
import subprocess
import urllib.error
import urllib.request
from functools import lru_cache, partial
from shlex import quote

import pytest

from tests.support.clusters.nodes import Member, at_once
from tests.support.helpers import CHECKOUT, PATIENCE_S
from tests.support.manual_examples import examples, normal
from tests.support.versions import released_sessions
from tests.support.versions.released_sessions import LAST_RELEASE
from tests.support.versions.releases import checkout

pytestmark = pytest.mark.slow
node_of = released_sessions.node_of
OPTION = re.compile(r"(?<![\w-])--?[a-z0-9][a-z-]*")
# The examples whose output has a row in the changelog.
CHANGED_IN_THE_LOG = [
    "{ ls log*\n} 2>/dev/null",
    "{ leoronic map --resume 'echo {} >{}.made' -- a b 2>&1 | tail -1\n} 2>/dev/null",
]


@pytest.fixture
def old(node_of):
    return node_of(checkout(LAST_RELEASE))


@pytest.fixture
def new(node_of):
    return node_of(CHECKOUT)


def answers(node, commands, cwd=None):
    """Run commands in one shell; return the exit code and the output of each."""
    lines = ("eval %s </dev/null; printf '\\0%%s\\0' $?" % quote(c) for c in commands)
    script = "exec 2>&1\n" + "\n".join(lines)
    parts = node.sh(script, timeout=150, cwd=cwd)[1].decode().split("\0")[:-1]
    assert len(parts) == 2 * len(commands)
    return dict(zip(commands, zip(map(int, parts[1::2]), parts[::2])))


@lru_cache(maxsize=None)
def helps(node):
    """Return the --help of each public function, by name."""
    functions = node.sh("compgen -A function leoronic_")[1].decode().split()
    found = answers(node, [f + " --help" for f in functions if "__" not in f])
    return {line.split()[0]: text for line, (_, text) in found.items()}


def options_of(node, function):
    """Return the options in a function's help, and in the helps that it refers to."""
    texts = helps(node)
    others = re.findall(r"options (?:are those of|see:)\s+(\w+)", texts[function])
    explained = "".join(texts[name] for name in [function, *others])
    usage = re.split(r":\s", texts[function])[0]
    terms = re.findall(r"(?m)^\s*(-.*?)(?:  |$)", explained)
    return set(OPTION.findall(" ".join([usage, *terms])))


# --- functions and their options ------------------------------------------------------


def test_functions_and_their_options_are_still_in_the_help(old, new):
    assert len(helps(old)) > 20
    for function, text in helps(old).items():
        explained = function if function in text else text.split()[0]  # for an alias
        assert explained in helps(new)[function]
        assert options_of(old, function) <= options_of(new, function), function
    assert "--priority" in options_of(old, "leoronic_add_task")


def test_each_function_is_still_a_verb(old, new):
    launch = f"bash {quote(str(CHECKOUT / 'leoronic'))} %s --help"
    verbs = [function[len("leoronic_") :] for function in helps(old)]
    found = answers(new, [launch % verb for verb in verbs])

    def words(text):  # Help spells commands as they were called, and wraps to suit.
        text = " ".join(text.split()).replace(launch.partition(" %s")[0], "leoronic")
        return text.replace("leoronic_", "leoronic ")

    expected = [(0, words(helps(new)[f])) for f in helps(old)]
    assert [(code, words(text)) for code, text in found.values()] == expected


def test_mistakes_have_the_same_exit_codes(old, new):
    lines = [function + " --nonsense" for function in helps(old)]
    for function, text in helps(old).items():
        if re.match(r"(usage: )?\w+ (\[--.*?\] )*\[?(ID|NODE)\b", text):
            lines.append(function + " nonsense")
    local = r"leoronic_(help|join|borrow|update)$"  # They are programs of their own.
    remote = [function for function in helps(old) if not re.match(local, function)]
    lines += [f'LEORONIC_HOME="$PWD/none" {f} /dev/null' for f in remote]
    before = {line: code for line, (code, _) in answers(old, lines).items() if code}
    now = {line: code for line, (code, _) in answers(new, list(before)).items()}
    assert now == before and {2, 3} <= set(before.values())


# --- fields, settings and routes ------------------------------------------------------


def assert_has_shape(now, before, place):
    """Check that JSON has the same fields with the same types, and perhaps more."""
    if now is None or before is None:
        return
    numbers = (int, float)
    assert type(now) is type(before) or {type(now), type(before)} == {*numbers}, place
    if isinstance(before, dict):
        assert now.keys() >= before.keys(), place
        for name in before:
            assert_has_shape(now[name], before[name], f"{place} {name}")
    elif isinstance(before, list):
        assert now or not before, place
        for pair in zip(now, before):
            assert_has_shape(*pair, place)


WORK = """
leoronic_add_task 1K 1 1K true '' '' 'echo no >&2; false' bad; leoronic_wait bad
leoronic_add_task 1K 1 1K true 'worker:tag nobody' '' true held
leoronic_add_task 1K 1 1K true 'queue:done held' '' true behind
leoronic_add --name job "printf '\\211PNG\\r\\n\\32\\n' | tee out.png"
leoronic_wait job
"""


@pytest.fixture
def busy(node_of):
    """Return a released node and a current one that have done the same work."""
    nodes = node_of(checkout(LAST_RELEASE), "busy"), node_of(CHECKOUT, "busy")
    for node in nodes:
        if not node.rows():
            node.sh(WORK)
    return nodes


def test_json_fields_and_csv_columns_keep_their_order_and_types(busy):
    old = busy[0]
    listings = {f for f in helps(old) if "--json" in helps(old)[f]}
    listings.discard("leoronic_version")  # Its help refers to `nodes --json`.
    assert {"leoronic_get_queue", "leoronic_nodes"} <= listings
    for function in listings:
        before, now = (json.loads(node.call(function, "--json")) for node in busy)
        assert list(now[0])[: len(before[0])] == list(before[0]), function
        assert_has_shape(now, before, function)
    before, now = (n.call("leoronic_get_queue", "--csv").split()[0] for n in busy)
    assert (now + ",").startswith(before + ",")


def test_settings_keep_their_names_and_defaults(old, new):
    def in_help(node):
        text = node.sh(f"bash {quote(str(node.program / 'leoronic'))} --help")[1]
        return set(re.findall(rb"LEORONIC_\w+", text))

    def defaults(node):
        rows = json.loads(node.call("leoronic_config", "--json"))
        return {r["name"]: r["value"] for r in rows if r["origin"] == "default"}

    assert len(in_help(old)) > 10 and in_help(old) <= in_help(new)
    assert defaults(old) and defaults(old).items() <= defaults(new).items()


def fetch(url, key="", body=None, method=None):
    headers = {"X-Leoronic-Key": key} if key else {}
    request = urllib.request.Request(url, body, headers, method=method)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(request, timeout=PATIENCE_S) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


@lru_cache(maxsize=None)
def page_of(node):
    """Return the page's address, without the final slash, and its key."""
    return tuple(node.call("leoronic_web").strip().split("/?key="))


def routes_of(program):
    """Return the GET routes in a release's manual, and the views that its page uses."""
    manual = "".join(path.read_text("utf-8") for path in program.rglob("*.md"))
    rows = "".join(re.findall(r"(?m)^\| `/.*", manual))
    routes = re.findall(r"`(/(?:api/|metrics).*?)`", rows)
    return {*routes, "/api/now", "/api/timeline?since=0", "/api/waits"}


def test_the_routes_of_the_page_answer_its_owner_with_the_same_fields(busy):
    def get(node, route):
        words = {"ID": task_of[node], "NAME": "job", "PATH": "out.png", "SECONDS": "0"}
        route = re.sub("[A-Z]+", lambda match: words[match[0]], route)
        status, body = fetch(page_of(node)[0] + route.replace("text=png", "text=no"))
        assert status == 200, (route, body)
        return re.sub(rb'"[0-9a-f]{16}":', b'"a node":', body)

    task_of = {node: node.rows()[-1]["id"] for node in busy}
    routes = routes_of(busy[0].program)
    assert len(routes) >= 10
    for route in routes:
        before, now = (get(node, route) for node in busy)
        if route == "/metrics":
            names = (set(re.findall(rb"(?m)^\w+|\w+=", t)) for t in (before, now))
            assert next(names) <= next(names)
        elif route.endswith("PATH"):
            assert now == before
        else:
            assert_has_shape(json.loads(now), json.loads(before), route)


@pytest.mark.parametrize("commit", [None, LAST_RELEASE])
def test_the_page_takes_files_jobs_and_commands(commit, node_of):
    node = node_of(checkout(commit) if commit else CHECKOUT, "page")
    url, key = page_of(node)
    done = 200, b"{}"
    assert fetch(url + "/api/upload/paged/in.txt", key, b"text\n", "PUT") == done
    job = {"name": "paged", "command": "tee out.txt <{}", "values": ["in.txt"]}
    assert fetch(url + "/api/add", key, json.dumps(job).encode()) == done
    node.call("leoronic_wait", "paged")

    def get(route):
        return json.loads(fetch(url + route, key)[1])

    task = get("/api/task/last")["id"]
    assert get("/api/task/last")["name"] == "paged"
    assert get("/api/output/last?which=out&at=0")["text"] == "text\n"
    assert [(n["address"], n["runs"]) for n in get("/api/nodes")] == [
        (node.address, [])
    ]
    assert get("/api/files/" + task) == [["out.txt", 5]]
    assert fetch(f"{url}/api/file/{task}/out.txt", key) == (200, b"text\n")
    assert fetch(url + "/", key)[0] == 200 and fetch(url + "/nonsense", key)[0] == 404
    for words in (["drain"], ["undrain"], ["clean", task]):
        assert fetch(url + "/api/do", key, json.dumps(words).encode()) == done
    assert fetch(url + "/api/do", key, b'["stop"]')[0] == 400
    assert fetch(url + "/api/do", "wrong", b'["drain"]')[0] == 403


# --- the Python package ---------------------------------------------------------------

DESCRIBE = """
import inspect, json, leoronic

def parameters(function):
    found = inspect.signature(function).parameters.values()
    return [(p.name, p.kind.name, p.default is p.empty) for p in found]

face = {"Cluster": parameters(leoronic.Cluster)}
for name in getattr(leoronic, "__all__", "Cluster Future Table TaskDied".split()):
    item = getattr(leoronic, name)
    if not inspect.isclass(item):
        face[name] = parameters(item)
        continue
    for base in item.__mro__[1:]:
        face["%s is a %s" % (name, base.__name__)] = []
    for method, function in inspect.getmembers(item, inspect.isfunction):
        if not method.startswith("_"):
            face[name + "." + method] = parameters(function)
print(json.dumps(face))
"""
REFUSED = """
import sys, leoronic

for keyword in sys.argv[1:]:
    try:
        leoronic.Cluster(**{keyword: None})
    except TypeError:
        print(keyword)
"""


def python(node, script, *arguments):
    env = {**node.env, "PYTHONPATH": str(node.program / "python")}
    words = [env["LEORONIC_PYTHON"], "-B", "-c", script, *arguments]
    return subprocess.check_output(words, env=env, cwd=str(node.top), text=True)


def test_python_classes_and_functions_take_the_same_arguments(old, new):
    before, now = (json.loads(python(node, DESCRIBE)) for node in (old, new))
    assert before.keys() <= now.keys() and "Cluster.shell" in before
    for name, parameters in before.items():
        named = [p for p in parameters if not p[1].startswith("VAR_")]
        positional = [p for p in named if p[1] != "KEYWORD_ONLY"]
        assert now[name][: len(positional)] == positional, name
        assert all(p in now[name] for p in named), name
        assert {p[1] for p in parameters} <= {p[1] for p in now[name]}, name
        added = [p for p in now[name] if p not in named and p[1][:4] != "VAR_"]
        assert not any(is_required for _, _, is_required in added), name


def test_a_cluster_takes_the_same_options(old, new):
    words = options_of(old, "leoronic_run") | {"--cores", "--memory", "--disk"}
    keywords = [word[2:].replace("-", "_") for word in words if word[:2] == "--"]
    accepted = set(keywords) - set(python(old, REFUSED, *keywords).split())
    assert len(accepted) > 10
    assert python(new, REFUSED, *(accepted - {"send"})) == ""


# --- the manual -----------------------------------------------------------------------


def test_the_examples_of_the_manual_print_the_same_data(tmp_path):
    def play(program, steps, directory):
        directory.mkdir()
        with Member(program=program) as node:
            (node.top / "leoronic").symlink_to(program)  # The manual's ~/leoronic
            lines = ["{ %s\n} 2>/dev/null" % command for command, _ in steps]
            found = answers(node, lines, cwd=directory)
        return {
            line: (code, normal(text.replace(str(node.top), "~")))
            for line, (code, text) in found.items()
        }

    release = checkout(LAST_RELEASE)
    pages = [release / "README.md", *release.glob("docs/**/*.md")]
    sessions = {
        f"{page.parent.name} {page.stem}": examples(page.read_text("utf-8"))
        for page in pages
    }
    assert sum(map(len, sessions.values())) > 30
    for name, steps in sessions.items():
        if steps:
            sides = (release, "before"), (CHECKOUT, "now")
            before, now = at_once(
                [partial(play, p, steps, tmp_path / (name + side)) for p, side in sides]
            )
            for line in CHANGED_IN_THE_LOG:
                before.pop(line, now.pop(line, None))
            assert now == before and any(text for _, text in before.values())
