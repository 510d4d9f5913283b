"""Finding and completing the file that gets a map's output. Remote functions.

The whole output is first collected in a draft beside the file. The file then gains the
lines that it lacks, and never loses one: if it has a line that is neither the job's nor
a message of ours, it stays as it is and the draft becomes NAME.1.
"""

from __future__ import annotations

import os
from binascii import a2b_base64
from contextlib import suppress
from functools import partial
from itertools import chain, count
from typing import IO, Iterator

from commands.inputs import own_logs
from commands.port.remote_work import WorkSite
from leoronic.shared.file_status import signature
from node.terminal import MESSAGE_MARK

BLOCK_BYTES = 1 << 20  # A longer line is compared in parts.


def locate_output(site: WorkSite, pid: str) -> tuple[str, str, int, bool] | None:
    """Return the node, path and size of a shell's output, and if that is filtered."""
    for path, is_filtered in own_logs.receivers_of(pid):
        if os.path.isfile(path):
            return site.lasting_id, path, os.path.getsize(path), is_filtered
    return None


def extend_draft(site: WorkSite, request: tuple[str, str, int, str]) -> None:
    """Add a block in base 64 to the draft for a file, at an offset."""
    path, draft, offset, block = request
    mode = os.stat(path).st_mode & 0o666 | 0o600  # It fails if the disk is away.
    with open(
        draft, "r+b" if offset else "xb", opener=partial(os.open, mode=mode)
    ) as file:
        file.seek(offset)
        file.write(a2b_base64(block))


def drop_draft(site: WorkSite, draft: str) -> None:
    """Remove a draft, if it is still there."""
    with suppress(OSError):
        os.unlink(draft)


def apply_draft(site: WorkSite, request: tuple[str, str, int]) -> str:
    """Complete a file from an offset on. Return the path that has the whole output."""
    from tempfile import TemporaryFile

    path, draft, start = request
    with open(path, "r+b") as old, open(draft, "rb") as new:
        os.fsync(new.fileno())
        before = os.fstat(old.fileno())
        old.seek(start)
        with TemporaryFile(dir=os.path.dirname(draft)) as merged:
            if before.st_size >= start and _merge(old, new, merged):
                if signature(os.stat(path)) == signature(before):
                    _write_back(merged, old, start, before.st_size)
                    os.unlink(draft)
                    return path
    other = next(x for x in (f"{path}.{n}" for n in count(1)) if not os.path.lexists(x))
    os.rename(draft, other)
    return other


def _lines(file: IO[bytes]) -> Iterator[bytes]:
    return iter(partial(file.readline, BLOCK_BYTES), b"")


def _merge(old: IO[bytes], new: IO[bytes], merged: IO[bytes]) -> bool:
    """Write the new lines and the old messages; say if that has every old line."""
    mark = MESSAGE_MARK.encode()
    olds = _lines(old)
    pending = next(olds, b"")
    for line in chain(_lines(new), [b""]):
        while pending.startswith(mark) and not line.startswith(pending):
            merged.write(pending)
            pending = next(olds, b"")
        if pending and line.startswith(pending):  # The last one may be cut short.
            pending = next(olds, b"")
        merged.write(line)
    return not pending


def _write_back(merged: IO[bytes], old: IO[bytes], start: int, size: int) -> None:
    """Write in place, which keeps links and open descriptors.

    The file grows first, so that a full disk leaves it as it was.
    """
    from shutil import copyfileobj

    merged.seek(size - start)
    try:
        with open(old.name, "ab") as end:
            copyfileobj(merged, end)
            end.flush()
            os.fsync(end.fileno())
    except OSError:
        old.truncate(size)
        raise
    merged.seek(0)
    for offset in range(start, size, BLOCK_BYTES):
        block = merged.read(min(BLOCK_BYTES, size - offset))
        if block != os.pread(old.fileno(), len(block), offset):
            old.seek(offset)
            old.write(block)
    old.flush()
    os.fsync(old.fileno())
