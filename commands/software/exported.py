"""Which of the caller's exported variables go with a task. Pure.

job_setting.py decides which of those only the caller's own machine uses.
"""

from __future__ import annotations

import re
from typing import Mapping

from node.software.stubs import is_stub_folder

LIMITS_AS_PRINTED = "leoronic__limits"  # by `ulimit -Ssn`; see leoronic_utilities
# They describe a login, a terminal or one shell, or every task gets its own.
_OF_A_LOGIN = re.compile(
    r"DISPLAY|WAYLAND_DISPLAY|XAUTHORITY|WINDOWID|SESSION_MANAGER|DESKTOP_\w+|DBUS_\w+"
    r"|XDG_(?:RUNTIME_DIR|SESSION\w*|SEAT\w*|VTNR)|SSH_\w+|GPG_\w+|SUDO_\w+|SLURM_\w+"
    r"|INVOCATION_ID|JOURNAL_STREAM|NOTIFY_SOCKET|HOST|HOSTNAME|MAIL|TMPDIR|TMP|TEMP"
    r"|TERM|COLORTERM|TERMCAP|TMUX\w*|STY|COLUMNS|LINES|PS[0-4]|PROMPT_COMMAND"
    r"|PWD|OLDPWD|SHLVL|SHELLOPTS|BASHOPTS|LEORONIC_\w*"
    # Under `set -a`, the functions of leoronic_utilities export their own.
    r"|_(?:[a-z]\w*)?|(?:BASH_FUNC_)?leoronic_.*|BASH_FUNC_leoronic%%"
)
_SECRET_NAME = re.compile(
    r"SECRET|PASS(?:WORD|WD|PHRASE|CODE)|CREDENTIAL|AUTHORI[SZ]ATION|WEBHOOK|_DSN$"
    r"|(?:API|ACCESS|PRIV|PRIVATE|AUTH|APP|MASTER|LICEN[CS]E|SIGNING|ENCRYPTION)KEY"
    r"|(?:TOKEN|PASS|PWD|(?:DB|SQL|ROOT|ADMIN|USER|BIND)PW)\d*(?:_|$)"
    r"|(?:_|^)(?:KEYS?|PW|PAT|O?AUTH|BEARER|CREDS|COOKIE|JWT|MNEMONIC)\d*(?:_|$)"
    r"|^(?:BW|OP|FASTLANE)_SESSION",
    re.IGNORECASE,
)
# These parts of a name only resemble the above.
_ORDINARY_WORD = re.compile(
    r"(?<![^_])(?:(?:SORT|GROUP|JOIN|PARTITION|CACHE)_KEYS?"
    r"|(?:BY|COM|OVER|LOW|HIGH|BAND|ONE|TWO|FIRST|SECOND|SINGLE|MULTI|N|RENDER|ASK)PASS"
    r")(?![^_])",
    re.IGNORECASE,
)
# Most sessions are numbered or named. One with a long random value is a login.
_SESSION_NAME = re.compile(r"SESS(?:ION)?_?(?:ID)?$", re.IGNORECASE)
_RANDOM_WORD = re.compile(r"[A-Za-z0-9+]{20}")
_SECRET_VALUE = re.compile(
    # an address with a password, or with a token in place of a short user name
    r"://[^/@\s:]*:[^/\s]*@"
    r"|(?i:https?|wss?|nats|rediss?)://(?![a-z]{1,8}@|\$)[^/@\s?#]+@"
    r"|://(?:token|secret|[A-Za-z0-9]{20,})@"
    r"|(?i:(?:password|passwd|pwd|token|secret|api[_-]?key)="
    r"|[?&;](?:key|auth|sig|(?:x-\w+-)?signature|(?:account|sharedaccess)key)=[^$])"
    # a header, but neither `Basic setup` nor a function's `Bearer $TOKEN`
    r"""|(?i:authorization["']? ?[:=] ?["']?\w+ +\w|(?:api-key|-token): ?\w)"""
    r"""|(?:^|[:="'])\s?(?:(?i:bearer) +[^\s$"']+"""
    r"""|(?i:basic) +(?![A-Z]?[a-z]+\b(?![-=+/]))[\w+/=-]{4,}) ?(?:$|["',;\r\n])"""
    r"|PRIVATE KEY(?: BLOCK)?-----|AGE-SECRET-KEY-"
)


def looks_secret(name: str, value: str) -> bool:
    """Return whether a variable may be a token, a key or a password, or contain one."""
    return bool(
        _SECRET_NAME.search(_ORDINARY_WORD.sub("", name))
        or (_SESSION_NAME.search(name) and _RANDOM_WORD.search(value))
        or _SECRET_VALUE.search(value)
    )


def travelling(exported: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that may be stored in the queue and given to tasks."""
    variables = {
        name: value
        for name, value in exported.items()
        if not (_OF_A_LOGIN.fullmatch(name) or looks_secret(name, value))
    }
    if variables.get("OMP_NUM_THREADS") == exported.get("LEORONIC_CORES"):
        variables.pop("OMP_NUM_THREADS", None)  # The caller is a task, and got it so.
    limits = re.findall(
        r"(?m)-[sn]\) +(\S{1,18})$", exported.get(LIMITS_AS_PRINTED, "")
    )
    if limits:  # The parent process of a task takes this out.
        variables["LEORONIC_LIMITS"] = " ".join(limits)
    if "PATH" in variables:  # The caller may itself be a task.
        folders = variables["PATH"].split(":")
        variables["PATH"] = ":".join(f for f in folders if not is_stub_folder(f))
    return variables
