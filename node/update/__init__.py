"""A node's half of `leoronic update`.

    receiving.py   the running node stores the new version
    restart.py     the same process then tries that version, and starts one of the two
    trial.py       starts a node of a version, cut off from the cluster and its state
    candidate.py   what such a node does differently
    sources.py     which files a version needs, and so which are the user's
    replacing.py   prepares the change of the program's folder, and commits it
    switching.py   carries that change out, or takes it back; also after a crash
    leftovers.py   cleans up at the next start

These modules are imported only during an update. Its files are in STATE/update.
"""

from __future__ import annotations

import os

from node import program

FOLDER = "update"  # in the state directory; it holds the following
ARCHIVE = "version.tar.gz"  # after the ticket and a dash
STAGED = "new"  # the unpacked version
TRIAL_STATE = "trial"  # the copy of the state directory that a trial uses
PREVIOUS = "previous"  # the files that the last update replaced
OUTCOME = "outcome"  # the ticket, a newline, and the problem if there was one
# The files of the last release that this one lacks. Installers remove only modules.
FORMER_FILES = ("docs/older-releases.md",)

INSTALLER = "leoronic_installer"  # a trial node's variable: the pid that started it


class UpdateError(Exception):
    """A version cannot be used; the text says why."""


def is_trial() -> bool:
    """Return whether this process is a trial node."""
    return INSTALLER in os.environ


def leftovers(home: str) -> list[str]:
    """Return the names in STATE/update that a starting node should not find there.

    Any of FORMER_FILES that an update has left in the program's folder follow.
    """
    try:
        names = os.listdir(os.path.join(home, FOLDER))
    except OSError:
        return []
    temporary = STAGED, TRIAL_STATE
    found = [name for name in names if name in temporary or ARCHIVE in name]
    if PREVIOUS in names:
        found += (p for p in FORMER_FILES if os.path.isfile(f"{program.FOLDER}/{p}"))
    return found


def last_line(output: bytes) -> str:
    """Return the reason that a failed process has given."""
    line = os.fsdecode(output).strip().rpartition("\n")[2]
    return line.replace("leoronic: ", "", 1)
