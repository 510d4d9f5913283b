"""Snapshots: storing the files that tasks are sent, on the machine that adds them.

The caller decides which paths each task gets. This module reads them and packs them so
that few contents have to travel, and no task needs much that is meant for others:

- paths that all tasks share go into one manifest;
- the few files of each single task go into *bundles*, manifests that neighbouring
  tasks share, and each task takes only its own paths from them;
- a task with many paths of its own gets a manifest of its own;
- a large file is a content of its own, read and stored once whoever needs it;
- so is a file that stays in place, of which only the status is read;
- the shared files that no task names go into a manifest that stays on this machine. The
  tasks get a second one, which lists them without their bytes, by keyed versions.

The tasks' own paths can be stored in batches, so that the first tasks start early.
Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import errno
import json
import os
import stat
from itertools import accumulate
from typing import (
    TYPE_CHECKING,
    Callable,
    Container,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)

from leoronic.shared.tree import real_path
from node.contents import sqlite_files
from node.contents.content_store import ContentStore
from node.contents.eviction import FREE_BYTES
from node.contents.filesystem import PART_PREFIX, unchanging_pieces
from node.contents.manifest import (
    LARGE_BYTES,
    LARGE_FILES_MAX,
    MAGIC,
    NOT_INLINE,
    NUMBER_MAX,
    Entry,
    Kind,
    ManifestWriter,
    Reach,
    check_path,
    choose_large,
    parents,
)
from node.contents.permissions import with_audience
from node.errors import InputError
from records.compat import NamedTuple
from records.digests import keyed
from records.needs import MANIFEST_NAME, File, Layer, Needs
from records.submitter import NEARBY_NAME

if TYPE_CHECKING:
    from node.workspace.inputs_in_place import InputsInPlace

OWN_PATHS_MAX = 32  # that a record lists; a task with more gets its own manifest
# A node that runs one task fetches its whole bundle, but each has a fixed cost too. So
# they grow with the bundles before them, by this share of those.
BUNDLE_BYTES_MIN, BUNDLE_BYTES_MAX, BUNDLE_GROWTH = LARGE_BYTES, 1 << 20, 1 / 8
BUNDLE_ENTRIES = 256
ENTRY_BYTES = 200  # roughly, in a manifest's index
# What a record may spend on listing a task's own files in place, and the shared ones.
OWN_LIST_BYTES, SHARED_LIST_BYTES = 200_000, 20_000
ROW_BYTES = 90  # in such a list, besides the name
BATCH_BYTES_MIN, BATCH_BYTES_MAX = 16 << 20, 64 << 20  # a batch grows with the total
BATCHED_BYTES_MIN = 32 << 20  # less is read in a moment
ENOUGH_TASKS = 8  # to begin with; the others wait while their programs are packed
READ_ATTEMPTS = 3  # for a small file that is being written, such as a log


class Inputs(NamedTuple):
    """The stored inputs of one task, as its record lists them."""

    files: tuple[File, ...]  # for `Needs.files`
    layers: tuple[Layer, ...]  # for `Workspace.layers`
    unlisted_bytes: int = 0  # for `LargeData`


class _Bundle:
    """A manifest that several tasks will share."""

    def __init__(self) -> None:
        self.paths: list[str] = []
        self.size = 0  # of its inline files
        self.file = File(MANIFEST_NAME, "", 0, 0)  # complete once it is stored


def store_file(contents: ContentStore, path: str, name: str) -> File:
    """Store one whole file under a name. Raises InputError, or the store's OSError."""
    return store_whole_files(contents, [(path, name)])[0]


def store_whole_files(
    contents: ContentStore, files: Sequence[tuple[str, str]]
) -> list[File]:
    """Like `store_file` for paths and their names, which share their syncs."""
    from node.transfer.estimating import introduce

    statuses = [_status(path, name) for path, name in files]
    found = [_stored_before(contents, *f, status) for f, status in zip(files, statuses)]
    new = (each for each, digest in zip(zip(files, statuses), found) if not digest)
    sources = ((_read(contents, *file), status.st_size) for file, status in new)
    try:
        digests = iter(contents.keep_many(sources))
    except OSError:
        contents.use.release(found)
        raise
    stored = []
    for (_, name), status, digest in zip(files, statuses, found):
        digest = digest or next(digests)
        introduce(contents, digest, name, status)
        size = os.path.getsize(contents.path(digest))
        stored.append(File(name, digest, size, status.st_mode & 0o777))
    return stored


def _status(path: str, name: str) -> os.stat_result:
    try:
        return os.stat(path)
    except OSError as error:
        raise _input_error(name, error) from None


def _stored_before(
    contents: ContentStore, path: str, name: str, status: os.stat_result
) -> str:
    """Return a file's digest if the store has it from an earlier add, and else ''.

    An unchanged status proves nothing after a write through a mapping, or within one
    tick of the clock. So the bytes are compared, at a fraction of the cost of a hash.
    """
    from node.contents.versions import hash_of_status, versions_of

    known = versions_of(contents, name) if status.st_size >= LARGE_BYTES else []
    digest = next(
        (each.digest for each in known if each.stamp == hash_of_status(status)), ""
    )
    if not digest or not contents.equals(digest, _read(contents, path, name)):
        return ""
    return digest if contents.renew(digest, status.st_size) else ""


def layers_of(needs: Needs) -> Sequence[Layer]:
    """Return a task's layers."""
    return needs.workspace.layers if needs.workspace else ()


def named_layers(needs: Needs) -> Sequence[Layer]:
    """Return a task's layers without the one that lists the small files nearby."""
    listing = needs.file(NEARBY_NAME)
    return [e for e in layers_of(needs) if not listing or e.manifest != listing.digest]


class Snapshot:
    """Reads the inputs of one call from the directory `top`, and stores them.

    Links stay links, unless they are in `follow` or lead to other listed paths. A path
    in `optional` that cannot be read is left out and noted in `skipped`. `reach`
    tells whether the command would follow the links on the way to a path.
    """

    def __init__(
        self,
        contents: ContentStore,
        top: str,
        follow: Container[str] = (),
        optional: Container[str] = (),
        reach: Callable[[str], Reach] = lambda path: Reach.POSSIBLE,
    ) -> None:
        self.versions: dict[str, str] = {}  # of every file and link that was read
        self.skipped: dict[str, str] = {}  # path -> why
        self.stored: list[str] = []  # digests, to be released if the add fails
        self.sources: Mapping[str, str] = {}  # where some paths are to be read instead
        self.in_place: InputsInPlace | None = None  # the files that are not copied
        self.unnamed: Container[str] = ()  # among the shared paths ...
        self.nearby: File | None = None  # ... and their manifest, once it is stored
        self.key = b""  # for their versions
        # A file that has changed since may be an earlier step's result, or the user's
        # edit of one. A worker tells them apart by the plain digest; see layout.py.
        self.chain_began_ns = NUMBER_MAX
        self.is_step = False  # An earlier step's removals may arrive during the add.
        self._contents = contents
        self._top = top
        self._follow = follow
        self._optional = optional
        self._reach = reach
        self._entries: dict[str, Entry] = {}
        self._large: dict[str, File] = {}
        self._parents: set[str] = set()
        self._bundle_of: dict[str, _Bundle] = {}
        self._bundled_bytes = 0
        self.shared: Sequence[str] = ()  # the shared paths, once they are stored ...
        self._common: Inputs | None = None  # ... as these inputs
        self._reused: set[str] = set()  # by `reuse_shared`

    def reuse_shared(self, earlier: Snapshot, shared: Sequence[str]) -> None:
        """Take the shared paths as an earlier snapshot has stored them, if it has."""
        self._bundled_bytes = earlier._bundled_bytes
        if earlier._common is None or earlier.shared != shared:
            return
        self.shared = earlier.shared
        self._common = earlier._common
        self.nearby = earlier.nearby
        self._reused = set(shared).union(*map(parents, shared))
        self._entries = {p: e for p, e in earlier._entries.items() if p in self._reused}
        self.skipped = dict(earlier.skipped)
        for file in filter(None, (*self._common.files, self.nearby)):
            self._contents.use.mark_used(file.digest, is_fresh=True)

    @property
    def size(self) -> int:
        """The total size of the files that are sent, except by an earlier snapshot."""
        paths = self._entries.keys() - self.skipped.keys() - self._reused
        return sum(self._entries[path].size for path in paths)

    def sizes(self, lists: Sequence[Sequence[str]]) -> dict[str, int]:
        """Look at all paths that are to be taken, and return the sizes of the files."""
        paths = dict.fromkeys(path for each in lists for path in each)
        for path in paths:
            self._parents.update(parents(path))
        entries = map(self._entries.__getitem__, self._describe_all(paths))
        return {entry.path: entry.size for entry in entries if entry.kind is Kind.FILE}

    def take(self, shared: Sequence[str], own: Sequence[Sequence[str]]) -> list[Inputs]:
        """Store the paths, and return the inputs for each element of `own`.

        Paths are relative and not recursive. Raises InputError or the store's OSError.
        """
        (inputs,) = self.take_in_batches(shared, own, may_split=False)
        return inputs

    def take_in_batches(
        self, shared: Sequence[str], own: Sequence[Sequence[str]], may_split: bool
    ) -> Iterator[list[Inputs]]:
        """Like `take`, but yield the inputs in order as they are stored.

        There are several batches only if there is much to read, and if every file is
        readable and the disk has room. So a later batch seldom fails.
        """
        try:
            yield from self._take(shared, own, may_split)
        except OSError:  # What was stored so far must not keep the next add out.
            self._contents.use.release(self.stored)
            raise

    def _take(
        self, shared: Sequence[str], own: Sequence[Sequence[str]], may_split: bool
    ) -> Iterator[list[Inputs]]:
        if not self._entries:
            self.sizes([shared, *own])
        if self._common is None:
            usable = self._describe_all(shared)
            most = LARGE_FILES_MAX - OWN_PATHS_MAX
            named = [path for path in usable if path not in self.unnamed]
            self._common = self._whole(named, most, SHARED_LIST_BYTES)
            if len(named) < len(usable):
                unnamed = [path for path in usable if path in self.unnamed]
                self._common = _combine(self._common, self._listing_of(unnamed))
            self.shared = shared
        common = self._common
        room = max(LARGE_FILES_MAX - len(common.files), 0)
        known = {p for p in self._entries.keys() & shared if p not in self.unnamed}
        wanted = [
            self._describe_all(path for path in paths if path not in known)
            for paths in own
        ]
        inputs: dict[Sequence[str], Inputs] = {(): common}
        is_split = may_split and not self.in_place and self._is_worth_splitting(wanted)
        batches = self._batches(wanted) if is_split else [wanted]
        for batch in batches:
            self._bundle(paths for paths in batch if len(paths) <= OWN_PATHS_MAX)
            for paths in batch:
                if paths not in inputs:
                    is_few = len(paths) <= OWN_PATHS_MAX
                    more = self._part(paths) if is_few else self._whole(paths, room)
                    inputs[paths] = _combine(common, more)
            if self.in_place is not None:
                self.in_place.store()
            yield [inputs[paths] for paths in batch]
            if is_split and len(inputs) > ENOUGH_TASKS:
                self._contents.first.give_way()

    def _is_worth_splitting(self, tasks: Sequence[Sequence[str]]) -> bool:
        entries = [self._entries[path] for path in set().union(*tasks)]
        size = sum(entry.size for entry in entries)
        files = (f"{self._top}/{e.path}" for e in entries if e.kind is Kind.FILE)
        return (
            size >= BATCHED_BYTES_MIN
            and not self._contents.eviction.lacks(size + FREE_BYTES)
            and all(os.access(path, os.R_OK) for path in files)
        )

    def _batches(self, tasks: list[tuple[str, ...]]) -> Iterator[list[tuple[str, ...]]]:
        """Split tasks into batches, which are small at first."""
        seen: set[str] = set()
        start = size = total = 0
        for end, paths in enumerate(tasks, 1):
            size += sum(self._entries[path].size for path in paths if path not in seen)
            seen.update(paths)
            enough = min(max(total // 4, BATCH_BYTES_MIN), BATCH_BYTES_MAX)
            if size >= enough or end == len(tasks):
                yield tasks[start:end]
                start = end
                total += size
                size = 0

    # --- looking at the paths ---------------------------------------------------------

    def _describe_all(self, paths: Iterable[str]) -> tuple[str, ...]:
        """Look at each path once; return those that can be sent."""
        usable = []
        for path in dict.fromkeys(paths):
            if path == "." or os.path.basename(path).startswith(PART_PREFIX):
                continue
            try:
                for each in (*parents(path), path):
                    if each not in self._entries:
                        self._entries[each] = self._describe(each)
                usable.append(path)
            except (OSError, ValueError) as error:
                self._skip(path, error)
        return tuple(usable)

    def _full(self, path: str) -> str:
        return self.sources.get(path) or os.path.join(self._top, path)

    def _describe(self, path: str) -> Entry:
        full = self._full(check_path(path))
        status = os.lstat(full)
        is_followed = path in self._parents or path in self._follow
        stands_in = is_followed and os.path.islink(os.path.join(self._top, path))
        if stands_in:
            full = real_path(full)
            status = os.stat(full)
        entry = Entry(path, Kind.FILE, status.st_mode & 0o777, status.st_mtime_ns)
        entry = entry._replace(stands_in=stands_in, reach=self._reach(path))
        if not stat.S_ISLNK(status.st_mode):
            entry = with_audience(entry, full, status)
        if stat.S_ISDIR(status.st_mode):
            return entry._replace(kind=Kind.DIRECTORY)
        if path in self._parents:
            raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
        if stat.S_ISLNK(status.st_mode):
            return entry._replace(kind=Kind.LINK, target=os.readlink(full))
        if not stat.S_ISREG(status.st_mode):
            raise OSError(errno.EINVAL, "it is not a regular file")
        return entry._replace(size=status.st_size + sqlite_files.log_size(full))

    def _skip(self, path: str, error: Exception) -> None:
        refusal = _input_error(path, error)
        is_removed = self.is_step and refusal.errno == errno.ENOENT
        if not (is_removed or path in self._optional):
            raise refusal from None
        self.skipped[path] = str(refusal.strerror)

    # --- grouping them ----------------------------------------------------------------

    def _whole(
        self, paths: Sequence[str], large_max: int, list_bytes: int = OWN_LIST_BYTES
    ) -> Inputs:
        """Store paths as one manifest that a task takes whole."""
        if not paths:
            return Inputs((), ())
        sizes = {path: self._entries[path].size for path in paths}
        staying = sorted(
            filter(self._stays, paths), key=sizes.__getitem__, reverse=True
        )
        copied = {path: size for path, size in sizes.items() if not self._stays(path)}
        large = choose_large(copied, large_max)
        manifest = self._store_manifest(paths, large.union(staying))
        costs = accumulate(ROW_BYTES + len(json.dumps(path)) for path in staying)
        count = sum(cost <= list_bytes for cost in costs)
        if self.in_place is not None:
            self.in_place.assign(staying[:count])
            self.in_place.assign(staying[count:], manifest.digest)
        listed = sorted(large.union(staying[:count]))
        files = [self._large[path] for path in listed if path in self._large]
        return Inputs(
            (manifest, *files),
            (Layer(manifest.digest),),
            unlisted_bytes=sum(sizes[path] for path in staying[count:]),
        )

    def _listing_of(self, paths: Sequence[str]) -> Inputs:
        """Store paths as `nearby`, and return a manifest that only lists them."""
        whole = ManifestWriter(key=self.key)
        self.nearby = self._store_manifest(paths, set(), whole)
        writer = ManifestWriter()
        for entry in whole.entries:
            if entry.digest and entry.time_ns < self.chain_began_ns:
                entry = entry._replace(digest=keyed(self.key, entry.digest))
            writer.add(entry._replace(offset=NOT_INLINE))
        data = MAGIC + writer.end()
        file = File(NEARBY_NAME, self._contents.keep([data], len(data)), len(data), 0)
        self.stored.append(file.digest)
        return Inputs((file,), (Layer(file.digest),))

    def _stays(self, path: str) -> bool:
        return self.in_place is not None and path in self.in_place.paths

    def _is_own_content(self, path: str) -> bool:
        return self._entries[path].size >= LARGE_BYTES or self._stays(path)

    def _bundle(self, tasks: Iterable[Sequence[str]]) -> None:
        """Store the tasks' paths in new bundles, unless a bundle has them already."""
        bundles = [_Bundle()]
        bundle_of = self._bundle_of
        for paths in tasks:
            new = [path for path in paths if path not in bundle_of]
            size = sum(
                self._entries[p].size for p in new if not self._is_own_content(p)
            )
            most = max(BUNDLE_GROWTH * self._bundled_bytes, BUNDLE_BYTES_MIN)
            is_full = bundles[-1].size + size > min(most, BUNDLE_BYTES_MAX)
            if is_full or len(bundles[-1].paths) + len(new) > BUNDLE_ENTRIES:
                bundles.append(_Bundle())
            bundles[-1].paths += new
            bundles[-1].size += size
            self._bundled_bytes += size
            bundle_of.update(dict.fromkeys(new, bundles[-1]))
        for bundle in bundles:
            if bundle.paths:
                large = set(filter(self._is_own_content, bundle.paths))
                bundle.file = self._store_manifest(bundle.paths, large)

    def _part(self, paths: Sequence[str]) -> Inputs:
        """Return the inputs of a task that takes these paths from bundles."""
        taken: dict[File, list[str]] = {}
        for path in paths:
            if path not in self.skipped:
                taken.setdefault(self._bundle_of[path].file, []).append(path)
        layers = [Layer(file.digest, tuple(only)) for file, only in taken.items()]
        large = [self._large[path] for path in paths if path in self._large]
        if self.in_place is not None:
            self.in_place.assign(filter(self._stays, paths))
        return Inputs((*taken, *large), tuple(layers))

    # --- reading and storing them -----------------------------------------------------

    def _store_manifest(
        self,
        paths: Sequence[str],
        large: set[str],
        writer: ManifestWriter | None = None,
    ) -> File:
        for path in sorted(large - self._large.keys()):
            if self.in_place is not None and self._stays(path):
                self._leave_in_place(self.in_place, path)
            else:
                self._store_large(path)
        writer = writer or ManifestWriter()
        inline = sum(self._entries[path].size for path in paths if path not in large)
        estimate = inline + ENTRY_BYTES * len(paths)
        digest = self._contents.keep(self._pieces(writer, paths, large), estimate)
        self.stored.append(digest)
        if writer.size >= LARGE_BYTES:
            from node.transfer.estimating import introduce

            introduce(self._contents, digest, f"{MANIFEST_NAME} {min(paths)}")
        for entry in writer.entries:
            if entry.kind is not Kind.DIRECTORY:
                self.versions[entry.path] = entry.version
        return File(MANIFEST_NAME, digest, writer.size, 0)

    def _store_large(self, path: str) -> None:
        try:
            file = store_file(self._contents, self._full(path), path)
        except InputError as error:
            self._skip(path, error)
        else:
            self._large[path] = file
            self.stored.append(file.digest)

    def _leave_in_place(self, in_place: InputsInPlace, path: str) -> None:
        try:
            entry = in_place.describe(self._entries[path], self._full(path))
        except OSError as error:
            raise _input_error(path, error) from None
        self._entries[path] = entry
        self._large[path] = File(path, entry.digest, entry.size, entry.mode)

    def _pieces(
        self, writer: ManifestWriter, paths: Sequence[str], large: set[str]
    ) -> Iterator[bytes]:
        yield MAGIC
        above = {parent for path in paths for parent in parents(path)}
        for path in sorted(above.union(paths)):
            entry = self._entries[path]
            if entry.kind is not Kind.FILE:
                writer.add(entry)
            elif path not in large:
                yield from self._inline(writer, entry)
            elif path in self._large:
                file = self._large[path]
                writer.add(entry._replace(size=file.size, digest=file.digest))
        yield writer.end()

    def _inline(self, writer: ManifestWriter, entry: Entry) -> Iterator[bytes]:
        full = self._full(entry.path)
        if entry.size >= LARGE_BYTES:
            return writer.inline(entry, _read(self._contents, full, entry.path))
        try:
            return writer.inline(entry, _read_small(self._contents, full, entry.path))
        except InputError as error:
            self._skip(entry.path, error)
            return iter(())


def _combine(common: Inputs, own: Inputs) -> Inputs:
    files = tuple(dict.fromkeys(common.files + own.files))
    unlisted_bytes = common.unlisted_bytes + own.unlisted_bytes
    return Inputs(files, common.layers + own.layers, unlisted_bytes)


def _read(contents: ContentStore, path: str, name: str) -> Iterator[bytes]:
    """Yield a user's file. Its errors must not be taken for the store's."""
    try:
        real = real_path(path) if os.path.islink(path) else path
        if sqlite_files.has_log(real):
            with sqlite_files.whole_copy(real, contents.scratch_path()) as copy:
                yield from unchanging_pieces(copy)
        else:
            yield from unchanging_pieces(path)
    except OSError as error:
        raise _input_error(name, error) from None


def _read_small(contents: ContentStore, path: str, name: str) -> list[bytes]:
    for _ in range(READ_ATTEMPTS - 1):
        try:
            return list(_read(contents, path, name))
        except InputError as error:
            if error.errno != errno.EAGAIN:  # It changed while it was read.
                raise
    return list(_read(contents, path, name))


def _input_error(name: str, error: Exception) -> InputError:
    if isinstance(error, OSError):
        return InputError(error.errno, error.strerror or str(error), name)
    return InputError(errno.EINVAL, str(error), name)
