"""The layout of a workspace: which entry of which manifest belongs at each path.

A task's own inputs come first, layer by layer. Over them go the results of the tasks
that it runs after, oldest first. Nothing here touches a disk.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Iterable, Mapping, Sequence

from node.contents import confinement
from node.contents.confinement import resolves_inside
from node.contents.delivery_notes import listed
from node.contents.manifest import (
    BadManifest,
    Entry,
    Item,
    Kind,
    Manifest,
    Reach,
    Writing,
    parents,
)
from node.workspace.cache_names import is_cache
from node.workspace.result_index import EarlierWrite, Names, ResultIndex
from records.digests import unsalted

NO_MANIFEST = Manifest(b"", {})
NO_RESULTS = ResultIndex([])


class Listing:
    """The entries of a directory, with the results of earlier tasks laid over them."""

    def __init__(
        self, entries: Mapping[str, Entry], earlier: Mapping[str, Entry]
    ) -> None:
        self.entries = entries
        self.earlier = earlier
        self.files: dict[str, dict[str, Entry]] = {}  # by directory, then by path
        self.others: list[Entry] = []  # directories and links, outermost first
        for path, entry in {**entries, **earlier}.items():
            if entry.kind is Kind.FILE:
                self.files.setdefault(path.rpartition("/")[0], {})[path] = entry
            elif entry.kind is not Kind.REMOVED:
                self.others.append(entry)
        self.others.sort()


class Layout:
    """The contents of one workspace, by path. Every parent directory is listed.

    The tasks of a job have most of it in common. So the first layer and the listing
    are taken from the workspace's `previous` layout, if they are the same.
    """

    def __init__(self, previous: Layout | None = None) -> None:
        self.items: dict[str, Item] = {}
        self.notes: list[str] = []  # for the user
        self.conflicts: list[str] = []  # files that several earlier tasks have written
        self.is_confined = False  # it has links that an untrusted node made
        # All results of earlier tasks, by path. Other layouts may have the same object.
        self.earlier: dict[str, Entry] = NO_RESULTS.latest
        self.watches_inputs = False  # The inputs that a run opens are to be noticed.
        self.dummies: dict[str, Entry] = {}  # files that are not in `items`
        self.lent: dict[
            str, Entry
        ] = {}  # nor are these; see node/view/worker/lending.py
        self.spare_links: list[str] = []  # a disk without links can do without these
        self._present = NO_RESULTS.present  # `earlier` without the removals
        self._first: tuple[Manifest, dict[str, Item]] = (NO_MANIFEST, {})
        self._listing = Listing({}, {})
        if previous is not None:
            self._first = previous._first
            self._listing = previous._listing

    def is_unsent(self, path: str) -> bool:
        """Return whether a path is an earlier result that the task does not receive."""
        return path in self._present and path not in self.items

    def drop(self, path: str) -> None:
        """Take out whatever is at or below a path."""
        if path in self.items:
            self._put(Item(Entry(path, Kind.REMOVED), NO_MANIFEST))

    def drop_files_of(self, manifest: Manifest) -> None:
        """Take out what a manifest has supplied, except directories."""
        for path, entry in manifest.entries.items():
            item = self.items.get(path)
            if item and item.manifest is manifest and entry.kind is not Kind.DIRECTORY:
                del self.items[path]

    def add_beneath(self, manifest: Manifest) -> None:
        """Add what a manifest has at the paths that are still free."""
        for path, entry in sorted(manifest.entries.items()):
            if path not in self.earlier and self._is_free(path):
                self._put(Item(entry, manifest))

    def add_dummies(self, entries: Mapping[str, Entry]) -> None:
        """Fill the free paths with directories, links and dummies."""
        listing = self._listing
        if listing.entries is not entries or listing.earlier is not self.earlier:
            listing = self._listing = Listing(entries, self.earlier)
        for entry in listing.others:
            if self._is_free(entry.path):
                self.items[entry.path] = Item(entry, NO_MANIFEST)
                self.spare_links += [entry.path] if entry.kind is Kind.LINK else []
        for directory, files in listing.files.items():
            if self._is_directory(directory):
                self.dummies.update(files)
        self.dummies = _without(self.dummies, self.items)

    def _is_free(self, path: str) -> bool:
        return path not in self.items and self._is_directory(path.rpartition("/")[0])

    def _is_directory(self, path: str) -> bool:
        item = self.items.get(path)
        return not path or (item is not None and item.entry.kind is Kind.DIRECTORY)

    def add_inputs(self, manifest: Manifest, only: Sequence[str] = ()) -> None:
        """Lay a manifest over what is there: all of it, or some paths."""
        is_first = not (self.items or only)
        if is_first and manifest is self._first[0]:
            self.items = self._first[1].copy()
            return
        for path in only or manifest.entries:
            if path not in manifest.entries:
                raise BadManifest(f"{path} is missing from the stored inputs")
            self._put(Item(manifest.entries[path], manifest))
        if is_first:
            self._first = manifest, self.items.copy()

    def add_link(self, path: str, target: str) -> None:
        """Put a link in the place of whatever is at or below a path."""
        self._put(Item(Entry(path, Kind.LINK, 0o777, target=target), NO_MANIFEST))

    def add_results(
        self, results: ResultIndex, named: Sequence[str], added_ns: int = 0
    ) -> None:
        """Lay earlier results over the inputs of a task that was added at some time.

        If the command names some of them, it receives those, and otherwise all. In
        either case an input is never left in a version that a result has superseded.
        """
        results = results.beside(self.items)
        superseded = [path for path in self.items if path in results.writes]
        newer = {p for p in superseded if self._is_newer(results.writes[p], added_ns)}
        self.earlier = _without(results.latest, newer)
        self._present = _without(results.present, newer)
        names = Names(named)
        wanted = results.matching(names)
        kinds = {write.item.entry.kind for write in results.writes_at(wanted)}
        if kinds.isdisjoint((Kind.FILE, Kind.LINK)):
            paths = wanted = set(results.writes)
        else:
            above = {parent for path in wanted for parent in parents(path)}
            paths = wanted.union(above, superseded, names.parents)
        conflicts = {p for p in newer if self._lacks_appends(results.writes[p])}
        conflicts |= self._apply(results.writes_at(paths - newer), wanted, names)
        self._confine(results.confined)
        self.conflicts = sorted(conflicts)

    def _apply(
        self, writes: Iterable[EarlierWrite], wanted: set[str], names: Names
    ) -> set[str]:
        """Apply the writes that concern the task; return the paths with conflicts."""
        written: dict[str, str] = {}  # path -> version, by the writes so far
        conflicts = set()
        for _, item, _ in writes:
            entry = item.entry
            path = item.entry.path
            leads_to_named = entry.kind is Kind.DIRECTORY and path in names.parents
            if not (path in wanted or path in self.items or leads_to_named):
                continue
            if entry.kind in (Kind.FILE, Kind.REMOVED):
                before = written.get(path, entry.base)
                is_same = before == entry.digest and _ignores_old_file(entry)
                if before != entry.base and not (is_same or is_cache(path)):
                    conflicts.add(path)
                written[path] = entry.digest
            self._put(self._as_input(item))
        return conflicts

    def _as_input(self, item: Item) -> Item:
        """Give an earlier result what this task knows about the links at home."""
        result = item.entry
        own = self.items.get(item.entry.path)
        stands_in = False
        reach = Reach.POSSIBLE
        if own is not None:
            stands_in = own.entry.stands_in and not result.is_recreated
            reach = own.entry.reach
        if stands_in == result.stands_in and reach is result.reach:
            return item
        return Item(result._replace(stands_in=stands_in, reach=reach), item.manifest)

    def _confine(self, confined: set[tuple[str, str]]) -> None:
        """Take out those of some links that lead out of the workspace."""

        def target_of(path: str) -> str:
            return self.items[path].entry.target if path in self.items else ""

        if not confined:
            return
        links = [path for path in self.items if (path, target_of(path)) in confined]
        refused = sorted(path for path in links if not resolves_inside(path, target_of))
        for path in refused:
            del self.items[path]
        self.is_confined = len(links) > len(refused)
        if refused:
            why = confinement.LINKS_RULE
            self.notes.append(f"it did not get {listed(refused)}: {why}")

    def _is_newer(self, writes: Sequence[EarlierWrite], added_ns: int) -> bool:
        """Return whether an input is at least as new as the last result for it."""
        own = self.items[writes[-1].item.entry.path].entry
        if own.base and own.base == writes[-1].item.entry.version:
            return True  # It is that very result, which need not be fetched again.
        is_later = writes[-1].result.newer_from_ns < own.time_ns <= added_ns
        if not is_later or own.kind is Kind.DIRECTORY:
            return False
        results = (write.item.entry for write in reversed(writes))
        # A delivered result has a late time, too.
        versions = {unsalted(own.version), own.base} - {""}
        return all(
            versions.isdisjoint((each.version, unsalted(each.base))) for each in results
        )

    def _lacks_appends(self, writes: Sequence[EarlierWrite]) -> bool:
        """Return whether an input may have been read before all appends had arrived.

        Such a file is later than every result, and equal to none, just like an edit.
        """
        latest = (write.item.entry for write in reversed(writes))
        appends = list(takewhile(lambda e: e.writing is Writing.APPEND, latest))
        if len(appends) < 2:
            return False
        added = sum(entry.size - entry.added_from for entry in appends)
        size = min(entry.added_from for entry in appends) + added
        return self.items[appends[0].path].entry.size < size

    def _put(self, item: Item) -> None:
        entry, manifest = item
        if entry.kind is not Kind.DIRECTORY and self._is_directory(entry.path):
            prefix = entry.path + "/"
            for path in [path for path in self.items if path.startswith(prefix)]:
                del self.items[path]
        if entry.kind is Kind.REMOVED:
            self.items.pop(entry.path, None)
            return
        if not self._is_directory(entry.path.rpartition("/")[0]):
            for parent in parents(entry.path):
                if not self._is_directory(parent):
                    implied = Entry(parent, Kind.DIRECTORY, 0o755, is_fresh=True)
                    above = manifest.entries.get(parent, implied)
                    self.items[parent] = Item(above, manifest)
        self.items[entry.path] = item


def _ignores_old_file(entry: Entry) -> bool:
    """Return whether a change has the same outcome if it is made twice."""
    is_new = entry.writing is Writing.PLAIN and not entry.base
    return is_new or entry.kind is Kind.REMOVED


def _without(entries: dict[str, Entry], paths: Iterable[str]) -> dict[str, Entry]:
    """Return entries without some paths; the same object if it has none of them."""
    unwanted = [path for path in paths if path in entries]
    rest = entries.copy() if unwanted else entries
    for path in unwanted:
        del rest[path]
    return rest
