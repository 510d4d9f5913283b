"""A workspace on disk: building it from a layout, and clearing it after a run.

One workspace can serve several runs, one after the other. Files that a run left
untouched stay for the next, so a large input that many tasks share is copied once for
each workspace rather than for each run. They are real copies (or reflinks), never hard
links: whatever a task writes, it affects no other task. Such a file costs each further
run one look at its status, when that run has ended.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from itertools import groupby
from typing import BinaryIO, Callable, Iterable, Mapping

from leoronic.shared.file_status import (
    COARSEST_NS,
    TICK_S,
    has_signature,
    is_coarse,
    signature,
)
from node.contents import git_index, permissions
from node.contents.content_store import ContentStore
from node.contents.filesystem import remove_tree, set_mode, set_time, status_of
from node.contents.hashing import digest_of_all, pieces_of
from node.contents.manifest import (
    NUMBER_MAX,
    Entry,
    Item,
    Kind,
    local_times,
    open_source,
    read_inline,
)
from node.kernel.file_calls import generation_of
from node.workspace.changes import Baseline, Changes, Comparison, PlacedEntry
from node.workspace.copying import copy_content, write_pieces
from node.workspace.dummy_files import DummyFiles
from node.workspace.layout import Layout
from node.workspace.link_replacements import LinkReplacements
from node.workspace.turns import MANY_PATHS, in_turn
from records.needs import File

LOOKS_PER_TICK = 10  # at whether the kernel's clock has ticked
WORTH_WAITING_BYTES = 2 << 20  # hashing this much takes longer than a tick
WRITE_S = 50e-6  # the least that writing a file takes
SLOW_BYTES, SLOW_PATHS = 32 << 20, 5000  # from here on, a removal is noticeable


class WorkspaceDirectory:
    """A workspace's private directory at `path`. The first `build` creates it."""

    def __init__(self, path: str, contents: ContentStore) -> None:
        self.path = path
        self.dummies = DummyFiles(path)
        # The entries of a view's lower layers that the run has changed.
        self.beneath: dict[str, PlacedEntry] = {}
        self.lent: dict[str, Entry] = {}  # the inputs that its view supplies
        self.originals: Iterable[Entry] = ()  # inputs elsewhere that it may have copied
        self._contents = contents
        self._placed: dict[str, PlacedEntry] = {}
        self._items: Mapping[str, Item] = {}  # of the latest layout
        self._started_ns = 0  # by the file system's clock; 0: not created yet
        self._mode = 0
        self._has_modes = True
        self._stand_ins = LinkReplacements(path)
        self._paths_found = 0  # after the last run
        self._compared_at = 0.0  # the end of the last comparison
        # The time of the latest `propose`, and how the changes looked then.
        self._proposed: tuple[int, dict[str, PlacedEntry | None]] = (0, {})
        self._accepted_as_gone: set[str] = set()

    @property
    def placed(self) -> Mapping[str, PlacedEntry]:
        """What was built, by path."""
        return self._placed

    @property
    def is_empty(self) -> bool:
        """Whether it exists and holds nothing, so that it needs no `build`."""
        return self._started_ns != 0 and not (self._placed or self.dummies.signatures)

    @property
    def is_slow_to_build(self) -> bool:
        """Whether it has many files, or a large one."""
        if len(self._placed) + len(self.dummies.signatures) >= MANY_PATHS:
            return True
        return any(placed.entry.is_large for placed in self._placed.values())

    @property
    def is_slow_to_remove(self) -> bool:
        """Whether its removal would be a noticeable part of a task's time."""
        size = sum(placed.entry.size for placed in self._placed.values())
        return size >= SLOW_BYTES or self._paths_found >= SLOW_PATHS

    # --- before a run -----------------------------------------------------------------

    def build(self, layout: Layout, is_cancelled: Callable[[], bool]) -> None:
        """Make the directory equal to a layout. Raises OSError or ValueError."""
        with in_turn(len(layout.items) + len(layout.dummies)):
            self._build(layout, is_cancelled)

    def _build(self, layout: Layout, is_cancelled: Callable[[], bool]) -> None:
        self.beneath = {}
        self.lent = layout.lent
        self._items = layout.items
        self.originals = layout.lent.values()
        try:
            self.dummies.remove_others(layout.dummies)
            self._remove_unwanted(layout)
        except OSError:  # Someone has meddled with it since the last run.
            self.remove()
        if not self._started_ns:
            os.mkdir(self.path, 0o700)
            self._has_modes = permissions.make_private(self.path)
            self._mode = os.stat(self.path).st_mode
        if not self._has_modes:
            for path in layout.spare_links:
                layout.drop(path)
        new = [item for path, item in layout.items.items() if path not in self._placed]
        # Links come last, so that nothing can be written through one.
        new.sort(key=lambda item: (item.entry.kind is Kind.LINK, item.entry.path))
        generations = {}
        for source, items in groupby(new, lambda item: item.manifest.source):
            with open_source(source) as manifest:
                for entry, _ in items:
                    generations[entry.path] = self._create(
                        entry, manifest, is_cancelled
                    )
        self.dummies.create(layout.dummies, is_sparse=self._has_modes)
        entries = [item.entry for item in layout.items.values()]
        directories = [entry for entry in entries if entry.kind is Kind.DIRECTORY]
        others = [item.entry for item in new if item.entry.kind is not Kind.DIRECTORY]
        outdated = self._outdated(others)
        generations.update((e.path, self._placed[e.path].generation) for e in outdated)
        directories.sort(reverse=True)
        self._set_attributes([*outdated, *others, *directories], generations)
        self._stand_ins.hold(entries)
        self._start_clock(sum(entry.size for entry in others))
        self.dummies.watch(self._placed if layout.watches_inputs else ())

    def take_over(self, mode: int) -> None:
        """Empty the existing directory at its path, and use that with this mode."""
        self.set_top_mode(mode)
        for name in os.listdir(self.path):
            remove_tree(self._full(name))
        self._start_clock(0)

    def set_top_mode(self, mode: int) -> None:
        """Give the directory itself a mode; the one above it must then be private."""
        set_mode(self.path, mode)
        self._mode = os.stat(self.path).st_mode

    def _remove_unwanted(self, layout: Layout) -> None:
        """Remove what the last run left that this one is not to see."""
        unwanted = set(self._disturbed())
        for path, (old, *_) in self._placed.items():
            new = layout.items.get(path)
            if old.kind is Kind.DIRECTORY:
                if not old.mode & 0o200:
                    raise PermissionError  # Nothing could be added to it.
                if new is None or new.entry.kind is not Kind.DIRECTORY:
                    unwanted.add(path)
            elif new is None or (new.entry is not old and new.entry != old):
                unwanted.add(path)
        for path in sorted(unwanted, reverse=True):
            remove_tree(self._full(path))
            del self._placed[path]

    def _disturbed(self) -> list[str]:
        """Return the files and links that have changed while no task was running.

        In a new workspace, the first file is unobserved until the last is written. A
        pause that is shorter than that needs no check either.
        """
        if time.monotonic() - self._compared_at < len(self._placed) * WRITE_S:
            return []
        return [
            path
            for path, (entry, before, *_) in self._placed.items()
            if entry.kind is not Kind.DIRECTORY
            and not has_signature(os.lstat(self._full(path)), before)
        ]

    def _outdated(self, new: list[Entry]) -> list[Entry]:
        """Return the earlier results that stay, if they need later times.

        As in a new workspace, they are newer than all inputs, and in their own order.
        """
        if not new:
            return []
        kept = [each for each in self._placed.values() if each.entry.is_fresh]
        kept = [each for each in kept if each.entry.kind is not Kind.DIRECTORY]
        input_ns = max((e.time_ns for e in new if not e.is_fresh), default=0)
        if any(each.signature.modified_ns <= input_ns for each in kept):
            return [each.entry for each in kept]
        result_ns = min((e.time_ns for e in new if e.is_fresh), default=NUMBER_MAX)
        return [each.entry for each in kept if each.entry.time_ns >= result_ns]

    def _create(
        self, entry: Entry, manifest: BinaryIO, is_cancelled: Callable[[], bool]
    ) -> bytes:
        """Create an entry, and return its generation if it is a file."""
        full = self._full(entry.path)
        if entry.kind is Kind.DIRECTORY:
            os.mkdir(full)
            return b""
        if entry.kind is Kind.LINK:
            os.symlink(entry.target, full)
            return b""
        fd = os.open(full, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666)
        try:
            if entry.is_large:
                stored = File(entry.path, entry.digest, entry.size, entry.mode)
                copy_content(self._contents, stored, fd, is_cancelled)
            else:
                write_pieces(read_inline(manifest, entry), fd, is_cancelled)
            return generation_of(fd)
        finally:
            os.close(fd)

    def _set_attributes(
        self, entries: list[Entry], generations: dict[str, bytes]
    ) -> None:
        times = local_times(entries, self._now_ns)
        for entry in entries:
            full = self._full(entry.path)
            if entry.kind is not Kind.LINK:
                needed_bits = 0o500 if entry.kind is Kind.DIRECTORY else 0
                set_mode(full, entry.mode | needed_bits)
            set_time(full, times[entry.path], is_link=entry.kind is Kind.LINK)
            look = signature(os.lstat(full))
            generation = generations.get(entry.path, b"")
            self._placed[entry.path] = PlacedEntry(entry, look, generation)

    def _start_clock(self, written_bytes: int) -> None:
        """Note the time; if that saves hashing much later, wait for the next tick."""
        self._started_ns = written_ns = self._now_ns()
        if written_bytes >= WORTH_WAITING_BYTES and not is_coarse(written_ns):
            for _ in range(LOOKS_PER_TICK):
                time.sleep(TICK_S / LOOKS_PER_TICK)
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

    def beside(self, path: str) -> WorkspaceDirectory:
        """Return a folder to which a run's writes to this empty one have been moved."""
        other = WorkspaceDirectory(path, self._contents)
        other._started_ns = self._started_ns
        other._has_modes = self._has_modes
        return other

    def changes(self, is_live: bool = False) -> Changes:
        """Compare the directory with what was built. The task is gone, or `is_live`."""
        if not is_live:
            self.release()
        placed = {**self.beneath, **self._placed} if self.beneath else self._placed
        start = Baseline(
            placed=placed,
            time_ns=self._started_ns,
            has_modes=self._has_modes,
            stand_ins=self._stand_ins,
            read=self._contents.pieces,
            dummies=self.dummies.signatures,
            lent=self.originals,
            is_live=is_live,
        )
        with in_turn(len(placed) + len(self.dummies.signatures)):
            changes = Comparison(self.path, start, self._now_ns).changes()
        new = sum(path not in self._placed for path in changes.present)
        self._paths_found = len(self._placed) + new
        self._compared_at = time.monotonic()
        entries = filter(None, map(self._unless_refreshed, changes.entries))
        gone = self._accepted_as_gone
        news = (e for e in entries if e.kind is not Kind.REMOVED or e.path not in gone)
        return changes._replace(entries=list(news))

    def propose(self, changes: Iterable[Entry]) -> None:
        """Note how some changes look now, so that `accept` can make them inputs."""
        now_ns = self._now_ns()
        self._proposed = now_ns, {each.path: self._as_input(each) for each in changes}

    def _as_input(self, change: Entry) -> PlacedEntry | None:
        if change.kind is Kind.REMOVED:
            return None
        full = self._full(change.path)
        generation = b""
        look = signature(os.lstat(full))
        old = self._placed.get(change.path)
        entry = Entry(change.path, change.kind, change.mode, change.time_ns)
        if old is not None and old.entry.kind is change.kind:
            entry = entry._replace(stands_in=old.entry.stands_in, reach=old.entry.reach)
        if change.kind is Kind.FILE:
            digest = digest_of_all(pieces_of(full))
            entry = entry._replace(size=change.size, digest=digest)
            with open(full, "rb") as file:
                generation = generation_of(file.fileno())
        target = os.readlink(full) if change.kind is Kind.LINK else ""
        return PlacedEntry(entry._replace(target=target), look, generation)

    def accept(self) -> None:
        """Compare later states with what has been proposed."""
        at_ns, proposed = self._proposed
        self._proposed = (0, {})
        self._started_ns = at_ns or self._started_ns
        for path, placed in proposed.items():
            if placed is None:
                self._placed.pop(path, None)
                self._accepted_as_gone.add(path)
            else:
                self._placed[path] = placed
                self._accepted_as_gone.discard(path)

    def _unless_refreshed(self, entry: Entry) -> Entry | None:
        """Return None for a git index that lists the same as before the run.

        The entry of any other index gets the earlier listing.
        """
        if not (git_index.is_index(entry.path) and entry.kind is Kind.FILE):
            return entry
        listing = self._given_listing(entry.path)
        if listing == git_index.listing_at(self._full(entry.path)):
            return None
        return entry._replace(listing=listing)

    def _given_listing(self, path: str) -> str:
        if path not in self._items:
            return self.beneath[path].entry.listing if path in self.beneath else ""
        given, manifest = self._items[path]
        with suppress(OSError):  # The store may have dropped an earlier task's result.
            if given.is_large:
                return git_index.listing_at(self._contents.path(given.digest))
            if given.kind is Kind.FILE:
                return git_index.listing_of(manifest.inline_pieces(given))
        return ""

    def tidy(self, changes: Changes) -> bool:
        """Remove all that the run changed. Return whether the rest can be reused."""
        try:
            return self._tidy(changes)
        except OSError:
            return False

    def _tidy(self, changes: Changes) -> bool:
        changed = {entry.path for entry in changes.entries}
        changed.update(changes.special, changes.gone)
        top = status_of(self.path)
        if changes.problems or top is None or top.st_mode != self._mode:
            return False
        for path in changed.union(changes.present):
            placed = self._placed.get(path)
            if placed is None:
                continue
            if path in changed:
                if placed.entry.kind is Kind.DIRECTORY:
                    return False
                del self._placed[path]
            elif placed.entry.kind is not Kind.DIRECTORY and not has_signature(
                changes.present[path], placed.signature
            ):
                del self._placed[path]  # same bytes, but perhaps linked elsewhere now
        left = [path for path in changes.present if path not in self._placed]
        for path in sorted(left, reverse=True):
            with suppress(FileNotFoundError):  # It was moved into the store.
                remove_tree(self._full(path))
        return True

    def release(self) -> None:
        """Close what is held open for a run."""
        self._stand_ins.release()

    def remove(self) -> None:
        """Remove the directory, with all that is in it."""
        self.release()
        self.dummies.close()
        self._placed = {}
        self._started_ns = 0
        with suppress(FileNotFoundError):
            remove_tree(self.path)

    def _full(self, path: str) -> str:
        return f"{self.path}/{path}"
