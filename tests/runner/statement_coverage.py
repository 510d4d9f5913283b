"""`tests/run --coverage`: which statements of the product run, in any process.

    python statement_coverage.py REPORT [ARGUMENT OF tests/run]...

coverage.py cannot follow nodes: they start without site packages, run as other users
from copies of the folder, and end by os._exit or SIGKILL. So the tests run in a copy of
the checkout in which each statement first sets a byte of one shared, mapped file. Line
numbers stay the same, and the tests take about a third longer.

Only simple statements inside functions count, so an import alone covers nothing. A
process with another /tmp, as on the laboratory's bare machines, is not counted.
"""

import ast
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
FOLDERS = "cluster", "commands", "node", "python", "records", "roles"
STATEMENTS_MAX = 1 << 20
UNSUITED = "--ignore=tests/project/test_layering.py"  # It judges the source's text.
# Every module begins with this, since some run alone.
PROLOGUE = """
import builtins
if not hasattr(builtins, "_ran"):
    import mmap
    try:
        with open({path!r}, "r+b") as file:
            builtins._ran = mmap.mmap(file.fileno(), 0)
    except OSError:
        builtins._ran = bytearray({size})
"""


def is_constant(statement):
    """Return whether it is a docstring or `...`."""
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)


def counted_statements(node, is_in_function=False):
    for child in ast.iter_child_nodes(node):
        if isinstance(child, (ast.FunctionDef, ast.AsyncFunctionDef)):
            yield from counted_statements(child, True)
        elif hasattr(child, "body"):
            yield from counted_statements(child, is_in_function)
        elif is_in_function and isinstance(child, ast.stmt) and not is_constant(child):
            yield child


def instrument(path, prologue, first):
    """Make a module set bytes from `first` on; return the line number for each."""
    source = path.read_bytes()
    tree = ast.parse(source)
    statements = list(counted_statements(tree))
    if not statements:
        return []
    # The docstring and an import from __future__ must stay first.
    head = tree.body[getattr(tree.body[1], "module", "") == "__future__"]
    insertions = [(head.end_lineno, head.end_col_offset, f";exec({prologue!r},{{}})")]
    for number, one in enumerate(statements, first):
        insertions.append((one.lineno, one.col_offset, f"_ran[{number}]=1;"))
    lines = source.split(b"\n")
    for number, column, text in sorted(insertions, reverse=True):
        line = lines[number - 1]
        lines[number - 1] = line[:column] + text.encode() + line[column:]
    path.write_bytes(b"\n".join(lines))
    return [one.lineno for one in statements]


def instrumented_copy(copy, marks):
    """Create the copy; return the module and the line for each byte of `marks`."""
    unneeded = shutil.ignore_patterns("__pycache__", ".venv*", ".leoronic*")
    shutil.copytree(CHECKOUT, copy, symlinks=True, ignore=unneeded)
    marks.write_bytes(bytes(STATEMENTS_MAX))
    marks.chmod(0o666)
    prologue = PROLOGUE.format(path=str(marks), size=STATEMENTS_MAX)
    places = []
    for pattern in ["*.py", *(folder + "/**/*.py" for folder in FOLDERS)]:
        for path in sorted(copy.glob(pattern)):
            name = path.relative_to(copy)
            places += [(name, n) for n in instrument(path, prologue, len(places))]
    return places


def row(missed, total, name):
    return f"{1 - missed / total:7.1%}{total:12}  {name}"


def report(places, marks, path):
    """Print the top folders, and write each module's missed lines to `path`."""
    totals = Counter(module for module, _ in places)
    missed = defaultdict(list)
    for (module, line), has_run in zip(places, marks):
        if not has_run:
            missed[module].append(line)
    folders = defaultdict(list)
    with open(path, "w") as file:
        for module, total in totals.items():
            print(row(len(missed[module]), total, module), *missed[module], file=file)
            folders[module.parts[0] if module.parent.name else "*.py"].append(module)
    print("\nCOVERED  STATEMENTS  FOLDER")
    for name, modules in {**folders, "all": totals}.items():
        count = sum(len(missed[module]) for module in modules)
        print(row(count, sum(totals[module] for module in modules), name))
    print("Each module and its missed lines:", path)


def main(path, *arguments):
    if sys.version_info < (3, 8):
        return "tests/run: --coverage needs Python 3.8 or newer; give --python PATH"
    with tempfile.TemporaryDirectory(prefix="leoronic-coverage-") as folder:
        os.chmod(folder, 0o755)
        copy, marks = Path(folder, "leoronic"), Path(folder, "marks")
        places = instrumented_copy(copy, marks)
        words = [in_checkout(word) for word in arguments]
        code = subprocess.call(["bash", "tests/run", UNSUITED, *words], cwd=copy)
        report(places, marks.read_bytes(), path)
    return code


def in_checkout(word):
    """Spell the name of a test from the top, so that it means the same in the copy."""
    name, separator, case = word.partition("::")
    path = Path(os.path.realpath(name))
    if os.path.exists(name) and CHECKOUT in path.parents:
        return f"{path.relative_to(CHECKOUT)}{separator}{case}"
    return word


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
