"""Printing what tasks print, from whichever node has it.

While a run is in progress its output is read from its worker. After the run has ended,
the output is a content that any holder can supply. One offset covers both.

A run may be replaced after a part of its output was printed: its node is lost, or it is
void. The next run usually begins with the same bytes, and those are not printed again.
If it does not, what was printed cannot be taken back, and the caller must be told.

As in a local loop that retries, each failed attempt is printed too, once and in order.

An output that no node supplies is made again (lost_outputs.py), or else it is skipped,
and noted for gaps.py to report.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Sequence, Tuple

from cluster.working.rival_runs import unwanted
from commands.following import gaps, lost_outputs, tagging
from commands.following.gaps import OutputUnavailable
from commands.following.lookup import title
from commands.following.lost_outputs import ANSWER_S, current_writer
from commands.following.task_list import TaskList
from commands.port.bookmark import WaitPosition
from commands.port.call import Call
from commands.port.errors import Refused
from node.contents.eviction import FREE_BYTES
from node.disk import free_bytes
from node.links.services import Service
from node.running.output_capture import CUT_MARK, KEPT_BYTES
from node.transfer.serving import piece_of
from records.ended import OUTRUN
from records.keys import RUN_KEY, run_order
from records.record import (
    LIVING,
    SMALL_BYTES,
    UNFINISHED,
    Content,
    Phase,
    Record,
    Run,
    State,
)
from records.ways import way_of

if TYPE_CHECKING:
    from cluster.core import Core

# Which of a task's streams to print, each with the kind of answer line that carries it.
Streams = Sequence[Tuple[str, str]]
STDOUT: Streams = (("out", "O"),)
STDERR_AS_DATA: Streams = (("err", "O"),)
BOTH: Streams = (("out", "O"), ("err", "R"))
QUICK_S = 10.0  # a program that does not suit a machine fails sooner than this
SHORT_S = 1.0  # a program gets the output of a shorter run only once that run counts

# A running task is asked for new output at intervals that double between these two.
POLL_FIRST_S = 0.1
POLL_MAX_S = 0.5
POLL_SILENT_S = 5.0
# The pause after an answer is this many times as long as the answer took, so that a
# slow machine does not spend all its time on answering.
PAUSE_PER_ANSWER = 5
# After a failed task, the next one's output is held back for this long. If it ends
# meanwhile with the same errors, they are not printed again.
SAME_ERRORS_S = 3.0
COMPILING_S = 20.0  # how long a compiler's output is held back, unless it ends
UNKNOWN_SIZE = -1
REMAKES_MAX = 3  # of an output that a full disk drops each time
SILENT_S = 20.0  # a node that has fallen silent is known to have left by then (D12)
RETURN_S = 10.0  # a node that has restarted or lost its link is back within this time


class _StreamPosition:
    """How far one stream has been read and printed."""

    def __init__(self, printed: int = 0, digest: str = "") -> None:
        self.offset = 0  # in the current run's output
        self.is_mid_line = False  # before the bytes that `take` has last returned
        self._last_byte = b"\n"  # of those before `offset`
        self._printed = printed  # bytes, by all runs
        self._printed_hash = sha256()  # of those bytes
        self._digest = digest  # an earlier call's `mark`; replaces that hash at first
        self._repeated_hash = sha256()  # of the current run's output up to `_printed`

    @property
    def is_behind(self) -> bool:
        """Whether earlier runs have printed more than was read of the current one."""
        return self.offset < self._printed

    def mark(self) -> tuple[int, str]:
        """Return how many bytes were printed and their digest, for a later call."""
        return self._printed, self._digest or self._printed_hash.hexdigest()

    def restart(self) -> None:
        """Continue with another run of the task."""
        self.offset = 0
        self._last_byte = b"\n"
        self._repeated_hash = sha256()

    def take(self, data: bytes) -> bytes | None:
        """Return the part of a piece that has not been printed yet.

        Return None if this run's output differs from what earlier runs have printed.
        """
        repeated = data[: max(self._printed - self.offset, 0)]
        self._repeated_hash.update(repeated)
        self.offset += len(repeated)
        if repeated and not self.is_behind:
            if self._repeated_hash.hexdigest() != self.mark()[1]:
                return None
            self._digest = ""
            self._printed_hash = self._repeated_hash.copy()
        new = data[len(repeated) :]
        self.is_mid_line = (repeated[-1:] or self._last_byte) != b"\n"
        self._last_byte = data[-1:] or self._last_byte
        self._printed_hash.update(new)
        self._printed += len(new)
        self.offset += len(new)
        return new


class OutputPrinter:
    """Prints one task's output piece by piece, and continues with its next run."""

    def __init__(
        self,
        call: Call,
        record: Record,
        streams: Streams,
        from_first_attempt: bool = False,
    ) -> None:
        self.is_caught_up = False  # everything printed so far has been passed on
        self.is_complete = False  # and the run that counts has ended
        self.follows_failure = False  # An earlier task of this wait has failed.
        self.may_hold_back = not call.caller.is_terminal(1)  # see `_hold_back`
        self.is_spoiled = False  # stdout has a replaced run's differing output
        self.missing: list[OutputUnavailable] = []  # the streams that were skipped
        self.is_patient = True  # whether to wait for a node that has just left
        self.lost_with = ""  # the worker of a run that was undone while it was read
        self._remakes = 0
        self._call = call
        self._streams = streams
        self.may_remake = streams == BOTH  # Only `run` and `map` print both.
        self._tag = tagging.tag_of(record) if call.tags_lines else b""
        # The first attempt whose output is still to be printed.
        self._attempt = 1 if from_first_attempt else _attempt_of(record.telling_run())
        # Between two runs, `_run_key` is '' and `_latest_key` keeps the earlier one.
        self._run_key = self._latest_key = _due_run(record, self._attempt)
        self._progress = {which: _StreamPosition() for which, _ in streams}
        # That run's phase, and since when it has been followed in it.
        self._phase, self._followed_at = Phase.GRANTED, call.core.now
        self.is_likely_silent = self.has_printed = False
        # Most tasks of a map end before the first poll, which spares their workers.
        self._poll_s = POLL_FIRST_S
        self.poll_at = call.core.now + POLL_FIRST_S

    def place(self) -> WaitPosition:
        """Return how much of this task has been printed, for `continue_from`."""
        marks = {}
        for which, progress in self._progress.items():
            printed, digest = progress.mark()
            if printed:
                marks[which] = printed, digest
        return WaitPosition(
            run=self._latest_key, marks=marks, is_spoiled=self.is_spoiled
        )

    def continue_from(self, place: WaitPosition) -> None:
        """Skip what an earlier call has printed of this task."""
        self._run_key = self._latest_key = place.run
        self._attempt = _attempt_of(place.run)
        self.is_spoiled = place.is_spoiled
        for which, (printed, digest) in place.marks.items():
            self._progress[which] = _StreamPosition(printed, digest)

    async def print_more(self, record: Record) -> bool:
        """Print the next piece of each stream. Say whether to call again at once."""
        now = self._call.core.now
        run = record.runs.get(self._run_key)
        next_key, is_retry = self._next_run(record)
        if self._is_forgotten(record):
            return False
        is_replaced = next_key != self._run_key and not is_retry
        if run is not None and self._is_discounted(record, run, is_replaced):
            self._move_on(next_key, is_retry, record)
            return True
        if run is not None and run.phase in LIVING:
            self._hold_back(record, run)
            if now < self.poll_at:
                return False
        if self._may_turn_void(record):
            self.is_caught_up = self.is_complete = False
            return False
        has_ended = run is None or run.phase not in LIVING
        # Between two runs there is no output, which is not the same as an empty one.
        is_whole = has_ended and run is not None
        has_printed = await self._print_pieces(record, is_whole)
        if has_printed:
            self.has_printed = True
            self._poll_s = POLL_FIRST_S
            self.poll_at = now
        elif now >= self.poll_at:
            is_silent = self.is_likely_silent and not self.has_printed
            self._poll_s = (
                POLL_SILENT_S if is_silent else min(2 * self._poll_s, POLL_MAX_S)
            )
            rest_s = min(PAUSE_PER_ANSWER * (self._call.core.now - now), 2 * ANSWER_S)
            self.poll_at = now + max(self._poll_s, rest_s)
        is_superseded = has_ended and self._run_key != next_key
        if is_superseded and not has_printed:
            self._move_on(next_key, is_retry, record)
            return True
        if is_superseded:
            self.is_caught_up = False
        self.is_complete = has_ended and self.is_caught_up
        return has_printed

    def _is_forgotten(self, record: Record) -> bool:
        """Give up if the task was removed before its end was known here."""
        if (
            record.state in UNFINISHED
            and record.key not in self._call.core.queue.records
        ):
            streams = (which for which, _ in self._streams)
            self.missing = [
                OutputUnavailable(record, each, gaps.REMOVED) for each in streams
            ]
            self.is_caught_up = self.is_complete = True
            return True
        return False

    def _is_discounted(self, record: Record, run: Run, is_replaced: bool) -> bool:
        """Return whether another run's output is wanted instead of this one's."""
        if _has_failed(record, self._run_key):
            return is_replaced
        is_outrun = record.state is State.DONE and (
            run.phase in LIVING
            or (run.is_good and run is not record.runs[record.telling_run() or ""])
        )
        return is_outrun or record.is_excused(run)

    def _may_turn_void(self, record: Record) -> bool:
        """Return whether output for a program waits for a delivery that may void it."""
        is_due = record.is_away and not record.undelivered
        is_held = is_due and self.may_hold_back and self.may_remake
        return is_held and self._call.core.is_coming(record)

    def _hold_back(self, record: Record, run: Run) -> None:
        """Postpone reading a live run that is likely to be replaced, or to fail."""
        submitter = record.needs.submitter
        if run.phase is not self._phase:
            self._phase, self._followed_at = run.phase, self._call.core.now
        if record.needs.race and self.may_hold_back:
            self.poll_at = self._call.core.now + QUICK_S
        elif submitter and submitter.lacks_neighbours:  # A build has many such calls.
            self.poll_at = max(self.poll_at, self._followed_at + COMPILING_S)
        elif self._may_fail_without_counting(record, run):
            self.poll_at = max(self.poll_at, self._followed_at + QUICK_S)
        elif self.follows_failure:
            self.poll_at = max(self.poll_at, self._followed_at + SAME_ERRORS_S)
        elif self.is_likely_silent:
            self.poll_at = max(self.poll_at, self._followed_at + POLL_SILENT_S)
        elif self.may_hold_back and self.may_remake:
            self.poll_at = max(self.poll_at, self._followed_at + SHORT_S)

    def _may_fail_without_counting(self, record: Record, run: Run) -> bool:
        """Return whether a quick failure of this run might be repeated elsewhere.

        That is so if it uses the programs of another system. Its output is then held
        back from a program, which unlike a person cannot tell the output of two runs
        apart.
        """
        submitter = record.needs.submitter
        worker = self._call.core.scheduler.workers.get(run.worker)
        if submitter is None or worker is None or not self.may_hold_back:
            return False
        may_be_checked = submitter.may_repeat and not submitter.is_for_one_machine
        has_own_programs = not way_of(run.detail).has_callers_programs
        return may_be_checked and has_own_programs and worker.system != submitter.system

    def has_shown_errors(self, record: Record) -> bool:
        """Return whether the task's stderr has been passed on to the caller's."""
        which = "out" if record.needs.merges_output else "err"
        return self._streams == BOTH and self._progress[which].offset > 0

    def skip_errors(self) -> None:
        """Print nothing on stderr, unless that has begun."""
        if not ("err" in self._progress and self._progress["err"].offset):
            self._streams = [stream for stream in self._streams if stream[1] != "R"]

    async def _print_pieces(self, record: Record, is_whole: bool) -> bool:
        has_printed = False
        self.is_caught_up = True
        for which, kind in self._streams:
            progress = self._progress[which]
            piece = await self._read(record, which, progress.offset)
            if self.lost_with:
                self.is_caught_up = False
                return True
            if piece is None:
                continue
            data, size = piece
            new = progress.take(tagging.portion(data, self._tag))
            is_all_read = progress.offset == size
            if new is None or (is_whole and is_all_read and progress.is_behind):
                self._begin_again(record, which, kind)
                has_printed = True
                self.is_caught_up = False
                continue
            self._call.raw(tagging.tagged(new, self._tag, progress.is_mid_line), kind)
            has_printed |= bool(data)
            self.is_caught_up &= is_all_read
        return has_printed

    async def _read(
        self, record: Record, which: str, offset: int
    ) -> tuple[bytes, int] | None:
        """Like `read_piece`, but note an output that is missing, and return None."""
        call = self._call
        is_final = (which, "O") in self._streams and not call.caller.is_terminal(1)
        if self.is_patient and self._is_undone(record):
            return b"", UNKNOWN_SIZE
        deadline = call.core.now + SILENT_S
        while not any(each.which == which for each in self.missing):
            try:
                return await read_piece(
                    call, record, self._run_key, which, offset, is_final
                )
            except OutputUnavailable as problem:
                run = record.runs[self._run_key]
                if problem.cause.can_return and self._awaits(run.worker, deadline):
                    await call.sleep(POLL_MAX_S)
                elif self.is_patient and await self._runs_again(record, run, problem):
                    self.lost_with = run.worker
                    self._remakes += 1
                    break
                else:
                    self.missing.append(problem)
        return None

    def _awaits(self, worker: str, deadline: float) -> bool:
        """Return whether a silent node may soon be back, or be known to have left."""
        core = self._call.core
        if worker in core.members.missed:
            return self.is_patient and core.now < core.members.missed[worker] + RETURN_S
        is_present = worker in core.members.present
        return self.may_remake and is_present and core.now < deadline

    def _is_undone(self, record: Record) -> bool:
        run = record.runs.get(self._run_key)
        return run is not None and run.phase is Phase.UNDONE

    async def _runs_again(
        self, record: Record, run: Run, problem: OutputUnavailable
    ) -> bool:
        """Have a lost output made again; return whether that is under way."""
        core = self._call.core
        latest = core.queue.records.get(record.key)
        if latest is None or self._is_undone(latest):
            return latest is not None
        is_dropped = problem.cause is gaps.DROPPED and self._remakes < REMAKES_MAX
        is_lost = is_dropped or run.worker not in core.members.present
        is_wanted = self.may_remake and run.is_good and is_lost
        return is_wanted and await lost_outputs.undo(self._call, latest)

    def _begin_again(self, record: Record, which: str, kind: str) -> None:
        """Print a stream from its start, since it differs from what was printed."""
        self._progress[which] = _StreamPosition()
        if kind == "O" and self._remakes:  # No part of it may appear twice.
            self._streams = [each for each in self._streams if each[0] != which]
            self.is_spoiled = True
        elif kind == "O":
            what = "runs again; its new output follows"
            if record.runs[self._run_key].is_sealed:
                what = "was finished by a second copy, whose output follows"
            self._call.err(f"{title(record)} {what}")
            # After 2>&1, as on a terminal, that message separates the two outputs.
            caller = self._call.caller
            self.is_spoiled = not (caller.is_terminal(1) or record.needs.merges_output)

    def _next_run(self, record: Record) -> tuple[str, bool]:
        """Return the run to print after this one, and whether it is a new attempt."""
        if self._run_key == record.telling_run():
            return self._run_key, False
        due = _due_run(record, self._attempt)
        if due == self._run_key and _has_failed(record, due):
            retry = _due_run(record, _attempt_of(due) + 1)
            return retry or due, bool(retry)
        return due, False

    def _move_on(self, run_key: str, is_retry: bool, record: Record) -> None:
        if is_retry:
            self._attempt = _attempt_of(self._run_key) + 1
            if any(progress.offset for progress in self._progress.values()):
                self._call.err(f"{title(record)} runs again; its new output follows")
            self._progress = {which: _StreamPosition() for which in self._progress}
        for progress in self._progress.values():
            progress.restart()
        self._run_key = run_key
        self._followed_at = self._call.core.now
        self._latest_key = run_key or self._latest_key
        self.poll_at = min(self.poll_at, self._followed_at + POLL_FIRST_S)
        self.is_caught_up = self.is_complete = False
        self.missing = []


def _due_run(record: Record, attempt: int) -> str:
    """Return the first run to print from an attempt on, or '' if there is none yet."""
    current = record.telling_run() or ""
    earlier = range(attempt, _attempt_of(current))
    failed = [key for key in record.runs if _has_failed(record, key)]
    # If an attempt has several failed runs, the last one counts: it was run to find
    # out whether the machines of the others were at fault.
    last = {_attempt_of(key): key for key in sorted(failed, key=run_order)}
    is_printed = current in failed and _attempt_of(current) < attempt
    due = (key for number, key in last.items() if number in earlier)
    return next(due, "" if is_printed else current)


def _attempt_of(run_key: str | None) -> int:
    return run_order(run_key)[0] if run_key and RUN_KEY.fullmatch(run_key) else 1


def _has_failed(record: Record, run_key: str) -> bool:
    run = record.runs.get(run_key)
    if run is None or run.phase is not Phase.ENDED:
        return False
    return not (run.is_good or record.is_excused(run) or record.is_reserve(run))


def newest(core: Core, record: Record) -> Record:
    """Return what the queue knows of a task now, unless nothing more can be known."""
    if record.state is State.DONE and not record.is_away:
        return record
    return core.queue.records.get(record.key, record)


def continued(
    call: Call, remaining: TaskList, streams: Streams, place: WaitPosition
) -> OutputPrinter | None:
    """Return a printer for the last of these tasks, if an earlier call has begun it."""
    if not (place.run or place.marks or place.is_spoiled):
        return None
    printer = OutputPrinter(call, remaining[-1], streams)
    printer.continue_from(place)
    return printer


async def read_piece(
    call: Call,
    record: Record,
    run_key: str,
    which: str,
    offset: int,
    is_final: bool = False,
) -> tuple[bytes, int]:
    """Return a piece of a run's output from an offset, and the whole output's size.

    With `is_final` the piece cannot be taken back, so no sealed copy may win after it.
    """
    role = call.role
    run = record.runs.get(run_key)
    if run is None:
        return b"", 0
    if run.phase is Phase.STARTED and record.gives_way(run):
        return b"", 0
    if run.phase is Phase.STARTED and unwanted(record, run_key) == OUTRUN:
        return b"", UNKNOWN_SIZE  # Its machine may be slow to say so.
    if run.phase is Phase.STARTED:
        answer = await role.streams.ask(
            run.worker,
            Service.LIVE,
            ANSWER_S,
            run=run_key,
            which=which,
            offset=offset,
            is_final=is_final,
        )
        return answer.get("body", b""), answer.get("size", UNKNOWN_SIZE)
    content = run.detail.get("err") if which == "err" else run.detail.get("out")
    if content is None:
        return b"", 0 if run.phase in (Phase.GRANTED, Phase.ENDED) else UNKNOWN_SIZE
    if offset >= content.size:
        return b"", content.size
    return await _read_ended(call, record, run, which, content, offset), content.size


async def _read_ended(
    call: Call, record: Record, run: Run, which: str, content: Content, offset: int
) -> bytes:
    """Return a piece of a finished run's output. Raises OutputUnavailable."""
    role = call.role
    size, digest = content
    is_passing = call.is_passed_through(record, run)
    worker = call.ghost if is_passing else current_writer(call.core, run)
    if size <= SMALL_BYTES or not is_passing:
        piece = await _read_stored(call, content, worker or run.worker, offset)
        if piece is not None:
            return piece
    if record.key not in call.core.queue.records:
        raise OutputUnavailable(record, which, gaps.REMOVED)
    ask = {"digest": digest, "offset": offset}
    answer = (
        await role.streams.ask(worker, Service.PIECE, ANSWER_S, **ask) if worker else {}
    )
    if "body" in answer:
        return bytes(answer["body"])
    away = gaps.out_of_reach(run.detail.get("node", "its node"))
    raise OutputUnavailable(record, which, gaps.DROPPED if answer else away)


async def _read_stored(
    call: Call, content: Content, worker: str, offset: int
) -> bytes | None:
    """Return a piece of a finished output. It is copied here first, if it fits."""
    role = call.role
    size, digest = content
    if digest in call.outputs_at_hand:
        return call.outputs_at_hand[digest][offset:]
    contents = role.store.contents
    disk = role.store.disk
    if size > SMALL_BYTES and digest not in contents.held:
        if await disk.submit(free_bytes, contents.folder) < size + FREE_BYTES:
            for node in [worker, *call.core.holders(digest)]:
                answer = await role.streams.ask(
                    node, Service.PIECE, ANSWER_S, digest=digest, offset=offset
                )
                if "body" in answer:
                    return bytes(answer["body"])
    found = await role.files.find(digest, size, worker)
    if found is None:
        return None
    try:
        return bytes((await piece_of(found, offset, disk))["body"])
    except FileNotFoundError:  # It has just been evicted.
        return None


async def dropped_bytes(call: Call, record: Record, which: str) -> int:
    """Return how much a finished run's output lacks because it filled the disk."""
    run_key = record.telling_run() or ""
    if run_key not in record.runs or record.runs[run_key].phase in LIVING:
        return 0
    try:
        piece, _ = await read_piece(call, record, run_key, which, KEPT_BYTES)
    except OutputUnavailable:
        return 0
    mark = CUT_MARK.match(piece)
    return int(mark[1]) if mark else 0


async def print_so_far(
    call: Call, record: Record, streams: Streams
) -> list[OutputUnavailable]:
    """Print what a task has printed until now; return what no node has supplied."""
    core = call.core
    if not record.telling_run():
        advice = f"See: leoronic_why {record.shown}"
        raise Refused(f"{title(record)} has not started yet. {advice}")
    printer = OutputPrinter(call, record, streams)
    printer.may_hold_back = printer.is_patient = False
    deadline = core.now + ANSWER_S
    while True:
        printer.poll_at = core.now
        has_printed = await printer.print_more(record)
        if printer.is_caught_up:
            return printer.missing
        if has_printed:
            deadline = core.now + ANSWER_S
            await call.wait_for_room()
        elif core.now >= deadline:
            what = f"no node has the current output of {title(record)}"
            raise Refused(f"{what}. Try again later")
        else:
            await call.wait_for_change(min(deadline, core.now + POLL_MAX_S))
        record = core.queue.records.get(record.key, record)
