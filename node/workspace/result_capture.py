"""Capturing a run's result: its changes become a manifest and contents in the store.

Large files move into the store by renaming where that is possible. If the state disk
has no room for one, or would not keep it, it stays on the working disk under a hidden
name, and the store gets a link to it. A result is never lost, or made again, for lack
of room in the store.

A link to an absolute path inside a plain workspace becomes a relative link. No name
decides where a result goes: one that is called like Leoronic's own files, such as
.leoronic_part_1f_0, is reported.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import errno
import os
import stat
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Iterable, Iterator, Sequence

from node.contents.content_store import SMALL_OUTPUT_BYTES, ContentStore
from node.contents.delivery_notes import abridged, listed
from node.contents.filesystem import OVERFLOW_PREFIX, set_mode
from node.contents.hashing import digest_of, digest_of_all, pieces_of
from node.contents.manifest import (
    MAGIC,
    Entry,
    Kind,
    ManifestWriter,
    choose_large,
    parents,
)
from node.contents.repositories import root_of
from node.disk import discard, start_flushing
from node.workspace.cache_names import is_cache
from node.workspace.changes import Changes
from records.compat import NamedTuple
from records.needs import File

EVERYTHING = ["*"]  # the patterns of a task that has no --results
ENTRY_BYTES = 200  # roughly, in a manifest's index
HOLES_BYTES_MIN = 1 << 20  # that are worth a note
SEEK_HOLE = 4  # Some builds of Python lack the name.
NO_ROOM = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class CapturedResult(NamedTuple):
    """A captured result. Without changes or notes, it has no manifest."""

    size: int = 0  # of the manifest
    digest: str = ""
    large: Sequence[File] = ()
    small: bytes = b""  # the manifest itself, if it is too small for the store


class ResultCapture:
    """Stores the changes in the workspace at `top`; `scratch` is on the state disk."""

    def __init__(self, contents: ContentStore, top: str, scratch: str) -> None:
        self._contents = contents
        self._top = top
        self._scratch = scratch
        self.lasting = os.path.dirname(top)  # on the same disk as `top`; outlives it
        self.root = ""  # where the entries with absolute paths are
        self.is_live = False  # The run goes on, and keeps its files.
        self.is_whole = True  # The run has no other result.

    def store(
        self,
        changes: Changes,
        patterns: Sequence[str],
        notes: Sequence[str],
        is_confined: bool = False,
    ) -> CapturedResult:
        """Store the changes that match the patterns of --results."""
        entries = _chosen(changes.entries, patterns)
        omissions = _omissions(changes, patterns, self.is_whole)
        notes = [*notes, *omissions, *self._losses(entries)]
        if not (entries or notes or changes.problems):
            return CapturedResult()
        entries += _directories_above(entries, changes)
        sizes = {entry.path: entry.size for entry in entries}
        large = {path: self._store_large(path) for path in sorted(choose_large(sizes))}
        files = [
            File(entry.path, large[entry.path], entry.size, entry.mode)
            for entry in entries
            if entry.path in large
        ]
        for entry in [entry for entry in entries if entry.path in large]:
            from node.transfer.estimating import introduce

            introduce(self._contents, large[entry.path], entry.path, given=entry.base)

        def pieces() -> Iterator[bytes]:
            writer = ManifestWriter(is_confined, is_result=True)
            yield MAGIC
            for entry in entries:
                if entry.kind is Kind.FILE and entry.path not in large:
                    yield from writer.inline(entry, self._read(entry))
                else:
                    writer.add(entry._replace(digest=large.get(entry.path, "")))
            yield writer.end(notes, changes.problems)

        inline = sum(size for path, size in sizes.items() if path not in large)
        if inline <= SMALL_OUTPUT_BYTES:
            data = b"".join(pieces())
            if len(data) <= SMALL_OUTPUT_BYTES:
                return CapturedResult(len(data), digest_of(data), files, data)
        try:
            digest = self._contents.keep(pieces(), inline + ENTRY_BYTES * len(entries))
        except OSError as error:
            if error.errno not in NO_ROOM or self.is_live:
                raise
            digest = self._overflow_manifest(pieces())
        return CapturedResult(
            os.path.getsize(self._contents.path(digest)), digest, files
        )

    def _full(self, path: str) -> str:
        return self.root + path if path.startswith("/") else f"{self._top}/{path}"

    def _losses(self, entries: Sequence[Entry]) -> list[str]:
        """Return notes on the properties of results that a manifest does not have."""
        paths: dict[str, list[str]] = {}
        for path, kind, *_ in entries:
            if kind in (Kind.FILE, Kind.DIRECTORY) and not root_of(path):
                with suppress(OSError):
                    for loss in _losses_of(self._full(path)):
                        paths.setdefault(loss, []).append(path)
        return [loss.format(listed(each)) for loss, each in paths.items()]

    def first_unkept(self, changes: Changes, patterns: Sequence[str]) -> str:
        """Say what a run has made that no result can have, or return ''."""
        for path, status in changes.present.items():
            if _matches(path, patterns) and not root_of(path):
                with suppress(OSError):
                    what = _unkept(self._full(path), status)
                    if what:
                        return f"it makes {what}, {abridged(path)}"
        return ""

    def _read(self, entry: Entry) -> Iterable[bytes]:
        return pieces_of(self._full(entry.path)) if entry.size else ()

    def first_with(self, text: bytes, changes: Changes, patterns: Sequence[str]) -> str:
        """Return the first result that contains a text, or ''."""
        for entry in _chosen(changes.entries, patterns):
            if entry.kind is Kind.FILE and not is_cache(entry.path):
                before = b""
                for piece in self._read(entry):
                    if text in piece or text in before + piece[: len(text)]:
                        return entry.path
                    before = piece[-len(text) :]
        return ""

    def _store_large(self, path: str) -> str:
        full = self._full(path)
        status = os.stat(full)
        if self.is_live:
            return self._contents.keep(pieces_of(full), status.st_size)
        is_same_disk = status.st_dev == os.stat(self._scratch).st_dev
        try:
            if is_same_disk and status.st_nlink == 1 and status.st_uid == os.geteuid():
                return self._move(full)
            if (
                is_same_disk
                or status.st_nlink > 1
                or status.st_size <= self._contents.kept_bytes_max()
            ):
                return self._contents.keep(pieces_of(full), status.st_size)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
        return self._overflow(full, digest_of_all(pieces_of(full)))

    def _move(self, full: str) -> str:
        set_mode(full, 0o600)
        os.utime(full)  # The store drops first what was used least recently.
        with open(full, "rb", 0) as file:  # The disk works while the file is hashed.
            start_flushing(file.fileno(), 0, 0)
        try:
            return self._contents.adopt(full)
        except OSError as error:
            if error.errno != errno.EXDEV:  # two mounts of one file system
                raise
        return self._contents.keep(pieces_of(full), os.path.getsize(full))

    def _overflow_manifest(self, pieces: Iterator[bytes]) -> str:
        path = f"{self._top}/{OVERFLOW_PREFIX}{os.urandom(8).hex()}"
        try:
            with open(path, "xb") as file:
                digest = digest_of_all(pieces, file.write)
            return self._overflow(path, digest)
        finally:
            discard(path)

    def _overflow(self, path: str, digest: str) -> str:
        """Keep a content beside the workspace, with a link to it in the store."""
        name = f"{OVERFLOW_PREFIX}{digest[:16]}{os.urandom(4).hex()}"
        kept = f"{self.lasting}/{name}"
        link = f"{self._scratch}/{name}"
        os.rename(path, kept)
        try:
            os.symlink(kept, link)
            self._contents.adopt(link, digest)
        finally:
            discard(link)
            if os.path.realpath(self._contents.path(digest)) != os.path.realpath(kept):
                discard(kept)  # The store had these bytes already, or has failed.
        return digest


def _unkept(path: str, status: os.stat_result) -> str:
    """A socket is left out, since it is of no use once its server has ended."""
    mode = status.st_mode
    if stat.S_ISFIFO(mode) or stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
        return "a special file"
    if not stat.S_ISREG(mode):
        return ""
    if status.st_nlink > 1:
        return "a hard link"
    if mode & (stat.S_ISUID | stat.S_ISGID):
        return "a set-id file"
    names = (
        name for name in os.listxattr(path) if not name.startswith("user.overlay.")
    )
    return "an extended attribute" if any(n.startswith("user.") for n in names) else ""


def _losses_of(path: str) -> Iterator[str]:
    status = os.lstat(path)
    bits = status.st_mode & 0o7000
    if stat.S_ISDIR(status.st_mode):
        if bits:  # At home it inherits the same.
            bits &= ~(os.stat(os.path.dirname(path)).st_mode & stat.S_ISGID)
    elif status.st_nlink > 1:
        yield "{} came back as separate copies, not as hard links"
    if bits:
        yield "the set-id or sticky bit of {} did not come back"
    if status.st_size - 512 * status.st_blocks >= HOLES_BYTES_MIN:
        with open(path, "rb", 0) as file:  # A disk may also compress.
            if os.lseek(file.fileno(), 0, SEEK_HOLE) < status.st_size:
                yield "the holes of {} came back as zeros, which take space"


def _directories_above(entries: Sequence[Entry], changes: Changes) -> list[Entry]:
    """Return the entries of directories that would get a wrong mode without one."""
    known = {e.path: e for e in changes.entries if e.kind is Kind.DIRECTORY}
    known.update(changes.closed)
    present = (entry.path for entry in entries if entry.kind is not Kind.REMOVED)
    above = {parent for path in present for parent in parents(path)}
    missing = above.difference(entry.path for entry in entries)
    return [known[path] for path in sorted(missing) if path in known]


def _chosen(entries: Sequence[Entry], patterns: Sequence[str]) -> list[Entry]:
    """Return the entries that match. A repository is chosen whole or not at all."""
    if patterns == EVERYTHING:
        return list(entries)
    units = {root_of(e.path) or e.path for e in entries if _matches(e.path, patterns)}
    return [e for e in entries if (root_of(e.path) or e.path) in units]


def _matches(path: str, patterns: Sequence[str]) -> bool:
    """Return whether a pattern matches a path, its last part or one of its parents.

    The patterns choose only within the directory.
    """
    if patterns == EVERYTHING or path.startswith("/"):
        return True
    names = (path, os.path.basename(path), *parents(path))
    return any(
        pattern in (".", name) or fnmatchcase(name, pattern)
        for pattern in patterns
        for name in names
    )


def _omissions(
    changes: Changes, patterns: Sequence[str], is_whole: bool
) -> Iterator[str]:
    """Yield a note for everything that the user may expect and will not get."""
    special = [path for path in changes.special if _matches(path, patterns)]
    if special:
        yield f"{listed(special)} stayed behind: only files and links can come back"
    if patterns != EVERYTHING and is_whole:
        made = [e.path for e in changes.entries if e.kind is not Kind.REMOVED]
        made = [path.lstrip("/") for path in made]
        for pattern in patterns:
            if not any(_matches(path, [pattern]) for path in made):
                yield f"--results {pattern} matches nothing that the task wrote"
