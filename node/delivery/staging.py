"""Writing the files of a result under temporary names, beside their destinations.

The names follow from the result, so a delivery that is repeated after a crash finds
what the first one left (stale_temporaries.py). Everything here may block.
"""

from __future__ import annotations

import os
from contextlib import closing, suppress
from hashlib import sha256
from typing import BinaryIO, Callable, Generator, Iterable, Mapping

from node.contents.disk_presence import DiskHold, room_at
from node.contents.filesystem import PART_PREFIX, create_private, write_all
from node.contents.manifest import BadManifest, Entry, Kind, Manifest, Writing
from node.delivery.syncing import SYNC_EACH_MAX
from node.disk import PIECE_BYTES, discard, no_space, open_unblocked, start_flushing
from node.errors import FileChanged, words
from records.compat import NamedTuple

Pieces = Generator[bytes, None, None]
# Given a digest, yields each copy of that content that is worth trying.
Copies = Callable[[str], Iterable[Pieces]]


class ContentUnavailable(Exception):
    """No node has an intact copy of a part of the result.

    `changed` is set if a store referred to a delivered file that has changed since. It
    is that file's path, or a phrase for the user if the file is on another node.
    """

    def __init__(self, what: str, changed: str = "") -> None:
        super().__init__(what)
        self.changed = changed


class StagedEntry(NamedTuple):
    """An entry that waits under a temporary name for its destination."""

    entry: Entry
    temporary: str
    destination: str
    is_behind_link: bool  # a link at home leads there


class EqualInput(NamedTuple):
    """A file that has had the contents of a result, and its status before the hash."""

    path: str
    status: os.stat_result


def prefix_of(name: str) -> str:
    """Return how the temporary files of the delivery with this name begin."""
    return PART_PREFIX + sha256(name.encode()).hexdigest()[:12]


class Staging:
    """The temporary files of one delivery. Use it in a `with` statement.

    `on_folder` is told of each folder before it gets such a file.
    """

    def __init__(
        self,
        name: str,
        copies: Copies,
        on_folder: Callable[[str], None] = lambda folder: None,
    ) -> None:
        self.prefix = prefix_of(name)
        self._copies = copies
        self._on_folder = on_folder
        # Given a digest and a path, links the stored content there instead of copying
        # it, and returns whether it could.
        self.link: Callable[[str, str], bool] = lambda digest, path: False
        self.equal_inputs: Mapping[str, EqualInput] = {}  # by digest
        self.disks = DiskHold()  # of the destination
        # After a full disk, a file is not even fetched until it fits.
        self.checks_room = False
        self._changed = ""
        self._folders: set[str] = set()
        self._pending: dict[str, None] = {}  # an ordered set of paths

    def __enter__(self) -> Staging:
        return self

    def __exit__(self, *exception: object) -> None:
        self.remove_all()

    def remove_all(self) -> None:
        """Remove the temporary files that have not been placed."""
        for path in self._pending:
            with suppress(OSError):
                os.unlink(path)

    def path(self, directory: str, number: int) -> str:
        """Return the temporary path for an entry's number in its manifest."""
        if directory not in self._folders:
            self._folders.add(directory)
            self._on_folder(directory)
        return f"{directory}/{self.prefix}_{number}"

    def stage(self, entry: Entry, manifest: Manifest, path: str) -> None:
        """Write a file or link. Raises ContentUnavailable, or the disk's OSError."""
        is_shareable = entry.is_large and entry.writing is not Writing.APPEND
        if entry.kind is Kind.LINK:
            discard(path)
            os.symlink(entry.target, path)
            self._pending[path] = None
        elif is_shareable and self.link(entry.digest, path):
            self._pending[path] = None
        elif entry.is_large:
            self.check_room(entry.size, os.path.dirname(path))
            self.stage_content(entry.digest, path)
        elif not self._write(_inline(manifest, entry), entry.digest, path):
            raise ContentUnavailable(entry.path)

    def check_room(self, size: int, folder: str) -> None:
        """With `checks_room`, raise OSError unless so many bytes fit into a folder."""
        room = room_at(folder) if self.checks_room else None
        if room is not None and room < size:
            raise no_space()

    def stage_content(self, digest: str, path: str) -> None:
        """Write a content, from the first node that has an intact copy."""
        self._changed = ""
        equal = self.equal_inputs.get(digest)
        if equal and self._write(_pieces_at(equal.path), digest, path):
            return
        if not any(self._write(copy, digest, path) for copy in self._copies(digest)):
            raise ContentUnavailable(digest, self._changed)

    def placed(self, path: str) -> None:
        """Note that a temporary file has been renamed."""
        del self._pending[path]

    def files(self) -> list[str]:
        """Return the temporary regular files, which must be synced before renaming."""
        return [path for path in self._pending if not os.path.islink(path)]

    def _write(self, pieces: Pieces, digest: str, path: str) -> bool:
        """Write a file, and return whether it has the digest."""
        self._pending[path] = None
        try:
            with closing(pieces), create_temporary(path) as file:
                self.disks.check()
                written = sha256()
                for piece in self._until_error(pieces):
                    written.update(piece)
                    write_all(file.fileno(), piece)
                    self.disks.check()
                if len(self._pending) <= SYNC_EACH_MAX:
                    start_flushing(file.fileno(), 0, file.tell())
        except OSError:
            del self._pending[path]
            with suppress(OSError):
                os.unlink(path)  # Its room may be enough for the next file.
            raise
        return written.hexdigest() == digest

    def _until_error(self, pieces: Pieces) -> Iterable[bytes]:
        """Yield what arrives. If the source fails, the digest will not match."""
        try:
            yield from pieces
        except FileChanged as error:
            self._changed = error.path
        except (OSError, BadManifest) as error:
            if words(error) == FileChanged.TEXT:  # Another node says so.
                self._changed = self._changed or "one of them"


def create_temporary(path: str) -> BinaryIO:
    """Create a private file. One that has its name is removed, never written into."""
    try:
        return create_private(path)
    except FileExistsError:  # left by a crash, and perhaps linked to its final name
        os.unlink(path)
        return create_private(path)


def _pieces_at(path: str) -> Pieces:
    with open_unblocked(path) as file:
        yield from iter(lambda: file.read(PIECE_BYTES) or b"", b"")


def _inline(manifest: Manifest, entry: Entry) -> Pieces:
    yield from manifest.inline_pieces(entry)
