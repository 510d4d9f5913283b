"""The processes of one run, from the start of its bash until the last one is gone.

Invariants
1. D13: `is_gone` is set only when everything that the task started has ended, except
   for processes of another user (sudo), which cannot be signalled.
2. A run that was told to stop never reports exit code 0.

When bash ends by itself, what it has left running gets TERM after `linger_s`, and KILL
after GRACE_S more. Consumers (consumers.py) are spared until they have finished.
"""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from functools import partial
from typing import Callable, Sequence

from leoronic.shared.file_status import TICK_S
from node.futures import NEVER
from node.kernel import resources
from node.kernel.processes import Process, send_signal, signal_name, written_files
from node.loop import clock
from node.running.consumers import Consumers
from node.running.interfaces import CallQuestion, RunObserver, WriteReport
from node.running.slots import Slot
from records.ended import OUT_OF_MEMORY, TIMED_OUT

# Waiting for the caller's files extends a timeout by at most this, or its own length.
FETCHING_S = 300.0
GRACE_S = 5.0  # between TERM and KILL
LINGER_S = 2.0  # for what outlives its bash by a moment, such as `cp a b &`
SETTLE_S = 0.1  # for a process that bash has just forked to connect its standard input
STUCK_S = 2.0  # after KILL; a parent process that still reports nothing is killed too
SIGNALLED = 128  # plus the signal's number: a shell's exit code for a killed command


def _write_report(words: Sequence[str]) -> WriteReport:
    """Parse the reply `wrote`; see node/kernel/write_log.py."""
    appended: dict[str, tuple[int, int] | None] = {}
    updated = set()
    for name, _, look in (word.partition(":") for word in words):
        path = os.fsdecode(bytes.fromhex(name))
        size, has_time, time_ns = look.partition(",")
        if look:
            appended[path] = (int(size), int(time_ns)) if has_time else None
        else:
            updated.add(path)
    return WriteReport(appended, updated)


def _read_report(words: Sequence[str]) -> dict[str, bool]:
    """Parse the reply `read`; see node/kernel/inotify.py."""
    pairs = (word.split(":") for word in words)
    return {os.fsdecode(bytes.fromhex(name)): flag == "1" for name, flag in pairs}


class Execution:
    """A task's processes in a slot.

    `on_news` is called when no process is left, and when a batch reaches its last task.
    `on_stopping` asks the supervisor to call `press` until no process is left.

    In a batch, the attributes describe the last task. Stopping or pausing an earlier
    task makes that one the last.
    """

    def __init__(
        self, slot: Slot, on_news: Callable[[], None], on_stopping: Callable[[], None]
    ) -> None:
        self.slot = slot
        self.quick_ends = slot.quick_ends  # of the tasks before it
        self.at = time.time()  # its start
        self.pipes: list[int] | None = None  # of its output, if a batch has made them
        self.oom_kills = 0  # the kernel's count of OOM kills before this run
        self.may_swap = True  # False if it should move to another node instead
        # With at least this peak, any OOM kill during the run is taken to have hit it.
        self.large_bytes = NEVER
        self.refusal = ""  # why bash could not be started
        self.mount_error = ""  # why its view could not be entered
        self.unrenamed = ""  # a path that its view has refused to rename
        self.unlinked = ""  # a path at which it has refused a hard link
        self.writes: dict[int, WriteReport] = {}  # by the task's place in its batch
        self.reads: dict[int, dict[str, bool]] = {}  # likewise; see FinishedRun
        self.left_writing = ""  # a file that was being written when it had to be killed
        self.is_result: Callable[[str], bool] = lambda path: False  # for a file's path
        self.sign = ""  # another limit of its view, which would explain a failure
        self.may_lack_a_rename = False  # because a signal has interrupted one
        self.breach = ""  # the outside effect that a sealed copy was about to have
        self.disturbance = ""  # any other reason why the seal has stopped it
        self.observer: RunObserver | None = None
        self.connected: set[int] = set()  # the batch's tasks that have used a server
        self.exit: int | None = None  # set when bash has ended
        self.cause = ""  # why it failed, if not by its own exit code
        self.is_gone = False
        self.has_cut_consumers = False  # Its consumers ran out of time.
        self.cpu_s = 0.0
        self.sampled_s = 0.0  # how long it had run at its latest sample
        self.peak_bytes = self.memory_bytes = 0
        self.timeout_s = 0.0  # 0: none
        self.fetching_s: Callable[[], float] = lambda: 0.0  # time awaiting files
        self.linger_s = 0.0  # how long processes may go on after bash has succeeded
        self.kill_at: float | None = None  # set once it has been told to stop
        self.paused_at: float | None = None
        self._started_at = clock()  # moves forward by the length of each pause
        self._ended_at: float | None = None
        self._on_news = on_news
        self._on_stopping = on_stopping
        self._parent_signal = 0
        self._has_parent = True
        self._terminate_at = 0.0
        self._consumers: Consumers | None = None  # while they would be spared
        self._spared: set[int] = set()  # consumers that the last `press` left running
        self._waiting_since = 0.0  # moves forward by the length of each pause
        self._terminated: set[int] = set()  # processes that were sent TERM
        self._frozen: list[int] = []  # processes that were sent STOP, in that order
        self.is_aborted = False
        slot.on_reply = self._on_reply

    @property
    def running_s(self) -> float:
        """How long its bash has run, not counting pauses."""
        return (self._ended_at or self.paused_at or clock()) - self._started_at

    @property
    def has_connected(self) -> bool:
        """Whether it has used a server. In a batch, that is about the latest task."""
        return len(self.quick_ends) in self.connected

    @property
    def was_interrupted(self) -> bool:
        """Whether any of its processes had to be told to end."""
        return bool(self._terminated)

    @property
    def is_consuming(self) -> bool:
        """Whether its bash has ended, and consumers go on."""
        return bool(self._spared)

    @property
    def is_below_parent(self) -> bool:
        """Whether all of its processes descend from its slot's."""
        return self._has_parent and self.slot.is_reaper

    # --- what happens to it -----------------------------------------------------------

    def _on_reply(self, kind: str, rest: str) -> None:
        if kind == "refused":
            self.refusal = rest
            self._finish()
        elif kind in ("unmounted", "unrenamed", "unlinked", "sign", "interrupted"):
            self._on_limit(kind, rest)
        elif kind in ("opened", "read", "wrote"):
            self._on_files(kind, rest.split())
        elif kind == "breach":
            self.breach = rest
            self.abort(rest)
        elif kind == "disturbed":
            self.disturbance = rest
            self.abort(rest)
        elif kind == "asks":
            self._ask(*rest.split())
        elif kind == "watch":
            self.at, started_at = map(float, rest.split())
            self._started_at = min(started_at, self.paused_at or started_at)
            self.pipes = self.slot.take_pipes()
            self._on_news()
        elif kind == "signal":
            self.on_parent_signalled(int(rest))
        else:
            self._on_end(rest)

    def _on_limit(self, kind: str, text: str) -> None:
        if kind == "unmounted":
            self.mount_error = text
        elif kind == "unrenamed":
            self.unrenamed = text
        elif kind == "unlinked":
            self.unlinked = text
        elif kind == "sign":
            self.sign = text
        else:
            self.may_lack_a_rename = True

    def _on_files(self, kind: str, words: Sequence[str]) -> None:
        if kind == "wrote":
            self.writes[len(self.quick_ends)] = _write_report(words)
        elif kind == "read":
            self.reads[len(self.quick_ends)] = _read_report(words)
        elif self.observer is not None:
            self.observer.on_opened([os.fsdecode(bytes.fromhex(p)) for p in words])

    def _on_end(self, usage: str) -> None:
        *status, cpu_s, peak_bytes = usage.split()
        self.cpu_s = max(self.cpu_s, float(cpu_s))
        self.peak_bytes = max(self.peak_bytes, int(peak_bytes))
        if status:
            self._on_exit(int(status[0]))
        else:
            self._finish()

    def _ask(self, kind: str, pid: str, *words: str) -> None:
        (pipe,) = self.slot.take_pipes()

        def answer(error: int | None) -> None:
            with suppress(BrokenPipeError):  # The call has ended.
                os.write(pipe, b"" if error is None else bytes([error]))
            os.close(pipe)

        note = partial(self.connected.add, len(self.quick_ends))
        since_ns = int((self.at - TICK_S) * 1e9)
        if self.observer is None:
            return answer(0)
        self.observer.take(CallQuestion(kind, int(pid), words, since_ns, answer, note))

    def on_parent_signalled(self, number: int) -> None:
        """Fail the task because its parent process received a signal."""
        if self.exit is None and not self.cause:
            self._parent_signal = number
            cause = "its parent process received signal " + signal_name(number)
            self.stop(OUT_OF_MEMORY if self._is_oom(number) else cause, GRACE_S)

    def on_parent_ended(self, status: int) -> None:
        """End the task, because nobody can report its exit code any more."""
        self._has_parent = False
        if os.WIFSIGNALED(status):
            self.on_parent_signalled(os.WTERMSIG(status))
        if self.exit is None:
            self.stop("its parent process ended", GRACE_S)
            self._on_exit(0)

    def _on_exit(self, status: int) -> None:
        number = os.WTERMSIG(status)
        code = SIGNALLED + number if number else os.WEXITSTATUS(status)
        if self._parent_signal:
            code = SIGNALLED + self._parent_signal
        elif self.cause:
            code = code or SIGNALLED + signal.SIGTERM
        elif self._is_oom(code - SIGNALLED) or self._has_lost_a_process():
            code = code or SIGNALLED + signal.SIGKILL
            self.cause = OUT_OF_MEMORY
        elif number:
            self.cause = "signal " + signal_name(number)
        self._ended_at = self.paused_at or clock()
        self.exit = code
        if self.kill_at is not None:
            self.stop("", GRACE_S)
            return
        linger_s = max(SETTLE_S, 0.0 if code else self.linger_s)
        self.stop("", linger_s + GRACE_S)  # whatever it left running
        self._terminate_at = clock() + linger_s
        self._waiting_since = clock()
        self._consumers = Consumers(self.slot.pid, self.charged_s, self.timeout_s)

    def _is_oom(self, number: int) -> bool:
        return number == signal.SIGKILL and resources.oom_kills() > self.oom_kills

    def _has_lost_a_process(self) -> bool:
        """Return whether an OOM kill has probably hit it, which a script may hide."""
        return self.peak_bytes >= self.large_bytes and self._is_oom(signal.SIGKILL)

    def _finish(self) -> None:
        self.is_gone = True
        self.slot.on_reply = None
        self._on_news()

    def on_sample(self, processes: Sequence[Process], memory_bytes: int) -> None:
        """Record a measurement; the kernel's own peak covers one process only."""
        self.memory_bytes = memory_bytes
        self.peak_bytes = max(self.peak_bytes, memory_bytes)
        self.sampled_s = self.running_s
        self.cpu_s = max(self.cpu_s, sum(process.cpu_s for process in processes))

    # --- stopping ---------------------------------------------------------------------

    def stop(self, cause: str, grace_s: float) -> None:
        """Send TERM now, and KILL after the grace period. The first cause is kept."""
        self.slot.cut()
        if self.exit is None:
            self.cause = self.cause or cause
        elif cause and self._spared and not self.exit:  # Its work is not done.
            self.exit = SIGNALLED + signal.SIGTERM
            self.cause = cause
        kill_at = clock() + grace_s
        if self._spared:  # They have had no TERM yet.
            self.kill_at = kill_at
        self.kill_at = min(self.kill_at or kill_at, kill_at)
        self._terminate_at = 0.0
        self._consumers = None
        self._spared = set()
        self._on_stopping()

    def abort(self, cause: str) -> None:
        """Kill it so that none of its processes can react, even to another's end."""
        if self.exit == 0:  # What it has left running has not done its work.
            self.exit = SIGNALLED + signal.SIGKILL
            self.cause = cause
        self.is_aborted = True
        self.stop(cause, 0.0)

    @property
    def charged_s(self) -> float:
        """The time that counts towards its timeout."""
        uncharged_s = min(self.fetching_s(), max(FETCHING_S, self.timeout_s))
        return self.running_s - uncharged_s

    def time_out(self) -> None:
        """Stop it because its time is up."""
        seconds = self.timeout_s
        self.timeout_s = 0.0
        limit = "%gs" % seconds if seconds % 60 else "%dm" % (seconds / 60)
        self.stop(f"{TIMED_OUT} after {limit}", GRACE_S)

    def run_out_of_memory(self, processes: Sequence[Process]) -> None:
        """Kill it at once, as the kernel would."""
        self.peak_bytes = max(self.peak_bytes, *(p.resident_bytes for p in processes))
        self.stop(OUT_OF_MEMORY, 0.0)
        self.press(processes)

    def press(self, processes: Sequence[Process]) -> None:
        """Signal the processes that are left, and notice when none is."""
        assert self.kill_at is not None
        if self._spared and self.paused_at is not None:
            return
        if self.is_aborted:
            moving = [p.pid for p in processes if p.pid not in self._frozen]
            self._frozen += moving
            if any([send_signal(pid, signal.SIGSTOP) for pid in moving]):
                return  # One may have forked meanwhile.
            processes = processes[::-1]  # The kernel continues an orphaned group.
        self._spare_consumers(processes)
        now = clock()
        ours = [process for process in processes if self._signal(process.pid, now)]
        if self._has_parent:
            is_stuck = not ours and self.exit is None and now > self.kill_at + STUCK_S
            self.slot.is_killed |= is_stuck  # Its last report may still arrive.
            send_signal(self.slot.pid, signal.SIGKILL if is_stuck else signal.SIGCONT)
        if ours or self.exit is None:
            return
        if processes:  # Another user's would be mistaken for the next task's.
            self.slot.close()
        if processes or not self.is_below_parent:
            self._finish()  # Otherwise the reaper reports it, without any race.

    def _spare_consumers(self, processes: Sequence[Process]) -> None:
        if self._consumers is None:
            return
        found = self._consumers.among(processes, self._spared)
        self._spared = {process.pid for process in found}
        waited_s = clock() - self._waiting_since
        if found and not self._consumers.may_go_on(found, waited_s):
            self.has_cut_consumers = True
            self.stop("", GRACE_S)

    def _signal(self, pid: int, now: float) -> bool:
        """Tell a process to end; return False if it belongs to another user."""
        if pid in self._spared:
            return send_signal(pid, signal.SIGCONT)
        if self.kill_at is not None and now >= self.kill_at:
            self._terminated.add(pid)
            return send_signal(pid, signal.SIGKILL)
        if pid not in self._terminated and now >= self._terminate_at:
            self._terminated.add(pid)
            if self.exit == 0 and not self.left_writing:
                self.left_writing = next(filter(self.is_result, written_files(pid)), "")
            send_signal(pid, signal.SIGTERM)
        return send_signal(pid, signal.SIGCONT)  # A stopped one cannot handle TERM.

    # --- pausing ----------------------------------------------------------------------

    def freeze(self, processes: Sequence[Process]) -> bool:
        """Stop these processes; return whether the task may still be running.

        Parents stop first and continue last, so that none sees a child stopped.
        """
        self.slot.cut()
        self.paused_at = self.paused_at or clock()
        running = [
            p.pid
            for p in processes
            if not p.is_stopped or (p.is_held and p.pid not in self._frozen)
        ]
        stopped = [pid for pid in running if send_signal(pid, signal.SIGSTOP)]
        self._frozen += [pid for pid in stopped if pid not in self._frozen]
        return bool(stopped) or not processes  # Its bash may be yet to start.

    def thaw(self, processes: Sequence[Process]) -> None:
        """Continue the processes that `freeze` stopped."""
        if self.paused_at is not None and self._ended_at is None:
            self._started_at += clock() - self.paused_at
        elif self.paused_at is not None:
            self._waiting_since += clock() - max(self.paused_at, self._waiting_since)
        self.paused_at = None
        alive = {process.pid for process in processes}
        while self._frozen:
            pid = self._frozen.pop()
            if pid in alive:  # Otherwise the number may be a stranger's by now.
                send_signal(pid, signal.SIGCONT)
