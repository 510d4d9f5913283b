"""The present versions of the files that one directory's receipts name. May block."""

from __future__ import annotations

import glob
import os
import stat
from contextlib import suppress
from itertools import islice
from typing import Callable, Iterable, Iterator

from leoronic.shared.file_status import (
    has_size_and_time,
    may_skip,
    stamp_of,
    unsettled_s,
)
from leoronic.shared.tree import ABSENT, TRANSIENT, real_path, view_root
from node.contents import sqlite_files
from node.contents.filesystem import unchanging_pieces
from node.contents.hashing import digest_of_all
from node.contents.manifest import DIGEST
from node.contents.seen_bytes import SeenBytes
from node.contents.unsent_versions import has_seen_bytes
from node.receipts.receipt import (
    FOLDER,
    LINK_SIZE,
    UNKNOWN,
    UNKNOWN_SIZE,
    FileVersion,
    Versions,
    short_name,
)
from node.receipts.receipt_store import Conversion, ReceiptStore
from node.workspace.cache_names import is_cache
from records.digests import is_in_place

LOOKS_PER_LISTING = 10  # After so many files, a folder is searched for databases' logs.


def has_hash(version: FileVersion) -> bool:
    """Return whether a version's proof is the hash of its whole file."""
    return bool(DIGEST.fullmatch(version.proof)) and not is_in_place(version.proof)


def is_outside(path: str) -> bool:
    """Return whether a receipt's path leads out of its directory."""
    return path.startswith(("/", "../"))


class DiskLooks:
    """Looks at paths from the directory `top`, which has no links.

    It remembers where folders lead, so it serves one call or one delivery. `reach`
    may give another name for a path, which outlasts a lazy unmount.
    """

    def __init__(
        self, top: str, store: ReceiptStore, reach: Callable[[str], str] = str
    ) -> None:
        self._reach = reach
        self.top = top
        self.store = store
        self._prefix = top.rstrip("/") + "/"
        self._real_folders = {view_root(top): view_root(top), "": top, top: top}
        self._looks: dict[str, int] = {}  # by folder
        self._logs: dict[str, bool] = {}  # whether a folder has any

    def full(self, path: str) -> str:
        """Return a path from the root."""
        return path if path[:1] == "/" else self._prefix + path

    def spelled(self, full: str) -> str:
        """Undo `full`."""
        return full[len(self._prefix) :] if full.startswith(self._prefix) else full

    def place(self, path: str) -> str:
        """Return where a name is, without the links on the way to it."""
        folder, slash, name = path.rpartition("/")
        if name in ("", ".", ".."):
            return real_path(self.full(path))
        folder = folder or slash
        if folder not in self._real_folders:
            self._real_folders[folder] = self.real(folder)
        return f"{self._real_folders[folder].rstrip('/')}/{name}"

    def real(self, path: str) -> str:
        """Return where a path leads."""
        place = self.place(path)
        return real_path(place) if os.path.islink(place) else place

    def look(self, path: str) -> FileVersion | None:
        """Return the version of what is at a path, without a proof."""
        full = self._reach(self.full(path))
        link = ""
        try:
            status = os.lstat(full)
            if stat.S_ISLNK(status.st_mode):
                link = os.readlink(full)
                status = os.stat(full)
        except OSError as error:
            if link:
                return FileVersion(LINK_SIZE, link=link)
            is_absent = error.errno in ABSENT or isinstance(error, PermissionError)
            return None if is_absent else UNKNOWN
        except ValueError:  # A value may be any text.
            return None
        if stat.S_ISREG(status.st_mode):
            return FileVersion(*stamp_of(status), "", link)
        return FOLDER if stat.S_ISDIR(status.st_mode) else UNKNOWN

    def changed_ns(self, path: str) -> int:
        """Return when a path has last changed, or else the folder that had it."""
        for each in (path, os.path.dirname(path)):
            with suppress(OSError):
                return stamp_of(os.lstat(self.full(each))).changed_ns
        return 0

    def with_hash(self, path: str, version: FileVersion) -> FileVersion:
        """Return the version of a file with its hash, if it can be read."""
        with suppress(OSError):
            return version._replace(proof=self._hash_of(self.full(path)))
        return version

    def _hash_of(self, full: str) -> str:
        real = real_path(full)
        if not sqlite_files.has_log(real):
            return digest_of_all(unchanging_pieces(self._reach(real)))
        scratch = f"{self.store.folder}/copy-{os.urandom(8).hex()}"
        with sqlite_files.whole_copy(real, scratch) as copy:
            return digest_of_all(unchanging_pieces(copy))

    def has_log(self, path: str, is_link: bool = False) -> bool:
        """Return whether a file is a database of which a part is in another file."""
        if is_link:
            return sqlite_files.has_log(self.real(path))
        folder = path.rpartition("/")[0]
        if folder not in self._logs:
            self._looks[folder] = self._looks.get(folder, 0) + 1
            if self._looks[folder] > LOOKS_PER_LISTING:
                self._logs[folder] = True
                with suppress(OSError):
                    names = os.listdir(os.path.dirname(self.full(path)))
                    endings = sqlite_files.LOGS
                    self._logs[folder] = any([n.endswith(endings) for n in names])
        return self._logs.get(folder, True) and sqlite_files.has_log(self.full(path))

    def has(self, path: str, known: FileVersion | None) -> bool:
        """Return whether a path has a version. That may take reading the file."""
        now = self.look(path)
        if now is None or known is None:
            return now is known
        if not known.is_file:
            is_link = known.size == LINK_SIZE and known.link == now.link
            return is_link or (now == known and known.size != UNKNOWN_SIZE)
        if now.link != known.link or not now.is_file:
            return False
        has_log = self.has_log(path, bool(now.link))
        if now[:4] == known[:4] and not has_log:
            return True
        with suppress(OSError, ValueError):
            if has_log:
                return self._hash_of(self.full(path)) == known.proof
            return now.size == known.size and self._has_contents(self.full(path), known)
        return False

    def _has_contents(self, full: str, known: FileVersion) -> bool:
        status = os.stat(full)
        stamp = stamp_of(status)
        name = short_name(known, stamp)
        is_trusted = known.changed_ns and may_skip(known.stamp, status)
        if is_trusted or self.store.is_equal(name):
            return True
        is_settled = not unsettled_s(stamp.changed_ns)
        if has_hash(known):
            is_equal = self._hash_of(full) == known.proof
        else:
            is_alike = has_size_and_time(status, known.size, known.modified_ns)
            reads = self.store.reads(known.proof) if is_alike else ()
            is_equal = bool(reads) and _has_all(reads, full, status)
        if is_equal and is_settled:
            self.store.note_equal(name)
        return is_equal

    def conversions_at(self, path: str) -> list[Conversion]:
        """Return the conversions whose result a file is, the latest first."""
        now = self.look(path)
        if now is None or not now.is_file:
            return []
        real = self.real(path) if now.link else self.place(path)
        found = [
            each
            for each in self.store.conversions_like(real, now)
            # After a failure, writing the same contents again counts as restoring them.
            if each.is_whole or each.version.modified_ns == now.modified_ns
            if self.has(real, each.version)
        ]
        with suppress(OSError):  # Otherwise `clean --receipts` would take it for gone.
            known = {each.kind for each in found if each.path == real}
            moved = (each for each in found if each.kind not in known)
            self.store.note_conversions(each._replace(path=real) for each in moved)
        return found

    def search(self, pattern: str) -> Iterator[tuple[str, FileVersion]]:
        """Yield what a pattern matches, and all that is in the folders among that."""
        start = "" if pattern[:1] == "/" else self._prefix
        found = glob.glob(glob.escape(start) + pattern, recursive=True)
        waiting = sorted(os.path.normpath(p[len(start) :] or ".") for p in found)
        matched = set(waiting)
        waiting.reverse()
        while waiting:
            path = waiting.pop()
            version = self.look(path)
            if version is None or is_cache(path):
                continue
            if not path.endswith("__pycache__"):
                yield path, version
            full = self.full(path)
            if version is FOLDER and (path in matched or not os.path.islink(full)):
                with suppress(OSError):
                    names = sorted(filter(_is_users, os.listdir(full)), reverse=True)
                    waiting += (n if path == "." else f"{path}/{n}" for n in names)

    def versions(self, patterns: Iterable[str], most: int) -> Versions:
        """Return the first of all that some searches find."""
        return dict(islice((e for p in patterns for e in self.search(p)), most))


def _is_users(name: str) -> bool:
    return not (TRANSIENT.match(name) or name == ".leoronic")


def _has_all(reads: Iterable[str], path: str, status: os.stat_result) -> bool:
    """Compare the reads of one version. A worker's later ones include its earlier."""
    compared: list[SeenBytes] = []
    for seen in sorted(map(SeenBytes, reads), key=lambda each: -each.size):
        whole = [(0, status.st_size)]
        spans = [span[:2] for span in seen.spans] if seen.is_complete else whole
        if all(any(other.gaps(*span) for span in spans) for other in compared):
            if not has_seen_bytes(seen, path, status):
                return False
            compared.append(seen)
    return True
