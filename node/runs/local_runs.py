"""The state of this node's runs, from their grants to their ends.

A range is the runs that were granted together and take turns on the same cores; see
cluster/scheduling/timing/ranges.py. Most ranges have one run. A *batch* is as many runs
of a range as their way can prepare at once. A slot starts them one after the other,
without asking the node. Only the last of them is watched, paused or stopped: whatever
concerns one that is in progress first makes it the last (node/kernel/parent.py).
"""

from __future__ import annotations

from typing import Callable, Mapping, Sequence

from node.futures import Activity, Event
from node.loop import Loop, clock
from node.running.execution import Execution
from node.running.interfaces import GrantedRun, PreparedRun, Workspaces, WriteReport
from node.running.output_capture import OutputCapture
from node.running.slots import QuickEnd
from node.running.storage_guard import RoomLog
from records.ended import Ended, Lack, Void
from records.record import Record

VOID_GRACE_S = 0.2  # for a trap to clean up


class LackWatch:
    """A LackRecorder that calls `on_lack` at the first lack."""

    def __init__(
        self, on_lack: Callable[[], None], must_wait: Callable[[], bool]
    ) -> None:
        self.must_wait = must_wait
        self.void: Void | None = None
        self.parent_pid: int | None = None
        self._on_lack = on_lack

    def note(self, what: str, kind: Lack) -> None:
        """Record the first lack of the run. An empty `what` is ignored."""
        if what and self.void is None:
            self.void = Void(kind, what)
            self._on_lack()


class LocalRun:
    """A run that this node has been granted, and the capture of its output."""

    def __init__(self, key: str, record: Record, capture: OutputCapture) -> None:
        self.key = key
        self.record = record
        self.capture = capture
        self.attempt = 1
        self.units: Mapping[str, Sequence[int]] = {}  # its counted resources
        self.has_connected = False  # known once it has ended
        self.writes: WriteReport | None = None  # likewise
        self.reads: Mapping[str, bool] = {}  # likewise
        self.stop: tuple[str, float] | None = None  # an order to stop: why, and grace


class LocalRange:
    """A range of runs that this node executes one after another.

    Once it is closed, no further one starts.
    """

    def __init__(self, key: str, is_open: bool) -> None:
        self.key = key
        self.is_open = is_open
        self.waiting: list[LocalRun] = []  # neither the batch's current run, nor over
        self.held: list[tuple[Ended, dict[str, bytes]]] = []  # with small contents
        self.batch: RunBatch | None = None
        self.activity: Activity | None = None


class RunBatch:
    """The first of a range's waiting runs, and those that can follow it."""

    def __init__(self, of: LocalRange, workspaces: Workspaces, loop: Loop) -> None:
        self.range = of
        self.changed = Event(loop.timers)  # it has printed, or is gone, or was closed
        self.watch = LackWatch(self._on_lack, self._must_wait)
        self.way = workspaces.open(
            [GrantedRun(r.key, r.record) for r in of.waiting], self.watch
        )
        self.run = of.waiting.pop(0)  # the first; later, the last
        self.followers: list[LocalRun] = []  # launched, until the last run is known
        self.quick: list[tuple[LocalRun, QuickEnd]] = []  # yet to be collected
        self.execution: Execution | None = None  # once it has been launched
        self.task: PreparedRun | None = None  # likewise
        self.room = RoomLog()
        self._began_at = clock()

    @property
    def may_have_effects(self) -> bool:
        """Whether the user could tell that it has run, if it were repeated."""
        is_direct = self.task is not None and self.task.is_direct
        return is_direct or self.run.capture.out.size > 0 or self._must_wait()

    def _must_wait(self) -> bool:
        is_wanted = self.watch.void is None and self.run.stop is None
        return is_wanted and self.execution is not None and self.execution.has_connected

    @property
    def age_s(self) -> float:
        """The time since its preparation began."""
        return clock() - self._began_at

    def _on_lack(self) -> None:
        execution = self.execution
        void = self.watch.void
        if execution is not None and void is not None and not execution.is_gone:
            execution.stop("it lacks " + void.what, VOID_GRACE_S)

    def refuse(self, why: str) -> None:
        """Interrupt its preparation, unless it has been launched."""
        if self.execution is None and self.range.activity is not None:
            self.range.activity.cancel(ValueError(why))

    def release(self) -> None:
        """Let go of the job's large index. A batch itself is freed only as a cycle."""
        del self.way
        self.task = self.execution = None

    def take_last(self, execution: Execution) -> None:
        """Learn which run is the last. Those after it wait again."""
        runs = [self.run, *self.followers]
        count = len(execution.quick_ends)
        self.quick = list(zip(runs, execution.quick_ends))
        self.run = runs[count]
        for number in execution.connected:
            runs[number].has_connected = True
        for number, run in enumerate(runs[:count]):
            run.writes = execution.writes.get(number)
            run.reads = execution.reads.get(number, {})
        self.room.is_shared |= any(end.folder for end in execution.quick_ends)
        self.range.waiting[:0] = runs[count + 1 :]
        self.followers = []
        for run, end in self.quick:
            run.capture.out.write(end.out)
            run.capture.errors.write(end.err)
        if execution.pipes is not None:
            self.run.capture.adopt(execution.pipes)
