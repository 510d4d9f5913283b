"""Comparing a line's receipts with the disk, for the table in skipping.py. May block.

A library's receipts are read once, a page at a time, and most cost one look at each of
their files. What the tasks of a call share is compared once for the whole call.

These changes do not count, since they are the line's own:

    a file that a row names                 it has become a folder that the line made
    one that all rows name, or that a       the line has written it; or it is a log of
      folder or a pattern has                 the map, or a direct run has touched it,
                                              and the line does not name it
    one that code has read, or may have     the same; or it is another row's, or the
                                              list of the values; or it is new, and
                                              named like the value of a later call
"""

from __future__ import annotations

import glob
import os
from bisect import bisect
from functools import lru_cache
from itertools import accumulate, islice
from typing import Callable, Collection, Iterable, Mapping, Sequence, TypeVar, cast

from node.contents.manifest import parents
from node.contents.spelling import without_backup_ending
from node.receipts.disk_looks import DiskLooks, is_outside
from node.receipts.own_inputs import kind_of
from node.receipts.receipt import (
    FOLDER,
    Basis,
    FileVersion,
    LeftFile,
    ReadBefore,
    Stage,
    TaskReceipt,
)
from node.receipts.receipt_store import Conversion, Line, Stored
from node.receipts.skipping import OPTIONS, RowFacts
from node.receipts.summaries import CONVERTED, found_at
from records.compat import NamedTuple

DESTINATIONS_FROM = 50  # receipts; the others are probably alike
_UNTOUCHED = RowFacts(has_succeeded=True)
F = TypeVar("F", bound=Callable[..., object])


class Present(NamedTuple):
    """What the call that continues a line brings along."""

    is_alike: Callable[[Basis], bool]  # in its options, variables and programs
    values: Collection[str] = ()
    logs: Collection[str] = ()
    sources: Collection[str] = ()  # the hashes of the files that listed the values


def _cached(function: F) -> F:
    """Return a function that is called once for equal arguments."""
    return cast(F, lru_cache(maxsize=None)(function))


def _stem(path: str) -> str:
    return os.path.basename(path).lstrip(".").partition(".")[0]


class FactFinder:
    """Finds the facts for one line.

    The receipts that are decoded go to `take_in` first. It reads the others only if a
    file that rows share has changed.
    """

    def __init__(self, disk: DiskLooks, line: Line, present: Present) -> None:
        self._disk = disk
        self._store = disk.store
        self._line = line
        self._present = present
        self._results: set[str] = set()  # of all rows
        self._inputs: set[str] = set()  # that single rows name
        self._values: dict[str, list[str]] = {}  # by basis
        self._links: set[str] = set()  # among those
        self._destinations: set[str] = set()  # folders with results that are not named
        self._spans: list[tuple[int, int]] = []  # of the direct runs
        self._is_complete = False  # All receipts have gone to `take_in`.
        self.basis = _cached(self._store.basis)
        self._shared_change = _cached(self._find_shared_change)
        self._search_change = _cached(self._find_search_change)
        self._search: Callable[[str], dict[str, FileVersion]] = lru_cache(maxsize=8)(
            lambda each: dict(disk.search(each))
        )
        self._is_written = _cached(self._find_written)
        self._real_results = _cached(self._find_real_results)
        self._mere_destinations = _cached(self._find_destinations)
        self._of_rows = _cached(self._find_paths_of_rows)
        self._stems = _cached(self._find_stems)
        self._other_stems = lru_cache(maxsize=1)(self._find_other_stems)
        self._span_ends = _cached(self._find_span_ends)

    def confirm(self, summary: str) -> tuple[RowFacts, str, str] | None:
        """Return the facts, the task and the flags if a summary still holds."""
        disk = self._disk
        task, flags, *fields = summary.split("\0")
        converted = []
        for expected, path in zip(fields[::2], fields[1::2]):
            if expected[0] == CONVERTED:
                expected = expected[1:]
                converted.append(path)
            if found_at(disk.full(path)) != expected or (
                expected[1:] and disk.has_log(path)
            ):
                return None
        return RowFacts(True, (), converted) if converted else _UNTOUCHED, task, flags

    def _take_in_all(self) -> None:
        """Make up for the receipts that were not decoded."""
        if not self._is_complete:
            self._is_complete = True
            self._values, self._spans = {}, []
            for stored in self._store.of_line(self._line):
                self.take_in(stored)

    def take_in(self, stored: Stored) -> None:
        """Learn which paths belong to a row."""
        receipt = stored.receipt
        self._values.setdefault(stored.basis, []).extend(receipt.values)
        self._results.update(receipt.results)
        for path, version in receipt.files.items():
            if version is not None:
                self._inputs.add(path)
                self._links.update([path] if version.link else ())
        for path in receipt.results:
            if path not in receipt.files and path not in receipt.outputs:
                self._destinations.update(parents(path))
        if receipt.span_ns:
            self._spans.append((receipt.span_ns[0], receipt.span_ns[1]))

    # --- one row ----------------------------------------------------------------------

    def own_facts(self, stored: Stored, is_pending: bool) -> RowFacts:
        """Compare the files that only one row has, except those of its searches.

        For a task that `is_pending`, the facts are as if it had succeeded.
        """
        receipt = stored.receipt
        stage, results = receipt.stage, receipt.results
        if stage is Stage.RUNNING:
            touched = [] if is_pending else self._touched_values(receipt)
            return RowFacts(is_pending, spoiled=touched)
        if stage is Stage.PLACING:
            results = {p: r for p, r in results.items() if self._disk.has(p, r.version)}
        facts = self._compare_results(results, stored.basis, stage)
        if stage is Stage.FAILED:
            return RowFacts(spoiled=facts.converted)
        if len(results) < len(receipt.results) and not is_pending:
            unplaced = min(receipt.results.keys() - results.keys())
            return RowFacts(converted=facts.converted, own_change=unplaced)
        for path, version in () if facts.own_change else receipt.files.items():
            if not (path in results or self._disk.has(path, version)):
                is_result = self._disk.real(path) in map(self._disk.place, results)
                if not (is_result or self._is_prepared(path, stored.basis)):
                    return facts._replace(own_change=path)
        return facts

    def _compare_results(
        self, results: Mapping[str, LeftFile], basis: str, stage: Stage
    ) -> RowFacts:
        disk = self._disk
        converted, missing, overwritten = [], [], []
        change = ""
        for path, result in results.items():
            version = result.version
            if result.is_converted and self._is_as_left(path, result, stage):
                converted.append(path)
            elif result.is_converted:
                change = path
            elif version is not None:
                now = disk.look(path)
                if now is None:
                    missing.append(path)
                elif now[:3] == version[:3]:
                    continue
                elif self._is_overwritten(path, version, basis):
                    overwritten.append(path)
                elif result.reading is ReadBefore.POSSIBLE and not disk.has(
                    path, version
                ):
                    change = path
        if converted:  # The loss of a common log must not hold up a whole library.
            missing = [path for path in missing if not results[path].is_common]
            overwritten = [path for path in overwritten if not results[path].is_common]
        return RowFacts(True, (), converted, change, "", missing, overwritten)

    def _is_as_left(self, path: str, result: LeftFile, stage: Stage) -> bool:
        version = result.version
        if stage is not Stage.FAILED and self._disk.has(path, version):
            return True
        if version is None:
            return self._disk.look(path) is None
        found = self._disk.conversions_at(path)  # Another task may have read it since.
        return any(each.kind.startswith(self._line.name) for each in found)

    def _touched_values(self, receipt: TaskReceipt) -> list[str]:
        """Return the values' files that a direct run may have left half written."""
        touched = []
        for path in filter(receipt.files.get, receipt.values):
            known, now = receipt.files[path], self._disk.look(path)
            if not (now and known and now[:2] == known[:2]):
                touched += [] if self._disk.has(path, known) else [path]
        return touched

    def _is_overwritten(self, path: str, version: FileVersion, basis_name: str) -> bool:
        disk = self._disk
        basis = self.basis(basis_name)
        for each in self._store.writes_at(disk.real(path), disk.look(path)):
            if each.line != self._line and each.reading is not ReadBefore.YES:
                is_later = basis is None or each.added_ns > basis.added_ns
                if is_later or disk.has(path, each.version):
                    is_equal = each.version and each.version.proof == version.proof
                    return not ((is_equal and version.proof) or disk.has(path, version))
        return False

    def _is_prepared(self, path: str, basis_name: str) -> bool:
        """Return whether the line, or a step before it, has made what is at a path."""
        disk = self._disk
        basis = self.basis(basis_name)
        if disk.look(path) == FOLDER:
            writes = self._store.writes_at(disk.place(path))
            if any(each.line == self._line for each in writes):
                return True
        if basis is None or not basis.is_step:
            return False
        return any(
            each.added_ns < basis.added_ns and disk.has(path, each.version)
            for each in self._store.writes_at(disk.place(path))
        )

    def conversions(
        self, paths: Iterable[str], values: Sequence[str], key: str, is_list: bool
    ) -> dict[str, Conversion]:
        """Return those of a row's files that are results of this line, by path."""
        disk = self._disk
        named = set(values)
        found = {}
        for path in paths:
            kind = kind_of(self._line.name, values, is_list, path)
            is_value = not named.isdisjoint((path, *parents(path)))
            for each in disk.conversions_at(path):
                # Different values may each have something to do to one file.
                is_for_row = is_value or each.key == key or each.path != disk.real(path)
                if each.kind == kind and is_for_row:
                    found[path] = each
                    break
        return found

    # --- what rows share --------------------------------------------------------------

    def with_shared(
        self, facts: RowFacts, basis: str, searches: Sequence[str], sees_nearby: bool
    ) -> RowFacts:
        """After the last `take_in`: complete the facts of a row."""
        for search in () if facts.own_change else searches:
            change = self._search_change(basis, search, False)
            if change:
                return facts._replace(own_change=change)
        change = "" if facts.converted else self._shared_change(basis, sees_nearby)
        return facts._replace(shared_change=change) if change else facts

    def _find_shared_change(self, name: str, sees_nearby: bool) -> str:
        disk = self._disk
        basis = self.basis(name)
        if basis is None or not self._present.is_alike(basis):
            return OPTIONS
        for path, version in (*basis.code.items(), *basis.files.items()):
            if not (disk.has(path, version) or self._is_prepared(path, name)):
                if path in basis.code or not self._is_written(disk.real(path)):
                    return path
        nearby = basis.nearby if sees_nearby else {}
        for path, version in (*self._store.fetched(name), *nearby.items()):
            if not (disk.has(path, version) or self._is_excused(path, name, True)):
                return path
        for search in (*basis.searches, *basis.guesses):
            change = self._search_change(name, search, search not in basis.searches)
            if change:
                return change
        return ""

    def _find_search_change(self, name: str, search: str, is_guess: bool) -> str:
        basis = self.basis(name)
        if basis is None:
            return OPTIONS
        if not basis.runs_code and search in self._mere_destinations():
            return ""
        found, is_cut = self._store.listing(name, search)
        now = self._search(search)
        new = now.keys() - found.keys()
        if is_cut:
            new = self._touched_among(new, now, basis.added_ns)
        # A new folder is judged by what is in it.
        for path in sorted(new.difference(map(os.path.dirname, new))):
            is_for_value = is_guess and _stem(path) in self._other_stems(name)
            if not (is_for_value or self._is_excused(path, name, is_guess)):
                return path
        # Whatever code reads inside its directory is among the fetched or nearby files.
        is_by_name = is_guess and not is_outside(search)
        for path, version in found.items():
            if is_by_name and path in now:
                continue
            if not (
                self._disk.has(path, version) or self._is_excused(path, name, is_guess)
            ):
                return path
        return ""

    def _touched_among(
        self, paths: Iterable[str], now: Mapping[str, FileVersion], since_ns: int
    ) -> set[str]:
        """Return the files with later times, and the folders that have lost one."""
        files = {path for path, version in now.items() if version[2] > since_ns}
        folders = (path for path, version in now.items() if version == FOLDER)
        touched = {path for path in folders if self._disk.changed_ns(path) > since_ns}
        explained = map(os.path.dirname, (*files, *touched))
        return files.intersection(paths).union(touched.difference(explained))

    def _is_excused(self, path: str, basis_name: str, is_unnamed: bool) -> bool:
        """Return whether a change does not count; see the table above."""
        disk = self._disk
        self._take_in_all()
        if path in self._results:
            return True
        real = disk.place(path)
        basis = self.basis(basis_name)
        if real in self._present.logs or (basis is not None and real in basis.logs):
            return True
        if self._is_written(without_backup_ending(real)):
            return True
        if self._is_prepared(path, basis_name) or self._is_from_direct_run(path):
            return True
        if not is_unnamed:
            return False
        now = disk.look(path) if self._present.sources else None
        is_source = now and disk.with_hash(path, now).proof in self._present.sources
        return bool(is_source) or real in self._of_rows()

    def _find_written(self, real: str) -> bool:
        if any(each.line == self._line for each in self._store.writes_at(real)):
            return True
        self._take_in_all()
        return real in self._real_results()

    def _find_destinations(self) -> set[str]:
        """Return the folders that only take results, as for `cp {} out`."""
        for stored in islice(self._store.of_line(self._line), DESTINATIONS_FROM):
            self.take_in(stored)
        values = map(
            os.path.normpath, self._present.values if self._destinations else ()
        )
        return set(map(glob.escape, self._destinations.difference(values)))

    def _find_real_results(self) -> set[str]:
        return set(map(self._disk.place, self._results))

    def _find_stems(self) -> set[str]:
        return set(map(_stem, self._present.values))

    def _find_other_stems(self, basis: str) -> set[str]:
        """Return the stems of the present values that are not of a basis."""
        self._take_in_all()
        return self._stems().difference(map(_stem, self._values.get(basis, ())))

    def _find_paths_of_rows(self) -> set[str]:
        values = (v for v in self._present.values if v.strip("./") and "\0" not in v)
        paths = map(self._disk.place, (*self._inputs, *values))
        return {*paths, *map(self._disk.real, self._links)}

    def _is_from_direct_run(self, path: str) -> bool:
        changed_ns = self._disk.changed_ns(path) if self._spans else 0
        ends = self._span_ends()
        return 0 < changed_ns <= ends[bisect(self._spans, (changed_ns, 0))]

    def _find_span_ends(self) -> list[int]:
        """Return the latest end among the spans before each."""
        self._spans.sort()
        return [0, *accumulate((end for _, end in self._spans), max)]
