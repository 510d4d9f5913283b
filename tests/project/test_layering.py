"""How the house is built: who may import whom, and what is pure (D6).

Reads the sources with `ast`; nothing is imported. Each test names all offenders.
"""

import ast
import re

import pytest

from tests.support.helpers import CHECKOUT

# What can neither do I/O, nor read a clock, nor draw at random (hashlib: only hashes).
PURE_LIBRARY = set(
    "__future__ hashlib sys dataclasses heapq math "
    "array bisect collections enum fnmatch functools itertools "
    "json operator re struct typing zlib".split()
)
IMPURE_CALLS = {"open", "print", "input", "exec", "eval", "compile", "__import__"}
MIDDLE = {"cluster." + x for x in "membership replication scheduling worker".split()}

# Costly for a process that stays on an old machine; inside a rare function they may be.
HEAVY = set(
    "argparse asyncio inspect logging shutil subprocess "
    "tempfile traceback multiprocessing unittest urllib http xml".split()
)
SHORT_LIVED = re.compile(  # modules that no lasting node loads
    r"commands\.borrow(\..*)?|roles\.(pilot|shared_inputs)|"
    r"commands\.(client|join.*|ssh|update|web.*)|node\.update\.(?!receiving).*"
)
# What only a comrade has: 0.6 MiB that others don't load.
NOT_LOADED = {
    "ghost": {
        "cluster.core",
        "cluster.scheduling.scheduler",
        "commands.adding",
        "comrade",
    },
    "node.relay": {"cluster.core", "cluster.ghostcore", "taskqueue", "comrade"},
}
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
FUNCTION_LINES_MAX = 60
ARGUMENTS_MAX = 6

FOLDERS = ("cluster", "commands", "node", "records", "roles")
SOURCES = {
    ".".join(path.relative_to(CHECKOUT).with_suffix("").parts): ast.parse(
        path.read_text()
    )
    for path in sorted(
        [
            *CHECKOUT.glob("*.py"),
            *(p for f in FOLDERS for p in (CHECKOUT / f).rglob("[a-z]*.py")),
        ]
    )
}
PURE = [
    n
    for n in SOURCES
    if n.startswith(("cluster.", "records.")) or n in ("taskqueue", "conditions")
]


def imported(tree, at_start=False):
    """Give the modules that a source imports; or only those that its start loads."""
    for node in ast.iter_child_nodes(tree):
        is_for_types = getattr(getattr(node, "test", None), "id", "") == "TYPE_CHECKING"
        if isinstance(node, ast.Import):
            yield from (name.name for name in node.names)
        elif isinstance(node, ast.ImportFrom):
            inner = {"%s.%s" % (node.module, name.name) for name in node.names}
            yield from (inner & set(SOURCES)) or {str(node.module)}
        elif not (at_start and (is_for_types or isinstance(node, FUNCTIONS))):
            yield from imported(node, at_start)


def test_the_core_can_do_no_io_and_read_no_clock_d6():
    found = []
    for name in PURE:
        found += [
            (name, x) for x in {*imported(SOURCES[name])} - PURE_LIBRARY - {*PURE}
        ]
        calls = [getattr(node, "func", None) for node in ast.walk(SOURCES[name])]
        found += [(name, x.id) for x in calls if getattr(x, "id", "") in IMPURE_CALLS]
    assert not found


def test_imports_only_go_downwards_and_the_middle_files_do_not_know_each_other():
    assert not any(MIDDLE & {*imported(SOURCES[name])} for name in MIDDLE)
    left = {name: {*imported(tree)} & set(SOURCES) for name, tree in SOURCES.items()}
    while left:
        lowest = [name for name, others in left.items() if not others & set(left)]
        assert lowest, {name: others & set(left) for name, others in left.items()}
        for name in lowest:
            del left[name]


def test_what_a_process_rarely_needs_is_not_imported_at_its_start():
    found = [(n, HEAVY & {*imported(tree, True)}) for n, tree in SOURCES.items()]
    found = [each for each in found if not SHORT_LIVED.fullmatch(each[0])]
    assert not [each for each in found if each[1]]


@pytest.mark.parametrize("role", sorted(NOT_LOADED))
def test_a_light_process_loads_nothing_of_a_comrade(role):
    ways, left = {role: role}, [role]
    for by in left:
        new = set(imported(SOURCES[by], at_start=True)) & set(SOURCES) - set(ways)
        ways.update({name: f"{ways[by]}, {name}" for name in new})
        left += new
    assert not [ways[name] for name in sorted(NOT_LOADED[role] & set(ways))]


def test_every_module_has_its_docstring_and_no_function_outgrows_its_size():
    assert not [name for name, tree in SOURCES.items() if not ast.get_docstring(tree)]
    found = []
    for module, tree in SOURCES.items():
        for node in ast.walk(tree):
            if isinstance(node, FUNCTIONS):
                last = max(getattr(each, "lineno", 0) for each in ast.walk(node))
                names = {arg.arg for arg in node.args.args + node.args.kwonlyargs}
                count = len(names - {"self", "cls"})
                if node.name == "__init__":  # It connects many parts, once.
                    count = 0
                if last - node.lineno >= FUNCTION_LINES_MAX or count > ARGUMENTS_MAX:
                    found.append((module, node.name, last - node.lineno + 1, count))
    assert not found


def test_node_and_the_sandbox_know_nothing_of_the_layers_above_them():
    above = ("cluster", "commands", "roles", "comrade", "ghost", "sandbox")
    lower = [name for name in SOURCES if name.startswith(("node.", "net", "sandbox"))]
    found = [(name, module) for name in lower for module in imported(SOURCES[name])]
    assert not [pair for pair in found if pair[1].partition(".")[0] in above]


def test_only_public_modules_are_imported():
    found = [(name, x) for name, tree in SOURCES.items() for x in imported(tree)]
    assert not [(name, x) for name, x in found if x[0] == "_" and x != "__future__"]


def test_few_signatures_use_any():
    nodes = [node for tree in SOURCES.values() for node in ast.walk(tree)]
    functions = [node for node in nodes if isinstance(node, FUNCTIONS)]
    signatures = [ast.dump(f.args) + ast.dump(f.returns or f.args) for f in functions]
    loose = [signature for signature in signatures if "'Any'" in signature]
    assert len(loose) <= 0.04 * len(signatures)
