"""The --notify commands of this machine: keeping them, and running each at its time.

A *notice* is a command with its subject (cluster/job_ends.py). It is a file in this
node's state directory and never enters the queue, so no other node keeps its variables,
and no untrusted node can reach it. A node imports this module for its first notice.
"""

from __future__ import annotations

import json
import os
from contextlib import closing, suppress
from itertools import cycle
from typing import Callable

from cluster.job_ends import JobEnd, KeySpan, NoticeSubject
from commands.port.role import Role
from net import Fields
from node import disk
from node.futures import Activity, Event, spawn
from node.links.services import Service
from node.running.environment import task_environ, which
from node.running.notice_command import NoticeProcess, ShellLine
from node.store.home_variables import LOST, HomeVariables

ANSWER_S = 30.0  # well beyond job_watch.WATCH_S
AGAIN_S = 0.5  # between two questions about one job
RESTART_S = 30.0  # after a command could not be started
SLOW_S = 10.0  # a caller waits this long for its command, and then doctor names it
PROBLEM_S = 24 * 3600.0  # doctor names a failed command for this long
REPORTS_MAX = 100  # of commands that have ended
SUFFIX = ".json"


class Notice:
    """One --notify command, and what has become of it."""

    def __init__(self, name: str, fields: Fields) -> None:
        self.name = name  # of its file
        self.shown: str = fields["shown"]  # the job's name, or the task's id
        job, spans = fields["subject"]
        self.subject = NoticeSubject(job, tuple(KeySpan(*span) for span in spans))
        self.line = ShellLine(*fields["line"])
        self.asking: Activity | None = None  # until the job has ended
        self.pid = 0
        self.started_at = 0.0
        self.is_over = False
        self.output = self.failure = ""

    @property
    def purpose(self) -> tuple[str, str, str]:
        """What is equal for requests that mean one notification."""
        return self.subject.job, self.line.command, self.line.directory

    @property
    def title(self) -> str:
        """What messages call it."""
        return f"the --notify command of {self.shown}"


class Notices:
    """Keeps one node's --notify commands, and runs each when its job has ended."""

    def __init__(self, role: Role, folder: str, tell: Callable[[str], None]) -> None:
        self._role = role
        self._folder = folder
        self._tell = tell
        self._thread = role.loop.thread()  # It keeps writes and starts in order.
        self._notices: dict[str, Notice] = {}  # by name, oldest first
        self._changed = Event(role.loop.timers)
        self._machine = role.core.executor.offer["lasting_id"]

    def load(self, names: list[str]) -> None:
        """Take up the notices of earlier processes. It blocks, as a start may."""
        for name in names:
            path = os.path.join(self._folder, name)
            try:
                with open(path, "rb") as file:
                    fields = json.load(file) if name.endswith(SUFFIX) else None
                if fields is not None and fields["machine"] == self._machine:
                    self._follow(Notice(name, fields))
                else:  # It is half written, or was copied from another machine.
                    disk.discard(path)
            except (OSError, ValueError, TypeError, KeyError) as error:
                self._tell(f"cannot read the --notify command in {path}: {error}")

    async def keep(self, fields: Fields) -> str:
        """Store a notice, or extend an equal one that still waits; return its name."""
        at_home = HomeVariables(self._role.config.home)
        staying = await self._thread.submit(at_home.read, fields["stay"])
        if staying is None:
            raise OSError(LOST)
        line = ShellLine(*fields["line"])
        line = line._replace(variables={**line.variables, **staying.values})
        fields = {**fields, "line": line}
        notice = Notice(os.urandom(8).hex() + SUFFIX, fields)
        for other in self._notices.values():
            if other.asking is not None and other.purpose == notice.purpose:
                other.asking.cancel()
                notice.name = other.name
                notice.subject = other.subject.including(notice.subject.spans)
        stored = {**fields, "subject": notice.subject, "machine": self._machine}
        written = self._thread.submit(self._write, notice.name, json.dumps(stored))
        self._follow(notice)
        await written
        return notice.name

    async def report(self, name: str) -> Fields:
        """Wait a while for a command to end; return its output and any problem."""
        loop = self._role.loop
        deadline = loop.clock() + ANSWER_S
        while True:
            notice = self._notices[name]
            if notice.started_at:
                deadline = notice.started_at + SLOW_S
            if notice.is_over or loop.clock() >= deadline:
                break
            await self._changed.wait(deadline)
        problem = notice.failure
        if notice.pid and not notice.is_over:
            problem = "{}. To stop it: {}".format(*_still_running(notice))
        return {"output": notice.output, "problem": problem}

    def problems(self) -> list[tuple[str, str]]:
        """Return, for doctor, the commands that hang, and the last one if it failed."""
        now = self._role.loop.clock()
        begun = [each for each in self._notices.values() if each.started_at]
        begun.sort(key=lambda each: each.started_at)
        running = [each for each in begun if each.pid and not each.is_over]
        found = [_still_running(n) for n in running if now >= n.started_at + SLOW_S]
        for last in [each for each in begun if each.is_over or each.failure][-1:]:
            if last.failure and now < last.started_at + PROBLEM_S:
                cause = last.output.strip().splitlines()[-1:]
                remedy = "correct it, and try it: leoronic_run --notify COMMAND true"
                found.append((": ".join([last.failure, *cause]), remedy))
        return found

    def _write(self, name: str, text: str) -> None:
        os.makedirs(self._folder, exist_ok=True)
        disk.sync(os.path.dirname(self._folder))
        disk.write_atomically(os.path.join(self._folder, name), text.encode())

    def _follow(self, notice: Notice) -> None:
        over = [name for name, each in self._notices.items() if each.is_over]
        for name in over[:-REPORTS_MAX]:
            del self._notices[name]
        self._notices[notice.name] = notice
        notice.asking = spawn(self._attend(notice))

    async def _attend(self, notice: Notice) -> None:
        end = await self._await_end(notice.subject)
        notice.asking = None
        path = os.path.join(self._folder, notice.name)
        if any(end):
            await self._run(notice, end, path)
        else:
            with suppress(OSError):
                await self._thread.submit(disk.discard, path)
        notice.is_over = True
        notice.line = notice.line._replace(variables={})
        self._changed.set()

    async def _await_end(self, subject: NoticeSubject) -> JobEnd:
        role = self._role
        judges = cycle(subject.judges)
        while True:
            stream = role.streams.open(next(judges), Service.JOB_END, ANSWER_S)
            with closing(stream), suppress(OSError):
                stream.end(json.dumps(subject).encode())
                counts = json.loads(await stream.read_all())
                # A service manager would end the command along with a stopping node.
                if counts is not None and not role.core.executor.is_stopping:
                    return JobEnd(*map(int, counts))
                if counts is None:
                    continue
            await role.loop.sleep(AGAIN_S)

    async def _run(self, notice: Notice, end: JobEnd, path: str) -> None:
        loop = self._role.loop
        while True:
            notice.started_at = loop.clock()
            try:
                process = await self._thread.submit(self._start, notice, end, path)
                break
            except (OSError, RuntimeError) as error:  # as at the limit of processes
                if not notice.failure:
                    notice.failure = f"{notice.title} cannot start yet: {error}"
                    self._tell(notice.failure)
                await loop.sleep(RESTART_S)
        notice.pid = process.pid
        notice.failure = ""
        self._changed.set()
        code, notice.output = await loop.in_thread(process.wait)
        self._role.log.write(f"{notice.title} has ended; it printed {notice.output!r}")
        if code:
            notice.failure = f"{notice.title} failed (exit {code})"
            self._tell(notice.failure)

    def _start(self, notice: Notice, end: JobEnd, path: str) -> NoticeProcess:
        config = self._role.config
        own = task_environ(config.home, config.program)
        variables = dict(
            notice.line.variables or own,
            LEORONIC_JOB=notice.shown,
            LEORONIC_DONE=str(end.done),
            LEORONIC_FAILED=str(end.failed),
        )
        line = notice.line._replace(variables=variables)
        return NoticeProcess(which("bash", own) or "bash", line, path)


def _still_running(notice: Notice) -> tuple[str, str]:
    return f"{notice.title} is still running", f"kill -- -{notice.pid}"
