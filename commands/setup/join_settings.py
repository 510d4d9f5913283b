"""The settings of `leoronic join --set`: checking them, and keeping them on a machine.

Settings are passed around by their full names. An empty value removes a kept setting.
"""

from __future__ import annotations

import json
import os
from typing import Mapping, Sequence

from commands.port.errors import Refused, UsageError
from node import program
from node.config import homes, node_settings
from node.config.setting_slips import PREFIX
from node.disk import write_atomically
from node.errors import Misuse, words

ADDRESS = PREFIX + "ADDRESS"
FROM_CLUSTER = ("PORT", "PEERS", "COOKIE_FILE")
FROM_LOGIN = ("HOME", "PYTHON")  # Commands need these too, not only the node.
NAMES = [n for n in node_settings.SETTINGS if n not in FROM_CLUSTER + FROM_LOGIN]


def parse(assignments: Sequence[str]) -> dict[str, str]:
    """Return the settings in the arguments of --set, or raise UsageError."""
    settings = {}
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if not (name and equals and assignment.isprintable()):
            raise UsageError(f"--set takes NAME=VALUE on one line, not {assignment!r}")
        settings[_full_name(name.upper())] = value.strip()
    checked(settings)
    return settings


def _full_name(given: str) -> str:
    name = given[len(PREFIX) :] if given.startswith(PREFIX) else given
    if name in NAMES:
        return PREFIX + name
    if name in FROM_CLUSTER:
        reason = "a new node gets it from this cluster"
    elif name in FROM_LOGIN:
        reason = f"export {PREFIX}{name} at the top of that machine's ~/.bashrc"
    else:
        reason = "choose from " + ", ".join(NAMES)
    raise UsageError(f"cannot set {given}; {reason}")


def checked(environment: Mapping[str, str]) -> node_settings.Settings:
    """Read settings as a starting node would, or raise UsageError."""
    try:
        return node_settings.read_settings({"HOME": "/", **environment}, program.FOLDER)
    except Misuse as error:
        raise UsageError(str(error)) from None


def are_in_force(
    names: Sequence[str],
    wanted: node_settings.Settings,
    config: Sequence[Mapping[str, str]],
) -> bool:
    """Return whether the rows of `leoronic config` have these settings as wanted."""
    given = "environment"
    rows = node_settings.describe(wanted, 0, 0)
    new = {row.name: row.value for row in rows if row.origin == given}
    old = {row["name"]: row["value"] for row in config if row["origin"] == given}
    return all(new.get(name) == old.get(name) for name in names)


def load(folder: str) -> dict[str, str]:
    """Return the settings that were kept for this machine."""
    path = path_in(folder)
    try:
        kept = json.loads(program.read(path))
        return parse([f"{name}={value}" for name, value in kept.items()])
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except OSError as error:
        raise Refused(f"cannot read {path}: {words(error)}") from None
    except (ValueError, AttributeError, UsageError):
        raise Refused(f"{path} is damaged. Remove it, and repeat --set") from None


def save(folder: str, settings: Mapping[str, str]) -> None:
    """Keep settings for the next time that this machine is joined."""
    try:
        write_atomically(path_in(folder), json.dumps(settings).encode())
    except OSError as error:
        raise Refused(f"cannot write {path_in(folder)}: {words(error)}") from None


def path_in(folder: str) -> str:
    """Return this machine's own file; several may share a home directory."""
    return os.path.join(folder, f".leoronic_settings.{homes.machine_id()}.json")
