"""A node's view servers: whether they can mount at all, and their starts and ends."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Callable

from node.config.node_settings import Settings
from node.futures import LoopFuture
from node.loop import Loop
from node.view.worker.view_process import ENDED, ViewProcess

if TYPE_CHECKING:
    from node.view.server_messages import ServerEvent

EXIT_S = 3.0  # for a server to clean up when its node stops
TRIALS_MAX = 3


class ViewServers:
    """Starts and stops a node's view servers.

    `on_failed` is told why the node cannot mount views, at its start or later.
    """

    def __init__(
        self, loop: Loop, config: Settings, on_failed: Callable[[str], None]
    ) -> None:
        self.obstacle: LoopFuture[str] = LoopFuture()  # as the trial found it, or ''
        self.on_failed = on_failed
        self._loop = loop
        self._config = config
        self._started: list[ViewProcess] = []
        self._is_stopped = False
        # The trial needs the workspaces' file system. Users and their tasks read
        # that directory, so the state directory is the better place.
        self.tries_in_directory = not _on_one_file_system(
            config.home, config.workspaces
        )

    def start(
        self,
        ids: tuple[int, int],
        on_message: Callable[[ServerEvent | None], None],
        trial: str = "",
    ) -> ViewProcess:
        """Start a server whose tasks have this user and group id. Raises OSError."""
        folders = self._config.home, self._config.program
        server = ViewProcess(self._loop, [*folders, *map(str, ids), trial], on_message)
        self._started = [each for each in self._started if not each.has_exited]
        self._started.append(server)
        return server

    async def try_mounting(self) -> None:
        """Have a server mount once, and resolve `obstacle`."""
        for _ in range(TRIALS_MAX):
            obstacle = await self._trial()
            if obstacle != ENDED or self._is_stopped:  # It was not merely killed.
                break
        if obstacle:
            self.on_failed(obstacle)
        self.obstacle.resolve(obstacle)

    async def _trial(self) -> str:
        config = self._config
        place = config.workspaces if self.tries_in_directory else f"{config.home}/views"
        scratch = f"{place}/.leoronic-trial-{os.urandom(4).hex()}"
        try:
            for name in ("views", "views/stage"):  # where every server mounts
                os.makedirs(f"{config.home}/{name}", 0o700, exist_ok=True)
            server = self.start((os.geteuid(), os.getegid()), lambda _: None, scratch)
            obstacle = await server.ready
            server.close()
        except OSError:
            return "it lacks the space or the processes for a trial"
        return obstacle

    def stop(self) -> None:
        """End them all, and block until they have exited.

        A server writes bytecode and mount points, and whoever has stopped the node may
        remove its folders next.
        """
        self._is_stopped = True
        self.on_failed = lambda obstacle: None
        for server in self._started:
            server.close()
        deadline = self._loop.clock() + EXIT_S
        for server in self._started:
            server.await_exit(deadline)


def _on_one_file_system(first: str, second: str) -> bool:
    try:
        return os.stat(first).st_dev == os.stat(second).st_dev
    except OSError:
        return False
