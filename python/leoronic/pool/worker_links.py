"""Attends to warm workers: talks to each, ends it, and settles the calls that it had.

warm.py decides which workers there are and what they run. The script keeps every call
until it has the result, so the calls of a lost worker simply run again.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import os
import pickle
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from typing import Callable, Sequence

from ..calls import Future, TaskDied, show_output
from ..inputs.call_files import Workaround
from ..messages import (
    LENGTH,
    LINK_LOST,
    ON_BORROWED,
    SOCKET,
    Batch,
    BlobAt,
    Broken,
    Hello,
    Outdated,
    Plan,
    Ready,
    Report,
    Seen,
    Sight,
    Unfit,
    WantBlob,
    encode,
)
from ..pickling import logs
from ..shared.control import JOINED
from ..shared.handover import LoadedPrograms
from .link import STATUS_S, Ending, NodeLink, PortChannel, small_blobs, sockets
from .open_calls import OpenCalls
from .package import PACKAGE
from .remedies import Remedies
from .task_folder import origin_of
from .worker_record import BlobCopy, WorkerRecord

LOOK_S = 0.2  # how often a worker without a connection is checked for being lost
GRACE_S = 5.0  # a worker that has not noticed its closed connection by then is deleted
FAILED_STARTS_MAX = 3
USES_SERVER = "it uses your server at "  # as in the node's node/runs/questions.py
LOCAL_ENTRY_POINT = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from leoronic.on_node.warm_worker import serve_locally; "
    "sys.exit(serve_locally(int(sys.argv[2])))"
)


class WorkerLinks:
    """The workers of one link.

    `on_results` is told of a named pool's results once they are final. `on_leaving` is
    told of a worker that is about to end, or has ended by surprise.
    """

    def __init__(
        self,
        link: NodeLink,
        backlog: OpenCalls,
        on_results: Callable[[str, Report], None],
        on_leaving: Callable[[WorkerRecord], None],
    ) -> None:
        self.workers: list[WorkerRecord] = []
        self._on_results = on_results
        self._on_leaving = on_leaving
        self._link = link
        self._backlog = backlog
        self._copies: dict[tuple[str, str], BlobCopy] = {}  # by node and digest
        self._failed_starts = 0
        self._remedies = Remedies(link.options, link.status, backlog)

    # --- ending workers ---------------------------------------------------------------

    def retire(self, worker: WorkerRecord) -> None:
        """Tell an idle worker to end."""
        self._dismiss(worker, lambda: worker.send(Batch([], {})))

    def stop(self, worker: WorkerRecord, keeps_files: bool = False) -> None:
        """End a worker, even in the middle of a call."""
        worker.is_stopped = True
        writer = worker.writer
        if writer is not None and (keeps_files or worker.held or worker.view is None):
            # It ends by itself, so its files still come home.
            self._dismiss(worker, writer.close)
        else:
            self._leave(worker)
            (self._link.delete if worker.calls else self._link.drop)(worker.task)

    def _discard(self, worker: WorkerRecord, why: str) -> None:
        """End a worker without its files, and run its unfinished calls again."""
        self._remedies.repeat(worker.unfinished(), why, bool(worker.basis.effects))
        worker.calls = {}
        worker.held = []
        worker.rehearsed = []
        self.stop(worker)

    def time_out(self, worker: WorkerRecord) -> None:
        """End a worker whose call has run for too long."""
        calls = list(worker.calls.values())
        worker.calls = {}
        limit = self._link.options.timeout_s
        node = worker.hello.node
        text = f"{calls[0].name} failed on {node}: timeout after {limit:g} s"
        worker.interrupted = self._blame(worker, calls, TaskDied(text))
        self.stop(worker, keeps_files=True)

    def _leave(self, worker: WorkerRecord) -> None:
        worker.is_leaving = True
        self._on_leaving(worker)

    def _dismiss(self, worker: WorkerRecord, end: Callable[[], None]) -> None:
        async def after_deletions() -> None:
            await self._link.flush()  # Tasks that stand by must not see it end.
            end()

        self._leave(worker)
        self._link.spawn(after_deletions())

    # --- one worker's life ------------------------------------------------------------

    async def attend(
        self, worker: WorkerRecord, channel: PortChannel, ending: asyncio.Future[Ending]
    ) -> None:
        """Serve a worker that is a task, from before its start until after its end."""

        def stop_waiting(_: object) -> None:
            if worker.writer is None:  # Otherwise messages may still arrive.
                channel.writer.close()

        ending.add_done_callback(stop_waiting)
        try:
            await self._converse(worker, channel, has_greeting=True)
        finally:
            channel.writer.close()
        status = self._link.status
        deadline = time.monotonic() + GRACE_S
        while not ending.done() or worker.is_collected:
            known = status.tasks.get(worker.task)
            if worker.is_stopped and time.monotonic() > deadline:
                self._link.delete(worker.task)  # Its call never releases the GIL.
                deadline = math.inf
            elif known is not None and known.is_lost:
                self._link.drop(worker.task)  # The queue would start it again.
                self._link.end(worker.task, Ending("gone", "its node was lost"))
            await (
                asyncio.sleep(STATUS_S)
                if ending.done()
                else asyncio.wait([ending], timeout=LOOK_S)
            )
        self._settle(worker, await self._first_ending(worker, ending.result()))

    async def _first_ending(self, worker: WorkerRecord, ending: Ending) -> Ending:
        """Return "gone" if the run that had the calls was lost or void."""
        is_orderly = ending.state == "done" and not ending.output
        if is_orderly or ending.state not in ("done", "failed"):
            return ending
        await self._link.await_status(worker.task)
        known = self._link.status.tasks.get(worker.task)
        if ending.is_void or (worker.writer and known is not None and known.is_lost):
            return Ending("gone", ending.description)
        return ending

    async def attend_locally(self, worker: WorkerRecord) -> None:
        """Start a worker as a child of this process, and serve it until it ends."""
        ours, theirs = socket.socketpair()
        sockets.add(ours)
        options, setup, process = self._link.options, self._link.setup, None
        with theirs:
            if worker.template is None:
                words = [
                    LOCAL_ENTRY_POINT,
                    os.path.dirname(PACKAGE),
                    str(theirs.fileno()),
                ]
                command = [sys.executable, "-B", "-c", *words]
                process = subprocess.Popen(command, pass_fds=[theirs.fileno()])
                pid = process.pid
            else:
                pid = worker.template.fork(theirs)
                options, setup = (
                    options._replace(name=""),
                    setup._replace(settings=[], loggers=[]),
                )
        channel = PortChannel(*await asyncio.open_connection(sock=ours))
        try:
            small = small_blobs(self._link.setup_blobs)
            origin = origin_of(worker.directory, (), frozenset(), options)
            node = self._link.status.home or socket.gethostname()
            channel.writer.write(encode(Plan(setup, origin, {}, small, {}, node)))
            await self._converse(worker, channel, has_greeting=False)
        finally:
            channel.writer.close()
            if worker.calls or worker.is_stopped:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            code = f" (exit {process.wait()})" if process else ""
        self._settle(worker, Ending("failed", f"a child of the script ended{code}"))

    async def _converse(
        self, worker: WorkerRecord, channel: PortChannel, has_greeting: bool
    ) -> None:
        """Handle a worker's messages until its connection ends."""
        reader = channel.reader
        try:
            if has_greeting:
                await reader.readuntil(JOINED)
            else:
                self._on_hello(worker, channel, Hello("local", ""))
            while True:
                (size,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
                message = pickle.loads(await reader.readexactly(size))
                await self._on_message(worker, channel, message)
                self._link.changed.set()
        except (asyncio.IncompleteReadError, ConnectionError):
            self._leave(worker)
            for key, copy in list(self._copies.items()):
                if copy.worker is worker:
                    del self._copies[key]
                    if not copy.path.done():
                        copy.path.set_result("")
            self._link.changed.set()

    async def _on_message(
        self, worker: WorkerRecord, channel: PortChannel, message: object
    ) -> None:
        if worker.is_stopped and worker.writer is not None and not worker.calls:
            return  # It has timed out or is discarded, and its calls are settled.
        if isinstance(message, Report):
            self._on_report(worker, message)
            if not (worker.calls or worker.held):
                worker.basis.effects.clear()
        elif isinstance(message, Ready):
            worker.rehearsed, worker.idle_at = [], time.monotonic()
            self._learn_setup(worker, message.setup_seconds)
            if worker.hello.node == self._link.status.home:
                self._link.loaded = LoadedPrograms("", message.session, message.modules)
        elif isinstance(message, Outdated):
            worker.basis.effects.clear()  # These calls have not begun.
            self._discard(worker, "a worker's copy of the files was out of date")
        elif isinstance(message, Hello):
            self._on_hello(worker, channel, message)
        elif isinstance(message, (WantBlob, BlobAt)):
            await self._on_blob(worker, message)
        elif isinstance(message, (Unfit, Broken)):
            self._on_refusal(worker, message)

    def _on_hello(
        self, worker: WorkerRecord, channel: PortChannel, hello: Hello
    ) -> None:
        worker.hello = hello._replace(node=self._link.status.name_of(hello.node))
        if worker.hello.node == self._link.status.home:
            worker.manners |= {Workaround.AT_HOME}
        worker.writer = channel.writer
        worker.connected_at = worker.idle_at = time.monotonic()
        self._failed_starts = 0
        self._link.changed.set()

    async def _on_blob(self, worker: WorkerRecord, message: WantBlob | BlobAt) -> None:
        """Send a large blob to each node once; its other workers read that copy."""
        key = worker.hello.node, message.digest
        copy = self._copies.get(key)
        if isinstance(message, BlobAt):
            if copy is not None and copy.worker is worker and not copy.path.done():
                copy.path.set_result(message.path)
            return
        if copy is not None and copy.worker is not worker and message.may_share:
            path = await asyncio.shield(copy.path)
            if path:
                worker.send(BlobAt(message.digest, path))
                return
        if copy is None or copy.path.done():
            self._copies[key] = BlobCopy(
                worker, asyncio.get_running_loop().create_future()
            )
        worker.send(worker.blobs[message.digest].data)

    def _on_refusal(self, worker: WorkerRecord, message: Unfit | Broken) -> None:
        calls = list(worker.calls.values())
        first = (calls or worker.rehearsed)[0]
        if worker.seen.sight is Sight.FULL and first.submitted_at > worker.added_at:
            worker.basis.effects.clear()  # These calls have not begun.
            return self._discard(worker, "a package may have been installed since")
        worker.calls = {}
        worker.rehearsed = []
        if isinstance(message, Broken):
            self._backlog.break_down(message.traceback)
        else:
            self._backlog.requeue(calls)
            self._remedies.on_unfit(first, message)

    def _objection(self, worker: WorkerRecord, report: Report) -> str:
        """Take note of what a worker has used; return why that spoils its calls."""
        copies = []
        if report.seen is not None:
            worker.note_seen(report.seen)
            copies = worker.basis.extend(report.seen.looks)
        calls = [c for c in worker.calls.values() if c.id not in report.returned]
        if not self._link.options.name:  # No stored result rests on them.
            worker.basis.looks.clear()
        if worker.seen.sight is not Sight.IN_PLACE:
            for view in {c.files.view for c in calls if worker.may_be_outdated_for(c)}:
                look = worker.basis.first_outdated(copies, view)
                if look is not None:
                    return f"a worker's copy of {look.path} was out of date"
        if report.seen is not None:
            looks = list(map(worker.basis.dated, report.seen.looks))
            report = report._replace(seen=report.seen._replace(looks=looks))
        rulings = self._remedies
        failures = ((worker.calls[result.id], result) for result in report.results)
        why = rulings.rejects(report, calls or worker.rehearsed)
        whys = (rulings.repeats_failure(*pair, worker.seen) for pair in failures)
        return why or max(whys, default="")

    def _on_report(self, worker: WorkerRecord, report: Report) -> None:
        backlog = self._backlog
        pace = self._link.status.pace(worker.hello.node)
        objection = self._objection(worker, report)
        backlog.requeue([worker.calls.pop(name) for name in report.returned])
        if objection:
            return self._discard(worker, objection)
        show_output(report.stdout, report.stderr)
        logs.show(report.logged)
        self._learn_setup(worker, report.setup_seconds)
        calls = [worker.calls.pop(result.id) for result in report.results]
        if calls:
            worker.unanswered_s = 0.0
            worker.worked_s += sum(result.seconds for result in report.results)
        ended = zip(calls, report.results)
        for name, group in itertools.groupby(ended, key=lambda pair: pair[0].name):
            backlog.learn(name, [result for _, result in group], pace)
        if not (worker.calls or worker.rehearsed):
            worker.idle_at = time.monotonic()
            worker.blobs = {}
        elif report.returned:  # The call that is still running is slower than expected.
            running = next(iter(worker.calls.values()))
            seconds = (time.monotonic() - worker.busy_at) / pace
            backlog.learn_at_least(running.name, seconds)
            if not running.is_open:
                self.stop(worker)
        if calls and report.has_written:
            worker.held_at = worker.held_at if worker.held else time.monotonic()
            worker.held.append((report, calls))
            for other in self.workers:
                other.has_writing_peers |= other is not worker
        elif calls:
            self._deliver(worker, report, calls)

    def _learn_setup(self, worker: WorkerRecord, seconds: float) -> None:
        """A cold machine's first start says little about the next."""
        if self._link.status.home in ("", worker.hello.node):
            self._backlog.learn_setup(seconds)

    # --- results ----------------------------------------------------------------------

    def collect(self, worker: WorkerRecord) -> None:
        """Bring an idle worker's files home, and then the results that it holds."""
        worker.is_collected = True
        self._link.spawn(self._collect(worker))

    async def _collect(self, worker: WorkerRecord) -> None:
        claimed, worker.basis.claimed = worker.basis.claimed, []
        assert worker.view is not None
        paths = [os.path.join(worker.view.home, path) for path in claimed]
        try:
            # Whoever has made an empty directory may count on being the only one.
            async with self._link.claiming if claimed else asyncio.Lock():
                if any(map(os.path.lexists, paths)) and not worker.basis.effects:
                    return self._discard(worker, "another call has made its directory")
                words = "pool_collect", worker.task, worker.hello.run
                self._on_collected(worker, **json.loads(await self._link.ask(*words)))
        except ValueError:
            self.retire(worker)
        finally:
            worker.is_collected = False

    def _on_collected(
        self,
        worker: WorkerRecord,
        paths: Sequence[str] = (),
        notes: Sequence[str] = (),
        problem: str = "",
    ) -> None:
        assert worker.view is not None
        if problem:
            self._backlog.fail(worker.unfinished(), OSError(problem))
            return self._discard(worker, problem)
        # This comes first, since the script may act on a result at once.
        worker.basis.note_delivery(paths, worker.view.home)
        self._release(worker, notes)

    def _release(self, worker: WorkerRecord, notes: Sequence[str]) -> None:
        """Answer the calls whose files have been delivered."""
        held, worker.held = worker.held, []
        worker.basis.effects.clear()
        for note in notes:
            self._backlog.tell(note)
        for report, calls in held:
            self._deliver(worker, report, calls)

    def _deliver(
        self, worker: WorkerRecord, report: Report, calls: list[Future]
    ) -> None:
        good = []
        again = []
        for call, result in zip(calls, report.results):
            if result.traceback and self._takes_retry(worker, call):
                again.append(call)
            else:
                self._backlog.finish(call, result)
                good += [] if result.traceback else [result]
        self._backlog.repeat(again)
        if good and self._link.options.name and worker.template is None:
            seen = Seen(worker.hello.node, worker.seen.sight, worker.basis.looks)
            saved = report._replace(results=good, seen=seen)
            self._on_results(calls[0].name, saved)

    def _settle(self, worker: WorkerRecord, ending: Ending) -> None:
        """Decide what becomes of the calls of a worker that has ended."""
        backlog = self._backlog
        error = TaskDied(ending.description)
        self.workers.remove(worker)
        self._leave(worker)
        why = self._remedies.on_void(
            worker.task, worker.unfinished() or worker.rehearsed
        )
        if why:
            has_effects = self._had_effects(worker, why)
            self._remedies.repeat(worker.unfinished(), why, has_effects)
            worker.calls, worker.held = {}, []
        self._settle_held(worker, ending)
        running = list(worker.calls.values())
        for call in list(backlog.pending) if worker.rehearsed else ():
            if (
                call.id == worker.rehearsed[0].id
            ):  # It may be what has ended the worker.
                backlog.pending.remove(call)
                running.append(call)
        if worker.is_stopped:
            backlog.repeat([*worker.interrupted, *running])
        elif ending.state == "gone" or LINK_LOST in ending.output:
            backlog.requeue_lost(running, why)
        elif ending.state == "deleted":
            backlog.fail(running, error)
        else:
            backlog.repeat(self._blame(worker, running, error))
        is_blameless = (
            ending.state == "gone" and not why
        ) or ON_BORROWED in ending.output
        if worker.writer is None and not worker.is_stopped and not is_blameless:
            self._failed_starts += 1
            if self._failed_starts >= FAILED_STARTS_MAX or ending.state == "deleted":
                text = f"no worker has started: {ending.description}"
                backlog.fail(list(backlog.pending), TaskDied(text))

    def _had_effects(self, worker: WorkerRecord, why: str) -> bool:
        """Return whether the calls of a void run may have sent or changed something."""
        effects = worker.basis.effects
        if worker.task in self._link.status.connected:
            # What a running call has done last is known only to the node.
            return bool(effects or worker.calls)
        # A node that has held a connection would have seen any earlier one.
        return bool(effects - {SOCKET} if why.startswith(USES_SERVER) else effects)

    def _settle_held(self, worker: WorkerRecord, ending: Ending) -> None:
        held = [call for _, calls in worker.held for call in calls]
        if ending.undelivered:
            self._backlog.fail(held, OSError(ending.undelivered))
        elif ending.state == "failed" and ending.notes:  # Not all changes count.
            text = "; ".join([ending.description, *ending.notes])
            self._backlog.fail(held, TaskDied(text))
        elif ending.state in ("done", "failed"):
            self._release(worker, ending.notes)
        else:
            self._backlog.repeat(held)

    def _blame(
        self, worker: WorkerRecord, calls: list[Future], error: TaskDied
    ) -> list[Future]:
        """One of some calls has ended or hung its process. Return those to repeat."""
        if len(calls) == 1 and not self._takes_retry(worker, calls[0]):
            self._backlog.fail(calls, error)
            return []
        for call in calls:
            call.runs_alone = True  # Running them singly shows which it was.
        return calls

    def _takes_retry(self, worker: WorkerRecord, call: Future) -> bool:
        """Count a failure of a call, and return whether it is to run again."""
        call.failures += 1
        if worker.view is not None:  # As with a task, another node is to try it.
            nodes = [*call.avoids, worker.hello.node]
            call.avoids = () if self._link.status.is_everywhere(nodes) else tuple(nodes)
        return call.failures <= self._link.options.retries
