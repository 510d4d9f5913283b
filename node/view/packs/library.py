"""The caller's memory of footprints, and the making of their packs. May block.

Each usage has a file with its footprint and the names of its packs.
Nothing is synced: a damaged file is an empty memory. Pages that are learned later go
into a further pack, so that workers keep the use of those that they have.

Every job judges every file of a pack afresh. If one has changed or may no longer leave
this machine, the pack is not used again.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache, partial
from typing import Callable, Iterator, Mapping, Sequence

from leoronic.shared.file_status import is_undisturbed
from node.contents.cached_packs import PACK, CachedPacks
from node.contents.content_store import ContentStore
from node.disk import PathLocks
from node.software import profile
from node.view import entries, places
from node.view.caller.file_source import FileSource
from node.view.directory_index import Scope
from node.view.entries import Denied, FileRow
from node.view.packs.footprint import (
    CHUNK_PAGES,
    PAGE_BYTES,
    Footprint,
    by_chunk,
    count,
    is_installed,
    parse_footprint,
)
from node.view.packs.pack_file import PackedFile, PackWriter, parse_table
from node.view.packs.usages import Usage
from node.view.trace_file import read_table
from records.checks import DIGEST, sequence
from records.compat import NamedTuple
from records.estimates import Estimate
from records.record import Content

USAGES_MAX = 200  # that are remembered
PAGES_BYTES_MAX = 256 << 20  # of one usage, before compression
FOLDERS_MAX = 2000
PACKS_MAX = 6  # of one usage; then all but the first are merged
URGENT_S = 15.0  # for which an add waits with its later inputs
PAGE_SETS_MIN = 4  # fewer are fetched when they are needed
WASTE_SHARE, WASTE_BYTES = 0.1, 1 << 19  # a pack with more of both unused is replaced
PLAIN_SHARE = 0.5  # and so is one with more of it uncompressed
PACKED_SHARE = 0.4  # of their size, which programs usually have once compressed


class PackPlan(NamedTuple):
    """What a worker fetches before its first task."""

    folders: Sequence[str]
    tables: Mapping[Content, bytes]  # by pack
    is_exact: bool  # as its footprint


class PackLibrary:
    """The footprints in a state directory."""

    def __init__(self, state: str, contents: ContentStore) -> None:
        self._folder = f"{state}/views/footprints"
        self._contents = contents
        self._cached_packs = CachedPacks(state, contents)
        self._locks = PathLocks()  # by usage

    def recall(self, key: str) -> tuple[Footprint, list[str]]:
        """Return a usage's footprint, and the digests of its packs that are here."""
        with suppress(OSError, ValueError), open(f"{self._folder}/{key}", "rb") as file:
            footprint, packs = sequence(entries.unpack(file.read()))
            held = (d for d in map(DIGEST, sequence(packs)) if d in self._contents.held)
            return parse_footprint(footprint), list(held)
        return Footprint(), []

    def _remember(self, key: str, footprint: Footprint, packs: Sequence[str]) -> None:
        with suppress(OSError):
            os.makedirs(self._folder, 0o700, exist_ok=True)
            with open(f"{self._folder}/{key}.part", "wb") as file:
                file.write(entries.pack([footprint.encode(), packs]))
            os.rename(file.name, f"{self._folder}/{key}")
            paths = [each.path for each in os.scandir(self._folder)]
            for path in sorted(paths, key=os.path.getmtime)[:-USAGES_MAX]:
                os.unlink(path)

    def learn(self, key: str, seen: Footprint) -> bool:
        """Add to a usage's footprint; return whether that has changed."""
        with self._locks.held(key):
            known, packs = self.recall(key)
            before = known.encode()
            known.update(seen)
            is_full = known.size > PAGES_BYTES_MAX or len(known.folders) > FOLDERS_MAX
            if is_full or (seen.is_exact and not known.is_exact):
                known = seen
            if known.encode() == before:
                return False
            self._remember(key, known, packs)
            return True

    def plan(
        self,
        usage: Usage,
        source: FileSource,
        is_idle: Callable[[], bool] | None = None,
    ) -> PackPlan:
        """Return the packs for a job, and make what they lack. Raises OSError.

        With `is_idle`, no job is waiting. Packs with much that is unused or not
        compressed are then replaced too, and the work is given up as soon as the
        machine has other work.
        """
        with self._locks.held(usage.key):
            known, packs = self.recall(usage.key)
            judge = lru_cache(maxsize=None)(partial(_judge, source))
            for path, (size, _) in list(known.files.items()):
                row = judge(path)
                if row is None or row.size != size:  # as after an upgrade
                    del known.files[path]
                    known.is_exact &= row is None
            expected = known if known.is_exact else self._completed(known, usage)
            lacking = _affordable(expected, judge)
            folders = {*expected.folders, *map(os.path.dirname, lacking)}
            kept = self._useful(packs, lacking, judge, is_idle is not None)
            if _is_worth_a_pack(lacking) and len(kept) >= PACKS_MAX:
                lacking = _affordable(expected, judge)
                kept = self._useful(kept[:1], lacking, judge, False)
            if _is_worth_a_pack(lacking) and self._contents.has_spare_room():
                recent = self._cached_packs.packs()[:PACKS_MAX]
                for masks in _by_owner(lacking, source.scope):
                    writer = PackWriter(map(self._contents.path, recent), not is_idle)
                    pack = _pack_of(masks, judge, writer)
                    kept.append(self._store(pack, masks, is_idle))
            self._remember(usage.key, known, kept)
            self._cached_packs.note(PACK, kept)
            paths = {digest: self._contents.path(digest) for digest in kept}
            above = {each for path in folders for each in places.descent(path)}
            return PackPlan(
                sorted(filter(source.is_public_folder, sorted(above)[:FOLDERS_MAX])),
                {
                    Content(os.path.getsize(p), d): read_table(p)
                    for d, p in paths.items()
                },
                known.is_exact,
            )

    def _completed(self, known: Footprint, usage: Usage) -> Footprint:
        from node.view.packs import guessing  # Most jobs' programs are known.

        environ = {"PATH": os.environ.get("PATH", os.defpath)}
        with suppress(OSError, ValueError):
            path = self._contents.path(usage.variables)
            environ.update(profile.read_variables(path).values)
        return guessing.complete(known, usage.programs, environ)

    def _useful(
        self,
        packs: Sequence[str],
        lacking: dict[str, int],
        judge: Callable[[str], FileRow | None],
        is_strict: bool,
    ) -> list[str]:
        """Return the packs that can be used, and take their pages from `lacking`."""
        kept = []
        for digest in packs:
            with suppress(OSError, ValueError):
                table = parse_table(read_table(self._contents.path(digest)))
                is_current = (_is_version(judge(file.path), file) for file in table)
                if not _is_wasteful(table, lacking, is_strict) and all(is_current):
                    kept.append(digest)
                    for file in (file for file in table if file.path in lacking):
                        for number, mask, *_ in file.page_sets:
                            lacking[file.path] &= ~(mask << number * CHUNK_PAGES)
        return kept

    def _store(
        self,
        pack: Iterator[bytes],
        masks: Mapping[str, int],
        is_idle: Callable[[], bool] | None,
    ) -> str:
        size = PAGE_BYTES * sum(map(count, masks.values()))
        urgent = self._contents.first.taken(0 if is_idle else URGENT_S)
        with urgent, self._contents.part(size) as part:
            for piece in pack:
                if is_idle is not None and not is_idle():
                    raise InterruptedError("the machine has other work")
                part.write(piece)
            digest = self._contents.adopt(part.path, part.close(), is_fresh=False)
        if is_idle is None:
            size = min(round(PACKED_SHARE * size), part.size)
            self._contents.on_estimated(digest, (Estimate(size, ""),))
        return digest


def _judge(source: FileSource, path: str) -> FileRow | None:
    return source.public_file(path) if is_installed(path, source.scope) else None


def _is_version(row: FileRow | None, file: PackedFile) -> bool:
    return row is not None and entries.version_key(file.path, row) == file.version


def _affordable(
    footprint: Footprint, judge: Callable[[str], FileRow | None]
) -> dict[str, int]:
    """Return the masks to pack. Small files save the most round trips per byte."""
    masks = {}
    room = PAGES_BYTES_MAX // PAGE_BYTES
    sized = ((count(mask), path, mask) for path, (_, mask) in footprint.files.items())
    for pages, path, mask in sorted(sized):
        if pages <= room and judge(path):
            masks[path] = mask
            room -= pages
    return masks


def _is_worth_a_pack(masks: Mapping[str, int]) -> bool:
    return sum(1 for mask in masks.values() for _ in by_chunk(mask)) >= PAGE_SETS_MIN


def _by_owner(masks: Mapping[str, int], scope: Scope) -> Iterator[dict[str, int]]:
    """Keep the user's files apart: they change more often, and no worker has them."""
    for is_system in True, False:
        some = {p: m for p, m in masks.items() if scope.is_system(p) == is_system}
        if _is_worth_a_pack(some):
            yield some


def _is_wasteful(
    table: Sequence[PackedFile], wanted: Mapping[str, int], is_strict: bool
) -> bool:
    total = waste = plain = 0
    for file in table:
        for page_set in file.page_sets:
            used = wanted.get(file.path, 0) >> page_set.number * CHUNK_PAGES
            waste += (
                page_set.size * count(page_set.mask & ~used) // count(page_set.mask)
            )
            total += page_set.size
            if page_set.size > PAGE_BYTES * count(page_set.mask):
                plain += page_set.size
    is_much = waste > max(WASTE_SHARE * total, WASTE_BYTES)
    is_much |= plain > max(PLAIN_SHARE * total, WASTE_BYTES)
    return waste == total or (is_strict and is_much)


def _pack_of(
    masks: Mapping[str, int], judge: Callable[[str], FileRow | None], writer: PackWriter
) -> Iterator[bytes]:
    for path, mask in sorted(masks.items()):
        row = judge(path)
        if row is not None and mask:
            with suppress(Denied, OSError):
                yield writer.add(path, row, _parts(path, row, mask))
    yield writer.end()


def _parts(path: str, row: FileRow, mask: int) -> Iterator[tuple[int, int, bytes]]:
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        for number, part in by_chunk(mask):
            size = part.bit_length() * PAGE_BYTES
            yield number, part, os.pread(fd, size, number * entries.CHUNK_BYTES)
        status = os.fstat(fd)  # It must be the file that was judged, and unchanged.
        if not is_undisturbed(row.stamp, status) or status.st_dev != row.device:
            raise Denied(entries.CHANGED, path)
    finally:
        os.close(fd)
