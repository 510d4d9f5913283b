"""The hash tree by which two copies of the queue are compared (D11). Pure (D6).

Each record belongs to one of FAN * FAN leaves, by its key. A leaf is the XOR of its
records' hashes, so a change costs the same however long the queue is.
"""

from __future__ import annotations

import zlib
from array import array

FAN = 256  # branches, and leaves in each: a leaf has few records even in a long queue


def leaf_of(key: str) -> tuple[int, int]:
    """Return the branch that a key belongs to, and its leaf in that branch."""
    return divmod(zlib.crc32(key.encode("ascii")) % FAN**2, FAN)


class HashTree:
    """The hashes of all records of one queue."""

    def __init__(self) -> None:
        self.root = 0
        # A branch is made on first use, because all of them take half a MiB.
        self.branches: dict[int, array[int]] = {}

    def replace(self, key: str, old_hash: int, new_hash: int) -> None:
        """Change the hash of one record; 0 stands for a record that is absent."""
        branch, leaf = leaf_of(key)
        if branch not in self.branches:
            self.branches[branch] = array("Q", [0] * FAN)
        self.branches[branch][leaf] ^= old_hash ^ new_hash
        self.root ^= old_hash ^ new_hash

    def branch_hash(self, branch: int) -> str:
        """Return a hash of all leaves of a branch, in hex."""
        return "%x" % sum(self.branches.get(branch, ()))

    def leaf_hashes(self, branch: int) -> dict[str, str]:
        """Return the leaves of a branch that are not empty: number -> hash in hex."""
        leaves = enumerate(self.branches.get(branch, ()))
        return {str(number): "%x" % leaf for number, leaf in leaves if leaf}
