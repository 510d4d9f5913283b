"""Naming the inputs that an add does not copy. Everything here may block.

The name of such a content follows from its machine, path and status, and ends in a
random *salt*. A later add keeps the salt only if any copy that another node has under
that name is certain to be current.
"""

from __future__ import annotations

import os
import time
from typing import Iterable

from leoronic.shared.file_status import (
    Likeness,
    Stamp,
    compare,
    is_coarse,
    is_undisturbed,
    stamp_of,
    unsettled_s,
)
from node.contents.content_store import ContentStore
from node.contents.filesystem import unchanging_pieces
from node.contents.hashing import digest_of, digest_of_all
from node.contents.manifest import LARGE_BYTES, Entry
from node.contents.references import Reference
from node.contents.seen_bytes import SeenBytes
from node.transfer.estimating import introduce_in_place
from records.digests import IN_PLACE_PREFIX, SALT_CHARS, is_in_place, unsalted

MARK_BYTES = 4096  # before each cut, by which a longer file is known to be the same


def name_in_place(node: str, path: str, stamp: Stamp) -> str:
    """Name a file on the node with a lasting id. The name has no salt yet."""
    # Disks with coarse times, such as exFAT, number their files anew at each mount.
    inode = 0 if is_coarse(stamp.changed_ns) else stamp.inode
    return _name_of(node, path, inode, *stamp[:3])


def reference_in_place(node: str, path: str, stamp: Stamp) -> Reference:
    """Describe a file by its `name_in_place`."""
    digest = name_in_place(node, path, stamp)
    return Reference(digest, "", path, stamp.reduced(), stamp.reduced(), seen="")


def marked(reference: Reference, fd: int, *cuts: int) -> Reference:
    """Return a reference that also has the bytes before some offsets as its marks."""
    marks = SeenBytes(reference.marks)
    for cut in cuts:
        marks.read(fd, max(cut - MARK_BYTES, 0), cut)
    text = marks.encode()
    return reference._replace(marks=text, seen=text)


def piece_of_file(
    whole: Reference, rules: object, header_bytes: int, start: int, stop: int
) -> Reference:
    """Return the reference to a piece. Other `rules` of cutting rename all."""
    digest = _name_of(whole.digest, rules, header_bytes, start, stop)
    return whole._replace(
        digest=digest, header_bytes=header_bytes, start=start, stop=stop
    )


def salted(contents: ContentStore, new: Reference, status: os.stat_result) -> Reference:
    """Give a reference its salt, or return an earlier one that is as good."""
    originals = contents.originals
    for each in originals.table.named_like(new.digest) if originals.sizes else ():
        if each.seen is None or each.is_mixed or each.marks != new.marks:
            continue
        is_unread = each.seen == each.marks and is_undisturbed(each.latest, status)
        if is_unread or compare(each.latest, status) is Likeness.SAME:
            contents.use.mark_used(each.digest)
            return each._replace(owner="")
    return new._replace(digest=unsalted(new.digest) + os.urandom(SALT_CHARS // 2).hex())


def _name_of(*facts: object) -> str:
    return IN_PLACE_PREFIX + digest_of(ascii(facts).encode())[len(IN_PLACE_PREFIX) :]


def _known_hash(contents: ContentStore, path: str, status: os.stat_result) -> str:
    """Return the digest of a file that is still as it was delivered, or ''."""
    originals = contents.originals
    results = (e for e in originals.at(path, status) if not is_in_place(e.digest))
    return next((e.digest for e in results if originals.checks.is_intact(e, path)), "")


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
        reference = reference_in_place(self._node, full, stamp_of(status))
        reference = salted(self._contents, reference, status)
        self._references[entry.path] = reference
        if self._follows_others:
            base = _known_hash(self._contents, full, status)
            if not base and status.st_size < LARGE_BYTES:
                base = digest_of_all(unchanging_pieces(full))
            entry = entry._replace(base=base)
        return entry._replace(
            digest=reference.digest, size=status.st_size, time_ns=status.st_mtime_ns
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
        contents.use.mark_used(each.digest, is_fresh=True)
    contents.originals.add(references, is_synced=True)
    introduce_in_place(contents, listed)


def await_settled(references: Iterable[Reference]) -> None:
    """Wait until any further write to some files would show in their status."""
    waits = (unsettled_s(each.latest.changed_ns) for each in references)
    time.sleep(max(waits, default=0))
