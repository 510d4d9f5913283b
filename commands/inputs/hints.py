"""Telling the user what a task lacked, judging by its error messages."""

from __future__ import annotations

import os
import re
import shlex
from itertools import islice
from typing import Sequence

from commands.bash.mentions import fragments
from commands.inputs.choosing import existing_paths
from commands.inputs.directory_listing import project_above
from commands.inputs.input_request import ChosenInputs
from commands.inputs.report import NAMES_SHOWN, omissions
from commands.machines import live
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import CommandError
from commands.port.wording import listed, quoted
from commands.software.survey import Shell, installed_programs
from leoronic.shared.file_choice import Reason
from node.links.services import Service
from node.running.environment import not_found_in
from records.record import Record
from records.submitter import DIRECTORY_NAME, PROGRAM, requirement

ERROR_LINES_MAX = 20  # lines about missing files that are kept
ERROR_LINE_BYTES_MAX = 5000
_MISSING = re.compile(
    rb"No such file|[Cc]an(?:not|'t) open|: (?:[Cc]ommand )?not found"
)
_NO_COMMAND = re.compile(r"(?<!\S)([\w.:-]{1,100}): command not found")
_DESCRIPTOR = re.compile(r"/dev/fd/[1-9][0-9]\b")
MAY_BE_WRONG = "the result may be wrong: "
WORDS_TRIED_MAX = 200  # of the last error messages of failed tasks


class MissingFileErrors:
    """The lines of tasks' stderr which say that a file or a command is missing."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def read(self, stderr: bytes) -> None:
        """Look through a piece of a task's stderr."""
        if len(self.lines) < ERROR_LINES_MAX and _MISSING.search(stderr):
            lines = islice(
                filter(_MISSING.search, stderr.splitlines()), ERROR_LINES_MAX
            )
            self.lines += (os.fsdecode(line[:ERROR_LINE_BYTES_MAX]) for line in lines)


async def success_hint(
    call: Call, reply: ChosenInputs, missing_files: MissingFileErrors
) -> str:
    """Return what to add if tasks succeeded although they missed a file, or ''.

    A pipeline such as `cat "$f" | wc -l` does that.
    """
    since = reply.chosen_at  # A newer file may be a result.
    hint = await _unsent_hint(call, call.cwd, reply, missing_files.lines, since)
    return hint and MAY_BE_WRONG + hint


async def program_hint(
    call: Call, shell: Shell | None, record: Record, missing_files: MissingFileErrors
) -> str:
    """Return a warning if a task for one machine missed a program that is here."""
    submitter = record.needs.submitter
    errors = "\n".join(missing_files.lines)
    names = not_found_in(errors)[:WORDS_TRIED_MAX]
    if not (names and shell and submitter and submitter.is_for_one_machine):
        return ""
    request = [shell.variables.get("PATH"), names]
    try:
        found = await remote_work.run_on(call, call.ghost, installed_programs, request)
    except CommandError:
        return ""  # The hint is optional; the error itself has been shown.
    worker = call.core.scheduler.workers.get(_worker_of(record))
    if found and worker is not None:  # It may be a file that has a program's name.
        texts = [requirement(PROGRAM, name) for name in found]
        asked = live.ask_nodes(
            call, [worker.node_id], Service.LOOK_UP, requirements=texts
        )
        answer = (await asked).get(worker.node_id, {})
        found = [name for name, text in zip(found, texts) if not answer.get(text)]
    if not found:
        return ""
    where = worker.name if worker is not None else "that machine"
    return (
        f"the result may be wrong: {where} lacks {listed(found, NAMES_SHOWN)}, which "
        "this machine has. Install it there, or let any machine run the command"
    )


def _worker_of(record: Record) -> str:
    run = record.runs.get(record.telling_run() or "")
    return "" if run is None else run.worker


async def failure_hint(
    call: Call, directory: str, reply: ChosenInputs, causes: Sequence[str]
) -> str:
    """Return what to add if tasks may have failed for lack of a file, or ''.

    `causes` are their last error messages, which often name the file.
    """
    hint = await _unsent_hint(call, directory, reply, causes)
    if hint:
        return hint
    left_out = omissions(reply)
    sendable = [each.path for each in left_out if each.reason.can_be_sent]
    if sendable:
        return f"if it needed something that was left out, add: {_options(sendable)}"
    outside = [each.path for each in left_out if each.reason is Reason.OUTSIDE]
    if outside:
        return (
            f"only files in this directory are sent, so not {listed(outside, 1)}. "
            "Run it from a directory that contains them, or link to them from here"
        )
    return ""


async def parent_hint(call: Call, record: Record) -> str:
    """Explain a failure without a full view in a subdirectory of a project."""
    submitter = record.needs.submitter
    run = record.runs.get(record.telling_run() or "")
    if submitter is None or run is None or not record.needs.file(DIRECTORY_NAME):
        return ""
    try:
        top = await remote_work.run_on(call, call.ghost, project_above, call.cwd)
    except CommandError:
        return ""  # The hint is optional; the error itself has been shown.
    return top and (
        f"on {run.detail.get('node')}, the task saw only this directory. If it needs "
        f"more of the project, run it from {quoted(top)}"
    )


async def _unsent_hint(
    call: Call,
    directory: str,
    reply: ChosenInputs,
    errors: Sequence[str],
    since: float | None = None,
) -> str:
    """Name what error messages miss and the caller has, or give ''."""
    words = [w.rstrip(".") for error in errors for w in fragments(_plain_quotes(error))]
    if not words:
        return ""
    hint = await shell_hint(call, "\n".join(errors))
    if hint:
        return hint
    request = [directory, list(dict.fromkeys(words))[:WORDS_TRIED_MAX], since]
    try:
        existing = await remote_work.run_on(call, call.ghost, existing_paths, request)
    except CommandError:
        return ""  # The hint is optional; the error itself has been shown.
    sent = {path for part in (reply.shared, *reply.parts) for path in part.paths}
    unsent = [path for path in dict.fromkeys(existing.values()) if path not in sent]
    if not unsent:
        return ""
    verb = "was" if len(unsent) == 1 else "were"
    return f"{listed(unsent, NAMES_SHOWN)} {verb} not sent. Add: {_options(unsent)}"


async def shell_hint(call: Call, errors: str) -> str:
    """Explain a missing function or <(...), which exist only in the caller's shell."""
    if _DESCRIPTOR.search(errors):
        return (
            "<(...) runs in this shell, and is not sent. Put the whole line in quotes"
        )
    return await function_hint(call, _NO_COMMAND.findall(errors))


async def function_hint(call: Call, missing: Sequence[str]) -> str:
    """Explain a missing program if it is a function of the caller's shell."""
    functions = await call.caller.functions() if missing and call.caller.can_ask else ()
    for name in missing:
        if name in functions:
            line = f'"$(declare -f {name}); {name} ..."'
            return f"{name} is a function of this shell. To send it, write: {line}"
    return ""


async def script_hint(call: Call, name: str) -> str:
    """Explain a missing program if it is a file in the caller's directory."""
    request = [call.cwd, [name], None]
    try:
        found = await remote_work.run_on(call, call.ghost, existing_paths, request)
    except CommandError:
        return ""  # The hint is optional.
    if not found or "/" in name:
        return ""
    word = shlex.quote(name)
    program = "python3" if name.endswith(".py") else "bash"
    return f"For the script in this directory, write ./{word}, or: {program} {word}"


def _plain_quotes(message: str) -> str:
    return message.replace("\u2018", "'").replace("\u2019", "'")


def _options(paths: Sequence[str]) -> str:
    return " ".join(f"--send {shlex.quote(path)}" for path in paths[:NAMES_SHOWN])
