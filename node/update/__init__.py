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
FORMER_MANUAL = "former-manual"  # no file; `leftovers` names it if those pages remain
FORMER_LAYOUT = "former-layout"  # likewise, if any of FORMER_SCRIPTS remains

# The pages that 1.2 or 1.3 had directly in docs/. Their installers leave them there.
FORMER_PAGES = [
    f"docs/{name}.md"
    for name in "borrowing commands contributing failures files install limits "
    "machines python running security sending sharing snakemake state tasks "
    "troubleshooting views web internals".split()
]
# Where 1.2, and 1.3 and 1.4, had these. Their installers remove only Python files.
FORMER_SCRIPTS = [
    f"{folder}/{name}"
    for folder in ("commands", "commands/programs")
    for name in ("autostart.bash", "demo", "temporary.bash")
]

INSTALLER = "leoronic_installer"  # a trial node's variable: the pid that started it


class UpdateError(Exception):
    """A version cannot be used; the text says why."""


def is_trial() -> bool:
    """Return whether this process is a trial node."""
    return INSTALLER in os.environ


def leftovers(home: str) -> list[str]:
    """Return the names in STATE/update that a starting node should not find there."""
    try:
        names = os.listdir(os.path.join(home, FOLDER))
    except OSError:
        return []
    temporary = STAGED, TRIAL_STATE
    found = [name for name in names if name in temporary or ARCHIVE in name]
    if PREVIOUS in names:
        if os.path.exists(f"{program.FOLDER}/{FORMER_PAGES[-1]}"):
            found.append(FORMER_MANUAL)
        if any(os.path.isfile(f"{program.FOLDER}/{name}") for name in FORMER_SCRIPTS):
            found.append(FORMER_LAYOUT)
    return found


def last_line(output: bytes) -> str:
    """Return the reason that a failed process has given."""
    line = os.fsdecode(output).strip().rpartition("\n")[2]
    return line.replace("leoronic: ", "", 1)
