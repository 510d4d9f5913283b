"""Files as a tar stream, for leoronic_send_file and leoronic_get_all_files.

What a tar header has no field for is JSON in the member's pax comment: `time` in
nanoseconds, `missing` or `left_out` with a reason, and last the number of `files`.
A member cancels the one before it if that has the same name. That is how a file that
breaks off is reported after its size has been promised.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import json
import os
import stat
from typing import Iterator, Mapping, Sequence

from node.contents.filesystem import CHANGED
from node.contents.protected import Protected
from node.disk import PIECE_BYTES
from node.errors import words

BLOCK_BYTES = 512
FILE, DIRECTORY, NOTE = b"0", b"5", b"6"  # tar's types; a FIFO stands for a mere note
COLLECTED = ".leoronic_collected"  # marks a copy of a node's working directory


def pack_directory(
    top: str, known: Mapping[str, Sequence[int]], protected: Protected
) -> Iterator[bytes]:
    """Yield a working directory, without the files that the other end already has.

    `known` has their size and time, by path. What is private is left out silently.
    """
    top = os.path.realpath(top)
    files = 0
    pending = [""]
    while pending:
        prefix = pending.pop()
        try:
            names = sorted(os.listdir(os.path.join(top, prefix)))
        except OSError as error:
            if not prefix:
                raise
            yield _header(prefix[:-1], missing=words(error))
            continue
        directory = os.path.normpath(os.path.join(top, prefix))
        for name in names:
            if protected.is_private(directory, name):
                continue
            path = prefix + name
            full = os.path.join(directory, name)
            try:
                status = os.lstat(full)
                yield from _member(full, path, status, known.get(path))
            except FileNotFoundError:
                continue  # It has just been removed.
            except OSError as error:
                yield _header(path, missing=words(error))
                continue
            files += stat.S_ISREG(status.st_mode)
            if stat.S_ISDIR(status.st_mode) and not _is_copy(full):
                pending.append(path + "/")
    yield _header(".", files=files)


def pack_file(full: str, path: str) -> Iterator[bytes]:
    """Yield one file, which the other end is to place at `path`."""
    with open(full, "rb") as file:
        before = os.fstat(file.fileno())
        problem = ""
        size = before.st_size
        yield _header(path, FILE, before, time=before.st_mtime_ns)
        for offset in range(0, size, PIECE_BYTES):
            promised = min(PIECE_BYTES, size - offset)
            piece = b""
            try:
                piece = file.read(promised)
            except OSError as error:
                problem = words(error)
            if len(piece) < promised:
                problem = problem or CHANGED
            yield piece.ljust(promised, b"\0")
        yield bytes(-size % BLOCK_BYTES)
        after = os.fstat(file.fileno())
        has_grown = after.st_size > size  # A log is taken as it was.
        if after.st_mtime_ns != before.st_mtime_ns and not has_grown:
            problem = problem or CHANGED
        if problem:
            yield _header(path, missing=problem)


def _member(
    full: str, path: str, status: os.stat_result, known: Sequence[int] | None
) -> Iterator[bytes]:
    if stat.S_ISREG(status.st_mode):
        if known != [status.st_size, status.st_mtime_ns]:
            yield from pack_file(full, path)
    elif stat.S_ISLNK(status.st_mode):
        yield _header(path, left_out="it is a link")
    elif not stat.S_ISDIR(status.st_mode):
        yield _header(path, left_out="it is not a regular file")
    elif not _is_copy(full):
        yield _header(path, DIRECTORY, status)


def _is_copy(directory: str) -> bool:
    """Return whether a directory was collected from some node before."""
    return os.path.lexists(os.path.join(directory, COLLECTED))


def _header(
    path: str,
    kind: bytes = NOTE,
    status: os.stat_result | None = None,
    **comment: object,
) -> bytes:
    import tarfile  # 1 MiB that most nodes never need

    member = tarfile.TarInfo(path)
    member.type = kind
    member.pax_headers = {"comment": json.dumps(comment)}
    if status is not None:
        member.mode = status.st_mode & 0o777
        member.mtime = int(status.st_mtime)
        member.size = status.st_size if kind == FILE else 0
    return member.tobuf(tarfile.PAX_FORMAT, "utf-8")
