"""The FUSE protocol, for a read-only file system. No I/O.

<linux/fuse.h> defines the structures, which are the same on 32 and 64 bits. Every
answer is valid until it is withdrawn, so the kernel asks each question once. Access
times are unknown, so every file counts as just used.
"""

from __future__ import annotations

import struct
import time
from enum import IntEnum
from typing import Sequence

from records.compat import NamedTuple, Protocol

HEADER = struct.Struct("=IIQQIII4x")  # length, opcode, unique, node, uid, gid, pid
REPLY_HEADER = struct.Struct("=IiQ")
ATTRIBUTES = struct.Struct("=3Q3q10I")
READ_BYTES = 16384  # for one request; nothing is ever written
ROOT_NODE = 1
MAJOR, MINOR = 7, 31
# ASYNC_READ, PARALLEL_DIROPS, CACHE_SYMLINKS
WANTED_FLAGS = 1 | 1 << 18 | 1 << 23
FOREVER_S = 1 << 30
PAGE_BYTES = 4096
KEEP_CACHE = 2
NOTIFY_INVAL_ENTRY, NOTIFY_STORE = 3, 4


class Opcode(IntEnum):
    """The requests that are understood."""

    LOOKUP = 1
    FORGET = 2
    GETATTR = 3
    READLINK = 5
    OPEN = 14
    READ = 15
    STATFS = 17
    INIT = 26
    READDIR = 28
    INTERRUPT = 36
    IOCTL = 39
    BATCH_FORGET = 42


class FileAttributes(Protocol):
    """What the kernel is told about a file, directory or link."""

    @property
    def mode(self) -> int: ...
    @property
    def size(self) -> int: ...
    @property
    def modified_ns(self) -> int: ...
    @property
    def changed_ns(self) -> int: ...
    @property
    def inode(self) -> int: ...
    @property
    def target(self) -> str: ...
    @property
    def is_file(self) -> bool: ...


class KernelRequest(NamedTuple):
    """A request. `first` and `second` are the numbers that its opcode has."""

    opcode: int
    unique: int
    node: int
    thread: int
    name: str = ""
    first: int = 0
    second: int = 0


_NUMBERS = {
    int(Opcode.READ): struct.Struct("=8xQI"),  # offset, size
    int(Opcode.READDIR): struct.Struct("=8xQI"),
    int(Opcode.INIT): struct.Struct("=4xI4xI"),  # minor version, flags
    int(Opcode.IOCTL): struct.Struct("=12xI"),  # the command
    int(Opcode.INTERRUPT): struct.Struct("=Q"),  # the request
}


def parse_request(data: bytes) -> KernelRequest:
    """Read one request. Raises ValueError."""
    try:
        length, opcode, unique, node, _, _, thread = HEADER.unpack_from(data)
        layout = _NUMBERS.get(opcode)
        numbers = layout.unpack_from(data, HEADER.size) if layout else ()
    except struct.error:
        raise ValueError("a request is cut short") from None
    if length != len(data):
        raise ValueError("a request has the wrong length")
    name = data[HEADER.size : -1] if opcode == Opcode.LOOKUP else b""
    if opcode == Opcode.LOOKUP and (name in (b"", b".", b"..") or b"/" in name):
        raise ValueError("that is not a name")
    text = str(name, "utf-8", "surrogateescape")
    return KernelRequest(opcode, unique, node, thread, text, *numbers)


def reply(unique: int, result: bytes | int) -> list[bytes]:
    """Return the parts of the answer to a request: bytes, or an error number."""
    if isinstance(result, int):
        return [REPLY_HEADER.pack(REPLY_HEADER.size, -result, unique)]
    return [REPLY_HEADER.pack(REPLY_HEADER.size + len(result), 0, unique), result]


def greeting(request: KernelRequest, ahead_bytes: int) -> bytes:
    """Return the body of the answer to INIT."""
    version = (MAJOR, min(request.first, MINOR))
    flags = request.second & WANTED_FLAGS
    return struct.pack(
        "=4I2H2I36x", *version, ahead_bytes, flags, 64, 48, PAGE_BYTES, 1
    )


def opened() -> bytes:
    """Return the body of the answer to OPEN."""
    return struct.pack("=8xI4x", KEEP_CACHE)


def ioctl_result(data: bytes) -> bytes:
    """Return the body of the answer to IOCTL. The call returns the size of the data."""
    return struct.pack("=i12x", len(data)) + data


def stored(node: int, offset: int, data: bytes) -> bytes:
    """Return the message that puts pages of a file into the kernel's cache."""
    body = struct.pack("=QQI4x", node, offset, len(data))
    size = REPLY_HEADER.size + len(body) + len(data)
    return REPLY_HEADER.pack(size, NOTIFY_STORE, 0) + body + data


def withdrawn(parent: int, text: str) -> bytes:
    """Return the message after which the kernel looks a name up again."""
    name = text.encode("utf-8", "surrogateescape")
    body = struct.pack("=QI4x", parent, len(name)) + name + b"\0"
    return (
        REPLY_HEADER.pack(REPLY_HEADER.size + len(body), NOTIFY_INVAL_ENTRY, 0) + body
    )


def disk_status() -> bytes:
    """Return the body of the answer to STATFS."""
    return struct.pack("=40x3I28x", PAGE_BYTES, 255, PAGE_BYTES)


def _attributes(row: FileAttributes, owner: tuple[int, int]) -> bytes:
    times = time.time_ns(), row.modified_ns, row.changed_ns
    seconds, nanoseconds = zip(*(divmod(each, 10**9) for each in times))
    sectors = 0 if row.target and not row.is_file else -(-row.size // PAGE_BYTES) * 8
    head = row.inode, row.size, sectors, *seconds, *nanoseconds
    return ATTRIBUTES.pack(*head, row.mode, 1, *owner, 0, PAGE_BYTES, 0)


def status(row: FileAttributes, owner: tuple[int, int]) -> bytes:
    """Return the body of the answer to GETATTR."""
    return struct.pack("=Q8x", FOREVER_S) + _attributes(row, owner)


def entry(node: int, row: FileAttributes | None, owner: tuple[int, int]) -> bytes:
    """Return the body of the answer to LOOKUP. The kernel remembers an absence too."""
    head = struct.pack("=4Q8x", node, 0, FOREVER_S, FOREVER_S)
    return head + (bytes(ATTRIBUTES.size) if row is None else _attributes(row, owner))


def names(rows: Sequence[tuple[str, FileAttributes]], offset: int, size: int) -> bytes:
    """Return the body of the answer to READDIR, for the rows from that offset on."""
    body = bytearray()
    for index, (text, row) in enumerate(rows, offset):
        name = text.encode("utf-8", "surrogateescape")
        head = struct.pack("=QQII", row.inode, index + 1, len(name), row.mode >> 12)
        record = head + name + bytes(-len(name) % 8)
        if len(body) + len(record) > size:
            break
        body += record
    return bytes(body)
