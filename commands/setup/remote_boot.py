"""On a machine that joins or leaves: what starts its node at boot.

A user's unit runs from boot only with *linger*, which a user may turn on only through
polkit. A minimal Debian has no polkit, but it has cron. autostart.bash writes both.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import suppress

from commands.setup.remote_home import WORK
from node import program

UNIT, CRON = "unit", "cron"
BOOT_MARK = b"# leoronic --install"  # MARK in autostart.bash
SYSTEMCTL = "systemctl", "--user"


def output_of(*command: str) -> bytes | None:
    """Return what a command prints, or None if it fails or does not exist."""
    with suppress(OSError):
        done = subprocess.run(command, input=b"", capture_output=True)
        return None if done.returncode else done.stdout
    return None


def has_manager() -> bool:
    """Return whether systemd runs units for this user."""
    return output_of(*SYSTEMCTL, "show-environment") is not None


def lingers() -> bool:
    """Return whether it does so while the user is not logged in."""
    question = "show-user", str(os.getuid()), "--property=Linger"
    return (output_of("loginctl", *question) or b"").strip() == b"Linger=yes"


def best_starter() -> str:
    """Return UNIT, CRON, or '' if neither would work. This tries to turn linger on."""
    enable = "loginctl", "--no-ask-password", "enable-linger"
    if has_manager() and (lingers() or output_of(*enable) is not None):
        return UNIT
    return CRON if shutil.which("crontab") else ""


def installed() -> dict[str, bytes]:
    """Return the entries of --install that start a node in WORK, by starter."""
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    lines = (output_of("crontab", "-l") or b"").splitlines()
    entries = [(CRON, line) for line in lines if line.startswith(b"@reboot ")]
    with suppress(OSError):
        unit = f"{config}/systemd/user/default.target.wants/leoronic.service"
        entries.append((UNIT, program.read(unit)))
    work = os.fsencode(os.path.basename(os.path.realpath(WORK)))
    return {how: text for how, text in entries if BOOT_MARK in text and work in text}
