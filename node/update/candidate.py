"""What a version does before it starts as a trial node; node/__init__.py calls this.

The version that installs is the older one, so only the new version can check that it is
complete. roles/updating.py keeps the node from working.
"""

from __future__ import annotations

import os
import threading
import time

from node import program
from node.errors import Quit
from node.update import FOLDER, INSTALLER, STAGED
from node.update.sources import Sources

WATCH_S = 0.05
FAULTS_SHOWN = 3


def prepare() -> None:
    """Make this process a harmless trial node, or raise Quit."""
    if INSTALLER not in os.environ:  # Version 1.2 would give a trial the real state.
        raise Quit(
            "version 1.2 cannot install it; update to 1.6 first, or replace the folder"
        )
    installer = int(os.environ[INSTALLER])
    threading.Thread(target=_end_with, args=[installer], daemon=True).start()
    if not program.FOLDER.endswith(f"/{FOLDER}/{STAGED}"):
        _check_sources()  # It takes seconds, and every node receives the same files.


def _end_with(installer: int) -> None:
    while os.getppid() == installer:
        time.sleep(WATCH_S)
    os._exit(Quit.code)


def _check_sources() -> None:
    faults = sorted(Sources(program.FOLDER).faults)
    if faults:
        raise Quit("it is incomplete: " + "; ".join(faults[:FAULTS_SHOWN]))
