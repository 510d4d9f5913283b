"""The one table of verbs: where each is, where help lists it, and who answers it.

A verb is a coroutine function of the same name, and its docstring is its help
(port/usage.py). docs/developers/changes.md shows how to add one.
"""

from __future__ import annotations

from enum import Enum
from importlib import import_module
from typing import Callable, Sequence, cast

from commands.port.call import Call, Verb
from commands.port.respelling import Stdout
from records.compat import NamedTuple
from records.record import UNFINISHED, State
from records.units import is_duration

FINISHED = tuple(state for state in State if state not in UNFINISHED)


class HelpSection(Enum):
    """The headings of help, in order."""

    RUNNING = "Running commands"
    WATCHING = "Watching the queue"
    REMOVING = "Removing tasks"
    FIELDS = "Tasks with seven fields"
    MACHINES = "Machines"
    OTHER = "Other commands"


def _always(args: Sequence[str]) -> bool:
    return True


def _without_option_node(args: Sequence[str]) -> bool:
    return not any(word.startswith("--node") for word in args)


def _without_argument(args: Sequence[str]) -> bool:
    pairs = zip(["", *args], args)
    return all(word.startswith("-") or before == "--timeout" for before, word in pairs)


def _without_node(args: Sequence[str]) -> bool:
    return _without_option_node(args) and _without_argument(args)


def _with_duration_at_most(args: Sequence[str]) -> bool:
    durations = list(filter(is_duration, args))
    return len(durations) < 2 and _without_node([w for w in args if w not in durations])


class VerbEntry(NamedTuple):
    """One verb."""

    name: str
    module: str
    section: HelpSection | None = None  # None: only programs call it
    # With which arguments a ghost answers it itself, because it concerns that machine.
    # A ghost passes all other calls to its comrade, and does not load their modules.
    local: Callable[[Sequence[str]], bool] | None = None
    is_program: bool = False  # The launcher starts it; the control port lacks it.
    tab_states: tuple[State, ...] = tuple(State)  # of the tasks that Tab offers
    # A node imports it at its first call, since most machines never get one. That needs
    # a thread, so it is not for a verb that must work during a fork bomb.
    is_late: bool = False
    function: str = ""  # if it is not called like the verb
    stdout: Stdout = Stdout.DATA  # which tells whether it may contain advice
    alias: str = ""  # another name, which leoronic_utilities translates

    def load(self) -> object:
        """Import its function."""
        return getattr(import_module(self.module), self.function or self.name)


RUNNING, WATCHING, REMOVING, FIELDS, MACHINES, OTHER = HelpSection
_ENTRIES = (
    VerbEntry("run", "commands.submit.run", RUNNING, is_late=True),
    VerbEntry("map", "commands.submit.map", RUNNING, is_late=True, function="map_"),
    VerbEntry("add", "commands.submit.add", RUNNING, is_late=True),
    VerbEntry("get", "commands.tasks.get", RUNNING, tab_states=FINISHED, is_late=True),
    VerbEntry(
        "retry", "commands.submit.retry", RUNNING, tab_states=FINISHED, is_late=True
    ),
    VerbEntry("release", "commands.tasks.release", RUNNING, is_late=True),
    VerbEntry(
        "jobs",
        "commands.tasks.jobs",
        WATCHING,
        is_late=True,
        stdout=Stdout.REPORT,
        alias="status",
    ),
    VerbEntry("get_queue", "commands.tasks.get_queue", WATCHING, stdout=Stdout.REPORT),
    VerbEntry("wait", "commands.tasks.wait", WATCHING, tab_states=UNFINISHED),
    VerbEntry(
        "get_output",
        "commands.tasks.get_output",
        WATCHING,
        alias="logs",
        tab_states=(State.RUNNING, *FINISHED),
    ),
    VerbEntry("why", "commands.tasks.why", WATCHING, stdout=Stdout.REPORT),
    VerbEntry("top", "commands.tasks.top", WATCHING, stdout=Stdout.REPORT),
    VerbEntry("web", "commands.web.web", WATCHING, local=_always),
    VerbEntry(
        "del_task",
        "commands.tasks.del_task",
        REMOVING,
        alias="cancel",
        tab_states=UNFINISHED,
    ),
    VerbEntry(
        "clean", "commands.tasks.clean", REMOVING, tab_states=FINISHED, is_late=True
    ),
    VerbEntry("add_task", "commands.seven_fields.add_task", FIELDS),
    VerbEntry("add_tasks_from_file", "commands.seven_fields.add_task", FIELDS),
    VerbEntry("add_tasks_from_str", "commands.seven_fields.add_task", FIELDS),
    VerbEntry("add_sweep", "commands.seven_fields.add_sweep", FIELDS, is_late=True),
    VerbEntry(
        "task_format", "commands.seven_fields.add_task", FIELDS, stdout=Stdout.HELP
    ),
    VerbEntry(
        "send_file", "commands.tasks.send_file", FIELDS, local=_always, is_late=True
    ),
    VerbEntry(
        "get_all_files",
        "commands.tasks.get_all_files",
        FIELDS,
        local=_always,
        is_late=True,
    ),
    VerbEntry("nodes", "commands.machines.nodes", MACHINES, stdout=Stdout.REPORT),
    VerbEntry(
        "doctor",
        "commands.tasks.doctor",
        MACHINES,
        local=_always,
        stdout=Stdout.REMEDIES,
    ),
    VerbEntry(
        "config", "commands.machines.config", MACHINES, local=_without_option_node
    ),
    VerbEntry(
        "pause", "commands.machines.pause", MACHINES, local=_with_duration_at_most
    ),
    VerbEntry("resume", "commands.machines.pause", MACHINES, local=_without_node),
    VerbEntry("drain", "commands.machines.drain", MACHINES, local=_without_argument),
    VerbEntry("undrain", "commands.machines.drain", MACHINES, local=_without_argument),
    VerbEntry("add_tag", "commands.machines.tags", MACHINES, local=_always),
    VerbEntry("del_tag", "commands.machines.tags", MACHINES, local=_always),
    VerbEntry("get_tags", "commands.machines.tags", MACHINES, local=_always),
    VerbEntry("stop", "commands.machines.stop", MACHINES, local=_without_argument),
    VerbEntry("join", "commands.setup.join", MACHINES, is_program=True),
    VerbEntry("leave", "commands.setup.leave", MACHINES, is_program=True),
    VerbEntry("boot_image", "commands.boot.boot_image", MACHINES, is_program=True),
    VerbEntry("update", "commands.setup.update", MACHINES, is_program=True),
    VerbEntry("borrow", "commands.borrow.borrow", MACHINES, is_program=True),
    VerbEntry("cookie", "commands.setup.show_cookie", MACHINES, is_program=True),
    VerbEntry("new_cookie", "commands.machines.new_cookie", MACHINES, is_late=True),
    VerbEntry("help", "commands.manual.help", OTHER, is_program=True, function="help_"),
    VerbEntry("version", "commands.manual.help", OTHER, is_program=True),
    # For the functions, the page, cookie, borrow and update.
    VerbEntry(
        "cookie_code", "commands.machines.new_cookie", local=_always, is_late=True
    ),
    VerbEntry("complete", "commands.completion", is_late=True),
    VerbEntry("view", "commands.web.views", is_late=True),
    VerbEntry("borrowable", "commands.borrow.borrowable", is_late=True),
    VerbEntry("update_start", "commands.machines.update_start"),
    VerbEntry("update_status", "commands.machines.update_start"),
    VerbEntry("update_attach", "commands.attaching", is_late=True),
    # For join and leave.
    VerbEntry("identity", "commands.machines.identity", local=_always, is_late=True),
    VerbEntry("dial", "commands.machines.dialling", is_late=True),
    VerbEntry("dialable", "commands.machines.dialling", is_late=True),
    VerbEntry("take_over", "commands.machines.leaving", is_late=True),
    VerbEntry("forget", "commands.machines.leaving", is_late=True),
    # For a PC that has booted from a stick.
    VerbEntry("console", "commands.boot.console", local=_always, is_late=True),
    VerbEntry("clock_lag", "commands.boot.clock_lag", local=_always, is_late=True),
    # For the Python pool.
    VerbEntry("submit", "commands.pool.pool_add", is_late=True),
    VerbEntry("pool_add", "commands.pool.pool_add", is_late=True),
    VerbEntry("pool_follow", "commands.pool.pool_add", is_late=True),
    VerbEntry("pool_seconds", "commands.pool.pool_add", is_late=True),
    VerbEntry("pool_move", "commands.pool.pool_add", is_late=True),
    VerbEntry("pool_drop", "commands.pool.pool_drop", is_late=True),
    VerbEntry("pool_collect", "commands.pool.pool_files", is_late=True),
    VerbEntry("pool_step", "commands.pool.pool_files", local=_always, is_late=True),
    VerbEntry("results", "commands.pool.pool_add", is_late=True),
    VerbEntry("pool_status", "commands.pool.pool_status", is_late=True),
    VerbEntry("pool_accept", "commands.pool.pool_join", local=_always, is_late=True),
    VerbEntry("pool_join", "commands.pool.pool_join", local=_always, is_late=True),
)
VERBS = {entry.name: entry for entry in _ENTRIES}
ALIASES = {entry.alias: entry.name for entry in _ENTRIES if entry.alias}
NAMES = (*(entry.name for entry in _ENTRIES if entry.section), *ALIASES)  # for users


def of_ghost() -> dict[str, Verb]:
    """Return the verbs that a ghost loads at its start."""
    return _loaded([entry for entry in _ENTRIES if entry.local])


def of_comrade() -> dict[str, Verb]:
    """Return the verbs that a comrade loads at its start."""
    return _loaded([entry for entry in _ENTRIES if not entry.is_program])


async def load_late(call: Call, name: str) -> None:
    """Import a late verb if need be; in a thread, since Python may have to compile."""
    if name in VERBS and VERBS[name].is_late and name not in call.control.verbs:
        verb = await call.role.loop.in_thread(VERBS[name].load)
        call.control.verbs[name] = cast("Verb", verb)


def _loaded(entries: list[VerbEntry]) -> dict[str, Verb]:
    early = (entry for entry in entries if not entry.is_late)
    return {entry.name: cast("Verb", entry.load()) for entry in early}


def stdout_of(verb: str) -> Stdout:
    """Return what a verb prints on stdout."""
    return VERBS[verb].stdout if verb in VERBS else Stdout.DATA


def is_local(verb: str, args: Sequence[str]) -> bool:
    """Return whether a ghost answers a call itself."""
    local = VERBS[verb].local if verb in VERBS else None
    return local is not None and local(args)
