"""Ends the largest task shortly before this machine's memory runs out (D15).

The kernel's own killer comes too late. It first evicts every program's pages, also the
node's, and a slow machine then does nothing but read them back for minutes.
"""

from __future__ import annotations

from typing import Callable, Sequence

from node.kernel import resources
from node.kernel.processes import ProcessTable
from node.loop import Loop, clock
from node.running.execution import Execution
from records.ended import OUT_OF_MEMORY

RESERVE_BYTES = 40 << 20  # for the programs of the node, the system and the tasks
FILL_BYTES_S = 1e9  # how fast a task may take memory; a faster one meets the kernel
LOOK_LEAST_S, LOOK_MOST_S = 0.05, 10.0
INNOCENT_S = 1.0  # between two looks while memory is short, but not because of a task


class MemoryGuard:
    """Samples the free memory while tasks run, and more often when there is little."""

    def __init__(self, loop: Loop, living: Callable[[], Sequence[Execution]]) -> None:
        self._loop = loop
        self._living = living
        self._due_at = 0.0

    def watch(self) -> None:
        """Learn that a task has started."""
        self._loop.timers.setdefault(self._look, self._due_at)

    def _look(self) -> None:
        executions = self._living()
        if not executions:
            return
        memory, swap = resources.spare_memory()
        spare = {e: memory + swap * _may_swap(e) - RESERVE_BYTES for e in executions}
        wait_s = min(max(min(spare.values()) / FILL_BYTES_S, LOOK_LEAST_S), LOOK_MOST_S)
        short = [each for each in executions if spare[each] < 0]
        is_freeing = any(e.cause == OUT_OF_MEMORY for e in executions)
        if short and not is_freeing and not _end_largest(short):
            wait_s = INNOCENT_S
        self._loop.timers[self._look] = self._due_at = clock() + wait_s


def _may_swap(execution: Execution) -> bool:
    return execution.may_swap or execution.paused_at is not None


def _end_largest(executions: Sequence[Execution]) -> bool:
    """End a sealed copy, or else one task unless all are too small to matter."""
    for copy in (each for each in executions if each.slot.binding.is_sealed):
        copy.abort(OUT_OF_MEMORY)
        return True
    table = ProcessTable([each.slot.pid for each in executions])
    members = {e: table.of_task(e.slot.pid, e.slot.mark) for e in executions}
    # Exact sizes would have to wait for the memory maps of processes that are stalled.
    sizes = {e: sum(p.resident_bytes for p in members[e]) for e in executions}
    largest = max(sizes, key=sizes.__getitem__)
    if sizes[largest] < RESERVE_BYTES:
        return False
    largest.run_out_of_memory(members[largest])
    return True
