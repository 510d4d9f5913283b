"""--notify: leaving a command with the caller's node before its tasks are added.

cluster/job_ends.py decides when it is due, and roles/notices.py runs it.
"""

from __future__ import annotations

import json
import os
from contextlib import closing
from functools import partial
from typing import Iterable, Iterator

from cluster.job_ends import NoticeSubject, outcome_of, spans_of
from commands.adding.options import Options
from commands.following.reasons import hopeless
from commands.port.call import Call
from commands.port.errors import Refused, UsageError
from commands.software.shell_variables import shell_variables
from node.links.services import Service
from node.running.notice_command import ShellLine
from records.needs import COMMAND_BYTES_MAX
from records.record import Label, NewTask, Record

ANSWER_S = 60.0  # for the caller's node, which may have a slow disk
NEXT_ADD_S = 2.0  # a loop adds the next task of a named job within this time
USUAL_UMASK = 0o022


class Notification:
    """One call's --notify; without that option, it does nothing.

    Call `arrange` and add the tasks in a `with`. The job cannot end before its exit.
    """

    def __init__(self, call: Call, options: Options) -> None:
        self._call = call
        self._command = options.get("--notify")
        if "--notify" in options and not self._command.strip():
            raise UsageError(
                "--notify needs a command, as in: --notify 'notify-send finished'"
            )
        if len(os.fsencode(self._command)) > COMMAND_BYTES_MAX:
            raise UsageError("the command of --notify is too long. Put it in a script")
        returns_at_once = options.verb == "add" or "--no-wait" in options
        self._may_grow = bool(options.name) and returns_at_once
        self._subject: NoticeSubject | None = None
        self._keys: Iterator[str] = iter(())
        self._name = ""  # of the notice, at the caller's node

    def __enter__(self) -> None:
        pass

    def __exit__(self, *problem: object) -> None:
        if self._subject is not None:
            release = partial(self._release, self._subject.job)
            if self._may_grow:
                self._call.role.loop.timers[release] = self._call.core.now + NEXT_ADD_S
            else:
                release()

    def _release(self, job: str) -> None:
        self._call.core.adder.release(job)
        self._call.role.loop.call_soon(self._call.control.changed.set)

    async def arrange(
        self,
        tasks: list[NewTask],
        label: str,
        reused: Iterable[str] = (),
        later: int = 0,
    ) -> None:
        """Store the command, and give the tasks the keys by which it knows them.

        `reused` are the keys of earlier tasks, and `later` more will go through `mark`.
        """
        if not self._command:
            return
        call = self._call
        core = self._call.core
        keys = core.adder.reserve(later + sum(not task.name for task in tasks))
        if label and "/" not in label and keys:
            label = f"{label}/{keys[0]}"
        self._keys = iter(keys)
        keys = [*keys, *reused]
        for task in (task for task in tasks if task.name):
            keys.append(core.queue.named_key(task))
            await call.checkpoint()
        if not keys:
            return
        subject = NoticeSubject(label or keys[0]).including(
            spans_of(core.me.node_id, keys)
        )
        shown = Label(label).name or Record(keys[0]).shown
        if not (tasks or later) and outcome_of(core, subject, hopeless):
            call.err(f"{shown} had already ended, so there is no new notification")
            return
        self._subject = subject
        core.adder.hold(subject.job)
        tasks[:] = [self.mark(task, label) for task in tasks]
        await self._store(subject, shown)

    def mark(self, task: NewTask, label: str) -> NewTask:
        """Return a task with its label, and with its key if one was reserved."""
        return task._replace(label=label, key="" if task.name else next(self._keys, ""))

    async def _store(self, subject: NoticeSubject, shown: str) -> None:
        call = self._call
        caller = self._call.caller
        found = await shell_variables(call)
        variables = {**found.travelling, **found.settings}
        umask = USUAL_UMASK if caller.umask is None else caller.umask
        line = ShellLine(self._command, call.cwd, umask, variables)
        notice = {
            "shown": shown,
            "subject": subject,
            "line": line,
            "stay": found.staying,
        }
        stream = call.role.streams.open(call.ghost, Service.NOTICE, ANSWER_S)
        with closing(stream):
            stream.end(json.dumps(notice).encode())
            try:
                self._name = (await stream.read_all()).decode()
            except OSError as error:
                problem = f"the command of --notify could not be stored: {error}"
                raise Refused(problem, nothing_added=True) from None

    async def report(self) -> None:
        """After a wait: if the whole job has ended, show how the command has fared."""
        call = self._call
        subject = self._subject
        if subject is None or outcome_of(call.core, subject, hopeless) is None:
            return
        call.on_interrupt("")
        answer = await call.role.streams.ask(
            call.ghost, Service.NOTIFIED, ANSWER_S, name=self._name
        )
        call.raw(os.fsencode(answer.get("output", "")), "R")
        if answer.get("problem"):
            call.err(answer["problem"])
