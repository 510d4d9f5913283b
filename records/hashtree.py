"""The hash tree by which two copies of the queue are compared (D11). Pure (D6).

Each record belongs to one of FAN * FAN leaves, by its key. A leaf is the XOR of its
records' hashes, so a change costs the same however long the queue is. So does finding
the records of a leaf.
"""

from __future__ import annotations

import zlib
from array import array
from typing import Iterator

FAN = 256  # branches, and leaves in each: a leaf has few records even in a long queue


def leaf_of(key: str) -> tuple[int, int]:
    """Return the branch that a key belongs to, and its leaf in that branch."""
    return divmod(zlib.crc32(key.encode("ascii")) % FAN**2, FAN)


class _Members:
    """The keys of one branch, and the leaf of each. That takes 9 bytes for a key."""

    __slots__ = "keys", "leaves"

    def __init__(self) -> None:
        self.keys: list[str] = []
        self.leaves = bytearray()

    def places(self, leaf: int) -> Iterator[int]:
        place = self.leaves.find(leaf)
        while place >= 0:
            yield place
            place = self.leaves.find(leaf, place + 1)


class HashTree:
    """The hashes of all records of one queue."""

    def __init__(self) -> None:
        self.root = 0
        # A branch is made on first use, because all of them take half a MiB.
        self.branches: dict[int, array[int]] = {}
        self._members: dict[int, _Members] = {}  # by branch

    def replace(self, key: str, old_hash: int, new_hash: int) -> None:
        """Change the hash of one record; 0 stands for a record that is absent."""
        branch, leaf = leaf_of(key)
        if branch not in self.branches:
            self.branches[branch] = array("Q", [0] * FAN)
        self.branches[branch][leaf] ^= old_hash ^ new_hash
        self.root ^= old_hash ^ new_hash
        if new_hash and not old_hash:
            self._enter(key, branch, leaf)
        elif old_hash and not new_hash:
            self._leave(key, branch, leaf)

    def _enter(self, key: str, branch: int, leaf: int) -> None:
        if branch not in self._members:
            self._members[branch] = _Members()
        self._members[branch].keys.append(key)
        self._members[branch].leaves.append(leaf)

    def _leave(self, key: str, branch: int, leaf: int) -> None:
        members = self._members[branch]
        for place in members.places(leaf):
            if members.keys[place] == key:
                del members.keys[place], members.leaves[place]
                break
        if not members.keys:
            del self._members[branch]

    def keys_in(self, branch: int, leaf: int) -> list[str]:
        """Return the keys of the records in a leaf."""
        members = self._members.get(branch)
        return [members.keys[i] for i in members.places(leaf)] if members else []

    def branch_hash(self, branch: int) -> str:
        """Return a hash of all leaves of a branch, in hex."""
        return "%x" % sum(self.branches.get(branch, ()))

    def leaf_hashes(self, branch: int) -> dict[str, str]:
        """Return the leaves of a branch that are not empty: number -> hash in hex."""
        leaves = enumerate(self.branches.get(branch, ()))
        return {str(number): "%x" % leaf for number, leaf in leaves if leaf}
