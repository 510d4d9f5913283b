"""Count the entries of every table in a node's processes.

    with Member(program=counting_program(folder)) as node:
        sizes = table_sizes(node.program, node.pid)

The copy of the program includes this file, and answers SIGUSR2 with a file of counts.
"""

import collections
import gc
import json
import os
import signal
import sys

CONTAINERS = dict, list, set, frozenset, collections.deque
HOOK = """
if __name__ == "__main__":
    _census = {"__name__": "census"}
    exec(open(_PROGRAM + "/node/census").read(), _census)
    _census["listen"](_PROGRAM)
"""


def counting_program(folder):
    """Return a copy of the program whose processes can be counted."""
    from tests.support.helpers import copy_program

    program = copy_program(folder)
    with open(__file__) as file:
        (program / "node/census").write_text(file.read())
    start, mark = program / "node/__init__.py", '\nif __name__ == "__main__":'
    start.write_text(start.read_text().replace(mark, HOOK + mark))
    return program


def table_sizes(program, pid):
    """Return the entries in a process by `Class.attribute` or `module.name`."""
    from tests.support.helpers import until

    answer = program / f".census-{pid}"
    os.kill(pid, signal.SIGUSR2)
    until("the process has counted", answer.exists)
    sizes = collections.Counter(json.loads(answer.read_text()))
    answer.unlink()
    return sizes


# --- in the node ----------------------------------------------------------------------


def listen(program):
    def answer(number, frame):
        path = f"{program}/.census-{os.getpid()}"
        with open(path + ".new", "w") as file:
            json.dump(_count(program), file)
        os.rename(path + ".new", path)

    signal.signal(signal.SIGUSR2, answer)


def _count(program):
    present = collections.Counter(type(each).__name__ for each in gc.get_objects())
    gc.collect()
    modules = {
        name: module
        for name, module in list(sys.modules.items())
        if (getattr(module, "__file__", None) or "").startswith(program)
    }
    owners = [(name, vars(module)) for name, module in modules.items()]
    sizes = collections.Counter()
    for each in gc.get_objects():
        kind = type(each)
        if str(kind.__module__) in modules:
            sizes[kind.__name__] += 1
            slots = {n: getattr(each, n, None) for n in getattr(kind, "__slots__", ())}
            owners.append((kind.__name__, {**slots, **getattr(each, "__dict__", {})}))
    sizes["uncollected rows"] = present["FileRow"] - sizes["FileRow"]
    for owner, attributes in owners:
        for name, value in list(attributes.items()):
            if not name.startswith("__"):
                sizes[f"{owner}.{name}"] += _entries(value)
    return +sizes


def _entries(value, depth=3):
    if type(value).__name__ == "_lru_cache_wrapper":
        info = value.cache_info()
        return info.currsize if info.maxsize is None else 0
    if not (depth and isinstance(value, CONTAINERS)):
        return 0
    inner = list(value.values() if isinstance(value, dict) else value)
    return len(inner) + sum(_entries(each, depth - 1) for each in inner)
