"""Giving a run its submitter's variables, and noticing what it lacks (D20).

A missing program is noticed in one of three ways:

1. The run calls it by name, and finds a stub.
2. The run opens a file of its workspace that cannot be executed here.
3. The run bypasses the stubs, and its stderr says that the program was not found.

old_processor.py has the ways in which a program is too new for this machine.

Here a lack is only noticed. verdicts.py decides what becomes of the run.
"""

from __future__ import annotations

import os
import re
from functools import partial
from typing import Callable, Hashable, Mapping, Sequence, TypeVar

from node.futures import Event
from node.loop import Loop, clock
from node.running.environment import not_found_in
from node.running.interfaces import PreparedRun
from node.software import old_processor, probing, profile, system
from node.software.job_setting import (
    JobSetting,
    setting_at_home,
    setting_elsewhere,
    setting_with_callers_programs,
)
from node.software.open_detector import FileOpenDetector
from node.software.stubs import Stubs
from records import node_properties
from records.ended import Lack, Void
from records.features import is_older
from records.needs import Needs
from records.submitter import (
    CATALOG_NAME,
    LIBRARY,
    NODE,
    VARIABLES_NAME,
    Submitter,
    shown_requirement,
    split_requirement,
)
from records.ways import Way, asks_for_nodes_programs

T = TypeVar("T")

FRESH_S = 1.0  # a job's setting is made again after this, since programs come and go
ANSWER_S = 10.0  # listing the PATH takes seconds on a cold old disk
IDLE_S = 60.0  # after the last run, settings and stubs are kept this long
SETTINGS_MAX = 16
SPARE_PLACES = ("/var/tmp", "/tmp")  # for stubs, if the state directory is noexec
# How the loader and some interpreters say that a part of a program is not installed.
MISSING_PART = re.compile(
    r"error while loading shared libraries|ModuleNotFoundError|ImportError"
    r"|there is no package called|Can't locate \S+ in @INC|cannot load such file"
    r"|Cannot find module"
)


class SoftwareCheck:
    """Records the first thing that one run has lacked, and then calls `on_lack`."""

    def __init__(self, on_lack: Callable[[], None]) -> None:
        self.void: Void | None = None
        self.parent_pid: int | None = None  # see LackRecorder
        self.setting = JobSetting({})
        self.environ: Mapping[str, str] = {}  # for lookups: the run's, without stubs
        self.open_detector: FileOpenDetector | None = None
        self.is_on_older = False  # This processor lacks features of its submitter's.
        self._on_lack = on_lack

    def note(self, what: str, kind: Lack = Lack.PROGRAM) -> None:
        """Record the first lack of the run. An empty `what` is ignored."""
        if what and self.void is None:
            self.void = Void(kind, what)
            self._on_lack()


class _Job:
    """A job's setting, with its stubs."""

    def __init__(
        self, setting: JobSetting, first: str, last: str, until: float
    ) -> None:
        self.setting = setting
        self.until = until
        self.first = first  # the folder of stubs that begins the PATH, or ''
        self.last = last  # the one that ends it, or ''
        self.unfit: dict[str, str] = {}  # an executable's digest -> its lack, or ''


class MissingProgramDetector:
    """Gives each run of a node its variables and stubs, and notices what it lacks.

    `offer` says which node and system this is, and `path_of` where a content is.
    """

    def __init__(
        self,
        loop: Loop,
        environ: Mapping[str, str],
        offer: Mapping[str, object],
        path_of: Callable[[str], str],
        bash: str,
    ) -> None:
        self._loop = loop
        self._environ = environ
        self._offer = offer
        self._path_of = path_of
        self._thread = loop.thread()
        self._stubs = Stubs([environ["LEORONIC_HOME"], *SPARE_PLACES], bash)
        self._calls_fd = -1  # the FIFO of the stubs, while the loop watches it
        self._jobs: dict[Hashable, _Job] = {}
        self._checks: set[SoftwareCheck] = set()
        self._thread.do(self._stubs.remove)

    async def look_up(self, requirements: Sequence[str]) -> dict[str, bool]:
        """Return which of some requirements this machine meets."""
        return await self._thread.submit(
            lambda: {text: probing.meets(text, self._environ) for text in requirements}
        )

    def close(self, wait_s: float) -> None:
        """Remove the stubs, waiting at most this long."""
        self._forget()
        self._thread.close(wait_s)

    # --- before a run -----------------------------------------------------------------

    async def needs_sigill_detector(
        self, check: SoftwareCheck, needs: Needs, task: PreparedRun
    ) -> bool:
        """Compare the processors; return whether a run needs the SIGILL tracer."""
        submitter = needs.submitter
        own = system.processor_features()
        check.is_on_older = bool(submitter and is_older(own, submitter.features))
        if submitter is None or submitter.is_pool or not check.is_on_older:
            return False
        if old_processor.may_use_privileges(submitter, task):
            return await self._ask(old_processor.brings_binaries, task)
        return True

    async def do_without_sigill_detector(
        self, check: SoftwareCheck, task: PreparedRun
    ) -> None:
        """Where ptrace is forbidden, a run may use only this machine's programs."""
        if await self._ask(old_processor.brings_binaries, task):
            check.note(old_processor.UNWATCHED, Lack.PROCESSOR)

    async def equip(
        self, check: SoftwareCheck, needs: Needs, task: PreparedRun
    ) -> PreparedRun:
        """Add variables and stubs to a task, and begin to watch it.

        Call `release` afterwards. OSError and ValueError refuse the run.
        """
        submitter = needs.submitter
        if submitter is None:
            return task
        self._checks.add(check)
        self._loop.timers.pop(self._forget, None)
        job = await self._job(
            needs, submitter, task.view.way if task.view else Way.PLAIN
        )
        check.setting = setting = job.setting
        if setting.unmet:
            raise ValueError(f"it no longer has {setting.unmet}")
        check.note(setting.missing_path, Lack.PATH)
        variables = dict(setting.variables)
        for name, value in setting.redirected.items():
            variables[name] = value.replace(profile.WORKSPACE_MARK, task.directory)
        variables.update(task.variables)
        if submitter.is_pool and check.is_on_older:
            variables[old_processor.POOL_VARIABLE] = "1"
        if setting.catalog:
            path = variables.get("PATH") or self._environ["PATH"]
            check.environ = {**self._environ, "PATH": path}
            if job.first or job.last:
                folders = filter(None, [job.first, path, job.last])
                variables["PATH"] = os.pathsep.join(folders)
            if setting.lacks_programs or submitter.system != self._offer["system"]:
                await self._watch_executables(check, job, task)
        return task._replace(variables=variables)

    async def _job(self, needs: Needs, submitter: Submitter, way: Way) -> _Job:
        files = needs.file(CATALOG_NAME), needs.file(VARIABLES_NAME)
        given = needs.workspace.env if needs.workspace else ()
        if asks_for_nodes_programs(needs, submitter):
            submitter = submitter._replace(programs=NODE)
        key = submitter._replace(listed_us=0), files, given, way
        job = self._jobs.get(key)
        if job is None or job.until < clock():
            catalog, variables = (self._path_of(f.digest) if f else None for f in files)
            if not node_properties.is_trusted(self._offer):
                variables = None
            job = await self._ask(
                self._prepare, submitter, catalog, variables, given, way
            )
            if len(self._jobs) >= SETTINGS_MAX:
                self._jobs.clear()
            self._jobs[key] = job
        if self._calls_fd != self._stubs.fd and (job.first or job.last):
            self._calls_fd = self._stubs.fd
            self._loop.watch(self._calls_fd, self._read_calls)
        return job

    async def _ask(self, work: Callable[..., T], *args: object) -> T:
        """Do some work in the thread. Raises OSError if that hangs or cannot start."""
        try:
            outcome = self._thread.submit(work, *args)
            done = Event(self._loop.timers)
        except RuntimeError:
            raise OSError("no thread can be started") from None
        outcome.when_done(done.set)
        await done.wait(clock() + ANSWER_S)
        if not outcome.is_done:
            raise OSError("a folder on its PATH does not answer")
        return outcome.result()

    def _prepare(
        self,
        submitter: Submitter,
        catalog_path: str | None,
        variables_path: str | None,
        given: Sequence[str],
        way: Way,
    ) -> _Job:
        """In the thread: make a job's setting and its stubs."""
        caller = profile.Variables()
        catalog = profile.Catalog()
        if variables_path:
            caller = profile.read_variables(variables_path)
        is_at_home = submitter.node == self._offer["lasting_id"]
        if is_at_home or way.has_callers_programs:
            make = setting_at_home if is_at_home else setting_with_callers_programs
            return _Job(make(self._environ, caller), "", "", float("inf"))
        if catalog_path:
            catalog = profile.read_catalog(catalog_path)
        is_beside_caller = self._offer["site"] == submitter.site
        if is_beside_caller or not node_properties.is_trusted(self._offer):
            submitter = submitter._replace(
                paths=()
            )  # See scheduling/rules/fallbacks.py.
        env = dict(text.partition("=")[::2] for text in given)
        setting = setting_elsewhere(self._environ, submitter, catalog, caller, env)
        first = last = ""
        if setting.unsuitable:
            first = self._stubs.folder_for(frozenset(setting.unsuitable), False)
        if setting.absent:
            last = self._stubs.folder_for(frozenset(setting.absent), True)
        return _Job(setting, first, last, clock() + FRESH_S)

    async def _watch_executables(
        self, check: SoftwareCheck, job: _Job, task: PreparedRun
    ) -> None:
        if not job.unfit.keys() >= set(task.executables.values()):
            await self._ask(_examine, job.unfit, task, check.environ)
        lacks = {
            f"{task.directory}/{path}": f"{job.unfit[digest]}, which {path} needs"
            for path, digest in task.executables.items()
            if job.unfit[digest]
        }
        if not lacks:
            return
        if task.view is not None:  # Older kernels report no opens through an overlay.
            return check.note("it has programs that cannot run there", Lack.NO_VIEW)
        try:
            check.open_detector = await self._ask(FileOpenDetector, lacks)
        except OSError:  # A run that cannot be watched cannot count.
            check.note(next(iter(lacks.values())))
        else:
            self._loop.watch(check.open_detector.fd, partial(self.drain, check))

    # --- during and after a run -------------------------------------------------------

    def _read_calls(self) -> None:
        for pids, name in self._stubs.calls():
            for check in [each for each in self._checks if each.parent_pid in pids]:
                check.note(check.setting.unsuitable.get(name) or name or "a program")

    def drain(self, check: SoftwareCheck) -> None:
        """Take note of all that a run has lacked so far."""
        if check.setting.lacks_programs:
            self._read_calls()
        if check.open_detector is not None:
            check.note(check.open_detector.first_lack())

    def release(self, check: SoftwareCheck) -> None:
        """Stop watching a run whose processes are gone, or that never started."""
        if check not in self._checks:
            return
        self.drain(check)
        self._checks.remove(check)
        if check.open_detector is not None:
            self._loop.unwatch(check.open_detector.fd)
            check.open_detector.close()
            check.open_detector = None
        if not self._checks:
            self._loop.timers[self._forget] = clock() + IDLE_S

    async def read_errors(self, check: SoftwareCheck, errors: str) -> str:
        """Note a lack that a run's stderr shows.

        Returns how this machine differs in a way that may explain a failure, or ''.
        """
        setting = check.setting
        names = [name for name in not_found_in(errors) if name in setting.catalog]
        if names and check.void is None:
            try:
                check.note(await self._ask(_first_missing, names, check.environ))
            except OSError:  # The message is then the only evidence.
                check.note(names[0])
        if setting.other_build:
            return f"another build of {setting.other_build}"
        if setting.lacks_programs and MISSING_PART.search(errors):
            return "fewer packages"
        return ""

    def _forget(self) -> None:
        self._jobs.clear()
        if self._calls_fd >= 0:
            self._loop.unwatch(self._calls_fd)
            self._calls_fd = -1
        if self._stubs.fd >= 0:
            self._thread.do(self._stubs.remove)


def _examine(
    unfit: dict[str, str], task: PreparedRun, environ: Mapping[str, str]
) -> None:
    """In the thread: find out what this machine lacks for each executable of a run."""
    top = task.workspace or task.directory
    sent = {os.path.basename(path) for path in task.executables}
    for path, digest in task.executables.items():
        if digest not in unfit:
            unmet = (
                text
                for text in probing.requirements_of_file(f"{top}/{path}")
                if not (_is_sent_library(text, sent) or probing.meets(text, environ))
            )
            unfit[digest] = shown_requirement(next(unmet, ""))


def _is_sent_library(text: str, sent: set[str]) -> bool:
    kind, subject = split_requirement(text)
    return kind == LIBRARY and any(n.startswith(subject.split(" ")[1]) for n in sent)


def _first_missing(names: Sequence[str], environ: Mapping[str, str]) -> str:
    return next((name for name in names if not probing.find_program(name, environ)), "")
