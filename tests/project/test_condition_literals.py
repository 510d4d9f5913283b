"""Only conditions.py knows the text of a condition; others ask for its kind."""

import ast
import re

import pytest

from tests.support.helpers import CHECKOUT

# python/ is left out: a client writes conditions as a user does, and reads none.
FOLDERS = ("cluster", "commands", "node", "records", "roles")
VERB = re.compile(r"(queue|worker):([a-z_]+|$)")


def literals(source):
    """Return the line numbers of the string literals that begin like a condition.

    An f-string builds text and matches none, and mypy keeps such text out of Needs.
    """
    nodes = list(ast.walk(ast.parse(source)))
    built = {part for n in nodes if isinstance(n, ast.JoinedStr) for part in n.values}
    # Python 3.7 has a class of its own for strings.
    constants = [n for n in nodes if type(n).__name__ in ("Constant", "Str")]
    return [
        node.lineno
        for node in constants
        if node not in built and VERB.match(str(ast.literal_eval(node)))
    ]


@pytest.mark.parametrize(
    "line",
    ['x.startswith("queue:")', 'verb == "worker:tag"', 'VERBS = ("queue:done", "x")'],
)
def test_a_literal_that_matches_conditions_is_found(line):
    assert literals(line) == [1]


def test_no_other_module_matches_conditions_by_their_text():
    paths = [*CHECKOUT.glob("*.py")]
    paths += (path for name in FOLDERS for path in (CHECKOUT / name).rglob("*.py"))
    paths.remove(CHECKOUT / "conditions.py")
    sources = {path.relative_to(CHECKOUT): path.read_text() for path in paths}
    assert not [
        f"{path}:{line}"
        for path, source in sources.items()
        if "queue:" in source or "worker:" in source
        for line in literals(source)
    ]
