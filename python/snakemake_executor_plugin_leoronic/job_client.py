"""The `leoronic run` of one job.

Snakemake removes old outputs and temp() files while jobs are being added. If that hits
a file that was about to be sent along, Leoronic refuses the task, and it is added anew.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path
from typing import Mapping, NamedTuple, Sequence

from snakemake_interface_common.exceptions import WorkflowError

REFUSED = 2  # the exit code of leoronic run if it has added nothing
OWN_TWO = 102  # stands for a 2 of the job's own, which must not look like that
STARTS_MAX = 5
# The setup travels in a variable, because a directory that a command names is sent.
SETUP = "SNAKEMAKE_LEORONIC_SETUP"


class JobTask(NamedTuple):
    """What a job is to Leoronic."""

    options: Sequence[str]
    setup: Sequence[str]  # commands that run first
    line: str
    variables: Mapping[str, str]
    inputs: Sequence[str]
    extras: Sequence[str]  # are sent if they exist


def find_leoronic() -> str:
    """Return the command that came with this package, or else the one on the PATH."""
    for folder in (Path(__file__).resolve().parents[2], Path(sys.prefix, "bin")):
        if (folder / "leoronic").is_file():
            return str(folder / "leoronic")
    command = shutil.which("leoronic")
    if command is None:
        raise WorkflowError("The command leoronic was not found. Add it to the PATH.")
    return command


class Client:
    """Runs a task from its creation on. Raises OSError if it cannot be started."""

    def __init__(self, leoronic: str, task: JobTask) -> None:
        self._leoronic, self._task = leoronic, task
        self._lock = threading.Lock()  # Snakemake polls in a thread of its own.
        self._starts_left = STARTS_MAX
        self._process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        self._starts_left -= 1
        task = self._task
        variables = {**task.variables, SETUP: "\n".join(task.setup)}
        variables["leoronic_unlisted"] = ".snakemake"  # Each job has one of its own.
        paths = dict.fromkeys([*task.inputs, *filter(os.path.exists, task.extras)])
        words = ["bash", self._leoronic, "run", "-n", *task.options]
        words += [f"--env={name}" for name in variables]
        words += [f"--send={path}" for path in paths]
        ending = f"exit $(($? == {REFUSED} ? {OWN_TWO} : $?))"
        return subprocess.Popen(
            [*words, f'eval "${SETUP}"; ( {task.line}\n); {ending}'],
            stdin=subprocess.DEVNULL,
            env={**os.environ, **variables},
        )

    def poll(self) -> int | None:
        """Return the exit code, or None while the task has not ended."""
        with self._lock:
            code = self._process.poll()
            if code == REFUSED and self._starts_left:
                self._process = self._start()
                return None
        return REFUSED if code == OWN_TWO else code

    def terminate(self) -> None:
        """Begin to stop the task."""
        with self._lock:
            self._starts_left = 0
            self._process.terminate()

    def wait(self) -> None:
        """Wait for the end, after `terminate`."""
        self._process.wait()
