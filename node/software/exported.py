"""Which of the caller's exported variables travel, and which stay at home. Pure.

job_setting.py decides which of the former another machine uses.
"""

from __future__ import annotations

import re
from typing import Mapping

from leoronic.shared.secret_variables import GIT_KEY, secret_names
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
    secrets = secret_names({name: wanted[name] for name in general})
    variables = {name: wanted[name] for name in general if name not in secrets}
    _complete_git_settings(variables, exported)
    staying = {n: value for n, value in wanted.items() if variables.get(n) != value}
    _adapt_to_task(variables, exported)
    return Screened(variables, Staying(staying, sorted(secrets)), settings)


def _complete_git_settings(
    variables: dict[str, str], exported: Mapping[str, str]
) -> None:
    """Git fails if a numbered key or value is missing, so each gets a placeholder."""
    for key in filter(GIT_KEY.fullmatch, exported):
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
