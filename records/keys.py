"""Keys and names: how tasks, runs and jobs are identified. Pure (D6).

A *writer* is the random name that a process draws at each start.

    task key   N-WRITER            N counts the tasks that this process has added
    run key    ATTEMPT.TERM.WRITER.N   the leader that granted it, and its Nth grant
    label      NAME/KEY            a job: its name, and a key that tells jobs apart

A task with a user's own id has a hash in place of the writer, so adding it twice gives
one record, and N counts how often it has been purged. Such keys form no ranges, so the
task also gets a *serial*, which looks like a generated key. The serial of any other
task is its key.
"""

from __future__ import annotations

import re
from functools import lru_cache
from hashlib import blake2b

NUMBER_MAX = 10**16 - 1  # 16 digits, in JSON as in keys

_N = "(0|[1-9][0-9]{0,15})"
WRITER = "([0-9a-f]{16})"
KEY = re.compile(f"{_N}-{WRITER}")
RUN_KEY = re.compile(rf"{_N}\.{_N}\.{WRITER}\.{_N}")
NAME = re.compile("[A-Za-z0-9._][A-Za-z0-9._-]{0,63}")
LABEL = re.compile(f"{NAME.pattern}/{KEY.pattern}")
# With a lasting id after it, this addresses whichever process of that node is present.
LASTING = "lasting "


def split_key(key: str) -> tuple[int, str]:
    """Split a task key into its number and its writer, or raise ValueError."""
    match = KEY.fullmatch(key)
    if match is None:
        raise ValueError("not a task key")
    return int(match[1]), match[2]


def writer_of(key: str) -> str:
    """Return the writer of a task key that is known to be valid."""
    return key[-16:]


@lru_cache(maxsize=256)
def run_order(run_key: str) -> tuple[int, int, str, int]:
    """Split a run key into attempt, term, leader and number, which also order runs."""
    match = RUN_KEY.fullmatch(run_key)
    if match is None:
        raise ValueError("not a run key")
    return int(match[1]), int(match[2]), match[3], int(match[4])


def is_name(text: str) -> bool:
    """Return whether a text is allowed as a user's own id or as a job's name."""
    return NAME.fullmatch(text) is not None and text not in ("all", "last")


def hash64(text: str) -> int:
    """Return the 64-bit BLAKE2b of a text."""
    data = text.encode("utf-8", "replace")
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big")


def mark_of(text: str) -> str:
    """Return a 32-bit hash in hex. Two of them make the writer of a user's own id."""
    return f"{hash64(text) >> 32:08x}"


def format_1_mark(name: str) -> str:
    """Return the writer under which format 1 remembers that an own id was purged.

    Keys of that format do not begin with their id's mark, and migration keeps them.
    """
    return f"{hash64('name:' + name):016x}"
