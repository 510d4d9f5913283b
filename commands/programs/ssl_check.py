"""Before an update from version 1.2: can the Python of every node encrypt links?

A node that cannot would stay on 1.2 while the others move on. It would be cut off, and
a comrade would run all waiting tasks once more by itself. Later versions need no check,
since they do not start without encryption.

Version 1.2 has two ways to run code on a node, and the gentler one is tried first:
1. A task. It needs a free core on a node that is neither paused nor draining.
2. A version that only checks, and so fails its trial. Every node restarts for that and
   stays on 1.2. Running tasks are requeued, as the update itself is about to do.

If the `update` command of 1.2 is in charge, node/update/candidate.py runs this module.
"""

from __future__ import annotations

import os
import shlex
import tempfile
from collections import Counter
from contextlib import suppress
from typing import Sequence, cast

from commands.machines.nodes import NodeRow
from commands.port.errors import CommandError, Refused
from commands.programs import client
from commands.programs.rollout import roll_out
from node import program
from node.tls import openssl
from node.update import UpdateError
from records.lease import is_borrowed

UNENCRYPTED_VERSION = "1.2"
TASKS_S = 8.0  # for all tasks to end
RETURN_IN_TRIAL_S = 35.0  # for all nodes to restart; 1.2 gives a trial 60 s in all
HIGHEST_PRIORITY = "1000000"

# A node's answer follows this text. It also appears in the node's log.
MARK = "this was only a check of the module ssl: "
USABLE = "usable"
QUESTION = f"\nprint({MARK!r} + (problem() or {USABLE!r}))\n"
# A task's parent is a process of the node's own interpreter.
TASK = 'IFS= read -rd "" python </proc/$PPID/cmdline; "$python" -IS -c %s'


def check(return_s: float) -> None:
    """Raise UpdateError unless every node of 1.2 can encrypt links."""
    nodes = [
        node
        for node in cast("list[NodeRow]", client.ask_rows("nodes", "--json"))
        if node["version"] == UNENCRYPTED_VERSION
        and node["state"] != "lost"
        and not is_borrowed(node["tags"])
    ]
    script = program.read(openssl.__file__).decode() + QUESTION
    answers = _ask_by_tasks(nodes, script)
    _refuse_unusable(answers, "")
    if len(answers) < len(nodes):
        answers = _ask_by_restart(script, return_s)
        _refuse_unusable(answers, ". The nodes were restarted to find this out")


def _refuse_unusable(answers: dict[str, str], remark: str) -> None:
    unusable = [f"on {name}, {why}" for name, why in answers.items() if why != USABLE]
    if unusable:
        reasons = "; ".join([*unusable, openssl.REMEDY])
        raise UpdateError(f"links cannot be encrypted: {reasons}{remark}")


def _ask_by_tasks(nodes: list[NodeRow], script: str) -> dict[str, str]:
    """Return the answers of the nodes that can run a task now, by name."""
    sharing = Counter(node["address"] for node in nodes)  # A task names an address.
    command, names, answers = TASK % shlex.quote(script), {}, {}
    try:
        for node in nodes:
            address = node["address"]
            is_free = node["state"] == "ready" and node["cores_free"]
            if is_free and sharing[address] == 1:
                task = "ssl-check-" + os.urandom(4).hex()
                names[task] = node["name"]
                fields = "1", "1", "1", "true", f"worker:is {address}", "", command
                client.ask("add_task", "--priority", HIGHEST_PRIORITY, *fields, task)
        if names:
            _ask_or_nothing("wait", "--timeout", str(TASKS_S), *names)
        for task, name in names.items():
            answer = _ask_or_nothing("get_output", task).partition(MARK)[2].strip()
            if answer:
                answers[name] = answer
    finally:
        for task in names:
            _ask_or_nothing("del_task", task)
            _ask_or_nothing("clean", task)
    return answers


def _ask_or_nothing(*words: str) -> str:
    with suppress(CommandError):
        return client.ask(*words)
    return ""


def _ask_by_restart(script: str, return_s: float) -> dict[str, str]:
    """Return the answers of all nodes that an update would reach, by name."""
    files = {"comrade.py": script.encode(), "ghost.py": script.encode()}
    files[program.LAUNCHER] = b"when_up() {\n\t:\n}\nexit 1\n"
    with tempfile.TemporaryDirectory() as nothing:
        archive = program.archive(nothing, files)
    answers, silent = {}, []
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
        check(RETURN_IN_TRIAL_S)
    except UpdateError as error:
        raise Refused(str(error)) from None
    return 0


def main(arguments: Sequence[str]) -> int:
    """Check, and return an exit code. The last line of stderr is the reason."""
    return client.run(_check_in_trial, arguments)
