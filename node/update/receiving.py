"""The stream verb "update": what a running node does for `leoronic update`.

    store     receive a version; answer with a ticket, or with the reason for refusing
    restart   stop, and hand this process over to restart.py
    status    after the restart: answer with the ticket and what went wrong, if anything

The version that asks for `status` may be newer than the one that answered `store`, so
the actions, the answers and the outcome file must stay compatible.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Callable

import node
from node import program
from node.disk import write_atomically
from node.errors import words
from node.loop import Loop, clock
from node.settings import Settings
from node.streams import Stream

FOLDER = "update"  # in the state directory
ARCHIVE = "version.tar.gz"
OUTCOME = "outcome"  # the ticket, a newline, and the problem if there was one
RESTART_DELAY_S = 1.0  # orders for other nodes may still have to pass through this one


class Receiver:
    """Serves one node's part of an update."""

    def __init__(self, config: Settings, loop: Loop, stop: Callable[[], None]) -> None:
        self._config, self._loop, self._stop = config, loop, stop
        self._folder = os.path.join(config.home, FOLDER)

    async def serve(
        self, stream: Stream, action: str, ticket: str
    ) -> dict[str, object]:
        """Carry out one action."""
        if action == "store":
            data = await stream.read_all()
            return {"problem": await self._loop.in_thread(self._store, ticket, data)}
        if action == "restart":
            self._loop.timers[partial(self._restart, ticket)] = (
                clock() + RESTART_DELAY_S
            )
            return {"problem": ""}
        ticket, problem = await self._loop.in_thread(self._read_outcome)
        return {"ticket": ticket, "problem": problem}

    def _restart(self, ticket: str) -> None:
        helper = node.command("node.update.restart")
        node.run_after_exit([*helper, self._config.home, ticket])
        self._stop()

    def _store(self, ticket: str, data: bytes) -> str:
        """Keep a version for the restart. Return why that is impossible, or ''."""
        folder = self._config.program
        if os.path.exists(os.path.join(folder, program.INSTALLED_MARKER)):
            return "it was installed as a package; upgrade the package there"
        if not os.access(folder, os.W_OK):
            return f"its folder {folder} is read-only"
        try:
            os.makedirs(self._folder, exist_ok=True)
            write_atomically(os.path.join(self._folder, f"{ticket}-{ARCHIVE}"), data)
        except OSError as error:
            return f"it cannot store the new version: {words(error)}"
        return ""

    def _read_outcome(self) -> tuple[str, str]:
        try:
            outcome = program.read(os.path.join(self._folder, OUTCOME))
        except FileNotFoundError:
            return "", ""
        ticket, _, problem = os.fsdecode(outcome).partition("\n")
        return ticket, problem
