"""The node's part in a trace, which is made in the background after a run's end.

The server copies programs one step at a time (tracing.py), for as long as the job goes
on. The node then announces the trace, and the leader writes it into the runs' records.
If another worker's trace was first, that one is extended, unless it is enough.

A part of a trace is of no use, so none begins unless all of it fits the job's budget.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from node.contents.cached_packs import TRACE, CachedPacks
from node.view.worker.view_parts import UntracedRun, ViewParts
from node.view.worker.view_process import ViewProcess
from records.ended import MadeTrace
from records.record import Content, Record

if TYPE_CHECKING:
    from node.view.server_messages import TraceRequest

TRACES_MAX = 5  # that one node makes of a job; each is copied to all comrades
TYPES_MAX = 8  # of values, for each of which one run is recorded as a precedent
# Before the first step, the run's results leave and a tiny job ends. After the last,
# the leader decides.
PAUSE_S = 0.3
BUDGET_S = 5.0  # between two looks at a budget that is too small


class TraceMaker:
    """Makes the traces of the job that a server knows by `key`.

    `directory` is where the server shows that job.
    """

    def __init__(
        self, parts: ViewParts, server: ViewProcess, key: str, directory: str
    ) -> None:
        self.is_busy = False
        self._parts = parts
        self._server = server
        self._key = key
        self._directory = directory
        self._contents = parts.site.contents
        self._queries = parts.queries
        self._waiting: dict[str, UntracedRun] = {}  # by the type of the value
        self._latest: Content | None = None
        self._made = 0
        self._granted_bytes = 0.0  # the budget in the latest run's grant
        self._needed_bytes = 0  # by a first trace that has not fitted its budget

    def add(self, success: UntracedRun, granted_bytes: float) -> None:
        """Note a run for which `work` is to find or make a trace."""
        self._granted_bytes = granted_bytes
        self._latest = max(filter(None, [self._latest, success.trace]), default=None)
        if len(self._waiting) < TYPES_MAX:
            self._waiting[os.path.splitext(success.record.value)[1]] = success

    async def work(self, record: Record) -> None:
        """Continue until no run waits or the job is over. A later run tries again."""
        self.is_busy = True
        try:
            with suppress(OSError):
                await self._parts.loop.sleep(PAUSE_S)
                while self._waiting and self._queries.is_unfinished(record):
                    await self._step(record)
        finally:
            self.is_busy = False
            self._waiting = {}
            self._server.send({"do": "untrace", "job": self._key})

    async def _step(self, record: Record) -> None:
        base = self._queries.trace_of(record, self._latest)
        contents = self._contents
        current_bytes = self._queries.trace_bytes(record)
        budget = min(current_bytes or self._granted_bytes, sys.maxsize)
        if base is None and budget < self._needed_bytes:
            return await self._await_budget(is_known=bool(current_bytes))
        if base is not None and base.digest not in contents.held:
            await self._parts.transfers.find(base.digest, base.size, "", True)
            contents.use.release([base.digest])
        # Whether a run's data is in a trace is known only for that of its grant.
        waiting = self._waiting.items()
        runs = {t: run for t, run in waiting if run.trace == base or not run.has_data}
        self._waiting = dict(runs)
        path = contents.scratch_path() if runs and self._made < TRACES_MAX else ""
        request: TraceRequest = {
            "do": "trace",
            "path": path,
            "budget": int(budget),
            "job": self._key,
            "directory": self._directory,
            "trace": None if base is None else contents.path(base.digest),
        }
        answer = await self._server.ask(request)
        if "error" in answer:
            raise OSError(answer["error"])
        if "gaps" in answer:
            if base is not None and not any(answer["gaps"]):
                self._announce(runs, base, base)
        elif "needs" in answer:
            self._needed_bytes = answer["needs"]
            return await self._await_budget(is_known=bool(current_bytes))
        elif answer["is_written"]:
            self._made += 1
            made = self._latest = await self._parts.loop.in_thread(self._adopt, path)
            self._announce(runs, base, made)
            await self._parts.loop.sleep(PAUSE_S)
            if self._queries.trace_of(record, made) not in (base, made):
                contents.use.release([made.digest])  # Another worker was first.
                return
        else:
            return
        self._waiting = {t: r for t, r in self._waiting.items() if r is not runs.get(t)}

    async def _await_budget(self, is_known: bool) -> None:
        """Wait for a larger budget. A ghost hears of one only with its next run."""
        if is_known:
            await self._parts.loop.sleep(BUDGET_S)
        else:
            self._waiting = {}

    def _announce(
        self, runs: dict[str, UntracedRun], base: Content | None, made: Content
    ) -> None:
        traces = [MadeTrace(r.record.key, r.run, base, made) for r in runs.values()]
        self._queries.announce_traces(traces)

    def _adopt(self, path: str) -> Content:
        try:
            made = Content(os.path.getsize(path), self._contents.adopt(path))
        finally:
            with suppress(FileNotFoundError):  # The store has taken it.
                os.unlink(path)
        CachedPacks(self._parts.config.home, self._contents).note(TRACE, [made.digest])
        return made
