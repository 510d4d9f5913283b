"""`leoronic update`: bring every node to the version in a folder.

This runs as a process of its own, because it must outlive the restart of this machine's
node. It tries the version here first, and rollout.py then sends it to every node.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from typing import Sequence

from commands.port.errors import Refused, UsageError
from commands.port.wording import quoted
from commands.setup import client, rollout
from node import program
from node.terminal import say, show
from node.update import UpdateError, last_line, trial
from node.version import VERSION

RETURN_S = 120.0  # for a node to be back, once it has tried the version
# Only a version itself knows which files it has.
ARCHIVE = (
    "import sys; sys.path.append(sys.argv[1]); from node import program; "
    "sys.stdout.buffer.write(program.archive())"
)
MISSING = (
    "it has not rejoined. It may still be starting, or it stayed on a version that "
    "cannot talk to this one; see its log"
)


def update(arguments: Sequence[str]) -> int:
    """leoronic_update [FOLDER]: bring every node to the version in FOLDER.

    Without FOLDER, this machine's copy is used. The version travels through the
    running cluster, and each node restarts with the same settings. Running
    tasks are requeued; that does not count as an attempt. A waiting run, map
    or wait continues, and new commands wait until the node is back.

    Each node keeps its cookie and its marked lines. It stays on its old version
    if the new one does not start there; the exit code is then 1.
    """
    folder = _parse(arguments)
    _check_files(folder)
    client.present_nodes()  # Fail at once if there is no cluster.
    archive = _archive_of(folder)
    try:
        _try_here(archive)
        return int(any([_report(each) for each in rollout.roll_out(archive, RETURN_S)]))
    except UpdateError as error:
        raise Refused(f"nothing was changed, because {error}") from None


def _try_here(archive: bytes) -> None:
    with tempfile.TemporaryDirectory(prefix="leoronic-update-") as temporary:
        try:
            trial.unpack(archive, f"{temporary}/program")
            trial.try_alone(f"{temporary}/program")
        except OSError as error:
            raise rollout.no_room(error) from None


def _parse(arguments: Sequence[str]) -> str:
    if len(arguments) > 1 or any(word.startswith("-") for word in arguments):
        raise UsageError("unexpected argument. Usage: leoronic_update [FOLDER]")
    folder = arguments[0] if arguments else program.FOLDER
    if not os.path.isfile(os.path.join(folder, "node/update/receiving.py")):
        raise UsageError(f"{quoted(folder)} is not the folder of a current Leoronic")
    return folder


def _check_files(folder: str) -> None:
    """Refuse a version that would take long to read, and could not be distributed."""
    sizes = {}
    for path in (os.path.join(folder, name) for name in program.list_files(folder)):
        if not os.path.isfile(path):  # Reading a FIFO or a device may never end.
            problem = f"{quoted(os.path.relpath(path, folder))} is not a regular file"
            raise Refused(f"nothing was changed, because {problem}. Move it away")
        sizes[path] = os.path.getsize(path)
    largest = max(sizes, key=sizes.__getitem__)
    _check_size(
        sum(sizes.values()),
        f"The largest is {quoted(os.path.relpath(largest, folder))}",
    )


def _check_size(size: int, hint: str) -> None:
    if size > program.BYTES_MAX:
        raise Refused(
            "nothing was changed, because the version exceeds the limit of "
            f"{program.BYTES_MAX >> 20} MiB. Move your own files out of it. {hint}"
        )


def _archive_of(folder: str) -> bytes:
    command = [sys.executable, "-ISB", "-c", ARCHIVE, os.path.abspath(folder), VERSION]
    done = subprocess.run(command, input=b"", capture_output=True)
    if done.returncode:
        problem = last_line(done.stderr)
        raise Refused(f"nothing was changed, because {folder} is unreadable: {problem}")
    # A later version may have folders that `_check_files` does not know.
    _check_size(len(done.stdout), f"It is in {quoted(folder)}")
    return done.stdout


def _report(outcome: rollout.NodeOutcome) -> bool:
    """Print one node's outcome; return whether it failed."""
    if not outcome.is_back:
        say(f"{outcome.name}: {MISSING}")
    elif outcome.problem:
        say(f"{outcome.name} was not updated: {outcome.problem}")
    else:
        show(f"{outcome.name}: updated\n")
    return bool(outcome.problem) or not outcome.is_back


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(update, arguments)
