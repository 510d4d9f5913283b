"""The program `snakemake` as a task finds it, and the variables that tasks inherit.

A task calls `snakemake` by name, so Leoronic's rules for programs decide where it runs.
With the caller's programs, that name is a script that starts this very interpreter,
whether or not its environment is active. The script lies outside that environment, so a
node without a full view needs only a `snakemake` of its own.
"""

from __future__ import annotations

import os
import shlex
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from snakemake_interface_common.exceptions import WorkflowError

# Not TMPDIR, which may be in /run or /dev/shm: a view shows nothing of ours there.
PLACES = ("/tmp", "/var/tmp", "~/.cache", "~")
SCRIPT = """#!/bin/sh
PATH=${{PATH#{folders}:}}
exec {python} -m snakemake "$@"
"""


class Launcher:
    """A temporary folder with that script. `folders` must begin the task's PATH."""

    def __init__(self) -> None:
        import snakemake

        # A view serves the folders on the PATH even if they are private, or in /tmp.
        packages = str(Path(snakemake.__file__).parents[1])
        served = dict.fromkeys([sys.prefix, sys.base_prefix, packages])
        for place in map(os.path.expanduser, PLACES):
            with suppress(OSError):
                self._folder = tempfile.TemporaryDirectory("", "leoronic-smk-", place)
                self.folders = os.pathsep.join([self._folder.name, *served])
                script = Path(self._folder.name, "snakemake")
                folders, python = map(shlex.quote, (self.folders, sys.executable))
                script.write_text(SCRIPT.format(folders=folders, python=python))
                script.chmod(0o700)
                if os.access(script, os.X_OK):  # The place may be mounted noexec.
                    return
                self.remove()
        raise WorkflowError(f"Cannot create a script in any of {', '.join(PLACES)}.")

    def remove(self) -> None:
        """Remove the folder."""
        self._folder.cleanup()


def inherited_variables() -> dict[str, str]:
    """Return our variables, without the entry of PYTHONPATH that finds this plugin.

    With that entry, `python3` would count as missing on nodes that lack the folder.
    """
    variables = dict(os.environ)
    ours = Path(__file__).resolve().parents[1]
    if "PYTHONPATH" in variables and (ours.parent / "leoronic").is_file():
        entries = variables.pop("PYTHONPATH").split(os.pathsep)
        others = [entry for entry in entries if Path(entry).resolve() != ours]
        if others:
            variables["PYTHONPATH"] = os.pathsep.join(others)
    return variables
