"""The structure of the source: the order of imports, unique names, and purity (D6).

Reads the sources with `ast`; nothing is imported. Each test names all offenders.
"""

import ast
import re
from collections import defaultdict
from functools import lru_cache

import pytest

from tests.support.helpers import CHECKOUT

# The parts of each folder, lowest first. A part is a subfolder or a module, and may
# import only its own modules and the parts on earlier lines of its folder. Parts on one
# line may import each other, as long as no cycle results.
LAYERS = {
    "": """records conditions
        taskqueue
        cluster python
        node net
        sandbox
        commands
        roles
        comrade ghost""",
    "cluster": """effects owner frames
        contents awaited_outputs
        replication
        scheduling
        working
        base attachment clairvoyance
        core ghostcore
        departure job_ends disk_waits""",
    "cluster.scheduling": """capacity waiting_groups
        jobs
        rules
        backlog
        timing
        scheduler
        copying
        racing unrunnable""",
    "node": """advice
        __init__ disk errors futures log loop patterns program terminal text tls
        packed_json remembered version wire
        kernel
        config kept_sources
        links
        contents
        state
        legacy
        store running
        compiler software transfer update
        workspace
        receipts
        view
        runs
        delivery
        relay""",
    "node.view": """abilities entries places view_frames __init__
        chunk_cache directory_index server_messages trace_file
        caller packs
        server seal writes
        worker""",
    "commands": """port
        bash machines
        following software
        inputs
        adding overview tasks
        submit
        seven_fields pool web
        verbs remote_functions attaching completion control
        setup manual
        boot borrow""",
    "roles": """result_locations job_answers interims idle_memory kept_copies
        disk_faults
        deliveries node_files output_readers gauges machine_sharing shared_inputs
        starting getting_cookie import_steps updating node_requests
        job_clock job_watch notices notice_services
        machine
        pilot""",
    "python": """leoronic snakemake_executor_plugin_leoronic""",
    "python.leoronic": """shared
        classes control messages modules restore settings source
        pickling
        inputs
        calls
        pool
        on_node
        executor joblib __init__""",
}
# net.py is at the top by name, and lies between these two parts of node/.
BELOW_NET, ABOVE_NET = "node.wire", "node.links"
# The core. It is pure, and imports nothing outside itself.
CORE = ("records.", "cluster.", "taskqueue", "conditions")
# The optional parts, by the beginnings of their modules' names. SHARED is in none.
OPTIONAL = {
    "the pool": (
        *("python.leoronic.", "commands.pool."),
        *("node.runs.interim", "roles.interims"),
    ),
    "Snakemake": ("python.snakemake_executor_plugin_leoronic.",),
    "the page": ("commands.web.",),
    "borrowing": ("commands.borrow.", "roles.pilot", "roles.shared_inputs"),
    "the stick": ("commands.boot.",),
}
# The only modules that import an optional part: they connect verbs and roles.
# commands/verbs.py has no import, since it names the modules of its verbs.
CONNECTIONS = {
    "commands.remote_functions": {"commands.pool.staged_inputs"},
    "roles.machine": {"commands.web.web"},
    "roles.node_requests": {"roles.interims"},
}
# Outside the optional parts, only these modules may use these words in their code. They
# store a feature, derive properties from it, or name it to the user. Others ask for a
# property of records/node_properties.py.
# The last three for borrowing have the words in other meanings.
FEATURE_WORDS = {
    "warm_worker": "",
    "borrow|pilot|(?<![a-z])lease(?![a-z])": """
        records.encoding records.ended records.lease records.node_properties
        records.record cluster.frames cluster.working.worker
        cluster.scheduling.rules.eligibility cluster.scheduling.rules.pairing
        cluster.scheduling.rules.way_choice commands.machines.config commands.verbs
        node.__init__ node.config.node_settings node.contents.confinement
        node.contents.protected node.links.services
        node.delivery.writers node.kernel.file_calls
        python.leoronic.shared.credentials""",
    "diskless": """
        records.node_properties cluster.frames cluster.working.worker
        commands.following.progress commands.machines.nodes
        node.config.node_settings roles.machine comrade""",
}
# Files that share a name, because they are the same thing for two owners.
SAME_THING = {
    "control": "the control port: its server, its client, and the public name of that",
    "errors": "the errors that end a program, and those that end a verb",
}
# The part of the Python package that the node's code imports too.
SHARED = "python.leoronic.shared."
# These parts of the core work only through core.py, which decides their order.
MIDDLE = {
    *("cluster.replication.membership", "cluster.replication.replication"),
    *("cluster.scheduling.scheduler", "cluster.working.worker"),
}

# Modules that do no I/O, read no clock and draw no random numbers.
PURE_LIBRARY = set(
    "__future__ hashlib sys dataclasses heapq math "
    "array bisect collections enum fnmatch functools itertools "
    "json operator re struct typing zlib".split()
)
IMPURE_CALLS = {"open", "print", "input", "exec", "eval", "compile", "__import__"}

# Too costly for a long-lived process, except inside a function that is rarely called.
HEAVY = set(
    "argparse asyncio inspect logging shutil subprocess "
    "tempfile traceback multiprocessing unittest urllib http xml".split()
)
SHORT_LIVED = re.compile(  # modules that no lasting node loads
    r"commands\.(manual|setup|web)\..*|roles\.(pilot|shared_inputs)|"
    r"commands\.borrow\.(?!borrowable).*|"
    r"commands\.boot\.(?!console|clock_lag).*|"
    r"node\.update\.(?!receiving).*|python\..*"
)
# What these do not load at their start, to save memory.
NOT_LOADED = {
    "ghost": {
        *("cluster.core", "cluster.scheduling.rules.eligibility"),
        *("commands.adding.enqueue", "comrade"),
        *("node.contents.manifest", "node.workspace.workspace"),
    },
    "comrade": {"node.contents.manifest", "node.workspace.workspace"},
    "node.relay": {"cluster.core", "cluster.ghostcore", "taskqueue", "comrade"},
}
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
FUNCTION_LINES_MAX = 60
ARGUMENTS_MAX = 6

FOLDERS = ("cluster", "commands", "node", "python", "records", "roles")
SOURCES = {
    ".".join(path.relative_to(CHECKOUT).with_suffix("").parts): ast.parse(
        path.read_text()
    )
    for path in sorted(
        [
            *CHECKOUT.glob("*.py"),
            *(p for f in FOLDERS for p in (CHECKOUT / f).rglob("*.py")),
        ]
    )
}
PURE = [name for name in SOURCES if name.startswith(CORE)]


@lru_cache(maxsize=None)
def imported(name, at_start=False):
    """Return the modules that a module imports, or only those that its start loads."""
    return frozenset(_imported(name, SOURCES[name], at_start))


def _imported(name, tree, at_start):
    for node in ast.iter_child_nodes(tree):
        is_for_types = getattr(getattr(node, "test", None), "id", "") == "TYPE_CHECKING"
        if isinstance(node, ast.Import):
            yield from (_source_of(alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            above = name.split(".")[: -node.level] if node.level else []
            module = ".".join(filter(None, [*above, node.module]))
            for alias in node.names:
                inner = _source_of(f"{module}.{alias.name}")
                yield inner if inner in SOURCES else _source_of(module)
        elif isinstance(node, ast.expr):
            continue
        elif not (at_start and (is_for_types or isinstance(node, FUNCTIONS))):
            yield from _imported(name, node, at_start)


def _source_of(module):
    """Return the key of a module in SOURCES, or its own name if it is not ours."""
    names = (p + module + s for p in ("", "python.") for s in ("", ".__init__"))
    return next((name for name in names if name in SOURCES), module)


def line_of(folder, part):
    """Return the number of a part's line in LAYERS, or None."""
    lines = [line.split() for line in LAYERS[folder].splitlines()]
    return next((n for n, line in enumerate(lines) if part in line), None)


def points_upwards(importer, module):
    """Compare the two parts of the innermost folder that holds both modules."""
    if "net" in (importer, module) and "node." in importer + module:
        importer = ABOVE_NET if importer == "net" else importer
        module = BELOW_NET if module == "net" else module
        if importer == ABOVE_NET and module.startswith(ABOVE_NET):
            return True
    ours, theirs = importer.split("."), module.split(".")
    depth = next((n for n, (a, b) in enumerate(zip(ours, theirs)) if a != b), 0)
    folder = ".".join(ours[:depth])
    if folder not in LAYERS:
        return False
    return line_of(folder, theirs[depth]) > line_of(folder, ours[depth])


def test_every_part_has_its_line():
    for folder, lines in LAYERS.items():
        prefix = folder + "." if folder else ""
        inside = [name[len(prefix) :] for name in SOURCES if name.startswith(prefix)]
        parts = {name.partition(".")[0] for name in inside}
        assert parts - {"__init__"} == set(lines.split()) - {"__init__"}, folder


def test_imports_follow_the_order_of_the_parts():
    pairs = [(a, b) for a in SOURCES for b in imported(a) & set(SOURCES)]
    # It is also the script that starts every process, and prepares trial nodes.
    pairs.remove(("node.__init__", "node.update.candidate"))
    pairs.remove(("roles.pilot", "ghost"))  # A pilot is a kind of ghost.
    assert not [pair for pair in pairs if points_upwards(*pair)]


def test_node_and_cluster_do_not_know_each_other_and_the_clients_know_neither():
    def tops(*prefixes):
        names = [name for name in SOURCES if name.startswith(prefixes)]
        ours = [x for name in names for x in imported(name) & set(SOURCES)]
        return {name.partition(".")[0] for name in ours}

    assert "cluster" not in tops("node.", "net", "sandbox")
    assert tops("python.") == {"python"}


def optional_part_of(name):
    """Return the optional part that a module belongs to, or None."""
    if name not in SOURCES or name.startswith(SHARED):
        return None
    return next((part for part in OPTIONAL if name.startswith(OPTIONAL[part])), None)


def test_only_the_connections_import_an_optional_part_from_outside_it():
    assert {optional_part_of(name) for name in SOURCES} == {None, *OPTIONAL}
    found = defaultdict(set)
    for name in SOURCES:
        for module in imported(name):
            if optional_part_of(module) not in (None, optional_part_of(name)):
                found[name].add(module)
    assert found == CONNECTIONS


def words_in_code(tree):
    """Return a module's names and strings, without its docstrings and comments."""
    nodes = list(ast.walk(tree))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    values = (
        value
        for node in nodes
        if node not in docstrings
        for _, value in ast.iter_fields(node)
    )
    return "\n".join(value for value in values if isinstance(value, str)).lower()


def test_few_modules_know_warm_workers_and_borrowed_or_diskless_nodes():
    names = [name for name in SOURCES if optional_part_of(name) is None]
    words = {name: words_in_code(SOURCES[name]) for name in names}
    for pattern, allowed in FEATURE_WORDS.items():
        found = {name for name in names if re.search(pattern, words[name])}
        assert found == set(allowed.split()), pattern


def test_one_module_compares_the_change_times_of_files():
    found = {name for name in SOURCES if "st_ctime" in words_in_code(SOURCES[name])}
    assert found == {
        "python.leoronic.shared.file_status",
        # These cannot import it: they run in a task's parent, or lie beneath it.
        *("node.kernel.rename_filter", "node.view.seal.path_rules"),
        "python.leoronic.modules",
        # These ask when something has happened to a file, not whether it has changed.
        "node.view.packs.guessing",
        *("node.view.caller.indexing", "node.view.caller.kept_versions"),
    }


def test_a_node_imports_only_the_shared_modules_of_the_pool():
    users = [name for name in SOURCES if not name.startswith("python.")]
    used = {x for name in users for x in imported(name) if x.startswith("python.")}
    assert not [name for name in used if not name.startswith(SHARED)]
    shared = {name for name in SOURCES if name.startswith(SHARED)}
    assert shared - used <= {SHARED + "__init__"}, "The node does not need these."


def test_no_two_files_share_a_name_unless_they_are_the_same_thing():
    paths = defaultdict(list)
    for name in SOURCES:
        paths[name.rpartition(".")[2]].append(name)
    shared = {name: found for name, found in paths.items() if len(found) > 1}
    assert set(shared) == {"__init__", *SAME_THING}, shared


def test_no_two_classes_share_a_name():
    modules = defaultdict(list)
    for name, tree in SOURCES.items():
        for node in ast.walk(tree):
            if isinstance(node, ast.ClassDef):
                modules[node.name].append(name)
    assert not {name: found for name, found in modules.items() if len(found) > 1}


def test_no_two_modules_define_the_same_term():
    modules = defaultdict(list)
    for name, tree in SOURCES.items():
        italics = r"(?<!\S)\*([a-z][a-z -]+)\*(?!\w)"
        for term in set(re.findall(italics, ast.get_docstring(tree))):
            modules[term].append(name)
    assert len(modules) > 50
    assert not {term: found for term, found in modules.items() if len(found) > 1}


def test_the_core_can_do_no_io_and_read_no_clock_d6():
    found = []
    for name in PURE:
        found += [(name, x) for x in imported(name) - PURE_LIBRARY - {*PURE}]
        calls = [getattr(node, "func", None) for node in ast.walk(SOURCES[name])]
        found += [(name, x.id) for x in calls if getattr(x, "id", "") in IMPURE_CALLS]
    assert not found


def test_there_is_no_cycle_and_the_middle_files_do_not_know_each_other():
    assert not any(MIDDLE & imported(name) for name in MIDDLE)
    left = {name: imported(name) - {name} for name in SOURCES}
    left["node.__init__"] = set()  # It imports others only when it runs as a script.
    while left:
        lowest = [name for name, others in left.items() if not others & set(left)]
        assert lowest, {name: others & set(left) for name, others in left.items()}
        for name in lowest:
            del left[name]


def test_a_long_lived_process_imports_no_heavy_module_at_its_start():
    found = [(name, HEAVY & imported(name, at_start=True)) for name in SOURCES]
    found = [
        each
        for each in found
        if each[0].startswith(SHARED) or not SHORT_LIVED.fullmatch(each[0])
    ]
    assert not [each for each in found if each[1]]


@pytest.mark.parametrize("role", sorted(NOT_LOADED))
def test_a_process_starts_without_the_modules_that_it_may_never_need(role):
    ways, left = {role: role}, [role]
    for by in left:
        new = imported(by, at_start=True) & set(SOURCES) - set(ways)
        ways.update({name: f"{ways[by]}, {name}" for name in new})
        left += new
    assert NOT_LOADED[role] <= set(SOURCES)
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
                if module == "python.leoronic.classes":  # Stored pickles call these.
                    count = 0
                if last - node.lineno >= FUNCTION_LINES_MAX or count > ARGUMENTS_MAX:
                    found.append((module, node.name, last - node.lineno + 1, count))
    assert not found


def test_only_public_modules_are_imported():
    found = [(name, x) for name in SOURCES for x in imported(name)]
    assert not [(name, x) for name, x in found if x[0] == "_" and x != "__future__"]


@pytest.mark.slow
def test_few_signatures_use_any():
    nodes = [node for tree in SOURCES.values() for node in ast.walk(tree)]
    functions = [node for node in nodes if isinstance(node, FUNCTIONS)]
    signatures = [ast.dump(f.args) + ast.dump(f.returns or f.args) for f in functions]
    loose = [signature for signature in signatures if "'Any'" in signature]
    assert len(loose) <= 0.04 * len(signatures)


def test_only_the_kernel_folder_uses_ctypes_or_ioctl():
    def calls_ioctl(name):
        names = (
            getattr(node, field, None)
            for node in ast.walk(SOURCES[name])
            for field in ("attr", "id", "name")
        )
        return "ioctl" in names

    def imports_ctypes(name):
        return any(x.partition(".")[0] == "ctypes" for x in imported(name))

    # The pool's package travels to nodes by itself, so it cannot use node/kernel/.
    names = [name for name in SOURCES if not name.startswith("python.")]
    found = [name for name in names if imports_ctypes(name) or calls_ioctl(name)]
    assert "node.kernel.file_calls" in found and "node.kernel.heap" in found
    assert not [name for name in found if not name.startswith("node.kernel.")]
