"""A pool's connections to its node: adding tasks, and hearing how they end.

A link lasts until the pool goes idle or the node is lost. Its *transient* tasks, which
are all but those of a named pool, are deleted by the node when the link closes.
"""

from __future__ import annotations

import asyncio
import os
import socket
import tempfile
import time
import weakref
from typing import AsyncIterator, Callable, Coroutine, Mapping, NamedTuple, Sequence

from ..calls import Captured
from ..inputs.call_files import Workaround
from ..messages import LARGE_BYTES, PROGRAM, Plan, Request, Setup
from ..pickling.uses import Blob
from ..shared import control
from ..shared.control import Part
from ..shared.handover import FILES, LoadedPrograms
from ..shared.task_options import PROGRAMS_VARIABLE
from . import task_folder
from .pool_options import PER_CALL, PoolOptions
from .status import PoolStatus, TaskStatus
from .task_folder import TaskRequest

LINE_BYTES_MAX = 1 << 28  # the first status lists every task of a named pool
FINISHED = ("done", "failed", "deleted")
STATUS_S, STATUS_WAIT_S = 0.02, 5.0  # The status of a task may follow its end.

# A fork must not keep these open, or the other end would not notice that they close.
sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


def _close_sockets() -> None:
    for each in list(sockets):
        each.close()


os.register_at_fork(after_in_child=_close_sockets)


def small_blobs(blobs: Mapping[str, Blob]) -> dict[str, bytes]:
    """Return the blobs that travel inside messages."""
    return {d: blob.data for d, blob in blobs.items() if len(blob.data) < LARGE_BYTES}


class Ending(NamedTuple):
    """How a task ended."""

    state: str  # done, failed or deleted; "gone" if it has been cleaned away
    description: str
    output: bytes = b""
    notes: Sequence[str] = ()  # about the files that it wrote
    undelivered: str = ""  # why those files did not arrive
    is_void: bool = False  # nothing that it has printed counts


class PortChannel:
    """One connection to the control port."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.reader = reader
        self.writer = writer

    async def parts(self) -> AsyncIterator[Part]:
        """Yield the parts of the answer, up to its exit code."""
        part = await self.read_part()
        while part.kind != b"X":
            yield part
            part = await self.read_part()
        yield part

    async def read_part(self) -> Part:
        """Read one part of the answer."""
        try:
            line = await self.reader.readuntil(b"\n")
            kind, data = line[:1], line[2:-1]
            if kind in (b"O", b"R"):
                data = await self.reader.readexactly(int(data))
        except asyncio.IncompleteReadError:
            raise ConnectionError(control.BROKE_OFF) from None
        return Part(kind, data)

    async def read_line(self) -> bytes:
        """Read a line of output from an answer that should not end."""
        parts = [await self.read_part()]
        while parts[-1].kind not in (b"L", b"X"):
            parts.append(await self.read_part())
        if parts[-1].kind == b"X":
            control.output_of(parts)
            raise ConnectionError(control.BROKE_OFF)
        return parts[-1].data


class NodeLink:
    """Belongs to the pool's thread, and to one event loop."""

    def __init__(
        self, options: PoolOptions, setup: Setup, initializer: Captured | None
    ) -> None:
        self.options = options
        self.setup = setup
        self.setup_blobs = initializer.blobs if initializer else {}
        self.transient_name = "pool-" + os.urandom(4).hex()
        self.status = PoolStatus(options)
        self.changed = asyncio.Event()  # something may need a decision
        self.on_new_task: Callable[[TaskStatus], None] = lambda task: None
        self.error: BaseException | None = None  # what has ended the link
        self._activities: set[asyncio.Future[None]] = set()
        self._endings: dict[str, asyncio.Future[Ending]] = {}
        self._adding = asyncio.Lock()  # keeps tasks in the order of their calls
        self.claiming = asyncio.Lock()  # for delivering empty directories
        self.loaded = LoadedPrograms()
        self.deletions = 0  # in progress

    async def open(self) -> None:
        """Connect, and wait for the first status."""
        names = filter(None, [self.transient_name, self.options.name])
        results = await self.connect("results", self.transient_name)
        self.spawn(self._read_results(results))
        status = await self.connect("pool_status", *names)
        is_known = asyncio.Event()
        self.spawn(self._read_status(status, is_known))
        await is_known.wait()

    async def close(self) -> None:
        """Stop everything that runs on this link."""
        activities = list(self._activities)
        for activity in activities:
            activity.cancel()
        await asyncio.gather(*activities, return_exceptions=True)
        await asyncio.sleep(0)  # The sockets are closed in the loop's next turn.

    def spawn(self, coroutine: Coroutine[object, object, None]) -> None:
        """Run a coroutine in the background. If it fails, the link ends."""
        activity = asyncio.ensure_future(coroutine)
        self._activities.add(activity)
        activity.add_done_callback(self._on_done)

    def _on_done(self, activity: asyncio.Future[None]) -> None:
        self._activities.discard(activity)
        if not activity.cancelled():
            self.error = activity.exception() if self.error is None else self.error
            activity.exception()  # or asyncio would log it
        self.changed.set()

    # --- requests ---------------------------------------------------------------------

    async def connect(self, *words: str, cwd: str = "/") -> PortChannel:
        """Send a request."""
        sock = control.connect(*words, shell=self.transient_name, cwd=cwd)
        sockets.add(sock)
        streams = await asyncio.open_connection(sock=sock, limit=LINE_BYTES_MAX)
        return PortChannel(*streams)

    async def ask(self, *words: str, cwd: str = "/") -> str:
        """Like control.ask."""
        channel = await self.connect(*words, cwd=cwd)
        try:
            return control.output_of([part async for part in channel.parts()])
        finally:
            channel.writer.close()

    def delete(self, task: str, forgets: bool = False) -> None:
        """Delete a task in the background, once it has been added.

        `forgets`: clean it away too, so that its job does not appear to have failed.
        """
        self.deletions += 1
        self.spawn(self._delete(task, forgets))

    async def _delete(self, task: str, forgets: bool) -> None:
        try:
            async with self._adding:
                await self.ask("del_task", task)
            if forgets:
                await self.ask("clean", task)
        except ValueError:
            pass  # It has finished, or was never added.
        finally:
            self.deletions -= 1

    def drop(self, task: str) -> None:
        """Like `delete`, for a worker; the node forgets it once it has stopped."""
        self.deletions += 1
        self.spawn(self._drop(task))

    async def _drop(self, task: str) -> None:
        try:
            async with self._adding:
                await self.ask("pool_drop", task)
        except ValueError:  # The node may be older than that verb.
            self.delete(task)
        finally:
            self.deletions -= 1

    async def flush(self) -> None:
        """Wait for the additions and deletions that have been asked for."""
        async with self._adding:
            pass

    def ending_of(self, task: str) -> asyncio.Future[Ending]:
        """Return the future end of a task. Call this before adding or following it."""
        if task not in self._endings:
            self._endings[task] = asyncio.get_running_loop().create_future()
        return self._endings[task]

    def end(self, task: str, ending: Ending) -> None:
        """Tell whoever waits for a task how it ended."""
        waiting = self._endings.pop(task, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(ending)
        self.changed.set()

    async def await_status(self, task: str) -> None:
        """Wait until the status shows that a task has finished, and how."""
        deadline = time.monotonic() + STATUS_WAIT_S
        while self.status.state(task) not in FINISHED and time.monotonic() < deadline:
            await asyncio.sleep(STATUS_S)

    async def follow(self, tasks: Sequence[str]) -> None:
        """Have the node report the ends of tasks that were added elsewhere."""
        for task in (await self.ask("pool_follow", *tasks)).split():
            self.end(task, Ending("gone", f"{task} is no longer in the queue"))

    async def _read_status(self, channel: PortChannel, is_known: asyncio.Event) -> None:
        try:
            while True:
                for task in self.status.update(await channel.read_line()):
                    self.on_new_task(task)
                is_known.set()
                self.changed.set()
        finally:
            is_known.set()
            channel.writer.close()

    async def _read_results(self, channel: PortChannel) -> None:
        parts: list[Part] = []
        try:
            async for part in channel.parts():
                if part.kind != b"K":
                    parts.append(part)
                    continue
                task, state, description = os.fsdecode(part.data).split(" ", 2)
                output = b"".join(one.output for one in parts)
                notes = [one.message for one in parts if one.kind == b"E"]
                undelivered = "".join(one.message for one in parts if one.kind == b"U")
                is_void = any(one.kind == b"V" for one in parts)
                parts = []
                if state != "lost":  # Otherwise its output is gone, and it runs again.
                    self.end(
                        task,
                        Ending(state, description, output, notes, undelivered, is_void),
                    )
            raise ConnectionError(control.BROKE_OFF)  # A ghost has lost its comrade.
        finally:
            channel.writer.close()

    # --- adding tasks -----------------------------------------------------------------

    def plan(
        self,
        task_request: TaskRequest,
        blobs: Mapping[str, Blob],
        calls: dict[str, list[Request]],
        script_node: str = "",
    ) -> Plan:
        """Return the plan of some tasks."""
        view = task_request.files.view
        origin = task_folder.origin_of(
            view.home, task_request.files.outside, task_request.manners, self.options
        )
        sent = {place: file.version for place, file in view.files.items()}
        return Plan(self.setup, origin, sent, small_blobs(blobs), calls, script_node)

    def _run_options(self, task_request: TaskRequest) -> list[str]:
        options = self.options
        words = options.words(without=PER_CALL if task_request.is_for_workers else ())
        if "/" not in options.interpreter:
            words += ["--if", f"worker:has_command {options.interpreter or 'python3'}"]
        for node in task_request.excluded:
            words += ["--if", f"worker:is_not {node}"]
        if Workaround.AT_HOME in task_request.manners and self.status.home:
            words += ["--if", f"worker:is {self.status.home}"]
        uses_nodes = Workaround.NODES_PROGRAMS in task_request.manners
        if (
            uses_nodes or options.asks_for_nodes_programs
        ) and not options.fixes_programs:
            return [*words, "--programs", "node"]
        usual = os.environ.get(PROGRAMS_VARIABLE)
        if usual and options.given.keys().isdisjoint(["programs", "no-send"]):
            words += ["--programs", usual]
        return words

    async def add(
        self,
        job: str,
        function: str,
        values: Sequence[str],
        options: Sequence[str],
        program: Mapping[str, bytes],
        task_request: TaskRequest | None,
    ) -> None:
        """Add one task for each value, which is ID or ID:CALLS.

        Raises ValueError if the node refuses, OSError if a file cannot be read.
        """
        async with self._adding:
            with tempfile.TemporaryDirectory(prefix="leoronic-") as folder:
                task_folder.write_program(os.path.join(folder, FILES), program)
                words, cwd = self._stage(folder, task_request)
                words += ["--name", job, *options, "--no-send"]
                words += ["sh", PROGRAM + "/start", function, "{}", "--", *values]
                await self.ask("pool_add", *words, cwd=cwd)

    def _stage(
        self, folder: str, task_request: TaskRequest | None
    ) -> tuple[list[str], str]:
        """Write the calls' files. Return options, and the directory to add from."""
        copies = os.path.join(folder, FILES)
        root = control.view_root()
        if task_request is None:
            return ["--home", "/", "--send", PROGRAM], copies
        view = task_request.files.view
        words = self._run_options(task_request)
        paths = view.write(copies)
        view.check_unchanged()
        if "no-send" in self.options.given:
            words += (word for path in paths for word in ("--send", path))
            return [*words, "--home", root + view.home], copies
        task_folder.write_description(folder, task_request, self.options, self.loaded)
        self.loaded = LoadedPrograms()  # The node remembers it.
        return [*words, "--send", PROGRAM, "--staged", root + folder], view.home
