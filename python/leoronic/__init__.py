"""Run Python functions on a Leoronic cluster, as on a pool of processes.

    from leoronic import Cluster
    with Cluster() as pool:
        print(sum(pool.map(trial, range(10000))) / 10000)

This package is a client of the local node's control port. It imports nothing from the
node's own folders, and it travels with every task, so nodes need not have it installed.
Each line imports only the lines below it:

    executor, joblib    the Executor interface, and a joblib backend on top of it
    on_node/            on a node: a task's entry point, a warm worker, running a call
    pool/               in the script: capturing calls, and running them as tasks of the
                        queue or on warm workers
    calls               a submitted call and its Future
    inputs/             the files that go with a call
    pickling/           the code, globals and process state that go with a call
    restore, classes,   the functions that load those pickles. Stored pickles name these
    source, settings    modules and `messages`, so they must not move
    messages            what a script and its tasks send each other
    modules             which modules are the user's own, and their source
    control             `ask`, under the name by which stored pickles refer to it
    shared/             what the node imports too; the rest is optional

The names below are imported on first use, because workers and nodes need none of them.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if not sys.platform.startswith(("linux", "android")):
    raise ImportError(
        "leoronic: Linux is needed; use WSL2 on Windows, and a Linux VM on macOS or BSD"
    )

if TYPE_CHECKING:
    from .calls import Future, TaskDied
    from .control import ask
    from .executor import Cluster, Table

__all__ = ["Cluster", "Future", "Table", "TaskDied", "ask"]
_MODULE_OF = {
    "Cluster": ".executor",
    "Future": ".calls",
    "Table": ".executor",
    "TaskDied": ".calls",
    "ask": ".control",
}


def __getattr__(name: str) -> object:
    if name == "joblib":
        return import_module(".joblib", __name__)
    if name in _MODULE_OF:
        return getattr(import_module(_MODULE_OF[name], __name__), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
