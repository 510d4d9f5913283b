"""What a job is to Leoronic, and the arguments of its `leoronic run`.

A task is *anchored* if it needs the caller's directory at its real path, with all that
is around it. It then runs only with the caller's programs: in a full view, or on the
caller's machine. If that has no views, the task leaves its workspace for the directory
itself.
"""

from __future__ import annotations

import os
import shlex
from itertools import accumulate
from typing import Mapping, NamedTuple, Sequence

REFUSED = 2  # the exit code of leoronic run if it has added nothing
MISPLACED = 103  # that of a task whose node lacks one of its paths; nothing has run
# What a job's own exit codes become, so that they do not look like those.
DISGUISES = {REFUSED: 102, MISPLACED: 104}
# These travel in variables, because a line's paths are sent, and may be redirected.
SETUP, ANCHOR = "SNAKEMAKE_LEORONIC_SETUP", "SNAKEMAKE_LEORONIC_ANCHOR"
# A little below what Leoronic accepts for one task.
TEXT_BYTES_MAX = 100_000  # of the line and the setup together
ROOTS_MAX = 500  # absolute paths in the line that lead into the directory
SENDS_MAX, SENDS_BYTES_MAX = 3900, 450_000
SEND_OVERHEAD_BYTES = 8


class PathCheck(NamedTuple):
    """A command that succeeds if a path is as it should be on the node."""

    path: str
    command: str
    is_guess: bool = False  # It may make a task anchored, but never fails one.


class JobTask(NamedTuple):
    """One job."""

    options: Sequence[str]
    programs: str  # the value for --programs, or ''
    script: str  # for bash
    prologue: str  # a short command that runs before it, in the parent shell
    hints: Sequence[str]  # never run; Leoronic sends and looks up what they name
    folders: Sequence[str]  # are created first
    checks: Sequence[PathCheck]
    environment: Mapping[str, str]  # of `leoronic run`
    declared: Sequence[str]  # the variables that are sent whatever they look like
    inputs: Sequence[str]
    extras: Sequence[str]  # are sent if they exist, and are not withheld
    is_anchored: bool


class Invocation(NamedTuple):
    """How to start `leoronic run`."""

    arguments: Sequence[str]
    environment: Mapping[str, str]
    stdin: bytes


def invocation(task: JobTask) -> Invocation:
    """Return the call for a task, given the files that exist now."""
    paths = list(dict.fromkeys([*task.inputs, *filter(os.path.exists, task.extras)]))
    sent = _first(paths[:SENDS_MAX], SENDS_BYTES_MAX)
    is_anchored = task.is_anchored or len(sent) < len(paths)
    setup = _setup(task)
    directory = os.getcwd()
    stdin = ""
    command = f"bash -c {shlex.quote(task.script)}"
    if not _fits(setup + command):
        # Standard input has no such limit, but its paths are not redirected.
        is_anchored |= directory in task.script
        stdin = f"{setup}\0{task.script}\0"
        setup = "IFS= read -rd '' && eval \"$REPLY\""
        command = f'bash -c "${SETUP}"'
    variables = {SETUP: setup, "leoronic_unlisted": ".snakemake"}  # Each has its own.
    variables["leoronic_guessed"] = str(len(set(sent).difference(task.inputs)))
    line = f'bash -c "${SETUP}" || exit; {command}; {_ending()}'
    if is_anchored:  # In a subshell, so that the prologue's trap keeps the workspace.
        variables[ANCHOR] = f"cd {shlex.quote(directory)} && LEORONIC_WORKSPACE=$PWD"
        line = f'(eval "${ANCHOR}" || exit; {line}); exit'
    line = f"{task.prologue}; {line}"
    for hint in task.hints:
        if _fits(setup + line + hint):
            line += f"; false && {hint}"
    programs = "mine" if is_anchored else task.programs
    arguments = ["-i" if stdin else "-n", *task.options]
    arguments += [f"--programs={programs}"] if programs else []
    arguments += [f"--env={name}" for name in (*task.declared, *variables)]
    arguments += [f"--send=./{path}" for path in sent]
    environment = {**task.environment, **variables}
    return Invocation([*arguments, line], environment, os.fsencode(stdin))


def _ending() -> str:
    tests = (f"$? == {own} ? {shown} : " for own, shown in DISGUISES.items())
    return f"exit $(({''.join(tests)}$?))"


def _fits(text: str) -> bool:
    is_short = len(os.fsencode(text)) <= TEXT_BYTES_MAX
    return is_short and text.count(os.getcwd()) <= ROOTS_MAX


def _first(paths: Sequence[str], size: int) -> list[str]:
    totals = accumulate(len(ascii(path)) + SEND_OVERHEAD_BYTES for path in paths)
    return [path for path, total in zip(paths, totals) if total <= size]


def _setup(task: JobTask) -> str:
    complain = 'echo "leoronic: $LEORONIC_NODE does not have your $1" >&2'
    commands = [f"lacks() {{ {complain}; exit {MISPLACED}; }}"]
    for path, test, is_guess in task.checks:
        if not (is_guess and task.is_anchored):
            commands.append(f"{test} || lacks {shlex.quote(path)}")
    for folder in map(shlex.quote, task.folders):
        commands.append(f"test -d {folder} || mkdir -p -- {folder} || exit")
    return "\n".join(commands)
