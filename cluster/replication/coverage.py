"""Which tasks a step waits for, and whether this copy of the queue has them. Pure (D6).

A step of a chain is a task with a `queue:` condition. Records come in any order. A copy
may have a step and lack the tasks before it. Their absence must not count as their end.
So the add writes them into `Record.awaited`, and no condition of the step is met until
each is here or purged:

    done, after                  the task with its retries, or the job; and all that
                                 those wait for, since results pass along a chain
    is_first, all_with_cmd_done  the unfinished tasks, and the list that is being added
    all_with_cmd_ok              the same, and the failed and deleted tasks

The adding comrade may itself have only a part of a job. It learns of the rest from
`Record.siblings`, the list with which a task of the job was added.

For each writer, the record names all known tasks from the first to the last of these.
That may be more than the conditions need, but its size does not depend on their number.
"""

from __future__ import annotations

from typing import Iterable, Iterator

from conditions import ON_ONE_TASK, Condition, ConditionKind
from records.keys import split_key, writer_of
from records.record import UNFINISHED, Record, State
from records.spans import NO_SPANS, Span, Spans, include, outside
from taskqueue import Queue

SLICE = 2000  # tasks of a job that are examined in one turn
STEPS_SLICE = 250  # new steps that are handled in one turn


class SerialBounds:
    """For each writer, a span that contains the serials of a changing set of tasks."""

    def __init__(self) -> None:
        self._writers: dict[str, tuple[int, int, int]] = {}  # count, lowest, highest

    def add(self, serial: str, step: int = 1) -> None:
        """Add a task, or with a `step` of -1 remove it. It may lack a serial."""
        if not serial:
            return
        number, writer = split_key(serial)
        count, low, high = self._writers.pop(writer, (0, number, number))
        if count + step:
            self._writers[writer] = count + step, min(low, number), max(high, number)

    def spans(self) -> list[Span]:
        """Return the span of each writer that has tasks in the set."""
        return [(writer, low, high) for writer, (_, low, high) in self._writers.items()]


class KnownTasks:
    """The serials of all tasks that are or were in one comrade's queue."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._seen: dict[str, list[list[int]]] = {}  # by writer, as in Purged
        self._unfinished = SerialBounds()
        self._unsuccessful = SerialBounds()
        self._extents = {
            **dict.fromkeys(UNFINISHED, self._unfinished),
            **dict.fromkeys((State.FAILED, State.DELETED), self._unsuccessful),
        }

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        if old is None or record.aliases:
            for number, writer in map(split_key, record.serials):
                include(self._seen.setdefault(writer, []), number)
        left = old and self._extents.get(old)
        entered = new and self._extents.get(new)
        if left is not entered:
            if left:
                left.add(record.own_serial, -1)
            if entered:
                entered.add(record.own_serial)

    def missing(self, spans: Spans) -> str:
        """Return the serial of a task that is neither here nor purged, or ''."""
        for writer, low, high in spans.each():
            gaps = self._gaps(writer, low, high)
            if gaps:
                return f"{gaps[-1][1]}-{writer}"  # It is likely to arrive last.
        return ""

    def _gaps(self, writer: str, low: int, high: int) -> list[tuple[int, int]]:
        unseen = outside(self._seen.get(writer, []), [(low, high)])
        return self._queue.purged.gaps(writer, unseen) if unseen else []

    def _known_in(self, spans: Iterable[Span]) -> Iterator[Span]:
        """Leave out numbers that were never seen, since no task may have them."""
        for writer, low, high in spans:
            gaps = [list(gap) for gap in self._gaps(writer, low, high)]
            yield from ((writer, *part) for part in outside(gaps, [(low, high)]))

    def note_awaited(self, steps: Iterable[Record], own_list: Spans) -> Iterator[bool]:
        """Set `awaited` in the new steps of one list. Yield after each slice."""
        found: dict[Condition, list[Span]] = {}
        shared: dict[tuple[str, ...], Spans] = {}
        for count, step in enumerate(steps, 1):
            conditions = step.needs.queue_conditions
            for condition in conditions:
                if condition not in found:
                    found[condition] = []
                    yield from self._collect(condition, own_list, found[condition])
            first_try = self._queue.records.get(step.origin)
            earlier = (first_try.awaited if first_try else None) or NO_SPANS
            alike = (earlier, *conditions)
            if alike not in shared:
                spans = (span for each in conditions for span in found[each])
                shared[alike] = Spans.of([*earlier.each(), *spans])
            step.awaited = shared[alike]
            if count % STEPS_SLICE == 0:
                yield True

    def _collect(
        self, condition: Condition, own_list: Spans, found: list[Span]
    ) -> Iterator[bool]:
        """Add to `found` what a new task's condition waits for. Yield after a slice."""
        if condition.kind in ON_ONE_TASK:
            yield from self._collect_tries(condition, found)
            return
        found += [*own_list.each(), *self._known_in(self._unfinished.spans())]
        if condition.kind is ConditionKind.ALL_OK:
            found += self._known_in(self._unsuccessful.spans())

    def _collect_tries(self, condition: Condition, found: list[Span]) -> Iterator[bool]:
        queue, name = self._queue, condition.argument
        if condition.is_on_job:
            keys = list(queue.labels.get(name, ()))
        else:
            keys = [name, *queue.tries.get(name, ())]
        # The tasks of one list agree in these fields, and decoding all would be slow.
        for sample in filter(None, map(queue.records.get, keys[:1] + keys[-1:])):
            found += sample.awaited.each() if sample.awaited else ()
            found += sample.siblings.each() if condition.is_on_job else ()
        extent = SerialBounds()
        for count, key in enumerate(keys, 1):
            if writer_of(key) in queue.writers:
                extent.add(key)
            elif key in queue.records:
                extent.add(queue.records.index_fields(key).own_serial)
            if count % SLICE == 0:
                yield True
        found += self._known_in(extent.spans())
