"""On a node: the entry point of a pool's task.

    sh .leoronic-pool/start FUNCTION ID[:CALLS]

The folder holds this package and a Plan. If the plan lists calls for ID, they are run
in order and standard output carries their Reports, which the queue stores. Otherwise
the task is a warm worker. FUNCTION and CALLS are for those who read the queue.
"""

from __future__ import annotations

import os
import pickle
import sys
import threading
import time
from typing import BinaryIO

from ..messages import (
    CALL_RAISED,
    PROGRAM,
    Broken,
    Plan,
    Request,
    Result,
    Setup,
    Unfit,
    encode,
)
from .runner import InitializerError, Runner, UnfitError

OUTPUT_S = 0.5  # how often a long call's output is copied to the task's stderr
FILE_CHECK_S = 0.2  # looking at the files after every short call would be too slow


class ReportWriter:
    """Writes a task's reports to stdout, and what its calls print to stderr."""

    def __init__(self, runner: Runner) -> None:
        self._runner, self._lock = runner, threading.Lock()
        self._stdout: BinaryIO = open(runner.stdout.original, "wb", closefd=False)
        self._stderr: BinaryIO = open(runner.stderr.original, "wb", closefd=False)
        self._next_file_check = 0.0
        threading.Thread(target=self._follow_output, daemon=True).start()

    def _follow_output(self) -> None:
        while True:
            time.sleep(OUTPUT_S)
            with self._lock:
                report = self._runner.report([], is_quiet=False, checks_files=False)
                if report.stdout or report.stderr or report.logged:
                    self._write(report, report.stdout + report.stderr)

    def _write(self, message: object, printed: bytes) -> None:
        self._stdout.write(encode(message))
        self._stdout.flush()
        if printed:
            self._stderr.write(printed)
            self._stderr.flush()

    def add_result(self, result: Result, is_last: bool) -> None:
        """Record a result at once, so that it survives a crash of the next call."""
        with self._lock:
            checks_files = is_last or time.monotonic() >= self._next_file_check
            if checks_files:
                self._next_file_check = time.monotonic() + FILE_CHECK_S
            report = self._runner.report([result], True, checks_files)
            self._write(report, report.stdout + report.stderr + _text(result.traceback))

    def add_failure(self, message: Unfit | Broken, text: str) -> None:
        """Record why the remaining calls were not run."""
        with self._lock:
            self._write(message, _text(text + "\n"))


def _text(text: str) -> bytes:
    return text.encode("utf-8", "replace")


def run_calls(runner: Runner, requests: list[Request]) -> int:
    """Run calls in order, and return the task's exit code."""
    journal, code = ReportWriter(runner), 0
    for request in requests:
        try:
            result = runner.run(request)
        except UnfitError as problem:
            node = os.environ.get("LEORONIC_NODE", "")
            # Only a task that has run nothing can be repeated as it is.
            successor = _try_elsewhere(node) if request is requests[0] else ""
            unfit = Unfit(request.id, node, str(problem), successor)
            journal.add_failure(unfit, f"{node} can't run this: {problem}")
            return CALL_RAISED
        except InitializerError as problem:
            journal.add_failure(Broken(str(problem)), str(problem))
            return CALL_RAISED
        journal.add_result(result, is_last=request is requests[-1])
        if result.traceback:
            code = CALL_RAISED
    return code


def _try_elsewhere(node: str) -> str:
    """Queue this task again for the other nodes, since its script may have ended."""
    from ..control import ask

    try:
        return ask("pool_move", os.environ["LEORONIC_TASK_ID"], node).strip()
    except (ConnectionError, ValueError):
        return ""


def _enter_environment(setup: Setup) -> str:
    """Return why this node lacks the chosen interpreter or requirements; "" if not."""
    if setup.interpreter:
        import shutil

        if not shutil.which(setup.interpreter):
            return f"{setup.interpreter} is not installed"
    if setup.requirements:
        from . import environments

        return environments.enter(setup.requirements)
    return ""


def main() -> int:
    """Run the task that the command line names."""
    workspace = os.getcwd()
    # The path is absolute, because calls may change directory.
    sys.path[0] = folder = os.path.join(workspace, PROGRAM)
    name = sys.argv[2].partition(":")[0]
    with open(os.path.join(folder, "plan"), "rb") as file:
        plan: Plan = pickle.load(file)
    problem = _enter_environment(plan.setup)
    if plan.script_node:
        from . import warm_worker

        return warm_worker.serve_from_node(plan, workspace, problem)

    def read_blob(digest: str) -> bytes:
        if digest in plan.blobs:
            return plan.blobs[digest]
        with open(os.path.join(folder, "blobs", digest), "rb") as blob:
            return blob.read()

    return run_calls(Runner(plan, workspace, read_blob, problem), plan.calls[name])
