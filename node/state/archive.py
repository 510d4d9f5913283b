"""The small outputs that are no longer among the newest, in a database of their own.

The queue's database is read whole at each start and seldom shrinks. This one is opened
only when it is used, and returns the space of each output that is removed. An output is
checked against its digest when it is read; a file that SQLite finds damaged is removed.

Any thread may call these methods. They block, and never raise for a failing disk.
"""

from __future__ import annotations

import os
import threading
from contextlib import closing, suppress
from sqlite3 import Connection, DatabaseError, connect
from typing import Callable, Container, Iterable, Sequence, Tuple, TypeVar

from node.disk import discard
from node.state.database import PUT_OUTPUT, read_outputs

NAME = "outputs.db"
CREATION = ("PRAGMA auto_vacuum=FULL",)  # On an existing file, this costs a write.
SETUP = (
    "PRAGMA secure_delete=OFF",  # It would copy what is removed into the journal.
    "CREATE TABLE IF NOT EXISTS outputs"
    " (n INTEGER PRIMARY KEY, digest BLOB UNIQUE, data BLOB)",
)
# Removed in one transaction. Its journal must fit into what a full disk has left.
STEP_BYTES = 2 << 20
SCAN_ROWS = 1000

T = TypeVar("T")
Rows = Sequence[Tuple[bytes, bytes]]  # digests and outputs


class Archive:
    """The older small outputs of one state directory."""

    def __init__(self, home: str) -> None:
        self.size = 0  # of the file
        self._path = os.path.join(home, NAME)
        self._lock = threading.Lock()

    def measure(self) -> None:
        """Learn the size of the file."""
        try:
            self.size = os.path.getsize(self._path)
        except OSError:
            self.size = 0

    def put(self, rows: Rows) -> bool:
        """Add outputs as the newest; return whether they are on the disk."""
        return self._use(lambda db: db.executemany(PUT_OUTPUT, rows)) is not None

    def find(self, digests: Sequence[str]) -> dict[str, bytes]:
        """Return those of some outputs that are here and undamaged."""
        if not (self.size and digests):
            return {}
        return self._use(lambda db: read_outputs(db, digests)) or {}

    def digests(self) -> set[str]:
        """Return the digests of all outputs."""
        return {digest for _, digest, _ in self._scan()}

    def remove(self, digests: Container[str]) -> None:
        """Remove these outputs."""
        self._remove(lambda digest: digest in digests, self.size)

    def shed(self, size: int, kept: Container[str]) -> int:
        """Remove about so many bytes of the oldest outputs, except some; count them."""
        return self._remove(lambda digest: digest not in kept, size)

    def _remove(self, is_chosen: Callable[[str], bool], size: int) -> int:
        step: list[tuple[int]] = []
        count = step_bytes = 0
        if size > 0:
            for number, digest, length in self._scan():
                if is_chosen(digest):
                    step.append((number,))
                    step_bytes = step_bytes + length
                    size = size - length
                if size <= 0:
                    break
                if step_bytes >= STEP_BYTES:
                    count += self._delete(step)
                    step = []
                    step_bytes = 0
        return count + self._delete(step)

    def _delete(self, numbers: Sequence[tuple[int]]) -> int:
        query = "DELETE FROM outputs WHERE n = ?"
        if not numbers:
            return 0
        return self._use(lambda db: db.executemany(query, numbers).rowcount) or 0

    def _scan(self) -> Iterable[tuple[int, str, int]]:
        """Yield the number, digest and size of each output, the oldest first."""
        query = "SELECT n, digest, length(data) FROM outputs WHERE n > ? ORDER BY n"
        last = 0

        def read_some(db: Connection) -> list[tuple[int, object, int | None]]:
            return db.execute(query + " LIMIT ?", (last, SCAN_ROWS)).fetchall()

        while self.size:
            rows = self._use(read_some)
            if not rows:
                return
            for last, digest, length in rows:  # A flipped bit can change a type.
                name = digest.decode("latin-1") if isinstance(digest, bytes) else ""
                yield last, name, length or 0

    def _use(self, action: Callable[[Connection], T]) -> T | None:
        """Perform an action as one transaction; return None if that fails."""
        with self._lock:
            try:
                with closing(connect(self._path, timeout=0)) as db, db:
                    db.text_factory = bytes
                    statements = SETUP if self.size else CREATION + SETUP
                    for statement in statements:
                        db.execute(statement).fetchall()
                    return action(db)
            except DatabaseError as problem:
                if type(problem) is DatabaseError:  # Others are the disk's fault.
                    with suppress(OSError):
                        discard(self._path + "-journal")
                        discard(self._path)
                return None
            finally:
                self.measure()
