"""What a version does before it starts as a trial node; node/__init__.py calls this.

The version that installs is the older one, so what only the new version can know is
checked here: whether it is complete, and whether the nodes of version 1.2 can encrypt.
roles/updating.py keeps the node from working.

The installer of version 1.2 gives a trial node the real state directory and the real
port, and takes back whatever was acknowledged there if the update fails. Under that
installer the node therefore isolates itself, as trial.py would have done.
"""

from __future__ import annotations

import os
import subprocess
import threading
import time

from node import command, program
from node.disk import discard
from node.errors import Quit
from node.state import state_directory
from node.update import BY_RELEASE_1_2, FOLDER, INSTALLER, STAGED, last_line, trial
from node.update.replacing import write_file
from node.update.sources import Sources

WATCH_S = 0.05
FAULTS_SHOWN = 3
# Version 1.2 installs only these names, whatever it is sent.
KNOWN_TO_RELEASE_1_2 = frozenset(
    "README.md leoronic leoronic_utilities pyproject.toml comrade.py conditions.py "
    "ghost.py net.py sandbox.py taskqueue.py cluster commands docs node packaging "
    "python records roles".split()
)
DISPENSABLE = frozenset(["CHANGELOG.md"])  # The program works without these.


def prepare() -> None:
    """Make this process a harmless trial node, or raise Quit."""
    is_for_release_1_2 = INSTALLER not in os.environ
    installer = int(os.environ.setdefault(INSTALLER, str(os.getppid())))
    threading.Thread(target=_end_with, args=[installer], daemon=True).start()
    if not program.FOLDER.endswith(f"/{FOLDER}/{STAGED}"):
        _check_sources()  # It takes seconds, and every node receives the same files.
        if is_for_release_1_2:
            _check_ssl(installer)
    elif is_for_release_1_2:
        _check_names()
        home = os.environ["LEORONIC_HOME"]
        if os.path.realpath(f"{home}/{FOLDER}/{STAGED}") == program.FOLDER:
            _isolate(home)


def _end_with(installer: int) -> None:
    while os.getppid() == installer:
        time.sleep(WATCH_S)
    os._exit(Quit.code)


def _check_sources() -> None:
    faults = sorted(Sources(program.FOLDER).faults)
    if faults:
        raise Quit("it is incomplete: " + "; ".join(faults[:FAULTS_SHOWN]))


def _check_ssl(installer: int) -> None:
    """Ask the running cluster, which only the installer's own settings lead to."""
    entries = program.read(f"/proc/{installer}/environ").split(b"\0")
    pairs = (entry.partition(b"=") for entry in entries)
    environment = {name: value for name, _, value in pairs if name}
    check = [*command("commands.setup.ssl_check"), str(installer)]
    done = subprocess.run(check, env=environment, input=b"", capture_output=True)
    if done.returncode:
        raise Quit(last_line(done.stderr))


def _check_names() -> None:
    names = {path.partition("/")[0] for path in program.list_files()}
    unknown = sorted(names - KNOWN_TO_RELEASE_1_2 - DISPENSABLE)
    if unknown:
        raise Quit(f"version 1.2 cannot install {unknown[0]}; copy the folder by hand")


def _isolate(home: str) -> None:
    """Move to a copy of the state, which the installer removes with this folder."""
    state_directory.lock(home)
    copy = f"{program.FOLDER}/.state"
    trial.copy_state(home, copy)
    os.environ.update(trial.isolation(copy, os.environ.get("LEORONIC_ADDRESS", "")))
    discard(f"{home}/control")
    os.symlink(f"{copy}/control", f"{home}/control")  # The installer asks there.
    write_file(f"{home}/{FOLDER}/{BY_RELEASE_1_2}", b"")
