"""Running the command of --notify. Everything here blocks, so it belongs in a thread.

The command is no task: it takes no core, is never paused, and outlives the node. Its
own process removes the file that asks for it, and goes on only if that has succeeded.
So whenever the node is killed, the command is neither lost nor started twice.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Mapping

from records.compat import NamedTuple

OUTPUT_BYTES_MAX = 2000  # the end of its output, which is logged
OUTPUT_S = 2.0  # for that end; a child in the background may keep the pipe open
_CLAIM_AND_RUN = """
command -p rm -- "$1" || exit
command -p sync -- "${1%/*}"
builtin cd -- "$2" && umask "$3" && exec "$BASH" --norc -c -- "$4" bash
"""


class ShellLine(NamedTuple):
    """A line for bash, with the surroundings of the shell in which it was typed."""

    command: str
    directory: str
    umask: int
    variables: Mapping[str, str]


class NoticeProcess:
    """A command that has been started. Raises OSError if that is impossible."""

    def __init__(self, bash: str, line: ShellLine, claimed: str) -> None:
        import subprocess

        # It bounds the output, and keeps reading it if the node stops.
        self._tail = subprocess.Popen(
            ["tail", "-c", str(OUTPUT_BYTES_MAX)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        words = claimed, line.directory, f"{line.umask:o}", line.command
        try:
            self._shell = subprocess.Popen(
                [bash, "--norc", "-c", _CLAIM_AND_RUN, "bash", *words],
                env=line.variables,
                stdin=subprocess.DEVNULL,
                stdout=self._tail.stdin,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        except OSError:
            self._tail.communicate()
            raise
        self.pid = self._shell.pid

    def wait(self) -> tuple[int, str]:
        """Return its exit code as a shell reports it, and the end of its output."""
        import subprocess

        code = self._shell.wait()
        output = b""
        with suppress(subprocess.TimeoutExpired):
            output, _ = self._tail.communicate(timeout=OUTPUT_S)
        return code if code >= 0 else 128 - code, os.fsdecode(output)
