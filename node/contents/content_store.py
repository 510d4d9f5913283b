"""The content store: byte strings in files that are named by their SHA-256.

It holds tasks' inputs and results, and outputs too large for the database. Its methods
may block on the disk, so they are for threads, and any thread may call them. For large
data, a user's own file takes the place of the stored one (originals.py).

When space is short, contents are evicted: outputs that have been printed here, then
inputs, delivered results and other outputs, each in the order of their last use. The
first kind goes early, since the user's file takes the same space again (D23). Outputs
that a command has yet to print are left to output_store.py. Three kinds always stay:

    needed   what unfinished tasks and undelivered results need; the core says which
    fresh    what was just stored and no record names yet, because its add or its run's
             end is still in progress
    all      while something in the state directory is set aside as damaged, since that
             may name any of them

Invariants
1. A content has its name only once it is complete and synced.
2. Contents never take the last RESERVED_BYTES of the disk, which the database needs.
"""

from __future__ import annotations

import contextlib
import os
import re
import threading
import time
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import BinaryIO, Callable, Collection, Iterable, Iterator, Sequence

from node.contents.originals import Originals
from node.disk import (
    PIECE_BYTES,
    Precedence,
    discard,
    free_bytes,
    no_space,
    start_flushing,
    sync,
    total_bytes,
)
from node.futures import NEVER
from node.loop import clock
from records.digests import is_in_place
from records.estimates import Estimates

SMALL_OUTPUT_BYTES = 64 << 10  # outputs up to this size are in the database instead
FLUSH_BYTES = 2 << 20  # of a part, handed to the disk at once
BATCH_MAX = 100  # contents that are written before they are synced together
FREE_BYTES = 64 << 20  # eviction tries to keep this much of the disk free, for tasks
RESERVED_BYTES = 12 << 20  # the journal calls the disk full at 8 MiB
SPARE_RESERVE_BYTES_MAX = 2 << 30  # spare copies leave a quarter of the disk, or this
UNREAD_S = 60.0  # an output this young may not have been shown to its user yet
COPY_LIMIT_BYTES = 1 << 30  # unless LEORONIC_COPY_LIMIT is set
KEPT_SHARE = 20  # Copies that no task needs take at most a twentieth of the disk.
FRESH_IDLE_S = 60.0  # with nothing stored for so long, no add is still in progress
FRESH_S_MAX = 6 * 3600.0  # ... nor one that began this long ago
UNSERVED_S = 3600.0  # how long a ghost does not evict results that no node has fetched

DIGEST = re.compile("[0-9a-f]{64}")
QUOTED_DIGEST = re.compile('"([0-9a-f]{64})')  # is found several times as fast
OUTPUT = re.compile(r'"(?:out|err)":\[[0-9]+,"([0-9a-f]{64})')  # in a record's text
_HEX_AS_ZERO, _ZEROS = bytes.maketrans(b"123456789abcdef", b"0" * 15), b"0" * 64
RUNS = '"runs":'  # in a record's text, digests after this are what its runs produced


def digest_of(data: bytes) -> str:
    """Return the SHA-256 that names a content."""
    return sha256(data).hexdigest()


def digests_in(text: str) -> Iterator[str]:
    """Yield what `DIGEST.findall` would, in a tenth of the time."""
    marks = text.encode("ascii", "replace").translate(_HEX_AS_ZERO)
    start = marks.find(_ZEROS)
    while start >= 0:
        yield text[start : start + len(_ZEROS)]
        start = marks.find(_ZEROS, start + len(_ZEROS))


def digest_of_all(
    pieces: Iterable[bytes], also: Callable[[bytes], object] = len
) -> str:
    """Return the SHA-256 of these pieces, and `also` pass each to a function."""
    summary = sha256()
    for piece in pieces:
        summary.update(piece)
        also(piece)
    return summary.hexdigest()


def pieces_of(content: bytes | str) -> Iterator[bytes]:
    """Yield a content that is given as its bytes or as its path."""
    if isinstance(content, bytes):
        yield content
    else:
        with open(content, "rb", 0) as file:
            size = min(os.fstat(file.fileno()).st_size or PIECE_BYTES, PIECE_BYTES)
            yield from iter(partial(file.read, size), b"")


class PartialContent:
    """A content that is being written, under a temporary name.

    The copy of a file in place is given its `digest`, since no hash could confirm it.
    """

    def __init__(self, path: str, size: int, digest: str = "") -> None:
        self._digest = digest
        self.path = path
        self.size = size  # as announced
        self.written = self._flushed = 0
        self._summary = sha256()
        self._file = open(path, "xb", 0)

    def write(self, piece: bytes) -> None:
        """Append a piece. Readers of `path` see it when this returns."""
        if not self._digest:
            self._summary.update(piece)
        rest = memoryview(piece)
        while rest:
            rest = rest[self._file.write(rest) :]
        self.written += len(piece)
        if self.written - self._flushed >= FLUSH_BYTES:
            start_flushing(self._file.fileno(), self._flushed, self.written)
            self._flushed = self.written

    def close(self) -> str:
        """Stop writing, and return the digest of what was written."""
        self._file.close()
        if self._digest:
            return self._digest if self.written == self.size else ""
        self.size = self.written  # It needs no more space.
        return self._summary.hexdigest()


class ContentStore:
    """The folder `files` of a state directory.

    Another process, the relay, may read through `path` without calling `open`.
    """

    def __init__(self, home: str) -> None:
        self.folder = home + "/files"
        self.is_ghosts = False
        self.held: dict[str, int] = {}  # the sizes of the contents that are here
        self.originals = Originals(home, self._on_found, self._on_changed)
        self.copy_limit = COPY_LIMIT_BYTES
        self.is_limit_given = False  # by the user, so that KEPT_SHARE does not apply
        self.lost_outputs = 0  # how many were evicted, for the doctor
        self.first = Precedence()  # of what other machines are waiting for
        # Set by the owner, and called in threads.
        # Of the tasks' inputs, `needed` lists only those that it is asked about.
        self.needed: Callable[[Collection[str]], set[str]] = lambda _: set(self.held)
        self.may_be_input: Callable[[str], bool] = lambda digest: True  # of a live task
        self.unread: Callable[[], set[str]] = set  # outputs that a command waits for
        self.make_more_room: Callable[[int, float], None] = lambda size, age_s: None
        self.shed_cache: Callable[[int], None] = lambda size: None  # that of views
        self.shed_packed: Callable[[], None] = lambda: None  # see packed_copies.py
        self.archived_bytes: Callable[[], int] = int  # what that could free
        self.is_frozen: Callable[[], bool] = lambda: False
        self.on_stored: Callable[[str, int], object] = lambda digest, size: None
        self.on_dropped: Callable[[str], object] = lambda digest: None
        self.on_changed: Callable[[str, str], object] = lambda digest, path: None
        self.on_estimated: Callable[[str, Estimates], object] = lambda *what: None
        self._lock = threading.RLock()
        self._parts: set[PartialContent] = set()
        self._fresh: dict[str, float] = {}  # when each was stored
        self._stored_at = 0.0  # ... and the latest of these times
        self._used: dict[str, float] = {}  # when each was last stored or named
        self._produced: set[str] = set()  # outputs and results
        self._unseen: set[str] = set()  # the outputs among them that nobody has taken
        self._printed: set[str] = set()  # the outputs that a command has printed here
        self._unserved: dict[str, float] = {}  # ... of which a ghost has the only copy

    def open(self) -> None:
        """Learn what is here, and remove what a crash left incomplete."""
        self.originals.load()
        for name in os.listdir(self.folder):
            if is_in_place(name) and os.lstat(self.path(name)).st_nlink > 1:
                os.unlink(self.path(name))  # A delivery was about to replace the file.
            elif DIGEST.fullmatch(name):
                size = self._size(name)  # None: a link whose target is gone
                if size is not None:
                    self.held[name] = size
            elif name.startswith("part-") or name.endswith(".part"):
                os.unlink(self.path(name))

    def path(self, digest: str) -> str:
        """Return where a content is, or would be. Does not block."""
        return f"{self.folder}/{digest}"

    def scratch_path(self) -> str:
        """Return a new path for a temporary file, which `open` would remove."""
        return self.path("part-" + os.urandom(8).hex())

    # --- stored or not ----------------------------------------------------------------

    def known(self) -> set[str]:
        """Return all that `drop` could remove. Does not block."""
        return {*self.held.copy(), *self.originals.sizes.copy()}

    def pieces(self, digest: str) -> Iterator[bytes]:
        """Yield a content, from the store or from the user's file."""
        if os.path.exists(self.path(digest)):
            return pieces_of(self.path(digest))
        return self.originals.pieces(digest)

    @contextlib.contextmanager
    def opened(self, digest: str) -> Iterator[BinaryIO]:
        """Open a content. Leaving raises OSError if the user's file has changed."""
        if os.path.exists(self.path(digest)):
            self.touch(digest)
            with open(self.path(digest), "rb", 0) as stored:
                yield stored
        else:
            with self.originals.opened(digest) as file:
                yield file

    def restore(self, digest: str) -> None:
        """Copy a content into the store, if only a user's files have it."""
        if digest not in self.held and self.originals.has(digest):
            size = self.originals.sizes[digest]
            self.keep_as(digest, self.originals.pieces(digest), size)

    def _on_found(self, digest: str, size: int) -> None:
        self.on_stored(digest, size)

    def _on_changed(self, digest: str, path: str) -> None:
        with self._lock:
            if digest not in self.held:
                self.on_changed(digest, path)

    # --- storing ----------------------------------------------------------------------

    def keep(self, pieces: Iterable[bytes], size: int) -> str:
        """Store a content of about this size as fresh, and return its digest."""
        return self.keep_many([(pieces, size)])[0]

    def keep_as(self, digest: str, pieces: Iterable[bytes], size: int) -> None:
        """Store a known content. Raises OSError, also if these are other bytes."""
        with self.part(size, digest=digest) as part:
            for piece in pieces:
                part.write(piece)
            if part.close() != digest:
                raise OSError("a copy is incomplete or damaged")
            self.adopt(part.path, digest, is_fresh=False)

    def keep_many(
        self, contents: Iterable[tuple[Iterable[bytes], int]], is_fresh: bool = True
    ) -> list[str]:
        """Store several contents, each given as pieces and size; return their digests.

        A batch is written completely before it is synced, which lets the file system
        flush it at once. If one content fails, the earlier ones are released.
        """
        digests: list[str] = []
        remaining = iter(contents)
        try:
            while True:
                stored = self._keep_batch(islice(remaining, BATCH_MAX), is_fresh)
                digests += stored
                if len(stored) < BATCH_MAX:
                    return digests
        except BaseException:
            self.release(digests)
            raise

    def _keep_batch(
        self, contents: Iterable[tuple[Iterable[bytes], int]], is_fresh: bool
    ) -> list[str]:
        written: list[tuple[str, str]] = []  # path and digest
        with contextlib.ExitStack() as parts:
            for pieces, size in contents:
                part = parts.enter_context(self.part(size))
                for piece in pieces:
                    part.write(piece)
                written.append((part.path, part.close()))
            self._give_names(written, is_fresh)
        return [digest for _, digest in written]

    def adopt(self, path: str, digest: str = "", is_fresh: bool = True) -> str:
        """Move a file on this disk into the store, and return its digest.

        If the store already has that content, the file stays where it is.
        """
        digest = digest or digest_of_all(pieces_of(path))
        self._give_names([(path, digest)], is_fresh)
        return digest

    def renew(self, digest: str, size: int) -> bool:
        """Treat a content as just stored, if it is here; return whether it is."""
        self.mark_used(digest, is_fresh=True)
        if not self.confirm([digest]) or not self.is_whole(digest, size):
            return False
        self.touch(digest)
        return True

    def is_whole(self, digest: str, size: int) -> bool:
        """Return whether a content is on the disk, and has this size."""
        return self._size(digest) == size

    def equals(self, digest: str, pieces: Iterable[bytes]) -> bool:
        """Return whether a content is on the disk, and consists of these pieces."""
        try:
            file = open(self.path(digest), "rb", 0)
        except OSError:
            return False
        stored = bytearray()  # A new buffer for each piece would cost page faults.
        with file:
            for piece in pieces:
                if len(stored) != len(piece):
                    stored = bytearray(len(piece))
                if file.readinto(stored) != len(piece) or stored != piece:
                    return False
            return not file.read(1)

    def touch(self, digest: str) -> None:
        """Note on the disk that a content was used, so that it is evicted later."""
        os.utime(self.path(digest))

    @contextlib.contextmanager
    def part(
        self, size: int, is_spare: bool = False, digest: str = ""
    ) -> Iterator[PartialContent]:
        """Reserve space for a content, or raise ENOSPC. Finish it with `adopt`.

        A spare copy leaves more space free, and evicts no output. The copy of a file in
        place leaves room for its task, or those of later tasks could fill the disk.
        """
        digest = digest if is_in_place(digest) else ""
        leave_free = RESERVED_BYTES + (size if digest else 0)
        if is_spare:
            leave_free = max(leave_free, self.spare_reserve())
            self.make_room(size + leave_free, age_s=NEVER)
        else:
            self.make_room(size + FREE_BYTES)
            self.make_room(size + leave_free, age_s=0.0)
        with self._lock:
            if self._available() < size + leave_free:
                raise no_space()
            part = PartialContent(self.scratch_path(), size, digest)
            self._parts.add(part)
        try:
            yield part
        finally:
            with self._lock:
                self._parts.remove(part)
            part.close()
            discard(part.path)

    def has_spare_room(self) -> bool:
        """Return whether the disk has space for what only saves time."""
        return self._available() > 2 * FREE_BYTES + PIECE_BYTES

    def spare_reserve(self) -> int:
        """Return how much of the disk spare copies leave free."""
        quarter = total_bytes(self.folder) // 4
        return max(FREE_BYTES, min(quarter, SPARE_RESERVE_BYTES_MAX))

    def kept_bytes_max(self) -> int:
        """Return the bound on the copies that no unfinished task needs."""
        if self.is_limit_given:
            return self.copy_limit
        return min(self.copy_limit, total_bytes(self.folder) // KEPT_SHARE)

    def _give_names(self, written: Sequence[tuple[str, str]], is_fresh: bool) -> None:
        """Sync files and rename each to its digest, unless that content is here."""
        new = {}
        for path, digest in written:
            with self._lock:  # A removal that has been decided must finish first.
                self.mark_used(digest, is_fresh)
            if self.is_whole(digest, os.path.getsize(path)):
                self.touch(digest)
            elif digest not in new:
                sync(path)
                new[digest] = path
        for digest, path in new.items():
            os.rename(path, self.path(digest))
        if new:
            sync(self.folder)
        self.confirm([digest for _, digest in written])

    def confirm(self, digests: Iterable[str]) -> list[str]:
        """Return those of these contents that are on the disk, and tell the owner."""
        found = []
        for digest in digests:
            with self._lock:
                size = self._size(digest)
                if size is not None:
                    found.append(digest)
                    self.held[digest] = size
                    self.on_stored(digest, size)
                elif digest in self.held:  # Somebody has removed it by hand.
                    del self.held[digest]
                    self.on_dropped(digest)
        return found

    def _size(self, digest: str) -> int | None:
        try:
            return os.path.getsize(self.path(digest))
        except FileNotFoundError:
            return None

    # --- what is in use ---------------------------------------------------------------

    def mark_used(self, digest: str, is_fresh: bool = False) -> None:
        """Protect a content from an eviction in progress, or if fresh, from any.

        Does not block.
        """
        self._used[digest] = clock()
        if is_fresh:
            self._fresh[digest] = self._stored_at = clock()

    def release(self, digests: Iterable[str]) -> None:
        """Say that no record is going to name these fresh contents. Does not block."""
        for digest in digests:
            self._fresh.pop(digest, None)

    def on_served(self, digests: Collection[str]) -> None:
        """Note that another node has taken copies. Does not block.

        A ghost stores no record of an add or of a delivery, so this is how it learns
        that it no longer has the only copy.
        """
        self._unseen.difference_update(digests)
        if self.is_ghosts:
            for digest in digests:
                self._fresh.pop(digest, None)
                self._unserved.pop(digest, None)

    def on_printed(self, digests: Iterable[str]) -> bool:
        """Let outputs that have reached their reader go first. Does not block.

        Returns whether any of them is stored here.
        """
        stored = [digest for digest in digests if digest in self.held]
        self._unseen.difference_update(stored)
        self._printed.update(stored)
        return bool(stored)

    def on_record(self, text: str) -> None:
        """Take note of a stored record: the contents it introduces are no longer fresh.

        A record with runs introduces only what they produced. Its inputs may be fresh
        again, for another add.
        """
        originals = self.originals.sizes
        if not (self.held or originals):
            return
        needs, has_runs, runs = text.partition(RUNS)
        named = QUOTED_DIGEST.findall(runs if has_runs else needs)
        introduced = {d for d in named if d in self.held or d in originals}
        now = clock()
        for digest in introduced:
            self._used[digest] = now
        self.release(introduced)
        if has_runs and introduced:
            if self.is_ghosts:
                new = introduced - self._produced
                self._unserved.update(dict.fromkeys(new, now))
            self._produced.update(introduced)
            outputs = introduced.intersection(OUTPUT.findall(runs))
            self._unseen.update(outputs - self._printed)

    def is_fresh(self, digest: str, idle_s: float = FRESH_IDLE_S) -> bool:
        """Return whether a record may be about to name a content."""
        stored_at = self._fresh.get(digest)
        now = clock()
        if stored_at is None or now > stored_at + FRESH_S_MAX:
            return False
        return bool(self._parts) or now < self._stored_at + idle_s

    # --- removing ---------------------------------------------------------------------

    def make_room(self, size: int, age_s: float = UNREAD_S) -> None:
        """Evict contents until so many bytes are free, as far as that is possible.

        An output younger than `age_s` stays.
        """
        if self._available() >= size:
            return
        self.shed_packed()
        self.shed_cache(size)
        if not self.stored_bytes() or self.is_frozen():
            return
        began = clock()
        self.evict(self.unneeded(), size, age_s, began)
        if self._available() < size:
            self.make_more_room(size, age_s)

    def evict_printed(self) -> None:
        """Evict printed outputs, as far as they take the room of `spare_reserve`."""
        size = self.spare_reserve()
        if self._available() < size and not self.is_frozen():
            began = clock()
            printed = self._printed.copy()
            self.evict(printed - self.needed(printed) - self.unread(), size, 0.0, began)

    def evict(self, digests: set[str], size: int, age_s: float, began: float) -> None:
        """Do `make_room` with these contents, unless used since `began`."""
        ranked = sorted(
            (
                digest in self._unseen,
                digest not in self._printed,
                digest in self._produced,
                self.last_use(digest),
                digest,
            )
            for digest in digests
            if digest in self.held
        )
        for is_output, _, _, used_at, digest in ranked:
            if self._available() >= size:
                break
            is_young = is_output and abs(time.time() - used_at) < age_s
            if not is_young and self._may_evict(digest):
                self.drop_to_outline(digest, began)
                self.lost_outputs += is_output and digest not in self.held

    def unneeded(self) -> set[str]:
        """Return the contents that neither the core nor a command needs."""
        held = set(self.held)
        return held - self.needed(held) - self.unread()

    def reclaimable_bytes(self, directory: str) -> int:
        """Return how much more would be free in a directory after all evictions."""
        archived = self.archived_bytes()
        is_useful = (self.held or archived) and self.shares_disk_with(directory)
        if not is_useful or self.is_frozen():
            return 0
        size = sum(self.held.get(d, 0) for d in self.unneeded() if self._may_evict(d))
        return size if not archived or self.unread() else size + archived

    def lacks(self, size: int) -> int:
        """Return by how much so many more bytes would not fit, after all evictions."""
        lacking = size + RESERVED_BYTES - self._available()
        return (
            max(lacking - self.reclaimable_bytes(self.folder), 0) if lacking > 0 else 0
        )

    def shares_disk_with(self, directory: str) -> bool:
        """Return whether evictions free space in that directory."""
        return os.stat(directory).st_dev == os.stat(self.folder).st_dev

    def _may_evict(self, digest: str) -> bool:
        produced_at = self._unserved.get(digest)
        is_only_copy = produced_at is not None and clock() < produced_at + UNSERVED_S
        return not is_only_copy and not self.is_fresh(digest)

    def drop(self, digests: Iterable[str], unused_since: float) -> None:
        """Forget contents, except those that are fresh or were used since that time."""
        if self.is_frozen():
            return
        digests = list(digests)
        with self._lock:
            idle = (each for each in digests if self._is_idle(each, unused_since))
            self.originals.remove(idle)
        for digest in digests:
            self.drop_copy(digest, unused_since)

    def _is_idle(self, digest: str, since: float) -> bool:
        is_in_use = digest in self._used and self._used[digest] >= since
        return not (is_in_use or self.is_fresh(digest))

    def drop_copy(self, digest: str, unused_since: float) -> None:
        """Like `drop`, but keep any reference to a user's file with this content."""
        with self._lock:
            if self._is_idle(digest, unused_since):
                self.unlink(digest)

    def drop_to_outline(self, digest: str, unused_since: float) -> None:
        """Like `drop_copy`, but a comrade keeps what --resume needs of a manifest."""
        from node.contents.manifest import BadManifest, outline_of

        if not self.is_ghosts:
            with contextlib.suppress(BadManifest, OSError):  # It is another content.
                self.originals.add_outline(digest, outline_of(self.path(digest)))
        self.drop_copy(digest, unused_since)

    def unlink(self, digest: str) -> None:
        """Remove the stored file of a content, even if it is in use."""
        with self._lock:
            self.held.pop(digest, None)
            self._produced.discard(digest)
            self._unseen.discard(digest)
            self._printed.discard(digest)
            self._used.pop(digest, None)
            self._unserved.pop(digest, None)
            self._fresh.pop(digest, None)
            if not self.originals.has(digest):
                self.on_dropped(digest)
            path = self.path(digest)
            if os.path.islink(path):  # a result that did not fit this disk
                discard(os.path.realpath(path))
            discard(path)

    def last_use(self, digest: str) -> float:
        """Return when a content was last stored or used, by the wall clock."""
        try:
            return os.path.getmtime(self.path(digest))
        except OSError:
            return 0.0

    def _available(self) -> int:
        """Return the free space, less what the parts being written still need."""
        with self._lock:
            promised = sum(max(part.size - part.written, 0) for part in self._parts)
        return free_bytes(self.folder) - promised

    def stored_bytes(self) -> int:
        """Return the size of all contents and archived outputs together."""
        return sum(self.held.copy().values()) + self.archived_bytes()
