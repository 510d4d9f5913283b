"""Writing to the queue's database: group commits, and a disk that is full or failing.

Changes gather while a transaction is under way and form the next one, so a hundred
small changes cost one fsync. One thread owns the database, and the event loop never
waits for it, even if the disk hangs.

Invariants
1. A change reported without an error is synced. With an error, none of it counts.
2. On a full disk new tasks are refused, but changes and deletions still fit: the file
   `ballast` holds space back for them.
3. While the disk fails it is tried again every RETRY_S, and the owner is told why.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections import deque
from itertools import islice
from sqlite3 import Connection, DatabaseError
from typing import Callable, Iterable, Mapping, Sequence

from node.contents.hashing import digests_in
from node.disk import discard, free_bytes, no_space
from node.loop import Loop, clock
from node.state import database
from node.state.archive import Rows
from records.compat import NamedTuple, Protocol

BALLAST_BYTES = 4 << 20  # hundreds of changes, and room for SQLite's log
OUTPUTS_BYTES = 8 << 20  # of the newest small outputs; output_store.py takes older ones
OUTPUTS_BYTES_MAX = 64 << 20  # beyond this they go even if it cannot take them
MOVED_BYTES = 2 << 20  # of outputs at once, so that changes need not wait long
UNSAVED_BYTES_MAX = 8 << 20  # of small outputs in memory, while the disk fails
RECENT_OUTPUTS, RECENT_BYTES_MAX = 256, 512  # stay in memory, to be printed at once
ROWS_MAX = database.VALUES_MAX // 3  # in one statement
RETRY_S = 1.0
# The file is rewritten if so much of it is unused: in bytes, and relative to the rest.
UNUSED_BYTES_MAX, UNUSED_FACTOR = 2 << 20, 3


class Change(Protocol):
    """Rows and facts to write together or not at all: the core's Persist effect."""

    @property
    def number(self) -> int:
        """What the answer refers to."""

    @property
    def rows(self) -> Mapping[str, object]:
        """Records by key; str() gives the text, and an empty text removes the row."""

    @property
    def meta(self) -> Mapping[str, str]:
        """Facts by name."""


OnWritten = Callable[[int, str], object]  # the change's number, and an error or ''


class Pending(NamedTuple):
    """A change, and whom to tell its outcome."""

    change: Change
    then: OnWritten


class WriteOutcome(NamedTuple):
    """What became of the changes that were pending."""

    errors: Sequence[tuple[Pending, str]]
    trouble: str  # why the disk fails, or ''
    released: set[str]  # digests that removed records named


class Surplus(NamedTuple):
    """The oldest small outputs."""

    rows: Rows
    last: int  # the number of the last one
    must_go: bool  # even if there is no other place for them


def describe(problem: Exception, home: str) -> str:
    """Say what is wrong with a state directory."""
    text = str(problem.strerror if isinstance(problem, OSError) else problem)
    if type(problem) is DatabaseError:
        text += "; restart this node to repair it"
    return f"can't write to {home}: {text}"


class DatabaseWriter:
    """The writer of one database.

    `on_trouble` is told why the disk fails, and '' when it works again. `on_record` is
    called in the writer's thread with the text of each record that is written.
    """

    def __init__(
        self,
        db: Connection,
        home: str,
        loop: Loop,
        on_trouble: Callable[[str], object],
        on_record: Callable[[str], object],
    ) -> None:
        self.db = db
        self.thread = loop.thread()
        self.unsaved_outputs: dict[str, bytes] = {}  # by digest; any thread may add
        self.recent_outputs: dict[str, bytes] = {}  # the newest short ones on the disk
        # Told in the event loop which contents were named by records that are removed.
        self.on_removed: Callable[[set[str]], object] | None = None
        # Called in the event loop when there may be `surplus_outputs`.
        self.on_many_outputs: Callable[[], object] = bool
        self._released: set[str] = set()
        self._home = home
        self._loop = loop
        self._on_trouble = on_trouble
        self._on_record = on_record
        self._pending: deque[Pending] = deque()
        self._trouble = ""
        self._is_healthy = False  # the disk accepted the last transaction
        self._facts: dict[str, str] = {}
        self._saved_facts: dict[str, str] = {}
        self._outputs_bytes = database.outputs_bytes(db)  # or more, after repetitions
        self._may_shrink = True
        self._has_removed = False  # rows, since the last look at the file's size
        # The file seldom shrinks, so it keeps as many as an earlier release left.
        self._outputs_limit = min(
            max(self._outputs_bytes, OUTPUTS_BYTES), OUTPUTS_BYTES_MAX
        )

    # --- in the event loop ------------------------------------------------------------

    def persist(self, change: Change, then: OnWritten) -> None:
        """Write a change and report its outcome."""
        self._pending.append(Pending(change, then))
        self.flush()

    def remember(self, facts: Mapping[str, str]) -> None:
        """Write facts of this node."""
        self._facts = {**self._facts, **facts}  # The thread may be reading the old one.
        self.flush()

    def flush(self) -> None:
        """Write what is pending, now or right after the current transaction."""
        written = self.thread.submit(self.write_pending)
        written.when_done(lambda: self._report(written.result()))

    def _report(self, outcome: WriteOutcome) -> None:
        if outcome.trouble != self._trouble:
            self._trouble = outcome.trouble
            self._on_trouble(outcome.trouble)
        if outcome.trouble:
            self._loop.timers.setdefault(self.flush, clock() + RETRY_S)
        for (change, then), error in outcome.errors:
            then(change.number, error)
        if outcome.released and self.on_removed is not None:
            self.on_removed(outcome.released)
        if self._outputs_bytes > self._outputs_limit:
            self.on_many_outputs()

    # --- in the writer's thread -------------------------------------------------------

    def find_outputs(self, digests: Sequence[str]) -> dict[str, bytes]:
        """Return those of some small outputs that are here and undamaged."""
        unsaved = ((digest, self.unsaved_outputs.get(digest)) for digest in digests)
        found = {digest: data for digest, data in unsaved if data is not None}
        with contextlib.suppress(DatabaseError):
            found.update(database.read_outputs(self.db, digests))
        return found

    def write_pending(self) -> WriteOutcome:
        """Write all pending changes in one transaction, or failing that, one by one."""
        pending = [self._pending.popleft() for _ in range(len(self._pending))]
        changes = [change for change, _ in pending]
        has_work = changes or self.unsaved_outputs or self._facts != self._saved_facts
        if self._is_healthy and not has_work:
            # The previous transaction took everything.
            return WriteOutcome((), "", set())
        trouble = "" if self._is_healthy else self._probe_disk()
        trouble = trouble or self._commit(changes)
        errors = [""] * len(changes)
        if trouble:
            disk_trouble = self._probe_disk()
            errors = [self._commit([change], disk_trouble) for change in changes]
            trouble = disk_trouble or trouble
            self._limit_unsaved_outputs()
        self._is_healthy = not trouble
        if self._has_removed and self._is_healthy and self._may_shrink:
            self._shrink_if_sparse()
        released = self._released
        self._released = set()
        return WriteOutcome(list(zip(pending, errors)), trouble, released)

    def _shrink_if_sparse(self) -> None:
        self._has_removed = False
        try:
            used, unused = database.sizes(self.db)
            is_sparse = unused > max(UNUSED_BYTES_MAX, UNUSED_FACTOR * used)
            # It needs a temporary copy and a log of that size.
            if is_sparse and free_bytes(self._home) > 2 * (used + BALLAST_BYTES):
                database.shrink(self.db)
        except (DatabaseError, OSError):  # The next write finds out what is wrong.
            self._is_healthy = self._may_shrink = False

    def _commit(self, changes: Sequence[Change], disk_trouble: str = "") -> str:
        """Write all of these or none; return why that failed, or ''."""
        facts = self._facts
        outputs = {} if disk_trouble else self.unsaved_outputs.copy()
        try:
            os.stat(self._home + "/queue/db")  # SQLite would write to a removed file
            if self.db.in_transaction:  # the previous one, which failed
                self.db.execute("ROLLBACK")
            if disk_trouble and any(map(self._adds_a_task, changes)):
                return disk_trouble
            if not self._is_healthy:
                # What a failed fsync left in the log may be gone from the disk and yet
                # be read back from memory. So empty the log before adding to it.
                database.checkpoint(self.db)
                self._saved_facts = {}  # so that the disk is tested by a real write
            self.db.execute("BEGIN")
            self._put_facts(facts.items() - self._saved_facts.items())
            for change in changes:
                self._put(change.rows.items())
                self._put_facts(change.meta.items())
            self._put_outputs(outputs)
            self.db.execute("COMMIT")
        except Exception as problem:  # Whatever it is, those who wait must be told.
            self._is_healthy = False
            return describe(problem, self._home)
        self._saved_facts = facts
        self._remember_recent(outputs)
        for digest in outputs:
            self.unsaved_outputs.pop(digest, None)
        return ""

    def _remember_recent(self, outputs: Mapping[str, bytes]) -> None:
        short = [each for each in outputs.items() if len(each[1]) <= RECENT_BYTES_MAX]
        if short:  # The event loop may be reading the old one.
            newest = [*self.recent_outputs.items(), *short][-RECENT_OUTPUTS:]
            self.recent_outputs = dict(newest)

    def _adds_a_task(self, change: Change) -> bool:
        keys = (key.encode() for key, row in change.rows.items() if row)
        return any(database.read(self.db, key) is None for key in keys)

    def _put_facts(self, facts: Iterable[tuple[str, str]]) -> None:
        self._put((database.FACT + name, text) for name, text in facts)

    def _put(self, rows: Iterable[tuple[str, object]]) -> None:
        """Write rows, and remove those with an empty text.

        Each statement takes many rows, because after each one this thread may wait
        5 ms for a busy event loop to release the interpreter.
        """
        remaining = iter(rows)
        while True:
            batch = list(islice(remaining, ROWS_MAX))
            if not batch:
                return
            values: list[bytes] = []
            removed: list[bytes] = []
            for key, row in batch:
                text = str(row)
                if text:
                    self._on_record(text)
                    values += database.sealed(key.encode(), text.encode())
                else:
                    removed.append(key.encode())
            if values:
                more = ", (?, ?, ?)" * (len(values) // 3 - 1)
                self.db.execute(database.PUT + more, values)
            if removed:
                self._remove(removed)

    def _remove(self, keys: Sequence[bytes]) -> None:
        rows = "FROM records WHERE key IN (%s)" % ", ".join("?" * len(keys))
        if self.on_removed is not None:
            query = "SELECT group_concat(value) " + rows
            texts = self.db.execute(query, keys).fetchall()[0][0] or b""
            self._released.update(digests_in(texts.decode("ascii", "replace")))
        self.db.execute("DELETE " + rows, keys)
        self._has_removed = True

    def _put_outputs(self, outputs: Mapping[str, bytes]) -> None:
        rows = [(digest.encode(), data) for digest, data in outputs.items()]
        self.db.executemany(database.PUT_OUTPUT, rows)
        self._outputs_bytes += sum(map(len, outputs.values()))

    def surplus_outputs(self) -> Surplus | None:
        """Return some of the oldest small outputs, if there are too many."""
        if not self._is_healthy or self._outputs_bytes <= self._outputs_limit:
            return None
        try:
            size = self._outputs_bytes = database.outputs_bytes(self.db)
            if size <= self._outputs_limit - MOVED_BYTES:
                return None
            last, rows = database.oldest_outputs(self.db, MOVED_BYTES)
        except DatabaseError:  # A write reports it, if that fails too.
            return None
        return Surplus(rows, last, must_go=size > OUTPUTS_BYTES_MAX)

    def remove_outputs(self, surplus: Surplus) -> bool:
        """Remove these outputs; return whether that worked."""
        if not self._is_healthy:
            return False
        try:
            database.remove_outputs(self.db, surplus.last)
        except DatabaseError:  # The next write finds out what is wrong.
            self._is_healthy = False
            return False
        self._outputs_bytes -= sum(len(data) for _, data in surplus.rows)
        return True

    def _limit_unsaved_outputs(self) -> None:
        outputs = self.unsaved_outputs.copy()  # other threads add to it
        excess = sum(map(len, outputs.values())) - UNSAVED_BYTES_MAX
        for digest, data in outputs.items():  # the oldest first
            if excess <= 0:
                break
            del self.unsaved_outputs[digest]
            excess -= len(data)

    def _probe_disk(self) -> str:
        """Create a file and renew the ballast; return why that failed, or ''.

        On a full disk this gives up the ballast.
        """
        probe = self._home + "/look"
        ballast = self._home + "/ballast"
        try:
            open(probe, "wb").close()
            os.unlink(probe)
            discard(ballast)
            if free_bytes(self._home) < 2 * BALLAST_BYTES:
                raise no_space()
            with open(ballast, "wb", 0) as file:
                os.posix_fallocate(file.fileno(), 0, BALLAST_BYTES)
        except OSError as problem:
            if problem.errno not in (errno.EOPNOTSUPP, errno.EINVAL):  # no fallocate
                return describe(problem, self._home)
        return ""
