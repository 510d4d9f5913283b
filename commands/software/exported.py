"""Which of the caller's exported variables go with a task. Pure.

job_setting.py decides which of those only the caller's own machine uses.
"""

from __future__ import annotations

import re
from typing import Mapping

from node.software.stubs import is_stub_folder

# They describe a login, a terminal or one shell, or every task gets its own.
_OF_A_LOGIN = re.compile(
    r"DISPLAY|WAYLAND_DISPLAY|XAUTHORITY|WINDOWID|SESSION_MANAGER|DESKTOP_\w+|DBUS_\w+"
    r"|XDG_(?:RUNTIME_DIR|SESSION\w*|SEAT\w*|VTNR)|SSH_\w+|GPG_\w+|SUDO_\w+|SLURM_\w+"
    r"|INVOCATION_ID|JOURNAL_STREAM|NOTIFY_SOCKET|HOST|HOSTNAME|MAIL|TMPDIR|TMP|TEMP"
    r"|TERM|COLORTERM|TERMCAP|TMUX\w*|STY|COLUMNS|LINES|PS[0-4]|PROMPT_COMMAND"
    r"|PWD|OLDPWD|SHLVL|SHELLOPTS|BASHOPTS|OMP_NUM_THREADS|LEORONIC_\w*"
    # Under `set -a`, the functions of leoronic_utilities export their own.
    r"|_(?:[a-z]\w*)?|(?:BASH_FUNC_)?leoronic_.*|BASH_FUNC_leoronic%%"
)
_SECRET_NAME = re.compile(
    r"SECRET|PASSWORD|PASSWD|PASSPHRASE|CREDENTIAL|(?:API|ACCESS|PRIVATE)KEY"
    r"|(?:TOKEN|SSHPASS)(?:_|$)|(?:_|^)(?:KEYS?|PASS|PWD?|PAT|AUTH|COOKIE|JWT)\d*(?:_|$)"
    r"|WEBHOOK|_DSN$",
    re.IGNORECASE,
)
_SECRET_VALUE = re.compile(
    r"://[^/@\s]*:[^/\s]*@|(?:password|passwd|pwd|token|secret)=|PRIVATE KEY-----",
    re.IGNORECASE,
)


def looks_secret(name: str, value: str) -> bool:
    """Return whether a variable may be a token, a key or a password, or contain one."""
    return bool(_SECRET_NAME.search(name) or _SECRET_VALUE.search(value))


def travelling(exported: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that may be stored in the queue and given to tasks."""
    variables = {
        name: value
        for name, value in exported.items()
        if not (_OF_A_LOGIN.fullmatch(name) or looks_secret(name, value))
    }
    if "PATH" in variables:  # The caller may itself be a task.
        folders = variables["PATH"].split(":")
        variables["PATH"] = ":".join(f for f in folders if not is_stub_folder(f))
    return variables
