"""Answers about this machine's servers and locks, which no view shows. May block.

The request "server" has a `protocol` and an `address`, as question_filter.py writes
them, or a socket file's `path`. The request "locks" has a folder's `path` and `names`,
and says which file is the task's `own`. If that is the original, its locks work.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Mapping

from node.kernel import listeners
from node.kernel.file_locks import is_locked_for_writing
from node.kernel.mounts import boot_id
from node.view import entries
from node.view.places import child_of
from records.checks import sequence, string

PORT_MAX = 65535


def has_server(request: Mapping[str, object]) -> bool:
    """Return whether something waits for connections at a request's address."""
    protocol = string(request["protocol"])
    if protocol == "file":
        path = entries.parse_absolute(request["path"])
        return listeners.socket_file_at(os.fsencode(path)) is not None
    address = bytes.fromhex(string(request["address"]))
    if protocol == "abstract":
        return bool(listeners.listeners_named(address))
    if protocol not in ("tcp", "udp"):
        raise ValueError("that is not a protocol")
    port = entries.whole(request["port"], 0, PORT_MAX)
    return bool(listeners.listeners_at(protocol, address, port))


def first_locked(request: Mapping[str, object]) -> str:
    """Return the first of a request's names that is locked for writing, or ''."""
    folder = entries.parse_absolute(request["path"])
    for name in map(string, sequence(request["names"])):
        path = child_of(folder, name)
        with suppress(OSError):
            status = os.stat(path)
            is_own = request["own"] == f"{boot_id()} {status.st_dev}:{status.st_ino}"
            if not is_own and is_locked_for_writing(path, status):
                return name
    return ""
