"""A workspace on disk: building it from a layout, and finding what a task changed.

One workspace can serve several runs, one after the other. Files that a run left
untouched stay for the next, so a large input that many tasks share is copied once for
each slot rather than for each run. They are real copies (or reflinks), never hard
links: whatever a task writes, it affects no other task.

A file counts as untouched if its signature is the same, which includes the time of its
last status change. No program can set that time. It proves nothing, however, if the
file system's clock has not ticked between our writing the file and the task's start,
or if the file system has coarse times. Such files are compared by content.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import time
from contextlib import suppress
from functools import partial
from typing import Callable, Iterable, Iterator, NamedTuple

from node.errors import words
from node.files.contents import ContentStore, digest_of_all, pieces_of
from node.files.layout import Item, Layout
from node.files.manifest import Entry, Kind, check_path, local_times
from node.files.tree import (
    COARSE_NS,
    COARSEST_NS,
    Signature,
    remove_tree,
    set_mode,
    set_time,
    signature,
    status_of,
    write_all,
)
from records.record import File

FICLONE = 0x40049409  # the ioctl that makes a reflink; fcntl names it since 3.12
COPY_BYTES = 4 << 20  # between two looks at whether the run was stopped
CANNOT_SENDFILE = (errno.EINVAL, errno.ENOSYS)  # on some FUSE file systems
TICK_S = 0.002  # between two looks at whether the kernel's clock has ticked
TICK_LOOKS = 6  # it ticks at least every 10 ms
WORTH_WAITING_BYTES = 2 << 20  # hashing this much takes longer than a tick
SLOW_BYTES, SLOW_PATHS = 32 << 20, 5000  # from here on, a removal is noticeable
KINDS = {stat.S_IFREG: Kind.FILE, stat.S_IFDIR: Kind.DIRECTORY, stat.S_IFLNK: Kind.LINK}


class Placed(NamedTuple):
    """An entry that is in the workspace, and how it looked before the run."""

    entry: Entry
    signature: Signature


class Changes(NamedTuple):
    """What a run did to its workspace. Files have no digest yet."""

    entries: list[Entry]
    special: list[str]  # paths of sockets, FIFOs and devices
    problems: list[str]  # what could not be examined
    present: dict[str, os.stat_result]  # every path in the workspace


class Workspace:
    """A private directory at `path`. It is created by the first `build`."""

    def __init__(self, path: str, contents: ContentStore) -> None:
        self.path = path
        self._contents = contents
        self._placed: dict[str, Placed] = {}
        self._started_ns = 0  # by the file system's clock; 0: not created yet
        self._mode = 0
        self._paths_found = 0  # after the last run

    @property
    def is_empty(self) -> bool:
        """Whether it exists and holds nothing, so that it needs no `build`."""
        return self._started_ns != 0 and not self._placed

    @property
    def has_large_files(self) -> bool:
        """Whether it would take long to build again."""
        return any(placed.entry.is_large for placed in self._placed.values())

    @property
    def is_slow_to_remove(self) -> bool:
        """Whether its removal would be a noticeable part of a task's time."""
        size = sum(placed.entry.size for placed in self._placed.values())
        return size >= SLOW_BYTES or self._paths_found >= SLOW_PATHS

    def executables(self) -> dict[str, str]:
        """Return the programs and shared libraries in it, each with its digest."""
        return {
            path: entry.digest
            for path, (entry, _) in self._placed.items()
            if entry.kind is Kind.FILE and (entry.mode & 0o100 or ".so" in path)
        }

    # --- before a run -----------------------------------------------------------------

    def build(self, layout: Layout, is_cancelled: Callable[[], bool]) -> None:
        """Make the directory equal to a layout. Raises OSError or ValueError."""
        try:
            self._remove_unwanted(layout)
        except OSError:  # Someone has meddled with it since the last run.
            self.remove()
        if not self._started_ns:
            os.mkdir(self.path)
            self._mode = os.stat(self.path).st_mode
        new = [item for path, item in layout.items.items() if path not in self._placed]
        # Links come last, so that nothing can be written through one.
        new.sort(key=lambda item: (item.entry.kind is Kind.LINK, item.entry.path))
        for item in new:
            self._create(item, is_cancelled)
        entries = [item.entry for item in layout.items.values()]
        directories = [entry for entry in entries if entry.kind is Kind.DIRECTORY]
        others = [item.entry for item in new if item.entry.kind is not Kind.DIRECTORY]
        self._set_attributes([*others, *sorted(directories, reverse=True)])
        self._start_clock(sum(entry.size for entry in others))

    def _remove_unwanted(self, layout: Layout) -> None:
        """Remove what the last run left that this one is not to see."""
        for path in sorted(self._placed, reverse=True):
            old, new = self._placed[path], layout.items.get(path)
            full = self._full(path)
            if old.entry.kind is Kind.DIRECTORY:
                is_wanted = new is not None and new.entry.kind is Kind.DIRECTORY
            else:
                is_wanted = new is not None and new.entry == old.entry
                is_wanted = is_wanted and signature(os.lstat(full)) == old.signature
            if not is_wanted:
                remove_tree(full)
                del self._placed[path]

    def _create(self, item: Item, is_cancelled: Callable[[], bool]) -> None:
        entry, full = item.entry, self._full(item.entry.path)
        if entry.kind is Kind.DIRECTORY:
            os.mkdir(full)
            return
        if entry.kind is Kind.LINK:
            os.symlink(entry.target, full)
            return
        with open(full, "xb", 0) as file:
            if entry.is_large:
                stored = File(entry.path, entry.digest, entry.size, entry.mode)
                copy_content(self._contents, stored, file.fileno(), is_cancelled)
            else:
                _write(item.manifest.inline_pieces(entry), file.fileno(), is_cancelled)

    def _set_attributes(self, entries: list[Entry]) -> None:
        times = local_times(entries, self._now_ns)
        for entry in entries:
            full = self._full(entry.path)
            if entry.kind is not Kind.LINK:
                set_mode(
                    full, entry.mode | (0o500 if entry.kind is Kind.DIRECTORY else 0)
                )
            set_time(full, times[entry.path], is_link=entry.kind is Kind.LINK)
            self._placed[entry.path] = Placed(entry, signature(os.lstat(full)))

    def _start_clock(self, written_bytes: int) -> None:
        """Note the time; if that saves hashing much later, wait for the next tick."""
        self._started_ns = written_ns = self._now_ns()
        if written_bytes >= WORTH_WAITING_BYTES and written_ns % COARSE_NS:
            for _ in range(TICK_LOOKS):
                time.sleep(TICK_S)
                self._started_ns = self._now_ns()
                if self._started_ns > written_ns:
                    break

    def _now_ns(self) -> int:
        """Return the time as this file system would write it now."""
        try:
            os.utime(self.path)
        except PermissionError:  # a FAT disk that is mounted for another user
            return time.time_ns() // COARSEST_NS * COARSEST_NS
        return os.stat(self.path).st_mtime_ns

    # --- after a run ------------------------------------------------------------------

    def changes(self) -> Changes:
        """Compare the directory with what was built. The task must be gone."""
        changes = Changes([], [], [], {})
        changes.present.update(self._scan(changes.problems))
        self._paths_found, ended_ns = len(changes.present), 0
        for path, status in sorted(changes.present.items()):
            if stat.S_IFMT(status.st_mode) not in KINDS:
                changes.special.append(path)
                continue
            try:
                entry = self._change(path, status)
            except OSError as error:
                changes.problems.append(f"{path}: {words(error)}")
                continue
            if entry is None:
                continue
            ended_ns = ended_ns or self._now_ns()
            slack = 0 if ended_ns % COARSE_NS else COARSEST_NS
            is_fresh = self._started_ns - slack <= entry.time_ns <= ended_ns + slack
            changes.entries.append(entry._replace(is_fresh=is_fresh))
        for path in sorted(self._placed.keys() - changes.present.keys()):
            base = self._placed[path].entry.version
            changes.entries.append(Entry(path, Kind.REMOVED, base=base))
        return changes

    def _scan(self, problems: list[str]) -> Iterator[tuple[str, os.stat_result]]:
        """Yield every path in the workspace, and make it readable for us."""
        top = status_of(self.path)
        if top is None or not stat.S_ISDIR(top.st_mode):
            return  # The task removed it.
        pending = [("", top)]
        while pending:
            prefix, status = pending.pop()
            directory = self._full(prefix)
            if status.st_mode & 0o700 != 0o700:
                set_mode(directory, status.st_mode & 0o777 | 0o700)
            try:
                for name in os.listdir(directory):
                    status = os.lstat(directory + name)
                    yield check_path(prefix + name), status
                    if stat.S_ISDIR(status.st_mode):
                        pending.append((f"{prefix}{name}/", status))
            except (OSError, ValueError) as error:
                problems.append(f"{prefix:.100}: {words(error)}")

    def _change(self, path: str, status: os.stat_result) -> Entry | None:
        """Describe a path if it differs from what was placed there."""
        placed = self._placed.get(path)
        if placed is not None and self._is_untouched(placed, status):
            return None
        mode, base = status.st_mode & 0o777, ""
        if placed is not None:
            base = placed.entry.version
            if status.st_mode == placed.signature.mode:
                mode = placed.entry.mode  # This disk may be unable to store modes.
        kind = KINDS[stat.S_IFMT(status.st_mode)]
        entry = Entry(path, kind, mode, status.st_mtime_ns, base=base)
        if kind is Kind.DIRECTORY:
            return entry
        if kind is Kind.LINK:
            return entry._replace(target=self._link_target(path))
        if not status.st_mode & 0o400:
            set_mode(self._full(path), 0o600)
        return entry._replace(size=status.st_size)

    def _link_target(self, path: str) -> str:
        """Return a link's target. One made from $PWD must outlive the workspace."""
        target = os.readlink(self._full(path))
        for top in (self.path, os.path.realpath(self.path)):
            if (target + "/").startswith(top + "/"):
                return os.path.relpath(target, os.path.dirname(f"{top}/{path}"))
        return target

    def _is_untouched(self, placed: Placed, status: os.stat_result) -> bool:
        before, now = placed.signature, signature(status)
        full = self._full(placed.entry.path)
        if now.mode != before.mode:
            return False
        if placed.entry.kind is Kind.DIRECTORY:
            return True
        if placed.entry.kind is Kind.LINK:
            return os.readlink(full) == placed.entry.target
        if (now.size, now.modified_ns) != (before.size, before.modified_ns):
            return False
        is_proof = now.changed_ns < self._started_ns and now.changed_ns % COARSE_NS != 0
        if now == before and is_proof:
            return True
        return digest_of_all(pieces_of(full)) == placed.entry.digest

    def tidy(self, changes: Changes) -> bool:
        """Remove all that the run changed. Return whether the rest can be reused."""
        try:
            return self._tidy(changes)
        except OSError:
            return False

    def _tidy(self, changes: Changes) -> bool:
        changed = {entry.path for entry in changes.entries}.union(changes.special)
        top = status_of(self.path)
        if changes.problems or top is None or top.st_mode != self._mode:
            return False
        for path, placed in list(self._placed.items()):
            status = changes.present.get(path)
            if status is None or path in changed:
                if placed.entry.kind is Kind.DIRECTORY:
                    return False
                del self._placed[path]
            elif (
                placed.entry.kind is Kind.FILE and signature(status) != placed.signature
            ):
                del self._placed[path]  # same bytes, but perhaps linked elsewhere now
        for path in sorted(changes.present.keys() - self._placed.keys(), reverse=True):
            with suppress(FileNotFoundError):  # It was moved into the store.
                remove_tree(self._full(path))
        return True

    def remove(self) -> None:
        """Remove the directory, with all that is in it."""
        self._placed, self._started_ns = {}, 0
        with suppress(FileNotFoundError):
            remove_tree(self.path)

    def _full(self, path: str) -> str:
        return f"{self.path}/{path}"


def copy_content(
    contents: ContentStore, file: File, fd: int, is_cancelled: Callable[[], bool]
) -> None:
    """Copy a stored file to an open one: by reflink where the file system has them."""
    source = contents.path(file.digest)
    os.utime(source)  # The store drops first what was used least recently.
    with open(source, "rb", 0) as stored:
        if os.fstat(stored.fileno()).st_size != file.size:
            raise ValueError(f"the stored copy of {file.name} is damaged")
        with suppress(OSError):
            fcntl.ioctl(fd, FICLONE, stored.fileno())
            return
        try:
            while not is_cancelled():
                if not os.sendfile(fd, stored.fileno(), None, COPY_BYTES):
                    return
        except OSError as error:
            if error.errno not in CANNOT_SENDFILE:
                raise
        _write(iter(partial(stored.read, COPY_BYTES), b""), fd, is_cancelled)


def _write(pieces: Iterable[bytes], fd: int, is_cancelled: Callable[[], bool]) -> None:
    for piece in pieces:
        if is_cancelled():
            raise ValueError("the run was stopped")
        write_all(fd, piece)
