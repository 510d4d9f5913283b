"""Which of the caller's exported variables travel, and which stay at home. Pure.

job_setting.py decides which of the former another machine uses.
"""

from __future__ import annotations

import re
from typing import Mapping

from node.software.secret_variables import Secrets, looks_secret
from node.store.home_variables import Staying
from records.compat import NamedTuple

LIMITS_AS_PRINTED = "leoronic__limits"  # by `ulimit -Ssn`; see leoronic_utilities
# Every task has its own, or they configure Leoronic's commands.
_SETTING = re.compile(r"TMPDIR|TMP|TEMP|SHLVL|LEORONIC_\w*")
# They describe one bash. Under `set -a`, leoronic_utilities exports its own names.
_OF_A_BASH = re.compile(
    r"PWD|OLDPWD|SHELLOPTS|BASHOPTS"
    r"|_(?:[a-z]\w*)?|(?:BASH_FUNC_)?leoronic_.*|BASH_FUNC_leoronic%%|"
)
# They describe a login or a terminal, and so are true only on the caller's machine.
_OF_A_LOGIN = re.compile(
    r"DISPLAY|WAYLAND_DISPLAY|XAUTHORITY|WINDOWID|SESSION_MANAGER|DESKTOP_\w+|DBUS_\w+"
    r"|XDG_(?:RUNTIME_DIR|SESSION\w*|SEAT\w*|VTNR)|SSH_\w+|GPG_\w+|SUDO_\w+|SLURM_\w+"
    r"|INVOCATION_ID|JOURNAL_STREAM|NOTIFY_SOCKET|HOST|HOSTNAME|MAIL"
    r"|TERM|COLORTERM|TERMCAP|TMUX\w*|STY|COLUMNS|LINES|PS[0-4]|PROMPT_COMMAND"
    # A prompt hook saves the environment in these, in order to restore it after a `cd`.
    r"|DIRENV_(?:DIFF|WATCHES)|__(?:MISE|RTX)_(?:DIFF|SESSION|WATCH)|__shadowenv_data"
)
# Without these no task would work, even if a password happens to be the user's name.
_ESSENTIAL = frozenset(["PATH", "HOME", "USER", "LOGNAME"])
_GIT_KEY = re.compile(r"GIT_CONFIG_KEY_\d+")
_GIT_PARAMETER = re.compile(r"'([^'=]+)'?='?([^']*)")  # as `git -c` exports them
UNUSED_GIT_KEY = "leoronic.withheld"


class Screened(NamedTuple):
    """What becomes of a shell's exported variables."""

    travelling: Mapping[str, str]  # may be stored in the queue and given to any task
    staying: Staying  # laid over those on the caller's machine
    settings: Mapping[str, str]  # for no task, but for a command of --notify


def screen(exported: Mapping[str, str]) -> Screened:
    """Decide which variables travel."""
    settings = {name: exported[name] for name in filter(_SETTING.fullmatch, exported)}
    wanted = {
        name: value
        for name, value in exported.items()
        if not (name in settings or _OF_A_BASH.fullmatch(name))
    }
    general = [name for name in wanted if not _OF_A_LOGIN.fullmatch(name)]
    secrets = {name: wanted[name] for name in general if _is_secret(name, wanted)}
    found_in = Secrets(secrets).found_in
    variables = {}
    for name in general:
        if name in secrets or (name not in _ESSENTIAL and found_in(wanted[name])):
            secrets[name] = wanted[name]
        else:
            variables[name] = wanted[name]
    _complete_git_settings(variables, exported)
    staying = {n: value for n, value in wanted.items() if variables.get(n) != value}
    _adapt_to_task(variables, exported)
    return Screened(variables, Staying(staying, sorted(secrets)), settings)


def travelling(exported: Mapping[str, str]) -> Mapping[str, str]:
    """Return the variables that may be stored in the queue and given to any task."""
    return screen(exported).travelling


def _is_secret(name: str, exported: Mapping[str, str]) -> bool:
    """Return whether an exported variable holds a secret.

    A setting of git is judged by its own name, not by that of its variable.
    """
    value = exported[name]
    key = name.replace("_VALUE_", "_KEY_")
    if _GIT_KEY.fullmatch(name):
        return looks_secret("", value)
    if _GIT_KEY.fullmatch(key):
        return _is_secret_setting(exported.get(key, ""), value)
    settings = _GIT_PARAMETER.findall(value) if name == "GIT_CONFIG_PARAMETERS" else []
    return looks_secret(name, value) or any(_is_secret_setting(*s) for s in settings)


def _is_secret_setting(key: str, value: str) -> bool:
    name = key.rpartition(".")[2].lower()
    if name == "signingkey":  # It only says which key to use.
        return looks_secret("", value)
    return name == "extraheader" or looks_secret(name, value)


def _complete_git_settings(
    variables: dict[str, str], exported: Mapping[str, str]
) -> None:
    """Git fails if a numbered key or value is missing, so each gets a placeholder."""
    for key in filter(_GIT_KEY.fullmatch, exported):
        value = key.replace("_KEY_", "_VALUE_")
        variables.setdefault(key, UNUSED_GIT_KEY)
        if value in exported and value not in variables:
            variables[value] = ""
            if variables[key].lower().endswith("insteadof"):  # '' would match any URL.
                variables[key] = UNUSED_GIT_KEY


def _adapt_to_task(variables: dict[str, str], exported: Mapping[str, str]) -> None:
    if variables.get("OMP_NUM_THREADS") == exported.get("LEORONIC_CORES"):
        variables.pop("OMP_NUM_THREADS", None)  # The caller is a task, and got it so.
    limits = re.findall(
        r"(?m)-[sn]\) +(\S{1,18})$", exported.get(LIMITS_AS_PRINTED, "")
    )
    if limits:  # The parent process of a task takes this out.
        variables["LEORONIC_LIMITS"] = " ".join(limits)
