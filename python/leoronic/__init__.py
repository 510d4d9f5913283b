"""Run Python functions on a Leoronic cluster, as on a pool of processes.

    from leoronic import Cluster
    with Cluster() as pool:
        print(sum(pool.map(trial, range(10000))) / 10000)

This package is a client of the local node's control port. It imports nothing from the
node's own folders, and it travels with every task, so nodes need not have it installed.

    in the script                                    on a node
    executor   the Executor interface                task      a task's entry point
    capture    turns a call into pickles             restore   loads those pickles
    queued     runs calls as tasks of the queue      runner    runs one call
    warm       runs calls on warm workers            worker    a warm worker's loop
    router     chooses between those two

The names below are imported on first use, because workers need none of them.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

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
