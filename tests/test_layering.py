"""How the house is built: who may import whom, and what is pure (D6).

Reads the sources with `ast`; nothing is imported. Each test names all offenders.
"""

import ast

import pytest
from helpers import CHECKOUT

# What can neither do I/O, nor read a clock, nor draw at random (hashlib: only hashes).
PURE_LIBRARY = set(
    "__future__ _blake2 _json array bisect collections enum functools itertools "
    "json operator re struct typing zlib".split()
)
IMPURE_CALLS = {"open", "print", "input", "exec", "eval", "compile", "__import__"}
MIDDLE = {"cluster." + x for x in "membership replication scheduling worker".split()}

# Costly for a process that stays on an old machine; inside a rare function they may be.
HEAVY = set(
    "argparse asyncio copy dataclasses inspect logging random shutil subprocess "
    "tempfile traceback multiprocessing unittest urllib http xml".split()
)
# What only a comrade has: 0.6 MiB that others don't load.
NOT_LOADED = {
    "ghost": {"cluster.core", "cluster.scheduling", "commands.adding", "comrade"},
    "node.relay": {"cluster.core", "cluster.ghostcore", "taskqueue", "comrade"},
}
FUNCTION_LINES_MAX = 60
ARGUMENTS_MAX = 6

SOURCES = {
    ".".join(path.relative_to(CHECKOUT).with_suffix("").parts): ast.parse(
        path.read_text()
    )
    for path in sorted([*CHECKOUT.glob("*.py"), *CHECKOUT.glob("[a-su-z]*/[a-z]*.py")])
}
PURE = [
    n for n in SOURCES if n.startswith("cluster.") or n in ("taskqueue", "conditions")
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
        elif not (at_start and (is_for_types or isinstance(node, ast.FunctionDef))):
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
    found.remove(("commands.web", {"shutil", "tempfile"}))  # a process that ends soon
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
            if isinstance(node, ast.FunctionDef):
                last = max(getattr(each, "lineno", 0) for each in ast.walk(node))
                names = {arg.arg for arg in node.args.args + node.args.kwonlyargs}
                count = len(names - {"self", "cls"})
                if node.name == "__init__":  # it is made once, of many seams (STYLE 10)
                    count = 0
                if last - node.lineno >= FUNCTION_LINES_MAX or count > ARGUMENTS_MAX:
                    found.append((module, node.name, last - node.lineno + 1, count))
    assert not found


def test_what_the_nodes_decide_together_can_be_read_in_an_hour():
    files = [CHECKOUT / (name.replace(".", "/") + ".py") for name in PURE]
    assert sum(path.read_text("utf-8").count("\n") for path in files) < 4000
