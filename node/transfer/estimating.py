"""Estimating how many bytes of a new content will travel, on the node where it is made.

The estimates reach the leader with the node's holdings. They decide where tasks go, how
many transfers share a link, and from which base a receiver asks for differences.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from typing import BinaryIO, Iterator, Sequence

from node.contents.content_store import SMALL_OUTPUT_BYTES, ContentStore
from node.contents.references import Reference
from node.contents.versions import Version, hash_of_status, note_version, versions_of
from node.disk import open_unblocked
from node.transfer.blocks import BLOCK_BYTES
from node.transfer.differences import PROBES, Differ
from node.transfer.packing import packed_share, sample_of
from records.estimates import BASES_MAX, Estimate

TYPES_MAX = 8  # of files in place; each sample costs a seek


def introduce(
    contents: ContentStore,
    digest: str,
    name: str,
    status: os.stat_result | None = None,
    given: str = "",
) -> None:
    """Note a stored content as the newest version of a name, and report its estimates.

    `status` is that of the file that was read. `given` is the digest of a task's input
    at that name, if the content is its result.
    """
    if contents.held.get(digest, 0) <= SMALL_OUTPUT_BYTES:
        return
    version = Version(digest, hash_of_status(status))
    known = versions_of(contents, name)
    if [version] != known[:1]:
        note_version(contents, name, version)
    earlier = dict.fromkeys([given, *(each.digest for each in known)])
    bases = [base for base in earlier if base != digest and base in contents.held]
    with suppress(OSError), open(contents.path(digest), "rb", 0) as file:
        estimates = tuple(_estimates(contents, file, bases[:BASES_MAX]))
        if estimates:
            contents.on_estimated(digest, estimates)


def introduce_in_place(contents: ContentStore, files: Sequence[Reference]) -> None:
    """Report the estimates for files in place, from one of each common type."""
    shares: dict[str, float] = {}  # by extension
    for each in files:
        extension = os.path.splitext(each.path)[1].rstrip("0123456789")
        if extension not in shares and len(shares) < TYPES_MAX:
            shares[extension] = 1.0
            with suppress(OSError), open_unblocked(each.path) as file:
                shares[extension] = _share_of_a_block(file, each.added.size)
        size = round(each.content_bytes * shares.get(extension, 1.0))
        if size < each.content_bytes:
            contents.on_estimated(each.digest, (Estimate(size, ""),))


def _share_of_a_block(file: BinaryIO, size: int) -> float:
    """Blocks are compressed one by one, so repetitions among them save nothing."""
    length = min(size, BLOCK_BYTES)
    data = os.pread(file.fileno(), length, (size - length) // 2)
    return packed_share(sample_of(lambda n, at: data[at : at + n], len(data)))


def _estimates(
    contents: ContentStore, file: BinaryIO, bases: Sequence[str]
) -> Iterator[Estimate]:
    size = os.fstat(file.fileno()).st_size
    whole = round(
        size * packed_share(sample_of(partial(os.pread, file.fileno()), size))
    )
    if whole < size:
        yield Estimate(whole, "")
    for base in bases:
        with open(contents.path(base), "rb", 0) as earlier:
            shared = Differ(earlier).shared_part(file)
        if not shared:
            return  # Older versions are even less likely to help.
        # A change may lie between the samples.
        yield Estimate(round(whole * max(1 - shared, 0.25 / PROBES)) + 1, base)
