"""Where the verbs are, and which node answers them.

To add a verb, such as leoronic_count:

1. Write it in one of the COMRADE_MODULES below, or of the GHOST_MODULES if a ghost must
   answer it itself. The docstring is its help (usage.py). call.py shows what a verb can
   do, errors.py how it refuses, and lookup.py how it finds tasks.

       async def count(call: Call) -> None:
           '''leoronic_count: print the number of tasks in the queue.'''
           call.parse(0, 0)
           call.line(str(len(call.core.queue.records)))

2. Add its function to leoronic_utilities:

       leoronic_count() { leoronic__ask count "$@"; }

3. Name it in a section of help.py, and update the manual:

       bash leoronic help --markdown >docs/commands.md

Its --help, Tab completion and man page entry follow, and it works through a ghost.
"""

from __future__ import annotations

from importlib import import_module
from typing import Iterable

from commands.port.call import Verb
from commands.port.usage import PREFIX

# Modules in commands/. A ghost loads only the first group, to save memory.
GHOST_MODULES = (
    *("machines.nodes", "machines.pause", "pool.pool_join"),
    *("tasks.doctor", "tasks.get", "web.web"),
)
COMRADE_MODULES = (
    *("attaching", "completion", "following.reasons"),
    *("machines.borrowable", "machines.new_cookie", "machines.update_start"),
    *("pool.pool_add", "pool.pool_status"),
    *("seven_fields.add_sweep", "seven_fields.add_task", "submit.retry", "submit.run"),
    *("tasks.del_task", "tasks.get_queue", "tasks.jobs", "tasks.top", "tasks.wait"),
    "web.views",
)
# Verbs that run as programs of their own, with the module that has their help.
PROGRAMS = {
    "borrow": "borrow.borrow",
    "help": "programs.help",
    "join": "programs.join",
    "update": "programs.update",
}

# A ghost answers these itself, because they concern its machine or start from there.
LOCAL = {
    "add_tag",
    "config",
    "del_tag",
    "doctor",
    "get_all_files",
    "get_tags",
    "pool_accept",
    "pool_join",
    "send_file",
    "web",
}
LOCAL_UNLESS_NODE_IS_NAMED = {"drain", "undrain", "stop"}


def of_ghost() -> dict[str, Verb]:
    """Return the verbs that a ghost loads."""
    return verbs_in(GHOST_MODULES)


def of_comrade() -> dict[str, Verb]:
    """Return all verbs of the control port."""
    return verbs_in(GHOST_MODULES + COMRADE_MODULES)


def verbs_in(modules: Iterable[str]) -> dict[str, Verb]:
    """Return the functions whose docstring starts with "leoronic_", by name.

    A trailing underscore is dropped, so that `map_` can be the verb `map`.
    """
    return {
        name.rstrip("_"): function
        for module in modules
        for name, function in vars(import_module("commands." + module)).items()
        if callable(function) and str(function.__doc__).startswith(PREFIX)
    }


def is_local(verb: str, args: list[str]) -> bool:
    """Say whether a ghost answers a call itself."""
    if verb in ("pause", "resume"):
        return not any(word.startswith("--node") for word in args)
    if verb in LOCAL_UNLESS_NODE_IS_NAMED:
        return all(
            word.startswith("-") or previous == "--timeout"
            for previous, word in zip(["", *args], args)
        )
    return verb in LOCAL
