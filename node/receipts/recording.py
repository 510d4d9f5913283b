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
from typing import Iterable, Mapping, Sequence

from leoronic.shared.file_status import TICK_NS, stamp_of
from node.contents.content_store import ContentStore
from node.contents.manifest import Entry, Kind, Writing
from node.contents.repositories import root_of
from node.contents.unsent_versions import PREFIX, was_read
from node.kernel.inotify import FILES_MAX
from node.receipts.disk_looks import DiskLooks, is_outside
from node.receipts.own_inputs import PathChange, kind_of, results_of
from node.receipts.receipt import (
    FOLDER,
    LINK_SIZE,
    UNKNOWN,
    Basis,
    FileVersion,
    LeftFile,
    ReadBefore,
    Stage,
    TaskReceipt,
)
from node.receipts.receipt_store import Conversion, LastWrite, Stored, line_of
from node.receipts.task_paths import TaskPaths
from node.receipts.unseen_writes import UnseenWrites
from node.workspace.cache_names import is_cache
from records.compat import NamedTuple
from records.digests import is_in_place
from records.record import NO_CONTENT, SMALL_BYTES, Record
from records.tickets import read_ticket
from records.ways import Way, has_whole_tree, way_of

TWICE = "it would run on {}, which this line has just replaced"
UNPROVEN = (
    "it may have replaced {} before, but the receipts were damaged. Run the map "
    "without --resume on the files that need it, or remove {}"
)


class RunEnding(NamedTuple):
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


def ending_of(record: Record, run_key: str, named: Sequence[str] = ()) -> RunEnding:
    """Describe a run."""
    run = record.runs[run_key]
    return RunEnding(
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


def _reaches_outside(receipt: TaskReceipt, basis: Basis) -> bool:
    paths = *receipt.files, *receipt.searches, *receipt.outputs, *basis.files
    return any(map(is_outside, paths))


def change_of(entry: Entry) -> PathChange:
    """Describe an entry of a result."""
    versions = {
        Kind.FILE: FileVersion(entry.size, entry.time_ns, proof=entry.digest),
        Kind.LINK: FileVersion(LINK_SIZE, link=entry.target),
        Kind.DIRECTORY: FOLDER,
    }
    return PathChange(
        version=versions.get(entry.kind),
        had_file=bool(entry.base),
        is_equal=entry.version == entry.base,
        is_append=entry.writing is Writing.APPEND,
        is_update=entry.writing is Writing.UPDATE
        or (entry.writing is Writing.UNOBSERVED and entry.is_recreated),
        was_read=was_read(entry.base) if entry.base.startswith(PREFIX) else None,
        was_seen_read=entry.was_read,
    )


class Recorder:
    """Records one run. Its methods take paths as a result has them."""

    def __init__(
        self, disk: DiskLooks, contents: ContentStore, ending: RunEnding
    ) -> None:
        self.results: dict[str, LeftFile] = {}  # once `expect` has been called
        self._disk = disk
        self._store = disk.store
        self._contents = contents
        self._ending = ending
        name, self._basis_name, key = read_ticket(ending.ticket)
        self._line = line_of(disk.top, name)
        self.has_receipt = bool(name)
        self._key = key or ending.value
        self._basis = Basis("", disk.top, ending.added_ns, "")
        self._receipt = TaskReceipt([ending.value] * bool(name), {})
        self._earlier: Mapping[str, LeftFile] = {}  # of the row's last success
        self.is_promised = False  # Its add's receipt is there, and has no results yet.
        with suppress(OSError):
            self._load()
        if not self._receipt.files:
            named = {path: disk.look(path) for path in ending.named}
            self._receipt = self._receipt._replace(files=named)
        self._known_paths: TaskPaths | None = None
        self._watch: UnseenWrites | None = None  # of a direct run ...
        self._began_ns = 0  # ... that has begun then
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

    @property
    def _paths(self) -> TaskPaths:
        """A task without results never needs these."""
        if self._known_paths is None:
            self._known_paths = TaskPaths(self._disk, self._receipt, self._basis)
        return self._known_paths

    # --- before results are placed ----------------------------------------------------

    def edited(self, paths: Iterable[str] = ()) -> set[str]:
        """Return the real paths of edited results, among some or else those watched."""
        paths = self._watch.before if self._watch else paths
        # A map that continues nothing overwrites its files, as a loop does.
        is_repeat = self._basis.checked_ns or self._ending.is_later_try
        found = set()
        with suppress(OSError):
            for path in paths if is_repeat else ():
                path = self._paths.spell(path)
                if self._is_edited(path):
                    found.add(self._paths.real(path))
        return found

    def _is_edited(self, path: str) -> bool:
        basis = self._basis
        now = self._disk.look(path)
        if now is None or not now.is_file:
            return False
        writes = self._store.writes_at(self._paths.real(path), now)
        own = [(w.reading, w.version) for w in writes if w.line == self._line]
        if path in self._earlier:
            own.append((self._earlier[path].reading, self._earlier[path].version))
        if not own or own[-1][0] is ReadBefore.YES:
            return False
        known = [version for _, version in own]
        known += (each.version for each in writes if each.reading is ReadBefore.NO)
        if any(self._disk.has(path, version) for version in known):
            return False
        # Another task of its call may be writing it, even since the looks above.
        is_common = path in basis.outputs or path in basis.files
        return not (is_common and (self._disk.look(path) or now)[2] > basis.added_ns)

    def classify(self, changes: Mapping[str, PathChange]) -> None:
        """Find the results among a run's changes, and add any unseen ones."""
        ending, receipt, basis = self._ending, self._receipt, self._basis
        watch = self._watch
        is_unseen = ending.is_blind and (
            ending.is_direct or _reaches_outside(receipt, basis)
        )
        if is_unseen and watch is None:
            paths = self._paths.may_be_written()
            watch = UnseenWrites.from_add(
                self._disk, self._basis_name, receipt, paths, ending.is_direct
            )
            changes = {**watch.changes(basis.added_ns, ending.ended_ns), **changes}
        spelled = {
            self._paths.spell(path): change
            for path, change in changes.items()
            if not (is_cache(path) or path.endswith("__pycache__"))
            if not (change.version == FOLDER and change.had_file)
        }
        values = self._paths.values if spelled else ()
        self.results = results_of(spelled, receipt, basis, values, self._earlier)
        for path in watch.doubtful if watch else ():
            self.results.setdefault(path, LeftFile(UNKNOWN, ReadBefore.POSSIBLE))
        # A disk that hangs later must not do so while this holds the store's lock.
        for path in (*self.results, *(basis.files if self._watch else ())):
            self._paths.real(path)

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
        write = LastWrite(self._line, 0, ReadBefore.YES, UNKNOWN)
        with suppress(OSError):
            self._store.note_writes((self._paths.real(path), write) for path in paths)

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
            if result.reading is ReadBefore.YES and not root_of(path)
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
                    names = self._paths.real(path), self._kind(path), self._key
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

    # --- direct runs ------------------------------------------------------------------

    def begin(self) -> str:
        """Before a direct run: say why it must not start, or ''. Raises OSError."""
        receipt, basis, paths = self._receipt, self._basis, self._paths
        self._began_ns = time.time_ns() - TICK_NS
        watched = *paths.may_be_written(), *basis.files, *basis.outputs, *self._earlier
        self._watch = UnseenWrites.from_now(self._disk, receipt, watched)
        files = (path for path, v in self._watch.before.items() if v and v.is_file)
        own = [
            path for path in files if path in receipt.files or paths.is_in_value(path)
        ]
        own = [p for p in own if p not in self._earlier or self._earlier[p].reading]
        obstacle = self.obstacle(own)
        if obstacle:
            return obstacle
        with suppress(OSError):
            self._carried = [(p, c) for p in own for c in self._disk.conversions_at(p)]
        if self.has_receipt and own:
            self._write(Stage.RUNNING)
            self._store.sync()
        return ""

    def inputs(self) -> list[str]:
        """After `begin`: return the real paths of the files that it may replace."""
        before = self._watch.before if self._watch and self.has_receipt else {}
        files = [
            path for path, version in before.items() if version and version.is_file
        ]
        files.sort(key=lambda path: path not in self._receipt.files)
        return list(map(self._paths.real, files[:FILES_MAX]))

    def end(self, has_succeeded: bool, reads: Mapping[str, bool]) -> None:
        """After a direct run: record what it has changed. See FinishedRun.reads."""
        self._ending = self._ending._replace(succeeded=has_succeeded)
        changes = self._watch.changes() if self._watch else {}
        self.classify(
            {
                path: change._replace(was_seen_read=reads.get(self._paths.real(path)))
                for path, change in changes.items()
            }
        )
        if self.finish() and any(r.is_converted for r in self.results.values()):
            self._store.sync()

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

    def _as_left(self, item: tuple[str, LeftFile]) -> tuple[str, LeftFile] | None:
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

    def _is_overtaken(self, path: str, version: FileVersion | None) -> bool:
        """Return whether a direct run beside this one has noted a later version."""
        if version is None or self._watch is None:
            return False
        found = self._watch.before.get(path) or UNKNOWN  # when this run began
        return any(
            (each.line, each.added_ns) == (self._line, self._basis.added_ns)
            and each.version is not None
            and each.version.stamp != found.stamp
            # Appends within one tick of the clock differ only in size.
            and (each.version.changed_ns, each.version.size)
            > (version.changed_ns, version.size)
            for each in self._store.writes_at(self._paths.real(path))
        )

    def _note_writes(self) -> None:
        results = self.results
        added_ns = self._basis.added_ns
        self._store.note_writes(
            (
                self._paths.real(path),
                LastWrite(self._line, added_ns, r.reading, r.version),
            )
            for path, r in results.items()
            if not self._is_overtaken(path, r.version)
        )
        self._store.note_conversions(
            each._replace(
                path=self._paths.real(path), version=version._replace(link="")
            )
            for path, each in self._carried
            if path in results and results[path].reading is ReadBefore.YES
            for version in filter(None, [results[path].version])
        )
        # Tasks write a common file every time. So that change was the user's.
        for path in self._basis.files.keys() - results.keys() if self._began_ns else ():
            if self._basis.files[path] not in (None, FOLDER):
                self._store.forget_write(self._paths.real(path), self._line, added_ns)
