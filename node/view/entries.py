"""What a caller says about its files, and the forms in which that travels. Pure."""

from __future__ import annotations

import json
import stat
import zlib
from hashlib import sha256
from typing import Dict, Iterable

from leoronic.shared.file_status import Stamp
from node import packed_json
from node.legacy import old_indexes
from records.checks import flag, mapping, sequence, string
from records.compat import NamedTuple

CHUNK_BYTES = 128 << 10  # of a file; the kernel reads this much at a time
EXPANDED_BYTES_MAX = 64 << 20  # of a listing: about 500,000 names
OWN_BYTES_MAX = 256 << 20  # ... if this machine has made it
LOOKUPS_MAX = 200  # in a huge folder; more round trips would cost more than its names
COMPARED_BYTES_MAX = (
    256 << 20
)  # The caller must read them before its answer is overdue.
AT_CALLER = -1  # in place of an offset, for a lent input that the store lacks
SIGNED_MAX, UNSIGNED_MAX = 2**63 - 1, 2**64 - 1

# Why a caller does not answer a request.
WITHHELD = "withheld"
CHANGED = "changed"  # It is no longer as it was at the add.
TOUCHED = "touched"  # Its status has changed, and too much is read to compare it.
FORBIDDEN = "forbidden"  # The caller may not read it either.
SET_ID = "set-id"  # Such a program cannot work in a view; see privileged.py.
TOO_LARGE = "too large"  # The server says this of a listing.
UNFOLLOWED = "unfollowed"  # a link of the directory into a mount that hung at the add
NO_DISK = "no disk"  # Its disk is away for now.
AWAY = "away"  # There was no answer.


class Denied(Exception):
    """A request about a path has no answer, for one of the reasons above."""

    def __init__(self, why: str, path: str) -> None:
        super().__init__(why, path)
        self.why = why
        self.path = path


class FileRow(NamedTuple):
    """A file, directory or link. With a `target` but another mode, behind a link."""

    mode: int
    size: int = 0
    modified_ns: int = 0
    changed_ns: int = 0
    inode: int = 1
    is_mine: bool = True  # the caller has an owner's rights
    target: str = ""
    device: int = 0  # It is no part of a version, since a reboot may change it.
    # It tells apart versions with one status. The caller sets it to 1 on a disk that
    # hides edits, and a mirror then reads the file with a salt of its job's.
    salt: int = 0

    @property
    def is_directory(self) -> bool:
        """Whether it is a directory."""
        return stat.S_ISDIR(self.mode)

    @property
    def is_file(self) -> bool:
        """Whether it is a regular file."""
        return stat.S_ISREG(self.mode)

    @property
    def stamp(self) -> Stamp:
        """The part of it that a write may change."""
        return Stamp._make(self[1:5])

    @property
    def chunks(self) -> int:
        """How many chunks a file has."""
        return -(-self.size // CHUNK_BYTES)

    def may_be(self, other: FileRow) -> bool:
        """Return whether both may describe one file, and show no write to it."""
        is_one_file = self.inode == other.inode or bool(self.salt)
        return self.is_file and self[1:3] == other[1:3] and is_one_file

    def as_link(self) -> FileRow:
        """Return the link that leads here."""
        size = len(self.target.encode("utf-8", "surrogateescape"))
        return self._replace(mode=stat.S_IFLNK | 0o777, size=size)


_ROW_TYPES = int, int, int, int, int, bool, str, int, int
Folder = Dict[str, FileRow]  # by name
GONE = FileRow(
    stat.S_IFREG, 1
)  # A name that was removed after the add; it cannot be used.
FOLDER = FileRow(stat.S_IFDIR | 0o755, 4096)  # one of which nothing more is known
# These rows tell only the kind of an entry: one in a huge folder, or one that leads to
# a mount which may hang. A view asks for the real row when a task looks the name up.
SOME_FILE = FileRow(stat.S_IFREG, inode=0)
SOME_LINK = FileRow(stat.S_IFLNK, inode=0)
SOME_FOLDER = FileRow(stat.S_IFDIR, inode=0)
SOME_MOUNT = FileRow(stat.S_IFDIR, 1, inode=0)
UNEXAMINED = SOME_FILE, SOME_LINK, SOME_FOLDER, SOME_MOUNT


def whole(value: object, least: int = 0, most: int = SIGNED_MAX) -> int:
    """Parse a whole number."""
    if not isinstance(value, int) or isinstance(value, bool):
        raise ValueError("a whole number was expected")
    if not least <= value <= most:
        raise ValueError("a number is out of range")
    return value


def parse_row(value: object) -> FileRow:
    """Parse a FileRow. Raises ValueError."""
    if isinstance(value, list) and tuple(map(type, value)) == _ROW_TYPES:
        row = FileRow._make(value)  # A cold start parses thousands, so this is quicker.
        numbers = row[1] | row[2] | row[3] | row[4] | row[7] | row[8]
        if 0 <= row.mode <= 0o177777 and 0 <= numbers <= SIGNED_MAX:
            return row
    if isinstance(value, int) and 0 <= value < len(UNEXAMINED):
        return UNEXAMINED[value]
    *fields, device, salt = old_indexes.ROW.completed(sequence(value))
    mode, size, modified_ns, changed_ns, inode, is_mine, target = fields
    return FileRow(
        whole(mode, 0, 0o177777),
        whole(size),
        whole(modified_ns, -SIGNED_MAX),
        whole(changed_ns, -SIGNED_MAX),
        whole(inode, 0, UNSIGNED_MAX),
        flag(is_mine),
        string(target),
        whole(device, 0, UNSIGNED_MAX),
        whole(salt),
    )


def parse_name(value: object) -> str:
    """Parse a name in a directory. Raises ValueError."""
    name = string(value)
    if name in ("", ".", "..") or "/" in name or "\0" in name:
        raise ValueError("that is not a name")
    return name


def parse_absolute(value: object) -> str:
    """Parse an absolute path without dots or repeated slashes. Raises ValueError."""
    path = string(value)
    if not path.startswith("/"):
        raise ValueError("that is not an absolute path")
    for name in path.split("/")[1:] if path != "/" else ():
        parse_name(name)
    return path


def parse_folder(value: object) -> Folder:
    """Parse a listing. Raises ValueError."""
    return {parse_name(name): parse_row(row) for name, row in mapping(value).items()}


def as_json(value: object) -> bytes:
    """Return a value as one line of JSON."""
    return json.dumps(value, separators=(",", ":")).encode("ascii")


def pack(value: object) -> bytes:
    """Return a value as compressed JSON."""
    return zlib.compress(as_json(value), 1)


def pack_folder(folder: Folder) -> bytes:
    """Like `pack`, with a number for each unexamined row."""
    numbers = {row: number for number, row in enumerate(UNEXAMINED)}
    return pack({name: numbers.get(row, row) for name, row in folder.items()})


def unpack(data: bytes, is_own: bool = False) -> object:
    """Undo `pack`. Raises OverLimit or ValueError."""
    return packed_json.load(data, OWN_BYTES_MAX if is_own else EXPANDED_BYTES_MAX)


def short_hash(data: bytes) -> str:
    """Return 128 bits of a SHA-256."""
    return sha256(data).hexdigest()[:32]


def version_key(path: str, row: FileRow) -> str:
    """Return a name for one version of a file; a chunk's name adds its number."""
    salt = [row.salt] if row.salt else []
    return short_hash(ascii((path, *row[1:5], *salt)).encode())


def stamp(mode: int, size: int, modified_ns: int, changed_ns: int, inode: int) -> str:
    """Return what a lookup has depended on. A directory's times change too often."""
    if stat.S_ISDIR(mode):
        return "%x %x" % (mode, inode)
    return "%x %x %x %x %x" % (mode, inode, size, modified_ns, changed_ns)


def hash_of_names(names: Iterable[str]) -> str:
    """Return what a listing has depended on."""
    return short_hash(ascii(sorted(names)).encode())
