"""A pool's open calls, and what it has learned about running them.

Any thread may add or withdraw a call. Everything else belongs to the pool's thread.
"""

from __future__ import annotations

import itertools
import math
import threading
import time
from collections import deque
from typing import Callable, Iterable, Sequence

from .. import restore
from ..calls import Future, NoFitNode, TaskDied, explain, show_notes
from ..inputs.call_files import Manners, Workaround
from ..messages import Result
from .forks import Forks
from .progress_bar import ProgressBar

BYTES_PER_S = 100e6  # of a LAN: large results count as long calls
OVERHEAD_S = 20e-6  # of handling one call
SAMPLE_CALLS = 100
LOSSES_MAX = 5  # as for a task: the call may be what brings its nodes down
VOIDS_MAX = 20  # Most rule a node out, but a file may keep changing.


class OpenCalls:
    """Whoever removes a call from `open` decides its outcome."""

    def __init__(self, progress: ProgressBar | None, forks: Forks) -> None:
        self.forks = forks
        self.lock = threading.Lock()  # for `open` and `incoming`
        self.open: dict[str, Future] = {}
        self.incoming: list[Future] = []  # not yet seen by the pool's thread
        self.pending: deque[Future] = deque()  # waiting for a task or a worker
        self.on_withdrawn: Callable[[], None] = lambda: None
        self.broken = ""  # the traceback of a failed initializer
        self.setup_seconds = 0.0  # what a new process needs before its first call
        self.finished_at = 0.0  # when a call last did
        self.prefers_views = False  # even for calls that seem to use no files
        self.unfit: dict[str, dict[str, str]] = {}  # needs -> node -> reason
        self.advice: dict[str, str | OSError] = {}  # by needs, unless it is to install
        self.manners: Manners = frozenset()  # of all calls
        self.with_nodes_programs: set[str] = set()  # the functions that work only so
        self.missed: list[str] = []  # the dummies that workers have opened
        self._told: set[str] = set()  # the subjects of messages
        self._seconds: dict[str, float] = {}  # per call, by function name
        self._progress = progress

    def add(self, calls: list[Future]) -> None:
        """Take new calls. The caller holds the lock."""
        self.open.update((call.id, call) for call in calls)
        self.incoming += calls
        if self._progress is not None:
            self._progress.add(len(calls))

    def admit(self) -> list[Future]:
        """Return the calls that have been added since the last time."""
        with self.lock:
            calls = self.incoming
            self.incoming = []
        return calls

    def open_calls(self) -> list[Future]:
        """Return the calls that have no outcome yet."""
        with self.lock:
            return list(self.open.values())

    def alike(self, calls: Iterable[Future]) -> list[Future]:
        """Return the open calls that the same nodes can run as one of these."""
        needs = {call.needs for call in calls}
        return [call for call in self.open_calls() if call.needs in needs]

    def head(self) -> Future | None:
        """Return the first pending call, dropping those that were cancelled."""
        while self.pending and not self.pending[0].is_open:
            self.pending.popleft()
        return self.pending[0] if self.pending else None

    def requeue(self, calls: Iterable[Future]) -> None:
        """Put calls back at the front."""
        for call in reversed([call for call in calls if call.is_open]):
            call.task = ""
            self.pending.appendleft(call)

    def repeat(self, calls: Sequence[Future]) -> None:
        """Put back calls whose files may have come home, and are to be replaced."""
        now = time.monotonic()
        for call in calls:
            call.files_since = now
        self.requeue(calls)

    def requeue_lost(self, calls: Sequence[Future], why: str = "") -> None:
        """Put back calls whose node or connection was lost, or whose run was void."""
        for call in calls:
            call.losses += 1
            if call.losses >= (VOIDS_MAX if why else LOSSES_MAX):
                lost = f"the call lost its node {LOSSES_MAX} times"
                void = f"{call.name} was started {VOIDS_MAX} times in vain: {why}"
                self.fail([call], TaskDied(void if why else lost))
        self.repeat(calls)

    def manners_of(self, call: Future) -> Manners:
        """Return how a new process for a call is to run."""
        manners = self.manners
        if call.uses_nodes_programs or call.name in self.with_nodes_programs:
            manners |= {Workaround.NODES_PROGRAMS}
        wants_view = call.files.uses_files or self.prefers_views
        return manners if wants_view else manners | {Workaround.QUICK}

    def fits(self, call: Future, manners: Manners) -> bool:
        """Return whether a call may run in a process that has these manners."""
        needed = self.manners_of(call)
        surplus = manners - needed
        if Workaround.QUICK in surplus and Workaround.WITHOUT_VIEW not in needed:
            return False  # The call would not get the files as they were at its submit.
        has_all = needed - manners <= {Workaround.QUICK}
        return has_all and Workaround.NODES_PROGRAMS not in surplus

    # --- outcomes ---------------------------------------------------------------------

    def _close(self, call: Future, has_failed: bool) -> bool:
        with self.lock:
            if self.open.pop(call.id, None) is None:
                return False
            call.is_open, self.finished_at = False, time.monotonic()
            if self._progress is not None:
                self._progress.advance(has_failed)
        return True

    def withdraw(self, call: Future) -> bool:
        """Give up a call that is being cancelled. Return False if it has finished."""
        is_withdrawn = self._close(call, has_failed=False)
        if is_withdrawn:
            self.on_withdrawn()
        return is_withdrawn

    def finish(self, call: Future, result: Result, is_stored: bool = False) -> bool:
        """Give a call its result. A stored one that no longer loads is refused."""
        if not call.is_open:
            return True
        error: BaseException | None = None
        try:
            value = restore.loads(result.data)
        except BaseException as problem:  # Loading runs code, which may even exit.
            cause = f"{type(problem).__name__}: {problem}"
            if is_stored:
                self.tell_of_recomputing(f"they no longer load ({cause})")
                return False
            text = f"{call.name} has run, but its result can't be unpickled: {cause}"
            value, error = None, TaskDied(text)
            error.__cause__ = problem
        if result.traceback and isinstance(value, BaseException):
            error = explain(value, result.traceback)
        if self._close(call, error is not None):
            call.request = call.request._replace(data=b"")
            call.blobs, call.template = {}, None
            if error is None:
                call.set_result(value)
            else:
                call.set_exception(error)
        return True

    def fail(self, calls: Iterable[Future], error: BaseException) -> None:
        """Give calls an error in place of a result."""
        for call in calls:
            if self._close(call, has_failed=True):
                call.set_exception(error)

    def break_down(self, traceback: str) -> None:
        """Fail all calls, now and in future, because the initializer has failed."""
        self.broken = traceback
        self.fail(self.open_calls(), self.broken_error())

    def broken_error(self) -> BaseException:
        """Return the error of a pool whose initializer has failed."""
        last_line = self.broken.strip().rpartition("\n")[2]
        return explain(TaskDied(f"the initializer failed: {last_line}"), self.broken)

    def give_up_on(self, needs: str) -> None:
        """Fail the calls that no node can run. Later ones try all nodes again."""
        nodes_by_reason: dict[str, list[str]] = {}
        for node, reason in sorted(self.unfit.pop(needs, {}).items()):
            nodes_by_reason.setdefault(reason, []).append(node)
        calls = [call for call in self.open_calls() if call.needs == needs]
        for call in calls:
            if call.first_failure is not None:
                self.finish(call, call.first_failure)
        if calls:
            why = "; ".join(f"{', '.join(n)}: {r}" for r, n in nodes_by_reason.items())
            remedy = "Install what is missing there, or use Cluster(requirements=[...])"
            text = f"no node can run {calls[0].name} ({why})"
            advice = self.advice.pop(needs, remedy)
            error = (
                NoFitNode(f"{text}. {advice}") if isinstance(advice, str) else advice
            )
            self.fail(calls, error)

    # --- messages ---------------------------------------------------------------------

    def tell(self, text: str, about: str = "") -> None:
        """Print a message, unless the pool has printed it, or one about the same."""
        if (about or text) not in self._told:
            self._told.add(about or text)
            show_notes([text])

    def warn_stuck(self, obstacle: str) -> None:
        """Say that calls are waiting for something that is missing."""
        self.tell(f"calls can't start as things are: {obstacle}", "stuck")

    def tell_of_recomputing(self, reason: str) -> None:
        """Say that results which the pool has stored are of no use."""
        self.tell(f"stored results are computed again: {reason}", "stored")

    # --- estimates --------------------------------------------------------------------

    def learn(self, name: str, results: Sequence[Result], pace: float) -> None:
        """Note how long some calls of a function took on a node with this pace."""
        size = sum(len(result.data) for result in results)
        total = sum(result.seconds for result in results) / pace + size / BYTES_PER_S
        seconds = total / len(results) + OVERHEAD_S
        # Overrating a call costs less than underrating it.
        self._seconds[name] = max(seconds, (seconds + self._seconds.get(name, 0)) / 2)

    def learn_setup(self, seconds: float) -> None:
        """Note a process's setup time. It is too low while imports are under way."""
        self.setup_seconds = max(self.setup_seconds, seconds)

    def learn_at_least(self, name: str, seconds: float) -> None:
        """Note that a call of a function has already been running for this long."""
        self._seconds[name] = max(seconds, self._seconds.get(name, 0))

    def estimate(self, call: Future) -> float | None:
        """Return how many seconds a call is likely to take, if that is known."""
        return self._seconds.get(call.name)

    def pending_seconds(self) -> float:
        """Estimate the pending work from its first calls; infinite if it is unknown."""
        first = list(itertools.islice(self.pending, SAMPLE_CALLS))
        seconds = sum(self.estimate(call) or math.inf for call in first)
        return seconds * len(self.pending) / len(first) if first else 0.0
