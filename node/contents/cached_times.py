"""The status of a file whose cached times may be wrong. Blocks on the disk.

When a program closes a file that it has only read, Linux's SMB client may show the
present as its modification time, until it next asks the server. That happens to files
that were written through the same mount, mostly after a restart of the server.
"""

from __future__ import annotations

import os

from leoronic.shared.file_status import Stamp, has_size_and_time, hides_edits
from node.kernel import file_calls


def checked_status(
    known: Stamp, path: str, status: os.stat_result | None = None
) -> os.stat_result:
    """Return a file's status, from its server if only its time seems to have changed.

    `status` is one that was just taken, without following a link. Raises OSError.
    """
    look = os.stat if status is None else os.lstat
    status = status or look(path)
    is_alike = has_size_and_time(status, known.size, known.modified_ns)
    if status.st_size != known.size or is_alike or not hides_edits(status):
        return status
    file_calls.refresh_status(path)
    return look(path)
