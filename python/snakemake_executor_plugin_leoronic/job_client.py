"""The `leoronic run` of one job.

Snakemake removes old outputs and temp() files while jobs are being added. If that hits
a file that was about to be sent along, Leoronic refuses the task, and it is added anew.
A task whose node lacks one of its absolute paths is added anew too, as an anchored one.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from snakemake_interface_common.exceptions import WorkflowError

from .job_task import DISGUISES, MISPLACED, REFUSED, JobTask, invocation

STARTS_MAX = 5


def find_leoronic() -> str:
    """Return the command that came with this package, or else the one on the PATH."""
    for folder in (Path(__file__).resolve().parents[2], Path(sys.prefix, "bin")):
        if (folder / "leoronic").is_file():
            return str(folder / "leoronic")
    command = shutil.which("leoronic")
    if command is None:
        raise WorkflowError("The command leoronic was not found. Add it to the PATH.")
    return command


def most_cores(leoronic: str) -> int:
    """Return the cores of the largest node that takes tasks, or 0 if none is known."""
    words = ["bash", leoronic, "nodes", "--json"]
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True)
    nodes = [] if done.returncode else json.loads(done.stdout)
    return max((node["cores"] for node in nodes if node["state"] == "ready"), default=0)


class Client:
    """Runs a task from its creation on. Raises OSError if it cannot be started."""

    def __init__(self, leoronic: str, task: JobTask) -> None:
        self._leoronic = leoronic
        self._task = task
        self._lock = threading.Lock()  # Snakemake polls in a thread of its own.
        self._starts_left = STARTS_MAX
        self._process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        self._starts_left -= 1
        call = invocation(self._task)
        with tempfile.TemporaryFile() as stdin:
            stdin.write(call.stdin)
            stdin.seek(0)
            words = ["bash", self._leoronic, "run", *call.arguments]
            environment = {**call.environment, "leoronic__spelling": "leoronic "}
            return subprocess.Popen(words, stdin=stdin, env=environment)

    def poll(self) -> int | None:
        """Return the exit code, or None while the task has not ended."""
        with self._lock:
            code = self._process.poll()
            may_move = code == MISPLACED and not self._task.is_anchored
            if may_move:
                self._task = self._task._replace(is_anchored=True)
            if (may_move or code == REFUSED) and self._starts_left:
                self._process = self._start()
                return None
        return next((own for own, shown in DISGUISES.items() if shown == code), code)

    def terminate(self) -> None:
        """Begin to stop the task."""
        with self._lock:
            self._starts_left = 0
            self._process.terminate()

    def wait(self) -> None:
        """Wait for the end, after `terminate`."""
        self._process.wait()
