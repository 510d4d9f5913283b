"""Writing an input for a run that may be stopped meanwhile. All of it may block."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from functools import partial
from typing import Callable, Iterable

from node.contents.content_store import ContentStore
from node.contents.filesystem import write_all
from node.kernel.file_calls import reflink
from records.needs import File

COPY_BYTES = 4 << 20  # between two looks at whether the run was stopped
CANNOT_SENDFILE = (errno.EINVAL, errno.ENOSYS)  # on some FUSE file systems


def copy_content(
    contents: ContentStore, file: File, fd: int, is_cancelled: Callable[[], bool]
) -> None:
    """Copy a content to an open file: by reflink where the file system has them."""
    with contents.opened(file.digest) as stored:
        if os.fstat(stored.fileno()).st_size != file.size:
            raise ValueError(f"the stored copy of {file.name} is damaged")
        with suppress(OSError):
            reflink(stored.fileno(), fd)
            return
        try:
            while not is_cancelled():
                if not os.sendfile(fd, stored.fileno(), None, COPY_BYTES):
                    return
        except OSError as error:
            if error.errno not in CANNOT_SENDFILE:
                raise
        write_pieces(iter(partial(stored.read, COPY_BYTES), b""), fd, is_cancelled)


def write_pieces(
    pieces: Iterable[bytes], fd: int, is_cancelled: Callable[[], bool]
) -> None:
    """Write to an open file. Raises ValueError once the run is stopped."""
    for piece in pieces:
        if is_cancelled():
            raise ValueError("the run was stopped")
        write_all(fd, piece)
