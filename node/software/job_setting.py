"""A job's setting on this machine: its variables, and what it would lack.

The submitter's own node runs a line with the caller's variables and PATH. Any other
keeps its own programs, and so its own values of the variables that find them. Making a
setting may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import re
from itertools import filterfalse
from typing import Mapping

from node.software import drivers, likeness, probing
from node.software.profile import Variables
from records.compat import NamedTuple
from records.submitter import SAME_FILE, Submitter, shown_requirement

OF_DEVICES = re.compile(r"[A-Z]+_VISIBLE_DEVICES|CUDA_DEVICE_ORDER")  # of one machine
# These belong to the programs of one machine, or to an account on it.
OF_ONE_MACHINE = re.compile(
    r"PATH|HOME|USER|USERNAME|LOGNAME|SHELL|LD_\w+|PYTHONHOME|XDG_\w+|"
    + OF_DEVICES.pattern
)
OF_LOCALE = re.compile(r"LANG|LANGUAGE|LC_\w+")
# Variables that add directories of modules, each with the programs that search them.
MODULE_PATHS = {
    "PYTHONPATH": r"(?:python|pypy)[\d.]*",
    "PERL5LIB": "perl",
    "R_LIBS": "R|Rscript",
    "R_LIBS_USER": "R|Rscript",
    "RUBYLIB": "ruby",
    "NODE_PATH": "node|nodejs",
}
THREADS = "OMP_NUM_THREADS"
PLAIN_LOCALE = "C.UTF-8"  # replaces one that is not installed


class JobSetting(NamedTuple):
    """How the tasks of a job run here."""

    variables: Mapping[str, str | None]  # laid over the node's; None removes one
    redirected: Mapping[str, str] = {}  # laid over those; see profile.Variables
    is_callers: bool = False  # They have their caller's programs.
    unmet: str = ""  # one of the job's requirements that this machine does not meet
    missing_path: str = ""  # one outside the directory that the job spells out
    is_lost: bool = False  # The variables that were to stay on this machine are gone.


def setting_at_home(own: Mapping[str, str], caller: Variables) -> JobSetting:
    """Return the setting on the submitter's node. `own` are that node's variables."""
    variables = _over(own, caller.values)
    if "PATH" in caller.values:  # What only the node's PATH finds is still found.
        folders = caller.values["PATH"].split(os.pathsep)
        more = [folder for folder in probing.path_folders(own) if folder not in folders]
        variables["PATH"] = os.pathsep.join([*folders, *more])
    return JobSetting(variables)


def setting_with_callers_programs(
    own: Mapping[str, str], caller: Variables
) -> JobSetting:
    """Return the setting in another node's view. Leoronic comes last on the PATH."""
    variables: dict[str, str | None] = {"LEORONIC_PYTHON": None}
    if "PATH" in caller.values:
        mine = filter(OF_ONE_MACHINE.fullmatch, own)
        variables.update((name, None) for name in mine if name not in caller.values)
        variables.update(_over(own, caller.values))
        program = own["PATH"].rpartition(os.pathsep)[2]
        variables["PATH"] = caller.values["PATH"] + os.pathsep + program
    if drivers.libraries():
        theirs = caller.values.get("LD_LIBRARY_PATH")
        variables["LD_LIBRARY_PATH"] = ":".join(filter(None, [drivers.FOLDER, theirs]))
    return JobSetting(
        {n: v for n, v in variables.items() if not OF_DEVICES.fullmatch(n)}
    )


def without_own_secrets(
    setting: JobSetting, own: Mapping[str, str], caller: Variables
) -> JobSetting:
    """Remove the secrets with which the node was started: a local bash has none."""
    from node.software.exported import screen  # An idle node does not need it.

    names = (name for name in screen(own).staying.secrets if name not in caller.values)
    return setting._replace(variables={**dict.fromkeys(names), **setting.variables})


def setting_elsewhere(
    own: Mapping[str, str],
    submitter: Submitter,
    caller: Variables,
    given: Mapping[str, str],
) -> JobSetting:
    """Return the setting on any other node. `given` are the variables of --env."""
    values = {
        name: _installed_locale(value) if _names_a_locale(name) else value
        for name, value in caller.values.items()
        if not OF_ONE_MACHINE.fullmatch(name)
    }
    active = probing.active_environments(caller.values)
    values["PATH"] = os.pathsep.join([*(f"{path}/bin" for path in active), own["PATH"]])
    setting = JobSetting(_over(own, values), caller.redirected)
    if submitter.is_for_one_machine:
        return setting
    environ = {**own, **values, **given}
    unmet = (
        text for text in submitter.requirements if not probing.meets(text, environ)
    )
    return setting._replace(
        unmet=shown_requirement(next(unmet, "")),
        missing_path=_shown(next(filterfalse(_has_path, submitter.paths), "")),
    )


def _over(own: Mapping[str, str], values: Mapping[str, str]) -> dict[str, str | None]:
    """Return the changes that lay the caller's variables over the node's."""
    changes: dict[str, str | None] = {}
    if any(map(OF_LOCALE.fullmatch, values)):  # The node's LC_ALL would override LANG.
        changes = {n: None for n in filter(OF_LOCALE.fullmatch, own) if n not in values}
    changes.update(item for item in values.items() if item not in own.items())
    if THREADS in values:  # Otherwise a task gets the number of its cores.
        changes[THREADS] = values[THREADS]
    return changes


def _names_a_locale(name: str) -> bool:
    return name != "LANGUAGE" and bool(OF_LOCALE.fullmatch(name))  # That is a list.


def _installed_locale(name: str) -> str:
    """Return a locale, or a substitute if it is not installed.

    Programs complain about a missing locale, and then cannot handle UTF-8.
    """
    if not name or probing.has_locale(name):
        return name
    return PLAIN_LOCALE if probing.has_locale(PLAIN_LOCALE) else "C"


def _shown(path: str) -> str:
    name, separator, _ = path.partition(SAME_FILE)
    return "your " + name if separator else name


def _has_path(path: str) -> bool:
    """Return whether this machine has a path that a job requires.

    A folder with a slash at its end must not be empty, as a bare mount point is.
    """
    path, _, place = path.partition(SAME_FILE)
    try:
        if place:
            return likeness.place_of(path) == place
        if not path.endswith("/"):
            return os.path.exists(path)
        with os.scandir(path) as names:
            return next(names, None) is not None
    except OSError:
        return False
