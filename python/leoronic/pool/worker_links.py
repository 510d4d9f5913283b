"""Attends to warm workers: talks to each, ends it, and settles the calls that it had.

warm.py decides which workers there are and what they run. The script keeps every call
until it has the result, so the calls of a lost worker simply run again.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import os
import pickle
import socket
import subprocess
import sys
import time
from typing import Callable

from ..calls import Future, TaskDied, show_output
from ..control import JOINED
from ..inputs.call_files import Manner
from ..messages import (
    LENGTH,
    LINK_LOST,
    ON_BORROWED,
    Batch,
    BlobAt,
    Broken,
    Hello,
    Plan,
    Report,
    Seen,
    Sight,
    Unfit,
    WantBlob,
    encode,
)
from ..pickling import logs
from .link import Ending, NodeLink, PortChannel, small_blobs
from .open_calls import OpenCalls
from .package import PACKAGE
from .queued import FINISHED
from .remedies import Remedies
from .task_folder import origin_of
from .worker_record import BlobCopy, WorkerRecord

LOOK_S = 0.2  # how often a worker without a connection is checked for being lost
STATUS_S = 0.02
GRACE_S = 5.0  # a worker that has not noticed its closed connection by then is deleted
FAILED_STARTS_MAX = 3
LOCAL_ENTRY_POINT = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from leoronic.on_node.warm_worker import serve_locally; "
    "sys.exit(serve_locally(int(sys.argv[2])))"
)


class Crew:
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
        self._on_results, self._on_leaving = on_results, on_leaving
        self._link, self._backlog = link, backlog
        self._copies: dict[tuple[str, str], BlobCopy] = {}  # by node and digest
        self._failed_starts = 0
        self._remedies = Remedies(link.options, link.status, backlog)

    # --- ending workers ---------------------------------------------------------------

    def retire(self, worker: WorkerRecord) -> None:
        """Tell an idle worker to end."""
        self._dismiss(worker, lambda: worker.send(Batch([], {})))

    def stop(self, worker: WorkerRecord, keeps_files: bool = False) -> None:
        """End a worker, even in the middle of a call."""
        worker.is_stopped, writer = True, worker.writer
        if writer is not None and (keeps_files or worker.held or worker.view is None):
            # It ends by itself, so its files still come home.
            self._dismiss(worker, writer.close)
        else:
            self._leave(worker)
            self._link.delete(worker.task)

    def _discard(self, worker: WorkerRecord) -> None:
        """End a worker without its files, and run its unfinished calls again."""
        self._backlog.requeue(worker.unfinished())
        worker.calls, worker.held = {}, []
        self.stop(worker)

    def time_out(self, worker: WorkerRecord) -> None:
        """End a worker whose call has run for too long."""
        calls, worker.calls = list(worker.calls.values()), {}
        limit, node = self._link.options.timeout_s, worker.hello.node
        text = f"{calls[0].name} failed on {node}: timeout after {limit:g} s"
        self._blame(worker, calls, TaskDied(text))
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
        status, deadline = self._link.status, time.monotonic() + GRACE_S
        while not ending.done():
            known = status.tasks.get(worker.task)
            if worker.is_stopped and time.monotonic() > deadline:
                self._link.delete(worker.task)  # Its call never releases the GIL.
                deadline = math.inf
            elif known is not None and known.is_lost:
                self._link.delete(worker.task)  # The queue would start it again.
                self._link.end(worker.task, Ending("gone", "its node was lost"))
            await asyncio.wait([ending], timeout=LOOK_S)
        self._settle(worker, await self._first_ending(worker, ending.result()))

    async def _first_ending(self, worker: WorkerRecord, ending: Ending) -> Ending:
        """Return "gone" if the run that had the calls was lost or void."""
        is_orderly = ending.state == "done" and not ending.output
        if is_orderly or ending.state not in ("done", "failed"):
            return ending
        status, deadline = self._link.status, time.monotonic() + GRACE_S
        while status.state(worker.task) not in FINISHED and time.monotonic() < deadline:
            await asyncio.sleep(STATUS_S)
        known = status.tasks.get(worker.task)
        if ending.is_void or (worker.writer and known is not None and known.is_lost):
            return Ending("gone", ending.description)
        return ending

    async def attend_locally(self, worker: WorkerRecord) -> None:
        """Start a worker as a child of this process, and serve it until it ends."""
        ours, theirs = socket.socketpair()
        with theirs:
            words = [LOCAL_ENTRY_POINT, os.path.dirname(PACKAGE), str(theirs.fileno())]
            command = [sys.executable, "-B", "-c", *words]
            process = subprocess.Popen(command, pass_fds=[theirs.fileno()])
        channel = PortChannel(*await asyncio.open_connection(sock=ours))
        try:
            small = small_blobs(self._link.setup_blobs)
            origin = origin_of(os.getcwd(), (), frozenset([Manner.IN_PLACE]))
            origin = origin._replace(is_observed=bool(self._link.options.name))
            channel.writer.write(
                encode(Plan(self._link.setup, origin, {}, small, {}, ""))
            )
            await self._converse(worker, channel, has_greeting=False)
        finally:
            channel.writer.close()
            if worker.calls or worker.is_stopped:
                process.kill()
            code = process.wait()
        self._settle(worker, Ending("failed", f"a local worker ended (exit {code})"))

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
        elif isinstance(message, Hello):
            self._on_hello(worker, channel, message)
        elif isinstance(message, (WantBlob, BlobAt)):
            await self._on_blob(worker, message)
        elif isinstance(message, (Unfit, Broken)):
            self._on_refusal(worker, message)

    def _on_hello(
        self, worker: WorkerRecord, channel: PortChannel, hello: Hello
    ) -> None:
        worker.hello, worker.writer = hello, channel.writer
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
        if worker.sight is Sight.FULL and calls[0].submitted_at > worker.added_at:
            return self._discard(worker)  # The package may have been installed since.
        worker.calls = {}
        if isinstance(message, Broken):
            self._backlog.break_down(message.traceback)
        else:
            self._backlog.requeue(calls)
            self._backlog.note_unfit(calls[0].needs, message, self._link.status)

    def _is_wrong(self, worker: WorkerRecord, seen: Seen, report: Report) -> bool:
        """Take note of what a worker has used; return whether that spoils its calls."""
        worker.sight = seen.sight
        worker.basis.extend(seen.looks)
        self._backlog.known_inputs.update(report.files_read)
        calls = [
            call for call in worker.calls.values() if call.id not in report.returned
        ]
        if worker.view is None:
            return False
        later = {c.files.view for c in calls if c.submitted_at > worker.added_at}
        return (
            not all(
                files.agrees_with(report.files_read)
                for files in {c.files for c in calls}
            )
            or not all(worker.basis.are_current(seen.looks, view) for view in later)
            or self._remedies.rejects(seen, calls)
        )

    def _on_report(self, worker: WorkerRecord, report: Report) -> None:
        backlog = self._backlog
        if report.seen is not None and self._is_wrong(worker, report.seen, report):
            return self._discard(worker)
        pairs = ((worker.calls[result.id], result) for result in report.results)
        if [pair for pair in pairs if self._remedies.repeats(*pair, worker.sight)]:
            return self._discard(worker)
        show_output(report.stdout, report.stderr)
        logs.show(report.logged)
        backlog.learn_setup(report)
        backlog.requeue([worker.calls.pop(name) for name in report.returned])
        calls = [worker.calls.pop(result.id) for result in report.results]
        if calls:
            worker.unanswered_s = 0.0
        ended = zip(calls, report.results)
        for name, group in itertools.groupby(ended, key=lambda pair: pair[0].name):
            backlog.learn(name, [result for _, result in group])
        if not worker.calls:
            worker.idle_at, worker.blobs = time.monotonic(), {}
        elif report.returned:  # The call that is still running is slower than expected.
            running = next(iter(worker.calls.values()))
            backlog.learn_at_least(running.name, time.monotonic() - worker.busy_at)
            if not running.is_open:
                self.stop(worker)
        if calls and report.has_written:
            worker.held_at = worker.held_at or time.monotonic()
            worker.held.append((report, calls))
        elif calls:
            self._deliver(worker, report, calls)

    def _deliver(
        self, worker: WorkerRecord, report: Report, calls: list[Future]
    ) -> None:
        good, again = [], []
        for call, result in zip(calls, report.results):
            if result.traceback and self._takes_retry(worker, call):
                again.append(call)
            else:
                self._backlog.finish(call, result)
                good += [] if result.traceback else [result]
        self._backlog.requeue(again)
        if good and self._link.options.name:
            seen = Seen(worker.hello.node, worker.sight, worker.basis.looks, {})
            saved = report._replace(results=good, files_read={}, seen=seen)
            self._on_results(calls[0].name, saved)

    def _settle(self, worker: WorkerRecord, ending: Ending) -> None:
        """Decide what becomes of the calls of a worker that has ended."""
        backlog, error = self._backlog, TaskDied(ending.description)
        self.workers.remove(worker)
        self._leave(worker)
        self._remedies.pass_on(ending.notes)
        why, missed = self._link.status.voids.pop(worker.task, ("", ""))
        backlog.missed += [missed] if missed else []
        for report, calls in worker.held:
            if ending.undelivered:
                backlog.fail(calls, OSError(ending.undelivered))
            elif ending.state in ("done", "failed"):
                self._deliver(worker, report, calls)
            elif why:
                backlog.requeue_lost(calls, why)
            else:
                backlog.requeue(calls)
        running = list(worker.calls.values())
        if worker.is_stopped:
            backlog.requeue(running)
        elif ending.state == "gone" or LINK_LOST in ending.output:
            backlog.requeue_lost(running, why)
        elif ending.state == "deleted":
            backlog.fail(running, error)
        else:
            self._blame(worker, running, error)
        is_blameless = (
            ending.state == "gone" and not why
        ) or ON_BORROWED in ending.output
        if worker.writer is None and not worker.is_stopped and not is_blameless:
            self._failed_starts += 1
            if self._failed_starts >= FAILED_STARTS_MAX or ending.state == "deleted":
                text = f"no worker has started: {ending.description}"
                backlog.fail(list(backlog.pending), TaskDied(text))

    def _blame(
        self, worker: WorkerRecord, calls: list[Future], error: TaskDied
    ) -> None:
        """Deal with calls of which one has ended its process, or has hung it."""
        if len(calls) == 1 and not self._takes_retry(worker, calls[0]):
            self._backlog.fail(calls, error)
            return
        for call in calls:
            call.runs_alone = True  # Running them singly shows which it was.
        self._backlog.requeue(calls)

    def _takes_retry(self, worker: WorkerRecord, call: Future) -> bool:
        """Count a failure of a call, and return whether it is to run again."""
        call.failures += 1
        if worker.view is not None:  # As with a task, another node is to try it.
            nodes = [*call.avoids, worker.hello.node]
            call.avoids = () if self._link.status.is_everywhere(nodes) else tuple(nodes)
        return call.failures <= self._link.options.retries
