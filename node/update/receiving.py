"""The stream service "update": what a running node does for `leoronic update`.

    store     receive a version; answer with the reason for refusing it, if there is one
    restart   stop, and hand this process over to restart.py
    status    after the restart: answer with the ticket and what went wrong, if anything

The version that asks for `status` may be newer than the one that answered `store`, so
the actions, the answers and the outcome file must stay compatible.
"""

from __future__ import annotations

import os
from typing import Callable

import node
from node import program
from node.config.node_settings import Settings
from node.disk import discard, write_atomically
from node.errors import words
from node.links.streams import Stream
from node.loop import Loop
from node.update import ARCHIVE, FOLDER, OUTCOME, last_line

INSTALLER_MODULE = "node.update.restart"


class Receiver:
    """Serves one node's part of an update. `leave` ends the node's work."""

    def __init__(self, config: Settings, loop: Loop, leave: Callable[[], None]) -> None:
        self._config = config
        self._loop = loop
        self._leave = leave
        self._folder = os.path.join(config.home, FOLDER)

    async def serve(
        self, stream: Stream, action: str, ticket: str
    ) -> dict[str, object]:
        """Carry out one action."""
        if action == "store":
            data = await stream.read_all()
            return {"problem": await self._loop.in_thread(self._store, ticket, data)}
        if action == "restart":
            installer = node.command(INSTALLER_MODULE)
            node.run_after_exit([*installer, self._config.home, ticket])
            self._leave()
            return {"problem": ""}
        ticket, problem = await self._loop.in_thread(self._read_outcome)
        return {"ticket": ticket, "problem": problem}

    def _store(self, ticket: str, data: bytes) -> str:
        """Keep a version for the restart. Return why that is impossible, or ''."""
        import subprocess

        folder = self._config.program
        if os.path.exists(os.path.join(folder, program.INSTALLED_MARKER)):
            return "it was installed as a package; upgrade the package there"
        if not os.access(folder, os.W_OK):
            return f"its folder {folder} is read-only"
        # Once this node has stopped, only the installer can start it again.
        check = node.command(INSTALLER_MODULE)
        done = subprocess.run(check, input=b"", capture_output=True)
        if done.returncode:
            cause = last_line(done.stderr)
            return f"its folder {folder} is damaged ({cause}); replace it by hand"
        archive = os.path.join(self._folder, f"{ticket}-{ARCHIVE}")
        try:
            os.makedirs(self._folder, exist_ok=True)
            write_atomically(archive, data)
        except OSError as error:
            discard(archive + ".part")
            return f"it cannot store the new version: {words(error)}"
        return ""

    def _read_outcome(self) -> tuple[str, str]:
        try:
            outcome = program.read(os.path.join(self._folder, OUTCOME))
        except FileNotFoundError:
            return "", ""
        ticket, _, problem = os.fsdecode(outcome).partition("\n")
        return ticket, problem
