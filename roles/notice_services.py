"""The stream services for --notify. Their code is imported when one is first used."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Callable, cast

from commands.port.call import CallContext
from net import Fields
from node.links.services import Service
from node.links.streams import Stream
from node.update import is_trial

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.disk_waits import DiskPatience
    from roles.notices import Notices

FOLDER_NAME = "notify"


class NoticeServices:
    """One node's handlers for --notify. It also resumes earlier processes' notices."""

    def __init__(self, control: CallContext, tell: Callable[[str], None]) -> None:
        self._control = control
        self._tell = tell
        self._folder = os.path.join(control.role.config.home, FOLDER_NAME)
        self._notices: Notices | None = None
        self._watched: list[str] = []  # see job_watch.py
        self._patience: DiskPatience | None = None
        handlers = control.role.streams.handlers
        handlers[Service.NOTICE] = self._keep
        handlers[Service.NOTIFIED] = self._report
        handlers[Service.JOB_END] = self._job_end
        handlers[Service.WATCHED] = self._watched_jobs
        names = os.listdir(self._folder) if os.path.isdir(self._folder) else []
        if names and not is_trial():
            self._loaded().load(names)

    def problems(self) -> list[tuple[str, str]]:
        """Return what doctor says about this machine's commands."""
        return [] if self._notices is None else self._notices.problems()

    def _loaded(self) -> Notices:
        if self._notices is None:
            from roles.notices import Notices

            self._notices = Notices(self._control.role, self._folder, self._tell)
        return self._notices

    async def _keep(self, stream: Stream) -> None:
        name = await self._loaded().keep(json.loads(await stream.read_all()))
        stream.end(name.encode())

    async def _report(self, stream: Stream, name: str) -> Fields:
        return await self._loaded().report(name)

    async def _job_end(self, stream: Stream) -> None:
        from cluster.disk_waits import DiskPatience
        from roles.job_watch import answer

        core = cast("Core", self._control.role.core)
        self._patience = self._patience or DiskPatience(core)
        await answer(self._control, stream, self._watched, self._patience)

    async def _watched_jobs(self, stream: Stream) -> Fields:
        return {"jobs": sorted(set(self._watched))}
