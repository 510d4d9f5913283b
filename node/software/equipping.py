"""Giving a run its caller's variables, and comparing this machine with the caller's."""

from __future__ import annotations

import re
from typing import Callable, Hashable, Mapping, Sequence, Tuple, TypeVar

from node.futures import Event
from node.loop import Loop, clock
from node.running.interfaces import LackRecorder, PreparedRun
from node.software import old_processor, probing, profile, system
from node.software.job_setting import (
    MODULE_PATHS,
    JobSetting,
    setting_at_home,
    setting_elsewhere,
    setting_with_callers_programs,
    without_own_secrets,
)
from node.store.home_variables import LOST, HomeVariables
from records import node_properties
from records.ended import Lack
from records.features import is_older
from records.needs import Needs
from records.submitter import GIVEN_NAME, VARIABLES_NAME, Submitter
from records.ways import Way, needs_callers_programs

T = TypeVar("T")
Pairs = Tuple[Tuple[str, str], ...]

FRESH_S = 1.0  # a job's setting is made again after this, since programs come and go
ANSWER_S = 10.0  # looking through the PATH takes seconds on a cold old disk
IDLE_S = 60.0  # after the last run, settings are kept this long
SETTINGS_MAX = 16
SPLIT_BY_BASH = re.compile(r"[\s*?\[]")  # in the value of an unquoted variable


def has_older_processor(needs: Needs) -> bool:
    """Return whether this processor lacks features of a task's submitter's."""
    submitter = needs.submitter
    return bool(submitter and is_older(system.processor_features(), submitter.features))


class Equipment:
    """Gives each run of a node its variables.

    `offer` says which node this is, and `path_of` where a content is.
    """

    def __init__(
        self,
        loop: Loop,
        environ: Mapping[str, str],
        offer: Mapping[str, object],
        path_of: Callable[[str], str],
    ) -> None:
        self._loop = loop
        self._environ = environ
        self._offer = offer
        self._path_of = path_of
        self._staying = HomeVariables(environ["LEORONIC_HOME"])
        self._thread = loop.thread()
        self._settings: dict[Hashable, tuple[JobSetting, float]] = {}  # with their ends

    async def look_up(self, requirements: Sequence[str]) -> dict[str, bool]:
        """Return which of some requirements this machine meets."""
        return await self._thread.submit(
            lambda: {text: probing.meets(text, self._environ) for text in requirements}
        )

    async def equip(
        self, recorder: LackRecorder, needs: Needs, task: PreparedRun
    ) -> PreparedRun:
        """Add the variables to a task. OSError and ValueError refuse the run."""
        submitter = needs.submitter
        if submitter is None:
            return task
        way = task.view.way if task.view else Way.PLAIN
        given = await self._given(needs)
        setting = await self._setting(needs, submitter, way, given)
        if setting.unmet:
            raise ValueError(f"it no longer has {setting.unmet}")
        recorder.note(setting.missing_path, Lack.PATH)
        recorder.note(LOST if setting.is_lost else "", Lack.VERSION)
        variables = dict(setting.variables)
        expanded = setting.redirected.keys() - MODULE_PATHS.keys()
        is_fragile = expanded and SPLIT_BY_BASH.search(task.directory)
        if task.stray_path and is_fragile:
            recorder.note("a variable has the path of its directory", Lack.REAL_PATH)
        if task.stray_path or not setting.is_callers:  # The directory has another path.
            for name, value in setting.redirected.items():
                variables[name] = value.replace(profile.WORKSPACE_MARK, task.directory)
        variables.update(task.variables)
        if needs.file(GIVEN_NAME):
            variables.update(given)
        if submitter.is_pool and has_older_processor(needs):
            variables[old_processor.POOL_VARIABLE] = "1"
        return task._replace(variables=variables)

    async def _given(self, needs: Needs) -> Pairs:
        """Return the variables of --env."""
        file = needs.file(GIVEN_NAME)
        if file is not None:
            stored = await self._ask(profile.read_variables, self._path_of(file.digest))
            return tuple(stored.values.items())
        env = needs.workspace.env if needs.workspace else ()
        return tuple(text.partition("=")[::2] for text in env)

    async def _setting(
        self, needs: Needs, submitter: Submitter, way: Way, given: Pairs
    ) -> JobSetting:
        file = needs.file(VARIABLES_NAME)
        is_beside = self._offer["site"] == submitter.site
        has_callers = way.has_callers_programs or (
            is_beside and needs_callers_programs(needs, submitter)
        )
        key = submitter._replace(listed_us=0), file, given, has_callers
        self._loop.timers[self._forget] = clock() + IDLE_S
        if key not in self._settings or self._settings[key][1] < clock():
            is_trusted = node_properties.is_trusted(self._offer)
            path = self._path_of(file.digest) if file and is_trusted else ""
            made = await self._ask(self._make, submitter, path, given, has_callers)
            if len(self._settings) >= SETTINGS_MAX:
                self._settings.clear()
            self._settings[key] = made
        return self._settings[key][0]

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

    def _make(
        self, submitter: Submitter, path: str, given: Pairs, has_callers: bool
    ) -> tuple[JobSetting, float]:
        """In the thread: return a job's setting, and until when it holds."""
        caller = profile.read_variables(path) if path else profile.Variables()
        is_at_home = submitter.node == self._offer["lasting_id"]
        if is_at_home or has_callers:
            make = setting_at_home if is_at_home else setting_with_callers_programs
            setting = make(self._environ, caller)._replace(
                redirected=caller.redirected, is_callers=True
            )
            if not submitter.staying:
                return setting, float("inf")
            staying = self._staying.read(submitter.staying if is_at_home else "")
            if staying is None:
                return setting._replace(is_lost=True), 0.0
            setting = without_own_secrets(setting, self._environ, caller)
            variables = {**setting.variables, **staying.values}
            return setting._replace(variables=variables), float("inf")
        is_beside = self._offer["site"] == submitter.site
        if is_beside or not node_properties.is_trusted(self._offer):
            submitter = submitter._replace(paths=())  # See way_rules.py.
        setting = setting_elsewhere(self._environ, submitter, caller, dict(given))
        return setting, clock() + FRESH_S

    def _forget(self) -> None:
        self._settings.clear()
