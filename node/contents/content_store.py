"""The content store: byte strings in files that are named by their SHA-256.

It holds tasks' inputs and results, and outputs too large for the database. Its methods
may block on the disk, so they are for threads, and any thread may call them. For large
data, a user's own file takes the place of the stored one (originals.py).

content_use.py knows which contents must stay, and eviction.py removes others when space
is short.

Invariants
1. A content has its name only once it is complete and synced.
2. Contents never take the last RESERVED_BYTES of the disk, which the database needs.
"""

from __future__ import annotations

import contextlib
import os
import threading
from itertools import islice
from typing import BinaryIO, Callable, Iterable, Iterator, Sequence

from node.contents.content_use import ContentUse
from node.contents.eviction import FREE_BYTES, RESERVED_BYTES, Eviction
from node.contents.hashing import DIGEST, digest_of_all, pieces_of
from node.contents.originals import Originals
from node.contents.partial_content import PartialContent
from node.disk import (
    PIECE_BYTES,
    Precedence,
    discard,
    free_bytes,
    no_space,
    sync,
    total_bytes,
)
from node.futures import NEVER
from records.digests import is_in_place
from records.estimates import Estimates

SMALL_OUTPUT_BYTES = 64 << 10  # outputs up to this size are in the database instead
BATCH_MAX = 100  # contents that are written before they are synced together
SPARE_RESERVE_BYTES_MAX = 2 << 30  # spare copies leave a quarter of the disk, or this
COPY_LIMIT_BYTES = 1 << 30  # unless LEORONIC_COPY_LIMIT is set
QUICK_SHARE = 32  # of that limit, so 32 MiB: see `quick_bytes_max`
KEPT_SHARE = 20  # Copies that no task needs take at most a twentieth of the disk.


class ContentStore:
    """The folder `files` of a state directory.

    Another process, the relay, may read through `path` without calling `open`.
    """

    def __init__(self, home: str) -> None:
        self.folder = home + "/files"
        self.held: dict[str, int] = {}  # the sizes of the contents that are here
        self.originals = Originals(home, self._on_found, self._on_changed)
        self.copy_limit = COPY_LIMIT_BYTES
        self.is_limit_given = False  # by the user, so that KEPT_SHARE does not apply
        self.use = ContentUse(self.held, self.originals)
        self.eviction = Eviction(self, self.use)
        self.first = Precedence()  # of what other machines are waiting for
        # Set by the owner, and called in threads.
        self.is_frozen: Callable[[], bool] = lambda: False
        self.on_stored: Callable[[str, int], object] = lambda digest, size: None
        self.on_dropped: Callable[[str], object] = lambda digest: None
        self.on_changed: Callable[[str, str], object] = lambda digest, path: None
        self.on_estimated: Callable[[str, Estimates], object] = lambda *what: None
        self._lock = threading.RLock()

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
            self.use.release(digests)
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
        self.use.mark_used(digest, is_fresh=True)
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
            self.eviction.make_room(size + leave_free, age_s=NEVER)
        else:
            self.eviction.make_room(size + FREE_BYTES)
            self.eviction.make_room(size + leave_free, age_s=0.0)
        with self._lock:
            if self.available() < size + leave_free:
                raise no_space()
            part = PartialContent(self.scratch_path(), size, digest)
            self.use.parts.add(part)
        try:
            yield part
        finally:
            with self._lock:
                self.use.parts.remove(part)
            part.close()
            discard(part.path)

    def has_spare_room(self) -> bool:
        """Return whether the disk has space for what only saves time."""
        return self.available() > 2 * FREE_BYTES + PIECE_BYTES

    def spare_reserve(self) -> int:
        """Return how much of the disk spare copies leave free."""
        quarter = total_bytes(self.folder) // 4
        return max(FREE_BYTES, min(quarter, SPARE_RESERVE_BYTES_MAX))

    def kept_bytes_max(self) -> int:
        """Return the bound on the copies that no unfinished task needs."""
        if self.is_limit_given:
            return self.copy_limit
        return min(self.copy_limit, total_bytes(self.folder) // KEPT_SHARE)

    def quick_bytes_max(self) -> int:
        """Return how much of a job's data is copied even if that is not necessary."""
        return self.copy_limit // (1 if self.is_limit_given else QUICK_SHARE)

    def _give_names(self, written: Sequence[tuple[str, str]], is_fresh: bool) -> None:
        """Sync files and rename each to its digest, unless that content is here."""
        new = {}
        for path, digest in written:
            with self._lock:  # A removal that has been decided must finish first.
                self.use.mark_used(digest, is_fresh)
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

    # --- removing ---------------------------------------------------------------------

    def drop(self, digests: Iterable[str], unused_since: float) -> None:
        """Forget contents, except those that are fresh or were used since that time."""
        if self.is_frozen():
            return
        digests = list(digests)
        with self._lock:
            idle = (each for each in digests if self.use.is_idle(each, unused_since))
            self.originals.remove(idle)
        for digest in digests:
            self.drop_copy(digest, unused_since)

    def drop_copy(self, digest: str, unused_since: float) -> None:
        """Like `drop`, but keep any reference to a user's file with this content."""
        with self._lock:
            if self.use.is_idle(digest, unused_since):
                self.unlink(digest)

    def drop_to_outline(self, digest: str, unused_since: float) -> None:
        """Like `drop_copy`, but a comrade keeps what --resume needs of a manifest."""
        from node.contents.manifest import BadManifest, outline_of

        if not self.use.is_ghosts:
            with contextlib.suppress(BadManifest, OSError):  # It is another content.
                self.originals.add_outline(digest, outline_of(self.path(digest)))
        self.drop_copy(digest, unused_since)

    def unlink(self, digest: str) -> None:
        """Remove the stored file of a content, even if it is in use."""
        with self._lock:
            size = self.held.pop(digest, 0)
            self.use.forget(digest)
            if not self.originals.has(digest):
                self.on_dropped(digest)
            path = self.path(digest)
            if os.path.islink(path):  # a result that did not fit this disk
                discard(os.path.realpath(path))
            discard(path)
            self.eviction.removed_bytes += size

    def last_use(self, digest: str) -> float:
        """Return when a content was last stored or used, by the wall clock."""
        try:
            return os.path.getmtime(self.path(digest))
        except OSError:
            return 0.0

    def available(self) -> int:
        """Return the free space, less what the parts being written still need."""
        with self._lock:
            promised = sum(max(part.size - part.written, 0) for part in self.use.parts)
        return free_bytes(self.folder) - promised
