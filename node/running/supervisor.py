"""The processes that this node has started: slots, executions and the orphan killer.

One snapshot of /proc serves every execution that is being stopped, paused or measured.
A short task that leaves nothing behind needs none.
"""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Callable, Sequence

from node.futures import spawn
from node.kernel import processes
from node.kernel.processes import Process, ProcessTable
from node.loop import Loop, clock
from node.running.execution import Execution
from node.running.interfaces import LackRecorder, SlotBinding
from node.running.memory_guard import MemoryGuard
from node.running.sigill_detector import SigillDetector
from node.running.slots import InheritedState, Slot

IDLE_S = 3.0  # an unused slot is kept this long; an idle node has none
PRESS_S = 0.02  # between two rounds of signals
CONSUMING_S = 0.25  # ... while only consumers are waited for, which may take minutes
FREEZE_ROUNDS = 25  # then once a second: a process inside a system call stops late
STOPPED_S = 0.5  # a parent process that is stopped this long was not merely suspended
SAMPLE_FIRST_S, SAMPLE_MOST_S = 0.5, 10.0  # between two measurements of memory

# This exits at once and leaves the lines running. $0 is the launcher, $1 the umask.
MARKED_LINES = (
    'umask "$1"; echo 500 2>/dev/null >/proc/self/oom_score_adj;'
    ' bash "$0" --marked-lines &'
)


class Supervisor:
    """Starts, stops, pauses and measures the processes of tasks."""

    def __init__(self, loop: Loop, inherited: InheritedState) -> None:
        self._loop = loop
        self._inherited = inherited
        self._slots: dict[int, Slot] = {}  # by pid, until the process is reaped
        self._idle: dict[Slot, float] = {}  # since when; the most recent one last
        self._executions: dict[Slot, Execution] = {}
        self._helpers: set[int] = set()  # other children that are yet to be reaped
        self._sigill_detectors: set[int] = set()  # likewise; these end with their slots
        self._memory_guard = MemoryGuard(loop, self._living)
        self._freeze_rounds = 0
        self._meter = loop.thread()  # A process's memory map can be locked for long.
        self._is_sampling = False
        self._devnull = os.open(os.devnull, os.O_RDWR)
        for fd in map(int, os.listdir("/proc/self/fd")):
            with suppress(OSError):
                os.set_inheritable(fd, fd < 3)  # whatever our starter had open
        loop.on_signals([signal.SIGCHLD], self._reap)
        self._start_orphan_killer()

    def _start_orphan_killer(self) -> None:
        reader, self._lifeline = os.pipe()
        self.orphan_killer = processes.start_orphan_killer(
            os.getpid(), reader, self._devnull
        )
        os.close(reader)

    def kill_tasks_of(self, node_pid: int) -> None:
        """Kill what is left of an earlier node whose orphan killer died with it."""
        pid = processes.start_orphan_killer(node_pid, self._devnull, self._devnull)
        self._helpers.add(pid)

    def run_marked_lines(self, launcher: str) -> None:
        """Run the user's own lines in the launcher; they end with this node."""
        inherited = self._inherited
        argv = ["bash", "-c", MARKED_LINES, launcher, "%03o" % inherited.umask]
        with processes.passing_on(processes.mark_number(processes.MARKS - 1)):
            fds = (self._devnull, 1, 2)
            pid = processes.spawn(inherited.bash, argv, inherited.environ, fds)
        self._helpers.add(pid)

    def close(self, until: float) -> None:
        """Kill everything, and wait for that until a deadline."""
        os.close(self._lifeline)
        for slot in self._slots.values():
            processes.send_signal(slot.pid, signal.SIGCONT)
            slot.close()
        for pid in (self.orphan_killer, *self._slots, *self._sigill_detectors):
            while not os.waitpid(pid, os.WNOHANG)[0] and clock() < until:
                time.sleep(PRESS_S / 4)
        self._slots.clear()
        self._sigill_detectors.clear()

    # --- slots ------------------------------------------------------------------------

    def reserve(
        self, binding: SlotBinding | None = None, is_traced: bool = False
    ) -> Slot:
        """Return an unused slot, which may not be ready yet. May raise OSError.

        If `binding` is given, the slot `suits` it.
        """
        for slot in reversed(list(self._idle)):
            if slot.is_open and not slot.is_killed:
                if binding is None or slot.suits(binding, is_traced):
                    del self._idle[slot]
                    return slot
        taken = {slot.mark for slot in (*self._slots.values(), *self._executions)}
        mark = next(m for m in map(processes.mark_number, count()) if m not in taken)
        slot = Slot(self._loop, self._inherited, mark)
        self._slots[slot.pid] = slot
        return slot

    async def watch(self, slot: Slot, level: int, recorder: LackRecorder) -> bool:
        """Report a slot's illegal instructions; return whether that is possible."""
        if slot.sigill_detector is None:
            slot.sigill_detector = SigillDetector(self._loop, slot.pid, level)
            self._sigill_detectors.add(slot.sigill_detector.pid)
        slot.sigill_detector.recorder = recorder
        return await slot.sigill_detector.is_watching

    def execute(self, slot: Slot, on_news: Callable[[], None]) -> Execution:
        """Follow the task that has just been launched in a slot."""
        execution = self._executions[slot] = Execution(slot, on_news, self._press_soon)
        self._memory_guard.watch()
        return execution

    def release(self, slot: Slot) -> None:
        """Take a slot back once its task is gone, or was never launched."""
        slot.cut()
        if slot.sigill_detector is not None:
            slot.sigill_detector.drain()
            slot.sigill_detector.recorder = None
        execution = self._executions.pop(slot, None)
        has_failed = execution is not None and not execution.is_gone
        if has_failed or slot.binding.is_sealed:
            slot.close()
        if not self._executions:
            for timer in (self.press, self._enforce_timeouts, self._start_sample):
                self._loop.timers.pop(timer, None)
        self._idle[slot] = now = clock()
        self._loop.timers.setdefault(self._close_idle, now + IDLE_S)

    def _close_idle(self) -> None:
        for slot, since in list(self._idle.items()):
            if since + IDLE_S > clock():
                self._loop.timers[self._close_idle] = since + IDLE_S
                break
            del self._idle[slot]
            slot.close()

    def _reap(self) -> None:
        """Handle SIGCHLD."""
        for slot in list(self._slots.values()):
            pid, status = os.waitpid(slot.pid, os.WNOHANG | os.WUNTRACED)
            if pid and os.WIFSTOPPED(status):
                self._loop.timers[partial(self._on_stopped, slot)] = clock() + STOPPED_S
            elif pid:
                self._on_ended(slot, status)
        for pids in self._helpers, self._sigill_detectors:
            pids -= {pid for pid in pids if os.waitpid(pid, os.WNOHANG)[0]}
        if os.waitpid(self.orphan_killer, os.WNOHANG)[0]:  # A task may have killed it.
            os.close(self._lifeline)
            self._start_orphan_killer()

    def _on_stopped(self, slot: Slot) -> None:
        process = processes.read_process(slot.pid) if slot.pid in self._slots else None
        if process is not None and process.is_stopped:
            if slot in self._executions:
                self._executions[slot].on_parent_signalled(signal.SIGSTOP)
            processes.send_signal(slot.pid, signal.SIGCONT)

    def _on_ended(self, slot: Slot, status: int) -> None:
        del self._slots[slot.pid]
        slot.drain()
        slot.close()
        slot.ready.fail(OSError("Python cannot be started for tasks; see the log"))
        execution = self._executions.get(slot)
        if execution is not None and not execution.is_gone:
            execution.on_parent_ended(status)

    # --- stopping ---------------------------------------------------------------------

    def limit(self, execution: Execution, timeout_s: float) -> None:
        """Stop an execution once it has run this long, not counting pauses."""
        execution.timeout_s = timeout_s
        self._enforce_timeouts()

    def _enforce_timeouts(self) -> None:
        waits_s = []
        for execution in self._living():
            if execution.timeout_s and execution.paused_at is None:
                left_s = execution.timeout_s - execution.charged_s
                if left_s <= 0:
                    execution.time_out()
                elif execution.exit is None:
                    waits_s.append(max(left_s, PRESS_S))  # It may be fetching.
        if waits_s:
            self._loop.timers[self._enforce_timeouts] = clock() + min(waits_s)

    def _press_soon(self) -> None:
        self._loop.timers[self.press] = 0.0

    def press(self) -> None:
        """Signal the remaining processes of the executions that are being stopped."""
        stopping = [each for each in self._living() if each.kill_at is not None]
        if stopping:
            self._loop.timers[self.press] = clock() + PRESS_S
            # A finished copy waits for this, and the machine may be crawling.
            is_urgent = all(e.is_aborted and e.is_below_parent for e in stopping)
            table = ProcessTable([e.slot.pid for e in stopping] if is_urgent else ())
            for execution in stopping:
                execution.press(_members(table, execution))
            if all(each.is_consuming for each in stopping):
                self._loop.timers[self.press] = clock() + CONSUMING_S

    def _living(self) -> list[Execution]:
        return [each for each in self._executions.values() if not each.is_gone]

    # --- pausing ----------------------------------------------------------------------

    def pause(self) -> None:
        """Freeze all tasks. Those that are being stopped go on to their end."""
        self._freeze_rounds = 0
        self._freeze()

    def _freeze(self) -> None:
        table = ProcessTable()
        is_moving = False
        for execution in self._living():
            if execution.kill_at is None or execution.is_consuming:
                is_moving |= execution.freeze(_members(table, execution))
        self._freeze_rounds += 1
        if is_moving:  # A process may have forked since the snapshot.
            is_early = self._freeze_rounds < FREEZE_ROUNDS
            self._loop.timers[self._freeze] = clock() + (PRESS_S if is_early else 1.0)

    def resume(self) -> None:
        """Continue the tasks that `pause` froze."""
        self._loop.timers.pop(self._freeze, None)
        table = ProcessTable()
        for execution in self._living():
            if not execution.is_aborted:
                execution.thaw(_members(table, execution))
        self._enforce_timeouts()
        self.sample_soon()

    # --- measuring --------------------------------------------------------------------

    def sample_soon(self) -> None:
        """Measure the running tasks now and then, young ones more often."""
        running = [each for each in self._living() if each.paused_at is None]
        if running:
            youngest_s = min(execution.running_s for execution in running)
            wait_s = min(max(youngest_s / 2, SAMPLE_FIRST_S), SAMPLE_MOST_S)
            planned = self._loop.timers.get(self._start_sample, float("inf"))
            self._loop.timers[self._start_sample] = min(planned, clock() + wait_s)

    def sample_for_viewer(self) -> None:
        """Measure again shortly, because someone is watching and will ask again."""
        if self._living():
            planned = self._loop.timers.get(self._start_sample, float("inf"))
            soon = clock() + SAMPLE_FIRST_S
            self._loop.timers[self._start_sample] = min(planned, soon)

    def _start_sample(self) -> None:
        old = [each for each in self._living() if each.running_s >= SAMPLE_FIRST_S / 2]
        if old and not self._is_sampling:
            spawn(self._sample(old))
        self.sample_soon()

    async def _sample(self, executions: Sequence[Execution]) -> None:
        self._is_sampling = True
        try:
            samples = await self._meter.submit(_measure, executions)
        except RuntimeError:  # Tasks have used up all processes: no thread can start.
            return
        finally:
            self._is_sampling = False
        for execution, (members, memory_bytes) in zip(executions, samples):
            if not execution.is_gone:  # Otherwise this may be its slot's next task.
                execution.on_sample(members, memory_bytes)


def _members(table: ProcessTable, execution: Execution) -> list[Process]:
    return table.of_task(execution.slot.pid, execution.slot.mark)


def _measure(executions: Sequence[Execution]) -> list[tuple[list[Process], int]]:
    """In a thread: return the processes of each execution, and their memory."""
    has_orphans = not all(each.slot.is_reaper for each in executions)
    table = ProcessTable([] if has_orphans else [each.slot.pid for each in executions])
    groups = [_members(table, execution) for execution in executions]
    return [(members, processes.memory_of(members)) for members in groups]
