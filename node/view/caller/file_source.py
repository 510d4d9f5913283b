"""The caller's answers about its files. They block, so each runs in a thread.

    list    a directory's entries
    look up one of them, if the directory is huge or withheld
    examine the real rows for some of them, which a listing has left unexamined
    confirm what an earlier job has looked at; see confirming.py
    note    the files that a job has read without asking
    read    chunks of one version of a file
    compare whether one still has the bytes that a view has served; see seen_bytes.py
    take    whole files of the directory, stored like inputs, to replace dummies

Every path is resolved here and then judged by exposure.py, whatever a request claims.
The caller's own node may read a withheld file, but is told not to store it.
"""

from __future__ import annotations

import os
import threading
import time
import zlib
from contextlib import contextmanager, suppress
from typing import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from leoronic.shared.file_status import is_undisturbed
from leoronic.shared.ignore import IgnoreRules
from leoronic.shared.privacy import is_private
from leoronic.shared.remote_mounts import RemoteMounts
from leoronic.shared.small_files import ignore_rules
from leoronic.shared.tree import Tree, real_path, view_root
from node.contents.cached_times import checked_status
from node.contents.content_store import ContentStore
from node.contents.disk_presence import DiskAway
from node.contents.manifest import read_manifest
from node.contents.seen_bytes import SeenBytes
from node.disk import open_unblocked
from node.errors import FileChanged, InputError
from node.kernel.mounts import mounts_version
from node.receipts.receipt import FileVersion
from node.receipts.receipt_store import ReceiptStore
from node.view import entries, places
from node.view.caller import indexing
from node.view.caller.added_inodes import AddedInodes
from node.view.caller.added_names import AddedNames, is_ours
from node.view.caller.exposure import Exposure, is_wide
from node.view.caller.kept_versions import KeptVersions
from node.view.caller.privileged import has_capabilities
from node.view.directory_index import DirectoryIndex
from node.view.entries import (
    CHANGED,
    CHUNK_BYTES,
    FOLDER,
    FORBIDDEN,
    GONE,
    SET_ID,
    WITHHELD,
    Denied,
    FileRow,
    Folder,
)
from node.workspace.snapshot import Snapshot
from records.compat import NamedTuple
from records.digests import is_in_place
from records.needs import File

SAMPLE_BYTES = 4096  # of a chunk, to see whether compressing it is worth the time
SHARED_S = 3.0
NAMES_PER_LOOKUP = 100  # Listing so many costs as much as one request.
LOOKUPS_MIN = 12  # Few tasks need fewer names of a folder.
TAKES_MAX = 4  # attempts to store files that are disturbed meanwhile
FUTURE_NS = 10**9  # a later time is a clock's fault, not a change


class Requester(NamedTuple):
    """The job and the node on whose behalf a request is made."""

    job: str  # its label
    since_ns: int  # when it was added; 0 if other tasks may prepare files for it
    is_at_home: bool  # the caller's own node asks, so nothing is withheld
    input: str = ""  # the digest of the file that it reads, if its task was sent that
    nearby: str = ""  # the digest of its job's `Needs.nearby`
    basis: str = ""  # under which its reads are noted, if its tasks get receipts


class SourceSite(NamedTuple):
    """The parts of a node that all its FileSource objects share."""

    contents: ContentStore
    own: Sequence[str]  # its state directory and its cookies
    kept: KeptVersions
    receipts: ReceiptStore
    delivered_at: Callable[[str], int]  # when a result was last placed at a path, or 0


class TakenFiles(NamedTuple):
    """The answer to `take`."""

    files: Sequence[File]  # the stored contents
    withheld: Mapping[str, str]  # path -> where it is; '' for another node's request


class FileSource:
    """Answers requests for the listings and files of the jobs that have one index."""

    def __init__(self, index: DirectoryIndex, site: SourceSite) -> None:
        self._index = index
        self.scope = index.scope
        self._site = site
        self.mounts_version = mounts_version()  # for which it has read rules and links
        self._exposure = Exposure(index.scope, site.own, _relayed(index, site))
        self._note_links(index.scope.directory, index.rows())
        self._above_withheld: set[str] = set()  # These stay listed, even if ignored.
        for path, row in index.withheld.items():
            full = places.child_of(index.scope.directory, path)
            self._above_withheld.update(places.descent(full))
            if not is_private(row.mode):  # The link that showed it may be unlisted.
                self._exposure.credentials.note(full)
        self._noted: set[tuple[str, str, int]] = set()  # bases, paths and versions
        self._shared: dict[tuple[Requester, str], bytes] = {}  # see `packed_listing`
        self._shared_until = 0.0
        self._turn = threading.Lock()
        self._names = (
            AddedNames(site.own[0]).load(index.names, index.scope.directory)
            if index.names
            else {}
        )
        self._inodes = AddedInodes(index, self._names or {})
        self._rules = IgnoreRules()
        with suppress(OSError):
            self._rules = ignore_rules(Tree(index.scope.directory, lambda path: False))

    def share_credentials(self, targets: set[str]) -> None:
        """Keep the targets of credentials' links in a set that outlasts this source."""
        self._exposure.credentials.share_targets(targets)

    def report(self, away: DiskAway) -> None:
        """Let further tasks wait for a disk."""
        self._site.contents.originals.disks.report(away)

    # --- names ------------------------------------------------------------------------

    def packed_listing(self, requester: Requester, path: str) -> bytes:
        """Return a listing as it travels.

        A job's workers all ask for the same large folders at once. Many threads
        that list would starve the event loop, so they take turns and share the result.
        """
        is_common = self.scope.is_system(path) or places.is_within(
            path, self.scope.directory
        )
        if not (requester.since_ns and is_common):
            return entries.pack_folder(self.listing(requester, path))
        with self._turn:
            if time.monotonic() > self._shared_until:
                self._shared = {}
                self._shared_until = time.monotonic() + SHARED_S
            if (requester, path) not in self._shared:
                listing = self.listing(requester, path)
                self._shared[requester, path] = entries.pack_folder(listing)
            return self._shared[requester, path]

    def listing(self, requester: Requester, path: str) -> Folder:
        """Return a directory's entries, as far as possible those of the add."""
        then = self._names_at_add(requester, path)
        is_gone = then is not None and (
            not os.path.isdir(path)
            or self._inodes.is_replaced(path, requester.since_ns)
        )
        real = "" if is_gone else self._open_folder(requester, path)
        if (
            is_gone
            and not requester.is_at_home
            and is_wide(self.scope.directory, self.scope.home)
        ):
            raise Denied(CHANGED, path)  # Its names may have been private.
        mounts = RemoteMounts(self.scope.directory).points
        limits = self._index.examined_max, requester.since_ns if then is None else 0
        try:
            folder = indexing.list_folder(real, mounts, *limits) if real else {}
        except OSError as error:
            raise _denial(error, path) from None
        self._note_links(real, folder.items())
        if then is not None and (real or is_gone):
            folder = dict(
                self._entry_then(requester, path, name, folder) for name in sorted(then)
            )
        return self._all_as_added(requester, real or path, folder)

    def lookups_in(self, requester: Requester, path: str) -> int:
        """Return how many names to look up in a directory before listing it.

        A job's trace needs the listing, to tell which names are absent.
        """
        with suppress(Denied, OSError):
            if requester.is_at_home or not requester.job:
                real = self._open_folder(requester, path)
                then = self._names_at_add(requester, path)
                count = (
                    0
                    if requester.job or self.scope.caseless
                    else len(then or ()) // NAMES_PER_LOOKUP
                )
                if count < LOOKUPS_MIN and indexing.has_more(
                    real, self._index.examined_max
                ):
                    count = entries.LOOKUPS_MAX
                if count >= LOOKUPS_MIN:
                    self._exposure.credentials.note_usual(real)
                    return min(count, entries.LOOKUPS_MAX)
        return 0

    def look_up(self, requester: Requester, path: str, name: str) -> Folder:
        """Return the part of a listing that has a name."""
        then = self._names_at_add(requester, path)
        if then is not None:
            listed = [each for each in (name, name + "/") if each in then]
            return self.examine(requester, path, listed)
        real = self._open_for(requester, path, [name])
        return self._all_as_added(requester, real, self._rows_now(real, [name]))

    def examine(self, requester: Requester, path: str, listed: Sequence[str]) -> Folder:
        """Return some entries of a listing. The name of a folder ends with a slash."""
        names = [each.rstrip("/") for each in listed]
        real = self._open_for(requester, path, names)
        inside = os.path.relpath(path, self.scope.directory)
        indexed = self._index.folders.get("" if inside == "." else inside, {})
        if entries.SOME_LINK in map(indexed.get, names) and not requester.is_at_home:
            raise Denied(entries.UNFOLLOWED, path)  # The scope lacks its target.
        now = self._rows_now(real, names)
        rows = (self._entry_then(requester, path, each, now) for each in listed if real)
        return self._all_as_added(requester, real, dict(rows))

    def _rows_now(self, real: str, names: Sequence[str]) -> Folder:
        shown = (n for n in map(entries.parse_name, names) if real and not is_ours(n))
        rows = ((n, indexing.row_at(places.child_of(real, n))) for n in shown)
        folder = {name: row for name, row in rows if row is not None}
        self._note_links(real, folder.items())
        return folder

    def _all_as_added(self, requester: Requester, real: str, folder: Folder) -> Folder:
        """Amend some entries in place, and return them."""
        rules = bool(self._rules)
        since_ns = requester.since_ns
        for name in [n for n, r in folder.items() if rules or since_ns < r.changed_ns]:
            row = self._as_added(requester, real, name, folder[name])
            if row is None:
                del folder[name]
            else:
                folder[name] = row
        return folder

    def _names_at_add(self, requester: Requester, path: str) -> Collection[str] | None:
        top = self.scope.directory
        if not (requester.since_ns and places.is_within(path, top)):
            return None
        if self._names is not None:
            return self._names.get(path[len(top) + 1 :])
        now = indexing.row_at(path)  # The names have been evicted.
        if now is None or now.changed_ns > requester.since_ns:
            raise Denied(CHANGED, path)
        return None

    def _entry_then(
        self, requester: Requester, path: str, listed: str, now: Folder
    ) -> tuple[str, FileRow]:
        """Return the entry for one of the names that a folder had at the add."""
        name = listed.rstrip("/")
        was_folder = listed.endswith("/")
        if name in now and now[name].is_directory == was_folder:
            return name, now[name]
        full = places.child_of(path, name)
        if was_folder:  # Programs take equal inode numbers for a loop.
            return name, FOLDER._replace(inode=zlib.crc32(os.fsencode(full)))
        return name, self._kept_version(requester, full) or GONE

    def _note_links(self, top: str, rows: Iterable[tuple[str, FileRow]]) -> None:
        """A full view follows links itself, and asks only for their targets."""
        links = (places.child_of(top, path) for path, row in rows if row.target)
        self._exposure.credentials.note_links(links)

    def _open_folder(self, requester: Requester, path: str) -> str:
        """Return where a directory is, or '' if it is to seem empty."""
        if self._inodes.is_replaced(path, requester.since_ns):
            raise Denied(CHANGED, path)
        real = real_path(path)
        try:
            status = os.lstat(real)
            if not os.access(real, os.R_OK | os.X_OK) and os.access(real, os.X_OK):
                raise Denied(WITHHELD, path)  # Its names can only be guessed.
            if not os.access(real, os.X_OK):
                raise Denied(FORBIDDEN, path)
            is_served = requester.is_at_home or self._exposure.may_read(
                path, real, status
            )
        except OSError as error:
            raise _denial(error, path) from None
        if self._exposure.is_own(real):
            return ""
        if not is_served and not places.is_dispensable(real, self.scope.home):
            raise Denied(WITHHELD, path)
        return real if is_served else ""

    def _open_for(self, requester: Requester, path: str, names: Iterable[str]) -> str:
        """Like `_open_folder`, to look up some names. That needs no right to list."""
        try:
            return self._open_folder(requester, path)
        except Denied as denial:
            if denial.why != WITHHELD:
                raise
        real = real_path(path)
        for name in () if requester.is_at_home else map(entries.parse_name, names):
            given = places.child_of(path, name)
            with suppress(OSError):
                if self._exposure.may_look_up(given, places.child_of(real, name)):
                    continue
            raise Denied(WITHHELD, given)
        return real

    def _as_added(
        self, requester: Requester, folder: str, name: str, row: FileRow
    ) -> FileRow | None:
        path = places.child_of(folder, name)
        top = self.scope.directory
        if self._rules and places.is_within(folder, top):
            is_named = places.is_within_any(path, self.scope.unignored)
            is_named = is_named or path in self._above_withheld
            relative = os.path.relpath(path, top)
            if not is_named and self._rules.matches(relative, row.is_directory):
                return None
        if row.is_directory or not 0 < requester.since_ns < row.changed_ns:
            return row
        if self._site.delivered_at(path) <= requester.since_ns:
            # Nobody asks to read a link or an empty file, so they are judged here.
            is_unread = row.target or not row.size
            if is_unread and self._names_at_add(requester, folder) is not None:
                return GONE if self._has_changed(requester, path, row) else row
            return row
        was_there = self._names_at_add(requester, folder) is not None
        return self._kept_version(requester, path) or (row if was_there else None)

    def _kept_version(self, requester: Requester, path: str) -> FileRow | None:
        kept = self._site.kept.versions(path)
        earlier = (each for each in kept if each.changed_ns <= requester.since_ns)
        row = max(earlier, key=lambda each: each.changed_ns, default=None)
        return row and row._replace(salt=1)  # Its disk is not known any more.

    def may_look_up(
        self, requester: Requester, path: str, names: Iterable[str]
    ) -> bool:
        """Return whether to tell which of some names a directory has."""
        try:
            return bool(self._open_for(requester, path, names))
        except Denied:
            return False

    # --- bytes ------------------------------------------------------------------------

    def read(
        self,
        requester: Requester,
        path: str,
        row: FileRow,
        wanted: Mapping[int, str],
        claim: Callable[[Sequence[int]], Sequence[int]],
    ) -> dict[int, bytes]:
        """Return chunks by number, except those that another worker can supply.

        `wanted` has the hashes of the requester's own copy; an equal chunk is empty.
        `claim` is given the numbers of all others, and returns those to send.
        """
        with self._opened(requester, path, row) as fd:

            def chunk(number: int) -> bytes:
                if self._is_in_place(requester):  # That notes what has been read.
                    with _denying(path):
                        originals = self._site.contents.originals
                        return originals.part(
                            requester.input, number * CHUNK_BYTES, CHUNK_BYTES
                        )
                return os.pread(fd, CHUNK_BYTES, number * CHUNK_BYTES)

            chunks = {
                number: b""
                for number, own_hash in wanted.items()
                if own_hash and own_hash == entries.short_hash(chunk(number))
            }
            for number in claim([n for n in wanted if n not in chunks]):
                chunks[number] = _compressed(chunk(number))
        self.note_read(requester, {path: row})
        return chunks

    def has_bytes(
        self, requester: Requester, path: str, row: FileRow, seen: SeenBytes
    ) -> bool:
        """Return whether one version of a file has some bytes."""
        with self._opened(requester, path, row) as fd:
            return seen.matches(fd)

    def check_input(self, digest: str, path: str) -> None:
        """Raise Denied unless an input is stored, or is in place and unchanged."""
        if digest not in self._site.contents.held:
            with _denying(path):
                self._site.contents.originals.locate(digest)

    def _is_in_place(self, requester: Requester) -> bool:
        digest = requester.input
        return is_in_place(digest) and digest not in self._site.contents.held

    def successor(self, requester: Requester, path: str, row: FileRow) -> FileRow:
        """Return the version that may stand for one that is gone; or else that one.

        For data, only its status may differ.
        """
        self._shared_until = 0.0  # Those listings have the old version.
        real = real_path(path)
        now = indexing.row_at(real)
        if now is not None and self._is_in_place(requester):
            self.check_input(requester.input, path)
            return row._replace(changed_ns=now.changed_ns, inode=now.inode)
        kept = sorted(self._site.kept.versions(real), key=lambda each: each.changed_ns)
        for each in filter(None, [*kept, now]):
            if each.may_be(row) and each.changed_ns >= row.changed_ns:
                return row._replace(changed_ns=each.changed_ns)
        if now is not None and self.scope.is_system(real):
            return self.public_file(real) or row
        return row

    def public_file(self, path: str) -> FileRow | None:
        """Return the entry for a file that may be sent before a task has opened it."""
        row = self._public(path)
        return row if row and row.is_file else None

    def is_public_folder(self, path: str) -> bool:
        """Return whether a directory may be named to other nodes."""
        row = self._public(path)
        return row is not None and row.is_directory

    def _public(self, path: str) -> FileRow | None:
        with suppress(OSError):
            status = os.lstat(path)
            is_plain = real_path(path) == path and os.access(path, os.R_OK)
            is_plain = is_plain and not has_capabilities(path, status.st_mode)
            if is_plain and self._exposure.may_read(path, path, status):
                return indexing.describe(path, status)
        return None

    def is_withheld(self, requester: Requester, path: str, row: FileRow) -> bool:
        """Return whether other nodes may not have a file. Raises Denied."""
        try:
            self._locate(requester._replace(is_at_home=False), path, row)
        except Denied as denial:
            if denial.why != WITHHELD:
                raise
            return True
        return False

    def take(
        self, requester: Requester, needed: Sequence[str], optional: Sequence[str]
    ) -> TakenFiles:
        """Store files of the directory as they were at the add, unless withheld.

        A chmod during the copy looks like a change, and only a new look tells which.
        """
        for _ in range(TAKES_MAX - 1):
            try:
                return self._take_once(requester, needed, optional)
            except Denied as denial:
                if denial.why != CHANGED:
                    raise
        return self._take_once(requester, needed, optional)

    def _take_once(
        self, requester: Requester, needed: Sequence[str], optional: Sequence[str]
    ) -> TakenFiles:
        top = self.scope.directory
        sources = {}
        rows = {}
        withheld = {}
        for path in dict.fromkeys([*needed, *optional]):
            row = self._index.row(path) or self._index.withheld.get(path)
            full = places.child_of(top, path)
            if row is None or not row.is_file:
                continue
            later = self.successor(requester, full, row)
            row = later if later.may_be(row) else row
            try:
                if not self.is_withheld(requester, full, row):
                    sources[path] = self._locate(requester, full, row)
                    rows[full] = row
                elif requester.is_at_home:
                    withheld[path] = self._locate(requester, full, row)
                    rows[full] = row
                else:
                    withheld[path] = ""
            except Denied:
                if path in needed:
                    raise
        links = {path for path, row in self._index.rows() if row.target}
        snapshot = Snapshot(self._site.contents, top, links, set(optional))
        snapshot.sources = {p: s for p, s in sources.items() if self._site.kept.has(s)}
        try:
            (inputs,) = snapshot.take(sorted(sources), [()])
        except InputError as error:
            raise Denied(CHANGED, places.child_of(top, str(error.filename))) from None
        for path in sources.keys() - snapshot.skipped.keys():  # It may have changed.
            full = places.child_of(top, path)
            if self._locate(requester, full, rows[full]) != sources[path]:
                raise BlockingIOError(f"{path} has just been replaced")
        self.note_read(requester, rows)
        taken = (
            places.child_of(top, p) for p in sources.keys() - snapshot.skipped.keys()
        )
        self.note_seen(requester, _whole_reads({path: rows[path] for path in taken}))
        return TakenFiles(inputs.files, withheld)

    def _locate(self, requester: Requester, path: str, row: FileRow) -> str:
        """Return where a version of a file is, if the requester may have it."""
        real = real_path(path)
        try:
            status = checked_status(row.stamp, real, os.lstat(real))
        except OSError as error:
            if isinstance(error, PermissionError):
                raise Denied(FORBIDDEN, path) from None
            status = None
        if status is not None and is_undisturbed(row.stamp, status):
            source = real
        else:
            self._restore(requester, path, real, row)
            kept = self._site.kept.versions(real)
            source = next((kept[each] for each in kept if each[1:5] == row[1:5]), "")
            if not source:
                raise Denied(CHANGED, path)
            old = next(each for each in kept if kept[each] == source)
            status = os.stat_result((old.mode, old.inode, -1, *[0] * 7))
        if not os.access(source, os.R_OK):
            raise Denied(FORBIDDEN, path)
        if has_capabilities(source, row.mode):
            raise Denied(SET_ID, path)
        if not (requester.is_at_home or self._exposure.may_read(path, real, status)):
            raise Denied(WITHHELD, path)
        is_pinned = places.is_within(real, self.scope.directory) or (
            self.scope.is_data(real) and not requester.is_at_home
        )
        if is_pinned and self._has_changed(requester, path, row):
            raise Denied(CHANGED, path)
        return source

    def _restore(
        self, requester: Requester, path: str, real: str, row: FileRow
    ) -> None:
        """Keep a version of a file that has changed, if the add has stored it."""
        kept = self._site.kept
        if not requester.nearby or any(v[1:5] == row[1:5] for v in kept.versions(real)):
            return
        with suppress(OSError, ValueError):
            manifest = read_manifest(self._site.contents.path(requester.nearby))
            entry = manifest.entries.get(os.path.relpath(path, self.scope.directory))
            version = row.mode & 0o777, row.size, row.modified_ns
            if entry and (entry.mode, entry.size, entry.time_ns) == version:
                kept.restore(real, row, manifest.inline_pieces(entry))

    def _has_changed(self, requester: Requester, path: str, row: FileRow) -> bool:
        since_ns = 0 if requester.input else requester.since_ns  # see `check_input`
        is_recent = 0 < since_ns < row.changed_ns < time.time_ns() + FUTURE_NS
        return is_recent and not self._inodes.has_old_contents(path, row, since_ns)

    @contextmanager
    def _opened(self, requester: Requester, path: str, row: FileRow) -> Iterator[int]:
        if requester.input and requester.input in self._site.contents.held:
            with open(self._site.contents.path(requester.input), "rb", 0) as file:
                yield file.fileno()
            return
        source = self._locate(requester, path, row)
        try:
            fd = os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except OSError as error:
            raise _denial(error, path) from None
        try:
            yield fd
            # The file that was judged must be the one that was read, and still whole.
            status = os.fstat(fd)
            again = self._locate(requester, path, row)
            if not os.path.samestat(status, os.lstat(again)):
                raise BlockingIOError(f"{path} has just been replaced")
            if status.st_size != row.size:
                raise Denied(CHANGED, path)
        finally:
            os.close(fd)

    def note_read(self, requester: Requester, files: Mapping[str, FileRow]) -> None:
        """Note which versions a map has used, for its receipts."""
        basis = requester.basis
        versions = {p: (basis, p, row.changed_ns) for p, row in files.items() if basis}
        new = [path for path in versions if versions[path] not in self._noted]
        self._noted.update(versions.values())
        self.note_seen(requester, ((path, files[path], None) for path in new))

    def note_seen(
        self, requester: Requester, files: Iterable[tuple[str, FileRow, str | None]]
    ) -> None:
        """Note which bytes of them it has read."""
        scope = self.scope
        own = (
            (path, FileVersion(*row.stamp), seen)
            for path, row, seen in (files if requester.basis else ())
            if not (scope.is_system(path) or scope.is_cache(path))
        )
        self._site.receipts.note_fetched(requester.basis, scope.directory, own)


def _whole_reads(rows: Mapping[str, FileRow]) -> Iterator[tuple[str, FileRow, str]]:
    """Yield the checksums of those files for which --resume may need them."""
    for path, row in rows.items():
        seen = SeenBytes()
        if not row.salt:
            with suppress(OSError), open_unblocked(path) as file:
                seen.read(file.fileno(), 0, row.size)
                if is_undisturbed(row.stamp, os.fstat(file.fileno())):
                    yield path, row, seen.encode()


@contextmanager
def _denying(path: str) -> Iterator[None]:
    try:
        yield
    except (FileChanged, FileNotFoundError):
        raise Denied(CHANGED, path) from None


def _relayed(index: DirectoryIndex, site: SourceSite) -> list[str]:
    """Return the directories of a job that was added in a view of another machine."""
    outer = index.outer
    directory = index.scope.directory
    if outer is None:
        return []
    if outer.signature == outer.scope.signature(indexing.signing_key(site.own[0])):
        return []
    return [directory, view_root(directory) + outer.directory]


def _denial(error: OSError, path: str) -> Denied:
    return Denied(FORBIDDEN if isinstance(error, PermissionError) else CHANGED, path)


def _compressed(data: bytes) -> bytes:
    sample = data[len(data) // 2 :][:SAMPLE_BYTES]
    is_dense = len(zlib.compress(sample, 1)) > 0.9 * len(sample)
    return zlib.compress(data, 0 if is_dense else 1)
