"""Before an update from version 1.2: can the Python of every node encrypt links?

A node that cannot would stay on 1.2 while the others move on. It would be cut off, and
a comrade would run all waiting tasks once more by itself. Later versions need no check,
since they do not start without encryption.

Version 1.2 has two ways to run code on a node, and the gentler one is tried first:
1. A task. It needs a free core on a node that is neither paused nor draining.
2. A version that only checks, and so fails its trial. Every node restarts for that and
   stays on 1.2. Running tasks are requeued, as the update itself is about to do. So
   that none starts for nothing between the two restarts, filler tasks occupy the
   nodes as they return, until they are drained. The update ends the draining. If it
   does not take place, a process that outlives its command does so.

If the `update` command of 1.2 is in charge, node/update/candidate.py runs this module.
"""

from __future__ import annotations

import json
import os
import shlex
import tempfile
import time
from collections import Counter
from contextlib import contextmanager, suppress
from typing import Iterator, Sequence, cast

from commands.machines.nodes import NodeRow
from commands.port.errors import Refused
from commands.setup import client
from commands.setup.rollout import POLL_S, roll_out
from leoronic.shared import control
from node import program
from node.tls import openssl
from node.update import UpdateError
from records.node_properties import is_managed

UNENCRYPTED_VERSION = "1.2"
TASKS_S = 8.0  # for all tasks to end
STOP_S = 5.0  # for those that are deleted
RETURN_IN_TRIAL_S = 35.0  # for all nodes to restart; 1.2 gives a trial 60 s in all
HIGHEST_PRIORITY = "1000000"

# A node's answer follows this text. It also appears in the node's log.
MARK = "this was only a check of the module ssl: "
USABLE = "usable"
QUESTION = f"\nprint({MARK!r} + (problem() or {USABLE!r}))\n"
# A task's parent is a process of the node's own interpreter.
TASK = 'IFS= read -rd "" python </proc/$PPID/cmdline; "$python" -IS -c %s'


def check(return_s: float, command_pid: int) -> None:
    """Raise UpdateError unless every node of 1.2 can encrypt links.

    `command_pid` is the process of the `update` command.
    """
    everyone = cast("list[NodeRow]", client.ask_rows("nodes", "--json"))
    nodes = [
        node
        for node in everyone
        if node["version"] == UNENCRYPTED_VERSION
        and node["state"] != "lost"
        and is_managed(node["tags"])
    ]
    script = program.read(openssl.__file__).decode() + QUESTION
    answers = _ask_by_tasks(nodes, script)
    _refuse_unusable(answers, "")
    if len(answers) < len(nodes):
        # Twice as many, since a ghost's may still count as running when it returns.
        filler = "false", "", f"sleep {return_s:g}"
        with _first_in_queue([filler] * 2 * len(everyone)) as ids:
            names = [node["name"] for node in nodes]
            _tidy_after([command_pid, os.getpid()], ids, names)
            answers = _ask_by_restart(script, return_s)
            _refuse_unusable(answers, ". The nodes were restarted to find this out")
            for name in answers:
                _attempt("drain", name)


def _tidy_after(pids: list[int], tasks: list[str], names: list[str]) -> None:
    """However these processes end, remove the tasks and undrain the nodes of 1.2."""
    if os.fork():
        return
    try:
        os.setsid()  # Ctrl-C is one way for the command to end.
        for fd in range(3):  # Whoever reads the command's output must not wait for it.
            os.dup2(os.open(os.devnull, os.O_RDWR), fd)
        while any(os.path.exists(f"/proc/{pid}/exe") for pid in pids):  # not a zombie
            time.sleep(POLL_S)
        if _attempt("why", tasks[0]) is not None:
            _remove(tasks)
        for node in json.loads(_attempt("nodes", "--json") or "[]"):
            if node["name"] in names and node["version"] == UNENCRYPTED_VERSION:
                _attempt("undrain", node["name"])
    finally:
        os._exit(0)


def _refuse_unusable(answers: dict[str, str], remark: str) -> None:
    unusable = [f"on {name}, {why}" for name, why in answers.items() if why != USABLE]
    if unusable:
        reasons = "; ".join([*unusable, openssl.REMEDY])
        raise UpdateError(f"links cannot be encrypted: {reasons}{remark}")


@contextmanager
def _first_in_queue(tasks: list[tuple[str, str, str]]) -> Iterator[list[str]]:
    """Add tasks, given as CONCURRENCY, CONDITIONS and COMMANDS; provide their ids."""
    prefix = "ssl-check-" + os.urandom(4).hex()
    ids = [f"{prefix}-{number}" for number in range(len(tasks))]
    try:
        for (concurrency, conditions, command), task in zip(tasks, ids):
            fields = "1", "1", "1", concurrency, conditions, "", command, task
            client.ask("add_task", "--priority", HIGHEST_PRIORITY, *fields)
        yield ids
    finally:
        if ids:
            _remove(ids)


def _remove(tasks: list[str]) -> None:
    _attempt("del_task", *tasks)
    deadline = time.monotonic() + STOP_S
    for task in tasks:  # A task can be removed only when its run has stopped.
        while _attempt("clean", task) is None and time.monotonic() < deadline:
            time.sleep(POLL_S)


def _ask_by_tasks(nodes: list[NodeRow], script: str) -> dict[str, str]:
    """Return the answers of the nodes that can run a task now, by name."""
    sharing = Counter(node["address"] for node in nodes)  # A task names an address.
    free = [
        node
        for node in nodes
        if node["state"] == "ready"
        and node["cores_free"]
        and sharing[node["address"]] == 1
    ]
    command = TASK % shlex.quote(script)
    answers = {}
    tasks = [("true", f"worker:is {node['address']}", command) for node in free]
    with _first_in_queue(tasks) as ids:
        if ids:
            _attempt("wait", "--timeout", str(TASKS_S), *ids)
        for node, task in zip(free, ids):
            answer = (_attempt("get_output", task) or "").partition(MARK)[2]
            if answer:
                answers[node["name"]] = answer.strip()
    return answers


def _attempt(*words: str) -> str | None:
    """Return a verb's output, or None if it fails.

    This needs no file of the program, whose folder the command of 1.2 removes early.
    """
    with suppress(OSError, ValueError):
        return control.ask(*words)
    return None


def _ask_by_restart(script: str, return_s: float) -> dict[str, str]:
    """Return the answers of all nodes that an update would reach, by name."""
    files = {"comrade.py": script.encode(), "ghost.py": script.encode()}
    files[program.LAUNCHER] = b"when_up() {\n\t:\n}\nexit 1\n"
    with tempfile.TemporaryDirectory() as nothing:
        archive = program.archive(nothing, files)
    answers = {}
    silent = []
    for outcome in roll_out(archive, return_s):
        answer = outcome.problem.partition(MARK)[2]
        if answer:
            answers[outcome.name] = answer
        elif outcome.has_stopped:
            silent.append(f"{outcome.name} ({outcome.problem or 'it is not back'})")
    if silent and set(answers.values()) <= {USABLE}:
        raise UpdateError(
            "the nodes were restarted to check their module ssl, with no answer from "
            f"{', '.join(silent)}. For slow machines, use the new folder's command: "
            "bash FOLDER/leoronic update"
        )
    return answers


def _check_in_trial(arguments: Sequence[str]) -> int:
    try:
        check(RETURN_IN_TRIAL_S, int(arguments[0]))
    except UpdateError as error:
        raise Refused(str(error)) from None
    return 0


def main(arguments: Sequence[str]) -> int:
    """Check for the command with the given pid. Its reason ends standard error."""
    return client.run(_check_in_trial, arguments)
