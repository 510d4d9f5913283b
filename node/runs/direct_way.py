"""A run in the caller's real directory, as in a local bash.

Nothing is laid out or collected, so nothing can be undone: the run is never repeated
(verdicts.py). It must not begin if the user has changed one of its stored inputs since
the add, because a local bash would have had the earlier version. What it does to
those, and to the other files that its line names, is recorded in its receipt.
"""

from __future__ import annotations

import json
import os
import threading
import time
from contextlib import suppress
from typing import Callable, Iterator, Sequence

from leoronic.shared.file_status import (
    TICK_S,
    Stamp,
    has_size_and_time,
    has_stamp,
    is_touched_since,
    is_written_since,
    stamp_of,
)
from leoronic.shared.tree import view_root
from node.contents import sqlite_files
from node.contents.delivery_notes import BACKED_UP, abridged
from node.contents.disk_presence import is_full
from node.contents.filesystem import status_of
from node.contents.manifest import Entry, Kind
from node.contents.spelling import BACKUP, free_names
from node.disk import discard, sync
from node.receipts.recording import Recorder
from node.running.interfaces import (
    CollectedRun,
    FinishedRun,
    GrantedRun,
    LackRecorder,
    PreparedRun,
)
from node.view.places import is_within
from node.workspace.reusable_workspaces import ReusableWorkspaces
from node.workspace.run_directory import started_in
from node.workspace.snapshot import layers_of
from records.digests import is_in_place
from records.ended import HOME_IS_GONE, INPUT_CHANGED, Lack, Void
from records.submitter import Submitter

FILE_NAME = "direct"  # in the state directory
JOBS_MAX = 100  # whose times are kept
SLACK_NS = 1_000_000_000  # A result is renamed just after the journal has noted it.


class DirectTimes:
    """When this node's own work has changed the user's files. It may block.

    That is while one of the latest jobs ran directly, and when a result was delivered:
    `delivered_at` returns the time for a path, or 0.
    """

    def __init__(self, state: str, delivered_at: Callable[[str], int]) -> None:
        self.delivered_at = delivered_at
        self._path = os.path.join(state, FILE_NAME)
        self._lock = threading.Lock()
        self._spans: dict[str, tuple[int, int]] = {}  # by job, in nanoseconds
        self._running: list[str] = []  # the job of each run
        self._is_read = False

    def covers(self, time_ns: int, job: str) -> bool:
        """Return whether a time is in a span, or after the start of a job's own."""
        with self._lock:
            self._read()
            return any(
                start <= time_ns and (each in (job, *self._running) or time_ns <= end)
                for each, (start, end) in self._spans.items()
            )

    def begin(self, job: str) -> None:
        """Note that a run of a job starts."""
        with self._lock:
            self._read()
            self._running.append(job)
            if job not in self._spans:
                self._extend(job)

    def end(self, job: str) -> None:
        """Note that it is over."""
        with self._lock:
            self._running.remove(job)
            self._extend(job)

    def _extend(self, job: str) -> None:
        now = time.time_ns()
        start, _ = self._spans.pop(job, (now - int(TICK_S * 1e9), 0))
        self._spans[job] = start, now
        self._spans = dict(list(self._spans.items())[-JOBS_MAX:])
        with suppress(OSError), open(self._path, "w", encoding="ascii") as file:
            json.dump(self._spans, file)

    def _read(self) -> None:
        """Without the file, a task can only fail too soon."""
        if not self._is_read:
            self._is_read = True
            with suppress(OSError, ValueError), open(self._path, "rb") as file:
                self._spans = {job: (a, b) for job, (a, b) in json.load(file).items()}


def _is_being_cut(status: os.stat_result, entry: Entry, submitter: Submitter) -> bool:
    """Linux shows the new size of a truncated file a moment before its new times."""
    stamp = stamp_of(status)
    is_untouched = stamp.changed_ns <= submitter.listed_us * 1000
    return is_untouched and stamp.modified_ns == entry.time_ns


class DirectWay:
    """Starts one run in the real directory. `recording` may block."""

    def __init__(
        self,
        slots: ReusableWorkspaces,
        times: DirectTimes,
        run: GrantedRun,
        recorder: LackRecorder,
        recording: Callable[[], Recorder],
    ) -> None:
        self._slots = slots
        self._times = times
        self._recording = recording
        self._receipt: Recorder | None = None  # while the run may write
        self._backups: dict[str, tuple[Stamp, str]] = {}  # by an edited result's path
        self._top = ""  # the directory without links
        self._inputs: list[str] = []  # see PreparedRun
        self._record = run.record
        self._recorder = recorder
        self._job = run.record.label or run.record.key
        self._directory = run.record.home.directory
        self._thread = slots.files.loop.thread()

    async def prepare(self) -> PreparedRun:
        """Check the directory and the stored inputs."""
        try:
            obstacle = await self._thread.submit(self._begin)
        except RuntimeError:
            raise OSError("no thread can be started") from None
        self._recorder.note(obstacle, Lack.VERSION)
        record = self._record
        task = started_in(self._directory, record, self._slots.files.contents)
        return task._replace(
            command=record.needs.typed or record.command,
            variables={**task.variables, "PWD": self._directory},
            is_direct=True,
            inputs=[self._inputs],
            is_result=lambda path: is_within(path, self._top),
        )

    def _begin(self) -> str:
        """In the thread: return why the run cannot begin, or ''."""
        given = self._record.needs.workspace
        if view_root(self._directory):
            return "it cannot run directly: it was added inside a view"
        if not os.path.isdir(self._directory):
            return HOME_IS_GONE
        for entry in self._stored_inputs():
            if self._has_user_changed(entry):
                changed = INPUT_CHANGED.format(entry.path)
                return f"it has to run directly, but {changed}"
        if given is not None and given.stdin and not is_in_place(given.stdin):
            self._slots.files.contents.restore(given.stdin)
        self._top = os.path.realpath(self._directory)
        receipt = self._recording()
        obstacle = receipt.begin()
        if obstacle:
            return obstacle
        for path in receipt.edited():
            self._back_up(path)
        self._inputs = receipt.inputs()
        self._times.begin(self._job)
        self._receipt = receipt
        return ""

    def _back_up(self, path: str) -> None:
        import shutil  # Few runs need it, and it loads three compressors.

        backup = next(free_names(path, BACKUP))
        try:
            stamp = stamp_of(os.stat(path))
            shutil.copy2(path, backup)
            sync(backup)
            sync(os.path.dirname(backup))
        except OSError:
            discard(backup)
            raise
        self._backups[path] = stamp, backup

    def _settle_backups(self) -> Iterator[str]:
        """Remove the backups that were not needed, and tell of the others."""
        while self._backups:
            path, (stamp, backup) = self._backups.popitem()
            status = status_of(path)
            if status is not None and has_stamp(status, stamp):
                discard(backup)
            else:
                shown = abridged(os.path.relpath(path, self._top))
                yield BACKED_UP.format(path=shown, other=os.path.basename(backup))

    def _stored_inputs(self) -> list[Entry]:
        entries = []
        for layer in layers_of(self._record.needs):
            listed = self._slots.read_manifest(layer.manifest).entries
            entries += [listed[path] for path in layer.only or listed]
        return [entry for entry in entries if entry.kind is Kind.FILE]

    def _has_user_changed(self, entry: Entry) -> bool:
        path = os.path.join(self._directory, entry.path)
        with suppress(OSError):  # Each run asks this of up to a thousand neighbours.
            if has_size_and_time(os.stat(path), entry.size, entry.time_ns):
                return False
        path = os.path.realpath(path)
        status = status_of(path)
        delivered_ns = self._times.delivered_at(path)
        submitter = self._record.needs.submitter or Submitter()
        if status is not None and sqlite_files.has_log(path):  # Its copy has that too.
            logs = filter(None, map(status_of, [path, path + sqlite_files.LOGS[0]]))
            if not any(is_written_since(s, submitter.listed_us * 1000) for s in logs):
                return False
        is_delivered = delivered_ns >= submitter.listed_us * 1000
        is_later = status and is_touched_since(status, delivered_ns + SLACK_NS)
        if is_delivered and not is_later:
            return False
        if status is not None and _is_being_cut(status, entry, submitter):
            return not self._times.covers(time.time_ns(), self._job)
        while status is None:  # Its removal has changed the folder above it.
            path = os.path.dirname(path)
            status = status_of(path)
        return not self._times.covers(stamp_of(status).changed_ns, self._job)

    def fetching_s(self) -> float:
        """Return 0, since it fetches nothing."""
        return 0.0

    def drain(self) -> None:
        """Do nothing, since it can lack no file."""

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Find out what it has written, and whether the disk has filled up."""
        try:
            return [await self._thread.submit(self._end, runs[-1])]
        finally:
            self._thread.close(0)

    def _end(self, run: FinishedRun | None = None) -> CollectedRun:
        remarks = list(self._settle_backups())
        receipt, self._receipt = self._receipt, None
        if receipt is None:
            return CollectedRun()
        self._times.end(self._job)
        void = None
        if is_full(self._directory):
            void = Void(Lack.ROOM, "the disk of its directory is full")
        with suppress(OSError):  # The receipt of `begin` then counts as a failure's.
            has_succeeded = void is None and run is not None and run.has_succeeded
            receipt.end(has_succeeded, run.reads if run else {})
        return CollectedRun(void=void, remarks=remarks)

    def discard(self) -> None:
        """Note that no run has started."""
        with suppress(RuntimeError):  # The thread has never started.
            self._thread.do(self._end)
        self._thread.close(0)
