"""What a node keeps on disk: its queue, what tasks printed, and their files.

    home/lock        flocked while in use; has the process id      state_directory.py
    home/format      the format number                             legacy/chain.py
    home/queue/db    SQLite: tasks, the node's facts, new outputs  database.py
    home/outputs.db  older small outputs (see output_store.py)     archive.py
    home/ballast     space held back for a full disk               writer.py
    home/files       inputs, results, large outputs, by SHA-256    content_store.py
    home/references.db  the user's files that stand for contents   references.py
    home/damaged-*   what could not be read, set aside             salvage.py
    home/format-1-*  the database as it was before its upgrade     format1_import.py

`Store` joins these parts. After the start, the event loop never waits for the disk.
"""

from __future__ import annotations

import os
import threading
from functools import partial
from sqlite3 import DatabaseError
from typing import TYPE_CHECKING, Callable, Iterable, Iterator, Sequence, TypeVar

from node.contents.content_store import ContentStore
from node.contents.eviction import FREE_BYTES
from node.contents.hashing import digest_of, digests_in
from node.disk import write_atomically
from node.errors import Quit
from node.futures import Event, LoopFuture
from node.loop import Loop, clock
from node.state import database, state_directory, writer
from node.state.archive import Archive
from node.state.state_directory import InUse as InUse
from node.state.writer import Change, DatabaseWriter, OnWritten
from node.store import opening
from node.store.output_store import Outputs
from records.compat import Protocol
from records.estimates import Estimates
from records.units import format_size

if TYPE_CHECKING:
    from taskqueue import Queue

SCAN_ROWS = 2000  # read at once, so that writes need not wait long
INSPECTION_S = 1.0  # how long the doctor waits for this disk
NEARLY_FULL_BYTES = 1 << 30  # less than this, and less than 5% of the disk, is reported

T = TypeVar("T")


class ContentListener(Protocol):
    """The core's view of which contents are here."""

    def on_stored(self, digest: str, size: int) -> None:
        """A content is on the disk."""

    def on_dropped(self, digest: str) -> None:
        """A content was removed."""

    def on_changed(self, digest: str, name: str) -> None:
        """The user's file that stood for a content has changed or gone."""

    def on_estimated(self, digest: str, estimates: Estimates) -> None:
        """Less than all of a content will have to travel."""


class StoreListener(Protocol):
    """What the store needs from a comrade's core or a ghost's."""

    @property
    def queue(self) -> Queue:
        """The tasks."""

    @property
    def local_contents(self) -> ContentListener:
        """Where to report contents."""

    def needed_contents(self, inputs: Iterable[str]) -> set[str]:
        """Return what must not be evicted; of the tasks' inputs, those in `inputs`."""

    def may_be_input(self, digest: str) -> bool:
        """In any thread: return False if no unfinished task needs a content."""


class Store:
    """One node's state directory. Call `open`, `follow` and `load`; finally `close`.

    `on_trouble` is told why the disk fails, and '' when it works again.
    """

    def __init__(
        self, home: str, loop: Loop, on_trouble: Callable[[str], object] = bool
    ) -> None:
        self.home = home
        self.meta: dict[str, str] = {}  # the node's facts, as the start found them
        self.contents = ContentStore(home)
        self.contents.is_frozen = lambda: bool(state_directory.set_aside(home))
        self.disk = loop.thread()  # for short work that may wait for this disk
        self._loop = loop
        self._on_trouble = on_trouble
        self._lock = -1
        self._journal: DatabaseWriter
        self._outputs: Outputs
        self._queue: Queue | None = None
        self._unnamed: set[str] = set()  # contents that no loaded record names
        self._problems: list[tuple[str, str]] = []

    # --- start and end ----------------------------------------------------------------

    def open(self, former_homes: Sequence[str] = ()) -> list[str]:
        """Lock the directory and upgrade it; return notices for the user.

        `former_homes` are directories of format 1 to take over. Raises Quit on failure.
        """
        notices: list[str] = []
        try:
            self._lock = state_directory.take(self.home)
            db = opening.open_database(self.home, former_homes, notices)
            self.meta = database.facts(db)
            self.contents.open()
            listeners = self._on_trouble, self.contents.use.on_record
            self._journal = DatabaseWriter(db, self.home, self._loop, *listeners)
        except (OSError, DatabaseError) as problem:
            self._unlock()
            raise Quit(writer.describe(problem, self.home)) from problem
        except InUse:
            self._unlock()
            raise
        self._outputs = Outputs(self.home, self._loop, self._journal, self.contents)
        return notices

    def follow(self, core: StoreListener, is_ghost: bool = False) -> None:
        """Report to the core which contents are here, and keep those that it needs."""
        contents = self.contents
        local_contents = core.local_contents
        call_soon = self._loop.call_soon
        for digest, size in contents.held.items():
            local_contents.on_stored(digest, size)
        for digest, size in contents.originals.sizes.items():
            if size:
                local_contents.on_stored(digest, size)
        contents.on_changed = lambda digest, path: call_soon(
            partial(local_contents.on_changed, digest, os.path.basename(path))
        )
        contents.on_stored = lambda digest, size: call_soon(
            partial(local_contents.on_stored, digest, size)
        )
        contents.on_dropped = lambda digest: call_soon(
            partial(local_contents.on_dropped, digest)
        )
        contents.on_estimated = lambda *what: call_soon(
            partial(local_contents.on_estimated, *what)
        )
        contents.use.needed = lambda inputs: self._in_loop(
            partial(core.needed_contents, inputs)
        )
        contents.use.may_be_input = core.may_be_input
        contents.use.is_ghosts = is_ghost
        self._queue = core.queue

    def keep_unread(
        self, digests: Callable[[], set[str]], is_worker_needed: Callable[[], bool]
    ) -> None:
        """Keep the outputs that commands have yet to print; see output_store.py."""
        self.contents.use.unread = lambda: self._in_loop(digests)
        self._outputs.is_worker_needed = lambda: self._in_loop(is_worker_needed)

    def _in_loop(self, ask: Callable[[], T]) -> T:
        if threading.current_thread() is threading.main_thread():
            return ask()

        def answer(then: Callable[[T], None]) -> None:
            then(ask())

        return self._loop.wait(answer)

    def load(self) -> Iterator[str]:
        """Yield every task's record. Read to the end before anything is written."""
        self._unnamed = self.contents.known()
        for _, text in database.tasks(self._journal.db):
            if self._unnamed:
                self._unnamed.difference_update(digests_in(text))
            self.contents.use.on_record(text)
            yield text
        if self._queue is not None and self._queue.malformed:
            self._set_aside_unreadable_records()

    def _set_aside_unreadable_records(self) -> None:
        """Move the records that the queue refused to a damaged-* folder."""
        from records.encoding import decode  # The relay runs without records/.

        unreadable: dict[bytes, str] = {}
        for key, text in database.tasks(self._journal.db):
            try:
                decode(text)
            except ValueError:
                unreadable[key] = text
        if not unreadable:
            return
        folder = state_directory.dated_path(self.home, state_directory.DAMAGED)
        lines = "".join(text + "\n" for text in unreadable.values())
        try:
            os.mkdir(folder, 0o700)
            write_atomically(folder + "/records", lines.encode())
            database.remove(self._journal.db, unreadable)
        except (OSError, DatabaseError) as problem:
            raise Quit(writer.describe(problem, self.home)) from problem

    def tidy(self) -> None:
        """After `load`: remove the contents that no record names, except packs."""
        self.meta = {}
        if self._unnamed:
            from node.contents.cached_packs import CachedPacks

            packs = CachedPacks(self.home, self.contents).packs()
            self.contents.drop(self._unnamed.difference(packs), clock())
        self._unnamed = set()

    def close(self, wait_s: float) -> None:
        """Write what is pending and unlock the directory, waiting at most so long."""

        def leave() -> None:
            self._journal.write_pending()
            self._journal.db.close()  # which moves SQLite's log into the database
            self._unlock()

        self._journal.thread.do(leave)
        self._journal.thread.close(wait_s)
        self.disk.close(wait_s)

    def _unlock(self) -> None:
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    # --- the queue and small outputs --------------------------------------------------

    def persist(self, change: Change, then: OnWritten) -> None:
        """Write a change of the core; `then` gets its number, and an error or ''."""
        self._journal.persist(change, then)

    def remember(self, **facts: str) -> None:
        """Store facts of this node. At the next start they are in `meta`."""
        self._journal.remember(facts)

    def write(self) -> None:
        """Write the outputs that were kept, without waiting for the next change."""
        self._journal.flush()

    @property
    def printed(self) -> dict[str, bytes]:
        """Small outputs by digest, which the next write stores."""
        return self._journal.unsaved_outputs

    def keep_output(self, data: bytes) -> str:
        """Store a small output with the next write; any thread may call this."""
        digest = digest_of(data)
        self.printed[digest] = data
        return digest

    def output(self, digest: str) -> LoopFuture[bytes | None]:
        """Look up a small output."""
        found: LoopFuture[bytes | None] = LoopFuture()
        if self._lock < 0:  # The relay has no access to the database.
            found.resolve(None)
            return found
        at_hand = self.printed.get(digest, self._journal.recent_outputs.get(digest))
        if at_hand is None:
            return self._journal.thread.submit(self.find, digest)
        found.resolve(at_hand)
        return found

    async def outputs(self, digests: Sequence[str]) -> dict[str, bytes]:
        """Return those of these small outputs that are here."""
        if not digests or self._lock < 0:
            return {}
        recent = self._journal.recent_outputs
        found = [self.printed.get(digest, recent.get(digest)) for digest in digests]
        if None in found:
            return await self._journal.thread.submit(self._find_all, digests)
        return {d: data for d, data in zip(digests, found) if data is not None}

    def find(self, digest: str) -> bytes | None:
        """Look up a small output, blocking. For use before the event loop runs."""
        return self._find_all([digest]).get(digest)

    def _find_all(self, digests: Sequence[str]) -> dict[str, bytes]:
        found = self._journal.find_outputs(digests)
        older = self.archive.find([d for d in digests if d not in found])
        return {**found, **older}

    @property
    def archive(self) -> Archive:
        """The older small outputs."""
        return self._outputs.archive

    def check_room(self) -> None:
        """In a thread: raise OSError if another task could displace unread outputs."""
        self._outputs.check_room()

    async def sweep_archive(self) -> float:
        """Remove the archived outputs that no record names; return the time to look."""
        archive = self.archive
        contents = self.contents
        began = clock()
        if not archive.size or await self.disk.submit(contents.is_frozen):
            return 0.0
        unnamed = await self.unnamed(await self._loop.in_thread(archive.digests))
        unnamed -= contents.use.needed(unnamed) | contents.use.unread()
        reading_s = clock() - began
        if unnamed:
            await self._loop.in_thread(archive.remove, unnamed)
        return reading_s

    # --- contents ---------------------------------------------------------------------

    def watch_removals(self, then: Callable[[set[str]], object]) -> None:
        """Whenever records are removed, report the contents that they named."""
        self._journal.on_removed = then

    @property
    def task_count(self) -> int:
        """The number of tasks in the queue."""
        return 0 if self._queue is None else len(self._queue.records)

    def release(self, digests: set[str]) -> None:
        """Report these contents as if a record that named them had been removed."""
        if self._journal.on_removed is not None:
            self._journal.on_removed(digests)

    async def unnamed(self, digests: set[str]) -> set[str]:
        """Return those of these contents that no stored record names."""
        unnamed = set(digests)

        def read_some(after: bytes) -> bytes:
            last, texts = database.task_texts(self._journal.db, after, SCAN_ROWS)
            unnamed.difference_update(digests_in(texts))
            return last

        key = database.FIRST_TASK
        while key and unnamed:
            key = await self._journal.thread.submit(read_some, key)
        return unnamed

    # --- for the doctor ---------------------------------------------------------------

    def problems(self) -> list[tuple[str, str]]:
        """Return what the last `inspect` found: each problem and its remedy."""
        return self._problems

    async def inspect(self) -> None:
        """Look for problems, but do not wait long for a disk that hangs."""
        finished = Event(self._loop.timers)
        found = self._loop.in_thread(self._find_problems)
        found.when_done(finished.set)
        await finished.wait(clock() + INSPECTION_S)

    def _find_problems(self) -> None:
        problems = [
            _damage_problem(path) for path in state_directory.set_aside(self.home)
        ]
        status = os.statvfs(self.home)
        free = status.f_bavail * status.f_frsize
        little = min(status.f_blocks * status.f_frsize // 20, NEARLY_FULL_BYTES)
        if free < max(little, FREE_BYTES // 2):
            stored = format_size(self.contents.eviction.stored_bytes())
            what = (
                f"the disk of {self.home} is nearly full: {format_size(free)} is free, "
                f"and the files of tasks take {stored}"
            )
            problems.append((what, "free some space there, or run: leoronic_clean"))
        self._problems = problems + self._outputs.problems(free)


def _damage_problem(path: str) -> tuple[str, str]:
    import shlex

    what = f"a damaged database was set aside as {path}"
    if os.path.exists(path + "/records"):
        with open(path + "/records", "rb") as file:
            count = sum(1 for _ in file)
        what = f"{count} of the stored records could not be read; see {path}/records"
    remove = "rm -r " + shlex.quote(path)
    return (
        f"{what}. While that exists, no stored file is deleted",
        f"once the queue has all the tasks that you need, run on that node: {remove}",
    )
