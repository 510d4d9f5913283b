"""Naming the inputs that an add does not copy. Everything here may block.

The name of such a content follows from its machine, path and status. So it is the same
in a later add of the unchanged file, and another node's copy can be used again.
"""

from __future__ import annotations

import os
import time
from typing import Iterable

from leoronic.inputs.file_status import COARSEST_NS, is_coarse
from node.contents.content_store import ContentStore, digest_of, digest_of_all
from node.contents.filesystem import unchanging_pieces
from node.contents.manifest import LARGE_BYTES, Entry
from node.contents.references import Reference, reference_to
from node.transfer.estimating import introduce_in_place
from records.digests import IN_PLACE_PREFIX, is_in_place

TICK_NS = 2 * 10**7  # within which a write may leave a file's times as they are


def name_in_place(node: str, path: str, status: os.stat_result) -> str:
    """Return what stands for the digest of a file on the node with a lasting id."""
    # Disks with coarse times, such as exFAT, number their files anew at each mount.
    inode = 0 if is_coarse(status.st_ctime_ns) else status.st_ino
    times = status.st_mtime_ns, status.st_ctime_ns
    return _name_of(node, path, inode, status.st_size, *times)


def piece_of_file(
    whole: Reference, rules: object, header_bytes: int, start: int, stop: int
) -> Reference:
    """Return the reference to a piece. Other `rules` of cutting rename all."""
    digest = _name_of(whole.digest, rules, header_bytes, start, stop)
    return whole._replace(
        digest=digest, header_bytes=header_bytes, start=start, stop=stop
    )


def _name_of(*facts: object) -> str:
    return IN_PLACE_PREFIX + digest_of(ascii(facts).encode())[len(IN_PLACE_PREFIX) :]


def known_hash(contents: ContentStore, path: str, status: os.stat_result) -> str:
    """Return the digest of a file that is still as it was delivered, or ''."""
    digests = contents.originals.at(path, status)
    return next((digest for digest in digests if not is_in_place(digest)), "")


class InputsInPlace:
    """The inputs of one call that are not copied, by their `paths` in its directory.

    A task that `follows_others` must tell their delivered results from later edits.
    """

    def __init__(
        self, contents: ContentStore, node: str, paths: set[str], follows_others: bool
    ) -> None:
        self.paths = paths
        self._contents = contents
        self._node = node
        self._follows_others = follows_others
        self._references: dict[str, Reference] = {}  # by path
        self._owners: dict[tuple[str, str], None] = {}  # paths, with their owners

    def describe(self, entry: Entry, full: str) -> Entry:
        """Record a file's status, and return its entry. Raises OSError."""
        status = os.stat(full)
        digest = name_in_place(self._node, full, status)
        self._references[entry.path] = reference_to(full, status, digest)
        if self._follows_others:
            base = known_hash(self._contents, full, status)
            if not base and status.st_size < LARGE_BYTES:
                base = digest_of_all(unchanging_pieces(full))
            entry = entry._replace(base=base)
        return entry._replace(
            digest=digest, size=status.st_size, time_ns=status.st_mtime_ns
        )

    def assign(self, paths: Iterable[str], manifest: str = "") -> None:
        """Note that records list some files, or that only a manifest does."""
        self._owners.update(((path, manifest), None) for path in paths)

    def store(self) -> None:
        """Make the files contents of this node. Raises the store's OSError."""
        references = [self._references[p]._replace(owner=o) for p, o in self._owners]
        store_references(self._contents, references)
        await_settled(references)


def store_references(contents: ContentStore, references: list[Reference]) -> None:
    """Let files stand for the inputs of an add. Raises the store's OSError."""
    listed = [each for each in references if not each.owner]
    for each in listed:
        contents.mark_used(each.digest, is_fresh=True)
    contents.originals.add(references, is_synced=True)
    introduce_in_place(contents, listed)


def await_settled(references: Iterable[Reference]) -> None:
    """Wait until any further write to some files would show in their status."""
    time.sleep(max(map(_unsettled_ns, references), default=0) / 1e9)


def _unsettled_ns(reference: Reference) -> int:
    """Return for how long a write could still leave a file's status as it is."""
    tick_ns = TICK_NS if reference.changed_ns % 10**9 else COARSEST_NS
    age_ns = time.time_ns() - reference.changed_ns
    return tick_ns - age_ns if 0 <= age_ns < tick_ns else 0
