"""The last steps of runs: collecting what they have left, and making their ends.

This gathers the evidence. cluster/scheduling/jobs/verdicts.py decides what it means.
"""

from __future__ import annotations

import errno
import os
import time
from typing import Sequence

from node.contents.delivery_notes import LEFT_RUNNING, TO_WAIT_FOR_THEM
from node.loop import Loop
from node.running.disks import FRESH_S, DiskWatch, describe
from node.running.execution import Execution
from node.running.interfaces import UNMOUNTED, CollectedRun, FinishedRun
from node.running.slots import QuickEnd
from node.running.storage_guard import RoomLog, StorageGuard
from node.runs.local_runs import LocalRun, RunBatch
from node.software.equipping import has_older_processor
from node.software.old_processor import refusal_in
from records.compat import NamedTuple
from records.ended import DELETED, LEFT_WRITING, OUT_OF_ROOM, Ended, Lack, Void
from records.record import Content, Record
from records.units import format_size
from records.ways import has_run_whole, is_exact

PARENT_LOST = "the parent process of its range has ended"


class EndingRun(NamedTuple):
    """A finished run whose files have not been collected yet."""

    run: LocalRun
    ended: Ended
    files: FinishedRun


class Judge:
    """Turns the finished runs of one node into Ended messages for the leader.

    `killed` has the runs that are requeued instead of failing, and why.
    """

    def __init__(
        self, loop: Loop, killed: dict[str, str], disks: DiskWatch, guard: StorageGuard
    ) -> None:
        self._killed = killed
        self._disks = disks
        self._guard = guard
        self._output_thread = loop.thread()
        # A thread starts at its first use. Later, tasks may use up all processes.
        self._output_thread.do(bool)

    async def conclude(self, batch: RunBatch, last: Execution | None) -> None:
        """Collect a batch's quick runs, and add their ends to its range.

        With `last`, which is the batch's finished execution, do so for its last run
        too.
        """
        quick = batch.quick
        batch.quick = []
        endings = [self._quick_ending(run, end) for run, end in quick]
        if last is not None:
            endings.append(await self._last_ending(batch, last))
        if not endings:
            return
        if is_room_judged(batch):
            is_doubtful = any(ending.files.is_doubtful for ending in endings)
            await self._guard.examine(batch.room, is_doubtful)
            endings = [await self._with_room(batch, ending) for ending in endings]
        ends = []
        for ending, collected in zip(endings, await self._collect(batch, endings)):
            small: dict[str, bytes] = {}
            ended = _with_evidence(ending.ended, collected)
            if ended.void is not None and ended.void.kind is Lack.ROOM:
                ended = ended._replace(void=await self._void_for_room(batch, ending))
            ended = await self._with_outputs(ending.run, ended, collected, small)
            ends.append((ended, small))
        await self._check_disks([ended for ended, _ in ends])
        batch.range.held += ends

    # --- before the files are collected -----------------------------------------------

    def _quick_ending(self, run: LocalRun, end: QuickEnd) -> EndingRun:
        cause = run.capture.errors.last_line() if end.exit else ""
        finished_at = end.at + end.took_s
        ended = Ended(
            run.key,
            end.exit,
            cause,
            end.at,
            finished_at,
            end.took_s,
            cpu=end.cpu_s,
            peak=end.peak_bytes,
            connected=run.has_connected or None,
        )
        ended = ended._replace(void=_refusal_of_processor(run))
        files = self._finished(run, ended)._replace(
            is_last=False, folder=end.folder, writes=run.writes, reads=run.reads
        )
        return EndingRun(run, ended, files)

    async def _last_ending(self, batch: RunBatch, execution: Execution) -> EndingRun:
        run = batch.run
        watch = batch.watch
        capture = batch.run.capture
        code = execution.exit or 0
        cause = execution.cause
        if capture.error is not None:
            code = code or 1
            cause = lost_output(capture.error)
        elif code and not cause:
            cause = capture.errors.last_line()
        elif execution.left_writing and not code:
            code = 1
            name = os.path.basename(execution.left_writing)
            cause = f"{LEFT_WRITING} {name}. {TO_WAIT_FOR_THEM}"
        took_s = round(execution.running_s, 4)
        ended = Ended(run.key, code, cause, execution.at, time.time(), took_s)
        if execution.peak_bytes:  # Otherwise it killed the parent that measures it.
            cpu_s = round(execution.cpu_s, 3)
            ended = ended._replace(cpu=cpu_s, peak=execution.peak_bytes)
        if execution.has_connected:
            ended = ended._replace(connected=True)
        if execution.mount_error:
            watch.note(f"{UNMOUNTED}: {execution.mount_error}", Lack.MOUNT)
        watch.note(execution.breach, Lack.EFFECT)
        if execution.disturbance:
            self._killed.setdefault(run.key, execution.disturbance)
        void = watch.void or _refusal_of_processor(run)
        ended = ended._replace(void=void)
        notes = []
        if _has_cut_work(execution, run.record, code):
            notes.append(LEFT_RUNNING)
            if not run.record.needs.results:  # No delivery will report it.
                await capture.add_error(f"leoronic: {LEFT_RUNNING}\n")
        files = self._finished(run, ended)._replace(
            notes=notes,
            unrenamed=execution.unrenamed,
            unlinked=execution.unlinked,
            writes=execution.writes.get(len(execution.quick_ends), run.writes),
            reads=execution.reads.get(len(execution.quick_ends), {}),
            sign=execution.sign,
            may_lack_a_rename=execution.may_lack_a_rename,
            was_stopped=bool(execution.cause),
        )
        return EndingRun(run, ended, files)

    def _finished(self, run: LocalRun, ended: Ended) -> FinishedRun:
        is_requeued = self._killed.get(run.key, DELETED) != DELETED
        # The executor accepts a success that was quicker than the order to stop.
        is_wanted = ended.void is None and not (is_requeued and ended.exit)
        errors = run.capture.errors.size > 0
        is_whole = has_run_whole(run.record.needs, ended.exit, ended.cause)
        return FinishedRun(
            run.key, run.record, is_whole, errors, ended.at, ended.took, is_wanted
        )

    async def _with_room(self, batch: RunBatch, ending: EndingRun) -> EndingRun:
        """Make a run void if the disk has been full, whatever its exit code."""
        run, ended, files = ending
        if ended.void or (ended.exit and run.key in self._killed):
            return ending
        if batch.room.was_full(files.is_doubtful) or run.capture.out.dropped:
            void = Void(Lack.ROOM, OUT_OF_ROOM)
        elif await self._was_crowded_out(ending, batch.room):
            void = Void(Lack.ROOM, OUT_OF_ROOM, is_crowded=True)
        else:
            files = files._replace(now_free=batch.room.now_free)
            return EndingRun(run, ended, files)
        files = files._replace(is_wanted=False, has_lacked_room=True)
        return EndingRun(run, ended._replace(void=void), files)

    async def _was_crowded_out(self, ending: EndingRun, room: RoomLog) -> bool:
        """Return whether lost output deserves one more run, as the store may be why."""
        record = ending.run.record
        error = ending.run.capture.error
        if error is None or error.errno != errno.ENOSPC or record.shortages():
            return False
        return await self._evict_for(record, room)

    async def _evict_for(self, record: Record, room: RoomLog) -> bool:
        own_bytes = sum(file.size for file in record.needs.files)
        return await self._disks.yield_room(own_bytes, room.removed_before)

    async def _void_for_room(self, batch: RunBatch, ending: EndingRun) -> Void:
        """Say how much room was too little, and whether this node can offer more."""
        record = ending.run.record
        room = batch.room
        known = ending.ended.void
        is_crowded = known is not None and known.is_crowded
        has_evicted = is_crowded or await self._evict_for(record, room)
        return Void(
            Lack.ROOM,
            f"{OUT_OF_ROOM} ({os.strerror(room.refusal or errno.ENOSPC)})",
            room.bytes_too_few(ending.files.is_doubtful),
            (has_evicted or room.is_shared) and not record.needs_whole_disk(),
        )

    # --- with the files ---------------------------------------------------------------

    async def _collect(
        self, batch: RunBatch, endings: Sequence[EndingRun]
    ) -> Sequence[CollectedRun]:
        try:
            return await batch.way.collect([ending.files for ending in endings])
        except Exception as error:  # Whatever it is, the runs must end.
            return [
                CollectedRun(failure=self._not_kept(each.run, error))
                for each in endings
            ]

    def _not_kept(self, run: LocalRun, error: Exception) -> str:
        why = "its results could not be kept: " + describe(error)
        self._killed.setdefault(run.key, why)  # Another node tries it.
        return why

    async def _with_outputs(
        self,
        run: LocalRun,
        ended: Ended,
        collected: CollectedRun,
        small: dict[str, bytes],
    ) -> Ended:
        """Add a run's outputs and results to its end, and its small ones to `small`."""
        if ended.void is not None and ended.void.kind in (Lack.FILE, Lack.INPUT):
            run.capture.out.forget()  # It may have the zeros that stood for those.
        for remark in collected.remarks:
            await run.capture.add_error(f"leoronic: {remark}\n")
        try:
            if run.capture.is_on_disk:
                out, err = await self._output_thread.submit(run.capture.keep, small)
            else:
                out, err = run.capture.keep(small)
        except Exception as error:  # Whatever it is, the run must end.
            why = self._not_kept(run, error)
            return ended._replace(exit=ended.exit or 1, cause=ended.cause or why)
        small.update(collected.small)
        failure = collected.failure or _cut_output(run, ended)
        if failure:
            ended = ended._replace(exit=ended.exit or 1, cause=failure)
        return ended._replace(
            out=Content(*out),
            err=Content(*err),
            left=None if collected.left is None else Content(*collected.left),
            large=list(collected.large) or None,
        )

    async def _check_disks(self, ends: Sequence[Ended]) -> None:
        disks = self._disks
        failed = [each.run for each in ends if each.exit]
        disks.on_printed(sum([each.out.size + each.err.size for each in ends]))
        if failed or ends[-1].took > FRESH_S:
            disks.expire()  # What they used is free again.
        if failed:
            await disks.refresh()
            # A task that fills a disk would fill the next node's too, so it fails.
            if disks.is_broken:
                for run_key in failed:
                    self._killed.setdefault(run_key, disks.trouble)


def _refusal_of_processor(run: LocalRun) -> Void | None:
    is_older = has_older_processor(run.record.needs)
    return refusal_in(run.capture.errors.excerpt()) if is_older else None


def _with_evidence(ended: Ended, collected: CollectedRun) -> Ended:
    """Add what a run lacked, or what its way has seen. A lack is a failure."""
    void = collected.void or ended.void
    if void is not None:
        return ended._replace(exit=1, void=void)
    return ended._replace(
        waited=round(min(max(collected.waited_s, 0.0), ended.took), 2) or None,
        untraced=collected.is_untraced or None,
        covered=collected.is_covered or None,
        whole=collected.whole,
    )


def is_room_judged(batch: RunBatch) -> bool:
    """Return whether a full disk voids a batch's runs. Others cannot be undone."""
    needs = batch.run.record.needs
    if needs.submitter and needs.submitter.is_pool:
        return is_exact(needs) and not (batch.task and batch.task.is_direct)
    return needs.has_workspace


def _has_cut_work(execution: Execution, record: Record, code: int) -> bool:
    """Return whether to tell the user that processes were stopped after bash."""
    if not execution.was_interrupted:
        return False
    return execution.has_cut_consumers or (record.needs.has_workspace and not code)


def _cut_output(run: LocalRun, ended: Ended) -> str:
    """Return why a run that succeeded fails nevertheless, if its stdout has a gap.

    In a workspace, stdout is a result. For a seven-field task it may be a mere log.
    """
    dropped = run.capture.out.dropped
    if not dropped or ended.exit or ended.cause or not run.record.needs.has_workspace:
        return ""
    return f"its output filled the node's disk, so {format_size(dropped)} were dropped"


def lost_output(error: OSError) -> str:
    """Return the cause for a run whose output could not be written."""
    return "its output could not be kept: " + describe(error)
