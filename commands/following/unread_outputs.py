"""Keeping the outputs of a command's tasks within reach until it has printed them.

While a `UnreadOutputs` lasts, this comrade keeps what its tasks have printed. Small
outputs come to every comrade by themselves. A large one is only on the node that ran
its task, which may leave or run out of space, so it is copied here as soon as that task
has finished, if there is room. That of a run at home on a ghost stays there (D26).
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from itertools import chain, islice, repeat
from typing import Iterable, Sequence

from cluster.awaited_outputs import OutputReader
from commands.following.printing import Streams, newest
from commands.following.task_list import TaskList
from commands.port.call import Call
from node.contents.eviction import FREE_BYTES
from node.disk import free_bytes
from node.futures import spawn
from node.links.services import Service
from records.compat import NamedTuple
from records.record import SMALL_BYTES, Content, Record, State

DELAY_S = 0.05  # an output that is printed within this time needs no copy
ANSWER_S = 1.0  # for another comrade to answer from its memory
LAG_S = 5.0  # for a change to arrive that another comrade has (D3)
BATCH_TASKS = 500  # unpacked between two checkpoints
AHEAD_TASKS, AHEAD_BYTES = 200, 1 << 20  # of small outputs that are read at once
ASKED_MAX = 5000  # keys in one request, which must fit a frame


class _Due(NamedTuple):
    """A large output that is to be copied to this node before it is printed."""

    key: str
    content: Content
    worker: str


class UnreadOutputs:
    """A context in which a command prints these streams of some tasks, in order."""

    def __init__(self, call: Call, streams: Streams) -> None:
        self._call = call
        self._reader = OutputReader([which for which, _ in streams], self._on_finished)
        self._due: deque[_Due] = deque()
        self._is_copying = self._is_evicting = self._has_printed = False
        self._copied: dict[str, int] = {}  # bytes by task, until they are printed
        self._copied_bytes = 0
        self._asked: set[str] = set()  # digests, by the latest `read_ahead`
        self._has_streams = bool(streams)

    async def expect(self, records: TaskList) -> None:
        """Keep the outputs of these tasks."""
        if not (self._has_streams and records):
            return
        self._reader.last = records.keys[-1]
        self._reader.unread.update(zip(records.keys, repeat(None)))
        for number, record in enumerate(records, 1):
            self._reader.note(newest(self._call.core, record))
            if number % BATCH_TASKS == 0:
                await self._call.checkpoint()

    async def read_ahead(self, key: str) -> None:
        """Before a task is printed: read its small outputs along with the next ones."""
        call = self._call
        own = self._reader.outputs.get(key, ())
        if all(c.digest in self._asked for c in own if c.size <= SMALL_BYTES):
            return
        later = islice(self._reader.outputs.values(), AHEAD_TASKS)
        digests = []
        room = AHEAD_BYTES
        for size, digest in chain(own, *later):
            if size <= min(SMALL_BYTES, room):
                digests.append(digest)
                room -= size
        self._asked = set(digests)
        call.outputs_at_hand = await call.role.store.outputs(digests)

    def of_success(self, key: str) -> bytes:
        """Return what `read_ahead` has of a successful task's only stream, or b''."""
        records = self._call.core.queue.records
        outputs = self._reader.outputs.get(key)
        if not (outputs and key in records and records.head(key)[2] is State.DONE):
            return b""
        ((_, digest),) = outputs
        return self._call.outputs_at_hand.get(digest, b"")

    def __enter__(self) -> UnreadOutputs:
        self._call.core.readers.active.add(self._reader)
        return self

    def __exit__(self, *problem: object) -> None:
        self._call.core.readers.active.remove(self._reader)
        self._reader.unread.clear()
        self._reader.outputs.clear()

    def on_printed(self, key: str) -> None:
        """Let a task's outputs go."""
        self._reader.unread.pop(key, None)
        outputs = self._reader.outputs.pop(key, ())
        self._copied_bytes -= self._copied.pop(key, 0)
        digests = {content.digest for content in outputs}
        store = self._call.role.store
        if store.contents.use.on_printed(digests):
            self._has_printed = True
            if not self._is_evicting:
                spawn(self._evict_printed())
        if digests and key not in self._call.core.queue.records:
            store.release(digests)  # The sweep after its removal has spared them.

    async def _evict_printed(self) -> None:
        role = self._call.role
        self._is_evicting = True
        try:
            while self._has_printed:
                self._has_printed = False
                with suppress(OSError, RuntimeError):  # The disk's watch reports those.
                    await role.loop.in_thread(
                        role.store.contents.eviction.evict_printed
                    )
        finally:
            self._is_evicting = False

    def _on_finished(self, record: Record, outputs: Sequence[Content]) -> None:
        for content in outputs:
            if content.size > SMALL_BYTES:
                run = record.runs[record.telling_run() or ""]
                if not self._call.is_passed_through(record, run):
                    self._due.append(_Due(record.key, content, run.worker))
        if self._due and not self._is_copying:
            spawn(self._copy_all())

    async def _copy_all(self) -> None:
        self._is_copying = True
        try:
            await self._call.sleep(DELAY_S)
            while self._due:
                with suppress(OSError):  # It is asked for again when its turn comes.
                    await self._copy(self._due.popleft())
        finally:
            self._is_copying = False

    async def _copy(self, due: _Due) -> None:
        """Copy one output, unless the copies would take half of the free space."""
        role = self._call.role
        size, digest = due.content
        contents = role.store.contents
        if due.key not in self._reader.unread or digest in contents.held:
            return
        needed = 2 * size + self._copied_bytes + FREE_BYTES
        if await role.store.disk.submit(free_bytes, contents.folder) < needed:
            return
        await role.files.find(digest, size, due.worker)
        if due.key in self._reader.unread:
            self._copied[due.key] = self._copied.get(due.key, 0) + size
            self._copied_bytes += size


async def _ask_comrades(call: Call, service: Service, **args: object) -> set[str]:
    """Return the tasks that any other comrade names in its answer."""
    members = call.core.members
    keys: set[str] = set()
    for node in sorted(members.component - {members.node_id}):
        answer = await call.role.streams.ask(node, service, ANSWER_S, **args)
        keys.update(answer.get("keys", ()))
    return keys


async def unread_tasks(call: Call) -> set[str]:
    """Return the tasks whose output a command at any comrade has yet to print."""
    return await _ask_comrades(call, Service.UNREAD) | call.core.readers.tasks()


async def catch_up(call: Call, tasks: Iterable[str]) -> set[str]:
    """Wait until this comrade knows of the ends that the others know of.

    Return the tasks for which that did not happen in time.
    """
    core = call.core
    live = call.core.queue.records.live
    keys = [key for key in tasks if key in live]
    behind: set[str] = set()
    for start in range(0, len(keys), ASKED_MAX):
        behind |= await _ask_comrades(
            call, Service.ENDED, keys=keys[start:][:ASKED_MAX]
        )
    deadline = core.now + LAG_S
    while not behind.isdisjoint(live) and core.now < deadline:
        await call.wait_for_change(deadline)
    return behind & live.keys()
