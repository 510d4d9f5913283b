"""Finding out whether this node can mount views, by having a server try it once."""

from __future__ import annotations

import os
from typing import Callable

from node.config.node_settings import Settings
from node.futures import LoopFuture
from node.loop import Loop
from node.view.view_process import ViewProcess


def server_arguments(
    config: Settings, ids: tuple[int, int], trial: str = ""
) -> list[str]:
    """Return the arguments of a server whose tasks have this user and group id."""
    temporary = os.path.abspath(os.environ.get("TMPDIR") or "/tmp")
    return [config.home, config.program, temporary, *map(str, ids), trial]


class MountTrial:
    """`on_failed` is told why there are no views, at the start or later."""

    def __init__(
        self, loop: Loop, config: Settings, on_failed: Callable[[str], None]
    ) -> None:
        self.outcome: LoopFuture[str] = LoopFuture()  # that reason, or ''
        self.on_failed = on_failed
        self._loop, self._config = loop, config

    async def run(self) -> None:
        """Try it."""
        config = self._config
        scratch = f"{config.directory}/.leoronic-trial-{os.urandom(4).hex()}"
        arguments = server_arguments(config, (os.geteuid(), os.getegid()), scratch)
        try:
            for name in ("views", "views/stage"):  # where every server mounts
                os.makedirs(f"{config.home}/{name}", 0o700, exist_ok=True)
            server = ViewProcess(self._loop, arguments, lambda message: None)
            obstacle = await server.ready
            server.close()
        except OSError:
            obstacle = "it lacks the space or the processes for a trial"
        if obstacle:
            self.on_failed(obstacle)
        self.outcome.resolve(obstacle)
