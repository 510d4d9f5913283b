"""On a node: the entry point of a pool's task.

    sh .leoronic-pool/start FUNCTION ID[:CALLS]

The folder holds this package and a Plan. If the plan lists calls for ID, they are run
in order and standard output carries their HoldingReports, which the queue stores.
Otherwise the task is a warm worker. FUNCTION and CALLS are for those who read the
queue.
"""

from __future__ import annotations

import os
import pickle
import sys
import threading
import time
from contextlib import suppress
from typing import BinaryIO, NoReturn

from .. import restore
from ..messages import (
    CALL_RAISED,
    OUTSIDE,
    PROGRAM,
    Broken,
    Need,
    Plan,
    Report,
    Request,
    Result,
    Setup,
    Unfit,
    Use,
    Whose,
    encode,
)
from .file_watch import tell_node
from .runner import InitializerError, Runner, UnfitError
from .surroundings import Surroundings

OUTPUT_S = 0.5  # how often a long call's output is copied to the task's stderr
GAVE_UP = 2  # a task's exit code if its node could not be told of a need
# The names of the node's Lack. For any other need, the script adds a new task.
LACKS = {Need.HOME: "HOME", Need.DIRECT: "DIRECT", Need.COMPANY: "DIRECT"}


class ReportWriter:
    """Writes a task's reports to stdout, and what its calls print to stderr."""

    def __init__(self, runner: Runner, here: Surroundings) -> None:
        self._runner = runner
        self._here = here
        restore.context.give_up = self._give_up
        self._lock = threading.Lock()
        self._stdout: BinaryIO = open(runner.stdout.original, "wb", closefd=False)
        self._stderr: BinaryIO = open(runner.stderr.original, "wb", closefd=False)
        threading.Thread(target=self._follow_output, daemon=True).start()

    def _follow_output(self) -> None:
        while True:
            time.sleep(OUTPUT_S)
            with self._lock:
                has_need = self._runner.watch.has_need()
                report = self._runner.report([], is_quiet=False, checks_files=has_need)
                self._check(report)
                if report.stdout or report.stderr or report.logged:
                    self._write(report, report.stdout + report.stderr)

    def _give_up(self, need: Need, why: str) -> None:
        with self._lock:
            self._runner.watch.note_need(need, why)
            self._check(self._runner.report([], is_quiet=False))

    def _check(self, report: Report) -> None:
        """End this run if it has lacked something. The script would be too late."""
        for look in report.seen.looks if report.seen else ():
            if look.use is Use.NEED:
                lack = LACKS.get(Need(look.path), "VERSION")
                self._end_void(report, lack, look.state)
            is_misplaced = look.whose is Whose.MISPLACED and not look.state
            if is_misplaced and self._here.is_at_script(look.path):
                self._end_void(report, "VERSION", f"it does not see {look.path}")

    def _end_void(self, report: Report, lack: str, why: str) -> NoReturn:
        self._write(report._replace(results=[], stdout=b"", stderr=b""), _text(why))
        with suppress(OSError, ValueError):  # A borrowed node has no control port.
            tell_node("void", lack, why)
        os._exit(GAVE_UP)

    def _write(self, message: object, printed: bytes) -> None:
        self._stdout.write(encode(message))
        self._stdout.flush()
        if printed:
            self._stderr.write(printed)
            self._stderr.flush()

    def add_result(self, result: Result) -> None:
        """Record a result at once, so that it survives a crash of the next call."""
        with self._lock:
            report = _without_waits(self._runner.report([result], is_quiet=True))
            self._check(report)
            self._write(report, report.stdout + report.stderr + _text(result.traceback))

    def add_failure(self, message: Unfit | Broken, text: str) -> None:
        """Record why the remaining calls were not run."""
        with self._lock:
            report = self._runner.report([], is_quiet=True)
            self._write(report, report.stdout + report.stderr)
            self._write(message, _text(text + "\n"))


def _without_waits(report: Report) -> Report:
    """Forget that a path was absent, if the same call has then seen it appear."""
    if report.seen is None:
        return report
    found = {
        look.path
        for look in report.seen.looks
        if look.state and look.use in (Use.STAT, Use.READ)
    }
    looks = [
        x
        for x in report.seen.looks
        if x.state or x.path not in found or x[:2] != (Use.STAT, Whose.SCRIPT)
    ]
    return report._replace(seen=report.seen._replace(looks=looks))


def _text(text: str) -> bytes:
    return text.encode("utf-8", "replace")


def run_calls(runner: Runner, here: Surroundings, requests: list[Request]) -> int:
    """Run calls in order, and return the task's exit code."""
    journal = ReportWriter(runner, here)
    code = 0
    for request in requests:
        try:
            result = runner.run(request)
            journal.add_result(result)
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
        if result.traceback:
            code = CALL_RAISED
    return code


def _try_elsewhere(node: str) -> str:
    """Queue this task again for the other nodes, since its script may have ended."""
    from ..shared.control import ask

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


def _remove(folder: str) -> None:
    """Do as shutil.rmtree, whose import is slow. On NFS, open files stay."""
    for top, _, names in os.walk(folder, topdown=False):
        with suppress(OSError):
            for name in names:
                os.unlink(os.path.join(top, name))
            os.rmdir(top)


def _clear_above(here: Surroundings) -> None:
    """Remove what an earlier task has left in the folders above the workspace."""
    inner = here.workspace
    while here.root and inner != here.root:
        for entry in list(os.scandir(os.path.dirname(inner))):
            if not entry.is_dir(follow_symlinks=False):
                os.unlink(entry.path)
            elif entry.path != inner:
                _remove(entry.path)
        inner = os.path.dirname(inner)


def _open_blobs(folder: str) -> dict[str, int]:
    names = os.listdir(folder) if os.path.isdir(folder) else ()
    return {name: os.open(f"{folder}/{name}", os.O_RDONLY) for name in names}


def _prepare_for_exit() -> None:
    """Load the library that glibc needs if a daemon thread wakes while Python exits.

    Only some tasks would load it, so the job's trace could lack it. This comes after
    the calls, whose packages may bring a newer version of it.
    """
    with suppress(ImportError, OSError):
        import ctypes

        ctypes.CDLL("libgcc_s.so.1")


def main() -> int:
    """Run the task that the command line names."""
    name = sys.argv[2].partition(":")[0]
    folder = os.path.abspath(PROGRAM)
    with open(f"{folder}/plan", "rb") as file:
        plan: Plan = pickle.load(file)
    problem = _enter_environment(plan.setup)
    here = Surroundings(plan.origin)
    blobs = _open_blobs(f"{folder}/blobs")
    _remove(folder)
    if os.path.isdir(folder):
        here.scratch = folder
    if here.sight.has_scripts_machine:
        _remove(f"{here.workspace}/{OUTSIDE}")
    _clear_above(here)
    if plan.script_node:
        from . import warm_worker

        return warm_worker.serve_from_node(plan, here, problem)

    def read_blob(digest: str) -> bytes:
        if digest in plan.blobs:
            return plan.blobs[digest]
        with open(blobs[digest], "rb", closefd=False) as blob:
            blob.seek(0)
            return blob.read()

    code = run_calls(Runner(plan, here, read_blob, problem), here, plan.calls[name])
    _prepare_for_exit()
    return code
