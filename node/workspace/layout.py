"""The layout of a workspace: which entry of which manifest belongs at each path.

A task's own inputs come first, layer by layer. Over them go the results of the tasks
that it runs after, oldest first. Nothing here touches a disk.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Iterable, Mapping, Sequence

from node.contents.confinement import resolves_inside
from node.contents.delivery_notes import listed
from node.contents.manifest import (
    OUTSIDE,
    BadManifest,
    Entry,
    Kind,
    Manifest,
    Reach,
    parents,
)
from records.compat import NamedTuple

GLOB_CHARS = frozenset("*?[")


class Item(NamedTuple):
    """An entry, and the manifest that has its bytes if they are inline."""

    entry: Entry
    manifest: Manifest


class EarlierResult(NamedTuple):
    """The result of a task that another one runs after."""

    manifest: Manifest
    # An input that was modified within this span of time is newer than the result.
    newer_from_ns: int = 0
    newer_until_ns: int = 0
    # If one of the two tasks was added in a subdirectory of the other: its path.
    earlier_within: str = ""
    later_within: str = ""
    is_confined: bool = False  # its links may not lead out of the workspace


NO_MANIFEST = Manifest(b"", {})


class Layout:
    """The contents of one workspace, by path. Every parent directory is listed."""

    def __init__(self) -> None:
        self.items: dict[str, Item] = {}
        self.notes: list[str] = []  # for the user
        self.is_confined = False  # it has links that a borrowed node made
        self.earlier: dict[str, Entry] = {}  # all results of earlier tasks, by path
        self.placeholders: dict[str, Entry] = {}  # files that are not in `items`
        self.spare_links: list[str] = []  # a disk without links can do without these

    @property
    def unsent(self) -> dict[str, Entry]:
        """The earlier results that the task does not receive."""
        present = (e for e in self.earlier.values() if e.kind is not Kind.REMOVED)
        return {entry.path: entry for entry in present if entry.path not in self.items}

    def drop(self, path: str) -> None:
        """Take out whatever is at or below a path."""
        if path in self.items:
            self._put(Entry(path, Kind.REMOVED), NO_MANIFEST)

    def add_beneath(self, manifest: Manifest) -> None:
        """Add what a manifest has at the paths that are still free."""
        for path, entry in sorted(manifest.entries.items()):
            if path not in self.earlier and self._is_free(path):
                self._put(entry, manifest)

    def add_placeholders(self, entries: Mapping[str, Entry]) -> None:
        """Fill the free paths with directories, links and placeholders."""
        if self.earlier:
            entries = dict(sorted({**entries, **self.earlier}.items()))
        for path, entry in entries.items():
            if entry.kind is Kind.REMOVED or not self._is_free(path):
                continue
            if entry.kind is Kind.FILE:
                self.placeholders[path] = entry
            else:
                self.items[path] = Item(entry, NO_MANIFEST)
                self.spare_links += [path] if entry.kind is Kind.LINK else []

    def _is_free(self, path: str) -> bool:
        parent = self.items.get(path.rpartition("/")[0])
        has_parent = "/" not in path or (parent and parent.entry.kind is Kind.DIRECTORY)
        return bool(has_parent) and path not in self.items

    def add_inputs(self, manifest: Manifest, only: Sequence[str] = ()) -> None:
        """Lay a manifest over what is there: all of it, or some paths."""
        for path in only or manifest.entries:
            if path not in manifest.entries:
                raise BadManifest(f"{path} is missing from the stored inputs")
            self._put(manifest.entries[path], manifest)

    def add_link(self, path: str, target: str) -> None:
        """Put a link in the place of whatever is at or below a path."""
        self._put(Entry(path, Kind.LINK, 0o777, target=target), NO_MANIFEST)

    def add_results(
        self, results: Sequence[EarlierResult], named: Sequence[str]
    ) -> None:
        """Lay earlier results over the inputs.

        If the command names some of them, it receives those, and otherwise all. In
        either case an input is never left in a version that a result has superseded.
        """
        results = [self._relocated(result) for result in results]
        entries = [e for result in results for e in result.manifest.entries.values()]
        names = _Names(named)
        takes_all = not any(
            entry.kind in (Kind.FILE, Kind.LINK) and names.match(entry.path)
            for entry in entries
        )
        kept = self._newer_inputs(results, entries)
        written: dict[str, str] = {}  # path -> version, by the results so far
        conflicts = []
        for manifest in (result.manifest for result in results):
            for path, entry in manifest.entries.items():
                is_wanted = takes_all or path in self.items or names.match(path)
                if path.partition("/")[0] == OUTSIDE:
                    is_wanted = True
                elif path not in kept:
                    self.earlier[path] = entry
                if entry.kind is Kind.DIRECTORY:
                    is_wanted = is_wanted or names.lead_into(path)
                if not is_wanted or path in kept:
                    continue
                if entry.kind is Kind.FILE:
                    if written.get(path, entry.base) != entry.base and not is_cache(
                        path
                    ):
                        conflicts.append(path)
                    written[path] = entry.version
                self._put(self._as_input(entry), manifest)
        self._confine([result.manifest for result in results if result.is_confined])
        if conflicts:
            paths = listed(sorted(set(conflicts)))
            self.notes.append(f"several earlier tasks wrote {paths}: it got the last")

    def _as_input(self, result: Entry) -> Entry:
        """Give an earlier result what this task knows about the links at home."""
        own = self.items.get(result.path)
        if own is None:
            return result._replace(stands_in=False, reach=Reach.POSSIBLE)
        stands_in = own.entry.stands_in and not result.is_recreated
        return result._replace(stands_in=stands_in, reach=own.entry.reach)

    def _confine(self, manifests: Sequence[Manifest]) -> None:
        """Take out those links of these results that lead out of the workspace."""

        def target_of(path: str) -> str:
            return self.items[path].entry.target if path in self.items else ""

        for path in (p for m in manifests for p, e in m.entries.items() if e.target):
            self.earlier.pop(path, None)  # Only those that are checked here may appear.
        links = {
            path
            for manifest in manifests
            for path, entry in manifest.entries.items()
            if entry.target and entry.target == target_of(path)
        }
        refused = sorted(path for path in links if not resolves_inside(path, target_of))
        for path in refused:
            del self.items[path]
        self.is_confined = len(links) > len(refused)
        if refused:
            why = "a borrowed node's links may not lead out of the directory"
            self.notes.append(f"it did not get {listed(refused)}: {why}")

    def _relocated(self, result: EarlierResult) -> EarlierResult:
        """Give a result the paths that it has at home, seen from the later task.

        What lies above that task's directory keeps its path, unless that is taken.
        """
        entries = result.manifest.entries
        if result.earlier_within:
            moved = {f"{result.earlier_within}/{p}": e for p, e in entries.items()}
        elif result.later_within:
            prefix = result.later_within + "/"
            moved = {
                p[len(prefix) :]: e for p, e in entries.items() if p.startswith(prefix)
            }
            taken = {path.partition("/")[0] for path in (*self.items, *moved)}
            taken.add(prefix.partition("/")[0])
            for path, entry in entries.items():
                if (
                    entry.kind is not Kind.REMOVED
                    and path.partition("/")[0] not in taken
                ):
                    moved[path] = entry
        else:
            return result
        entries = {path: entry._replace(path=path) for path, entry in moved.items()}
        return result._replace(manifest=result.manifest._replace(entries=entries))

    def _newer_inputs(
        self, results: Sequence[EarlierResult], entries: Iterable[Entry]
    ) -> set[str]:
        """Return the inputs that the user edited after the last result for them."""
        newer = set()
        for result in results:
            for path in result.manifest.entries.keys() & self.items.keys():
                own = self.items[path].entry
                is_later = result.newer_from_ns < own.time_ns <= result.newer_until_ns
                if is_later and own.kind is not Kind.DIRECTORY:
                    newer.add(path)
                else:
                    newer.discard(path)
        for entry in entries:  # A delivered result has a late time, too.
            if entry.path in newer:
                if self.items[entry.path].entry.version in (entry.version, entry.base):
                    newer.remove(entry.path)
        return newer

    def _put(self, entry: Entry, manifest: Manifest) -> None:
        old = self.items.get(entry.path)
        was_directory = old is not None and old.entry.kind is Kind.DIRECTORY
        if was_directory and entry.kind is not Kind.DIRECTORY:
            prefix = entry.path + "/"
            for path in [path for path in self.items if path.startswith(prefix)]:
                del self.items[path]
        if entry.kind is Kind.REMOVED:
            self.items.pop(entry.path, None)
            return
        for parent in parents(entry.path):
            there = self.items.get(parent)
            if there is None or there.entry.kind is not Kind.DIRECTORY:
                implied = Entry(parent, Kind.DIRECTORY, 0o755, is_fresh=True)
                self.items[parent] = Item(
                    manifest.entries.get(parent, implied), manifest
                )
        self.items[entry.path] = Item(entry, manifest)


def is_cache(path: str) -> bool:
    """Return whether a file is a by-product that any task can make again."""
    return "__pycache__" in parents(path) or "/__pycache__/" in path


class _Names:
    """The paths and patterns that a command names."""

    def __init__(self, named: Sequence[str]) -> None:
        self._paths = set(named)
        self._parents = {parent for name in named for parent in parents(name)}
        self._patterns = [n.split("/") for n in named if GLOB_CHARS.intersection(n)]

    def match(self, path: str) -> bool:
        """Return whether a path is named, or lies in a directory that is."""
        if not self._paths.isdisjoint((".", path, *parents(path))):
            return True
        parts = path.split("/")
        return any(
            len(parts) >= len(pattern) and all(map(fnmatchcase, parts, pattern))
            for pattern in self._patterns
        )

    def lead_into(self, directory: str) -> bool:
        """Return whether a named path lies in a directory."""
        return directory in self._parents
