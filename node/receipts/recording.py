"""Completing the receipt of a task that has ended. Everything here may block.

A delivery calls `expect` before it places anything, and `finish` afterwards. So a crash
in between leaves a receipt that counts only if all its results have their hashes. A
direct run calls `begin` before it starts, and `finish` afterwards.

Only a map's task has a receipt, but the writes of all tasks are noted. An error of the
store is passed on only if a converted file would be left without a receipt.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from itertools import islice, product
from typing import Iterable, Mapping, Sequence

from leoronic.shared.file_status import TICK_NS, stamp_of
from node.contents.content_store import ContentStore
from node.contents.manifest import Entry, Kind, Writing, parents
from node.contents.repositories import root_of
from node.contents.unsent_versions import PREFIX, was_read
from node.receipts.disk_looks import Disk, has_hash, is_outside
from node.receipts.own_inputs import Change, kind_of, results_of
from node.receipts.receipt import (
    FOLDER,
    LINK_SIZE,
    UNKNOWN,
    Basis,
    Reading,
    Receipt,
    Result,
    Stage,
    Version,
    Versions,
)
from node.receipts.receipt_store import Conversion, Stored, Write, line_of
from node.workspace.cache_names import is_cache
from records.compat import NamedTuple
from records.digests import is_in_place
from records.record import NO_CONTENT, SMALL_BYTES, Record
from records.tickets import read_ticket
from records.ways import Way, has_whole_tree, way_of

WATCHED_MAX = 5000  # files in the folders of one row, where no view sees the writes
PAIRED_MAX = 20  # words that are tried as a folder, and as a file that is put there
TWICE = "it would run on {}, which this line has just replaced"
UNPROVEN = (
    "it may have replaced {} before, but the receipts were damaged. Run the map "
    "without --resume on the files that need it, or remove {}"
)


class Ending(NamedTuple):
    """What a receipt needs to know about a run."""

    ticket: str  # see records/tickets.py
    value: str
    task: str  # its key
    added_ns: int
    succeeded: bool = True
    is_later_try: bool = False
    is_observed: bool = True  # It ran in a view, which notes what it reads.
    is_blind: bool = False  # Its writes outside the directory are in no result.
    is_direct: bool = False  # Nor are the others.
    has_large_output: bool = False
    named: Sequence[str] = ()  # the paths in its line, which serve without a promise
    ended_ns: int = 0  # if it ran long ago: later changes are not its own


def ending_of(record: Record, run_key: str, named: Sequence[str] = ()) -> Ending:
    """Describe a run."""
    run = record.runs[run_key]
    return Ending(
        ticket=record.needs.ticket,
        value=record.value,
        task=record.key,
        added_ns=int(record.added * 1e9),
        succeeded=run.is_good,
        is_later_try=record.is_later_try,
        is_observed=way_of(run.detail) not in (Way.PLAIN, Way.DIRECT),
        is_blind=not has_whole_tree(record.needs, run),
        is_direct=run.is_direct,
        has_large_output=run.detail.get("out", NO_CONTENT).size > SMALL_BYTES,
        named=named,
    )


def change_of(entry: Entry) -> Change:
    """Describe an entry of a result."""
    versions = {
        Kind.FILE: Version(entry.size, entry.time_ns, proof=entry.digest),
        Kind.LINK: Version(LINK_SIZE, link=entry.target),
        Kind.DIRECTORY: FOLDER,
    }
    return Change(
        version=versions.get(entry.kind),
        had_file=bool(entry.base),
        is_equal=entry.version == entry.base,
        is_append=entry.writing is Writing.APPEND,
        is_update=entry.writing is Writing.UPDATE
        or (entry.writing is Writing.UNOBSERVED and entry.is_recreated),
        was_read=was_read(entry.base) if entry.base.startswith(PREFIX) else None,
    )


class Recorder:
    """Records one run. Its methods take paths as a result has them."""

    def __init__(self, disk: Disk, contents: ContentStore, ending: Ending) -> None:
        self.results: dict[str, Result] = {}  # once `expect` has been called
        self._disk = disk
        self._store = disk.store
        self._contents = contents
        self._ending = ending
        name, self._basis_name, key = read_ticket(ending.ticket)
        self._line = line_of(disk.top, name)
        self.has_receipt = bool(name)
        self._key = key or ending.value
        self._basis = Basis("", disk.top, ending.added_ns, "")
        self._receipt = Receipt([ending.value] * bool(name), {})
        self._earlier: Mapping[str, Result] = {}  # of the row's last success
        self.is_promised = False  # Its add's receipt is there, and has no results yet.
        with suppress(OSError):
            self._load()
        if not self._receipt.files:
            named = {path: disk.look(path) for path in ending.named}
            self._receipt = self._receipt._replace(files=named)
        self._spellings: dict[str, str] = {}  # both are set by `_resolve`
        self._values: set[str] = set()
        self._is_resolved = False
        self._before: Versions = {}  # of the paths that a direct run may write
        self._began_ns = 0
        self._doubtful: list[str] = []  # changed after a run that ended long ago
        self._carried: list[tuple[str, Conversion]] = []  # see `_find_carried`

    def _load(self) -> None:
        if not self.has_receipt:
            return
        for _, basis, receipt in self._store.of_row(self._line, self._key):
            if basis == self._basis_name:
                self._receipt = receipt
                self.is_promised = receipt.stage is Stage.PROMISED
                self._basis = self._store.basis(basis) or self._basis
            if receipt.stage is Stage.DONE:
                self._earlier = receipt.results

    def _file_values(self) -> list[str]:
        """Return the values that named a file or a folder, as far as is known."""
        files = self._receipt.files
        names = (v for v in self._receipt.values if v.strip("./") and "\0" not in v)
        return [v for v in names if files.get(v, UNKNOWN) is not None]

    # --- paths ------------------------------------------------------------------------

    def _resolve(self) -> None:
        """Follow the links in the line's paths, which most tasks never need."""
        if not self._is_resolved:
            self._is_resolved = True
            self._spellings = self._find_spellings()
            self._values = {
                self._spelled(self._disk.real(v)) for v in self._file_values()
            }

    def _find_spellings(self) -> dict[str, str]:
        """Map the real paths of what the line names to its own words for them."""
        disk, receipt, basis = self._disk, self._receipt, self._basis
        named = {**basis.files, **receipt.files}
        found = {}
        for path in (*basis.outputs, *named, *receipt.outputs):
            for folder in filter(None, [os.path.dirname(path)]):
                found[os.path.dirname(disk.place(path))] = folder
            version = named.get(path, FOLDER)
            if version is not None and (version.link or version == FOLDER):
                found[disk.real(path)] = path
        for path in (*basis.outputs, *named, *receipt.outputs):
            found[disk.place(path)] = path
        found.pop(disk.top, None)
        return found

    def _spelled(self, real: str) -> str:
        for start in (real, *reversed(list(parents(real)))):
            if start == self._disk.top:
                break
            if start in self._spellings:
                return self._spellings[start] + real[len(start) :]
        return self._disk.spelled(real)

    def _spell(self, path: str) -> str:
        """Return how the receipt spells a path of a result."""
        self._resolve()
        return self._spelled(self._disk.place(path))

    def _real(self, path: str) -> str:
        """Return the name of the file that a task has written at a path."""
        given = self._receipt.files.get(path) or self._basis.files.get(path)
        return self._disk.real(path) if given and given.link else self._disk.place(path)

    # --- before results are placed ----------------------------------------------------

    def edited(self, paths: Iterable[str] = ()) -> set[str]:
        """Return the real paths of edited results, among some or else those watched."""
        paths = paths or self._before
        found = set()
        with suppress(OSError):
            for path in paths if self._earlier or self._ending.is_later_try else ():
                path = self._spell(path)
                if self._is_edited(path):
                    found.add(self._real(path))
        return found

    def _is_edited(self, path: str) -> bool:
        now = self._disk.look(path)
        if now is None or not now.is_file:
            return False
        writes = self._store.writes_at(self._real(path), now)
        own = [each.version for each in writes if each.line == self._line]
        if path in self._earlier:
            if self._earlier[path].reading is Reading.YES:
                return False
            own.append(self._earlier[path].version)
        elif not any(w.line == self._line and w.reading < Reading.YES for w in writes):
            return False
        others = (each.version for each in writes if each.reading is Reading.NO)
        return not any(self._disk.has(path, version) for version in (*own, *others))

    def classify(self, changes: Mapping[str, Change]) -> None:
        """Find the results among a run's changes. This writes nothing."""
        if self._ending.is_blind and not self._began_ns:
            changes = {**self._unseen_changes(self._ending.is_direct), **changes}
        spelled = {
            self._spell(path): change
            for path, change in changes.items()
            if not (is_cache(path) or path.endswith("__pycache__"))
            if not (change.version == FOLDER and change.had_file)
        }
        receipt, basis = self._receipt, self._basis
        self.results = results_of(spelled, receipt, basis, self._values, self._earlier)
        for path in self._doubtful:
            self.results.setdefault(path, Result(UNKNOWN, Reading.POSSIBLE))

    def obstacle(self, paths: Iterable[str] | None = None) -> str:
        """Say why a continued task must not convert its files, or return ''."""
        checked_ns = self._basis.checked_ns
        if paths is None:
            paths = [p for p, result in self.results.items() if result.is_converted]
        for path in paths if checked_ns else ():
            now = self._disk.look(path)
            if now is None or not now.is_file:
                continue
            for damaged in self._store.damaged()[-1:]:
                if now.changed_ns <= stamp_of(os.stat(damaged)).changed_ns + TICK_NS:
                    return UNPROVEN.format(path, damaged)
            for each in self._disk.conversions_at(path):
                is_new = each.noted_ns > checked_ns and each.task != self._ending.task
                if is_new and (each.kind, each.key) == (self._kind(path), self._key):
                    return TWICE.format(path)
        return ""

    def note_common(self) -> None:
        """Note the files that a void run shows to be written by several tasks."""
        paths = (p for p, r in self.results.items() if r.reading and not r.is_converted)
        write = Write(self._line, 0, Reading.YES, UNKNOWN)
        with suppress(OSError):
            self._store.note_writes((self._real(path), write) for path in paths)

    def expect(self) -> Sequence[str]:
        """Write the receipt ahead; return what must be synced before files change."""
        converts = any(result.is_converted for result in self.results.values())
        try:
            self._find_carried()
            if self.has_receipt and self._ending.succeeded and self.results:
                self._write(Stage.PLACING)
        except OSError:
            if converts and self.has_receipt:
                raise
        return [self._store.log] if converts and self.has_receipt else []

    def _find_carried(self) -> None:
        """A converted file stays one if another task then reads and replaces it."""
        self._carried = [
            (path, each)
            for path, result in self.results.items()
            if result.reading is Reading.YES and not root_of(path)
            for each in self._disk.conversions_at(path)
        ]

    def _kind(self, path: str) -> str:
        values = self._receipt.values
        return kind_of(self._line.name, values, self._basis.is_list, path)

    def _write(self, stage: Stage, span_ns: Sequence[int] = ()) -> None:
        ending = self._ending
        receipt = self._receipt._replace(
            stage=stage,
            task=ending.task,
            results=self.results,
            sees_nearby=not ending.is_observed,
            has_large_output=ending.has_large_output,
            span_ns=span_ns,
        )
        stored = Stored(self._key, self._basis_name, receipt)
        with self._store.together():
            self._store.put(self._line, [stored])
            self._store.note_conversions(self._conversions(stage is not Stage.FAILED))
            if stage is Stage.DONE:
                self._store.drop_older(self._line, stored)
                self._keep_reads()
            if self._basis_name in self._store.incomplete:
                self._store.drop_bases([self._basis_name])

    def _conversions(self, is_whole: bool) -> Iterable[Conversion]:
        """Yield the converted files. If an input is gone, any result may have it."""
        results = self.results.items()
        is_moved = any(r.is_converted and r.version is None for _, r in results)
        for path, (version, _, is_converted, is_common) in results:
            if version and version.is_file:
                if is_converted or (is_moved and is_whole and not is_common):
                    names = self._real(path), self._kind(path), self._key
                    about = self._ending.task, is_whole, time.time_ns()
                    yield Conversion(*names, *about, version._replace(link=""))

    def _keep_reads(self) -> None:
        """Keep the checksums of the inputs in place, since `clean` removes those."""
        originals = self._contents.originals
        for version in (*self._receipt.files.values(), *self._basis.files.values()):
            if version is not None and is_in_place(version.proof):
                for each in originals.references(version.proof)[:1]:
                    seen = "" if each.is_mixed else each.seen
                    self._store.put_reads(version.proof, seen or "", each.path)

    # --- runs that write without a delivery -------------------------------------------

    def begin(self) -> str:
        """Before a direct run: say why it must not start, or ''. Raises OSError."""
        receipt, basis = self._receipt, self._basis
        self._resolve()
        self._began_ns = time.time_ns() - TICK_NS
        self._before = self._disk.versions(receipt.searches, WATCHED_MAX)
        paths = *self._written_names(), *basis.files, *basis.outputs, *self._earlier
        self._before.update((path, self._disk.look(path)) for path in paths)
        own = [p for p in self._before if p in receipt.files or self._is_in_value(p)]
        own = [p for p in own if p not in self._earlier or self._earlier[p].reading]
        obstacle = self.obstacle(own)
        if obstacle:
            return obstacle
        with suppress(OSError):
            self._carried = [(p, c) for p in own for c in self._disk.conversions_at(p)]
        if self.has_receipt and any(self._before[path] for path in own):
            self._write(Stage.RUNNING)
            self._store.sync()
        return ""

    def end(self, has_succeeded: bool) -> None:
        """After a direct run: record what it has changed."""
        self._ending = self._ending._replace(succeeded=has_succeeded)
        self.classify(self._unseen_changes(is_direct=True))
        if self.finish() and any(r.is_converted for r in self.results.values()):
            self._store.sync()

    def _is_in_value(self, path: str) -> bool:
        return not self._values.isdisjoint((path, *parents(path)))

    def _written_names(self) -> list[str]:
        """Return what the row names, and what `cp FILE FOLDER` would write."""
        named = {**self._receipt.files, **self._basis.files}
        folders = (p for p, version in named.items() if version in (None, FOLDER))
        files = (p for p, version in named.items() if version and version.is_file)
        pairs = product(islice(folders, PAIRED_MAX), islice(files, PAIRED_MAX))
        copies = (os.path.normpath(f"{to}/{os.path.basename(p)}") for to, p in pairs)
        return [*self._receipt.files, *self._receipt.outputs, *copies]

    def _unseen_changes(self, is_direct: bool) -> dict[str, Change]:
        """Return what has changed where no delivery tells, as the run's doing."""
        receipt = self._receipt
        before = self._before or self._as_added(is_direct)
        searches = [each for each in receipt.searches if is_direct or is_outside(each)]
        changes = {}
        for path in {**before, **self._disk.versions(searches, WATCHED_MAX)}:
            old, now = before.get(path), self._disk.look(path)
            if old == now or (old and now and old.is_file and old[:4] == now[:4]):
                continue
            if not (self._began_ns or self._is_from_run(now)):
                if old == UNKNOWN and now and now.is_file:  # perhaps an edited result
                    self._doubtful.append(path)
                continue
            is_equal = bool(old and has_hash(old) and self._disk.has(path, old))
            is_update = bool(old and now and old.inode not in (0, now.inode))
            changes[path] = Change(now, old is not None, is_equal, is_update=is_update)
        return changes

    def _as_added(self, is_direct: bool) -> Versions:
        """Return the versions of the add, for a run whose start nobody has seen."""
        before: Versions = dict.fromkeys(self._written_names())
        for search in self._receipt.searches:
            before.update(self._store.listing(self._basis_name, search).found)
        before.update(self._receipt.files)
        return {p: v for p, v in before.items() if is_direct or is_outside(p)}

    def _is_from_run(self, now: Version | None) -> bool:
        ended_ns = self._ending.ended_ns
        if now is None or not now.is_file:
            return not ended_ns
        first, last = self._basis.added_ns - TICK_NS, ended_ns or time.time_ns()
        return first <= now.changed_ns <= last or first <= now.modified_ns <= last

    # --- afterwards -------------------------------------------------------------------

    def finish(self, is_whole: bool = True) -> Sequence[str]:
        """Record the results as they are now; return what must then be synced."""
        ending = self._ending
        if is_whole:
            self.results = dict(filter(None, map(self._as_left, self.results.items())))
        converts = any(result.is_converted for result in self.results.values())
        stage = Stage.DONE if ending.succeeded else Stage.FAILED
        span_ns = (self._began_ns, time.time_ns()) if self._began_ns else ()
        is_recorded = is_whole and bool(ending.succeeded or converts or span_ns)
        try:
            with self._store.together():
                self._note_writes()
                if self.has_receipt and is_recorded:
                    self._write(stage, span_ns)
        except OSError:
            if converts and self.has_receipt:
                raise
            return []
        return [self._store.log] if self.has_receipt else []

    def _as_left(self, item: tuple[str, Result]) -> tuple[str, Result] | None:
        path, result = item
        version, now = result.version, self._disk.look(path)
        if version is None:
            return item if now is None else None  # The removal was not applied.
        if now is None or not (version.is_file and now.is_file):
            return item
        if not version.proof:
            now = self._disk.with_hash(path, now) if result.is_converted else now
        elif self._ending.ended_ns and now[:2] != version[:2]:  # It may be an edit.
            if not (result.is_converted and self._disk.has(path, version)):
                return item
            now = now._replace(proof=version.proof)
        elif now.size == version.size:
            now = now._replace(proof=version.proof)
        return path, result._replace(version=now)

    def _note_writes(self) -> None:
        results = self.results
        added_ns = self._basis.added_ns
        self._store.note_writes(
            (self._real(path), Write(self._line, added_ns, r.reading, r.version))
            for path, r in results.items()
        )
        self._store.note_conversions(
            each._replace(path=self._real(path), version=version._replace(link=""))
            for path, each in self._carried
            if path in results and results[path].reading is Reading.YES
            for version in filter(None, [results[path].version])
        )
        # Tasks write a common file every time. So that change was the user's.
        for path in self._basis.files.keys() - results.keys() if self._began_ns else ():
            if self._basis.files[path] not in (None, FOLDER):
                self._store.forget_write(self._real(path), self._line, added_ns)
