"""What a node keeps on disk: its queue, what tasks printed, and the files they need.

    home/lock        flocked while in use; says by which process
    home/queue/db    SQLite: the tasks' rows, facts of this node, small outputs
    home/files       what tasks need or have left, and what they printed if that is
                     large, by content: the name is its SHA-256
    home/ballast     given up on a full disk: ends and deletions still fit then
    home/damaged-*   a queue that couldn't be trusted, kept

How it works. What the core wants written gathers while a transaction is under way, and
is the next one: a hundred small changes cost one fsync. One thread has the database,
others hash and copy files; the loop waits for neither, even if a disk hangs.

Invariants
1. Written without error: it is fsynced. With an error: none of it counts.
2. Each row has its hash, for SQLite doesn't notice a flipped bit. A database that can't
   be trusted is set aside and said; the new one has all that can be read of it. A crash
   at any point of that loses nothing: the old one stays until the new one is whole.
3. A file has its name once it is whole and fsynced.
4. What an unfinished task needs is never dropped, whoever else has the same bytes.
5. While the disk fails it is tried again and again; the owner is told why.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import time
from _blake2 import blake2b
from _sqlite3 import Connection, DatabaseError, connect  # the package: 0.5 MiB more
from collections import deque
from functools import partial
from itertools import islice, starmap
from typing import Any, Callable, Iterable, Iterator

from node.loop import Loop, Misuse, Quit, Start, clock

# The small C modules: hashlib brings OpenSSL, 3.5 MiB. For files it is worth that: it
# takes a quarter of the time, and lets other threads work.
try:
    from _sha2 import sha256
except ImportError:
    from _sha256 import sha256  # until Python 3.11

PAGE_BYTES = 8192  # of the database; a task of up to 2 KB stays within one
BALLAST_BYTES = 4 << 20  # hundreds of changes, and room for the log
OUTPUTS_BYTES_MAX = 64 << 20  # of the small ones, all together; the oldest go first
PRINTED_BYTES_MAX = 8 << 20  # of them in memory, while the disk fails
FREE_BYTES = 64 << 20  # with less left the disk counts as full
SMALL_OUTPUT_BYTES = 64 << 10  # in the database; a larger one is a file
PIECE_BYTES = 1 << 20  # of a file, read at once
NEW_FILES = 1000  # the last ones kept: their tasks may be about to be added
ROWS_MAX = 333  # in one statement: an older SQLite takes 999 values
RETRY_S = 1.0  # while the disk fails

PRAGMAS = (
    "page_size=%d" % PAGE_BYTES,  # of a new one
    "locking_mode=EXCLUSIVE",  # also: no file of shared memory
    "journal_mode=WAL",
    "synchronous=FULL",
    "wal_autocheckpoint=250",  # pages; then SQLite moves its log into the database
    "journal_size_limit=%d" % (4 << 20),  # bytes of that log; a long list needs more
    "cache_size=-256",  # KiB of memory: a change needs a few pages
)
SCHEMA = (
    "CREATE TABLE rows (key BLOB PRIMARY KEY, value BLOB, hash BLOB) WITHOUT ROWID",
    "CREATE TABLE outputs (n INTEGER PRIMARY KEY, digest BLOB UNIQUE, data BLOB)",
)
READ = "SELECT key, value, hash FROM rows WHERE key >= ? AND key < ? ORDER BY key "
PUT = "REPLACE INTO rows VALUES (?, ?, ?)"
DROP = "DELETE FROM rows WHERE key IN (%s)"
PUT_OUTPUT = "REPLACE INTO outputs (digest, data) VALUES (?, ?)"  # now the newest
# Keys of tasks begin with a digit; the others are smaller.
FACT, TASKS, END = ".fact ", b"0", b":"
DIGEST = re.compile("[0-9a-f]{64}")


class InUse(Misuse):
    """Another process has this state directory; nothing in it was touched."""


class Store:
    """The state directory of one node: `open`, `follow`, `load`; `close` at the end.

    `on_trouble` is told why the disk fails, and '' when it works again. Another process
    of this node, its relay, may use `path` without `open`.
    """

    def __init__(
        self, home: str, loop: Loop, on_trouble: Callable[[str], object] = bool
    ) -> None:
        self.home = home
        self.meta: dict[str, str] = {}  # facts beside the tasks, as a start found them
        self.files: set[str] = set()  # the digests of those that are here
        self.printed: dict[str, bytes] = {}  # outputs, by digest: the next `write` does
        self.disk = loop.thread()  # for whatever else may wait for a disk
        self._writer = loop.thread()  # it alone uses the database
        self._on_trouble, self._loop = on_trouble, loop
        self._queue, self._lock = home + "/queue", -1
        self._db: Connection
        self._waiting: deque[tuple[Any, Callable[[int, str], object]]] = deque()
        self._trouble = ""
        self._is_sound = False  # the disk took the last transaction
        self._facts: dict[str, str] = {}  # to be remembered
        self._saved: dict[str, str] = {}  # ... and as they are on disk
        self._outputs_bytes = OUTPUTS_BYTES_MAX + 1  # or less: not counted yet
        self._strays: set[str] = set()  # what was here and no task names
        self.new: deque[str] = deque(maxlen=NEW_FILES)  # files that stay in any case
        self._tasks: Any = None  # the queue

    # --- start and end ----------------------------------------------------------------

    def open(self) -> list[str]:
        """Take the directory; give what the user should know. Quit says why not."""
        try:
            self._lock = take(self.home)
            notices = self._open_queue()
            os.makedirs(self.path(""), 0o700, exist_ok=True)
            for name in os.listdir(self.path("")):
                if name.startswith("part-"):  # this node was killed, or lost power
                    os.unlink(self.path(name))
                else:
                    self.files.add(name)
            self._strays.update(self.files)
        except (OSError, DatabaseError) as problem:
            raise Quit(self._words(problem)) from problem
        return notices

    def _open_queue(self) -> list[str]:
        """Open the database; if it can't be trusted, a new one with what it has."""
        new, notices = self._queue + ".new", []
        if not os.path.exists(self._queue) and os.path.exists(new):
            os.rename(new, self._queue)  # a repair was cut short
            text = "the queue's database was damaged; it is kept as %s/damaged-..."
            notices.append(text % self.home)
        elif not os.path.exists(self._queue):
            if os.path.exists(self.path("")):
                notices.append("the queue has vanished; this node begins without tasks")
            make(self._queue + ".first")  # Half of one would look damaged.
            os.rename(self._queue + ".first", self._queue)
            sync(self.home)
        try:
            self._db = checked(self._queue + "/db")
        except (DatabaseError, ValueError) as problem:  # ValueError: of garbled names
            if "locked" in str(problem):
                raise  # It is sound, but another program has it open.
            make(new, self._queue)
            # SQLite closes the damaged one later, and at its new place leaves it alone.
            kept = self.home + time.strftime("/damaged-%Y%m%d-%H%M%S-%%d") % os.getpid()
            os.rename(self._queue, kept)
            os.rename(new, self._queue)
            sync(self.home)
            text = "the queue's database was damaged (%s). What could be read of it is "
            text += "here, the rest may come from other comrades; it is kept as %s"
            notices.append(text % (problem, kept))
            self._db = checked(self._queue + "/db")
        for key, value, _ in self._db.execute(READ, (b"", TASKS)):
            self.meta[key.decode()[len(FACT) :]] = value.decode()
        return notices

    def follow(self, tasks: Any, files: set[str]) -> None:
        """Keep what unfinished tasks of a queue need; `files` tells what is here."""
        files.update(self.files)
        self._tasks, self.files = tasks, files

    def load(self) -> Iterator[str]:
        """Yield all tasks. To be read to its end before anything is written."""
        for _, value, _ in self._db.execute(READ, (TASKS, END)):
            text = value.decode("ascii", "replace")
            if self._strays:
                self._strays -= set(DIGEST.findall(text))
            yield text

    def tidy(self) -> None:
        """After `load`: drop the files that none of the tasks names."""
        self.files -= self._strays
        self.meta = {}
        self.disk.do(lambda: [*map(os.unlink, map(self.path, self._strays))])

    def close(self, wait_s: float) -> None:
        """Write all that waits and give the directory back, if that takes no longer."""

        def leave() -> None:
            self._write()
            self._db.close()  # SQLite moves its log into the database
            os.close(self._lock)

        self._writer.do(leave)
        self._writer.close(wait_s)
        self.disk.close(wait_s)

    # --- what is written --------------------------------------------------------------

    def persist(self, effect: Any, then: Callable[[int, str], object]) -> None:
        """Write what the core's Persist says; `then` gets its number, and an error."""
        self._waiting.append((effect, then))
        self.write()

    def remember(self, **facts: str) -> None:
        """Keep facts beside the tasks; at the next start they are in `meta`."""
        self._facts = {**self._facts, **facts}
        self.write()

    def write(self) -> None:
        """Write what waits, now or right after the transaction that is under way."""
        self._writer.do(self._write, self._on_written)

    def _on_written(self, result: Any, _: Any) -> None:
        writes, errors, trouble = result
        if trouble != self._trouble:
            self._trouble = trouble
            self._on_trouble(trouble)
        if trouble:
            self._loop.timers.setdefault(self.write, clock() + RETRY_S)
        for (effect, then), error in zip(writes, errors):
            then(effect.number, error)

    # --- the writer's thread ----------------------------------------------------------

    def _write(self) -> tuple[Any, list[str], str]:
        """Write all that waits in one transaction; if that fails, each in its own."""
        writes = [self._waiting.popleft() for _ in range(len(self._waiting))]
        effects = [effect for effect, _ in writes]
        has_more = self.printed or self._facts != self._saved
        if self._is_sound and not (writes or has_more):
            return [], [], ""  # The transaction before this one had it all.
        trouble = "" if self._is_sound else self._look()
        trouble = trouble or self._commit(effects)
        errors = [""] * len(effects)
        if trouble:
            why = self._look()
            errors = [self._commit([effect], why) for effect in effects]
            trouble = why or trouble
            while sum(map(len, self.printed.copy().values())) > PRINTED_BYTES_MAX:
                del self.printed[next(iter(self.printed.copy()))]  # the oldest
        self._is_sound = not trouble
        return writes, errors, trouble

    def _commit(self, effects: list[Any], trouble: str = "") -> str:
        """Write all or nothing, fsynced; say why if that fails."""
        run, meta = self._db.execute, self._facts
        printed = {} if trouble else self.printed.copy()
        try:
            os.stat(self._queue + "/db")  # SQLite goes on with a file that was removed
            if self._db.in_transaction:  # the last one, which failed
                run("ROLLBACK")
            if trouble and any(map(self._is_new, effects)):
                return trouble  # For changes there is room, also on a full disk.
            if not self._is_sound:
                # What a failed fsync left in the log may be gone from the disk, and is
                # still read back from memory. So it leaves the log before more comes.
                run("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
                self._saved = {}  # so that something is written in any case
            run("BEGIN")
            for effect in effects:
                self._put(effect.rows.items())
            changed = [*meta.items() - self._saved.items()]
            changed += [fact for effect in effects for fact in effect.meta.items()]
            self._put((FACT + name, text) for name, text in changed)
            self._put_outputs(printed)
            run("COMMIT")
        except Exception as problem:  # Of whatever kind: who waits is to be told.
            self._is_sound = False
            return self._words(problem)
        self._saved = meta
        for digest in printed:
            self.printed.pop(digest, None)
        return ""

    def _is_new(self, effect: Any) -> bool:
        """Say whether it adds a task."""
        keys = (key.encode() for key, row in effect.rows.items() if row)
        return not all(self._db.execute(READ, (k, k + b"\0")).fetchone() for k in keys)

    def _put(self, rows: Iterable[tuple[str, Any]]) -> None:
        """Write rows, and drop those without a text.

        Many in one statement: after each, this thread waits 5 ms for a busy loop.
        """
        left = ((key.encode(), str(row).encode()) for key, row in rows)
        for some in iter(lambda: list(islice(left, ROWS_MAX)), []):
            put = [value for row in some if row[1] for value in sealed(*row)]
            gone = [key for key, text in some if not text]
            if put:
                self._db.execute(PUT + ", (?, ?, ?)" * (len(put) // 3 - 1), put)
            if gone:
                self._db.execute(DROP % ", ".join("?" * len(gone)), gone)

    def _put_outputs(self, printed: dict[str, bytes]) -> None:
        """Keep small outputs; if all are too many, the oldest eighth goes."""
        rows = [(digest.encode(), data) for digest, data in printed.items()]
        self._db.executemany(PUT_OUTPUT, rows)
        self._outputs_bytes += sum(map(len, printed.values()))
        if self._outputs_bytes > OUTPUTS_BYTES_MAX:
            query = "SELECT coalesce(sum(length(data)), 0), min(n), max(n) FROM outputs"
            self._outputs_bytes, first, last = self._db.execute(query).fetchone()
            if self._outputs_bytes > OUTPUTS_BYTES_MAX:
                oldest = (first + (last - first) // 8,)
                self._db.execute("DELETE FROM outputs WHERE n <= ?", oldest)

    def _look(self) -> str:
        """Make a file, as tasks do; say why that fails."""
        look, ballast = self.home + "/look", self.home + "/ballast"
        try:
            open(look, "wb").close()
            os.unlink(look)
            discard(ballast)
            if free_bytes(self.home) < 2 * BALLAST_BYTES:
                return self._words(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))
            with open(ballast, "wb", 0) as file:
                os.posix_fallocate(file.fileno(), 0, BALLAST_BYTES)
        except OSError as problem:
            if problem.errno not in (errno.EOPNOTSUPP, errno.EINVAL):
                return self._words(problem)
        return ""

    def _words(self, problem: Exception) -> str:
        """Say what is wrong with the state directory."""
        text = str(problem.strerror if isinstance(problem, OSError) else problem)
        if type(problem) is DatabaseError:
            text += "; start this node again, that repairs it"
        return "can't write to %s: %s" % (self.home, text)

    # --- what tasks printed -----------------------------------------------------------

    def keep_output(self, data: bytes) -> str:
        """Keep a small output, from the next `write` on; any thread may."""
        digest = digest_of(data)
        self.printed[digest] = data
        return digest

    def output(self, digest: str) -> Start:
        """Find a small output: its bytes, or None."""
        return self._writer.aside(self.find, digest)

    def find(self, digest: str) -> Any:
        """Give what `output` gives, but not in the loop."""
        if digest in self.printed:
            return self.printed[digest]
        query = "SELECT data FROM outputs WHERE digest = ?"
        with contextlib.suppress(DatabaseError, TypeError):  # none, or a damaged one
            (found,) = self._db.execute(query, (digest.encode(),)).fetchone()
            return found if digest_of(found) == digest else None

    # --- files ------------------------------------------------------------------------

    def path(self, digest: str) -> str:
        """Give where a file, or a large output, is or would be."""
        return "%s/files/%s" % (self.home, digest)

    def keep(self, pieces: Iterable[bytes], size: int) -> str:
        """Take a file of about that size in, not in the loop; give its digest."""
        self.make_room(size + FREE_BYTES)
        if free_bytes(self.home) < size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        path = self.path("part-" + os.urandom(8).hex())
        try:
            with open(path, "xb") as file:
                digest = digest_of_all(pieces, file.write)
            return self.adopt(path, digest)
        finally:
            discard(path)

    def adopt(self, path: str, digest: str = "") -> str:
        """Give a file of this directory its name, fsynced; not in the loop."""
        digest = digest or digest_of_all(pieces_of(path))
        to = self.path(digest)
        if os.path.exists(to) and os.path.getsize(to) == os.path.getsize(path):
            os.utime(to)  # That content is used again now.
        else:
            sync(path)
            os.rename(path, to)
            sync(self.path(""))
        return digest

    def make_room(self, size: int, age_s: float = 0.0) -> None:
        """Drop what no unfinished task needs until so much is free; not in the loop.

        What wasn't used for longest goes first; what was used within `age_s` stays.
        """
        if self._tasks is None or free_bytes(self.home) >= size:
            return
        tasks = list(self._tasks.records.live.values())  # at once: the loop changes it
        unfinished = (t for t in tasks if t.state.value in ("waiting", "running"))
        needed = {file.digest for task in unfinished for file in task.needs.files}
        names = set(filter(DIGEST.fullmatch, os.listdir(self.path(""))))
        names -= needed.union(self.new.copy())
        with contextlib.suppress(FileNotFoundError):  # Another thread makes room, too.
            for at, name in sorted((os.path.getmtime(self.path(n)), n) for n in names):
                is_old = abs(time.time() - at) >= age_s
                if is_old and free_bytes(self.home) < size:
                    self.files.discard(name)
                    os.unlink(self.path(name))


# --- the directory --------------------------------------------------------------------


def take(home: str) -> int:
    """Make sure that the directory is there, private, and nobody else's; lock it."""
    os.makedirs(home, 0o700, exist_ok=True)
    facts = os.stat(home)
    if facts.st_uid != os.geteuid() or facts.st_mode & 0o022 and os.listdir(home):
        text = "the state directory %s is another user's, or others could write to it; "
        raise Quit(text % home + "set LEORONIC_HOME to a new one")
    lock = os.open(home + "/lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        owner = os.read(lock, 32).decode("ascii", "replace").strip()
        os.close(lock)
        text = "the state directory %s is in use by process %s; stop that, or set "
        text += "LEORONIC_HOME to another directory"
        raise InUse(text % (home, owner)) from None
    with contextlib.suppress(OSError):  # a full disk, or one without modes
        os.chmod(home, 0o700)
        os.pwrite(lock, b"%-10d\n" % os.getpid(), 0)
    return lock


def free_bytes(path: str) -> int:
    """Give what is free on a disk for this user."""
    facts = os.statvfs(path)
    return facts.f_bavail * facts.f_frsize


def discard(path: str) -> None:
    """Remove a file, if it is there."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def sync(path: str) -> None:
    """Make sure that a file, or the names in a folder, are on the disk."""
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    except OSError as problem:
        if problem.errno != errno.EINVAL:  # FAT and the like
            raise
    finally:
        os.close(fd)


def pieces_of(found: bytes | str) -> Iterator[bytes]:
    """Give a content: its bytes, or what is under its path."""
    if isinstance(found, bytes):
        yield found
    else:
        with open(found, "rb", 0) as file:
            yield from iter(partial(file.read, PIECE_BYTES), b"")


def digest_of(data: bytes) -> str:
    """Give the SHA-256 by which something is kept."""
    return str(sha256(data).hexdigest())


def digest_of_all(pieces: Iterable[bytes], also: Callable[[bytes], Any] = len) -> str:
    """Give the SHA-256 of a file; each piece is `also` handed to a function."""
    import hashlib

    summary = hashlib.sha256()
    for piece in pieces:
        summary.update(piece)
        also(piece)
    return summary.hexdigest()


# --- the database ---------------------------------------------------------------------


def sealed(key: bytes, value: bytes) -> tuple[bytes, bytes, bytes]:
    """Make a row with its hash."""
    return key, value, blake2b(value, key=key[:64], digest_size=8).digest()


def is_sound(key: Any, value: Any, mark: Any) -> bool:
    """Say whether a row is what was written; flipped bits may change types, too."""
    return type(key) is type(value) is bytes and sealed(key, value)[2] == mark


def opened(path: str) -> Connection:
    """Open a database, whatever its state."""
    db = connect(path, timeout=0, check_same_thread=False, cached_statements=8)
    db.isolation_level = None
    db.text_factory = bytes  # a flipped bit may make text of it
    for pragma in PRAGMAS:
        db.execute("PRAGMA " + pragma).fetchall()
    return db


def checked(path: str) -> Connection:
    """Open a database that can be trusted; DatabaseError says why it can't."""
    db = opened(path)
    verdict = db.execute("PRAGMA quick_check(1)").fetchone()[0]
    if verdict != b"ok":
        raise DatabaseError(verdict.decode("utf-8", "replace"))
    if not all(starmap(is_sound, db.execute(READ, (b"", b"\xff")))):
        raise DatabaseError("a row doesn't match its hash")
    return db


def make(folder: str, damaged: str = "") -> None:
    """Make a database, with all that can be read of a damaged one."""
    os.makedirs(folder, 0o700, exist_ok=True)
    for name in os.listdir(folder):  # of a try that was cut short
        os.unlink(folder + "/" + name)
    db = opened(folder + "/db")
    for statement in SCHEMA:
        db.execute(statement)
    if damaged:
        db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        db.execute("BEGIN")
        with contextlib.suppress(DatabaseError, ValueError):
            salvage(damaged, folder, db)
        db.execute("COMMIT")
        discard(folder + "/copy")
        discard(folder + "/copy-wal")
    # Closing would do this too, but never say that it failed.
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    db.close()
    sync(folder)
    sync(os.path.dirname(folder))


def salvage(damaged: str, folder: str, new: Connection) -> None:
    """Take over what can be read and is sound, by way of a copy beside the new one.

    The tree is entered at many places, and read both ways from each: so damage costs
    only what is close to it.
    """
    import subprocess

    for end in ("", "-wal"):
        words = ["dd", f"if={damaged}/db{end}", f"of={folder}/copy{end}"]
        words += [f"bs={PAGE_BYTES}", "conv=noerror,sync"]  # past bad sectors, too
        subprocess.run(words, stderr=subprocess.DEVNULL)
    # Without a sound first page SQLite refuses all. It is the same in each database but
    # for the number of pages.
    with open(folder + "/db", "rb") as sound, open(folder + "/copy", "r+b") as copy:
        first = bytearray(sound.read(PAGE_BYTES))
        pages = max(os.fstat(copy.fileno()).st_size // PAGE_BYTES, 1)
        first[28:32] = pages.to_bytes(4, "big")
        copy.write(first)
    old = opened(folder + "/copy")
    entries = sorted([b"", END, *(b"%d" % n for n in range(1000))])
    for order in ("DESC", "ASC"):
        for ends in zip(entries, entries[1:]):
            with contextlib.suppress(DatabaseError):
                rows = old.execute(READ + order, ends)
                new.executemany(PUT, (row for row in rows if is_sound(*row)))
        with contextlib.suppress(DatabaseError):  # `find` checks the digest
            outputs = "SELECT digest, data FROM outputs ORDER BY n " + order
            new.executemany(PUT_OUTPUT, old.execute(outputs))
